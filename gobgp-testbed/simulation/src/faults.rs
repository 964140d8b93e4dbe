//! Applies injected faults.

use crate::clock::Ms;
use crate::plan::{Fault, FaultKind, FaultTarget, NODES};
use crate::world::{Event, World};

impl World {
    pub(crate) fn fault(&mut self, fault: Fault) {
        let holder = (0..NODES).find(|&node| self.nodes[node].leads());
        self.note(|| format!("fault: {fault} (the leader is {holder:?})"));
        if fault.target == FaultTarget::Node(NODES) {
            self.kube_vip.api.cut_until = self.now + fault.kind.duration();
            return;
        }

        for node in 0..NODES {
            let is_target = match fault.target {
                FaultTarget::Node(this) => this == node,
                FaultTarget::Holder => holder == Some(node),
                FaultTarget::Others => holder != Some(node),
            };
            if is_target {
                self.apply_to_node(node, fault.kind);
            }
        }
    }

    fn apply_to_node(&mut self, node: usize, kind: FaultKind) {
        match kind {
            FaultKind::Kill { restart_after } => self.kill(node, restart_after),
            FaultKind::PowerLoss { restart_after } => self.lose_power(node, restart_after),
            FaultKind::Leave { restart_after } => self.terminate(node, restart_after),
            FaultKind::Unfit { duration } => self.fail_api_server(node, duration),
            FaultKind::FailedChecks { duration } => self.fail_checks(node, duration),
            FaultKind::Drain { duration } => self.drain(node, duration),
            FaultKind::Freeze { duration } => self.freeze(node, duration),
            FaultKind::Hang { duration } => self.hang(node, duration),
            FaultKind::StopClock { duration } => {
                let now = self.now;
                self.nodes[node].clock.stop(now, now + duration);
            }
            FaultKind::StepWallBack { .. } if self.scenario.members => {}
            FaultKind::StepWallBack { by } => self.nodes[node].clock.wall -= by * 1000,
            FaultKind::RestartRouter { router } => self.restart_router(router),
            FaultKind::CutUplink { duration } => self.cut_uplink(node, duration),
            FaultKind::SlowUplink { duration, late } => {
                let host = &mut self.nodes[node];
                host.slow_until = self.now + duration;
                host.late = late;
            }
            FaultKind::CutBoth { duration } => {
                self.cut_uplink(node, duration);
                self.cut_api(node, duration, false);
            }
            FaultKind::StallWatch { .. } | FaultKind::LagWatch { .. } | FaultKind::Annotate
                if self.scenario.members => {}
            FaultKind::StallWatch { .. }
            | FaultKind::LagWatch { .. }
            | FaultKind::DegradeApi { .. }
            | FaultKind::CutApi { .. }
            | FaultKind::Annotate
            | FaultKind::Snapshot
            | FaultKind::Restore
            | FaultKind::Delete => self.apply_api_fault(node, kind),
        }
    }

    fn apply_api_fault(&mut self, node: usize, kind: FaultKind) {
        let now = self.now;
        match kind {
            FaultKind::StallWatch { duration } => self.stall(node, duration),
            FaultKind::LagWatch { duration, lag } => {
                let host = &mut self.nodes[node];
                host.lag_until = now + duration;
                host.lag = lag;
            }
            FaultKind::DegradeApi { duration, lost, late } => {
                let api = &mut self.nodes[node].api;
                api.degraded_until = now + duration;
                api.lost = lost;
                api.late = late;
            }
            FaultKind::CutApi { duration, requests_arrive } => self.cut_api(node, duration, requests_arrive),
            FaultKind::Annotate => {
                if let Some(mut object) = self.api.object.clone() {
                    object.annotations.insert("example.org/note".to_owned(), now.to_string());
                    self.api.store(object);
                    self.notify_watches();
                }
            }
            FaultKind::Snapshot => self.snapshot = self.api.clone(),
            FaultKind::Restore => {
                self.api.restore(&self.snapshot);
                self.relist_after_object_fault();
            }
            FaultKind::Delete => {
                self.api.delete();
                self.relist_after_object_fault();
            }
            _ => {}
        }
    }

    /// Restarts every watch after the Lease was deleted or restored.
    fn relist_after_object_fault(&mut self) {
        self.checker.object_fault = Some(self.now);
        self.checker.changed = self.now;
        self.update_newest();
        for node in 0..NODES {
            self.list(node);
        }
    }

    fn lose_power(&mut self, node: usize, restart_after: Ms) {
        let host = &mut self.nodes[node];
        host.clear();
        host.powered = false;
        host.bound = false;
        self.update_liveness(node);
        let incarnation = self.nodes[node].incarnation;
        self.after(restart_after, Event::Start { node, incarnation });
    }

    fn freeze(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        if host.elector.is_some() {
            host.frozen_until = host.frozen_until.max(self.now + duration);
            self.update_liveness(node);
            self.after(duration, Event::UpdateLiveness { node });
        }
    }

    fn hang(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        if host.elector.is_some() {
            host.hung_until = host.hung_until.max(self.now + duration);
            self.update_liveness(node);
            self.after(duration, Event::UpdateLiveness { node });
        }
    }

    fn cut_uplink(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        host.uplink_cut_until = host.uplink_cut_until.max(self.now + duration);
        self.update_liveness(node);
        self.after(duration, Event::UpdateLiveness { node });

        let detection_time = self.scenario.bfd.unwrap_or(self.scenario.hold);
        for router in 0..self.routers.len() {
            if let Some(session) = self.nodes[node].sessions[router].up
                && detection_time <= duration
            {
                self.after(detection_time, Event::NodeHoldTimer { node, router, session });
            }
        }
    }

    fn cut_api(&mut self, node: usize, duration: Ms, requests_arrive: bool) {
        let api = &mut self.nodes[node].api;
        api.cut_until = self.now + duration;
        api.requests_arrive = requests_arrive;
        self.stall(node, duration);
    }

    /// Leaves the watch half-open: it delivers nothing until it is restarted.
    fn stall(&mut self, node: usize, duration: Ms) {
        let host = &mut self.nodes[node];
        host.stalled_until = host.stalled_until.max(self.now + duration);
        let until = host.stalled_until;
        self.at(until, Event::Relist { node });
    }
}
