//! A node's autonomous systems, which decide whether routers can compare its routes with another node's by MED.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;

use serde::{Deserialize, Serialize};

/// The AS numbers on both sides of a node's BGP sessions. Nodes publish it in their Leases.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(default, rename_all = "camelCase")]
pub struct Peering {
    pub local_as: u32,
    /// The ASes of the routers with which a session has been established. A peer that never answers does not count.
    pub router_as: BTreeSet<u32>,
    /// The BGP Identifiers of those routers. Older releases publish none.
    #[serde(skip_serializing_if = "BTreeSet::is_empty")]
    pub router_ids: BTreeSet<Ipv4Addr>,
    /// Whether one of those routers runs on the node itself.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub has_local_router: bool,
}

impl Peering {
    /// Whether MED cannot make all routers prefer one of the two nodes' routes.
    ///
    /// Routers compare MED within one neighboring AS, and do not pass it on to other ASes (RFC 4271 §5.1.4).
    /// They compare ORIGIN between any two routes with equally long paths.
    pub fn needs_origin_fence(&self, other: &Self) -> bool {
        // The routes come from different neighboring ASes.
        if self.local_as != other.local_as {
            return true;
        }
        // A router on the node does not pass the MED on to the routers that choose between the nodes.
        if self.has_local_router || other.has_local_router {
            return true;
        }
        // No AS receives both routes directly. A node that has had no session yet proves nothing.
        let are_routers_known = !self.router_as.is_empty() && !other.router_as.is_empty();
        are_routers_known && self.router_as.is_disjoint(&other.router_as)
    }

    /// Whether the two nodes have no router in common. Leaves that share an AS compare the MEDs only if they exchange
    /// the routes by iBGP, which a node cannot see. This is therefore a reason for advice, and for nothing else.
    pub fn has_other_routers(&self, other: &Self) -> bool {
        let are_routers_known = !self.router_ids.is_empty() && !other.router_ids.is_empty();
        are_routers_known && self.router_ids.is_disjoint(&other.router_ids)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn peering(local_as: u32, router_as: &[u32]) -> Peering {
        Peering { local_as, router_as: router_as.iter().copied().collect(), ..Peering::default() }
    }

    #[test]
    fn the_fence_is_needed_unless_one_as_receives_both_routes_from_one_as() {
        let own = peering(65000, &[65101, 65102]);
        assert!(!own.needs_origin_fence(&own));
        assert!(!own.needs_origin_fence(&peering(65000, &[65102])));
        assert!(!own.needs_origin_fence(&peering(65000, &[])));
        assert!(own.needs_origin_fence(&peering(65000, &[65103])));
        assert!(own.needs_origin_fence(&peering(65001, &[])));
        assert!(own.needs_origin_fence(&Peering { has_local_router: true, ..own.clone() }));
    }

    #[test]
    fn leaves_that_share_an_as_differ_in_their_identifiers() {
        let behind = |leaves: &[u8]| Peering {
            router_ids: leaves.iter().map(|leaf| Ipv4Addr::new(10, 0, 0, *leaf)).collect(),
            ..peering(65000, &[65101])
        };
        let own = behind(&[1, 2]);
        assert!(own.has_other_routers(&behind(&[3, 4])));
        assert!(!own.needs_origin_fence(&behind(&[3, 4])));
        assert!(!own.has_other_routers(&behind(&[2, 3])));

        let older_release = serde_json::from_str(r#"{"localAs":65000,"routerAs":[65101]}"#).unwrap();
        assert!(!own.has_other_routers(&older_release));
    }
}
