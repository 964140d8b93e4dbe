//! Grants for the Service addresses that placement spreads over the nodes. See docs/design/placement.md.
//!
//! Placement stores the owner of each address in a *plan*. A node may serve its addresses while it renews one Lease of
//! its own, the *member Lease*. Addresses are grouped by this node's [`Role`], and each role has one [`RoleGrant`].
//! So a renewal changes a few values, however many addresses the node serves.

use super::{FenceAttributes, Grant, Preference, Tenure};
use crate::time::{Instant, Until};

/// What this node does with a placed address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Role {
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
pub struct Assignment {
    pub role: Role,
    /// The term in which this node serves the address. It is 0 in a [passive](Self::passive) assignment.
    pub term: u64,
    /// What makes this term's route beat earlier ones.
    pub fence: FenceAttributes,
    /// Until when routers may have the route of a failed predecessor.
    pub stale_until: Option<Instant>,
}

impl Assignment {
    /// The assignment of an address that this node does not serve.
    pub const fn passive(role: Role) -> Self {
        Self { role, term: 0, fence: FenceAttributes::BEST, stale_until: None }
    }
}

/// What this node may do with all addresses of one role.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum RoleGrant {
    /// Advertise each address as its owner, in the term of its assignment, until the grant expires.
    Own { until: Instant, tenure: Tenure, rank: Rank },
    /// The same grant for every address.
    Uniform(Grant),
}

/// How an owner's routes compare with those of other nodes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Rank {
    /// The routes beat those of earlier terms.
    Term,
    /// No Lease protects the routes, so they must lose to any successor's. Their attributes are `floor` or worse.
    Worst { floor: FenceAttributes },
    /// Like `Worst`, except for an address whose failed predecessor may still have a route at the time `at`. That stale
    /// route would beat the worst preference. Such an address gets the preference of its term, which beats the stale
    /// route and still loses to any later term. All addresses keep their ORIGIN, which a successor beats too.
    WorstUnlessStale { floor: FenceAttributes, at: Instant },
}

impl RoleGrant {
    /// The grant for one address.
    pub fn of(self, assignment: &Assignment) -> Grant {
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
        let fence = assignment.fence;
        let attributes = match self {
            Self::Term => fence,
            Self::WorstUnlessStale { at, .. } if assignment.stale_until.is_some_and(|until| at < until) => fence,
            // A coordinator with other settings may have planned a longer path, which must not get shorter.
            Self::WorstUnlessStale { floor, .. } => FenceAttributes { origin: fence.origin, ..fence.worse_of(floor) },
            Self::Worst { floor } => fence.worse_of(floor),
        };
        Preference::of(attributes)
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use vipcast_wire::bgp::Origin;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    #[test]
    fn a_route_without_a_lease_keeps_its_preference_only_while_a_stale_one_may_exist() {
        let role = Role::Serve { tenure: Tenure::Settled, limit: None };
        let fence = FenceAttributes { prepend: 2, origin: Origin::Egp, med: Some(7) };
        let assignment = Assignment { role, term: 7, fence, stale_until: Some(at(10)) };
        let floor = FenceAttributes { prepend: 9, origin: Origin::Incomplete, med: Some(9) };
        let own = Preference { med: Some(7), local_pref: Some(101), prepend: 2, origin: Origin::Egp };
        let worst = Preference { med: Some(9), local_pref: Some(99), prepend: 9, origin: Origin::Incomplete };
        for (rank, preference) in [
            (Rank::Term, own),
            (Rank::Worst { floor }, worst),
            (Rank::WorstUnlessStale { floor, at: at(9) }, own),
            (Rank::WorstUnlessStale { floor, at: at(10) }, Preference { origin: Origin::Egp, ..worst }),
            (Rank::Worst { floor: FenceAttributes { prepend: 0, ..floor } }, Preference { prepend: 2, ..worst }),
        ] {
            let tenure = Tenure::Settled;
            let grant = RoleGrant::Own { until: at(20), tenure, rank }.of(&assignment);
            assert_eq!(grant, Grant::Advertise { until: Until::At(at(20)), term: Some(7), tenure, preference });
        }
    }
}
