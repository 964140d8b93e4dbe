//! Paths and sessions as reported by a router.

use std::collections::BTreeSet;
use std::net::IpAddr;

use anyhow::Result;

/// The value of the ORIGIN attribute (RFC 4271 §5.1.1).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Origin {
    /// The route is interior to its AS. Routers print this as `i`.
    Igp,
    /// The route was learned through EGP. Routers print this as `e`.
    Egp,
    /// The route was learned by other means. Routers print this as `?`.
    Incomplete,
}

impl Origin {
    /// Parses the name of an origin, which the routers print in different cases.
    pub(crate) fn from_name(name: &str) -> Result<Self> {
        match name.to_ascii_lowercase().as_str() {
            "igp" => Ok(Self::Igp),
            "egp" => Ok(Self::Egp),
            "incomplete" => Ok(Self::Incomplete),
            _ => anyhow::bail!("unknown origin {name:?}"),
        }
    }
}

/// A path in the router's table.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct BgpPath {
    /// The prefix in CIDR notation, such as `10.88.0.40/32`.
    pub prefix: String,
    /// The next hop.
    pub next_hop: IpAddr,
    /// The AS path, nearest first.
    pub as_path: Vec<u32>,
    /// ORIGIN.
    pub origin: Origin,
    /// `MULTI_EXIT_DISC`, if present. `OpenBGPD` shows 0 for none.
    pub med: Option<u32>,
    /// `LOCAL_PREF`, if the router shows it.
    pub local_pref: Option<u32>,
    /// Communities of all kinds in one notation: see [`super::communities`].
    pub communities: BTreeSet<String>,
    /// Whether this is the best path.
    pub best: bool,
}

/// A session as the router sees it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Session {
    /// The peer.
    pub peer: IpAddr,
    /// Whether the session is established.
    pub established: bool,
    /// The state, as the router names it.
    pub state: String,
    /// The router's last error for the session, or an empty string.
    pub last_error: String,
}
