//! Bidirectional Forwarding Detection (RFC 5880), single hop (RFC 5881) and multihop (RFC 5883).
//!
//! Preserves the released `vipcast::bfd` by re-exporting `protocols::bfd` under the released names.

#[cfg(feature = "daemon")]
mod service;

#[cfg(feature = "daemon")]
pub use self::service::{Handle, Service, Status};
use crate::base::time::Instant;
pub use crate::protocols::bfd::BfdSettings;
#[cfg(feature = "daemon")]
pub use crate::protocols::bfd::{HopMode as Reach, Path};

/// One BFD session in asynchronous mode (RFC 5880 §6.8), without echo and authentication.
pub mod session {
    pub use crate::protocols::bfd::session::{
        Action, Cause, Change, Config, Input, SLOW_TX_INTERVAL as SLOW, Session, Snapshot as View,
    };
}

impl session::Session {
    /// When the session may be removed, having signaled AdminDown for one remote Detection Time.
    #[must_use]
    pub const fn told_by(&self) -> Option<Instant> {
        self.remove_at()
    }
}
