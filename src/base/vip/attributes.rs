//! BGP path attributes of VIP routes, and peer selectors.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;
use std::sync::Arc;

use crate::wire::bgp::Communities;

/// The path attributes by which routers choose between nodes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Preference {
    /// MULTI_EXIT_DISC (RFC 4271 §5.1.4): the lower wins. `None` sends none.
    pub med: Option<u32>,
    /// LOCAL_PREF on iBGP sessions (RFC 4271 §5.1.5): the higher wins. `None` sends 100.
    pub local_pref: Option<u32>,
    /// The number of AS path prepends in addition to the configured ones, for routers that do not compare MED. eBGP
    /// only.
    pub prepend: u8,
}

impl Preference {
    /// The attributes that make routers prefer the newest owner over a stale route: each term has a lower MED and, for
    /// iBGP, a higher LOCAL_PREF. Terms are roughly Unix seconds, which fit in 32 bits until 2106 and then saturate.
    /// `prepend` comes from the AS-path fence.
    pub(crate) fn of_term(term: u64, prepend: u8) -> Self {
        let term = u32::try_from(term).unwrap_or(u32::MAX);
        Self { med: Some(u32::MAX - term), local_pref: Some(term), prepend }
    }

    /// Attributes that lose to any owner's route on MED, LOCAL_PREF and AS path length.
    pub(crate) const fn worst(prepend: u8) -> Self {
        Self { med: Some(u32::MAX), local_pref: Some(0), prepend }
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
