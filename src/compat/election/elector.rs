//! The leader election state machine.
//!
//! Preserves the released `vipcast::election::elector`. Each method forwards to the daemon's `Elector`, and converts
//! its inputs and actions.
//!
//! The released names cannot change. *Fitness* is a node's health, *stale* is the fence's stale bound, and a node is
//! *silent* once its VIPs are withdrawn.

mod types;

use std::time::Duration;

use super::fence::Fence;
use super::{Leadership, Others};
use crate::base::time::Instant;
use crate::compat::vip::Fitness;
use crate::ownership::election::elector;
pub use crate::ownership::election::elector::{Attempt, DWELL, Moment};
use crate::settings::LeaseConfig;
pub use types::{Action, Event, Input, Loss, WriteError};

/// The state machine of one candidate for one lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Elector(elector::Elector);

impl Elector {
    /// A candidate named `identity` (converted to lower case, as kube-vip does). `instance` is this process's ID.
    #[must_use]
    pub fn new(config: LeaseConfig, identity: &str, instance: String) -> Self {
        Self(elector::Elector::new(config, identity, instance))
    }

    /// Sets the fence. Call it before the first input; otherwise no fencing state is recorded and nothing is prepended.
    pub fn set_fence(&mut self, fence: Fence) {
        self.0.set_fence(fence.0);
    }

    /// Sets how long routers may keep this node's routes after it fails. The next write records the value.
    pub const fn set_stale(&mut self, stale: Duration) {
        self.0.set_stale_bound(stale);
    }

    /// Updates this node's health. The elector claims nothing before the first call.
    pub fn set_fitness(&mut self, at: Moment, fitness: Fitness) {
        self.0.set_health(at, fitness.into_internal());
    }

    /// Updates the other candidates. Unknown candidates matter only if other nodes run API servers.
    pub fn set_others(&mut self, at: Moment, others: Others) {
        self.0.set_candidates(at, others.into_internal());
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
        self.0.record_announcement(at, term);
    }

    /// Records that all VIPs are withdrawn and unbound.
    pub fn silent(&mut self, at: Moment) {
        self.0.record_withdrawal(at);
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
