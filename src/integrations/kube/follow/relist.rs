//! The list step of a [`Watcher`].
//!
//! A list is normally followed by a watch. After an etcd restore the server's watch cache can be ahead of etcd, and
//! its watches are wrong. The watcher then repeats the list until etcd has caught up; see `restore`.

use std::fmt::Debug;
use std::time::Duration;

use futures::FutureExt as _;
use k8s_openapi::serde::de::DeserializeOwned;
use kube::api::{ListParams, Resource};

use super::list::list_pages;
use super::restore::{Cache, revision, went_back};
use super::{ListError, RETRYING, Selector, Stage, WATCH_IDLE_TIMEOUT, WatchUpdate, Watcher, request};
use vipcast_runtime::clock::now;

/// The shortest interval between lists while the watch cache is ahead of etcd.
const POLL_INTERVAL: Duration = Duration::from_secs(1);
/// The interval is at least this many times the duration of a list, which limits the load in a large cluster.
const POLL_FACTOR: u32 = 4;
/// A name that no object has, for a list that returns only its `resourceVersion`.
const NO_OBJECT: &str = "-";

impl<K> Watcher<K>
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
    K::DynamicType: Default,
{
    /// Waits for the backoff, lists the objects, and logs a failure that a retry will not fix.
    pub(super) async fn list<T>(&mut self, convert: impl Fn(K) -> T) -> Result<WatchUpdate<T>, ListError> {
        self.retries.wait().await;

        let result = self.list_once(convert).await;
        if let Err(error) = &result {
            let impact = match error {
                // A caller that reports denials itself has set no impact, which suppresses the log line.
                ListError::Denied(_) => self.impact,
                ListError::Transient(_) => Some(RETRYING),
            };
            let should_log = self.retries.record_failure(error);
            if should_log && let Some(impact) = impact {
                let kind = &self.plural;
                let namespace = &self.scope.namespace;
                tracing::warn!(kind, namespace, reason = %error, event = "list_denied", "cannot list {kind}; {impact}");
            }
        }
        result
    }

    /// Lists the objects, and decides whether a watch follows.
    async fn list_once<T>(&mut self, convert: impl Fn(K) -> T) -> Result<WatchUpdate<T>, ListError> {
        // A list that fails may move to another server, so it discards the trial too.
        let replay = self.replay.take();
        // Any request may have revealed an etcd restore since the last list, or before this watcher existed.
        if self.restores.has_changed().unwrap_or(false) || self.route.staleness().may_have_stale_cache() {
            self.restores.get_and_update();
            self.cache.mark_suspect();
        }

        // The cache is read before the list, so that a write between the two cannot make it seem ahead of etcd.
        let cache_revision = match self.cache {
            Cache::Trusted => None,
            Cache::Suspect | Cache::Ahead => self.fetch_cache_revision().await?,
        };
        let field_selector = self.scope.select.field_selector();
        let label_selector = self.scope.select.label_selector();
        let params = ListParams { field_selector, label_selector, ..ListParams::default() };
        let api = self.api;
        let operation = self.scope.select.operation();
        let namespace = &self.scope.namespace;
        let started_at = now();
        let (version, items) =
            list_pages(&mut self.route, operation, self.timeout, params, |client| api(client, namespace), convert)
                .await?;

        let list_revision = revision(&version);
        // A list that is older than an earlier result reveals an etcd restore.
        if self.cache == Cache::Trusted && went_back(self.revision, list_revision) {
            self.route.report_restore();
        }
        self.revision = list_revision;
        self.may_resume = true;

        // A watch from a cache that is ahead of etcd would miss changes; see `restore`.
        let has_newer_events = replay.is_some_and(|replay| replay.is_ahead_of(list_revision));
        if has_newer_events || went_back(cache_revision, list_revision) {
            self.route.staleness().report_stale_cache();
        }
        // Any watcher's report counts. A cache without undone changes has nothing to replay, but it misses new ones.
        if self.route.staleness().has_stale_cache() {
            self.mark_cache_ahead();
        } else if replay.is_some() {
            self.cache = Cache::Trusted;
        }

        let from = version.clone();
        if self.cache == Cache::Trusted {
            self.stage = Stage::Open { from };
        } else {
            self.stage = Stage::Trial { from };
            self.schedule_poll(now() - started_at);
        }
        Ok(WatchUpdate::Listed { version, items })
    }

    /// The `resourceVersion` of the server's watch cache.
    async fn fetch_cache_revision(&mut self) -> Result<Option<u64>, ListError> {
        let name = match &self.scope.select {
            // The account may be restricted to this name.
            Selector::Named(name) => name.as_str(),
            Selector::Labels(_) | Selector::All => NO_OBJECT,
        };
        // `match_any` lets the server answer from its cache, without reading etcd.
        let params = ListParams::default().fields(&format!("metadata.name={name}")).match_any();
        self.fetch_revision(params).await
    }

    /// The `resourceVersion` of a list with these parameters.
    pub(super) async fn fetch_revision(&mut self, params: ListParams) -> Result<Option<u64>, ListError> {
        let api = self.api;
        let operation = self.scope.select.operation();
        let namespace = &self.scope.namespace;
        let list = request::send(&mut self.route, operation, self.timeout, |client| {
            let api = api(client, namespace);
            let params = params.clone();
            async move { api.list(&params).await }.boxed()
        });
        let version = list.await?.metadata.resource_version;
        Ok(version.as_deref().and_then(revision))
    }

    /// Notes that the watch cache is stale, and logs that once.
    fn mark_cache_ahead(&mut self) {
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
    }

    /// Schedules another list in place of a watch.
    fn schedule_poll(&mut self, list_duration: Duration) {
        let interval = (list_duration * POLL_FACTOR).clamp(POLL_INTERVAL, WATCH_IDLE_TIMEOUT);
        self.retries.schedule_after(interval);
    }
}
