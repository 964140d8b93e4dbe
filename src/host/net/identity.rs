//! Derives the BGP router ID from the node's own addresses.

use std::collections::BTreeSet;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};

use vipcast_base::ip_version::IpVersion;
use vipcast_base::peer::BGP_PORT;

/// Documentation addresses (RFC 5737, RFC 3849), which only a default route matches. Nothing is sent to them.
const DEFAULT_ROUTE_TARGETS: [IpAddr; 2] =
    [IpAddr::V4(Ipv4Addr::new(192, 0, 2, 1)), IpAddr::V6(Ipv6Addr::new(0x2001, 0xdb8, 0, 0, 0, 0, 0, 1))];

/// The node's own addresses, excluding VIPs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Identity {
    /// Its IPv4 address, if it has one.
    pub v4: Option<Ipv4Addr>,
    /// Its global IPv6 address, if it has one.
    pub v6: Option<Ipv6Addr>,
}

impl Identity {
    /// Chooses one address per family, never a VIP. In order of preference, it is:
    ///
    /// 1. the source address towards the first of `peers` that has a route;
    /// 2. the source address of the default route;
    /// 3. the lowest global one of `addresses`, which may belong to a container bridge and be the same on every node.
    #[must_use]
    pub fn find(peers: &[IpAddr], addresses: &BTreeSet<IpAddr>, vips: &[IpAddr]) -> Self {
        Self::choose(peers, addresses, vips, source_for_peer)
    }

    fn choose(
        peers: &[IpAddr],
        addresses: &BTreeSet<IpAddr>,
        vips: &[IpAddr],
        source_towards: impl Fn(IpAddr) -> Option<IpAddr>,
    ) -> Self {
        // The source addresses of routes are preferred to the node's other addresses.
        let destinations = peers.iter().copied().chain(DEFAULT_ROUTE_TARGETS);
        let sources = destinations.filter_map(source_towards);
        let candidates = sources.chain(addresses.iter().copied());

        let mut identity = Self { v4: None, v6: None };
        for address in candidates.filter(|address| !vips.contains(address) && is_global(*address)) {
            match address {
                IpAddr::V4(v4) => identity.v4 = identity.v4.or(Some(v4)),
                IpAddr::V6(v6) => identity.v6 = identity.v6.or(Some(v6)),
            }
        }
        identity
    }
}

/// The BGP Identifier, which must be nonzero and unique within the AS (RFC 6286). It is the node's IPv4 address, or on
/// an IPv6-only node a stable hash of its IPv6 address.
#[must_use]
pub fn router_id(identity: Identity) -> Option<Ipv4Addr> {
    identity.v4.or_else(|| identity.v6.map(hash_to_id))
}

/// Hashes the address with 32-bit FNV-1a. Zero, which RFC 6286 forbids, becomes one.
fn hash_to_id(address: Ipv6Addr) -> Ipv4Addr {
    const OFFSET_BASIS: u32 = 0x811c_9dc5;
    const PRIME: u32 = 0x0100_0193;

    let mut hash = OFFSET_BASIS;
    for octet in address.octets() {
        hash ^= u32::from(octet);
        hash = hash.wrapping_mul(PRIME);
    }
    Ipv4Addr::from(hash.max(1))
}

/// The source address that the kernel would choose, with its scope and port 0. Sends nothing.
pub fn source_towards(target: SocketAddr) -> Option<SocketAddr> {
    let wildcard = IpVersion::of(target.ip()).unspecified();
    let socket = UdpSocket::bind(SocketAddr::new(wildcard, 0)).ok()?;
    // Connecting a UDP socket only looks up the route.
    socket.connect(target).ok()?;
    let mut source = socket.local_addr().ok()?;
    source.set_port(0);
    Some(source)
}

/// The source address of a BGP connection to `peer`.
fn source_for_peer(peer: IpAddr) -> Option<IpAddr> {
    source_towards(SocketAddr::new(peer, BGP_PORT)).map(|source| source.ip())
}

/// Whether the address is a unicast address that is valid beyond its link.
pub(super) fn is_global(address: IpAddr) -> bool {
    let is_link_local = match address {
        IpAddr::V4(v4) => v4.is_link_local(),
        IpAddr::V6(v6) => v6.is_unicast_link_local(),
    };
    !(is_link_local || address.is_loopback() || address.is_unspecified() || address.is_multicast())
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::namespace::{self, isolate};

    fn ip(text: &str) -> IpAddr {
        text.parse().unwrap()
    }

    #[test]
    fn peer_source_precedes_default_route_source_and_lowest_address() {
        let addresses: BTreeSet<IpAddr> =
            ["10.0.0.1", "172.17.0.1", "198.51.100.7", "203.0.113.7"].iter().map(|a| ip(a)).collect();
        let v4_with = |vips: &[IpAddr], routes: &[(&str, &str)]| {
            let towards = |to: IpAddr| routes.iter().find(|(peer, _)| ip(peer) == to).map(|(_, source)| ip(source));
            // An IPv6 peer comes first: it does not affect the IPv4 address.
            let peers = [ip("2001:db8:1::1"), ip("203.0.113.1")];
            Identity::choose(&peers, &addresses, vips, towards).v4.map(|v4| v4.to_string())
        };
        let peer = ("203.0.113.1", "203.0.113.7");
        let default = ("192.0.2.1", "198.51.100.7");
        assert_eq!(v4_with(&[], &[peer, default]).as_deref(), Some("203.0.113.7"));
        assert_eq!(v4_with(&[], &[default]).as_deref(), Some("198.51.100.7"));
        assert_eq!(v4_with(&[], &[]).as_deref(), Some("10.0.0.1"));
        assert_eq!(v4_with(&[ip("203.0.113.7")], &[peer, default]).as_deref(), Some("198.51.100.7"));
    }

    #[test]
    fn a_vip_loopback_or_link_local_address_is_never_the_nodes_own() {
        let addresses = ["127.0.0.1", "10.88.0.40", "169.254.1.1", "192.0.2.7", "::1", "fe80::1", "2001:db8::7"];
        let addresses = addresses.iter().map(|a| ip(a)).collect();
        let identity = Identity::choose(&[], &addresses, &[ip("10.88.0.40")], |_| None);
        let expected = Identity { v4: Some(Ipv4Addr::new(192, 0, 2, 7)), v6: Some("2001:db8::7".parse().unwrap()) };
        assert_eq!(identity, expected);
    }

    #[test]
    fn the_router_id_is_the_ipv4_address_else_a_stable_hash() {
        let v4 = Some(Ipv4Addr::new(192, 0, 2, 7));
        let v6 = Some("2001:db8::7".parse().unwrap());
        assert_eq!(router_id(Identity { v4, v6 }), v4);
        assert_eq!(router_id(Identity { v4: None, v6 }), Some(Ipv4Addr::new(108, 91, 1, 206)));
        assert_eq!(router_id(Identity::default()), None);
    }

    #[test]
    #[ignore = "needs root"]
    fn the_kernel_names_the_source_for_a_peer_without_a_port() {
        isolate();
        namespace::ip("link add eth0 up type bridge");
        namespace::ip("address add 10.0.7.1/24 dev eth0");
        let identity = Identity::find(&[ip("10.0.7.2")], &[ip("10.0.0.1")].into(), &[]);
        assert_eq!(identity, Identity { v4: Some(Ipv4Addr::new(10, 0, 7, 1)), v6: None });
        assert_eq!(source_towards((ip("10.0.7.2"), 53).into()), Some((ip("10.0.7.1"), 0).into()));
    }
}
