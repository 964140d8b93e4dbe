//! Bidirectional Forwarding Detection (RFC 5880), single hop (RFC 5881) and multihop (RFC 5883).

pub use crate::protocols::bfd::BfdSettings;
#[cfg(feature = "daemon")]
pub use crate::protocols::bfd::{Handle, Path, Reach, Service, Status};

/// One BFD session in asynchronous mode (RFC 5880 §6.8), without echo and authentication.
pub mod session {
    pub use crate::protocols::bfd::session::{Action, Cause, Change, Config, Input, SLOW, Session, View};
}
