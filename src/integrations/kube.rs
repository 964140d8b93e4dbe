//! The Kubernetes client: credentials, API server discovery and failover, watches and Events.
//!
//! [`EndpointUpdater::new`] returns the server list and the [`EndpointUpdater`] that maintains it. Each task calls
//! through its own [`Route`], and all routes share one table of servers; see [`policy`]. One call may send its request
//! more than once: to another server if the first fails, and again to confirm a 401 or 403. Writes must therefore be
//! idempotent or conditional; see [`Rejection::OutcomeUnknown`]. The caller repeats a failed call when its [`Retry`] is due.

mod auth;
mod backend_probe;
mod client;
pub(crate) mod context;
mod credentials;
mod discovery;
mod endpoints;
pub(crate) mod events;
mod fault;
pub(crate) mod follow;
mod health_check;
mod kubeconfig;
pub(crate) mod local;
#[cfg(test)]
pub(crate) mod mock;
pub(crate) mod nodes;
pub(crate) mod partial;
pub(crate) mod policy;
pub(crate) mod rbac;
mod route;
mod servers;
mod staleness;
mod startup;
mod throttle;
mod validity;
mod watch_probe;
pub(crate) mod workstation;

pub(crate) use backend_probe::BackendProber;
pub(crate) use credentials::RANCHER_KUBECONFIGS;
pub use endpoints::{Endpoint, EndpointUpdater, Endpoints};
pub(crate) use endpoints::{EndpointSettings, initial_endpoints};
pub(crate) use fault::call_error;
pub use follow::{Selector, WATCH_IDLE_TIMEOUT, WatchScope, WatchUpdate, Watcher};
pub use health_check::ProbeError;
pub(crate) use health_check::{HttpProber, ProbeTarget};
pub(crate) use policy::Retry;
pub use route::Route;
pub(crate) use validity::locate;
pub use validity::{Validity, validity};

pub(crate) use super::http::Vips;
