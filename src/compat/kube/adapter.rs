//! Implements the deprecated exports that return a Kubernetes client for another store. The daemon does not use them.
//!
//! Preserves `Etcd::endpoints` and `election::members::endpoints`. It converts the daemon's `LeaseStore` to the
//! released [`Store`], which [`leases`] presents as an API server.

#![expect(deprecated, reason = "this module implements the deprecated exports")]

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use k8s_openapi::api::coordination::v1::Lease;
use serde_json::{Value, json};
use tower::BoxError;

use super::leases::{self, Change, Store};
use super::{Etcd, Vips};
use crate::base::publish;
use crate::base::vip::ObjectName;
use crate::compat::channel;
use crate::integrations::kube::{
    CallError, Endpoint, Endpoints, Rejection, Selector, WATCH_IDLE_TIMEOUT, WatchScope, WatchUpdate,
};
use crate::ownership::election::store::etcd::EtcdStore;
use crate::ownership::election::store::{LeaseStore, SharedStore};
use crate::settings::EtcdConfig;

impl Etcd {
    /// Wraps each etcd endpoint in a Kubernetes client that never connects to one of `vips`.
    ///
    /// # Errors
    /// If a certificate file is unusable. The text completes "failed to ".
    #[doc(hidden)]
    #[deprecated(note = "set `Config::register` instead; elections use the lease store directly")]
    pub fn endpoints(&self, vips: &Vips) -> Result<Endpoints, String> {
        let vips = channel::import(vips.clone(), Clone::clone);
        let mut endpoints = Vec::new();
        for url in &self.urls {
            let Self { authority, certificate, .. } = self.clone();
            let config = EtcdConfig { endpoints: vec![url.clone()], authority, certificate };
            let store = EtcdStore::new(&config, None, &vips)?;
            endpoints.push(endpoint(url, store, WATCH_IDLE_TIMEOUT));
        }
        Ok(Endpoints::fixed(endpoints))
    }
}

/// Presents `store` as the API server `name`. `timeout` applies to each request.
pub(in crate::compat) fn endpoint(name: &str, store: impl LeaseStore + 'static, timeout: Duration) -> Endpoint {
    leases::endpoint(name.to_owned(), Adapter { store: Arc::new(store), timeout })
}

/// The released [`Store`] on top of the daemon's, with Leases as JSON.
#[derive(Clone)]
struct Adapter {
    store: SharedStore,
    timeout: Duration,
}

impl Adapter {
    /// Lists and watches the namespace that the key prefix `NAMESPACE/` names.
    fn list_and_watch(&self, prefix: &str) -> BoxStream<'static, WatchUpdate<Lease>> {
        let scope = WatchScope { namespace: prefix.trim_end_matches('/').to_owned(), select: Selector::All };
        self.store.session("lease watch").watch(scope, self.timeout, publish::constant(WATCH_IDLE_TIMEOUT))
    }
}

impl Store for Adapter {
    async fn ready(&self) -> Result<(), BoxError> {
        // Any read shows that the store answers, even one that finds nothing.
        self.get(String::new()).await.map(drop)
    }

    async fn get(&self, key: String) -> Result<Option<Value>, BoxError> {
        let (namespace, name) = key.split_once('/').unwrap_or_default();
        let lease = self.store.session("lease").get(ObjectName::new(namespace, name), self.timeout).await?;
        Ok(lease.map(|lease| json!(lease)))
    }

    async fn list(&self, prefix: String) -> Result<(String, Vec<Value>), BoxError> {
        // The daemon's store has no list of its own, but each watch starts with one.
        let mut updates = self.list_and_watch(&prefix);
        let first_update = tokio::time::timeout(self.timeout, updates.next()).await?;
        match first_update {
            Some(WatchUpdate::All { version, items }) => {
                Ok((version, items.iter().map(|lease| json!(lease)).collect()))
            }
            Some(WatchUpdate::New(_) | WatchUpdate::Changed(_) | WatchUpdate::Gone(_)) | None => {
                Err("the watch did not start with a list".into())
            }
        }
    }

    async fn write(&self, key: String, mut lease: Value) -> Result<Option<Value>, BoxError> {
        // The daemon's store takes the namespace from the Lease, where a client may have omitted it.
        let namespace = key.split('/').next().unwrap_or_default();
        leases::set(&mut lease, "namespace", namespace);
        let lease = serde_json::from_value(lease)?;
        match self.store.session("lease").put(lease, self.timeout).await {
            Err(CallError::Answer(Rejection::Conflict | Rejection::AlreadyExists)) => Ok(None),
            result => Ok(Some(json!(result?))),
        }
    }

    /// The start version is ignored. The store's watch begins with a list, which is replayed as changes.
    async fn watch(&self, prefix: String, _: u64) -> Result<BoxStream<'static, Result<Change, BoxError>>, BoxError> {
        let changes = self.list_and_watch(&prefix).map(|update| match update {
            WatchUpdate::All { items, .. } => items.iter().map(|lease| Change::Is(json!(lease))).collect(),
            WatchUpdate::New(lease) | WatchUpdate::Changed(lease) => vec![Change::Is(json!(lease))],
            WatchUpdate::Gone(lease) => vec![Change::Gone(json!(lease))],
        });
        Ok(changes.flat_map(stream::iter).map(Ok).boxed())
    }
}

#[cfg(test)]
mod tests {
    use kube::api::{Api, ListParams, PostParams};

    use super::*;
    use crate::ownership::election::store::members::MemberStore;
    use crate::ownership::paxos::Member;
    use crate::settings::{MemberConfig, MembersConfig};

    #[tokio::test]
    async fn the_exported_client_still_reaches_the_member_store() {
        let own = MemberConfig { id: "n1".to_owned(), host: "127.0.0.1".to_owned(), port: 0 };
        let config = MembersConfig { own, others: Vec::new(), leads: true, key_file: None };
        let is_clean = true;
        let (member, run) = Member::create(config, None, WATCH_IDLE_TIMEOUT, is_clean).unwrap();
        tokio::spawn(run);
        let endpoint = endpoint("members", MemberStore::new(member), WATCH_IDLE_TIMEOUT);
        assert!(endpoint.is_ready(WATCH_IDLE_TIMEOUT).await);
        let api = Api::<Lease>::namespaced(endpoint.client, "ns");
        let params = PostParams::default();
        let new = serde_json::from_value(json!({"metadata": {"name": "vip"}})).unwrap();
        let created = api.create(&params, &new).await.unwrap();
        let replaced = api.replace("vip", &params, &created).await.unwrap();
        let stale_write = api.replace("vip", &params, &created).await.map_err(CallError::from);
        assert_eq!(stale_write, Err(CallError::Answer(Rejection::Conflict)));
        assert_eq!(api.list(&ListParams::default()).await.unwrap().items, [replaced]);
    }
}
