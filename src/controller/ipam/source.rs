//! Follows the declared pools, whichever objects declare them.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::ConfigMap;
use tokio::sync::mpsc;

use crate::findings::POOL_MISSING;
use crate::pools::Pools;
use crate::pools::config_map::Pool;
use crate::pools::model::Model;
use crate::writer::enqueue;
use vipcast_base::findings::{Finding, Findings, Kind};
use vipcast_integrations::kube::events::{Notice, Subject};
use vipcast_integrations::kube::follow::ListError;
use vipcast_integrations::kube::{Endpoints, Selector, WatchScope, Watcher};
use vipcast_runtime::publish::{Closed, Receiver, Sender};
use vipcast_runtime::publisher::Publisher;
use vipcast_settings::PoolName;

/// Time after which an unresponsive API server is given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A subscription to the pools.
#[derive(Clone, Debug)]
pub(crate) enum PoolSource {
    ConfigMap(Receiver<Pool>),
    /// The value is `None` until the objects have been listed.
    Objects(Receiver<Option<Arc<Model>>>),
}

impl PoolSource {
    /// The current pools, which count as seen. `None` if they are not known yet.
    pub(crate) fn get_and_update(&mut self) -> Option<Pools> {
        match self {
            Self::ConfigMap(pool) => Some(Pools::ConfigMap(pool.get_and_update())),
            Self::Objects(model) => Option::clone(&model.get_and_update()).map(Pools::Objects),
        }
    }

    /// Waits for a change. Cancel safe.
    pub(crate) async fn changed(&mut self) -> Result<(), Closed> {
        match self {
            Self::ConfigMap(pool) => pool.changed().await,
            Self::Objects(model) => model.changed().await,
        }
    }
}

/// The finding that the pool ConfigMap does not exist.
pub fn not_found(PoolName { namespace, name }: &PoolName) -> Finding {
    let remedy = "create it, or correct --servicesPool; no addresses are allocated until then";
    Finding::warning(POOL_MISSING, Kind::Pool.named(format!("{namespace}/{name}")), "ConfigMap not found", remedy)
}

/// Watches the pool ConfigMap, and reports what is wrong with it. A missing ConfigMap is an empty pool.
pub(crate) async fn watch_pool(
    name: PoolName,
    api: Endpoints,
    pool: Sender<Pool>,
    mut publisher: Publisher,
    notices: mpsc::Sender<Notice>,
) {
    let scope = WatchScope { namespace: name.namespace.clone(), select: Selector::Named(name.name.clone()) };
    let maps = Watcher::<ConfigMap>::new(api.background_route("pool"), scope, REQUEST_TIMEOUT);
    let mut updates = maps.into_updates(Some("the address pool cannot be read"));
    let mut reported = Findings::new();
    while let Some(update) = updates.next().await {
        // Notify even if nothing changed: reconciliation waits for the first result.
        match update.map(|update| update.only()) {
            Ok(Some(map)) => {
                let current = Pool::new(map.data.unwrap_or_default());
                let findings = current.findings(&name);
                let uid = map.metadata.uid.unwrap_or_default();
                let subject = Subject::namespaced("v1", "ConfigMap", &name.namespace, &name.name, &uid);
                for message in findings.iter().filter(|finding| !reported.contains(*finding)).map(Finding::message) {
                    tracing::warn!(event = "service_warning", "{message}");
                    // Drop the Event if the queue is full.
                    enqueue(&notices, Notice::warning(subject.clone(), "InvalidConfiguration", message));
                }
                reported = findings.into_iter().collect();
                pool.send(current);
            }
            Ok(None) => {
                reported = [not_found(&name)].into();
                pool.send(Pool::default());
            }
            // Without the permission, reconciliation continues with the last known pool.
            Err(ListError::Denied(_)) => pool.send(Pool::clone(&pool.get())),
            Err(ListError::Transient(_)) => {}
        }
        publisher.set(reported.clone());
    }
}
