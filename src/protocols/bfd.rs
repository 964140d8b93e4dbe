//! Bidirectional Forwarding Detection (RFC 5880), single hop (RFC 5881) and multihop (RFC 5883).
//!
//! ```text
//! peer ─ Handle: set_path(), set_timers(), take_down() ─► Service ─► OS thread: session ⇄ UDP sockets
//!   ▲                                                                   │
//!   └────────────────────────── SessionStatus ◄─────────────────────────┘
//! ```
//!
//! The thread does not share the runtime of the BGP sessions, so a busy runtime causes no false failures. A frozen
//! process stops transmitting, which the routers detect.
//!
//! Not implemented: local Demand mode, the Echo function and authentication.

pub(crate) mod session;

#[cfg(feature = "daemon")]
mod service;
#[cfg(feature = "daemon")]
mod socket;
#[cfg(feature = "daemon")]
mod thread;

#[cfg(all(test, feature = "daemon"))]
pub(crate) use service::tests::scripted_handle;
#[cfg(feature = "daemon")]
pub(crate) use service::{Service, SessionHandle, SessionStatus};
#[cfg(feature = "daemon")]
pub use socket::{HopMode, Path};

pub use crate::base::peer::BfdSettings;
