//! The BGP speaker: a pure state machine and an Adj-RIB-Out per peer, driven over a socket.
//!
//! ```text
//! watch<RouteSet> ─► Speaker ─┬─► peer ─► adj_out ─► fsm ─► socket      one task per peer
//!                             └─► …         │
//!                                           └─► watchdog               one OS thread; resets on lease expiry
//! ```
//!
//! The speaker stores no received routes and does not manage leases. Each route carries an expiry time, after which
//! nothing is sent that would keep the route alive.

use std::collections::BTreeMap;

use ipnetwork::IpNetwork;

use crate::vip::Announcement;

pub mod adj_out;
mod changes;
pub mod fsm;
pub mod gtsm;
pub mod keys;
pub mod lookup;
pub mod md5;
pub mod next_hops;
mod settings;

#[cfg(feature = "daemon")]
mod error;
#[cfg(feature = "daemon")]
mod finder;
#[cfg(feature = "daemon")]
mod listener;
#[cfg(feature = "daemon")]
mod other_speaker;
#[cfg(feature = "daemon")]
mod peer;
#[cfg(feature = "daemon")]
mod reach;
#[cfg(feature = "daemon")]
pub mod socket;
#[cfg(feature = "daemon")]
mod speaker;
#[cfg(feature = "daemon")]
pub mod watchdog;

pub use changes::Changes;
pub use next_hops::HostAddresses;
pub use settings::{Connect, Hops, LocalEnd, Passwords, PeerKey, PeerSettings, SpeakerConfig};

pub use crate::bfd::BfdSettings;
pub use crate::vip::{Attributes, PeerHost};
pub use crate::wire::bgp::Family;

#[cfg(feature = "daemon")]
pub use crate::sockopt::local_addresses;
#[cfg(feature = "daemon")]
pub use error::Error;
#[cfg(feature = "daemon")]
pub use peer::{Advertised, Counts, Direction, PeerStatus, Said};
#[cfg(feature = "daemon")]
pub(crate) use peer::{GracefulRestart, Loading};
#[cfg(feature = "daemon")]
pub use reach::{Reach, reach};
#[cfg(feature = "daemon")]
pub use socket::is_on_our_link;
#[cfg(feature = "daemon")]
pub use speaker::{Speaker, SpeakerHandle};
#[cfg(feature = "daemon")]
pub(crate) use {other_speaker::REMEDY as CONFLICT_REMEDY, reach::connected_speaker};

/// BGP's port (RFC 4271 §8.2.1).
pub(crate) const BGP_PORT: u16 = 179;

/// The complete set of routes to advertise.
pub type RouteSet = BTreeMap<IpNetwork, Announcement>;

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::backoff`")]
pub mod backoff {
    pub use crate::backoff::*;
}

#[doc(hidden)]
#[deprecated(note = "moved to `vipcast::bfd`")]
pub mod bfd {
    pub use crate::bfd::*;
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
