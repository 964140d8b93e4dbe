//! List-and-watch of Kubernetes objects, with API server failover and backoff.
//!
//! kube-runtime's watcher is bound to one client and has a fixed idle timeout. Leader election needs a watch that moves
//! to another API server as soon as one lease duration passes without an event.
//!
//! ```text
//! List ──► Open ──► Watching ──► Open, if the watch has reached its server-side timeout
//!           ▲          │
//!           └─ Resume ◄┘ a broken or idle watch, or a failover
//! ```
//!
//! An expired version, an etcd restore and any step that fails lead back to `List`.
//! After an etcd restore, `List` alternates with `Trial` until the server's watches can be trusted.

mod fallback;
mod list;
mod relist;
mod request;
mod restore;
mod resume;
mod retries;
mod scope;
mod stream;
mod trial;

use std::convert::identity;
use std::fmt::Debug;
use std::time::Duration;

use futures::StreamExt as _;
use k8s_openapi::serde::de::DeserializeOwned;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};
use kube::Client;
use kube::api::{Api, Resource};

use super::route::Route;
use restore::{Cache, Replay};
use retries::Retries;
use stream::Watch;
use vipcast_runtime::publish;

pub use fallback::{Fallback, Source, Updates};
pub(super) use list::is_denial;
pub use list::{ListError, list_all};
pub use scope::{Selector, WatchScope, WatchUpdate};

/// Default idle timeout of a watch. The API server sends a bookmark every minute.
pub const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(90);

/// What the log says about the impact of a failed list, unless the caller has something more specific.
const RETRYING: &str = "retrying";

/// Lists and then watches the objects in a [`WatchScope`].
#[derive(Debug)]
pub struct Watcher<K> {
    route: Route,
    scope: WatchScope,
    /// The name of the resource, for the log.
    plural: String,
    /// Returns the API of the resource for a server's client and a namespace.
    api: fn(Client, &str) -> Api<K>,
    /// How long a request waits for a server that is down.
    timeout: Duration,
    stage: Stage<K>,
    /// Cleared from a resumption until the watch proves to work, so that lists replace watches that never do.
    may_resume: bool,
    /// Delays the next list after a failure.
    retries: Retries,
    /// What stops working if the list is denied, for the log. `None` if the caller reports denials.
    impact: Option<&'static str>,
    /// The `resourceVersion` of the last list or event.
    revision: Option<u64>,
    /// Changes when any request reveals that etcd has been restored from a snapshot.
    restores: publish::Receiver<()>,
    /// Whether the server's watch cache is consistent with etcd. A watch is opened only if it is.
    cache: Cache,
    /// The result of the trial watch, until the next list is compared with it.
    replay: Option<Replay>,
}

/// The next step of a [`Watcher`].
enum Stage<K> {
    /// List all objects.
    List,
    /// Test a watch that starts at this `resourceVersion`.
    Trial { from: String },
    /// Check that etcd has not gone back behind this `resourceVersion`.
    Resume { from: String },
    /// Open a watch that starts at this `resourceVersion`.
    Open { from: String },
    /// Receive the next event of an open watch.
    Watching(Watch<K>),
}

impl<K> Debug for Stage<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::List => "List",
            Self::Trial { .. } => "Trial",
            Self::Resume { .. } => "Resume",
            Self::Open { .. } => "Open",
            Self::Watching(_) => "Watching",
        })
    }
}

impl<K> Watcher<K> {
    /// Watches the resource that `api` returns for a namespace.
    pub fn with_api(
        route: Route,
        scope: WatchScope,
        timeout: Duration,
        plural: String,
        api: fn(Client, &str) -> Api<K>,
    ) -> Self {
        Self {
            restores: route.staleness().restores(),
            retries: Retries::new(timeout, route.table()),
            revision: None,
            cache: Cache::Trusted,
            replay: None,
            route,
            scope,
            plural,
            api,
            timeout,
            may_resume: true,
            stage: Stage::List,
            impact: Some(RETRYING),
        }
    }
}

impl<K> Watcher<K>
where
    K: Resource<Scope = NamespaceResourceScope>,
    K::DynamicType: Default,
{
    /// Watches a namespaced resource. `limit` is the timeout of each request.
    #[must_use]
    pub fn new(route: Route, scope: WatchScope, limit: Duration) -> Self {
        // The empty namespace stands for all of them.
        let api = if scope.namespace.is_empty() { |client, _: &str| Api::all(client) } else { Api::namespaced };
        Self::with_api(route, scope, limit, plural::<K>(), api)
    }
}

impl<K> Watcher<K>
where
    K: Resource<Scope = ClusterResourceScope>,
    K::DynamicType: Default,
{
    /// Watches a cluster-scoped resource. `limit` is the timeout of each request.
    #[must_use]
    pub fn of_cluster(route: Route, select: Selector, limit: Duration) -> Self {
        let scope = WatchScope { namespace: String::new(), select };
        Self::with_api(route, scope, limit, plural::<K>(), |client, _| Api::all(client))
    }
}

impl<K> Watcher<K>
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
    K::DynamicType: Default,
{
    /// Waits for the next list result or event, retrying on failure. A watch that is idle for `idle_timeout` is
    /// moved to another server. Cancelling the wait loses no change, but the next call may relist.
    pub async fn next(&mut self, idle_timeout: Duration) -> WatchUpdate<K> {
        loop {
            // A failed list has been logged, and the next one waits for the backoff.
            if let Ok(update) = self.try_next(idle_timeout, identity).await {
                return update;
            }
        }
    }

    /// Converts the watch into a stream that also yields failed lists, before they are retried. A denied list is
    /// logged with `impact`, if given.
    pub fn into_updates(self, impact: Option<&'static str>) -> Updates<WatchUpdate<K>> {
        self.into_converted(impact, identity)
    }

    /// Like [`Self::into_updates`], but applies `convert` to each object as its page or event arrives. A large list
    /// then needs only as much memory as the consumer's model.
    pub fn into_converted<T: Send + 'static>(
        mut self,
        impact: Option<&'static str>,
        convert: impl Fn(K) -> T + Send + Sync + 'static,
    ) -> Updates<WatchUpdate<T>> {
        self.impact = impact;
        let updates = futures::stream::unfold((self, convert), |(mut watcher, convert)| async move {
            let update = watcher.try_next(WATCH_IDLE_TIMEOUT, &convert).await;
            Some((update, (watcher, convert)))
        });
        updates.boxed()
    }

    /// Runs steps until one yields an update or a list fails.
    async fn try_next<T>(
        &mut self,
        idle_timeout: Duration,
        convert: impl Fn(K) -> T,
    ) -> Result<WatchUpdate<T>, ListError> {
        loop {
            // A step that fails or is cancelled leaves `List` in place, so the watcher recovers by relisting.
            match std::mem::replace(&mut self.stage, Stage::List) {
                Stage::List => return self.list(convert).await,
                Stage::Trial { from } => self.run_trial(&from).await,
                Stage::Resume { from } => self.resume(from).await,
                Stage::Open { from } => self.open(from).await,
                Stage::Watching(watch) => {
                    if let Some(update) = self.receive(watch, idle_timeout).await {
                        return Ok(update.map(convert));
                    }
                }
            }
        }
    }
}

fn plural<K: Resource<DynamicType: Default>>() -> String {
    K::plural(&K::DynamicType::default()).into_owned()
}

#[cfg(test)]
mod tests;
