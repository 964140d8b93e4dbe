//! The controller for Services of type LoadBalancer: finds their addresses, and which of them this node announces.
//!
//! ```text
//! Service ─► read ─► ServiceRequest ─┐
//! EndpointSlice ─► Readiness ────────┴─► ServiceCache::reconcile ─► claims, leases, demands ─► placement
//! ```
//!
//! These steps perform no I/O. The modules that need the `daemon` feature watch the API and act on the result, and
//! `task` connects them. See docs/design/services.md.

mod admission;
mod annotations;
#[cfg(feature = "daemon")]
pub(crate) mod connections;
#[cfg(feature = "daemon")]
mod diagnosis;
#[cfg(feature = "daemon")]
pub(crate) mod effects;
mod egress;
#[cfg(feature = "daemon")]
pub(crate) mod event_queue;
#[cfg(feature = "daemon")]
mod events;
pub(crate) mod evidence;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon runs most checks"))]
pub(crate) mod findings;
#[cfg(feature = "daemon")]
mod firewall;
mod flush;
#[cfg(feature = "daemon")]
mod follow;
mod hints;
#[cfg(feature = "daemon")]
mod host;
mod index;
pub(crate) mod ipam;
#[cfg(feature = "daemon")]
mod locator;
#[cfg(feature = "daemon")]
pub(crate) mod metallb;
#[cfg(feature = "daemon")]
mod metrics;
pub(crate) mod model;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon resolves names"))]
mod names;
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon watches endpoints"))]
mod needs;
#[cfg(feature = "daemon")]
mod neighbours;
#[cfg(feature = "daemon")]
mod objects;
#[cfg(feature = "daemon")]
mod owners;
#[cfg(feature = "daemon")]
pub(crate) mod placement;
mod readiness;
mod reconcile;
pub(crate) mod reconciled;
#[cfg(feature = "daemon")]
mod reporting;
mod request;
#[cfg(feature = "daemon")]
mod reservations;
#[cfg(feature = "daemon")]
mod service_api;
#[cfg(feature = "daemon")]
mod status;
#[cfg(feature = "daemon")]
pub(crate) mod task;
mod unserved;
#[cfg(feature = "daemon")]
pub(crate) mod usage;
mod vlan;
#[cfg(feature = "daemon")]
mod writer;
#[cfg(feature = "daemon")]
mod writer_watch;

#[cfg(feature = "daemon")]
use objects::{Service, object};
pub use readiness::Readiness;
pub(crate) use reconcile::HostState;
pub use reconcile::ServiceCache;
pub use reconciled::ReservedBy;
pub(crate) use reconciled::{DesiredServices, ServiceVerdict};
pub(crate) use request::{AddressSource, DhcpRequest, ServiceRequest, read};
pub use request::{Ingress, LoadBalancer, Port, ServiceObject, ServiceSpec, ServiceStatus, StatusCondition};
pub(crate) use unserved::UnservedReason;
#[cfg(feature = "daemon")]
pub(crate) use {
    events::DiagnosisInputs,
    follow::run_reconciler,
    ipam::{Allocator, DhcpLeaser, source::watch_pool},
    reporting::Reporting,
    writer::ServiceWriter,
};
