//! The controller for Services of type LoadBalancer: finds their addresses, and which of them this node announces.
//!
//! ```text
//! Service ─► read ─► ServiceRequest ─┐
//! EndpointSlice ─► Readiness ────────┴─► ServiceCache::reconcile ─► claims, leases, demands ─► placement
//! ```
//!
//! Each directory is a stage, and `task` connects them. docs/architecture.md lists the stages in their order.

#[cfg(feature = "daemon")]
pub(crate) mod dataplane;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon runs most checks"))]
pub(crate) mod findings;
mod index;
#[cfg(feature = "daemon")]
pub(crate) mod inputs;
#[cfg(feature = "daemon")]
pub(crate) mod ipam;
#[cfg(feature = "daemon")]
pub(crate) mod metallb;
#[cfg(feature = "daemon")]
pub(crate) mod placement;
pub(crate) mod pools;
pub(crate) mod reconcile;
#[cfg(feature = "daemon")]
pub(crate) mod report;
pub(crate) mod request;
#[cfg(feature = "daemon")]
pub(crate) mod task;
#[cfg(feature = "daemon")]
pub(crate) mod writer;

pub(crate) use reconcile::{DesiredServices, ServiceVerdict};
