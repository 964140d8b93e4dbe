//! Watches MetalLB's objects, and publishes their translation: the model of pools and advertisements, and this node's
//! peers.
//!
//! Secrets, Namespaces and Nodes are watched too, because the objects refer to them. Nothing is published until every
//! kind has been listed once.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::stream::{self, BoxStream};
use kube::Client;
use kube::api::Api;
use tokio::sync::mpsc;

use super::access::{NO_NAMESPACES, NO_SECRETS};
use super::object::{Kind, Object};
use super::parent::Parent;
use super::store::Store;
use super::translate::{Effect, NodeView, Problem, Translator};
use crate::pools::model::Model;
use crate::writer::enqueue;
use vipcast_base::call::CallError;
use vipcast_base::findings::Findings;
use vipcast_base::labels::Labels;
use vipcast_base::peer::{DeclaredPeer, PeerProblems};
use vipcast_base::time::Instant;
use vipcast_integrations::kube::events::{Notice, Subject};
use vipcast_integrations::kube::follow::ListError;
use vipcast_integrations::kube::nodes::{Lookup, NodeWatch};
use vipcast_integrations::kube::{Endpoints, Route, Selector, WatchScope, WatchUpdate, Watcher};
use vipcast_runtime::clock::{now, sleep_until};
use vipcast_runtime::publish;
use vipcast_runtime::publisher::Publisher;
use vipcast_runtime::tasks::Tasks;

/// The timeout of one API request.
pub(super) const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The most updates that one translation covers.
const MAX_BATCH: usize = 256;
/// How long an unknown name may last without an Event. A file can list an advertisement before its peer.
const UNKNOWN_NAME_GRACE: Duration = Duration::from_secs(3);
/// Leaves out Helm's release records, which are large.
const NOT_HELM: &str = "owner!=helm";

/// An event or an error of the watch of one kind.
type Update = (Kind, Result<WatchUpdate<Object>, ListError>);

/// What the watch needs.
pub(crate) struct Inputs {
    /// The namespace of MetalLB's objects and their Secrets.
    pub(crate) namespace: String,
    /// Whether nodes that are labelled as excluded from load balancers announce nothing.
    pub(crate) honors_exclude_label: bool,
    pub(crate) api: Endpoints,
    pub(crate) nodes: NodeWatch,
    /// The queue of Events about invalid objects.
    pub(crate) notices: mpsc::Sender<Notice>,
    /// Receives this node's peers.
    pub(crate) peers: publish::Sender<Vec<DeclaredPeer>>,
    /// What the speaker cannot honour on this node.
    pub(crate) peer_problems: publish::Receiver<PeerProblems>,
    pub(crate) findings: publish::Sender<Findings>,
}

/// Starts the watch. The model is `None` until every kind has been listed.
pub(crate) fn start(tasks: &mut Tasks, inputs: Inputs) -> publish::Receiver<Option<Arc<Model>>> {
    let (model, receiver) = publish::channel(None);
    let watch = ObjectWatch {
        route: inputs.api.background_route("MetalLB definitions"),
        object_findings: Publisher::new(&inputs.findings),
        peer_findings: Publisher::new(&inputs.findings),
        inputs,
        model,
        store: Store::default(),
        translator: Translator::default(),
        unlisted_kinds: Kind::CONFIGURATION.into_iter().chain([Kind::Secret, Kind::Namespace]).collect(),
        reported_problems: BTreeSet::new(),
        deferred_problems: BTreeMap::new(),
    };
    tasks.spawn("MetalLB object watch", watch.run());
    receiver
}

/// The task that watches all kinds.
struct ObjectWatch {
    inputs: Inputs,
    model: publish::Sender<Option<Arc<Model>>>,
    /// Used to read the CRD and the namespace of deleted objects.
    route: Route,
    store: Store,
    translator: Translator,
    /// The kinds whose first list is outstanding. Nothing is published until there are none.
    unlisted_kinds: BTreeSet<Kind>,
    /// The problems of the last translation.
    reported_problems: BTreeSet<Problem>,
    /// Those of them whose Event is still to come, with its time.
    deferred_problems: BTreeMap<Problem, Instant>,
    object_findings: Publisher,
    peer_findings: Publisher,
}

impl ObjectWatch {
    async fn run(mut self) {
        let watches = stream::select_all(self.unlisted_kinds.iter().map(|kind| self.watch_kind(*kind)));
        let mut updates = watches.ready_chunks(MAX_BATCH);
        let mut inventory = self.inputs.nodes.inventory(&self.inputs.api);
        let mut local_node = self.inputs.nodes.local(&self.inputs.api);
        let mut peer_problems = self.inputs.peer_problems.clone();
        // This node's labels, once its Node has been looked up.
        let mut labels: Option<Labels> = None;
        loop {
            let expiry = self.store.next_expiry();
            let next_event = self.deferred_problems.values().copied().min();
            let has_new_input = tokio::select! {
                Some(batch) = updates.next() => self.apply(batch).await,
                Ok(()) = inventory.changed() => true,
                Ok(()) = local_node.changed() => true,
                Ok(()) = peer_problems.changed() => {
                    self.report_peer_problems(&peer_problems.get());
                    continue;
                }
                () = sleep_until(expiry.unwrap_or_else(now)), if expiry.is_some() => true,
                () = sleep_until(next_event.unwrap_or_else(now)), if next_event.is_some() => {
                    self.report_due_problems();
                    continue;
                }
            };
            let has_dropped_orphans = self.store.expire(now());

            match &*local_node.get() {
                Lookup::Found(node) => labels = Some(node.labels.clone()),
                // A deleted Node must not end BGP sessions, so its last labels apply. One that never existed has none.
                Lookup::Failed(_) => labels = Some(labels.unwrap_or_default()),
                Lookup::Pending(_) => {}
            }
            // A partial translation would withdraw the addresses whose objects are not listed yet.
            if (has_new_input || has_dropped_orphans)
                && self.unlisted_kinds.is_empty()
                && let (Some(inventory), Some(local)) = (&*inventory.get(), &labels)
            {
                self.publish(&NodeView { inventory, local, honors_exclude_label: self.inputs.honors_exclude_label });
            }
        }
    }

    /// Starts the watch of one kind. `impact` is what the log adds if its list is denied.
    fn watch_kind(&self, kind: Kind) -> BoxStream<'static, Update> {
        let (select, impact) = match kind {
            Kind::Secret => (Selector::Labels(NOT_HELM.to_owned()), NO_SECRETS),
            Kind::Namespace => (Selector::All, NO_NAMESPACES),
            // All other watched kinds are MetalLB's own.
            _ => (Selector::All, "if the CRD is missing, `vipcast manifest crds` prints it"),
        };
        let scope = WatchScope { namespace: self.inputs.namespace.clone(), select };
        let route = self.inputs.api.background_route("MetalLB objects");
        let watcher = Watcher::with_api(route, scope, REQUEST_TIMEOUT, kind.plural().to_owned(), api_of(kind));
        watcher.into_updates(Some(impact)).map(move |update| (kind, update)).boxed()
    }

    /// Applies a batch to the store, and asks the API which deleted objects stay as orphans. Returns whether the
    /// translation may have changed.
    async fn apply(&mut self, batch: Vec<Update>) -> bool {
        let mut is_changed = false;
        let mut deleted_objects: BTreeMap<Kind, Vec<Object>> = BTreeMap::new();
        for (kind, update) in batch {
            let is_configuration = Kind::CONFIGURATION.contains(&kind);
            match update {
                Ok(update) => {
                    let is_relevant = self.translator.is_affected_by(&self.store, kind, &update);
                    let effect = self.store.apply(kind, update);
                    is_changed |= is_relevant && effect.is_changed;
                    // Only MetalLB's own kinds can become orphans.
                    if is_configuration && !effect.deleted.is_empty() {
                        deleted_objects.entry(kind).or_default().extend(effect.deleted);
                    }
                }
                // A 403. The kind may have objects, without which addresses would be withdrawn, so it stays unlisted.
                Err(ListError::Denied(CallError::Forbidden(_))) if is_configuration => continue,
                // A missing CRD has no objects, and Secrets and Namespaces are optional. The kind counts as listed.
                Err(ListError::Denied(_)) => {}
                Err(ListError::Transient(_)) => continue,
            }
            let is_first_list = self.unlisted_kinds.remove(&kind);
            is_changed |= is_first_list;
        }
        for (kind, objects) in deleted_objects {
            self.keep_orphans(kind, objects).await;
        }
        is_changed
    }

    /// Keeps the objects that were deleted only because their CRD or namespace was.
    async fn keep_orphans(&mut self, kind: Kind, deleted: Vec<Object>) {
        let definition = Parent::read(&mut self.route, Kind::Definition, kind.definition()).await;
        let namespace = Parent::read(&mut self.route, Kind::Namespace, self.inputs.namespace.clone()).await;
        for object in deleted {
            if definition.has_removed(&object) || namespace.has_removed(&object) {
                let kind_name = kind.name();
                let name = object.name();
                tracing::warn!(
                    kind = kind_name,
                    event = "metallb_object_kept",
                    "{kind_name} {name} was deleted with its CRD or namespace; it applies until this process restarts, \
                     so restore it before then"
                );
                self.store.keep(kind, object);
            }
        }
    }

    /// Translates the objects, reports the new problems, and publishes the peers and the model.
    fn publish(&mut self, nodes: &NodeView<'_>) {
        let translation = self.translator.translate(&self.store, nodes);
        self.deferred_problems.retain(|problem, _| translation.problems.contains(problem));
        for problem in translation.problems.difference(&self.reported_problems) {
            if problem.effect == Effect::UnknownName {
                self.deferred_problems.insert(problem.clone(), now() + UNKNOWN_NAME_GRACE);
            } else {
                self.report(problem);
            }
        }
        self.object_findings.set(translation.findings(&self.inputs.namespace).into_iter().collect());
        self.reported_problems = translation.problems;
        self.inputs.peers.send(translation.peers);
        self.model.set(Some(Arc::new(translation.model)));
    }

    fn report_due_problems(&mut self) {
        let at = now();
        let due = Vec::from_iter(self.deferred_problems.extract_if(.., |_, due_at| *due_at <= at));
        for (problem, _) in due {
            self.report(&problem);
        }
    }

    fn report(&self, problem: &Problem) {
        let notice = self.record_event(problem);
        tracing::warn!(kind = problem.kind.name(), event = "metallb_object_warning", "{notice}");
    }

    /// Records Events for the speaker's problems, which it has logged itself.
    fn report_peer_problems(&mut self, problems: &PeerProblems) {
        let mut findings = Findings::new();
        for (name, text) in problems {
            if let Some(object) = self.store.get(Kind::Peer, name) {
                let problem = Problem::new(Kind::Peer, object, Effect::Partial, text.clone());
                self.record_event(&problem);
                findings.insert(problem.finding());
            }
        }
        self.peer_findings.set(findings);
    }

    /// Queues the Event about a problem, and returns it.
    fn record_event(&self, problem: &Problem) -> Notice {
        let Problem { kind, name, uid, effect, .. } = problem;
        let subject = Subject::namespaced(kind.api_version(), kind.name(), &self.inputs.namespace, name, uid);
        let reason = match effect {
            Effect::Partial => "UnsupportedField",
            Effect::UnknownName => "UnknownName",
            Effect::Rejected | Effect::Outdated => "InvalidConfiguration",
        };
        let notice = Notice::warning(subject, reason, problem.to_string());
        // Drop the Event if the queue is full.
        enqueue(&self.inputs.notices, notice.clone());
        notice
    }
}

/// [`Kind::api`] as a function pointer, which is what a [`Watcher`] stores. A pointer cannot capture `kind`, so the
/// macro writes one closure for each.
fn api_of(kind: Kind) -> fn(Client, &str) -> Api<Object> {
    macro_rules! functions {
        ($($kind:ident)*) => {
            match kind {
                $(Kind::$kind => |client, namespace| Kind::$kind.api(client, namespace),)*
            }
        };
    }
    functions!(
        Pool L2Advertisement BgpAdvertisement Peer BfdProfile Community L2Status BgpStatus Secret Namespace Definition
    )
}

#[cfg(test)]
mod tests;
