//! The Kubernetes client: credentials, API server discovery and failover, watches and Events.
//!
//! [`Endpoints::new`] returns the server list and the [`EndpointUpdater`] that maintains it. Each caller uses its own [`Route`],
//! which bounds a call by a timeout and fails over to the next server. One call may send its request more than once: to
//! further servers if the first is slow, and again to confirm a 401 or 403. Writes must therefore be
//! idempotent or conditional; see [`Refusal::Doubled`]. Retrying a failed call is up to the caller.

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
pub(crate) mod inventory;
mod kubeconfig;
pub(crate) mod local;
#[cfg(test)]
pub(crate) mod mock;
pub(crate) mod nodes;
pub(crate) mod partial;
pub(crate) mod rights;
mod route;
mod staleness;
mod startup;
mod throttle;
mod validity;
pub(crate) mod web;
pub(crate) mod workstation;

pub use backend_probe::Pulse;
pub use credentials::CredentialsError;
pub(crate) use endpoints::endpoints_now;
pub use endpoints::{Endpoint, EndpointUpdater, Endpoints, Settings};
pub use fault::{CallError, Refusal};
pub use follow::{Follow, QUIET, Scope, Seen, Select};
pub use health_check::{Asker, Question, Trouble};
pub use route::Route;
pub use validity::{Validity, validity};

pub use super::http::Vips;
pub(crate) use super::http::{keepalive, tls};
