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
        let mut mandate = Mandate::from_grant(self.0.grant(now, leadership, fitness.into_internal(), access));
        // The released rule knows no stale set, and fences by the term.
        if let Mandate::Speak { term: Some(term), preference, .. } = &mut mandate {
            let term = u32::try_from(*term).unwrap_or(u32::MAX);
            preference.med = Some(u32::MAX - term);
            preference.local_pref = Some(term);
        }
        mandate
    }
}

/// Without an election, all healthy nodes advertise equal routes (anycast, ECMP), regardless of session state. Leftover
/// VIPs are kept until the first health check. With `fail_open`, an unhealthy node advertises a last-resort route.
#[must_use]
pub const fn without_election(fitness: Fitness, fail_open: bool) -> Mandate {
    Mandate::from_grant(election::grant_without_election(fitness.into_internal(), fail_open))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::compat::vip::Preference;

    #[test]
    fn a_leaders_med_and_local_pref_follow_its_term() {
        let now = Instant::from_boot(Duration::ZERO);
        let mut rule = Rule::new("n1".to_owned(), None, Duration::from_secs(3));
        for (term, med, local_pref) in [(7, u32::MAX - 7, 7), (u64::MAX, 0, u32::MAX)] {
            let held = Leadership::Held { until: now, term, prepend: 2, successor: None };
            let mandate = rule.mandate(now, &held, Fitness::Fit, Access::Granted);
            let Mandate::Speak { preference, .. } = mandate else { panic!("{mandate:?}") };
            assert_eq!(preference, Preference { med: Some(med), local_pref: Some(local_pref), prepend: 2 });
        }
    }
}
