//! Places each Service address on one node that can serve it. See docs/design/placement.md.
//!
//! ```text
//! every node:   Profile, progress ─► Membership ─► its member Lease ─┐
//! coordinator:  Demands, Roster of members ─► Planner ─► the Plan ◄──┘
//! every node:   Plan, own epoch ─► Duties ─► claims and grants
//! ```
//!
//! A node serves an address while the plan assigns it to the node's current epoch and the node's last renewal is
//! recent. An address changes owner only after the owner has acknowledged the change, or after its epoch was revoked by
//! compare-and-swap. Safety therefore does not depend on there being a single coordinator.
//!
//! [`agent::Agent`] makes all decisions without I/O; the Services controller connects it to the API and the announcer.

#[cfg(feature = "daemon")]
pub(crate) mod agent;
#[cfg(feature = "daemon")]
pub(crate) mod choice;
pub(crate) mod demand;
#[cfg(feature = "daemon")]
pub(crate) mod duties;
#[cfg(feature = "daemon")]
pub(crate) mod eligibility;
#[cfg(feature = "daemon")]
pub(crate) mod fencing;
#[cfg(feature = "daemon")]
pub(crate) mod grace;
#[cfg(feature = "daemon")]
pub(crate) mod heartbeats;
pub(crate) mod hints;
#[cfg(feature = "daemon")]
pub(crate) mod membership;
#[cfg(feature = "daemon")]
pub(crate) mod plan;
#[cfg(feature = "daemon")]
pub(crate) mod planner;
#[cfg(feature = "daemon")]
pub(crate) mod progress;
#[cfg(feature = "daemon")]
pub(crate) mod records;
#[cfg(feature = "daemon")]
pub(crate) mod recovery;
#[cfg(feature = "daemon")]
pub(crate) mod report;
#[cfg(feature = "daemon")]
pub(crate) mod roster;
#[cfg(feature = "daemon")]
mod schedule;
#[cfg(feature = "daemon")]
pub(crate) mod shutdown;
#[cfg(feature = "daemon")]
pub(crate) mod storage;
#[cfg(feature = "daemon")]
pub(crate) mod succession;
#[cfg(feature = "daemon")]
pub(crate) mod summary;
#[cfg(test)]
#[cfg(feature = "daemon")]
mod tests;
#[cfg(feature = "daemon")]
mod units;

#[cfg(feature = "daemon")]
pub(crate) use {shutdown::ShutdownHandle, summary::Placements};
