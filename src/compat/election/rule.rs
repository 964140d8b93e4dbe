//! Derives what this node may announce from its leadership or, without an election, from its health.
//!
//! Preserves these parts of the released `vipcast::election`. [`Rule`] wraps the daemon's `AnnounceRule`, and converts
//! its `Grant` to a [`Mandate`].
//!
//! The released names cannot change. A *mandate* is what a node may announce, and *fitness* is its health.

use std::time::Duration;

use super::Leadership;
use super::access::Access;
use crate::base::time::Instant;
use crate::compat::vip::{Fitness, Mandate};
use crate::ownership::election::{self, AnnounceRule};

/// The node's settings and state for converting leadership into a mandate.
#[derive(Clone, Debug)]
pub struct Rule(AnnounceRule);

impl Rule {
    /// Creates the rule for `node`. `standby` is the prepend count of standby routes, if they are enabled.
    #[must_use]
    pub const fn new(node: String, standby: Option<u8>, renew_deadline: Duration) -> Self {
        Self(AnnounceRule::new(node, standby, renew_deadline))
    }

    /// Disables the bootstrap rule, for VIPs that are not needed to create a cluster.
    #[must_use]
    pub fn without_bootstrap(self) -> Self {
        Self(self.0.without_bootstrap())
    }

    /// What this node may do.
    pub fn mandate(&mut self, now: Instant, leadership: &Leadership, fitness: Fitness, access: Access) -> Mandate {
        Mandate::from_grant(self.0.grant(now, leadership, fitness.into_internal(), access))
    }
}

/// Without an election, all healthy nodes advertise equal routes (anycast, ECMP), regardless of session state. Leftover
/// VIPs are kept until the first health check. With `fail_open`, an unhealthy node advertises a last-resort route.
#[must_use]
pub const fn without_election(fitness: Fitness, fail_open: bool) -> Mandate {
    Mandate::from_grant(election::grant_without_election(fitness.into_internal(), fail_open))
}
