//! What a node knows about the other candidates.
//!
//! Preserves these parts of the released `vipcast::election`. [`Others`] converts to the daemon's `OtherCandidates`,
//! [`Neighbour`] to `OtherNode`, and [`Share`] to `LeaseSpread`.
//!
//! The released names cannot change. *Fit* means healthy, *able* means eligible, and to *stand* is to run for election.

use std::collections::BTreeSet;

use super::Candidate;
use crate::base::vip::ObjectName;
use crate::compat::convert::{Released, convert_fields};
use crate::compat::vip::Condition;
use crate::ownership::election::{OtherCandidates, OtherNode};
use crate::ownership::legacy::LeaseSpread;

/// The other candidates for the lease.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub struct Others {
    /// The healthy candidates, most preferred first.
    pub fit: Vec<Candidate>,
    /// No node has written a candidate Lease recently. Any that exist can take over only after a release.
    pub are_unknown: bool,
}

impl Others {
    pub(super) fn from_candidates(internal: OtherCandidates) -> Self {
        Self { fit: internal.healthy, are_unknown: internal.are_unknown }
    }

    pub(super) fn into_internal(self) -> OtherCandidates {
        OtherCandidates { healthy: self.fit, degraded: Vec::new(), are_unknown: self.are_unknown }
    }
}

impl Released for Others {
    type Internal = OtherCandidates;

    fn from_internal(internal: &OtherCandidates) -> Self {
        Self::from_candidates(internal.clone())
    }

    fn to_internal(&self) -> OtherCandidates {
        self.clone().into_internal()
    }
}

/// The self-reported state of another node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Neighbour {
    /// The node's name.
    pub node: String,
    /// Its health.
    pub condition: Condition,
    /// The URL of its status page, if any.
    pub page: Option<String>,
}

convert_fields! {
    Neighbour => OtherNode,
    cloned: [node, page],
    converted: [condition = condition]
}

/// What decides whether this node should hold one per-Service lease.
#[derive(Clone, Copy, Debug)]
pub struct Share<'a> {
    /// The lease's name.
    pub lease: &'a ObjectName,
    /// The eligible nodes. `None` means all nodes.
    pub able: Option<&'a BTreeSet<String>>,
    /// This node's name.
    pub node: &'a str,
    /// Whether this node holds it.
    pub is_held: bool,
}

impl Share<'_> {
    /// Adjusts this node's `condition` for the lease, and ranks the other eligible candidates.
    #[must_use]
    pub fn stand(&self, condition: &Condition, others: &Others) -> (Condition, Others) {
        let spread = LeaseSpread { lease: self.lease, eligible: self.able, node: self.node, is_held: self.is_held };
        let (condition, others) = spread.adjust(&condition.to_internal(), &others.to_internal());
        (Condition::from_internal(&condition), Others::from_candidates(others))
    }
}
