//! Injects a fault into the run. Most faults only set an end time, which the affected handlers compare with the clock.

use crate::clock::{MICROS_PER_MS, Ms};
use crate::event::Event;
use crate::fault::{Fault, FaultKind, FaultTarget};
use crate::scenario::{KUBE_VIP, NODES};
use crate::world::World;

impl World {
    /// Applies `fault` to each node that it targets at this moment.
    pub(crate) fn inject_fault(&mut self, fault: Fault) {
        let holder = (0..NODES).find(|&node| self.nodes[node].advertises_as_leader());
        self.trace(|| format!("fault: {fault} (the leader is {holder:?})"));
        // The model of kube-vip has no process or links, so every fault is a loss of the API.
        if fault.target == FaultTarget::Node(KUBE_VIP) {
            self.kube_vip.api.cut_until = self.now + fault.kind.duration();
            return;
        }

        for node in 0..NODES {
            let is_target = match fault.target {
                FaultTarget::Node(target) => target == node,
                FaultTarget::Holder => holder == Some(node),
                FaultTarget::Others => holder != Some(node),
            };
            if is_target {
                self.apply_to_node(node, fault.kind);
            }
        }
    }

    fn apply_to_node(&mut self, node: usize, kind: FaultKind) {
        let now = self.now;
        match kind {
            FaultKind::Kill { restart_after } => self.kill(node, restart_after),
            FaultKind::PowerLoss { restart_after } => self.lose_power(node, restart_after),
            FaultKind::Terminate { restart_after } => self.terminate(node, restart_after),
            FaultKind::FailApiServer { duration } => self.fail_api_server(node, duration),
            FaultKind::FailedChecks { duration } => self.fail_checks(node, duration),
            FaultKind::Drain { duration } => self.drain(node, duration),
            FaultKind::Freeze { duration } => self.freeze(node, duration),
            FaultKind::Hang { duration } => self.hang(node, duration),
            FaultKind::StopClock { duration } => self.nodes[node].clock.stop(now, now + duration),
            // Members require clocks that differ by less than a lease duration.
            FaultKind::StepWallBack { .. } if self.scenario.uses_members => {}
            FaultKind::StepWallBack { by } => self.nodes[node].clock.wall_offset_micros -= by * MICROS_PER_MS,
            FaultKind::RestartRouter { router } => self.restart_router(router),
            FaultKind::CutUplink { duration } => self.cut_uplink(node, duration),
            FaultKind::SlowUplink { duration, max_delay } => {
                self.nodes[node].uplink_slow_until = now + duration;
                self.nodes[node].max_uplink_delay = max_delay;
            }
            FaultKind::CutBoth { duration } => {
                self.cut_uplink(node, duration);
                self.apply_to_node(node, FaultKind::CutApi { duration, requests_arrive: false });
            }
            // With the member election there is no API server to watch, and no other client.
            FaultKind::StallWatch { .. } | FaultKind::LagWatch { .. } | FaultKind::Annotate
                if self.scenario.uses_members => {}
            FaultKind::StallWatch { duration } => self.stall_watches(node, duration),
            FaultKind::LagWatch { duration, max_lag } => {
                self.nodes[node].watch_lags_until = now + duration;
                self.nodes[node].max_lag = max_lag;
            }
            FaultKind::DegradeApi { duration, loss_percent, delay_percent } => {
                let api = &mut self.nodes[node].api;
                api.degraded_until = now + duration;
                api.loss_percent = loss_percent;
                api.delay_percent = delay_percent;
            }
            FaultKind::CutApi { duration, requests_arrive } => self.cut_api(node, duration, requests_arrive),
            FaultKind::Annotate => self.annotate_lease(),
            FaultKind::Snapshot => self.snapshot = self.api.clone(),
            FaultKind::Restore => {
                self.api.restore(&self.snapshot);
                self.relist_after_object_fault();
            }
            FaultKind::Delete => {
                self.api.delete();
                self.relist_after_object_fault();
            }
        }
    }

    /// Changes the Lease's metadata, and thus its version, as another client might.
    fn annotate_lease(&mut self) {
        let Some(mut object) = self.api.object.clone() else { return };
        object.annotations.insert("example.org/note".to_owned(), self.now.to_string());
        self.api.store(object);
        self.notify_watches();
    }

    /// Restarts every watch after the Lease was deleted or restored.
    fn relist_after_object_fault(&mut self) {
        self.checker.object_fault_at = Some(self.now);
        self.checker.spec_changed_at = self.now;
        self.update_holder();
        for node in 0..NODES {
            self.list_lease(node);
        }
    }

    /// Stops the machine without closing its connections, so the routers notice only through their timers.
    fn lose_power(&mut self, node: usize, restart_after: Ms) {
        let host = &mut self.nodes[node];
        host.reset_process();
        host.is_powered = false;
        host.is_bound = false;
        self.update_router_timers(node);
        let incarnation = self.nodes[node].incarnation;
        self.schedule_in(restart_after, Event::Start { node, incarnation });
    }

    /// Stops all threads of the process, as SIGSTOP does.
    fn freeze(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        if host.has_any_process() {
            host.frozen_until = host.frozen_until.max(self.now + duration);
            self.interrupt_keepalives(node, duration);
        }
    }

    /// Stops all tasks of the process, while its watchdog and BFD threads keep running.
    fn hang(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        if host.has_any_process() {
            host.hung_until = host.hung_until.max(self.now + duration);
            self.interrupt_keepalives(node, duration);
        }
    }

    /// Updates the routers' timers at the start of a fault that stops the node's KEEPALIVEs, and again at its end.
    fn interrupt_keepalives(&mut self, node: usize, duration: Ms) {
        self.update_router_timers(node);
        self.schedule_in(duration, Event::UpdateRouterTimers { node });
    }

    fn cut_uplink(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        host.uplink_cut_until = host.uplink_cut_until.max(self.now + duration);
        self.interrupt_keepalives(node, duration);

        // The node itself ends its sessions if the cut lasts long enough.
        let detection_time = self.scenario.bfd.unwrap_or(self.scenario.hold_time);
        for router in 0..self.routers.len() {
            if let Some(session) = self.nodes[node].sessions[router].number
                && detection_time <= duration
            {
                self.schedule_in(detection_time, Event::NodeHoldTimer { node, router, session });
            }
        }
    }

    /// Cuts the node off from the API, which stalls its watches too.
    fn cut_api(&mut self, node: usize, duration: Ms, requests_arrive: bool) {
        let api = &mut self.nodes[node].api;
        api.cut_until = self.now + duration;
        api.requests_arrive = requests_arrive;
        self.stall_watches(node, duration);
    }

    /// Leaves the watches half-open: they deliver nothing until they are restarted.
    fn stall_watches(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        host.watches_stalled_until = host.watches_stalled_until.max(self.now + duration);
        let until = host.watches_stalled_until;
        self.schedule_at(until, Event::Relist { node });
    }
}
