//! Connects the placement agent to the Services, this node's state and the announcer. See docs/design/placement.md.
//!
//! ```text
//! Services' demands ─────┐
//! profile (this node) ───┼─► placer (agent) ─► output ─► claims, grants and verdicts
//! local (what is bound) ─┘       ▲
//!                                └─ driver: API requests and timers
//! ```

mod driver;
mod link_probe;
mod local;
mod log;
pub(crate) mod output;
pub(super) mod owners;
pub mod placer;
pub(crate) mod profile;
pub mod proxy;
mod service_links;
pub mod settings;
mod setup;
mod yielding;

pub(super) use setup::Channels;
pub(crate) use setup::PlacementSetup;
