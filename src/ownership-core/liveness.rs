//! Failure detection on the data path, for early takeover and holdover.
//!
//! A leader names up to two successors in its Lease and sends them heartbeats. Each acknowledgement is a promise not to
//! take over for five intervals. The leader relies on it for four, and fences itself when it has no promise left. A
//! successor claims the Lease by compare-and-swap once the promises of all successors have expired at the same time.
//!
//! ```text
//! elections, placement ─ Interest ─► Detector ─ Evidence ─► Session (Guard, Holdover)
//!                                     ▲    │
//!                      UDP, neighbor probes ▼
//! ```
//!
//! | Term | Meaning |
//! |---|---|
//! | leader | The holder of an election Lease, or an owner of Service addresses |
//! | group | A leader and the successors that its Lease names |
//! | fenced | The leader has no promise left, and stops relying on its Lease until a later write is confirmed |
//! | path | The network on which clients reach the node |
//! | witness | A gateway or router. Its answers to ARP or NDP show that the node's own path works. |
//! | holdover | An owner keeps serving while the lease store is down |
//!
//! Heartbeats only supply evidence; the lease store remains the arbiter.

pub mod announce_mode;
pub mod contact;
pub mod detector;
pub mod evidence;
pub mod family;
pub mod guard;
mod holdover;
pub mod message;
pub mod rack;
mod store_health;
#[cfg(test)]
pub(crate) mod tests;

pub use announce_mode::AnnounceMode;
pub(crate) use contact::Group;
pub use contact::{Contact, Key};
pub(crate) use evidence::Opinion;
pub use evidence::{Evidence, Interest, Path};
pub(crate) use evidence::{Pause, PauseCause};
#[cfg(test)]
pub(crate) use evidence::{Promise, Quality};
pub(crate) use guard::Guard;
pub use guard::Protection;
pub(crate) use holdover::{Extension, Holdover};
pub(crate) use store_health::StoreHealth;
