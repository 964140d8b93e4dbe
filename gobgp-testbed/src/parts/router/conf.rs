//! A router's configuration, independent of its implementation.

use std::net::Ipv4Addr;

use super::{Generation, Neighbor, RouterKind};
use crate::lab::{Net, node_address, node_numbers};
use crate::parts::bfd::Bfd;

/// The well-known TCP port of BGP.
pub(crate) const BGP_PORT: u16 = 179;
/// The hold time that routers and vipcast offer unless a scenario changes it, in seconds.
pub(crate) const DEFAULT_HOLD: u16 = 9;

/// The longest AS path that a router with [`RouterConfig::has_ordinary_policy`] accepts.
pub(crate) const MAX_PATH_LENGTH: usize = 10;

/// An address family.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub enum Family {
    /// IPv4 unicast.
    V4,
    /// IPv6 unicast.
    V6,
}

impl Family {
    /// IPv4 and IPv6.
    pub const BOTH: [Self; 2] = [Self::V4, Self::V6];

    /// The family of a prefix in CIDR notation.
    pub(crate) fn of_prefix(prefix: &str) -> Self {
        if prefix.contains(':') { Self::V6 } else { Self::V4 }
    }

    /// The keyword that precedes "unicast" in most configurations.
    pub(crate) fn keyword(self) -> &'static str {
        match self {
            Self::V4 => "ipv4",
            Self::V6 => "ipv6",
        }
    }
}

/// A router's configuration.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct RouterConfig {
    /// The version of the program. A site sets it for all its routers.
    pub generation: Generation,
    /// The local AS number.
    pub asn: u32,
    /// The router ID.
    pub router_id: Ipv4Addr,
    /// The listening port.
    pub port: u16,
    /// The hold time to offer, in seconds.
    pub hold: u16,
    /// The keepalive interval in seconds. The default is a third of the hold time.
    pub keepalive: Option<u16>,
    /// The router's peers.
    pub neighbors: Vec<Neighbor>,
    /// Enable ECMP.
    pub multipath: bool,
    /// Do not install kernel routes (BIRD only).
    pub no_kernel_routes: bool,
    /// The number of prefixes to advertise to the peers as background load (BIRD only).
    /// See [`super::Router::withdraw_flood`].
    pub flood: u32,
    /// Keep the router's default delay after a session error (60 to 300 s in BIRD) instead of shortening it.
    pub default_error_wait: bool,
    /// Behave like a router in a network that was not built for vipcast: default timers instead of `hold` and
    /// `keepalive`, [`MAX_PATH_LENGTH`], no prepends from nodes, and on FRR route flap damping. IPv4 only.
    pub has_ordinary_policy: bool,
    /// Make zebra install each route immediately, instead of batching them for 10 ms (FRR only).
    pub no_zebra_batching: bool,
    /// Offer Graceful Restart as a restarting speaker (BIRD and FRR). See [`super::Router::crash_bgp`].
    pub restarts_gracefully: bool,
    /// A literal configuration file that replaces the generated one.
    pub text: Option<String>,
}

impl RouterConfig {
    /// The default configuration: the three nodes as peers, and a hold time of 9 s.
    #[must_use]
    pub fn new(kind: RouterKind) -> Self {
        Self {
            generation: Generation::Installed,
            asn: kind.asn(),
            router_id: Net::Data.v4(kind.number()),
            port: BGP_PORT,
            hold: DEFAULT_HOLD,
            keepalive: None,
            neighbors: node_numbers().map(|number| Neighbor::new(node_address(number))).collect(),
            multipath: false,
            no_kernel_routes: false,
            flood: 0,
            default_error_wait: false,
            has_ordinary_policy: false,
            no_zebra_batching: false,
            restarts_gracefully: false,
            text: None,
        }
    }

    /// Enables BFD for all neighbors. With a literal `text`, that only starts FRR's bfdd.
    #[must_use]
    pub fn with_bfd(mut self) -> Self {
        for neighbor in &mut self.neighbors {
            neighbor.bfd = Some(Bfd::DEFAULT);
        }
        self
    }

    /// Uses the routes of all nodes at once (ECMP).
    pub(crate) const fn with_multipath(mut self) -> Self {
        self.multipath = true;
        self
    }

    /// The keepalive interval.
    #[must_use]
    pub fn keepalive(&self) -> u16 {
        self.keepalive.unwrap_or(self.hold / 3)
    }

    /// Whether any neighbor has BFD.
    pub(crate) fn uses_bfd(&self) -> bool {
        self.neighbors.iter().any(|neighbor| neighbor.bfd.is_some())
    }

    /// The multihop setting for a neighbor. Only eBGP sessions are limited to one hop by default.
    pub(crate) fn ebgp_multihop(&self, neighbor: &Neighbor) -> Option<u8> {
        if neighbor.asn == self.asn { None } else { neighbor.multihop }
    }
}
