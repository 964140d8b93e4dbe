//! Kubernetes Events. A component describes one as a [`Notice`], and sends it to the queue of the [`writer`].
//!
//! An Event's name is a hash of its content, so the API server rejects duplicates from any node.

mod queue;

use std::fmt;
use std::hash::{DefaultHasher, Hash, Hasher};

use k8s_openapi::api::core::v1::{Event, EventSource, ObjectReference};
use k8s_openapi::apimachinery::pkg::apis::meta::v1::Time;
use k8s_openapi::jiff::Timestamp;
use kube::api::ObjectMeta;

pub use queue::writer;

/// The source component of the Events.
const COMPONENT: &str = "vipcast";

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
    pub(crate) fn namespaced(
        api_version: &'static str,
        kind: &'static str,
        namespace: &str,
        name: &str,
        uid: &str,
    ) -> Self {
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

    /// A hash of the content.
    #[must_use]
    pub fn id(&self) -> u64 {
        let mut hash = DefaultHasher::new();
        self.hash(&mut hash);
        hash.finish()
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
