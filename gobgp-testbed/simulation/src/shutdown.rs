//! The graceful shutdown of a process after SIGTERM. Each step starts when the previous one has finished or timed out.

use vipcast::election::Leadership;
use vipcast::election::elector::Elector;

use crate::Defect;
use crate::clock::Ms;
use crate::event::{Event, ShutdownStep};
use crate::node::ShutdownPhase;
use crate::world::World;

/// How long a terminating process waits for a successor.
const HANDOVER_TIMEOUT: Ms = 15_000;
/// How long it waits for its withdrawals and NOTIFICATIONs.
const WITHDRAW_TIMEOUT: Ms = 1500;
/// How long it tries to release the lease.
const RELEASE_TIMEOUT: Ms = 2000;
/// The longest graceful shutdown.
pub(crate) const SHUTDOWN_TIME: Ms = HANDOVER_TIMEOUT + WITHDRAW_TIMEOUT + RELEASE_TIMEOUT;

impl World {
    /// SIGTERM: hands over, withdraws, closes the sessions, releases the lease and exits.
    pub(crate) fn terminate(&mut self, node: usize, restart_after: Ms) {
        let host = &mut self.nodes[node];
        host.restart_after = restart_after;
        let incarnation = host.incarnation;
        self.schedule_shutdown_step(0, node, incarnation, ShutdownStep::Begin);
    }

    pub(crate) fn schedule_shutdown_step(&mut self, delay: Ms, node: usize, incarnation: u32, step: ShutdownStep) {
        self.schedule_in(delay, Event::Shutdown { node, incarnation, step });
    }

    /// Offers the lease to a successor. The elector's report or the timeout then starts the withdrawal.
    fn hand_over(&mut self, node: usize, incarnation: u32) {
        self.nodes[node].shutdown = ShutdownPhase::HandingOver;
        if self.defect == Some(Defect::EmptyHandover) {
            self.release_before_withdrawing(node, incarnation);
            return;
        }
        if self.defect == Some(Defect::NoHandover) {
            self.advance_shutdown(node, incarnation, ShutdownStep::Withdraw);
            return;
        }
        self.schedule_shutdown_step(HANDOVER_TIMEOUT, node, incarnation, ShutdownStep::Withdraw);
        self.call_elector(node, incarnation, Elector::hand_over);
    }

    /// Injects [`Defect::EmptyHandover`]: releases the lease at once, and keeps the routes until the entitlement ends.
    fn release_before_withdrawing(&mut self, node: usize, incarnation: u32) {
        let host = &mut self.nodes[node];
        if let Some(elector) = &host.elector
            && let Leadership::Held { until, term, .. } = elector.leadership(host.clock.now(self.now))
        {
            host.defective_grant = Some((until, term));
        }
        self.call_elector(node, incarnation, Elector::release);
        self.schedule_shutdown_step(self.scenario.renew_deadline(), node, incarnation, ShutdownStep::Exit);
    }

    /// Takes a step of the shutdown, unless it has been taken already.
    pub(crate) fn advance_shutdown(&mut self, node: usize, incarnation: u32, step: ShutdownStep) {
        let host = &mut self.nodes[node];
        if !host.has_process(incarnation) {
            return;
        }
        match (step, host.shutdown) {
            (ShutdownStep::Begin, ShutdownPhase::Running) => self.hand_over(node, incarnation),
            (ShutdownStep::Withdraw, ShutdownPhase::HandingOver) => {
                host.shutdown = ShutdownPhase::Withdrawing;
                // In this phase the reconciler withdraws the routes.
                self.reconcile_at(node, self.now);
                self.schedule_shutdown_step(WITHDRAW_TIMEOUT, node, incarnation, ShutdownStep::Release);
            }
            (ShutdownStep::Release, ShutdownPhase::Withdrawing) => {
                host.shutdown = ShutdownPhase::Releasing;
                // Another node may take a released lease at once, so the address and the sessions go first.
                host.is_bound = false;
                for router in 0..self.routers.len() {
                    self.close_session(node, router);
                }
                self.call_elector(node, incarnation, Elector::release);
                self.schedule_shutdown_step(RELEASE_TIMEOUT, node, incarnation, ShutdownStep::Exit);
            }
            (ShutdownStep::Exit, _) => {
                let restart_after = host.restart_after;
                host.is_bound = false;
                self.trace(|| format!("node-{node} exited"));
                self.kill(node, restart_after);
            }
            // The timeout of a step that has finished, or a handover that is not part of a shutdown.
            (ShutdownStep::Begin | ShutdownStep::Withdraw | ShutdownStep::Release, _) => {}
        }
    }
}
