//! Next hops: of the route's own family, or IPv6 for IPv4 routes (RFC 8950).

use std::fmt;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

/// The next hop of the route.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum NextHop {
    /// An IPv4 next hop. For an IPv6 route it is sent as an IPv4-mapped address.
    V4(Ipv4Addr),
    /// An IPv6 next hop, also valid for IPv4 routes if negotiated (RFC 8950).
    V6 {
        /// The global address, or the link-local address if there is no global one.
        global: Ipv6Addr,
        /// The additional link-local address, if the peer is on-link (RFC 2545 §3).
        link_local: Option<Ipv6Addr>,
    },
}

impl NextHop {
    /// The primary address, which is the global one if there are two.
    #[must_use]
    pub const fn address(self) -> IpAddr {
        match self {
            Self::V4(address) => IpAddr::V4(address),
            Self::V6 { global, link_local: _ } => IpAddr::V6(global),
        }
    }

    /// The Network Address of Next Hop field of MP_REACH_NLRI.
    pub(super) fn octets(self) -> Vec<u8> {
        match self {
            Self::V4(address) => address.to_ipv6_mapped().octets().to_vec(),
            Self::V6 { global, link_local } => {
                let mut octets = global.octets().to_vec();
                if let Some(link_local) = link_local {
                    octets.extend(link_local.octets());
                }
                octets
            }
        }
    }
}

impl From<IpAddr> for NextHop {
    fn from(address: IpAddr) -> Self {
        match address {
            IpAddr::V4(address) => Self::V4(address),
            IpAddr::V6(global) => Self::V6 { global, link_local: None },
        }
    }
}

/// `2001:db8::1 (fe80::1)` with a link-local address.
impl fmt::Display for NextHop {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::V4(address) => address.fmt(f),
            Self::V6 { global, link_local: None } => global.fmt(f),
            Self::V6 { global, link_local: Some(link_local) } => write!(f, "{global} ({link_local})"),
        }
    }
}
