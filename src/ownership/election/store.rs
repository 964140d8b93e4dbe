//! The lease store: one trait with implementations for Kubernetes, etcd and the member election.
//!
//! Every store keeps Kubernetes Lease objects and offers compare-and-swap on their `resourceVersion`, so elections,
//! handovers and fencing work the same way on all three.

pub mod etcd;
mod failover;
pub mod kubernetes;
pub mod members;
mod open;
pub mod owned;
mod selector;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use k8s_openapi::api::coordination::v1::Lease;

pub use open::{OpenError, open};
use selector::is_selected;
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::vip::ObjectName;
use vipcast_integrations::kube::{Endpoints, WatchScope, WatchUpdate};
use vipcast_runtime::publish;

/// The purpose of the session that acquires and renews a lease. The Kubernetes store retries its requests sooner.
pub const RENEWALS: &str = "lease";
/// The purpose that the log shows for requests to a store itself, rather than to one of its sessions.
const DEFAULT_PURPOSE: &str = RENEWALS;

/// The configured store. Each task opens its own [`LeaseStore::session`] on it.
pub type SharedStore = Arc<dyn LeaseStore>;

/// A request in flight.
pub(crate) type Call<'a, T> = BoxFuture<'a, Result<T, CallError>>;

/// Reads, writes and watches Leases. `timeout` bounds one request, including endpoint failover.
pub trait LeaseStore: Debug + Send + Sync {
    /// Opens a handle for one task. `purpose` identifies it in the log.
    fn session(&self, purpose: &'static str) -> Box<dyn LeaseStore>;

    /// Reads a Lease linearizably. Returns `None` if it does not exist.
    fn get(&mut self, name: ObjectName, timeout: Duration) -> Call<'_, Option<Lease>>;

    /// Replaces the Lease that has the same `resourceVersion`, or creates one if `lease` has none. Returns the stored
    /// Lease. The write may have been applied despite [`CallError::Unavailable`], or despite [`Rejection::OutcomeUnknown`], a
    /// conflict after the request was sent more than once.
    fn put(&mut self, lease: Lease, timeout: Duration) -> Call<'_, Lease>;

    /// Lists the Leases in `scope`, then streams their changes. The stream never ends: it resumes or lists again after an
    /// error, and after `idle` without an event.
    fn watch(
        self: Box<Self>,
        scope: WatchScope,
        timeout: Duration,
        idle: publish::Receiver<Duration>,
    ) -> BoxStream<'static, WatchUpdate<Lease>>;

    /// The Kubernetes API servers behind this store, if any.
    fn api_servers(&self) -> Endpoints {
        Endpoints::fixed(Vec::new())
    }
}

fn name_of(lease: &Lease) -> ObjectName {
    let meta = &lease.metadata;
    ObjectName::new(meta.namespace.as_deref().unwrap_or_default(), meta.name.as_deref().unwrap_or_default())
}

/// The error for a failed compare-and-swap of `lease`, as Kubernetes reports it for an update or a creation.
pub(crate) fn conflict(lease: &Lease) -> CallError {
    let rejection = match lease.metadata.resource_version {
        Some(_) => Rejection::Conflict,
        None => Rejection::AlreadyExists,
    };
    CallError::Rejected(rejection)
}

/// The JSON document that etcd and the members store.
fn to_json(lease: &Lease) -> Result<serde_json::Value, CallError> {
    serde_json::to_value(lease).map_err(|error| CallError::unavailable(format!("failed to encode the lease: {error}")))
}

#[cfg(test)]
mod tests;
