//! Runs the shipped steps after SIGTERM, as `daemon::app::shutdown` does. Graceful Restart is off, and no connections
//! are forwarded.

use std::time::Duration;

use super::election::Phase;
use super::{Context, Output, Process};
use crate::api::Purpose;
use crate::defect::Defect;
use crate::trace::Level;
use crate::world::earliest;
use vipcast_announcer::unbinding::is_unbinding;
use vipcast_base::time::Instant;
use vipcast_ownership::placement::shutdown::ShutdownStage;
use vipcast_ownership_core::shutdown_order::{
    CLOSE_TIMEOUT, HANDOVER_TIMEOUT, RELEASE_TIMEOUT, SUCCESSOR_TIMEOUT, Step,
};

const KEEPS_VIPS: bool = false;
const AWAITS_CONNECTIONS: bool = false;

#[derive(Clone, Copy)]
pub(super) struct Shutdown {
    step: Step,
    timeout_at: Option<Instant>,
    /// Until when the handover of the Services lease waits for the addresses to move. `None` once it has begun.
    moves_until: Option<Instant>,
}

impl Shutdown {
    pub(super) fn deadline(self) -> Option<Instant> {
        earliest(self.timeout_at, self.moves_until)
    }

    pub(super) const fn has_closed_sessions(self) -> bool {
        !matches!(self.step, Step::HandOver | Step::LeaveSuccession)
    }
}

/// The stage that the daemon has requested from placement.
pub(super) fn placement_stage(shutdown: Option<Shutdown>, stays_bound: bool) -> ShutdownStage {
    match shutdown.map(|shutdown| shutdown.step) {
        None => ShutdownStage::Run,
        Some(Step::HandOver | Step::LeaveSuccession | Step::CloseSessions) => ShutdownStage::HandOver,
        Some(Step::Release) if !stays_bound => ShutdownStage::Release,
        Some(Step::StopPlacement | Step::Unbind | Step::Release) => ShutdownStage::Stop,
    }
}

impl Process {
    pub(super) fn terminate(&mut self, context: &mut Context<'_>) {
        match self.settings.topology.defect {
            _ if self.shutdown.is_some() => {}
            Some(Defect::NoHandover) => self.begin(context, Step::CloseSessions),
            Some(Defect::EarlyRelease) => {
                self.elections[0].release(context);
                let timeout_at = Some(context.now + Duration::from_secs(3));
                self.shutdown = Some(Shutdown { step: Step::HandOver, timeout_at, moves_until: None });
            }
            _ => self.begin(context, Step::FIRST),
        }
    }

    /// Goes on to the next step for as long as the current one is complete or has timed out.
    pub(super) fn run_shutdown(&mut self, context: &mut Context<'_>) {
        self.hand_over_services_lease(context);
        while let Some(Shutdown { step, timeout_at, .. }) = self.shutdown
            && (context.is_due(timeout_at) || self.is_complete(context, step))
        {
            let Some(next) = step.next(KEEPS_VIPS) else { return context.outputs.push(Output::Exit) };
            self.begin(context, next);
        }
    }

    fn hand_over_services_lease(&mut self, context: &Context<'_>) {
        let (Some(shutdown), Some(placement)) = (&mut self.shutdown, &self.placement) else { return };
        let Some(moves_until) = shutdown.moves_until else { return };
        if context.now >= moves_until || placement.placer.is_handed_over(context.now) {
            shutdown.moves_until = None;
            self.election(Purpose::Services).hand_over(context);
        }
    }

    fn begin(&mut self, context: &mut Context<'_>, step: Step) {
        context.log(Level::Events, format_args!("shutdown: {step:?}"));
        let now = context.now;
        let mut moves_until = None;
        let timeout = match step {
            Step::HandOver => {
                self.elections[0].hand_over(context);
                if self.placement.is_some() {
                    moves_until = Some(now + self.settings.lease(Purpose::Services).duration);
                }
                Some(HANDOVER_TIMEOUT)
            }
            Step::LeaveSuccession => Some(SUCCESSOR_TIMEOUT),
            Step::CloseSessions => {
                context.host.session.close(None);
                Some(CLOSE_TIMEOUT)
            }
            Step::StopPlacement => None,
            Step::Unbind => {
                self.facts.is_leaving = true;
                self.announcer.deadline = Some(now);
                None
            }
            Step::Release => {
                self.elections[0].release(context);
                if self.placement.as_ref().is_some_and(|placement| !placement.placer.stays_bound()) {
                    self.elections[1].release(context);
                }
                Some(RELEASE_TIMEOUT)
            }
        };
        self.shutdown = Some(Shutdown { step, timeout_at: timeout.map(|timeout| now + timeout), moves_until });
        self.invalidate(now);
    }

    fn is_complete(&self, context: &Context<'_>, step: Step) -> bool {
        let mut phases = self.elections.iter().map(|election| election.phase);
        match step {
            Step::HandOver => phases.all(|phase| phase == Phase::HandedOver),
            Step::LeaveSuccession => !self.heartbeats.evidence.is_sole_successor,
            Step::CloseSessions => context.host.session.received.is_empty(),
            // Placement runs before the announcer, and so decides what stays bound before anything is unbound.
            Step::StopPlacement => true,
            Step::Unbind => {
                !context.is_due(self.announcer.deadline) && !is_unbinding(&self.facts, &self.announcer.state)
            }
            Step::Release => {
                let placer = self.placement.as_ref().map(|placement| &placement.placer);
                let has_left =
                    placer.is_none_or(|placer| placer.stays_bound() || placer.is_released(AWAITS_CONNECTIONS));
                has_left && phases.all(|phase| phase != Phase::Releasing)
            }
        }
    }
}
