//! Runs the leader elections. The Lease is stored in Kubernetes, in etcd or by the nodes.
//!
//! - `lease` is the task that runs one participant against the lease `store`.
//! - `candidacy` is the task that publishes this node's health in a Lease of its own, and watches those of the others.
//! - `groups` starts and stops these tasks for the control plane and for Services.

mod candidacy;
pub mod groups;
mod lease;
pub mod names;
mod service_lease;
pub mod store;

pub(crate) use candidacy::{Candidacy, CandidateOutputs};
pub use lease::moment;
pub(crate) use lease::{ElectionInputs, LeaseElection, Releaser, Report, ShutdownCommand, Withdrawal};
