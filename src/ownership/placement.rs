//! Places each Service address on one node that can serve it. See docs/design/services.md.
//!
//! ```text
//! every node:   Profile, progress ─► Membership ─► its member Lease ─┐
//! coordinator:  Demands, Roster of members ─► Planner ─► the Plan ◄──┘
//! every node:   Plan, own epoch ─► Duties ─► claims and mandates
//! ```
//!
//! A node serves an address while the plan assigns it to the node's current epoch and the node's last renewal is recent.
//! An address changes owner only after the owner has acknowledged the change, or after its epoch was revoked by
//! compare-and-swap. Safety therefore does not depend on there being a single coordinator.
//!
//! [`agent::Agent`] makes all decisions without I/O; `driver` connects it to the API and to the other components.

mod absence;
mod agent;
mod choice;
mod driver;
mod duties;
mod eligibility;
mod fencing;
mod grace;
mod heartbeats;
mod log;
mod membership;
mod output;
mod plan;
mod planner;
mod profile;
mod proxy;
mod records;
mod recovery;
mod report;
mod roster;
mod shutdown;
mod succession;
#[cfg(test)]
mod tests;

pub(crate) use driver::Channels;
pub(crate) use driver::Setup;
pub(crate) use output::Placements;
pub(crate) use shutdown::Handle;
