//! The controller for Services of type LoadBalancer: finds their addresses, and which of them this node announces.
//!
//! ```text
//! Service ─► read ─► ServiceRequest ─┐
//! EndpointSlice ─► Readiness ────────┴─► ServiceCache::reconcile ─► claims, leases, demands ─► placement
//! ```
//!
//! Each directory is a stage, and `task` connects them. docs/architecture.md lists the stages in their order.

pub(crate) mod dataplane;
pub(crate) mod findings;
mod index;
pub(crate) mod inputs;
pub(crate) mod ipam;
pub(crate) mod metallb;
pub(crate) mod placement;
pub(crate) mod pools;
pub(crate) mod reconcile;
pub(crate) mod report;
pub(crate) mod request;
pub(crate) mod task;
pub(crate) mod writer;

pub(crate) use reconcile::{DesiredServices, ServiceVerdict};
