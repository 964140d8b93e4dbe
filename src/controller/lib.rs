//! The controller for Services of type LoadBalancer: finds their addresses, and which of them this node announces.
//!
//! ```text
//! Service ─► read ─► ServiceRequest ─┐
//! EndpointSlice ─► Readiness ────────┴─► ServiceCache::reconcile ─► claims, leases, demands ─► placement
//! ```
//!
//! Each directory is a stage, and `task` connects them. docs/architecture.md lists the stages in their order.
//!
//! It publishes claims and grants. It neither binds nor announces an address.

pub mod dataplane;
pub mod findings;
mod index;
pub mod inputs;
pub mod ipam;
pub mod metallb;
pub mod placement;
pub mod pools;
pub mod reconcile;
pub mod report;
pub mod request;
pub mod task;
pub mod writer;

pub use reconcile::{DesiredServices, ServiceVerdict};
