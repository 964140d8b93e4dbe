//! The steps after SIGTERM, with the order and the timeouts of the daemon's shutdown.

use std::time::Duration;

use super::election::Phase;
use super::{Context, Output, Process};
use crate::base::time::Instant;
use crate::simulation::defect::Defect;
use crate::simulation::trace::Level;

#[derive(Clone, Copy, Debug)]
pub(super) enum Step {
    /// Hands over the control-plane lease and the Services' addresses.
    MoveAddresses,
    /// Hands over the Services lease too.
    HandOver,
    /// Waits until no leader has this node as its only successor.
    LeaveSuccession,
    Withdraw,
    Unbind,
    Release,
}

/// The current step, and when it times out.
#[derive(Clone, Copy)]
pub(super) struct Shutdown {
    step: Step,
    pub(super) deadline: Instant,
}

impl Process {
    pub(super) fn terminate(&mut self, context: &mut Context<'_>) {
        match self.settings.topology.defect {
            _ if self.shutdown.is_some() => {}
            Some(Defect::NoHandover) => self.begin(context, Step::Withdraw),
            Some(Defect::EarlyRelease) => {
                self.elections[0].release(context);
                self.shutdown = Some(Shutdown { step: Step::HandOver, deadline: context.now + Duration::from_secs(3) });
            }
            _ => self.begin(context, Step::MoveAddresses),
        }
    }

    /// Goes on to the next step for as long as the current one is complete or has timed out.
    pub(super) fn run_shutdown(&mut self, context: &mut Context<'_>) {
        while let Some(Shutdown { step, deadline }) = self.shutdown
            && (context.now >= deadline || self.is_complete(context, step))
        {
            match step {
                Step::MoveAddresses => self.begin(context, Step::HandOver),
                Step::HandOver => self.begin(context, Step::LeaveSuccession),
                Step::LeaveSuccession => self.begin(context, Step::Withdraw),
                Step::Withdraw => self.begin(context, Step::Unbind),
                Step::Unbind => self.begin(context, Step::Release),
                Step::Release => return context.outputs.push(Output::Exit),
            }
        }
    }

    fn begin(&mut self, context: &mut Context<'_>, step: Step) {
        context.log(Level::Events, format_args!("shutdown: {step:?}"));
        let now = context.now;
        let timeout_millis = match step {
            Step::MoveAddresses => {
                self.elections[0].hand_over(context);
                5000
            }
            Step::HandOver => {
                if let Some(services) = self.elections.get_mut(1) {
                    services.hand_over(context);
                }
                10_000
            }
            Step::LeaveSuccession => 2000,
            Step::Withdraw => {
                context.host.session.close(None);
                1500
            }
            Step::Unbind => {
                if let Some(placement) = &mut self.placement {
                    placement.placer.decide_lingering(now);
                    placement.publish(now, &mut self.facts);
                }
                self.facts.is_leaving = true;
                self.announcer.deadline = Some(now);
                10_000
            }
            Step::Release => {
                self.elections[0].release(context);
                if let Some(placement) = &mut self.placement
                    && !placement.placer.stays_bound()
                {
                    placement.placer.agent.release();
                    self.elections[1].release(context);
                }
                2000
            }
        };
        self.shutdown = Some(Shutdown { step, deadline: now + Duration::from_millis(timeout_millis) });
        self.invalidate(now);
    }

    fn is_complete(&self, context: &Context<'_>, step: Step) -> bool {
        let placement = self.placement.as_ref();
        let mut phases = self.elections.iter().map(|election| election.phase);
        match step {
            Step::MoveAddresses => placement.is_none_or(|placement| placement.placer.is_handed_over(context.now)),
            Step::HandOver => phases.all(|phase| phase == Phase::HandedOver),
            Step::LeaveSuccession => !self.heartbeats.evidence.is_sole_successor,
            Step::Withdraw => context.host.session.received.is_empty(),
            Step::Unbind => self.announcer.is_idle(context),
            Step::Release => {
                let has_left = placement
                    .is_none_or(|placement| placement.placer.stays_bound() || placement.placer.is_released(false));
                has_left && phases.all(|phase| phase != Phase::Releasing)
            }
        }
    }
}
