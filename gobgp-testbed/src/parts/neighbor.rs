//! A router's configuration for one neighbor.

use std::net::IpAddr;

use super::bfd::Bfd;
use super::router::{BGP_PORT, Family};
use crate::lab::NODE_AS;

/// A peer of the router.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Neighbor {
    /// The peer's address.
    pub address: IpAddr,
    /// The peer's AS. The router's own AS makes the session iBGP.
    pub asn: u32,
    /// The TCP-MD5 password.
    pub password: Option<String>,
    /// The hop count, for a multihop session.
    pub multihop: Option<u8>,
    /// The enabled address families.
    pub families: Vec<Family>,
    /// Reject a peer that offers other address families (FRR only).
    pub has_strict_capabilities: bool,
    /// Accept IPv4 routes with an IPv6 next hop (RFC 8950). gobgpd always does, and `OpenBGPD` 7.7 never does.
    pub extended_next_hop: bool,
    /// The router's local address, which BIRD needs for multihop BFD.
    pub source: Option<IpAddr>,
    /// Enable BFD (FRR and BIRD).
    pub bfd: Option<Bfd>,
    /// The maximum hop count for GTSM (RFC 5082). gobgpd and `OpenBGPD` support only one hop.
    pub ttl_security: Option<u8>,
    /// The interface of an unnumbered session (BIRD and FRR). `address` is then the peer's link-local address, which
    /// FRR discovers itself.
    pub interface: Option<String>,
    /// Also connect to the peer, and reconnect immediately. Otherwise the router is passive.
    pub dial: bool,
    /// Export other peers' routes to this peer. Only BIRD needs this; FRR always does it.
    pub transit: bool,
    /// The peer's port.
    pub port: u16,
}

impl Neighbor {
    /// A node at this address, in the nodes' AS, one hop away, without a password.
    #[must_use]
    pub fn new(address: IpAddr) -> Self {
        Self {
            address,
            asn: NODE_AS,
            password: None,
            multihop: None,
            families: Family::BOTH.to_vec(),
            has_strict_capabilities: false,
            extended_next_hop: false,
            source: None,
            bfd: None,
            ttl_security: None,
            interface: None,
            dial: false,
            transit: false,
            port: BGP_PORT,
        }
    }

    /// Whether this address family is enabled.
    pub(crate) fn carries(&self, family: Family) -> bool {
        self.families.contains(&family)
    }
}
