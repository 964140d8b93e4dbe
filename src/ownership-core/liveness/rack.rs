//! Where a node is attached to the fabric. A rack fails as a whole, so successors should be in other racks.

use std::collections::BTreeSet;
use std::net::IpAddr;

use serde::{Deserialize, Serialize};

/// What a node shares with the other nodes of its rack. Both sets are empty in ARP mode.
#[derive(Clone, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Rack {
    /// The ASes of its routers, apart from a router on the node itself.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub router_as: BTreeSet<u32>,
    /// The subnets of its heartbeat addresses, as network address and prefix length. Point-to-point links are left out.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub subnets: BTreeSet<(IpAddr, u8)>,
}

/// How strongly two nodes' attachments differ, from least to most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Distance {
    Unknown,
    SameRack,
    /// Usually another rack, but possibly another VLAN on the same switch.
    OtherSubnet,
    OtherAs,
}

impl Rack {
    pub(super) fn is_unknown(&self) -> bool {
        *self == Self::default()
    }

    /// Compares two attachments by the strongest evidence that both have published.
    pub(super) fn distance(&self, other: &Self) -> Distance {
        let knows_subnets = !self.subnets.is_empty() && !other.subnets.is_empty();
        let knows_routers = !self.router_as.is_empty() && !other.router_as.is_empty();
        let shares_subnet = !self.subnets.is_disjoint(&other.subnets);
        if shares_subnet {
            // A shared segment outweighs different routers.
            Distance::SameRack
        } else if knows_routers && self.router_as.is_disjoint(&other.router_as) {
            Distance::OtherAs
        } else if knows_subnets {
            // A common router AS proves nothing here, because all leaves of a fabric may be in one AS.
            Distance::OtherSubnet
        } else if knows_routers {
            // With only point-to-point links, the common router AS is all that is known.
            Distance::SameRack
        } else {
            Distance::Unknown
        }
    }

    /// Whether the two are known to be different racks.
    pub(super) fn is_apart(&self, other: &Self) -> bool {
        self.distance(other) > Distance::SameRack
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rack(router_as: &[u32], subnets: &[&str]) -> Rack {
        let subnets = subnets.iter().map(|text| (text.parse().unwrap(), 24)).collect();
        Rack { router_as: router_as.iter().copied().collect(), subnets }
    }

    #[test]
    fn a_shared_subnet_outweighs_the_routers_and_missing_facts_prove_nothing() {
        let own = rack(&[1, 2], &["10.0.1.0"]);
        assert_eq!(own.distance(&rack(&[3], &["10.0.1.0"])), Distance::SameRack);
        assert_eq!(own.distance(&rack(&[2], &[])), Distance::SameRack);
        assert_eq!(own.distance(&rack(&[2], &["10.0.2.0"])), Distance::OtherSubnet);
        assert_eq!(own.distance(&rack(&[3], &[])), Distance::OtherAs);
        assert_eq!(own.distance(&Rack::default()), Distance::Unknown);
    }
}
