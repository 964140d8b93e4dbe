//! The BGP speaker: a pure state machine and an Adj-RIB-Out per peer, driven over a socket.
//!
//! ```text
//!        RouteSet ─► Speaker ─┬─► peer ─► adj_out ─► fsm ─► socket      one task per peer
//!                             └─► …         │
//!                                           └─► watchdog               one OS thread; resets on lease expiry
//! ```
//!
//! The speaker stores no received routes and does not manage leases. Each route carries an expiry time, after which
//! nothing is sent that would keep the route alive.

pub(crate) mod adj_out;
mod changes;
pub(crate) mod fsm;
pub(crate) mod gtsm;
pub(crate) mod keys;
pub(crate) mod lookup;
pub(crate) mod md5;
pub(crate) mod next_hops;
mod route_set;
mod settings;

#[cfg(feature = "daemon")]
mod declared;
#[cfg(feature = "daemon")]
mod discovery;
#[cfg(feature = "daemon")]
mod error;
#[cfg(feature = "daemon")]
mod listener;
#[cfg(feature = "daemon")]
mod mismatch;
#[cfg(feature = "daemon")]
mod obstacle;
#[cfg(feature = "daemon")]
mod other_speaker;
#[cfg(feature = "daemon")]
mod peer;
#[cfg(feature = "daemon")]
mod reach;
#[cfg(feature = "daemon")]
pub(crate) mod socket;
#[cfg(feature = "daemon")]
mod speaker;
#[cfg(feature = "daemon")]
mod validation;
#[cfg(feature = "daemon")]
pub(crate) mod watchdog;

pub use changes::Changes;
pub use next_hops::HostAddresses;
pub(crate) use route_set::RouteSet;
pub use settings::PeerKey;
pub(crate) use settings::{PeerSettings, SpeakerConfig};

pub use crate::base::vip::PeerHost;

#[cfg(feature = "daemon")]
pub use adj_out::Advertised;
#[cfg(feature = "daemon")]
pub use error::Error;
#[cfg(feature = "daemon")]
pub(crate) use mismatch::Mismatch;
#[cfg(feature = "daemon")]
pub(crate) use obstacle::Obstacle;
#[cfg(feature = "daemon")]
pub use peer::{Direction, StatusMessage};
#[cfg(feature = "daemon")]
pub(crate) use peer::{GracefulRestart, Loading, PeerStatus};
#[cfg(feature = "daemon")]
pub(crate) use reach::{Probe, Reach, reach};
#[cfg(feature = "daemon")]
pub(crate) use speaker::{Speaker, SpeakerHandle};
#[cfg(feature = "daemon")]
pub(crate) use {other_speaker::REMEDY as CONFLICT_REMEDY, reach::connected_speaker};

#[cfg(feature = "daemon")]
pub(crate) use crate::base::peer::BGP_PORT;
