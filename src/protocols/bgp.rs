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

mod declared;
mod discovery;
mod error;
mod listener;
mod mismatch;
mod obstacle;
mod other_speaker;
mod peer;
mod reach;
pub(crate) mod socket;
mod speaker;
mod validation;
pub(crate) mod watchdog;

pub use changes::Changes;
pub use next_hops::HostAddresses;
pub(crate) use route_set::RouteSet;
pub use settings::PeerKey;
pub(crate) use settings::{PeerSettings, SpeakerConfig};

pub use crate::base::vip::PeerHost;

pub use adj_out::Advertised;
pub use error::Error;
pub(crate) use mismatch::Mismatch;
pub(crate) use obstacle::Obstacle;
pub use peer::{Direction, StatusMessage};
pub(crate) use peer::{GracefulRestart, Loading, PeerStatus};
pub(crate) use reach::{Probe, Reach, reach};
pub(crate) use speaker::{Speaker, SpeakerHandle};
pub(crate) use {other_speaker::REMEDY as CONFLICT_REMEDY, reach::connected_speaker};

pub(crate) use crate::base::peer::BGP_PORT;
