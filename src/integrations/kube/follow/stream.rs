//! The watch steps of a [`Watcher`]: opening the request, and receiving its events.

use std::fmt::Debug;
use std::time::Duration;

use futures::stream::BoxStream;
use futures::{FutureExt as _, StreamExt};
use http::StatusCode;
use k8s_openapi::serde::de::DeserializeOwned;
use kube::api::{Resource, WatchEvent, WatchParams};
use kube::core::Status;

use super::restore::revision;
use super::{Stage, WATCH_IDLE_TIMEOUT, WatchUpdate, Watcher, request};
use vipcast_base::time::Instant;
use vipcast_runtime::clock::now;

/// Server-side timeout of a watch.
const WATCH_TIMEOUT_SECONDS: u32 = 290;
/// How much earlier than that a watch may end and still count as having timed out.
const TIMEOUT_TOLERANCE_SECONDS: u64 = 10;
/// The server of a watch that ends sooner may have stopped for an etcd restore; see `resume`.
const TIMED_OUT_AFTER: Duration = Duration::from_secs(WATCH_TIMEOUT_SECONDS as u64 - TIMEOUT_TOLERANCE_SECONDS);
/// A watch that lasts this long resets the backoff.
pub(super) const STABLE_AFTER: Duration = Duration::from_secs(1);

/// The response to a watch request.
pub(super) type Events<K> = BoxStream<'static, kube::Result<WatchEvent<K>>>;

/// An open watch request.
pub(super) struct Watch<K> {
    events: Events<K>,
    /// The `resourceVersion` to resume from.
    version: String,
    opened_at: Instant,
}

impl<K> Watcher<K>
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
    K::DynamicType: Default,
{
    /// Opens a watch. If that fails, the next step is another list.
    pub(super) async fn open(&mut self, from: String) {
        let Some(events) = self.request_watch(&from, WATCH_TIMEOUT_SECONDS).await else { return };
        self.stage = Stage::Watching(Watch { events, version: from, opened_at: now() });
    }

    /// Requests a watch that the server ends after `seconds`. A failure is logged, and delays the next list.
    pub(super) async fn request_watch(&mut self, from: &str, seconds: u32) -> Option<Events<K>> {
        let field_selector = self.scope.select.field_selector();
        let label_selector = self.scope.select.label_selector();
        let timeout = Some(seconds);
        let params = WatchParams { bookmarks: true, field_selector, label_selector, timeout, ..WatchParams::default() };
        let api = self.api;
        let operation = self.scope.select.operation();
        let namespace = &self.scope.namespace;
        let events = request::send(&mut self.route, operation, self.timeout, |client| {
            let api = api(client, namespace);
            let params = params.clone();
            let from = from.to_owned();
            async move { api.watch(&params, &from).await.map(StreamExt::boxed) }.boxed()
        });

        match events.await {
            Ok(events) => {
                self.retries.record_watch_opened();
                Some(events)
            }
            Err(error) => {
                let should_log = self.retries.record_failure(&error);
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
                None
            }
        }
    }

    /// Waits for one event and sets the next stage. Returning without setting it causes another list.
    pub(super) async fn receive(&mut self, mut watch: Watch<K>, idle_timeout: Duration) -> Option<WatchUpdate<K>> {
        // Evidence that the watch is stale takes precedence over its events.
        let next_event = tokio::select! {
            biased;
            Ok(()) = self.restores.changed() => {
                self.cache.mark_suspect();
                return None;
            }
            () = self.route.server_abandoned() => {
                self.route.leave_stale("another request found the server unavailable");
                // The ready server may be throttling this watcher, which then returns to the same one.
                if now() < watch.opened_at + STABLE_AFTER {
                    self.retries.back_off();
                }
                self.plan_resumption(watch.version);
                return None;
            }
            next_event = tokio::time::timeout(idle_timeout, watch.events.next()) => next_event,
        };
        let is_stable = now() >= watch.opened_at + STABLE_AFTER;
        if is_stable {
            self.retries.record_stable_watch();
        }

        let Ok(next_event) = next_event else {
            // The server may have stopped delivering events, so the watch moves to another one.
            self.route.leave_stale(&format!("no watch event for {idle_timeout:?}"));
            self.route.suspect();
            self.plan_resumption(watch.version);
            return None;
        };
        match next_event {
            Some(Ok(event)) => return self.apply_event(watch, event),
            // A resumed watch would deliver the same unreadable event.
            Some(Err(error @ kube::Error::SerdeError(_))) => {
                self.route.leave(&format!("watch failed: {error}"));
                self.retries.back_off();
                return None;
            }
            Some(Err(error)) => {
                self.route.leave(&format!("watch failed: {error}"));
                self.route.suspect();
            }
            // The server has ended the watch at its timeout, so no change has been missed.
            None if now() >= watch.opened_at + TIMED_OUT_AFTER => {
                self.stage = Stage::Open { from: watch.version };
                return None;
            }
            None => {}
        }
        self.retries.back_off();
        self.plan_resumption(watch.version);
        None
    }

    /// Advances the watch past `event`, or ends it if the event is an error. A bookmark yields no update.
    fn apply_event(&mut self, watch: Watch<K>, event: WatchEvent<K>) -> Option<WatchUpdate<K>> {
        let (version, update) = match event {
            WatchEvent::Added(object) => (resource_version(&object), Some(WatchUpdate::Added(object))),
            WatchEvent::Modified(object) => (resource_version(&object), Some(WatchUpdate::Modified(object))),
            WatchEvent::Deleted(object) => (resource_version(&object), Some(WatchUpdate::Deleted(object))),
            WatchEvent::Bookmark(bookmark) => (bookmark.metadata.resource_version, None),
            WatchEvent::Error(status) => {
                self.back_off_after_error_event(&status);
                if status.code != StatusCode::GONE {
                    self.plan_resumption(watch.version);
                }
                return None;
            }
        };
        self.revision = revision(&version);
        self.may_resume = true;
        self.stage = Stage::Watching(Watch { version, ..watch });
        update
    }

    /// Delays the next request after the server has ended a watch with an error.
    pub(super) fn back_off_after_error_event(&mut self, status: &Status) {
        tracing::debug!(reason = %status.message, event = "watch_failed", "watch ended with an error");
        self.retries.back_off();
        // An error inside the stream carries its Retry-After in the Status, not in a header.
        let seconds = status.details.as_ref().map_or(0, |details| details.retry_after_seconds);
        let retry_after = Duration::from_secs(seconds.into()).min(WATCH_IDLE_TIMEOUT);
        self.retries.schedule_after(retry_after);
    }
}

fn resource_version(object: &impl Resource) -> String {
    object.meta().resource_version.clone().unwrap_or_default()
}
