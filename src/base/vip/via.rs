//! The mechanisms by which a claim attracts traffic.

use std::collections::BTreeSet;
use std::sync::Arc;

use ipnetwork::IpNetwork;

use super::{Attributes, Vip};
use crate::peer::PeerName;
use vipcast_wire::bgp::Communities;

/// How a claimed address attracts traffic.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub enum Via {
    /// Every mechanism that the flags enable.
    #[default]
    Configured,
    /// ARP and NDP alone, answered by the process. The address is not bound.
    ///
    /// It is answered on the claim's interface and on these *secondary* ones. Only a fault of the former moves it.
    Lan(Arc<[Arc<str>]>),
    /// These BGP routes alone. The address is not bound, and may have a claim of another kind as well.
    Routes(Arc<[Route]>),
}

impl Via {
    /// Whether the address only has routes, and is not bound.
    pub const fn is_routes(&self) -> bool {
        matches!(self, Self::Routes(_))
    }

    /// Whether the process answers ARP and NDP for the address.
    pub const fn is_lan(&self) -> bool {
        matches!(self, Self::Lan(_))
    }

    /// The interfaces of [`Self::Lan`], and otherwise none.
    pub fn secondary_interfaces(&self) -> &[Arc<str>] {
        match self {
            Self::Lan(interfaces) => interfaces,
            Self::Configured | Self::Routes(_) => &[],
        }
    }

    /// The routes of [`Self::Routes`], and otherwise none.
    pub fn routes(&self) -> &[Route] {
        match self {
            Self::Routes(routes) => routes,
            Self::Configured | Self::Lan(_) => &[],
        }
    }
}

/// A route that covers a claimed address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Route {
    /// The address is masked to this length. The route exists while any claim yields it.
    pub prefix_length: u8,
    /// The peers that receive it, or `None` for all.
    pub peers: Option<Arc<BTreeSet<PeerName>>>,
    /// A peer receives the communities of all its routes for one prefix.
    pub communities: Communities,
    /// LOCAL_PREF, to iBGP peers only. The highest for a prefix applies.
    pub local_pref: Option<u32>,
    /// The number of AS path prepends, to eBGP peers only. The lowest for a prefix applies.
    pub prepend: Option<u8>,
}

impl Route {
    /// The prefix that covers `vip`. A length beyond that of the address yields the host route.
    pub fn prefix(&self, vip: Vip) -> IpNetwork {
        let unmasked = IpNetwork::new(vip.address(), self.prefix_length);
        let prefix = unmasked.and_then(|unmasked| IpNetwork::new(unmasked.network(), self.prefix_length));
        prefix.unwrap_or_else(|_| vip.network())
    }

    /// Whether the session with these names receives the route.
    pub fn is_for(&self, names: &BTreeSet<PeerName>) -> bool {
        self.peers.as_ref().is_none_or(|peers| !peers.is_disjoint(names))
    }

    /// Merges those routes of one prefix that the session with these names receives. `None` if there are none.
    pub fn merge(routes: &[Self], names: &BTreeSet<PeerName>) -> Option<Attributes> {
        let mut merged: Option<Attributes> = None;
        for route in routes.iter().filter(|route| route.is_for(names)) {
            let attributes = merged.get_or_insert_default();
            attributes.communities = attributes.communities.union(&route.communities);
            attributes.local_pref = attributes.local_pref.max(route.local_pref);
            // `Option::min` would prefer `None` to any number.
            attributes.prepend = attributes.prepend.into_iter().chain(route.prepend).min();
        }
        merged
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn route(peer: Option<&str>, local_pref: Option<u32>, prepend: Option<u8>) -> Route {
        let peers = peer.map(|name| Arc::new([name.into()].into()));
        Route { prefix_length: 24, peers, communities: Communities::default(), local_pref, prepend }
    }

    #[test]
    fn a_session_gets_the_best_attributes_of_only_its_own_routes() {
        let routes =
            [route(Some("a"), Some(200), None), route(Some("b"), Some(50), Some(3)), route(None, None, Some(5))];
        let merged = |routes: &[Route], name: &str| {
            Route::merge(routes, &[name.into()].into()).map(|attributes| (attributes.local_pref, attributes.prepend))
        };
        assert_eq!(merged(&routes, "a"), Some((Some(200), Some(5))));
        assert_eq!(merged(&routes, "b"), Some((Some(50), Some(3))));
        assert_eq!(merged(&routes[..2], "c"), None);
    }

    #[test]
    fn a_prefix_is_masked_and_never_longer_than_its_address() {
        let prefix =
            |prefix_length| Route { prefix_length, ..route(None, None, None) }.prefix(Vip::new([192, 0, 2, 9].into()));
        assert_eq!([24, 64].map(|length| prefix(length).to_string()), ["192.0.2.0/24", "192.0.2.9/32"]);
    }
}
