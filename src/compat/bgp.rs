//! The BGP speaker.
//!
//! Preserves the released `vipcast::bgp`. It re-exports `protocols::bgp` under the released names, and forwards each
//! renamed method to its successor.
//!
//! The released names cannot change. Each `as` below pairs the daemon's name with the released one, and each method's
//! body names its successor.

pub mod adj_out;
#[cfg(feature = "daemon")]
pub(super) mod backend;
#[cfg(feature = "daemon")]
mod reach;
pub(super) mod settings;
#[cfg(feature = "daemon")]
mod speaker;
#[cfg(feature = "daemon")]
mod status;

use std::collections::BTreeMap;
use std::net::{IpAddr, Ipv6Addr};

use ipnetwork::IpNetwork;
use secrecy::SecretString;

use super::convert::Released;
use super::vip::Announcement;
use crate::base::time::Instant;
use crate::protocols::bgp;

pub use self::settings::{PeerSettings, SpeakerConfig};
#[cfg(feature = "daemon")]
pub use self::{
    reach::{Reach, reach},
    speaker::{Speaker, SpeakerHandle},
    status::{Counts, PeerStatus},
};
#[cfg(feature = "daemon")]
pub use crate::protocols::bgp::{
    Advertised, Direction, Error, StatusMessage as Said, is_directly_connected as is_on_our_link, local_addresses,
};
pub use crate::protocols::bgp::{
    Attributes, BfdSettings, Changes, Connect, Family, Hops, HostAddresses, LocalEnd, Passwords, PeerHost, PeerKey,
};

/// The complete set of routes to advertise.
pub type RouteSet = BTreeMap<IpNetwork, Announcement>;

fn import_routes(routes: &RouteSet) -> bgp::RouteSet {
    routes.iter().map(|(prefix, route)| (*prefix, route.to_internal())).collect()
}

/// The state machine of one peer (RFC 4271 §8).
pub mod fsm {
    pub use crate::protocols::bgp::fsm::{
        Action, Admission, BySide, CONNECT_TIMEOUT, Close, Config, Fsm, Input, Negotiated, OPEN_TIMEOUT, Peering,
        Reason, Reset, SEND_HOLD_WITHOUT_HOLD, STABLE_AFTER, SessionState as State, Side, StateName, Timers,
    };
}

/// The Generalized TTL Security Mechanism (RFC 5082).
pub mod gtsm {
    pub use crate::protocols::bgp::gtsm::{Diagnosis as Evidence, lowest_ttl, parse_drop_counter as dropped};
}

/// TCP-MD5 password rotation for one peer.
pub mod keys {
    pub use crate::protocols::bgp::keys::Keys;
}

/// Selects the router of an unnumbered peer from the neighbours on a link.
pub mod lookup {
    pub use crate::protocols::bgp::lookup::{Lookup, LookupError as Unfound, Response as Sign, TIMEOUT as LIMIT};
}

/// Diagnoses connection timeouts caused by TCP-MD5 (RFC 2385), because the kernel drops segments with a wrong key
/// silently.
pub mod md5 {
    pub use crate::protocols::bgp::md5::{Counters, Diagnosis as Evidence, ProbeResult as Answer};
}

/// Selects the next hops of a session from local addresses or the configuration.
pub mod next_hops {
    pub use crate::protocols::bgp::next_hops::{HostAddresses, NextHops, OwnAddresses};
}

/// Creates, configures and connects the TCP socket of a session.
#[cfg(feature = "daemon")]
pub mod socket {
    use std::net::{IpAddr, SocketAddr};

    use secrecy::SecretString;
    use tokio::net::TcpStream;

    use super::{Error, LocalEnd};
    use crate::compat::convert::{Released, convert_fields};
    pub use crate::protocols::bgp::socket::{is_directly_connected as is_on_our_link, set_user_timeout};

    /// Where and how to connect.
    #[derive(Clone, Debug)]
    pub struct Target {
        /// The peer.
        pub peer: SocketAddr,
        /// The TCP-MD5 key.
        pub password: Option<SecretString>,
        /// The TTL or hop limit of sent packets.
        pub ttl: u8,
        /// The minimum TTL of received packets (GTSM, RFC 5082).
        pub lowest_ttl: Option<u8>,
        /// The source address or interface.
        pub source: LocalEnd,
    }

    convert_fields! {
        Target => crate::protocols::bgp::socket::Target,
        cloned: [peer, password, ttl, lowest_ttl, source],
        newer: |_| { vrf: None }
    }

    impl Target {
        /// Starts connecting, inside a tokio runtime. The stream becomes writable on success or failure.
        pub fn connect(&self, is_vip: &dyn Fn(IpAddr) -> bool) -> Result<TcpStream, Error> {
            self.to_internal().connect(is_vip)
        }

        /// The local and remote addresses that a new connection would use. The ports are not meaningful.
        pub fn ends(&self, is_vip: &dyn Fn(IpAddr) -> bool) -> Result<(SocketAddr, SocketAddr), Error> {
            self.to_internal().ends(is_vip)
        }

        /// Checks that the kernel accepts the peer's TCP-MD5 key, if any.
        pub fn probe(&self) -> Result<(), Error> {
            self.to_internal().probe()
        }

        /// Whether the peer is not directly connected although TTL 1 or GTSM limits the session to one hop.
        #[must_use]
        pub fn is_out_of_reach(&self) -> bool {
            self.to_internal().is_out_of_reach()
        }

        /// Applies the session's socket options to an accepted connection.
        pub fn adopt(&self, stream: &TcpStream) -> Result<(), Error> {
            self.to_internal().adopt(stream)
        }
    }
}

/// The watchdog.
#[cfg(feature = "daemon")]
pub mod watchdog {
    pub use crate::protocols::bgp::watchdog::{GRACE, Guard, Watchdog};
}

impl fsm::Peering {
    /// Delivers a start, stop or reset to both state machines.
    pub fn tell(&mut self, now: Instant, input: &fsm::Input) {
        self.handle_both(now, input);
    }
}

impl keys::Keys {
    /// The configured password.
    #[must_use]
    pub const fn wanted(&self) -> Option<&SecretString> {
        self.configured()
    }

    /// Whether the previous password is in use instead of the configured one.
    #[must_use]
    pub const fn is_former(&self) -> bool {
        self.uses_previous()
    }

    /// Records an incoming connection. It used the configured password, the only one that the listener accepts.
    pub fn dialled_by_peer(&mut self) {
        self.accepted();
    }

    /// Selects the configured password for the next attempt, after a connection closes or is reset.
    pub const fn renew(&mut self) {
        self.use_configured();
    }

    /// Records a timeout with [`Self::in_use`] and switches to the other password, if any.
    pub fn silent(&mut self) {
        self.timed_out();
    }
}

impl lookup::Lookup {
    /// Records a message. Returns true for a new default router, which may not have discovered this node yet.
    pub fn hear(&mut self, now: Instant, from: Ipv6Addr, response: lookup::Sign) -> bool {
        self.handle_response(now, from, response)
    }

    /// Returns whether probes are due, and if so schedules the next round.
    pub fn ask(&mut self, now: Instant) -> bool {
        self.poll_probe(now)
    }
}

impl next_hops::OwnAddresses {
    /// Collects addresses from the session's interface only, because the peer may be unable to reach others, such as a
    /// container bridge. `interface` is the bound interface, if any; `is_eligible` selects eligible next hops.
    pub fn beside(
        (local, peer): (IpAddr, IpAddr),
        interface: Option<&str>,
        host: &HostAddresses,
        is_eligible: impl Fn(IpAddr) -> bool,
    ) -> Self {
        Self::collect(local, peer, interface, host, is_eligible)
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
pub type RouteWish = Announcement;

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
