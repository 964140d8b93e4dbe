//! BGP path attributes of VIP routes, and peer selectors.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use serde::{Deserialize, Serialize};

use crate::wire::bgp::{Communities, Origin};

/// The attributes that routers compare across ASes, unlike MED. They are ordered as routers do: the lower value wins.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord, Hash, Serialize, Deserialize)]
pub(crate) struct FenceAttributes {
    /// The number of AS path prepends in addition to the configured ones.
    pub(crate) prepend: u8,
    pub(crate) origin: Origin,
}

impl FenceAttributes {
    /// What kube-vip sends, and vipcast without a fence. No route is better.
    pub(crate) const BEST: Self = Self { prepend: 0, origin: Origin::Igp };
}

/// The path attributes by which routers choose between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct Preference {
    /// MULTI_EXIT_DISC (RFC 4271 §5.1.4): the lower wins. `None` sends none.
    pub(crate) med: Option<u32>,
    /// LOCAL_PREF on iBGP sessions (RFC 4271 §5.1.5): the higher wins. `None` sends 100.
    pub(crate) local_pref: Option<u32>,
    /// The number of AS path prepends in addition to the configured ones. eBGP only.
    pub(crate) prepend: u8,
    pub(crate) origin: Origin,
}

impl Preference {
    /// The attributes that make routers prefer the newest owner over a stale route: each term has a lower MED and, for
    /// iBGP, a higher LOCAL_PREF. Terms are roughly Unix seconds, which fit in 32 bits until 2106 and then saturate.
    pub(crate) fn of_term(term: u64, fence: FenceAttributes) -> Self {
        let term = u32::try_from(term).unwrap_or(u32::MAX);
        Self { med: Some(u32::MAX - term), local_pref: Some(term), prepend: fence.prepend, origin: fence.origin }
    }

    /// Attributes that are no better than any owner's, and lose on MED and LOCAL_PREF.
    pub(crate) const fn worst(prepend: u8) -> Self {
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
    pub(crate) fn is_loopback(&self) -> bool {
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
