//! Stores Leases in the Kubernetes API (`coordination.k8s.io/v1`).

use std::time::Duration;

use futures::stream::{self, BoxStream};
use futures::{FutureExt as _, StreamExt as _, TryFutureExt as _};
use k8s_openapi::api::coordination::v1::Lease;
use kube::Client;
use kube::api::{Api, PostParams};

use super::{Call, DEFAULT_PURPOSE, LeaseStore, RENEWALS, name_of};
use vipcast_base::call::{CallError, Rejection};
use vipcast_base::vip::ObjectName;
use vipcast_integrations::kube::policy::Class;
use vipcast_integrations::kube::{Endpoints, Route, WatchScope, WatchUpdate, Watcher};
use vipcast_runtime::publish;

/// A [`LeaseStore`] on the Kubernetes API.
#[derive(Debug)]
pub struct KubernetesStore {
    /// All API servers, from which each new session gets its route.
    endpoints: Endpoints,
    /// Chooses the API server for this session's requests.
    route: Route,
    /// The Lease that this session last read or wrote.
    last_seen: Option<SeenVersion>,
}

/// The `resourceVersion` that a Lease had in a response.
#[derive(Debug)]
struct SeenVersion {
    lease: ObjectName,
    version: u64,
}

impl KubernetesStore {
    pub fn new(endpoints: Endpoints) -> Self {
        Self { route: endpoints.route_in_class(DEFAULT_PURPOSE, Class::Lease), endpoints, last_seen: None }
    }

    /// A session for Leases that no failover waits for.
    pub fn background_session(endpoints: Endpoints, purpose: &'static str) -> Box<dyn LeaseStore> {
        Box::new(Self { route: endpoints.background_route(purpose), endpoints, last_seen: None })
    }

    /// Detects an etcd restore, which leaves watches silent. Reads and writes are linearizable, so nothing else lowers
    /// the version of a Lease.
    fn detect_restore(&mut self, lease: &Lease) {
        let Some(version) = &lease.metadata.resource_version else { return };
        let Ok(version) = version.parse::<u64>() else { return };
        let name = name_of(lease);
        let has_gone_back = self.last_seen.as_ref().is_some_and(|last| last.lease == name && version < last.version);
        if has_gone_back {
            self.route.report_restore();
        }
        self.last_seen = Some(SeenVersion { lease: name, version });
    }
}

impl LeaseStore for KubernetesStore {
    fn session(&self, purpose: &'static str) -> Box<dyn LeaseStore> {
        let route = self.endpoints.route_in_class(purpose, Class::Lease);
        // Renewals cannot wait out a long `Retry-After`, because the leader would have to withdraw the VIP.
        let route = if purpose == RENEWALS { route.for_lease_renewal() } else { route };
        Box::new(Self { endpoints: self.endpoints.clone(), route, last_seen: None })
    }

    fn get(&mut self, name: ObjectName, timeout: Duration) -> Call<'_, Option<Lease>> {
        Box::pin(async move {
            match self.route.call(timeout, |client| read(client, name.clone())).await {
                Err(CallError::Rejected(Rejection::NotFound(_))) => Ok(None),
                Err(error) => Err(error),
                Ok(lease) => {
                    self.detect_restore(&lease);
                    Ok(Some(lease))
                }
            }
        })
    }

    fn put(&mut self, lease: Lease, timeout: Duration) -> Call<'_, Lease> {
        Box::pin(async move {
            let request = |client| write(client, lease.clone(), PostParams::default());
            let read_back = |client| read(client, name_of(&lease)).map_ok(drop).boxed();
            let stored = self.route.write(timeout, request, &read_back).await?;
            self.detect_restore(&stored);
            Ok(stored)
        })
    }

    fn watch(
        self: Box<Self>,
        scope: WatchScope,
        timeout: Duration,
        idle: publish::Receiver<Duration>,
    ) -> BoxStream<'static, WatchUpdate<Lease>> {
        stream::unfold(Watcher::<Lease>::new(self.route, scope, timeout), move |mut watcher| {
            let idle = *idle.get();
            async move {
                let update = watcher.next(idle).await;
                Some((update, watcher))
            }
        })
        .boxed()
    }

    fn api_servers(&self) -> Endpoints {
        self.endpoints.clone()
    }
}

async fn read(client: Client, name: ObjectName) -> kube::Result<Lease> {
    let (namespace, name) = name.parts();
    Api::namespaced(client, namespace).get(name).await
}

/// Updates `lease`, or creates it if it has no `resourceVersion`.
pub async fn write(client: Client, lease: Lease, params: PostParams) -> kube::Result<Lease> {
    let name = name_of(&lease);
    let (namespace, name) = name.parts();
    let api = Api::<Lease>::namespaced(client, namespace);
    match lease.metadata.resource_version {
        Some(_) => api.replace(name, &params, &lease).await,
        None => api.create(&params, &lease).await,
    }
}
