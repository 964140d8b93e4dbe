//! The lifecycle of a vipcast process and its elector.

use std::time::Duration;

use vipcast::election::elector::{Action, Elector, Event as Report, Loss, Moment};
use vipcast::election::fence::{Fence, Notice};
use vipcast::election::{Leadership, instance};
use vipcast::vip::Fitness as NodeHealth;

use crate::Defect;
use crate::api::Request;
use crate::clock::Ms;
use crate::node::Leaving;
use crate::world::{Caller, Event, Leave, World, name};

/// How long a terminating process waits for a successor.
const HANDOVER_TIMEOUT: Ms = 15_000;
/// How long it waits for its withdrawals and NOTIFICATIONs.
const WITHDRAW_TIMEOUT: Ms = 1500;
/// How long it tries to release the lease.
const RELEASE_TIMEOUT: Ms = 2000;
/// The longest graceful shutdown.
pub(crate) const SHUTDOWN_TIME: Ms = HANDOVER_TIMEOUT + WITHDRAW_TIMEOUT + RELEASE_TIMEOUT;

impl World {
    /// Starts the process that follows this incarnation, unless one has started already.
    pub(crate) fn start(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        if host.incarnation != incarnation || host.elector.is_some() {
            return;
        }

        host.powered = true;
        host.incarnation += 1;
        let incarnation = host.incarnation;
        let id = instance(&name(node), &incarnation.to_string());
        let mut elector = Elector::new(self.scenario.lease.clone(), &name(node), id);
        elector.set_fence(Fence::new(self.scenario.asn(node), self.scenario.step));
        elector.set_stale(self.scenario.stale());
        host.elector = Some(elector);
        host.started = self.now;
        host.health = NodeHealth::Unknown;
        host.seen_record = None;
        self.note(|| format!("node-{node} starts, incarnation {incarnation}"));

        if self.scenario.members {
            self.join(node);
        }
        self.with(node, incarnation, |elector, at| elector.handle_timeout(at));
        self.list(node);
        self.start_candidacy(node, incarnation);

        for router in 0..self.routers.len() {
            if self.scenario.fabric.wired(node, router) {
                let delay = self.nodes[node].random.below(500);
                self.after(delay, Event::Connect { node, incarnation, router });
            }
        }
    }

    /// Ends the process. The kernel closes its sockets, and a new process starts after `restart_after`.
    pub(crate) fn kill(&mut self, node: usize, restart_after: Ms) {
        if self.nodes[node].elector.is_none() {
            return;
        }
        for router in 0..self.routers.len() {
            self.close_session(node, router);
        }
        self.nodes[node].clear();
        self.update_liveness(node);
        let incarnation = self.nodes[node].incarnation;
        self.after(restart_after, Event::Start { node, incarnation });
    }

    /// SIGTERM: hands over, withdraws, closes the sessions, releases the lease and exits.
    pub(crate) fn terminate(&mut self, node: usize, restart_after: Ms) {
        let host = &mut self.nodes[node];
        host.restart_after = restart_after;
        let incarnation = host.incarnation;
        self.after(0, Event::Leave { node, incarnation, step: Leave::Begin });
    }

    fn hand_over(&mut self, node: usize, incarnation: u32) {
        self.nodes[node].leaving = Leaving::HandingOver;
        if self.defect == Some(Defect::EmptyHandover) {
            return self.release_before_withdrawing(node, incarnation);
        }
        if self.defect == Some(Defect::NoHandover) {
            return self.leave(node, incarnation, Leave::Withdraw);
        }
        self.after(HANDOVER_TIMEOUT, Event::Leave { node, incarnation, step: Leave::Withdraw });
        self.with(node, incarnation, Elector::hand_over);
    }

    /// The defect that releases the lease at once, and keeps the routes until the entitlement ends.
    fn release_before_withdrawing(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        if let Some(elector) = &host.elector
            && let Leadership::Held { until, term, .. } = elector.leadership(host.clock.now(self.now))
        {
            host.defective_grant = Some((until, term));
        }
        self.with(node, incarnation, Elector::release);
        self.after(self.scenario.renew_deadline(), Event::Leave { node, incarnation, step: Leave::Exit });
    }

    /// Takes a step of the shutdown, unless it has been taken already.
    pub(crate) fn leave(&mut self, node: usize, incarnation: u32, step: Leave) {
        let host = &mut self.nodes[node];
        if host.incarnation != incarnation || host.elector.is_none() {
            return;
        }
        match (step, host.leaving) {
            (Leave::Begin, Leaving::No) => self.hand_over(node, incarnation),
            (Leave::Withdraw, Leaving::HandingOver) => {
                host.leaving = Leaving::Quiet;
                self.reconcile_at(node, self.now);
                self.after(WITHDRAW_TIMEOUT, Event::Leave { node, incarnation, step: Leave::Release });
            }
            (Leave::Release, Leaving::Quiet) => {
                host.leaving = Leaving::Releasing;
                host.bound = false;
                for router in 0..self.routers.len() {
                    self.close_session(node, router);
                }
                self.with(node, incarnation, Elector::release);
                self.after(RELEASE_TIMEOUT, Event::Leave { node, incarnation, step: Leave::Exit });
            }
            (Leave::Exit, _) => {
                let restart_after = host.restart_after;
                host.bound = false;
                self.note(|| format!("node-{node} exited"));
                self.kill(node, restart_after);
            }
            (Leave::Begin | Leave::Withdraw | Leave::Release, _) => {}
        }
    }

    pub(crate) fn due(&mut self, node: usize, incarnation: u32) {
        // A deadline that has changed since has its own event.
        if self.nodes[node].incarnation == incarnation && self.nodes[node].due.is_some_and(|(_, at)| self.now >= at) {
            self.nodes[node].due = None;
            self.with(node, incarnation, |elector, at| elector.handle_timeout(at));
        }
    }

    /// Calls the elector, and executes its actions.
    pub(crate) fn with(&mut self, node: usize, incarnation: u32, act: impl FnOnce(&mut Elector, Moment)) {
        let host = &mut self.nodes[node];
        let at = host.clock.moment(self.now);
        if host.incarnation != incarnation {
            return;
        }
        let Some(elector) = host.elector.as_mut() else { return };

        act(elector, at);
        let leadership = elector.leadership(at.now);
        let changed = host.published != leadership;
        host.published = leadership;

        while let Some(action) = self.nodes[node].elector.as_mut().and_then(Elector::poll_action) {
            let (attempt, request) = match action {
                Action::Get { attempt } => (attempt, Request::Get),
                Action::Create { attempt, record } => (attempt, Request::Create(record)),
                Action::Update { attempt, record } => (attempt, Request::Update(record)),
                Action::Report(report) => {
                    self.report(node, incarnation, &report);
                    continue;
                }
            };
            let from = Caller { node, incarnation, attempt: attempt.0, sent: self.now, sent_local: at.now };
            self.nodes[node].awaits = Some(attempt.0);
            self.send_request(from, request);
        }

        self.schedule(node, incarnation);
        if changed {
            self.reconcile_soon(node);
        }
    }

    fn report(&mut self, node: usize, incarnation: u32, report: &Report) {
        self.note(|| format!("node-{node} reports {report:?}"));
        match report {
            Report::HandedOver { .. } => self.after(0, Event::Leave { node, incarnation, step: Leave::Withdraw }),
            Report::Released { .. } if self.nodes[node].leaving == Leaving::Releasing => {
                self.after(0, Event::Leave { node, incarnation, step: Leave::Exit });
            }
            Report::Fence(Notice::Spent { .. }) => self.note_fence_exhausted(node),
            Report::Lost(loss) if *loss != Loss::Expired && self.defect != Some(Defect::EmptyHandover) => {
                self.nodes[node].defective_grant = None;
            }
            _ => {}
        }
    }

    fn schedule(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        let next = host.elector.as_ref().and_then(Elector::next_deadline);
        let scheduled = host.due.map(|(deadline, _)| deadline);
        if next == scheduled {
            return;
        }
        let Some(deadline) = next else {
            host.due = None;
            return;
        };

        let at = host.clock.when(deadline, self.now);
        host.due = Some((deadline, at));
        self.at(at, Event::Due { node, incarnation });
    }

    /// The leadership as the process sees it, including the effect of a defect.
    pub(crate) fn leadership(&mut self, node: usize) -> Leadership {
        let defect = self.defect;
        let host = &mut self.nodes[node];
        let now = host.clock.now(self.now);
        let Some(elector) = &host.elector else { return Leadership::UNKNOWN };
        let leadership = elector.leadership(now);
        let defective_grant = host.defective_grant.filter(|(until, _)| now < *until);
        match (leadership, defect, defective_grant) {
            (Leadership::Held { until, term, prepend, successor }, Some(Defect::UntilFromAnswer), _) => {
                let until = until + Duration::from_millis(u64::try_from(host.last_write_time).unwrap_or(0));
                host.defective_grant = Some((until, term));
                Leadership::Held { until, term, prepend, successor }
            }
            (Leadership::Follower { .. }, Some(_), Some((until, term))) => {
                Leadership::Held { until, term, prepend: 0, successor: None }
            }
            (leadership, _, _) => leadership,
        }
    }
}
