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

mod service;
mod socket;
mod thread;

pub use service::SessionStatus;
#[cfg(test)]
pub(crate) use service::tests::scripted_handle;
pub(crate) use service::{Service, SessionHandle};
pub(crate) use socket::{HopMode, Path};

pub(crate) use vipcast_base::peer::BfdSettings;
