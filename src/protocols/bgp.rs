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

pub mod adj_out;
mod changes;
pub mod fsm;
pub(crate) mod gtsm;
pub(crate) mod keys;
pub(crate) mod lookup;
pub mod md5;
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
pub use route_set::RouteSet;
pub use settings::PeerKey;
pub use settings::{PeerSettings, SpeakerConfig};

pub use vipcast_base::vip::PeerHost;

pub use adj_out::Advertised;
pub use error::Error;
pub use mismatch::Mismatch;
pub use obstacle::Obstacle;
pub use other_speaker::{OtherSpeaker, REMEDY as CONFLICT_REMEDY};
pub use peer::{Direction, StatusMessage};
pub use peer::{GracefulRestart, Loading, PeerStatus, Relay, SessionProbe};
pub use reach::connected_speaker;
pub use reach::{Probe, Reach, reach};
pub use speaker::{Speaker, SpeakerHandle};

pub use vipcast_base::peer::BGP_PORT;
