//! The leader election state machine.
//!
//! Preserves the released `vipcast::election::elector`. Each method forwards to the daemon's `Elector`, and converts
//! its inputs and actions. A setter that takes the time repeats the last observation with one value changed.
//!
//! The released names cannot change. *Fitness* is a node's health, *stale* is the fence's stale bound, and a node is
//! *silent* once its VIPs are withdrawn.

mod types;

use std::time::Duration;

use super::fence::Fence;
use super::{Leadership, Others};
use crate::base::time::Instant;
use crate::compat::vip::Fitness;
use crate::ownership::election::elector::{self, ElectorPolicy, Situation};
pub use crate::ownership::election::elector::{Attempt, DWELL, Moment};
use crate::ownership::election::fence;
use crate::settings::LeaseConfig;
pub use types::{Action, Event, Input, Loss, WriteError};

/// The state machine of one candidate for one lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Elector(elector::Elector);

impl Elector {
    /// A candidate named `identity` (converted to lower case, as kube-vip does). `instance` is this process's ID.
    #[must_use]
    pub fn new(config: LeaseConfig, identity: &str, instance: String) -> Self {
        Self(elector::Elector::new(config, identity, instance, fence::Fence::default(), ElectorPolicy::default()))
    }

    /// The last situation without the announcement and the withdrawal, which apply only to the call that reports them.
    fn situation(&self) -> Situation {
        Situation { announced: None, is_withdrawn: false, ..self.0.situation().clone() }
    }

    /// Sets the fence. Call it before the first input; otherwise no fencing state is recorded and nothing is prepended.
    pub fn set_fence(&mut self, fence: Fence) {
        *self.0.fence_mut() = fence.0;
    }

    /// Sets how long routers may keep this node's routes after it fails. The next write records the value.
    pub const fn set_stale(&mut self, stale: Duration) {
        self.0.fence_mut().set_stale_bound(stale);
    }

    /// Updates this node's health. The elector claims nothing before the first call.
    pub fn set_fitness(&mut self, at: Moment, fitness: Fitness) {
        self.0.observe(at, Situation { health: fitness.into_internal(), ..self.situation() });
    }

    /// Updates the other candidates. Unknown candidates matter only if other nodes run API servers.
    pub fn set_others(&mut self, at: Moment, others: Others) {
        self.0.observe(at, Situation { others: others.into_internal(), ..self.situation() });
    }

    /// Processes a watch event or a response.
    pub fn handle(&mut self, at: Moment, input: Input) {
        self.0.handle(at, input.into_internal());
    }

    /// Processes the deadlines that have passed at `at`.
    pub fn handle_timeout(&mut self, at: Moment) {
        self.0.handle_timeout(at);
    }

    /// Records that the VIPs are bound and advertised to every established peer in `term`.
    pub fn announced(&mut self, at: Moment, term: u64) {
        self.0.observe(at, Situation { announced: Some(term), ..self.situation() });
    }

    /// Records that all VIPs are withdrawn and unbound.
    pub fn silent(&mut self, at: Moment) {
        // It counts only for a release that is already pending.
        self.0.observe(at, Situation { is_withdrawn: self.0.awaits_withdrawal(), ..self.situation() });
    }

    /// Stops campaigning and offers a held lease to a healthy candidate, renewing it meanwhile. Reports
    /// [`Event::HandedOver`] when the successor is announcing or no candidate is left.
    pub fn hand_over(&mut self, at: Moment) {
        self.0.hand_over(at);
    }

    /// Stops campaigning and announcing, and releases the lease if it is held. Reports [`Event::Released`] when done.
    pub fn release(&mut self, at: Moment) {
        self.0.release(at);
    }

    /// This node's leadership state at `now`.
    #[must_use]
    pub fn leadership(&self, now: Instant) -> Leadership {
        self.0.leadership(now)
    }

    /// Whether a handover offer is outstanding or has just been accepted.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        self.0.is_ending()
    }

    /// When to call [`Elector::handle_timeout`] next. `None` if only an input can cause progress.
    #[must_use]
    pub fn next_deadline(&self) -> Option<Instant> {
        self.0.next_deadline()
    }

    /// Returns the next queued action.
    pub fn poll_action(&mut self) -> Option<Action> {
        self.0.poll_action().map(Action::from_internal)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::ownership::election::record::{MicroTime, Record, Version};

    fn at(seconds: u64) -> Moment {
        Moment { now: Instant::from_boot(Duration::from_secs(seconds)), wall: MicroTime(0) }
    }

    fn actions(elector: &mut Elector) -> Vec<Action> {
        std::iter::from_fn(|| elector.poll_action()).collect()
    }

    #[test]
    fn a_setter_keeps_the_other_values_and_silence_counts_only_after_giving_way() {
        let [duration, renew_deadline, retry_period] = [60, 40, 20].map(Duration::from_secs);
        let config =
            LeaseConfig { name: "lock".into(), namespace: "ns".into(), duration, renew_deadline, retry_period };
        let mut elector = Elector::new(config, "n1", "n1/a".to_owned());
        elector.handle(at(0), Input::Seen { version: Version("1".to_owned()), record: None });
        elector.set_others(at(0), Others { fit: Vec::new(), are_unknown: true });
        elector.set_fitness(at(0), Fitness::Fit);
        let Some(Action::Create { attempt, record }) = elector.poll_action() else { panic!("no claim") };
        let stored = Record { version: Version("2".to_owned()), ..record };
        elector.handle(at(0), Input::Wrote { attempt, result: Ok(stored) });
        elector.set_fitness(at(1), Fitness::Unfit);
        assert_eq!(actions(&mut elector), [Action::Report(Event::BecameHolder { term: 1 })]);

        let due = at(DWELL.as_secs());
        elector.silent(due);
        assert_eq!(actions(&mut elector), [Action::Report(Event::Lost(Loss::GivesWay))]);
        elector.silent(due);
        let [Action::Update { record, .. }] = &actions(&mut elector)[..] else { panic!("no release") };
        assert_eq!(record.spec.holder(), None);
    }
}
