//! Derives what this node may announce from its leadership or, without an election, from its health. Pure; the
//! simulation uses it too.

use std::time::Duration;

use super::Leadership;
use super::access::Access;
use crate::base::time::{Instant, Until};
use crate::base::vip::{Leftovers, Mandate, NodeHealth, Preference, Tenure};
use crate::ownership::session::{term_preference, worst_preference};

/// The prepend count of last-resort routes. It exceeds the difference in path length between two nodes of a fabric.
const LAST_RESORT: u8 = 6;

/// The node's settings and state for converting leadership into a mandate.
#[derive(Clone, Debug)]
pub struct AnnounceRule {
    /// The node's identity in the lease.
    node: String,
    /// The prepend count of standby routes, if they are enabled.
    standby: Option<u8>,
    /// The lease's renew deadline.
    renew_deadline: Duration,
    /// Since when the backend of the VIPs has been serving.
    serves_since: Option<Instant>,
    /// The latest expiry of the bootstrap rule.
    bootstrap: Option<Instant>,
    /// Whether the bootstrap rule is enabled.
    has_bootstrap: bool,
}

impl AnnounceRule {
    /// Creates the rule for `node`. `standby` is the prepend count of standby routes, if they are enabled.
    #[must_use]
    pub const fn new(node: String, standby: Option<u8>, renew_deadline: Duration) -> Self {
        Self { node, standby, renew_deadline, serves_since: None, bootstrap: None, has_bootstrap: true }
    }

    /// Disables the bootstrap rule, for VIPs that are not needed to create a cluster.
    #[must_use]
    pub fn without_bootstrap(self) -> Self {
        Self { has_bootstrap: false, ..self }
    }

    /// What this node may do.
    pub fn mandate(&mut self, now: Instant, leadership: &Leadership, fitness: NodeHealth, access: Access) -> Mandate {
        let bootstrap = self.bootstrap(now, fitness, access);
        match leadership {
            Leadership::Held { until, term, prepend, .. } => Mandate::Speak {
                until: Until::At(*until),
                term: Some(*term),
                tenure: Tenure::Settled,
                preference: term_preference(*term, *prepend),
            },
            // Another process on this node holds the lease, so the bound addresses are its own.
            Leadership::Follower { holder: Some(holder), .. } if *holder == self.node => {
                Mandate::Silent(Leftovers::Foreign)
            }
            Leadership::Follower { holder, standby_until } => {
                if let Some(standby) = self.standby_mandate(fitness, *standby_until) {
                    return standby;
                }
                if holder.is_some() {
                    return Mandate::Silent(Leftovers::Remove);
                }
                // No other holder is known, and this node may be about to resume or renew the lease.
                bootstrap.map_or(Mandate::Silent(Leftovers::Keep), |until| Mandate::Bind { until })
            }
        }
    }

    /// The mandate for standby routes, if they are enabled and this node could serve.
    fn standby_mandate(&self, fitness: NodeHealth, until: Option<Instant>) -> Option<Mandate> {
        if fitness != NodeHealth::Fit {
            return None;
        }
        let preference = worst_preference(self.standby?);
        Some(Mandate::Speak { until: Until::At(until?), term: None, tenure: Tenure::Settled, preference })
    }

    /// When the bootstrap rule expires. Once the lease is readable the last expiry is kept, which leaves time to
    /// acquire it. The rule does not depend on BGP sessions.
    fn bootstrap(&mut self, now: Instant, fitness: NodeHealth, access: Access) -> Option<Instant> {
        let serves = matches!(fitness, NodeHealth::Fit | NodeHealth::Starting | NodeHealth::Unheard);
        self.serves_since = serves.then(|| self.serves_since.unwrap_or(now));
        if access != Access::Granted {
            let applies = |since| access.bootstrap(since, self.renew_deadline);
            self.bootstrap = self.serves_since.and_then(applies);
        }

        if !self.has_bootstrap || !serves {
            return None;
        }
        self.bootstrap.filter(|until| now < *until)
    }
}

/// Without an election, all healthy nodes advertise equal routes (anycast, ECMP), regardless of session state. Leftover
/// VIPs are kept until the first health check. With `fail_open`, an unhealthy node advertises a last-resort route.
#[must_use]
pub const fn without_election(fitness: NodeHealth, fail_open: bool) -> Mandate {
    let preference = match fitness {
        NodeHealth::Unknown => return Mandate::UNKNOWN,
        NodeHealth::Fit | NodeHealth::Starting | NodeHealth::Unheard => {
            Preference { med: None, local_pref: None, prepend: 0 }
        }
        NodeHealth::Unfit if fail_open => worst_preference(LAST_RESORT),
        NodeHealth::Unfit | NodeHealth::Drained => return Mandate::Silent(Leftovers::Remove),
    };
    // There is no former holder to take an address from.
    Mandate::Speak { until: Until::Forever, term: None, tenure: Tenure::First, preference }
}

#[cfg(test)]
mod tests {
    use super::*;

    const EVERY: [NodeHealth; 6] = [
        NodeHealth::Unknown,
        NodeHealth::Fit,
        NodeHealth::Starting,
        NodeHealth::Unheard,
        NodeHealth::Unfit,
        NodeHealth::Drained,
    ];

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn rule(standby: Option<u8>) -> AnnounceRule {
        AnnounceRule::new("n1".to_owned(), standby, Duration::from_secs(3))
    }

    fn follower(holder: Option<&str>, standby_until: Option<Instant>) -> Leadership {
        Leadership::Follower { holder: holder.map(str::to_owned), standby_until }
    }

    fn silent(leftovers: Leftovers) -> Mandate {
        Mandate::Silent(leftovers)
    }

    #[test]
    fn leader_announces_in_its_term_and_a_follower_does_not() {
        let held = Leadership::Held { until: at(9), term: 7, prepend: 2, successor: None };
        let mandate = |leadership: &Leadership| rule(None).mandate(at(0), leadership, NodeHealth::Fit, Access::Granted);
        let speaks = Mandate::Speak {
            until: Until::At(at(9)),
            term: Some(7),
            tenure: Tenure::Settled,
            preference: term_preference(7, 2),
        };
        assert_eq!(mandate(&held), speaks);
        // Only a holder with this node's name is a duplicate.
        let all = [None, Some("n1"), Some("n2")].map(|holder| mandate(&follower(holder, None)));
        assert_eq!(all, [Leftovers::Keep, Leftovers::Foreign, Leftovers::Remove].map(silent));
    }

    #[test]
    fn healthy_follower_advertises_standby_routes() {
        let standby =
            |holder, until, fitness| rule(Some(15)).mandate(at(0), &follower(holder, until), fitness, Access::Granted);
        let speaks = Mandate::Speak {
            until: Until::At(at(5)),
            term: None,
            tenure: Tenure::Settled,
            preference: worst_preference(15),
        };
        // Without a holder, the lease has just been released or deleted.
        let all = [None, Some("n1"), Some("n2")].map(|holder| standby(holder, Some(at(5)), NodeHealth::Fit));
        assert_eq!(all, [speaks, silent(Leftovers::Foreign), speaks]);
        assert_eq!(standby(Some("n2"), None, NodeHealth::Fit), silent(Leftovers::Remove));
        for fitness in EVERY.into_iter().filter(|fitness| *fitness != NodeHealth::Fit) {
            assert_eq!(standby(Some("n2"), Some(at(5)), fitness), silent(Leftovers::Remove));
        }
    }

    #[test]
    fn bootstrap_rule_needs_a_healthy_node_and_no_known_holder() {
        let denied = |last| Access::Denied { first: at(0), last: at(last) };
        let mut rule = rule(None);
        let mut mandate =
            |now, holder, fitness, access| rule.mandate(at(now), &follower(holder, None), fitness, access);
        let binds = |until| Mandate::Bind { until: at(until) };
        let keeps = silent(Leftovers::Keep);
        assert_eq!(mandate(10, None, NodeHealth::Unfit, denied(10)), keeps);
        assert_eq!(mandate(11, None, NodeHealth::Starting, denied(10)), keeps);
        assert_eq!(mandate(12, None, NodeHealth::Fit, denied(12)), binds(15));
        assert_eq!(mandate(12, Some("n2"), NodeHealth::Fit, denied(12)), silent(Leftovers::Remove));
        assert_eq!(mandate(13, None, NodeHealth::Fit, Access::Granted), binds(15));
        assert_eq!(mandate(15, None, NodeHealth::Fit, Access::Granted), keeps);
        assert_eq!(mandate(16, None, NodeHealth::Fit, denied(16)), binds(19));
        assert_eq!(mandate(17, None, NodeHealth::Drained, denied(17)), keeps);
    }

    #[test]
    fn without_an_election_unhealthy_nodes_announce_only_with_fail_open() {
        let speaks =
            |preference| Mandate::Speak { until: Until::Forever, term: None, tenure: Tenure::First, preference };
        let equal = speaks(Preference::default());
        let worst = speaks(worst_preference(6));
        let removes = silent(Leftovers::Remove);
        let all = |fail_open| EVERY.map(|fitness| without_election(fitness, fail_open));
        assert_eq!(all(false), [Mandate::UNKNOWN, equal, equal, equal, removes, removes]);
        assert_eq!(all(true), [Mandate::UNKNOWN, equal, equal, equal, worst, removes]);
    }

    #[test]
    fn later_terms_are_preferred_and_the_worst_preference_loses_to_all() {
        let terms = [1, 2, 1_790_000_000, 1_790_000_001, u64::from(u32::MAX)];
        let fences: Vec<Preference> = terms.into_iter().map(|term| term_preference(term, 0)).collect();
        assert!(fences.is_sorted_by(|a, b| a.med > b.med && a.local_pref < b.local_pref));
        assert_eq!(term_preference(u64::MAX, 3), Preference { med: Some(0), local_pref: Some(u32::MAX), prepend: 3 });
        let worst = worst_preference(15);
        let is_worse = |holder: Preference| {
            worst.med > holder.med && worst.local_pref < holder.local_pref && worst.prepend > holder.prepend
        };
        assert!([1, u64::MAX].map(|term| term_preference(term, 12)).into_iter().all(is_worse));
    }
}
