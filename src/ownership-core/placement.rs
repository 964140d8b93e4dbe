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
//! | Term | Meaning |
//! |---|---|
//! | member | A node that takes part in placement. It publishes a [`report::Report`] in its member Lease. |
//! | epoch | One uninterrupted membership. Revoking it ends all assignments to the node. |
//! | entitlement | The time for which the last renewal of its member Lease lets a node serve |
//! | coordinator | The holder of the Services lease. It writes the plan. |
//! | plan | The owner of every address, and the progress of each change |
//! | demand | An address of a Service, with its requirements on a node |
//! | unit | Demands that must be served by one node |
//! | duty | An address that this node serves under the plan |
//! | successor | A member that receives an owner's heartbeats, and may revoke its epoch when they stop |
//!
//! [`agent::Agent`] makes all decisions without I/O; the Services controller connects it to the API and the announcer.

pub mod agent;
pub mod choice;
pub mod demand;
pub mod duties;
pub mod eligibility;
pub(crate) mod fencing;
pub(crate) mod grace;
pub mod hints;
pub mod link_monitor;
pub mod membership;
pub mod plan;
pub mod planner;
pub mod progress;
pub(crate) mod recovery;
pub mod report;
pub mod roster;
pub mod storage;
pub mod succession;
#[cfg(test)]
mod tests;
mod units;
