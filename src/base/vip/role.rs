//! Grants for the Service addresses that placement spreads over the nodes. See docs/design/placement.md.
//!
//! Placement stores the owner of each address in a *plan*. A node may serve its addresses while it renews one Lease of
//! its own, the *member Lease*. Addresses are grouped by this node's [`Role`], and each role has one [`RoleGrant`].
//! So a renewal changes a few values, however many addresses the node serves.

use super::{Grant, Preference, Tenure};
use crate::base::time::{Instant, Until};

/// What this node does with a placed address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) enum Role {
    /// The plan gives the address to this node.
    Serve {
        /// How an address conflict on the LAN is handled.
        tenure: Tenure,
        /// When the role ends even if the node keeps renewing its Lease.
        limit: Option<Instant>,
    },
    /// The owner has failed during an API outage, and this node serves the address in the owner's term.
    Interim {
        /// Whether this node keeps the address if another host announces it while the outage lasts.
        is_defended: bool,
    },
    /// The address may be assigned to this node, so a binding from a previous process stays.
    Pending,
    /// Another node owns the address; this node could serve it.
    Standby,
    /// Another node owns the address; this node could not serve it.
    Idle,
}

/// This node's part in one placed address. It does not change when the member Lease is renewed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub(crate) struct Assignment {
    pub(crate) role: Role,
    /// The term in which this node serves the address. It is 0 in a [passive](Self::passive) assignment.
    pub(crate) term: u64,
    /// The number of AS path prepends that makes this term's route beat earlier ones, where MED is not compared.
    pub(crate) prepend: u8,
    /// Until when routers may have the route of a failed predecessor.
    pub(crate) stale_until: Option<Instant>,
}

impl Assignment {
    /// The assignment of an address that this node does not serve.
    pub(crate) const fn passive(role: Role) -> Self {
        Self { role, term: 0, prepend: 0, stale_until: None }
    }
}

/// What this node may do with all addresses of one role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum RoleGrant {
    /// Advertise each address as its owner, in the term of its assignment, until the grant expires.
    Own { until: Instant, tenure: Tenure, rank: Rank },
    /// The same grant for every address.
    Uniform(Grant),
}

/// How an owner's routes compare with those of other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rank {
    /// The routes beat those of earlier terms.
    Term,
    /// No Lease protects the routes, so they must lose to any successor's. They have this number of AS path prepends.
    Worst { prepend: u8 },
    /// Like `Worst`, except for an address whose failed predecessor may still have a route at the time `at`. That stale
    /// route would beat the worst preference. Such an address gets the preference of its term, which beats the stale
    /// route and still loses to any later term.
    WorstUnlessStale { prepend: u8, at: Instant },
}

impl RoleGrant {
    /// The grant for one address.
    pub(crate) fn of(self, assignment: &Assignment) -> Grant {
        match self {
            Self::Own { until, tenure, rank } => Grant::Advertise {
                until: Until::At(until),
                term: Some(assignment.term),
                tenure,
                preference: rank.preference(assignment),
            },
            Self::Uniform(grant) => grant,
        }
    }
}

impl Rank {
    /// The path attributes for one address.
    fn preference(self, assignment: &Assignment) -> Preference {
        let term_preference = Preference::of_term(assignment.term, assignment.prepend);
        match self {
            Self::Term => term_preference,
            Self::WorstUnlessStale { at, .. } if assignment.stale_until.is_some_and(|until| at < until) => {
                term_preference
            }
            Self::Worst { prepend } | Self::WorstUnlessStale { prepend, .. } => Preference::worst(prepend),
        }
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    #[test]
    fn a_route_without_a_lease_keeps_its_preference_only_while_a_stale_one_may_exist() {
        let role = Role::Serve { tenure: Tenure::Settled, limit: None };
        let assignment = Assignment { role, term: 7, prepend: 2, stale_until: Some(at(10)) };
        let own = Preference::of_term(7, 2);
        let worst = Preference::worst(9);
        for (rank, preference) in [
            (Rank::Term, own),
            (Rank::Worst { prepend: 9 }, worst),
            (Rank::WorstUnlessStale { prepend: 9, at: at(9) }, own),
            (Rank::WorstUnlessStale { prepend: 9, at: at(10) }, worst),
        ] {
            let tenure = Tenure::Settled;
            let grant = RoleGrant::Own { until: at(20), tenure, rank }.of(&assignment);
            assert_eq!(grant, Grant::Advertise { until: Until::At(at(20)), term: Some(7), tenure, preference });
        }
    }
}
