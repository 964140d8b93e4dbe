//! The one Node watch, shared by Services, `--drainOnCordon`, node annotations and node selectors.
//!
//! The watch starts with its first subscriber and covers only the local Node, unless a subscriber needs the addresses
//! of all nodes or the local Node has to be found by its hostname label.
//!
//! It identifies the Node that vipcast runs on, and publishes the addresses and the inventory of all Nodes.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::NodeAddress;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use serde::Deserialize;

use super::Endpoints;
use super::follow::{Fallback, ListError, Selector, Source, Updates, WatchUpdate, Watcher};
use super::partial::{metadata, resource};
use vipcast_base::inventory::{HOSTNAME_LABEL, Inventory, NodeInfo};
use vipcast_base::message::Message;
use vipcast_runtime::publish;

/// Time after which an unresponsive API server is given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The impact of a denied list of all Nodes.
pub const WITHOUT_ADDRESSES: &str = "Service addresses are not checked against the addresses of other nodes";

/// A handle for subscribing to the watch.
#[derive(Clone, Debug)]
pub struct NodeWatch {
    /// Tells the task which Nodes to watch. The other fields receive its results.
    subscribers: publish::Sender<Subscribers>,
    pub local: publish::Receiver<Lookup>,
    pub addresses: publish::Receiver<NodeAddresses>,
    pub inventory: publish::Receiver<Option<Arc<Inventory>>>,
}

impl NodeWatch {
    /// Returns the handle and the task that runs the watch. `name` is the configured name of the local node.
    pub fn new(name: String) -> (Self, impl Future<Output = ()> + Send) {
        let (subscribers, subscribers_rx) = publish::channel(Subscribers::default());
        let task = WatchTask::new(name);
        let handle = Self {
            subscribers,
            local: task.local.subscribe(),
            addresses: task.all_nodes.addresses.subscribe(),
            inventory: task.all_nodes.inventory.subscribe(),
        };
        (handle, task.run(subscribers_rx))
    }

    /// Subscribes to the local Node.
    pub fn local(&self, api: &Endpoints) -> publish::Receiver<Lookup> {
        self.add_subscriber(api, Interest::LocalNode);
        self.local.clone()
    }

    /// Subscribes to the addresses of all nodes.
    pub fn addresses(&self, api: &Endpoints) -> publish::Receiver<NodeAddresses> {
        self.add_subscriber(api, Interest::AllNodes);
        self.addresses.clone()
    }

    /// Subscribes to the labels and conditions of all nodes. They are `None` until the first list.
    pub fn inventory(&self, api: &Endpoints) -> publish::Receiver<Option<Arc<Inventory>>> {
        self.add_subscriber(api, Interest::AllNodes);
        self.inventory.clone()
    }

    /// Registers a subscriber. The watch restarts only if no earlier one had the same interest.
    fn add_subscriber(&self, api: &Endpoints, interest: Interest) {
        self.subscribers.update_if(|subscribers| {
            subscribers.api = Some(api.clone());
            let flag = match interest {
                Interest::LocalNode => &mut subscribers.need_local_node,
                Interest::AllNodes => &mut subscribers.need_all_nodes,
            };
            let is_new_interest = !*flag;
            *flag = true;
            is_new_interest
        });
    }
}

/// The IP addresses of all nodes by name, InternalIPs first. `None` until the first list; empty if the account cannot
/// list Nodes.
pub type NodeAddresses = Option<BTreeMap<String, Vec<IpAddr>>>;

/// The Node that vipcast runs on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct LocalNode {
    pub(crate) name: String,
    pub labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
    pub is_cordoned: bool,
}

/// The result of looking for the local Node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Lookup {
    /// No API server has replied yet, for this reason.
    Pending(Message),
    /// The last known state, which is kept during an API outage.
    Found(LocalNode),
    /// The Node is missing, ambiguous or forbidden; the text includes the remedy.
    Failed(Message),
}

/// What the subscribers need.
#[derive(Clone, Debug, Default)]
struct Subscribers {
    /// `None` until the first subscriber starts the watch.
    api: Option<Endpoints>,
    /// Whether a subscriber needs the local Node.
    need_local_node: bool,
    /// Whether a subscriber needs the addresses or the inventory of all Nodes.
    need_all_nodes: bool,
}

/// What one subscriber needs.
#[derive(Clone, Copy, Debug)]
enum Interest {
    LocalNode,
    AllNodes,
}

/// The task that runs the watch and publishes its results.
struct WatchTask {
    finder: LocalNodeFinder,
    local: publish::Sender<Lookup>,
    all_nodes: AllNodes,
}

impl WatchTask {
    fn new(name: String) -> Self {
        let local = publish::Sender::new(Lookup::Pending(format!("Node {name} has not been read yet").into()));
        Self { finder: LocalNodeFinder::new(name), local, all_nodes: AllNodes::default() }
    }

    /// Restarts the watch whenever it has to cover other Nodes.
    async fn run(mut self, mut subscribers: publish::Receiver<Subscribers>) {
        // Whether all Nodes are watched because the local one was not found by name. Each return of `watch` reverses
        // it.
        let mut is_searching = false;
        loop {
            let current_subscribers = subscribers.get_and_update();
            tokio::select! {
                () = self.watch(&current_subscribers, is_searching) => is_searching = !is_searching,
                Ok(()) = subscribers.changed() => {}
            }
        }
    }

    /// Runs the watch, and returns when the search for the local Node among all Nodes has to start or stop.
    async fn watch(&mut self, subscribers: &Subscribers, is_searching: bool) {
        let Some(api) = &subscribers.api else { return std::future::pending().await };
        let covers_all = subscribers.need_all_nodes || is_searching;
        let mut updates = self.open_watches(api, subscribers, covers_all);

        loop {
            let (source, update) = updates.next().await;
            let is_from_all_nodes = covers_all && source == Source::Preferred;
            match update {
                Ok(change) => {
                    if is_from_all_nodes && subscribers.need_all_nodes {
                        self.all_nodes.update(&change);
                    }
                    let lookup = self.finder.identify(change);
                    let is_found = matches!(lookup, Lookup::Found(_));
                    // The Node may still be found by its label, so a miss by name alone is not reported.
                    if is_found || covers_all {
                        self.local.set(lookup);
                    }

                    // A search is needed while the Node is missing, unless the watch covers all Nodes anyway.
                    let needs_search = !is_found;
                    if !subscribers.need_all_nodes && needs_search != is_searching {
                        return;
                    }
                }
                // The local Node has not failed yet, because the fallback may read it by name.
                Err(ListError::Denied(_)) if is_from_all_nodes => self.all_nodes.publish_without_other_nodes(),
                Err(error) => self.report_error(&error),
            }
        }
    }

    /// Watches all Nodes if `covers_all`, and otherwise the local one by name.
    fn open_watches<'a>(
        &self,
        api: &'a Endpoints,
        subscribers: &Subscribers,
        covers_all: bool,
    ) -> Fallback<WatchUpdate<Node>, impl Fn() -> Option<Updates<WatchUpdate<Node>>> + use<'a>> {
        let by_name = Selector::Named(self.finder.node_name().to_owned());
        let select = if covers_all { Selector::All } else { by_name.clone() };
        // A denial that concerns only the local Node is published as a `Lookup`, and not logged here.
        let denial_impact = if subscribers.need_all_nodes { Some(WITHOUT_ADDRESSES) } else { None };
        let preferred = open_watch(api, select, denial_impact);

        // An account may be restricted to its own Node, as a kubelet is.
        let can_fall_back = covers_all && subscribers.need_local_node;
        Fallback::new(
            preferred,
            move || if can_fall_back { Some(open_watch(api, by_name.clone(), None)) } else { None },
        )
    }

    /// Publishes why the local Node could not be read.
    fn report_error(&self, error: &ListError) {
        let (ListError::Denied(cause) | ListError::Transient(cause)) = error;
        let reason = cause.message().prefixed(format!("failed to read the Node object {}: ", self.finder.node_name()));
        let is_pending = matches!(*self.local.get(), Lookup::Pending(_));
        match error {
            ListError::Denied(_) => {
                self.local.set(Lookup::Failed(reason));
            }
            ListError::Transient(_) if is_pending => {
                self.local.set(Lookup::Pending(reason));
            }
            // The last known state stays in effect during an API outage.
            ListError::Transient(_) => {}
        }
    }
}

/// Watches the selected Nodes. A denied list is logged with `denial_impact`, if there is one.
fn open_watch(api: &Endpoints, select: Selector, denial_impact: Option<&'static str>) -> Updates<WatchUpdate<Node>> {
    Watcher::<Node>::of_cluster(api.background_route("nodes"), select, REQUEST_TIMEOUT).into_updates(denial_impact)
}

/// The channels for the state of all Nodes. Both hold `None` until the first list has succeeded or been denied.
///
/// The inventory is always published first, because the reconciliation of Services waits for the addresses and needs
/// the inventory by then.
#[derive(Default)]
struct AllNodes {
    addresses: publish::Sender<NodeAddresses>,
    inventory: publish::Sender<Option<Arc<Inventory>>>,
}

impl AllNodes {
    fn update(&self, change: &WatchUpdate<Node>) {
        self.update_inventory(change);
        self.update_addresses(change);
    }

    /// Lets subscribers go on without the other nodes instead of waiting for a permission.
    fn publish_without_other_nodes(&self) {
        self.inventory.update(|nodes| {
            nodes.get_or_insert_default();
        });
        self.addresses.update(|nodes| {
            nodes.get_or_insert_default();
        });
    }

    fn update_inventory(&self, change: &WatchUpdate<Node>) {
        match change {
            WatchUpdate::Listed { items, .. } => {
                let by_name = items.iter().map(|node| (inventory_key(node), node.info())).collect();
                self.inventory.set(Some(Arc::new(by_name)));
            }
            WatchUpdate::Added(node) | WatchUpdate::Modified(node) => {
                let name = inventory_key(node);
                let info = node.info();
                self.inventory.update_if(|nodes| {
                    let nodes = nodes.get_or_insert_default();
                    // Most updates change nothing here, and must not copy the shared map.
                    if nodes.get(&name) == Some(&info) {
                        return false;
                    }
                    Arc::make_mut(nodes).insert(name, info);
                    true
                });
            }
            WatchUpdate::Deleted(node) => {
                let name = inventory_key(node);
                self.inventory.update_if(|nodes| {
                    let nodes = Arc::make_mut(nodes.get_or_insert_default());
                    nodes.remove(&name).is_some()
                });
            }
        }
    }

    fn update_addresses(&self, change: &WatchUpdate<Node>) {
        match change {
            WatchUpdate::Listed { items, .. } => {
                let by_name = items.iter().map(|node| (node.name_any(), node.addresses())).collect();
                self.addresses.set(Some(by_name));
            }
            WatchUpdate::Added(node) | WatchUpdate::Modified(node) => {
                let addresses = node.addresses();
                self.addresses.update_if(|nodes| {
                    let previous = nodes.get_or_insert_default().insert(node.name_any(), addresses.clone());
                    previous != Some(addresses)
                });
            }
            WatchUpdate::Deleted(node) => {
                let name = node.name_any();
                self.addresses.update_if(|nodes| nodes.get_or_insert_default().remove(&name).is_some());
            }
        }
    }
}

/// Elections and placement identify nodes by their lowercase names.
fn inventory_key(node: &Node) -> String {
    node.name_any().to_lowercase()
}

/// Picks the local Node from the updates of a watch.
///
/// The configured node name is usually the host name, which need not be the name of the Node. The Node is then found by
/// its hostname label.
struct LocalNodeFinder {
    /// The configured node name.
    name: String,
    /// The name of the Node that was last identified as the local one.
    resolved_name: String,
    /// The Nodes that match by name or by hostname label.
    candidates: BTreeMap<String, LocalNode>,
}

impl LocalNodeFinder {
    fn new(name: String) -> Self {
        Self { resolved_name: name.clone(), name, candidates: BTreeMap::new() }
    }

    /// The name of the local Node, or the configured name until that has been identified.
    fn node_name(&self) -> &str {
        &self.resolved_name
    }

    /// Applies an update and picks the local Node. Once identified, a Node stays the local one until it is deleted.
    fn identify(&mut self, change: WatchUpdate<Node>) -> Lookup {
        match change {
            WatchUpdate::Listed { items, .. } => {
                self.candidates.clear();
                for node in items {
                    self.update_candidate(node);
                }
            }
            WatchUpdate::Added(node) | WatchUpdate::Modified(node) => self.update_candidate(node),
            WatchUpdate::Deleted(node) => {
                self.candidates.remove(&node.name_any());
            }
        }

        self.select_local()
    }

    /// Picks the Node that was identified before, or else the one with the configured name, or else the only candidate.
    fn select_local(&mut self) -> Lookup {
        let Self { name, resolved_name, candidates } = self;
        let sole_candidate = if candidates.len() == 1 { candidates.values().next() } else { None };
        let Some(node) = candidates.get(resolved_name).or_else(|| candidates.get(name)).or(sole_candidate) else {
            let candidate_names: Vec<&str> = candidates.keys().map(String::as_str).collect();
            let problem = match candidate_names.as_slice() {
                [] => format!("no Node is named {name} or has the label {HOSTNAME_LABEL}={name}"),
                several => format!("several Nodes have the label {HOSTNAME_LABEL}={name}: {}", several.join(", ")),
            };
            return Lookup::Failed(format!("{problem}; set --nodeName (vip_nodename) to the name of this Node").into());
        };

        if node.name != *resolved_name && node.name != *name {
            tracing::info!(
                node = node.name,
                host = name.as_str(),
                event = "node_found_by_hostname",
                "found this node by its hostname label"
            );
        }
        resolved_name.clone_from(&node.name);
        Lookup::Found(node.clone())
    }

    /// Records the Node if it matches by name or label, and otherwise forgets it.
    fn update_candidate(&mut self, node: Node) {
        let name = node.name_any();
        let is_cordoned = node.is_cordoned();
        let labels = node.metadata.labels.unwrap_or_default();
        let has_label = labels.get(HOSTNAME_LABEL).is_some_and(|label| label.eq_ignore_ascii_case(&self.name));
        if has_label || name == self.name || name == self.resolved_name {
            let annotations = node.metadata.annotations.unwrap_or_default();
            self.candidates.insert(name.clone(), LocalNode { name, labels, annotations, is_cordoned });
        } else {
            self.candidates.remove(&name);
        }
    }
}

/// The fields of a Node that vipcast reads.
#[derive(Clone, Debug, Deserialize)]
pub struct Node {
    #[serde(deserialize_with = "metadata")]
    metadata: ObjectMeta,
    spec: Option<NodeSpec>,
    status: Option<NodeStatus>,
}

#[derive(Clone, Debug, Deserialize)]
struct NodeSpec {
    unschedulable: Option<bool>,
    #[serde(rename = "podCIDRs")]
    pod_networks: Option<Vec<String>>,
}

#[derive(Clone, Debug, Deserialize)]
struct NodeStatus {
    addresses: Option<Vec<NodeAddress>>,
    conditions: Option<Vec<NodeCondition>>,
}

#[derive(Clone, Debug, Deserialize)]
struct NodeCondition {
    #[serde(rename = "type")]
    kind: String,
    status: String,
}

resource!(Node, ClusterResourceScope, "Node", "", "nodes");

impl Node {
    /// Its IP addresses, without the hostnames in the same list. InternalIPs come first, because other nodes may
    /// have no route to an ExternalIP.
    pub fn addresses(&self) -> Vec<IpAddr> {
        let all = self.status.iter().flat_map(|status| status.addresses.iter().flatten());
        let (internal, others): (Vec<_>, Vec<_>) = all.partition(|entry| entry.type_ == "InternalIP");
        internal.into_iter().chain(others).filter_map(|entry| entry.address.parse().ok()).collect()
    }

    /// Whether a condition is true. `None` if the Node does not report it.
    fn condition(&self, kind: &str) -> Option<bool> {
        let conditions = self.status.as_ref()?.conditions.as_ref()?;
        let condition = conditions.iter().find(|condition| condition.kind == kind)?;
        Some(condition.status == "True")
    }

    fn is_cordoned(&self) -> bool {
        self.spec.as_ref().and_then(|spec| spec.unschedulable).unwrap_or_default()
    }

    pub fn info(&self) -> NodeInfo {
        let is_network_unavailable = self.condition("NetworkUnavailable") == Some(true);
        // A Node that does not report the condition counts as ready.
        let is_ready = self.condition("Ready") != Some(false) && !is_network_unavailable;
        let pod_networks = self.spec.iter().flat_map(|spec| spec.pod_networks.iter().flatten());
        let pod_networks = pod_networks.filter_map(|text| text.parse().ok()).collect();
        NodeInfo {
            uid: self.uid().unwrap_or_default(),
            labels: self.labels().clone(),
            is_ready,
            is_network_unavailable,
            pod_networks,
        }
    }
}

#[cfg(test)]
mod tests;
