//! Writes Events one at a time, at a limited rate, and retries those that fail.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use k8s_openapi::api::core::v1::Event;
use kube::api::{Api, PostParams};
use tokio::sync::mpsc;

use super::Notice;
use crate::base::clock::{now, sleep_until};
use crate::base::time::Instant;
use crate::integrations::kube::rbac::{self, EVENT_CREATE, Permission, Rule};
use crate::integrations::kube::{CallError, Endpoints, Route};

/// Minimum interval between two Events.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// Capacity of the queue. Further Events are dropped.
const QUEUE_DEPTH: usize = 500;
/// Delay after a failed write.
const RETRY_INTERVAL: Duration = Duration::from_secs(5);
/// Timeout of one API request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a denied access review is cached.
const DENIAL_CACHE_TTL: Duration = Duration::from_secs(60);

/// An Event that has not been written yet. A retry keeps its original timestamp.
struct PendingEvent {
    namespace: String,
    event: Event,
}

impl PendingEvent {
    fn new(notice: &Notice, node: &str) -> Self {
        Self { namespace: notice.about.event_namespace().to_owned(), event: notice.event(node) }
    }
}

/// Returns the Event queue and the task that drains it. `node` is the local node name.
pub fn writer(api: Endpoints, node: String) -> (mpsc::Sender<Notice>, impl Future<Output = ()> + Send) {
    let (notices, queue) = mpsc::channel(QUEUE_DEPTH);
    (notices, write_events(api, node, queue))
}

/// Writes the queued Events. A failed one moves to the back, so that a broken webhook in one namespace blocks no
/// others.
async fn write_events(api: Endpoints, node: String, mut queue: mpsc::Receiver<Notice>) {
    let mut route = api.route("Events");
    let mut permissions = Permissions::default();
    let mut retry_queue = VecDeque::new();
    let mut retry_at = now();
    loop {
        // New Events go before retries, unless the retry queue is full.
        let pending = tokio::select! {
            biased;
            notice = queue.recv(), if retry_queue.len() < QUEUE_DEPTH => match notice {
                Some(notice) => PendingEvent::new(&notice, &node),
                None => return,
            },
            Some(retry) = next_retry(&mut retry_queue, retry_at), if !retry_queue.is_empty() => retry,
        };

        match create_event(&mut route, &mut permissions, &pending.namespace, &pending.event).await {
            Ok(()) => retry_at = now(),
            Err(error) => {
                tracing::debug!(reason = %error, event = "event_write_failed", "failed to create an Event; retrying");
                retry_queue.push_back(pending);
                retry_at = now() + RETRY_INTERVAL;
            }
        }
        sleep_until(now() + MIN_INTERVAL).await;
    }
}

/// Waits until `retry_at`, then takes the oldest failed Event. Cancel safe.
async fn next_retry(retry_queue: &mut VecDeque<PendingEvent>, retry_at: Instant) -> Option<PendingEvent> {
    sleep_until(retry_at).await;
    retry_queue.pop_front()
}

/// Creates an Event if the account is permitted to. Returns an error only if a retry may succeed.
async fn create_event(
    route: &mut Route,
    permissions: &mut Permissions,
    namespace: &str,
    event: &Event,
) -> Result<(), CallError> {
    if !permissions.can_create(route, namespace).await? {
        return Ok(());
    }
    let creation = route.call(REQUEST_TIMEOUT, |client| {
        let api = Api::<Event>::namespaced(client, namespace);
        let event = event.clone();
        async move { api.create(&PostParams::default(), &event).await }
    });
    match creation.await {
        Err(error @ CallError::Failed(_)) => Err(error),
        Err(CallError::Denied(_)) => {
            // The cached review is out of date, so the next Event repeats it.
            permissions.forget(namespace);
            Ok(())
        }
        // A rejection means that the Event exists or that the namespace is terminating.
        Ok(_) | Err(CallError::Answer(_)) => Ok(()),
    }
}

/// Cached access reviews by namespace. kube-vip's role cannot create Events, and each 403 would be logged as a failed
/// call.
#[derive(Default)]
struct Permissions(BTreeMap<String, Access>);

/// The result of an access review.
enum Access {
    Allowed,
    Denied { since: Instant },
}

impl Permissions {
    fn forget(&mut self, namespace: &str) {
        self.0.remove(namespace);
    }

    /// Whether the account may create Events in `namespace`. Fails only if a retry may succeed.
    async fn can_create(&mut self, route: &mut Route, namespace: &str) -> Result<bool, CallError> {
        match self.0.get(namespace) {
            Some(Access::Allowed) => return Ok(true),
            Some(Access::Denied { since }) if now() < *since + DENIAL_CACHE_TTL => return Ok(false),
            Some(_) | None => {}
        }

        let review = EVENT_CREATE.access_review(Some(namespace));
        let response = route.call(REQUEST_TIMEOUT, |client| rbac::review(client, review.clone()));
        let is_allowed = match response.await {
            Ok(is_allowed) => is_allowed,
            Err(error @ CallError::Failed(_)) => return Err(error),
            Err(CallError::Answer(_) | CallError::Denied(_)) => false,
        };

        // Only the first review is logged, because all namespaces usually have the same permissions.
        if !is_allowed && self.0.is_empty() {
            let Permission { group, resource, verb } = EVENT_CREATE;
            let rule = Rule { group, resource, verbs: &[verb], namespace: Some(namespace), name: None };
            tracing::info!(
                namespace,
                event = "events_denied",
                "Events are not recorded because the account cannot create resource \"events\"; {rule}"
            );
        }
        let access = if is_allowed { Access::Allowed } else { Access::Denied { since: now() } };
        self.0.insert(namespace.to_owned(), access);
        Ok(is_allowed)
    }
}
