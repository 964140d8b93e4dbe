//! Kubernetes Events. A component describes one as a [`Notice`], and sends it to the queue of the [`writer`].
//!
//! An Event's name is a hash of its content, so the API server rejects duplicates from any node.

use std::collections::VecDeque;
use std::fmt;
use std::time::Duration;

use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::{Api, ObjectMeta, PostParams};
use ring::digest::{SHA256, digest};
use tokio::sync::mpsc;

use super::rbac::{self, EVENT_CREATE, Permission, Rule};
use super::{Endpoints, Route};
use vipcast_base::call::CallError;
use vipcast_base::time::Instant;
use vipcast_runtime::clock::{now, sleep_until};

/// The source component of the Events.
const COMPONENT: &str = "vipcast";

/// Minimum interval between two Events.
const MIN_INTERVAL: Duration = Duration::from_millis(100);
/// Capacity of the queue. Further Events are dropped.
const QUEUE_DEPTH: usize = 500;
/// Timeout of one API request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a denied access review is cached.
const DENIAL_CACHE_TTL: Duration = Duration::from_secs(60);
/// The number of namespaces whose access review is cached. Nothing reports the deletion of a namespace.
const MAX_REVIEWS: usize = 256;

/// An Event to record.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Notice {
    /// The involved object.
    pub about: Subject,
    /// Whether the type is Warning rather than Normal.
    pub is_warning: bool,
    /// The machine-readable reason.
    pub reason: &'static str,
    /// The message.
    pub text: String,
    /// Distinguishes recurrences of an otherwise identical Event, which would be rejected as duplicates. It is only
    /// hashed into the name.
    pub occasion: u64,
}

impl Notice {
    /// An Event of type Warning.
    #[must_use]
    pub const fn warning(about: Subject, reason: &'static str, text: String) -> Self {
        Self { about, is_warning: true, reason, text, occasion: 0 }
    }

    /// An Event of type Normal.
    #[must_use]
    pub fn normal(about: Subject, reason: &'static str, text: String) -> Self {
        Self { is_warning: false, ..Self::warning(about, reason, text) }
    }

    /// A hash of the content, which is the same in every build and on every architecture.
    #[must_use]
    pub fn id(&self) -> u64 {
        let Self { about, is_warning, reason, text, occasion } = self;
        let Subject { kind, api_version, namespace, name, uid } = about;
        // JSON delimits the fields.
        let content = serde_json::json!([kind, api_version, namespace, name, uid, is_warning, reason, text, occasion]);
        let hash = digest(&SHA256, content.to_string().as_bytes());
        hash.as_ref().first_chunk().copied().map_or(0, u64::from_be_bytes)
    }

    /// The API object, reported by `node` at the current time.
    fn event(&self, node: &str) -> Event {
        let Subject { kind, api_version, namespace, name, uid } = &self.about;
        let timestamp = Some(Time(Timestamp::now()));
        Event {
            metadata: ObjectMeta {
                name: Some(format!("{name}.{:016x}", self.id())),
                namespace: Some(self.about.event_namespace().to_owned()),
                ..ObjectMeta::default()
            },
            involved_object: ObjectReference {
                api_version: Some((*api_version).to_owned()),
                kind: Some((*kind).to_owned()),
                name: Some(name.clone()),
                namespace: namespace.clone(),
                uid: Some(uid.clone()),
                ..ObjectReference::default()
            },
            type_: Some(if self.is_warning { "Warning" } else { "Normal" }.to_owned()),
            reason: Some(self.reason.to_owned()),
            message: Some(self.text.clone()),
            source: Some(EventSource { component: Some(COMPONENT.to_owned()), host: Some(node.to_owned()) }),
            first_timestamp: timestamp.clone(),
            last_timestamp: timestamp,
            count: Some(1),
            ..Event::default()
        }
    }
}

impl fmt::Display for Notice {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Subject { kind, namespace, name, .. } = &self.about;
        match namespace {
            Some(namespace) => write!(f, "{kind} {namespace}/{name}: {}", self.text),
            None => write!(f, "{kind} {name}: {}", self.text),
        }
    }
}

/// The object that an Event is about.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct Subject {
    kind: &'static str,
    api_version: &'static str,
    /// `None` for a cluster-scoped object.
    namespace: Option<String>,
    name: String,
    uid: String,
}

impl Subject {
    /// A Service.
    #[must_use]
    pub fn service(namespace: &str, name: &str, uid: &str) -> Self {
        Self::namespaced("v1", "Service", namespace, name, uid)
    }

    /// A Lease.
    #[must_use]
    pub fn lease(namespace: &str, name: &str, uid: &str) -> Self {
        Self::namespaced("coordination.k8s.io/v1", "Lease", namespace, name, uid)
    }

    /// A namespaced object of any kind.
    pub fn namespaced(api_version: &'static str, kind: &'static str, namespace: &str, name: &str, uid: &str) -> Self {
        Self { kind, api_version, namespace: Some(namespace.to_owned()), name: name.to_owned(), uid: uid.to_owned() }
    }

    /// A Node. Its name serves as the UID, as in the Events of the kubelet, so that `kubectl describe node` shows them.
    #[must_use]
    pub fn node(name: &str) -> Self {
        Self { kind: "Node", api_version: "v1", namespace: None, name: name.to_owned(), uid: name.to_owned() }
    }

    /// The namespace of Events about it. Those about a cluster-scoped object belong in `default`.
    fn event_namespace(&self) -> &str {
        self.namespace.as_deref().unwrap_or("default")
    }
}

/// Returns the Event queue and the task that drains it. `node` is the local node name.
pub(crate) fn writer(api: Endpoints, node: String) -> (mpsc::Sender<Notice>, impl Future<Output = ()> + Send) {
    let (notices, queue) = mpsc::channel(QUEUE_DEPTH);
    (notices, write_events(api, node, queue))
}

/// Writes the queued Events. A failed one moves to the back, so that a broken webhook in one namespace blocks no
/// others.
async fn write_events(api: Endpoints, node: String, mut queue: mpsc::Receiver<Notice>) {
    let mut route = api.background_route("Events");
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
                retry_at = route.back_off();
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
        Err(error @ CallError::Unavailable(_)) => Err(error),
        Err(CallError::Forbidden(_)) => {
            // The cached review is out of date, so the next Event repeats it.
            permissions.forget(namespace);
            Ok(())
        }
        // A rejection means that the Event exists or that the namespace is terminating.
        Ok(_) | Err(CallError::Rejected(_)) => Ok(()),
    }
}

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

/// Cached access reviews. kube-vip's role cannot create Events, and each 403 would be logged as a failed call.
#[derive(Default)]
struct Permissions {
    /// Whether the account may create Events in all namespaces. `None` before that review.
    is_cluster_wide: Option<bool>,
    /// The reviews of single namespaces, the oldest first.
    by_namespace: VecDeque<(String, Access)>,
}

/// The result of an access review.
enum Access {
    Allowed,
    Denied { since: Instant },
}

impl Permissions {
    fn forget(&mut self, namespace: &str) {
        self.is_cluster_wide = None;
        self.by_namespace.retain(|(cached, _)| cached != namespace);
    }

    fn remember(&mut self, namespace: &str, access: Access) {
        self.by_namespace.retain(|(cached, _)| cached != namespace);
        if self.by_namespace.len() == MAX_REVIEWS {
            self.by_namespace.pop_front();
        }
        self.by_namespace.push_back((namespace.to_owned(), access));
    }

    /// Whether the account may create Events in `namespace`. Fails only if a retry may succeed.
    async fn can_create(&mut self, route: &mut Route, namespace: &str) -> Result<bool, CallError> {
        if self.is_cluster_wide.is_none() {
            self.is_cluster_wide = Some(review_access(route, None).await?);
        }
        if self.is_cluster_wide == Some(true) {
            return Ok(true);
        }
        match self.by_namespace.iter().find(|(cached, _)| cached == namespace) {
            Some((_, Access::Allowed)) => return Ok(true),
            Some((_, Access::Denied { since })) if now() < *since + DENIAL_CACHE_TTL => return Ok(false),
            Some(_) | None => {}
        }

        let is_allowed = review_access(route, Some(namespace)).await?;
        // Only the first review is logged, because all namespaces usually have the same permissions.
        if !is_allowed && self.by_namespace.is_empty() {
            let Permission { group, resource, verb } = EVENT_CREATE;
            let rule = Rule { group, resource, verbs: &[verb], namespace: Some(namespace), name: None };
            tracing::info!(
                namespace,
                event = "events_denied",
                "Events are not recorded because the account cannot create resource \"events\"; {rule}"
            );
        }
        let access = if is_allowed { Access::Allowed } else { Access::Denied { since: now() } };
        self.remember(namespace, access);
        Ok(is_allowed)
    }
}

/// Whether the account may create Events in one namespace or in all. Fails only if a retry may succeed.
async fn review_access(route: &mut Route, namespace: Option<&str>) -> Result<bool, CallError> {
    let review = EVENT_CREATE.access_review(namespace);
    match route.call(REQUEST_TIMEOUT, |client| rbac::review(client, review.clone())).await {
        Ok(is_allowed) => Ok(is_allowed),
        Err(error @ CallError::Unavailable(_)) => Err(error),
        Err(CallError::Rejected(_) | CallError::Forbidden(_)) => Ok(false),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::kube::mock::{Etcd, REVIEWS, ServerMode};
    use crate::kube::scripted::{Received, ScriptedApi, failure};
    use vipcast_host::namespace::expect;
    use vipcast_runtime::publish;

    /// The Event writer's cache, with a server at which the account may create Events in some namespaces.
    struct Account {
        etcd: Etcd,
        route: Route,
        permissions: Permissions,
    }

    impl Account {
        /// An empty name stands for all namespaces.
        async fn allowed_in(namespaces: &[String]) -> Self {
            let etcd = Etcd::empty();
            etcd.put(json!({"metadata": {"name": REVIEWS}, "allowed": namespaces}));
            let api = Endpoints::fixed(vec![etcd.serve(publish::constant(ServerMode::Serves)).await]);
            Self { etcd, route: api.background_route("Events"), permissions: Permissions::default() }
        }

        async fn can_create(&mut self, namespace: &str) -> bool {
            self.permissions.can_create(&mut self.route, namespace).await.unwrap()
        }

        fn reviews(&self) -> usize {
            self.etcd.requests().iter().filter(|request| request.contains(REVIEWS)).count()
        }
    }

    fn previews(count: usize) -> Vec<String> {
        (0..count).map(|number| format!("preview-{number}")).collect()
    }

    #[tokio::test]
    async fn a_cluster_role_needs_one_review_and_no_memory_until_it_is_revoked() {
        let mut account = Account::allowed_in(&[String::new()]).await;
        for namespace in previews(10_000) {
            assert!(account.can_create(&namespace).await);
        }
        assert_eq!((account.reviews(), account.permissions.by_namespace.len()), (1, 0));

        account.etcd.put(json!({"metadata": {"name": REVIEWS}, "allowed": ["shop"]}));
        account.permissions.forget("preview-1");
        assert_eq!([account.can_create("preview-1").await, account.can_create("shop").await], [false, true]);
    }

    #[tokio::test]
    async fn the_reviews_of_single_namespaces_are_cached_up_to_a_limit() {
        let namespaces = previews(MAX_REVIEWS + 10);
        let mut account = Account::allowed_in(&namespaces).await;
        assert!(!account.can_create("default").await);
        let after_denial = account.reviews();
        assert!(!account.can_create("default").await);

        for namespace in &namespaces {
            assert_eq!([account.can_create(namespace).await, account.can_create(namespace).await], [true, true]);
        }
        assert_eq!(account.reviews(), after_denial + namespaces.len());
        assert_eq!(account.permissions.by_namespace.len(), MAX_REVIEWS);
    }

    /// The hash is from `sha256sum`.
    #[test]
    fn the_name_of_an_event_is_the_same_in_every_build() {
        let notice = Notice::warning(Subject::service("shop", "web", "u1"), "Refused", "no address".to_owned());
        assert_eq!(notice.event("n1").metadata.name.as_deref(), Some("web.c30a511d33aa95ac"));
        assert_ne!(Notice { occasion: 1, ..notice.clone() }.id(), notice.id());
    }

    #[test]
    fn an_event_names_its_object_and_its_node() {
        let service = Notice::warning(Subject::service("shop", "web", "u1"), "Refused", "text".to_owned());
        let node = Notice::normal(Subject::node("n2"), "Refused", "text".to_owned());
        let service_reference =
            json!({"apiVersion": "v1", "kind": "Service", "namespace": "shop", "name": "web", "uid": "u1"});
        let node_reference = json!({"apiVersion": "v1", "kind": "Node", "name": "n2", "uid": "n2"});
        for (notice, namespace, kind, object) in
            [(service, "shop", "Warning", service_reference), (node, "default", "Normal", node_reference)]
        {
            let event = notice.event("n1");
            assert_eq!(event.metadata.namespace.as_deref(), Some(namespace));
            assert_eq!(
                json!([event.type_, event.reason, event.message, event.involved_object, event.source, event.count]),
                json!([kind, "Refused", "text", object, {"component": "vipcast", "host": "n1"}, 1])
            );
        }
    }

    #[tokio::test]
    async fn only_a_server_failure_is_retried_and_it_blocks_no_other_namespace() {
        let mut api = ScriptedApi::new(|request| {
            if request.uri.contains(REVIEWS) {
                let namespace = &request.body["spec"]["resourceAttributes"]["namespace"];
                let is_allowed = namespace.is_string() && namespace != "denied";
                return (201, json!({"metadata": {}, "spec": {}, "status": {"allowed": is_allowed}}));
            }
            match request.body["metadata"]["namespace"].as_str() {
                Some("broken") => failure(500),
                Some("duplicate") => failure(409),
                _ => (201, request.body.clone()),
            }
        });
        let (notices, task) = writer(api.endpoints.clone(), "n1".to_owned());
        for namespace in ["duplicate", "denied", "broken", "shop"] {
            notices.try_send(Notice::normal(Subject::service(namespace, "web", "u"), "R", String::new())).unwrap();
        }
        tokio::spawn(task);

        // One call may send several copies of its request.
        let written = |requests: &Vec<Received>| {
            let namespace = |request: &Received| {
                Some(request.uri.strip_prefix("/api/v1/namespaces/")?.split('/').next()?.to_owned())
            };
            let mut namespaces: Vec<_> = requests.iter().filter_map(namespace).collect();
            namespaces.dedup();
            namespaces
        };
        let requests = expect("a retry", api.requests.wait_for(|all| written(all).len() >= 4)).await.unwrap();
        assert_eq!(written(&requests), ["duplicate", "broken", "shop", "broken"]);
    }
}
