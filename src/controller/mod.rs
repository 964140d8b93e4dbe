//! The controller for Services of type LoadBalancer. The model below performs no I/O.
//!
//! ```text
//! Service ─► read ─► ServiceRequest ─┐
//! EndpointSlice ─► Readiness ────────┴─► ServiceCache::reconcile ─► claims, leases, demands ─► placement
//! ```

mod admission;
mod annotations;
#[cfg(feature = "daemon")]
pub(crate) mod effects;
mod egress;
#[cfg(feature = "daemon")]
mod events;
#[cfg(feature = "daemon")]
mod firewall;
mod flush;
#[cfg(feature = "daemon")]
mod follow;
mod hints;
pub(crate) mod ipam;
#[cfg(feature = "daemon")]
mod metrics;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon resolves names"))]
mod names;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon watches endpoints"))]
mod needs;
#[cfg(feature = "daemon")]
mod objects;
#[cfg(feature = "daemon")]
mod owners;
#[cfg(feature = "daemon")]
mod ownership;
#[cfg(feature = "daemon")]
mod pacer;
#[cfg(feature = "daemon")]
pub(crate) mod placement;
mod readiness;
mod reconcile;
pub(crate) mod reconciled;
mod request;
#[cfg(feature = "daemon")]
mod status;
#[cfg(feature = "daemon")]
pub(crate) mod task;
#[cfg(feature = "daemon")]
pub(crate) mod usage;
mod vlan;
#[cfg(feature = "daemon")]
mod writer;

#[cfg(feature = "daemon")]
use objects::{Service, Slice, object, ready_of_endpoints, ready_of_slice};
pub use readiness::Readiness;
pub use reconcile::{DesiredServices, HostState, ReservedBy, ServiceCache, ServiceVerdict};
pub use request::{
    DhcpRequest, Ingress, LoadBalancer, Origin, Port, ServiceObject, ServiceRequest, ServiceSpec, ServiceStatus,
    StatusCondition, read,
};
#[cfg(feature = "daemon")]
pub use {
    follow::watch_pool,
    ipam::{Allocator, DhcpLeaser},
    writer::ServiceWriter,
};

#[cfg(feature = "daemon")]
pub(crate) use {follow::run_reconciler, writer::Reporting};
