//! A vipcast process: its start, its exit, and its calls to the shipped elector. `shutdown` has the graceful shutdown.

use vipcast::election::elector::{Action, Elector, Event as ElectorEvent, Loss, Moment};
use vipcast::election::fence::{Fence, Notice};
use vipcast::election::{Leadership, instance};
use vipcast::vip::Fitness as NodeHealth;

use crate::Defect;
use crate::api::Request;
use crate::clock::{Ms, to_duration};
use crate::event::{Caller, Event, ShutdownStep};
use crate::node::ShutdownPhase;
use crate::scenario::node_name;
use crate::world::World;

/// The longest time that a new process takes to connect to a router.
const MAX_CONNECT_DELAY: Ms = 500;

impl World {
    /// Starts the process that follows this incarnation, unless one has started already.
    pub(crate) fn start_process(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        if host.incarnation != incarnation || host.has_any_process() {
            return;
        }

        host.is_powered = true;
        host.incarnation += 1;
        let incarnation = host.incarnation;
        let id = instance(&node_name(node), &incarnation.to_string());
        let mut elector = Elector::new(self.scenario.lease.clone(), &node_name(node), id);
        elector.set_fence(Fence::new(self.scenario.asn(node), self.scenario.fence_step));
        elector.set_stale(self.scenario.stale_route_time());
        host.elector = Some(elector);
        host.started_at = self.now;
        host.health = NodeHealth::Unknown;
        host.seen_record = None;
        self.trace(|| format!("node-{node} starts, incarnation {incarnation}"));

        if self.scenario.uses_members {
            self.start_member(node);
        }
        self.call_elector(node, incarnation, |elector, at| elector.handle_timeout(at));
        self.list_lease(node);
        self.start_candidacy(node, incarnation);

        for router in 0..self.routers.len() {
            if self.scenario.fabric.has_session(node, router) {
                let delay = self.nodes[node].random.below(MAX_CONNECT_DELAY);
                self.schedule_in(delay, Event::Connect { node, incarnation, router });
            }
        }
    }

    /// Ends the process. The kernel closes its sockets, and a new process starts after `restart_after`.
    pub(crate) fn kill(&mut self, node: usize, restart_after: Ms) {
        if !self.nodes[node].has_any_process() {
            return;
        }
        for router in 0..self.routers.len() {
            self.close_session(node, router);
        }
        self.nodes[node].reset_process();
        self.update_router_timers(node);
        let incarnation = self.nodes[node].incarnation;
        self.schedule_in(restart_after, Event::Start { node, incarnation });
    }

    pub(crate) fn handle_elector_deadline(&mut self, node: usize, incarnation: u32) {
        // A deadline that has changed since has its own event.
        let is_due = self.nodes[node].elector_deadline.is_some_and(|(_, at)| self.now >= at);
        if self.nodes[node].incarnation == incarnation && is_due {
            self.nodes[node].elector_deadline = None;
            self.call_elector(node, incarnation, |elector, at| elector.handle_timeout(at));
        }
    }

    /// Calls the elector, executes its actions and schedules its timer. A change of the leadership is reconciled.
    pub(crate) fn call_elector(&mut self, node: usize, incarnation: u32, call: impl FnOnce(&mut Elector, Moment)) {
        let host = &mut self.nodes[node];
        let at = host.clock.moment(self.now);
        if host.incarnation != incarnation {
            return;
        }
        let Some(elector) = host.elector.as_mut() else { return };

        call(elector, at);
        let leadership = elector.leadership(at.now);
        let has_changed = host.last_leadership != leadership;
        host.last_leadership = leadership;

        self.execute_elector_actions(node, incarnation, at);
        self.schedule_elector_deadline(node, incarnation);
        if has_changed {
            self.reconcile_soon(node);
        }
    }

    /// Sends the requests and handles the events that the elector has queued.
    fn execute_elector_actions(&mut self, node: usize, incarnation: u32, at: Moment) {
        while let Some(action) = self.nodes[node].elector.as_mut().and_then(Elector::poll_action) {
            let (attempt, request) = match action {
                Action::Get { attempt } => (attempt, Request::Get),
                Action::Create { attempt, record } => (attempt, Request::Create(record)),
                Action::Update { attempt, record } => (attempt, Request::Update(record)),
                Action::Report(event) => {
                    self.handle_elector_event(node, incarnation, &event);
                    continue;
                }
            };
            let from = Caller { node, incarnation, attempt: attempt.0, sent: self.now, sent_local: at.now };
            self.nodes[node].in_flight = Some(attempt.0);
            self.send_request(from, request);
        }
    }

    fn handle_elector_event(&mut self, node: usize, incarnation: u32, event: &ElectorEvent) {
        self.trace(|| format!("node-{node} reports {event:?}"));
        match event {
            // The step is ignored unless the handover is part of a shutdown.
            ElectorEvent::HandedOver { .. } => {
                self.schedule_shutdown_step(0, node, incarnation, ShutdownStep::Withdraw)
            }
            ElectorEvent::Released { .. } if self.nodes[node].shutdown == ShutdownPhase::Releasing => {
                self.schedule_shutdown_step(0, node, incarnation, ShutdownStep::Exit);
            }
            // `Spent` is the released name for an exhausted AS-path margin.
            ElectorEvent::Fence(Notice::Spent { .. }) => self.check_fence_exhausted(node),
            // A defect that prolongs the leadership ends when the process learns that it has lost the lease. It has to
            // outlast the elector's own deadline, and `EmptyHandover` also the loss, or the checker would see nothing.
            ElectorEvent::Lost(loss) if *loss != Loss::Expired && self.defect != Some(Defect::EmptyHandover) => {
                self.nodes[node].defective_grant = None;
            }
            // The other events only appear in the trace.
            _ => {}
        }
    }

    /// Schedules an event for the elector's next deadline, if that has changed.
    fn schedule_elector_deadline(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        let next = host.elector.as_ref().and_then(Elector::next_deadline);
        let scheduled_deadline = host.elector_deadline.map(|(deadline, _)| deadline);
        if next == scheduled_deadline {
            return;
        }
        let Some(deadline) = next else {
            host.elector_deadline = None;
            return;
        };

        let at = host.clock.simulated_time_of(deadline, self.now);
        host.elector_deadline = Some((deadline, at));
        self.schedule_at(at, Event::ElectorDeadline { node, incarnation });
    }

    /// The leadership as the process sees it, including the effect of a defect. It can set `defective_grant`.
    pub(crate) fn leadership(&mut self, node: usize) -> Leadership {
        let host = &mut self.nodes[node];
        let now = host.clock.now(self.now);
        let Some(elector) = &host.elector else { return Leadership::UNKNOWN };
        let mut leadership = elector.leadership(now);

        match &mut leadership {
            Leadership::Held { until, term, .. } => {
                // The defect counts the entitlement from the response, which is later by the duration of the write.
                if self.defect == Some(Defect::UntilFromAnswer) {
                    *until = *until + to_duration(host.last_write_time);
                    host.defective_grant = Some((*until, *term));
                }
            }
            Leadership::Follower { .. } => {
                // A defective process goes on leading after the elector has stepped down.
                if let Some((until, term)) = host.defective_grant
                    && now < until
                {
                    return Leadership::Held { until, term, prepend: 0, successor: None };
                }
            }
        }
        leadership
    }
}
