//! The lease store: one trait with implementations for Kubernetes, etcd and the member election.
//!
//! Every store keeps Kubernetes Lease objects and offers compare-and-swap on their `resourceVersion`, so elections,
//! handovers and fencing work the same way on all three.

pub(crate) mod etcd;
mod failover;
pub(crate) mod kubernetes;
pub(crate) mod members;
pub(crate) mod owned;

use std::fmt::Debug;
use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use futures::future::BoxFuture;
use futures::stream::BoxStream;
use k8s_openapi::api::coordination::v1::Lease;
use tower::BoxError;

use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::vip::ObjectName;
use crate::integrations::kube::context::Kubernetes;
use crate::integrations::kube::{CallError, Endpoints, Rejection, Selector, Vips, WatchScope, WatchUpdate};
use crate::ownership::paxos::Member;
use crate::settings::{Config, LeaseStoreKind};
use etcd::EtcdStore;
use kubernetes::KubernetesStore;
use members::MemberStore;

/// The purpose of the session that acquires and renews a lease.
pub(crate) const RENEWALS: &str = "lease";
/// The purpose that the log shows for requests to a store itself, rather than to one of its sessions.
const DEFAULT_PURPOSE: &str = RENEWALS;

/// The configured store. Each task opens its own [`LeaseStore::session`] on it.
pub(crate) type SharedStore = Arc<dyn LeaseStore>;

/// A request in flight.
pub(crate) type Call<'a, T> = BoxFuture<'a, Result<T, CallError>>;

/// Why the configured store cannot be used. The text completes "failed to ".
#[derive(Debug, thiserror::Error)]
pub(crate) enum OpenError {
    #[error("parse --etcdEndpoints {0:?}: expected http[s]://HOST:PORT")]
    EtcdEndpoint(String),
    #[error("read --etcdCACert {0}")]
    EtcdCa(BoxError),
    #[error("read --etcdCert and --etcdKey: {0}")]
    EtcdIdentity(BoxError),
    #[error("set up TLS for etcd: {0}")]
    EtcdTls(BoxError),
    #[error(
        "read --memberKeyFile (member_key_file) {}: {cause}; generate a key with `openssl rand -hex 32` and copy it to \
         every member",
        path.display()
    )]
    UnreadableKey { path: PathBuf, cause: io::Error },
    #[error("use --memberKeyFile (member_key_file): {} {cause}", path.display())]
    InvalidKey { path: PathBuf, cause: BoxError },
}

/// Reads, writes and watches Leases. `timeout` bounds one request, including endpoint failover.
pub(crate) trait LeaseStore: Debug + Send + Sync {
    /// Opens a handle with its own endpoint failover state. `purpose` identifies it in the log.
    fn session(&self, purpose: &'static str) -> Box<dyn LeaseStore>;

    /// Reads a Lease linearizably. Returns `None` if it does not exist.
    fn get(&mut self, name: ObjectName, timeout: Duration) -> Call<'_, Option<Lease>>;

    /// Replaces the Lease that has the same `resourceVersion`, or creates one if `lease` has none. Returns the stored
    /// Lease. After [`CallError::Failed`] or [`Rejection::Doubled`] the write may have been applied.
    fn put(&mut self, lease: Lease, timeout: Duration) -> Call<'_, Lease>;

    /// Lists the Leases in `scope`, then streams their changes. The stream never ends: it lists again after an error,
    /// and after `idle` without an event.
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

/// Opens the configured store, and starts the local member if the store is the member election. Returns the store and
/// that member. There is no store without access to Kubernetes, or if the members have no lease to elect.
///
/// `is_clean` is false if a previous process left a VIP on this node.
pub(crate) fn open(
    tasks: &mut Tasks,
    config: &Config,
    kubernetes: Option<&Kubernetes>,
    vips: &Vips,
    is_clean: bool,
) -> Result<(Option<SharedStore>, Option<Member>), OpenError> {
    match &config.lease_store {
        LeaseStoreKind::Kubernetes => {
            let Some(kubernetes) = kubernetes else { return Ok((None, None)) };
            Ok((Some(Arc::new(KubernetesStore::new(kubernetes.api.clone()))), None))
        }
        LeaseStoreKind::Etcd(etcd) => {
            let store = EtcdStore::new(etcd, config.election.as_ref(), vips)?;
            Ok((Some(Arc::new(store)), None))
        }
        LeaseStoreKind::Members(members) => {
            let services_lease = config.services.as_ref().and_then(|services| services.lease.as_ref());
            let Some(lease) = config.election.as_ref().or(services_lease) else { return Ok((None, None)) };
            let (member, run) = members::local_member(members, lease.duration, is_clean)?;
            tasks.spawn("member election", run);
            Ok((Some(Arc::new(MemberStore::new(member.clone()))), Some(member)))
        }
    }
}

fn name_of(lease: &Lease) -> ObjectName {
    let meta = &lease.metadata;
    ObjectName::new(meta.namespace.as_deref().unwrap_or_default(), meta.name.as_deref().unwrap_or_default())
}

/// The error for a failed compare-and-swap of `lease`.
pub(crate) fn conflict(lease: &Lease) -> CallError {
    CallError::Answer(match lease.metadata.resource_version {
        Some(_) => Rejection::Conflict,
        None => Rejection::AlreadyExists,
    })
}

/// Evaluates a selector on the client, for the stores that cannot filter.
fn is_selected(select: &Selector, lease: &Lease) -> bool {
    match select {
        Selector::Named(name) => lease.metadata.name.as_ref() == Some(name),
        Selector::Labels(selector) => {
            lease.metadata.labels.iter().flatten().any(|(key, value)| selects_label(selector, key, value))
        }
        Selector::All => true,
    }
}

/// Whether a selector of the form `key=value` or `key in (one,other)` matches this label.
fn selects_label(selector: &str, key: &str, value: &str) -> bool {
    let Some(condition) = selector.strip_prefix(key) else { return false };
    match condition.strip_prefix(" in (").and_then(|list| list.strip_suffix(')')) {
        Some(list) => list.split(',').any(|listed| listed == value),
        None => condition.strip_prefix('=') == Some(value),
    }
}

/// The JSON document that etcd and the members store.
fn to_json(lease: &Lease) -> Result<serde_json::Value, CallError> {
    serde_json::to_value(lease).map_err(|error| CallError::Failed(format!("failed to encode the lease: {error}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_selector_matches_one_value_or_any_of_a_list() {
        let matches = |selector| ["a", "a-1", "b"].map(|value| selects_label(selector, "key", value));
        assert_eq!(matches("key=a"), [true, false, false]);
        assert_eq!(matches("key in (a,a-1)"), [true, true, false]);
        assert_eq!(matches("keys=a"), [false; 3]);
    }
}
