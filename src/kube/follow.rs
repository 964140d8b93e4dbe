//! List, then watch, for ever: what a kind of object is now, and each change to it.

use std::fmt::Debug;
use std::time::Duration;

use futures::StreamExt;
use futures::stream::BoxStream;
use k8s_openapi::serde::de::DeserializeOwned;
use k8s_openapi::{ClusterResourceScope, NamespaceResourceScope};
use kube::Client;
use kube::api::{Api, ListParams, Resource, WatchEvent, WatchParams};

use super::fault::{CallError, Refusal};
use super::route::Route;
use crate::clock;
use crate::time::Instant;

/// For how many seconds the server is asked to keep a watch. It gives a sign of life every minute.
const WATCH_SECONDS: u32 = 290;
/// One that says nothing for so long is dead.
pub const QUIET: Duration = Duration::from_secs(90);
/// Between two lists after a failure, so that a server that refuses at once is not asked in a circle.
const PAUSE: Duration = Duration::from_millis(250);
/// It doubles so often where the API refuses again and again: rights come by hand.
const DOUBLINGS: u32 = 6;

/// Which objects.
#[derive(Clone, Debug)]
pub struct Scope {
    /// Their namespace; empty: all, or they have none.
    pub namespace: String,
    /// Which of all there.
    pub select: Select,
}

/// Kubernetes' ways to name some of many objects.
#[derive(Clone, Debug)]
pub enum Select {
    /// The one of this name.
    Named(String),
    /// By labels, `name=value`.
    Labels(String),
    /// Every one.
    All,
}

impl Select {
    /// The field selector and the label selector.
    fn selectors(&self) -> (Option<String>, Option<String>) {
        match self {
            Self::Named(name) => (Some(format!("metadata.name={name}")), None),
            Self::Labels(labels) => (None, Some(labels.clone())),
            Self::All => (None, None),
        }
    }
}

/// What was seen.
#[derive(Clone, Debug)]
pub enum Seen<K> {
    /// All that there are.
    All {
        /// The `resourceVersion` at which this was so.
        version: String,
        /// The objects.
        items: Vec<K>,
    },
    /// This one is new.
    New(K),
    /// This one changed.
    Changed(K),
    /// This one was deleted; its version is the deletion's.
    Gone(K),
}

impl<K> Seen<K> {
    /// How the only object is that is followed; `None`: there is none.
    pub fn only(self) -> Option<K> {
        match self {
            Self::All { items, .. } => items.into_iter().next(),
            Self::New(one) | Self::Changed(one) => Some(one),
            Self::Gone(_) => None,
        }
    }
}

/// One follower of these objects.
#[derive(Debug)]
pub struct Follow<K> {
    route: Route,
    scope: Scope,
    api: fn(Client, &str) -> Api<K>,
    /// The longest a list or the beginning of a watch may take.
    limit: Duration,
    state: State<K>,
    /// What the API last refused, so that it is said once.
    refused: Option<Refusal>,
    /// How often it refused since it last answered, for want of a right as a rule.
    refusals: u32,
}

enum State<K> {
    List { pause: bool },
    Open { from: String },
    Watching { events: BoxStream<'static, kube::Result<WatchEvent<K>>>, at: String, opened: Instant },
}

impl<K> Debug for State<K> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str(match self {
            Self::List { .. } => "List",
            Self::Open { .. } => "Open",
            Self::Watching { .. } => "Watching",
        })
    }
}

impl<K> Follow<K>
where
    K: Resource<Scope = NamespaceResourceScope>,
    K::DynamicType: Default,
{
    /// Begins with a list. `limit` bounds each call.
    #[must_use]
    pub fn new(route: Route, scope: Scope, limit: Duration) -> Self {
        let api = if scope.namespace.is_empty() { |client, _: &str| Api::all(client) } else { Api::namespaced };
        Self { route, scope, api, limit, state: State::List { pause: false }, refused: None, refusals: 0 }
    }
}

impl<K> Follow<K>
where
    K: Resource<Scope = ClusterResourceScope>,
    K::DynamicType: Default,
{
    /// Of a kind that has no namespaces.
    #[must_use]
    pub fn of_cluster(route: Route, select: Select, limit: Duration) -> Self {
        let scope = Scope { namespace: String::new(), select };
        let api = |client, _: &str| Api::all(client);
        Self { route, scope, api, limit, state: State::List { pause: false }, refused: None, refusals: 0 }
    }
}

impl<K> Follow<K>
where
    K: Resource + Clone + Debug + DeserializeOwned + Send + 'static,
    K::DynamicType: Default,
{
    /// Waits for what is to be seen next. Where nothing is for `quiet`, the watch itself is doubted: another server is
    /// asked for a list. Dropping the wait loses nothing; the next one may begin with a list.
    pub async fn next(&mut self, quiet: Duration) -> Seen<K> {
        loop {
            let state = std::mem::replace(&mut self.state, State::List { pause: false });
            let (state, seen) = match state {
                State::List { pause } => self.list(pause).await,
                State::Open { from } => (self.open(from).await, None),
                State::Watching { events, at, opened } => self.event(events, at, opened, quiet).await,
            };
            self.state = state;
            if let Some(seen) = seen {
                return seen;
            }
        }
    }

    async fn list(&mut self, pause: bool) -> (State<K>, Option<Seen<K>>) {
        if pause {
            tokio::time::sleep(PAUSE * 2_u32.pow(self.refusals.min(DOUBLINGS))).await;
        }
        let (field_selector, label_selector) = self.scope.select.selectors();
        let params = ListParams { field_selector, label_selector, ..ListParams::default() };
        let listed = self.route.call(self.limit, |client| {
            let (api, params) = ((self.api)(client, &self.scope.namespace), params.clone());
            async move { api.list(&params).await }
        });
        match listed.await {
            Ok(list) => {
                self.refused = None;
                let version = list.metadata.resource_version.unwrap_or_default();
                (State::Open { from: version.clone() }, Some(Seen::All { version, items: list.items }))
            }
            Err(error) => {
                self.count(&error);
                // The others the route has said.
                if let CallError::Answer(refusal) = error
                    && self.refused.as_ref() != Some(&refusal)
                {
                    let kind = K::plural(&K::DynamicType::default()).into_owned();
                    tracing::warn!(kind, namespace = self.scope.namespace, reason = %refusal, event = "list_denied", "the API refuses to list these; trying again");
                    self.refused = Some(refusal);
                }
                (State::List { pause: true }, None)
            }
        }
    }

    fn count(&mut self, error: &CallError) {
        self.refusals = if matches!(error, CallError::Failed(_)) { 0 } else { self.refusals + 1 };
    }

    async fn open(&mut self, from: String) -> State<K> {
        let (field_selector, label_selector) = self.scope.select.selectors();
        let timeout = Some(WATCH_SECONDS);
        let params = WatchParams { bookmarks: true, field_selector, label_selector, timeout, ..WatchParams::default() };
        let opened = clock::now();
        let events = self.route.call(self.limit, |client| {
            let (api, params, from) = ((self.api)(client, &self.scope.namespace), params.clone(), from.clone());
            async move { api.watch(&params, &from).await.map(StreamExt::boxed) }
        });
        match events.await {
            Ok(events) => {
                self.refusals = 0;
                State::Watching { events, at: from, opened }
            }
            Err(error) => {
                // Who may list may not be allowed to watch.
                self.count(&error);
                State::List { pause: true }
            }
        }
    }

    async fn event(
        &mut self,
        mut events: BoxStream<'static, kube::Result<WatchEvent<K>>>,
        at: String,
        opened: Instant,
        quiet: Duration,
    ) -> (State<K>, Option<Seen<K>>) {
        let event = match tokio::time::timeout(quiet, events.next()).await {
            Ok(Some(Ok(event))) => event,
            Ok(Some(Err(error))) => {
                self.route.leave(&format!("the watch broke: {error}"));
                return (State::List { pause: true }, None);
            }
            // A server that ends every watch at once is not asked in a circle.
            Ok(None) if clock::now() < opened + PAUSE => return (State::List { pause: true }, None),
            Ok(None) => return (State::Open { from: at }, None),
            Err(_) => {
                self.route.doubt(&format!("nothing changed for {quiet:?}, or this server does not tell"));
                return (State::List { pause: false }, None);
            }
        };
        let version = |object: &K| object.meta().resource_version.clone().unwrap_or_default();
        let (at, seen) = match event {
            WatchEvent::Added(object) => (version(&object), Some(Seen::New(object))),
            WatchEvent::Modified(object) => (version(&object), Some(Seen::Changed(object))),
            WatchEvent::Deleted(object) => (version(&object), Some(Seen::Gone(object))),
            WatchEvent::Bookmark(bookmark) => (bookmark.metadata.resource_version, None),
            WatchEvent::Error(status) => {
                tracing::debug!(reason = %status.message, event = "watch_failed", "a watch ended with an error");
                return (State::List { pause: status.code != 410 }, None);
            }
        };
        (State::Watching { events, at, opened }, seen)
    }
}

#[cfg(test)]
mod tests;
