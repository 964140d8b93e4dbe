//! The router implementations, their places in the lab and their differences.

use std::fmt;
use std::net::IpAddr;

use crate::lab::{NODE_AS, Net};

/// Which versions of FRR and BIRD run. The other routers have only one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Generation {
    /// The host's packages: FRR 8.4 and BIRD 2 on Debian 12.
    Installed,
    /// Debian 13's FRR 10 and BIRD 3.
    Current,
}

/// A router implementation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum RouterKind {
    /// GoBGP 4. It has the most detailed API, but does not forward traffic.
    Gobgpd,
    /// BIRD, which forwards traffic.
    Bird,
    /// FRR, which forwards traffic.
    Frr,
    /// `OpenBGPD`, configured not to forward traffic.
    Openbgpd,
    /// `ExaBGP`. It has no RIB or best-path selection, so the latest update from each peer serves as its table.
    Exabgp,
}

impl RouterKind {
    /// The implementations that have a RIB.
    pub const ALL: [Self; 4] = [Self::Gobgpd, Self::Bird, Self::Frr, Self::Openbgpd];
    /// All implementations, including `ExaBGP`.
    pub(crate) const WITH_EXABGP: [Self; 5] = [Self::Gobgpd, Self::Bird, Self::Frr, Self::Openbgpd, Self::Exabgp];

    /// The router's host number on the lab's networks.
    #[must_use]
    pub fn number(self) -> u8 {
        match self {
            Self::Gobgpd => 1,
            Self::Bird => 2,
            Self::Frr => 3,
            Self::Openbgpd => 4,
            Self::Exabgp => 5,
        }
    }

    /// The router's default AS number.
    #[must_use]
    pub fn asn(self) -> u32 {
        NODE_AS + u32::from(self.number())
    }

    /// The router's IPv4 address on the data network.
    #[must_use]
    pub fn address(self) -> IpAddr {
        IpAddr::V4(Net::Data.v4(self.number()))
    }

    /// The router's IPv6 address on the data network.
    #[must_use]
    pub fn address6(self) -> IpAddr {
        IpAddr::V6(Net::Data.v6(self.number()))
    }

    /// Whether it gives routes with the `GRACEFUL_SHUTDOWN` community the lowest preference (RFC 8326 §4.2).
    #[must_use]
    pub fn obeys_graceful_shutdown(self) -> bool {
        matches!(self, Self::Bird | Self::Frr | Self::Openbgpd)
    }

    /// Whether its CLI shows the `LOCAL_PREF` that it assigned to an eBGP route.
    #[must_use]
    pub fn shows_local_pref(self) -> bool {
        matches!(self, Self::Bird | Self::Openbgpd)
    }

    /// Whether it installs kernel routes. Such a router is also connected to the client network.
    #[must_use]
    pub fn forwards(self) -> bool {
        matches!(self, Self::Bird | Self::Frr)
    }
}

impl fmt::Display for RouterKind {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Gobgpd => "gobgpd",
            Self::Bird => "bird",
            Self::Frr => "frr",
            Self::Openbgpd => "openbgpd",
            Self::Exabgp => "exabgp",
        })
    }
}
