//! Computes the path attributes of a route for one session. Pure.

use std::collections::BTreeSet;
use std::fmt;
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use serde::{Deserialize, Serialize};

use crate::bgp::RouteSet;
use vipcast_base::peer::PeerName;
use vipcast_base::vip::{self, Announcement, Attributes, PeerHost, Preference, Via};
use vipcast_wire::bgp::{Communities, Community, Family, NextHop, Origin, Route};

/// The default LOCAL_PREF, as on most routers.
const DEFAULT_LOCAL_PREF: u32 = 100;

/// The session properties that determine path attributes.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct Profile {
    /// The peer's address, or its interface if unnumbered.
    pub(crate) peer: PeerHost,
    /// The local AS number.
    pub(crate) local_as: u32,
    /// Whether the session is iBGP.
    pub(crate) ibgp: bool,
    /// The negotiated address families.
    pub(crate) families: BTreeSet<Family>,
    /// The next hop of IPv4 routes, if any. It is an IPv6 address only if that was negotiated (RFC 8950).
    pub(crate) next_hop_v4: Option<NextHop>,
    /// The next hop of IPv6 routes, if this session has one.
    pub(crate) next_hop_v6: Option<NextHop>,
    /// The path attributes configured for the peer.
    pub(crate) attributes: Attributes,
    /// Allows a loopback next hop, for a peer on this host.
    pub(crate) loopback_next_hop: bool,
}

/// Why a desired route cannot be advertised to this peer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub enum Unsendable {
    /// The route is restricted to other peers.
    OtherPeers,
    /// The address family was not negotiated.
    FamilyNotNegotiated,
    /// The session runs over the other family, or a link-local address, and no other next hop is known.
    NoNextHop,
    /// The next hop would be an advertised VIP, creating a loop (RFC 4271 §5.1.3).
    NextHopIsVip,
    /// The next hop would be a martian address: 0/8, 127/8, 224/3 or an IPv6 equivalent.
    MartianNextHop,
}

impl fmt::Display for Unsendable {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::OtherPeers => "the VIP is restricted to other peers (peers=…)",
            Self::FamilyNotNegotiated => "the peer did not negotiate this address family",
            Self::NoNextHop => "the session has no next hop for this address family",
            Self::NextHopIsVip => "the next hop would be an advertised VIP",
            Self::MartianNextHop => {
                "the next hop would not be routable; set a source address (sourceIP) that the peer can reach"
            }
        })
    }
}

/// Path attributes, which thousands of routes may share.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub struct Path {
    pub origin: Origin,
    pub next_hop: NextHop,
    pub as_path: Vec<u32>,
    pub med: Option<u32>,
    pub local_pref: Option<u32>,
    pub communities: Communities,
}

impl Path {
    pub(super) fn to_route(&self, prefix: IpNetwork) -> Route {
        let Self { origin, next_hop, med, local_pref, .. } = *self;
        let as_path = self.as_path.clone();
        let communities = self.communities.clone();
        Route { prefix, origin, next_hop, as_path, med, local_pref, communities }
    }
}

impl Profile {
    /// The negotiated families for which the session has a next hop.
    pub(super) fn sendable_families(&self) -> impl Iterator<Item = Family> {
        self.families.iter().copied().filter(|family| self.next_hop(*family).is_some())
    }

    const fn next_hop(&self, family: Family) -> Option<NextHop> {
        match family {
            Family::Ipv4Unicast => self.next_hop_v4,
            Family::Ipv6Unicast => self.next_hop_v6,
        }
    }

    /// The host routes of the next hops.
    pub(super) fn next_hop_prefixes(&self) -> impl Iterator<Item = IpNetwork> {
        [self.next_hop_v4, self.next_hop_v6].into_iter().flatten().map(|next_hop| IpNetwork::from(next_hop.address()))
    }

    /// Computes the attributes of a route. `names` are the names by which routes select this session.
    pub(super) fn path(
        &self,
        prefix: IpNetwork,
        announcement: &Announcement,
        routes: &RouteSet,
        names: &BTreeSet<PeerName>,
    ) -> Result<Path, Unsendable> {
        let attributes = configured_attributes(announcement, &self.peer, &self.attributes, names);
        let mut attributes = attributes.ok_or(Unsendable::OtherPeers)?;

        let family = Family::of(prefix);
        if !self.families.contains(&family) {
            return Err(Unsendable::FamilyNotNegotiated);
        }

        let next_hop = self.usable_next_hop(family, routes)?;
        // Routers weight their ECMP paths by the link bandwidth community.
        if let Some(weight) = announcement.weight {
            attributes.communities =
                attributes.communities.with(Community::link_bandwidth(self.local_as, weight.get()));
        }

        // The preference makes routers choose this route over an earlier leader's stale one. A configured MED or
        // LOCAL_PREF takes precedence over it.
        let Preference { med, local_pref, prepend, origin } = announcement.preference;
        // RFC 4271 §5.1.5: LOCAL_PREF is mandatory for internal peers and forbidden for external ones.
        let local_pref = attributes.local_pref.or(local_pref).unwrap_or(DEFAULT_LOCAL_PREF);
        let local_pref = if self.ibgp { Some(local_pref) } else { None };
        Ok(Path {
            origin,
            next_hop,
            as_path: self.as_path(attributes.prepend.unwrap_or(0), prepend),
            med: attributes.med.or(med),
            local_pref,
            communities: attributes.communities,
        })
    }

    /// The next hop for routes of `family`, or why the session has none that the peer could use.
    fn usable_next_hop(&self, family: Family, routes: &RouteSet) -> Result<NextHop, Unsendable> {
        let next_hop = self.next_hop(family).ok_or(Unsendable::NoNextHop)?;
        let address = next_hop.address();
        if routes.routes.contains_key(&IpNetwork::from(address)) {
            return Err(Unsendable::NextHopIsVip);
        }

        let is_allowed_loopback = self.loopback_next_hop && address.is_loopback();
        if is_martian(address) && !is_allowed_loopback {
            return Err(Unsendable::MartianNextHop);
        }
        Ok(next_hop)
    }

    /// Builds the AS_PATH (RFC 4271 §5.1.2): empty for iBGP, the local AS for eBGP. The prepend counts of the
    /// configuration and of the route's preference are added together.
    fn as_path(&self, configured_prepend: u8, preference_prepend: u8) -> Vec<u32> {
        if self.ibgp {
            return Vec::new();
        }
        let prepend_count = usize::from(configured_prepend) + usize::from(preference_prepend);
        vec![self.local_as; 1 + prepend_count]
    }
}

/// Merges the route's attributes over those of the peer. `None` if the route is meant for other peers.
pub(crate) fn configured_attributes(
    announcement: &Announcement,
    peer: &PeerHost,
    of_peer: &Attributes,
    names: &BTreeSet<PeerName>,
) -> Option<Attributes> {
    match &announcement.via {
        Via::Configured if announcement.is_relayed => Some(announcement.attributes.clone()),
        // The VIP follows the flags, which may restrict it to some peers.
        Via::Configured if announcement.attributes.is_for(peer) => Some(announcement.attributes.over(of_peer)),
        // API objects declare the routes, and select their peers by name.
        Via::Routes(routes) => Some(vip::Route::merge(routes, names)?.over(of_peer)),
        // The VIP is restricted to other peers, or is announced by ARP and NDP alone.
        Via::Configured | Via::Lan(_) => None,
    }
}

/// Adds the GRACEFUL_SHUTDOWN community (RFC 8326 §4.1). For iBGP it also sets LOCAL_PREF to 0, so that the peer needs
/// no policy.
pub(super) fn with_graceful_shutdown(path: Path) -> Path {
    let communities = path.communities.with(Community::GRACEFUL_SHUTDOWN);
    let local_pref = if path.local_pref.is_some() { Some(0) } else { None };
    Path { local_pref, communities, ..path }
}

/// Whether the address is invalid as a unicast host address (RFC 4271 §6.3, RFC 1812 §5.3.7).
const fn is_martian(address: IpAddr) -> bool {
    match address {
        IpAddr::V4(v4) => matches!(v4.octets(), [0 | 127 | 224..=255, ..]),
        IpAddr::V6(v6) => v6.is_unspecified() || v6.is_loopback() || v6.is_multicast() || v6.to_ipv4_mapped().is_some(),
    }
}
