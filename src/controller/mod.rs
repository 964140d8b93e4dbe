//! The controller for Services of type LoadBalancer: finds their addresses, and which of them this node announces.
//!
//! ```text
//! Service ─► read ─► ServiceRequest ─┐
//! EndpointSlice ─► Readiness ────────┴─► ServiceCache::reconcile ─► claims, leases, demands ─► placement
//! ```
//!
//! These steps perform no I/O. The modules that need the `daemon` feature watch the API and act on the result, and
//! `task` connects them. See docs/design/services.md.

#[cfg(feature = "daemon")]
pub(crate) mod dataplane;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon runs most checks"))]
pub(crate) mod findings;
mod index;
#[cfg(feature = "daemon")]
mod inputs;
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

pub(crate) use reconcile::{DesiredServices, HostState, ServiceVerdict, UnservedReason};
pub use reconcile::{ReservedBy, ServiceCache};
pub(crate) use request::{AddressSource, DhcpRequest, ServiceRequest, read};
pub use request::{Ingress, LoadBalancer, Port, Readiness, ServiceObject, ServiceSpec, ServiceStatus, StatusCondition};
#[cfg(feature = "daemon")]
pub(crate) use {
    inputs::follow::run_reconciler,
    ipam::{Allocator, DhcpLeaser, source::watch_pool},
    report::events::DiagnosisInputs,
    writer::{ServiceWriter, reporting::Reporting},
};
