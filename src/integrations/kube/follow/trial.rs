//! The trial step of a [`Watcher`]: after an etcd restore, a short watch whose events reach no consumer.
//!
//! The version of a watch cache does not always show that it is ahead of etcd. A progress notification from an older
//! etcd sets that version back, but the cache keeps the events that the restore undid.

use std::fmt::Debug;
use std::time::Duration;

use futures::TryStreamExt as _;
use http::StatusCode;
use k8s_openapi::serde::de::DeserializeOwned;
use kube::api::{Resource, ResourceExt as _, WatchEvent};

use super::Watcher;
use super::restore::{Replay, revision};
use super::stream::Events;

/// The server-side timeout of a trial watch. The API accepts no shorter one.
const TRIAL_SECONDS: u32 = 1;

impl<K> Watcher<K>
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
    K::DynamicType: Default,
{
    /// Records what a watch that starts at `from` receives. The next list shows whether etcd has those revisions.
    pub(super) async fn run_trial(&mut self, from: &str) {
        let Some(events) = self.request_watch(from, TRIAL_SECONDS).await else { return };
        let timeout = Duration::from_secs(TRIAL_SECONDS.into()) + self.timeout;
        match tokio::time::timeout(timeout, read_replay(events)).await {
            Ok(Ok(replay)) => self.replay = Some(replay),
            Ok(Err(kube::Error::Api(status))) => self.back_off_after_error_event(&status),
            Ok(Err(error)) => self.route.leave(&format!("watch failed: {error}")),
            Err(_) => self.route.leave(&format!("a trial watch did not end within {timeout:?}")),
        }
    }
}

/// Reads a watch to its end.
async fn read_replay<K: Resource>(mut events: Events<K>) -> kube::Result<Replay> {
    let mut newest = None;
    while let Some(event) = events.try_next().await? {
        match event {
            WatchEvent::Added(object) | WatchEvent::Modified(object) | WatchEvent::Deleted(object) => {
                let version = object.resource_version().unwrap_or_default();
                newest = newest.max(revision(&version));
            }
            WatchEvent::Bookmark(_) => {}
            WatchEvent::Error(status) if status.code == StatusCode::GONE => return Ok(Replay::Expired),
            WatchEvent::Error(status) => return Err(kube::Error::Api(status)),
        }
    }
    Ok(Replay::UpTo(newest))
}
