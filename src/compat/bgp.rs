//! The BGP speaker.

use std::net::IpAddr;

#[cfg(feature = "daemon")]
pub use crate::protocols::bgp::{
    Advertised, Counts, Direction, Error, PeerStatus, Reach, Said, Speaker, SpeakerHandle, is_on_our_link,
    local_addresses, reach,
};
pub use crate::protocols::bgp::{
    Attributes, BfdSettings, Changes, Connect, Family, Hops, HostAddresses, LocalEnd, Passwords, PeerHost, PeerKey,
    PeerSettings, RouteSet, SpeakerConfig,
};

/// The Adj-RIB-Out (RFC 4271 §3.2).
pub mod adj_out {
    pub use crate::protocols::bgp::adj_out::{AdjOut, Profile, Told, Unsendable};
}

/// The state machine of one peer (RFC 4271 §8).
pub mod fsm {
    pub use crate::protocols::bgp::fsm::{
        Action, Admission, BySide, CONNECT_TIMEOUT, Close, Config, Fsm, Input, Negotiated, OPEN_TIMEOUT, Peering,
        Reason, Reset, SEND_HOLD_WITHOUT_HOLD, STABLE_AFTER, Side, State, StateName, Timers,
    };
}

/// The Generalized TTL Security Mechanism (RFC 5082).
pub mod gtsm {
    pub use crate::protocols::bgp::gtsm::{Evidence, dropped, lowest_ttl};
}

/// TCP-MD5 password rotation for one peer.
pub mod keys {
    pub use crate::protocols::bgp::keys::Keys;
}

/// Selects the router of an unnumbered peer from the neighbours on a link.
pub mod lookup {
    pub use crate::protocols::bgp::lookup::{LIMIT, Lookup, Sign, Unfound};
}

/// Diagnoses connection timeouts caused by TCP-MD5 (RFC 2385), because the kernel drops segments with a wrong key silently.
pub mod md5 {
    pub use crate::protocols::bgp::md5::{Answer, Counters, Evidence};
}

/// Selects the next hops of a session from local addresses or the configuration.
pub mod next_hops {
    pub use crate::protocols::bgp::next_hops::{HostAddresses, NextHops, OwnAddresses};
}

/// Creates, configures and connects the TCP socket of a session.
#[cfg(feature = "daemon")]
pub mod socket {
    pub use crate::protocols::bgp::socket::{Target, is_on_our_link, set_user_timeout};
}

/// The watchdog.
#[cfg(feature = "daemon")]
pub mod watchdog {
    pub use crate::protocols::bgp::watchdog::{GRACE, Guard, Watchdog};
}

impl next_hops::OwnAddresses {
    /// Collects addresses from the session's interface only, because the peer may be unable to reach others, such as a
    /// container bridge. `interface` is the bound interface, if any; `may_be` selects eligible next hops.
    pub fn beside(
        (local, peer): (IpAddr, IpAddr),
        interface: Option<&str>,
        host: &HostAddresses,
        may_be: impl Fn(IpAddr) -> bool,
    ) -> Self {
        Self::collect(local, peer, interface, host, may_be)
    }
}

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::backoff`")]
pub mod backoff {
    pub use crate::compat::backoff::*;
}

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::bfd`")]
pub mod bfd {
    pub use crate::compat::bfd::*;
}

#[doc(hidden)]
#[deprecated(note = "use `Announcement`")]
pub type RouteWish = crate::base::vip::Announcement;

// Deprecated: `PeerSettings` takes next hops as an `Option`, into which this converts.
#[doc(hidden)]
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum NextHop<A> {
    #[default]
    Own,
    Fixed(A),
}

impl<A> From<NextHop<A>> for Option<A> {
    fn from(next_hop: NextHop<A>) -> Self {
        match next_hop {
            NextHop::Own => None,
            NextHop::Fixed(address) => Some(address),
        }
    }
}
