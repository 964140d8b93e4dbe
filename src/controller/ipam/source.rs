//! Follows the declared pools, whichever objects declare them.

use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::api::core::v1::ConfigMap;

use super::pool::Pool;
use super::pools::Pools;
use crate::base::publish::{Closed, Receiver, Sender};
use crate::controller::model::Model;
use crate::integrations::kube::follow::ListError;
use crate::integrations::kube::{Endpoints, Selector, WatchScope, Watcher};
use crate::settings::PoolName;

/// Time after which an unresponsive API server is given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(10);

/// A subscription to the pools.
#[derive(Clone, Debug)]
pub(crate) enum PoolSource {
    ConfigMap(Receiver<Pool>),
    /// The value is `None` until the objects have been listed.
    Objects(Receiver<Option<Model>>),
}

impl PoolSource {
    /// The current pools, which count as seen. `None` if they are not known yet.
    pub(crate) fn get_and_update(&mut self) -> Option<Pools> {
        match self {
            Self::ConfigMap(pool) => Some(Pools::ConfigMap(pool.get_and_update())),
            Self::Objects(model) => Option::clone(&model.get_and_update()).map(Arc::new).map(Pools::Objects),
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

/// Watches the pool ConfigMap. A missing ConfigMap is an empty pool.
pub(crate) async fn watch_pool(name: PoolName, api: Endpoints, pool: Sender<Pool>) {
    let scope = WatchScope { namespace: name.namespace, select: Selector::Named(name.name) };
    let maps = Watcher::<ConfigMap>::new(api.route("pool"), scope, REQUEST_TIMEOUT);
    let mut updates = maps.into_updates(Some("the address pool cannot be read"));
    while let Some(update) = updates.next().await {
        // Notify even if nothing changed: reconciliation waits for the first result.
        match update {
            Ok(update) => {
                let data = update.only().and_then(|map| map.data).unwrap_or_default();
                let current = Pool::new(data);
                let logged = pool.get().warnings();
                for warning in current.warnings().iter().filter(|warning| !logged.contains(warning)) {
                    tracing::warn!(event = "service_warning", "{warning}");
                }
                pool.send(current);
            }
            // Without the permission, reconciliation continues with the last known pool.
            Err(ListError::Denied(_)) => pool.send(Pool::clone(&pool.get())),
            Err(ListError::Transient(_)) => {}
        }
    }
}
