//! List-and-watch of Kubernetes objects, with API server failover and backoff.
//!
//! kube-runtime's watcher is bound to one client and has a fixed idle timeout. Leader election needs a watch that moves
//! to another API server, and relists, as soon as one lease duration passes without an event.

mod fallback;
mod list;
mod restore;
mod scope;

use std::convert::identity;
use std::fmt::Debug;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt};
use k8s_openapi::serde::de::DeserializeOwned;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};
use kube::Client;
use kube::api::{Api, ListParams, Resource, WatchEvent, WatchParams};
use tokio::sync::broadcast;

use super::fault::{CallError, Rejection};
use super::route::Route;
use super::staleness::Failover;
use crate::base::clock::{now, sleep_until};
use crate::base::publish;
use crate::base::time::Instant;
pub(crate) use fallback::{Fallback, Source, Updates};
use list::RequestPolicy;
pub(super) use list::is_denial;
pub(crate) use list::{ListError, list_all};
use restore::{Cache, revision, went_back};
pub use scope::{Selector, WatchScope, WatchUpdate};

/// Server-side timeout of a watch.
const WATCH_TIMEOUT_SECONDS: u32 = 290;
/// A watch that ends sooner is not resumed. Its server has stopped, possibly for an etcd restore, and a server accepts
/// a `resourceVersion` that is ahead of etcd and then stays silent.
const RESUMABLE_AFTER: Duration = Duration::from_secs(WATCH_TIMEOUT_SECONDS as u64 - 10);
/// Default idle timeout of a watch. The API server sends a bookmark every minute.
pub const WATCH_IDLE_TIMEOUT: Duration = Duration::from_secs(90);
/// The first retry delay.
const MIN_BACKOFF: Duration = Duration::from_millis(250);
/// The longest delay after a denial, which only an administrator can fix.
const MAX_DENIED_BACKOFF: Duration = Duration::from_secs(16);
/// Retries at [`MIN_BACKOFF`] before the delay grows: each one goes to another API server.
const FAILOVER_RETRIES: u32 = 3;
/// A watch that lasts this long resets the backoff.
const STABLE_AFTER: Duration = Duration::from_secs(1);
/// The shortest interval between lists while the watch cache is ahead of etcd.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval is at least this many times the duration of a list, which limits the load in a large cluster.
const POLL_FACTOR: u32 = 4;
/// A name that no object has, for a list that returns only its `resourceVersion`.
const NO_OBJECT: &str = "-";

/// Lists and then watches the objects in a [`WatchScope`].
#[derive(Debug)]
pub struct Watcher<K> {
    route: Route,
    scope: WatchScope,
    /// The name of the resource, for the log.
    plural: String,
    api: fn(Client, &str) -> Api<K>,
    policy: RequestPolicy,
    stage: Stage<K>,
    /// Failures since the last stable watch.
    failures: u32,
    /// Earliest time of the next list. It is not part of `stage`, so that cancelling a wait does not skip the backoff.
    retry_at: Option<Instant>,
    /// What stops working if the list is denied, for the log. `None` if the caller reports denials.
    impact: Option<&'static str>,
    /// The last error that was logged.
    logged: Option<ListError>,
    /// The `resourceVersion` of the last list or event.
    revision: Option<u64>,
    restores: publish::Receiver<()>,
    cache: Cache,
}

enum Stage<K> {
    List,
    Open { from: String },
    Watching(Watch<K>),
}

struct Watch<K> {
    events: BoxStream<'static, kube::Result<WatchEvent<K>>>,
    /// The `resourceVersion` to resume from.
    version: String,
    opened: Instant,
    /// The name of the endpoint that serves the watch.
    server: Option<String>,
    failovers: broadcast::Receiver<Failover>,
}

/// Waits until another request finds `server` unavailable.
async fn failover_from(server: Option<&str>, failovers: &mut broadcast::Receiver<Failover>) -> Failover {
    loop {
        match failovers.recv().await {
            Ok(failover) if Some(failover.from.as_str()) == server => return failover,
            Ok(_) | Err(broadcast::error::RecvError::Lagged(_)) => {}
            Err(broadcast::error::RecvError::Closed) => std::future::pending().await,
        }
    }
}

impl<K> Debug for Stage<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::List => "List",
            Self::Open { .. } => "Open",
            Self::Watching(_) => "Watching",
        })
    }
}

impl<K> Watcher<K> {
    /// Watches the resource that `api` returns for a namespace.
    pub(crate) fn with_api(
        route: Route,
        scope: WatchScope,
        timeout: Duration,
        plural: String,
        api: fn(Client, &str) -> Api<K>,
    ) -> Self {
        Self {
            restores: route.staleness().restores(),
            revision: None,
            cache: Cache::Trusted,
            route,
            scope,
            plural,
            api,
            policy: RequestPolicy { timeout, allows_slow: false },
            stage: Stage::List,
            failures: 0,
            retry_at: None,
            impact: Some("retrying"),
            logged: None,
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
    /// replaced by a list from another server. Cancelling the wait loses no change, but the next call may relist.
    pub async fn next(&mut self, idle_timeout: Duration) -> WatchUpdate<K> {
        loop {
            if let Ok(update) = self.try_next(idle_timeout, identity).await {
                return update;
            }
        }
    }

    /// Converts the watch into a stream for a consumer that has no deadline: slow lists are awaited, and failed lists
    /// are yielded before they are retried. A denied list is logged with `impact`, if given.
    pub(crate) fn into_updates(self, impact: Option<&'static str>) -> Updates<WatchUpdate<K>> {
        self.into_converted(impact, identity)
    }

    /// Like [`Self::into_updates`], but applies `convert` to each object as its page or event arrives. A large list
    /// then needs only as much memory as the consumer's model.
    pub(crate) fn into_converted<T: Send + 'static>(
        mut self,
        impact: Option<&'static str>,
        convert: impl Fn(K) -> T + Send + Sync + 'static,
    ) -> Updates<WatchUpdate<T>> {
        self.policy.allows_slow = true;
        self.impact = impact;
        let updates = futures::stream::unfold((self, convert), |(mut watcher, convert)| async move {
            let update = watcher.try_next(WATCH_IDLE_TIMEOUT, &convert).await;
            Some((update, (watcher, convert)))
        });
        updates.boxed()
    }

    async fn try_next<T>(
        &mut self,
        idle_timeout: Duration,
        convert: impl Fn(K) -> T,
    ) -> Result<WatchUpdate<T>, ListError> {
        loop {
            // A step that fails or is cancelled leaves `List` in place, so the watcher recovers by relisting.
            match std::mem::replace(&mut self.stage, Stage::List) {
                Stage::List => return self.list(convert).await,
                Stage::Open { from } => self.open(from).await,
                Stage::Watching(watch) => {
                    if let Some(update) = self.receive(watch, idle_timeout).await {
                        return Ok(update.map(convert));
                    }
                }
            }
        }
    }

    async fn list<T>(&mut self, convert: impl Fn(K) -> T) -> Result<WatchUpdate<T>, ListError> {
        if let Some(retry_at) = self.retry_at {
            sleep_until(retry_at).await;
            self.retry_at = None;
        }

        let result = self.fetch(convert).await;
        if let Err(error) = &result {
            let impact = if matches!(error, ListError::Denied(_)) { self.impact } else { Some("retrying") };
            let should_log = self.record_failure(error);
            if should_log && let Some(impact) = impact {
                let kind = &self.plural;
                let namespace = &self.scope.namespace;
                tracing::warn!(kind, namespace, reason = %error, event = "list_denied", "cannot list {kind}; {impact}");
            }
        }
        result
    }

    /// Lists the objects, and decides whether a watch follows.
    async fn fetch<T>(&mut self, convert: impl Fn(K) -> T) -> Result<WatchUpdate<T>, ListError> {
        if self.restores.has_changed().unwrap_or(false) {
            self.restores.get_and_update();
            self.cache.mark_suspect();
        }

        // The cache is read before the list, so that a write between the two cannot make it seem ahead of etcd.
        let cached = match self.cache {
            Cache::Trusted => None,
            Cache::Suspect | Cache::Ahead => self.cache_revision().await?,
        };
        let (field_selector, label_selector) = self.scope.select.selectors();
        let params = ListParams { field_selector, label_selector, ..ListParams::default() };
        let api = self.api;
        let namespace = &self.scope.namespace;
        let started = now();
        let (version, items) =
            self.policy.list(&mut self.route, params, |client| api(client, namespace), convert).await?;

        let listed = revision(&version);
        // A list that is older than an earlier result reveals an etcd restore.
        if self.cache == Cache::Trusted && went_back(self.revision, listed) {
            self.route.report_restore();
        }
        self.revision = listed;

        // A watch from a cache that is ahead of etcd would miss changes; see `restore`.
        if went_back(cached, listed) {
            self.schedule_poll(now() - started);
        } else {
            self.cache = Cache::Trusted;
            self.stage = Stage::Open { from: version.clone() };
        }
        Ok(WatchUpdate::All { version, items })
    }

    /// The `resourceVersion` of the server's watch cache.
    async fn cache_revision(&mut self) -> Result<Option<u64>, ListError> {
        let name = match &self.scope.select {
            // The account may be restricted to this name.
            Selector::Named(name) => name.as_str(),
            Selector::Labels(_) | Selector::All => NO_OBJECT,
        };
        let params = ListParams::default().fields(&format!("metadata.name={name}")).match_any();
        let api = self.api;
        let namespace = &self.scope.namespace;
        let list = self.policy.send(&mut self.route, |client| {
            let api = api(client, namespace);
            let params = params.clone();
            async move { api.list(&params).await }.boxed()
        });
        Ok(list.await?.metadata.resource_version.as_deref().and_then(revision))
    }

    /// Schedules another list in place of a watch.
    fn schedule_poll(&mut self, list_duration: Duration) {
        if self.cache != Cache::Ahead {
            let kind = &self.plural;
            let namespace = &self.scope.namespace;
            tracing::warn!(
                kind,
                namespace,
                event = "watch_cache_stale",
                "the API server's watch cache is ahead of etcd; polling {kind} instead. Restart the API servers after \
                 an etcd restore"
            );
        }
        self.cache = Cache::Ahead;
        self.retry_at = Some(now() + (list_duration * POLL_FACTOR).clamp(POLL_INTERVAL, WATCH_IDLE_TIMEOUT));
    }

    async fn open(&mut self, from: String) {
        let (field_selector, label_selector) = self.scope.select.selectors();
        let timeout = Some(WATCH_TIMEOUT_SECONDS);
        let params = WatchParams { bookmarks: true, field_selector, label_selector, timeout, ..WatchParams::default() };
        let api = self.api;
        let namespace = &self.scope.namespace;
        let events = self.policy.send(&mut self.route, |client| {
            let api = api(client, namespace);
            let params = params.clone();
            let from = from.clone();
            async move { api.watch(&params, &from).await.map(StreamExt::boxed) }.boxed()
        });

        match events.await {
            Ok(events) => {
                self.logged = None;
                let server = self.route.server();
                let failovers = self.route.staleness().failovers();
                self.stage = Stage::Watching(Watch { events, version: from, opened: now(), server, failovers });
            }
            Err(error) => {
                let should_log = self.record_failure(&error);
                if should_log {
                    let kind = &self.plural;
                    let namespace = &self.scope.namespace;
                    tracing::warn!(
                        kind,
                        namespace,
                        reason = %error,
                        event = "watch_denied",
                        "cannot watch {kind}; polling instead"
                    );
                }
            }
        }
    }

    /// Waits for one event and sets the next state.
    async fn receive(&mut self, mut watch: Watch<K>, idle_timeout: Duration) -> Option<WatchUpdate<K>> {
        let received = tokio::select! {
            biased;
            Ok(()) = self.restores.changed() => {
                self.cache.mark_suspect();
                return None;
            }
            failover = failover_from(watch.server.as_deref(), &mut watch.failovers) => {
                self.route.fail_over(failover);
                return None;
            }
            received = tokio::time::timeout(idle_timeout, watch.events.next()) => received,
        };
        let is_stable = now() >= watch.opened + STABLE_AFTER;
        if is_stable {
            self.failures = 0;
        }

        let Ok(received) = received else {
            self.route.leave_stale(&format!("no watch event for {idle_timeout:?}"));
            return None;
        };
        match received {
            Some(Ok(event)) => return self.apply(watch, event),
            Some(Err(error)) => {
                self.route.leave(&format!("watch failed: {error}"));
                self.back_off(self.max_backoff());
            }
            None if now() >= watch.opened + RESUMABLE_AFTER => self.stage = Stage::Open { from: watch.version },
            None => self.back_off(self.max_backoff()),
        }
        None
    }

    /// Advances the watch past `event`, or ends it if the event is an error. A bookmark yields no update.
    fn apply(&mut self, watch: Watch<K>, event: WatchEvent<K>) -> Option<WatchUpdate<K>> {
        let version = |object: &K| object.meta().resource_version.clone().unwrap_or_default();
        let (version, update) = match event {
            WatchEvent::Added(object) => (version(&object), Some(WatchUpdate::New(object))),
            WatchEvent::Modified(object) => (version(&object), Some(WatchUpdate::Changed(object))),
            WatchEvent::Deleted(object) => (version(&object), Some(WatchUpdate::Gone(object))),
            WatchEvent::Bookmark(bookmark) => (bookmark.metadata.resource_version, None),
            WatchEvent::Error(status) => {
                tracing::debug!(reason = %status.message, event = "watch_failed", "watch ended with an error");
                self.back_off(self.max_backoff());
                // An error inside the stream carries its Retry-After in the Status, not in a header.
                let seconds = status.details.map_or(0, |details| details.retry_after_seconds);
                let requested = Duration::from_secs(seconds.into()).min(WATCH_IDLE_TIMEOUT);
                self.retry_at = self.retry_at.map(|retry_at| retry_at + requested);
                return None;
            }
        };
        self.revision = revision(&version);
        self.stage = Stage::Watching(Watch { version, ..watch });
        update
    }

    /// Schedules the retry, and returns whether the error still has to be logged. The route logs endpoint failures.
    fn record_failure(&mut self, error: &ListError) -> bool {
        let is_permanent = match error {
            ListError::Denied(_) => true,
            // A new list fixes an expired version. Any other rejection would recur.
            ListError::Transient(CallError::Answer(refusal)) => *refusal != Rejection::Expired,
            ListError::Transient(CallError::Failed(_) | CallError::Denied(_)) => false,
        };
        if matches!(error, ListError::Transient(error) if error.is_server_down()) {
            // Keep the delay short, so that the watch returns with the server.
            self.failures = self.failures.min(FAILOVER_RETRIES);
        }
        self.back_off(if is_permanent { MAX_DENIED_BACKOFF } else { self.max_backoff() });

        if !is_permanent || self.logged.as_ref() == Some(error) {
            return false;
        }
        self.logged = Some(error.clone());
        true
    }

    /// Scales with the request timeout, so that a Lease watch recovers from an outage within its renew deadline.
    fn max_backoff(&self) -> Duration {
        (self.policy.timeout / 2).max(MIN_BACKOFF)
    }

    fn back_off(&mut self, max: Duration) {
        self.failures = self.failures.saturating_add(1);
        self.retry_at = Some(now() + backoff(self.failures, max));
    }
}

fn plural<K: Resource<DynamicType: Default>>() -> String {
    K::plural(&K::DynamicType::default()).into_owned()
}

/// The jittered delay after this many consecutive failures.
fn backoff(failures: u32, max: Duration) -> Duration {
    let factor = 2_u32.saturating_pow(failures.saturating_sub(FAILOVER_RETRIES));
    (MIN_BACKOFF * factor).min(max).mul_f64(rand::random_range(0.5..=1.0))
}

#[cfg(test)]
mod tests;
