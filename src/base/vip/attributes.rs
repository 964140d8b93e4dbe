//! BGP path attributes of VIP routes, and peer selectors.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use vipcast_wire::bgp::{Communities, Origin};

/// The MED of an owner that has no stale route to beat. Each lower value is one step of the fence.
pub const RESTING_MED: u8 = 8;
/// The LOCAL_PREF that goes with it: the default of most routers. Each step adds one.
const RESTING_LOCAL_PREF: u32 = 100;

/// The attributes by which an owner's route beats stale ones. They are ordered as routers do: the lower value wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub struct FenceAttributes {
    /// The number of AS path prepends in addition to the configured ones.
    pub prepend: u8,
    pub origin: Origin,
    /// The MED, which also decides the LOCAL_PREF. Earlier releases store none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub med: Option<u8>,
}

impl FenceAttributes {
    /// What kube-vip sends, and vipcast without a fence. No eBGP route is better.
    pub const BEST: Self = Self { prepend: 0, origin: Origin::Igp, med: None };

    /// The attributes that routers pass on to other ASes, and compare between them.
    pub const fn across_ases(self) -> (u8, Origin) {
        (self.prepend, self.origin)
    }

    /// The better value of each attribute.
    pub fn better_of(self, other: Self) -> Self {
        Self {
            prepend: self.prepend.min(other.prepend),
            origin: self.origin.min(other.origin),
            med: self.med.min(other.med),
        }
    }

    /// The worse value of each attribute.
    pub fn worse_of(self, other: Self) -> Self {
        Self {
            prepend: self.prepend.max(other.prepend),
            origin: self.origin.max(other.origin),
            med: self.med.max(other.med),
        }
    }
}

/// The path attributes by which routers choose between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct Preference {
    /// MULTI_EXIT_DISC (RFC 4271 §5.1.4): the lower wins. `None` sends none.
    pub med: Option<u32>,
    /// LOCAL_PREF on iBGP sessions (RFC 4271 §5.1.5): the higher wins. `None` sends 100.
    pub local_pref: Option<u32>,
    /// The number of AS path prepends in addition to the configured ones. eBGP only.
    pub prepend: u8,
    pub origin: Origin,
}

impl Preference {
    /// The attributes of an owner's route.
    pub fn of(FenceAttributes { prepend, origin, med }: FenceAttributes) -> Self {
        let med = med.map(u32::from);
        let local_pref = med.map(|med| (RESTING_LOCAL_PREF + u32::from(RESTING_MED)).saturating_sub(med));
        Self { med, local_pref, prepend, origin }
    }

    /// The attributes of a backup route, which lose to any owner's.
    pub const fn worst(prepend: u8) -> Self {
        Self { med: Some(u32::MAX), local_pref: Some(0), prepend, origin: Origin::Incomplete }
    }
}

/// Route attributes configured for a peer or a VIP. The VIP's take precedence.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Attributes {
    /// The peer's and the VIP's communities are both sent.
    pub communities: Communities,
    /// MULTI_EXIT_DISC.
    pub med: Option<u32>,
    /// LOCAL_PREF, to iBGP peers only.
    pub local_pref: Option<u32>,
    /// The number of AS path prepends. eBGP only.
    pub prepend: Option<u8>,
    /// The peers to which the VIP is advertised, or `None` for all.
    pub peers: Option<Arc<BTreeSet<PeerHost>>>,
}

impl Attributes {
    /// Whether the route is advertised to this peer.
    #[must_use]
    pub fn is_for(&self, peer: &PeerHost) -> bool {
        self.peers.as_ref().is_none_or(|peers| peers.contains(peer))
    }

    /// Merges the communities, and keeps the peers of `self`. For other attributes, `self` takes precedence over
    /// `other`.
    #[must_use]
    pub fn over(&self, other: &Self) -> Self {
        Self {
            communities: self.communities.union(&other.communities),
            med: self.med.or(other.med),
            local_pref: self.local_pref.or(other.local_pref),
            prepend: self.prepend.or(other.prepend),
            peers: self.peers.clone(),
        }
    }
}

/// Where a peer is.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum PeerHost {
    /// At this address.
    Address(IpAddr),
    /// Unnumbered: the router that is found on this interface, by its link-local address.
    Interface(String),
}

impl PeerHost {
    /// Its address, if it has one.
    #[must_use]
    pub const fn address(&self) -> Option<IpAddr> {
        match self {
            Self::Address(address) => Some(*address),
            Self::Interface(_) => None,
        }
    }

    /// Whether it is a routing daemon on this node.
    pub fn is_loopback(&self) -> bool {
        self.address().is_some_and(|address| address.is_loopback())
    }

    /// The interface of an unnumbered one.
    #[must_use]
    pub fn interface(&self) -> Option<&str> {
        match self {
            Self::Address(_) => None,
            Self::Interface(name) => Some(name),
        }
    }
}

/// Puts an IPv6 address in brackets, so that a port can follow.
impl fmt::Display for PeerHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Address(IpAddr::V4(address)) => address.fmt(f),
            Self::Address(IpAddr::V6(address)) => write!(f, "[{address}]"),
            Self::Interface(name) => f.write_str(name),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_attributes_of_a_vip_take_precedence_and_select_its_peers() {
        let [listed, other] = ["eth1", "eth2"].map(|name| PeerHost::Interface(name.to_owned()));
        let all = |value: u8| Attributes {
            med: Some(value.into()),
            local_pref: Some(value.into()),
            prepend: Some(value),
            ..Attributes::default()
        };
        let of_vip = Attributes { peers: Some(Arc::new([listed.clone()].into())), ..all(1) };
        assert_eq!([of_vip.over(&all(2)), Attributes::default().over(&all(2))], [of_vip.clone(), all(2)]);
        assert_eq!([of_vip.is_for(&listed), of_vip.is_for(&other), all(1).is_for(&other)], [true, false, true]);
    }
}
