//! The way to the Kubernetes API: which servers to ask, in which order, and what their refusals mean.
//!
//! [`Endpoints::new`] gives the list and the [`Keeper`] that keeps it; each user of the API takes a [`Route`] and
//! calls through it. A call lasts no longer than its limit, is never repeated behind the caller's back, and a server
//! that does not answer it is left for the next one.

mod asker;
mod auth;
mod client;
mod connector;
pub(crate) mod context;
mod credentials;
mod discovery;
mod endpoints;
mod etcd;
pub mod events;
mod fault;
pub(crate) mod follow;
mod https;
mod kubeconfig;
pub mod leases;
pub(crate) mod local;
#[cfg(test)]
pub(crate) mod mock;
pub(crate) mod nodes;
pub(crate) mod partial;
mod pulse;
pub mod rights;
mod route;
mod throttle;
pub(crate) mod tls;
mod url;
mod validity;

pub use asker::{Asker, Question, Trouble};
pub use client::Vips;
pub use credentials::CredentialsError;
pub use endpoints::{Endpoint, Endpoints, Keeper, Settings, endpoints_now};
pub use etcd::Etcd;
pub use fault::{CallError, Refusal};
pub use follow::{Follow, QUIET, Scope, Seen, Select};
pub use https::{Https, HttpsAnswer, HttpsError, HttpsRequest};
pub use pulse::Pulse;
pub use route::Route;
pub use validity::{Validity, validity};
