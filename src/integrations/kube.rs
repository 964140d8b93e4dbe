//! The Kubernetes client: credentials, API server discovery and failover, watches and Events.
//!
//! [`EndpointUpdater::new`] returns the server list and the [`EndpointUpdater`] that maintains it. Each task calls
//! through its own [`Route`], and all routes share one table of servers; see [`policy`]. One call may send its request
//! more than once: to another server if the first fails, and again to confirm a 401 or 403. Writes must therefore be
//! idempotent or conditional; see [`Rejection::OutcomeUnknown`]. The caller repeats a failed call when its [`Retry`] is due.

mod auth;
mod backend_probe;
pub(crate) mod client;
pub mod context;
mod credentials;
mod discovery;
mod endpoints;
pub mod events;
mod fault;
pub mod follow;
mod health_check;
mod kubeconfig;
pub mod local;
#[cfg(any(test, feature = "testing"))]
pub mod mock;
pub mod nodes;
pub mod partial;
pub mod policy;
pub mod rbac;
mod route;
#[cfg(any(test, feature = "testing"))]
pub mod scripted;
mod servers;
mod staleness;
mod startup;
mod throttle;
mod validity;
mod watch_probe;
pub mod workstation;

pub use backend_probe::BackendProber;
pub use credentials::RANCHER_KUBECONFIGS;
pub(crate) use endpoints::EndpointUpdater;
pub use endpoints::{Endpoint, Endpoints};
pub use endpoints::{EndpointSettings, initial_endpoints};
pub use fault::call_error;
pub use follow::{Selector, WATCH_IDLE_TIMEOUT, WatchScope, WatchUpdate, Watcher};
pub use health_check::ProbeError;
pub use health_check::{HttpProber, ProbeTarget};
pub use policy::Retry;
pub use route::Route;
pub use validity::locate;
pub use validity::{Validity, validity};

pub use super::http::Vips;
