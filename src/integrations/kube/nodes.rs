//! The one Node watch, shared by Services, `--drainOnCordon`, node annotations and node selectors.
//!
//! The watch starts with its first subscriber and covers only the local Node, unless a subscriber needs the addresses
//! of all nodes or the local Node has to be found by its hostname label.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use k8s_openapi::api::core::v1::NodeAddress;
use kube::ResourceExt as _;
use kube::api::ObjectMeta;
use serde::Deserialize;

use super::Endpoints;
use super::follow::{Fallback, ListError, Selector, Source, WatchUpdate, Watcher};
use super::inventory::{Inventory, NodeInfo};
use super::partial::{metadata, resource};
use crate::base::publish;

/// Time after which an unresponsive API server is given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The label that the kubelet sets to the hostname.
const HOSTNAME_LABEL: &str = "kubernetes.io/hostname";
/// The impact of a denied list of all Nodes.
pub(crate) const WITHOUT_ADDRESSES: &str = "Service addresses are not checked against the addresses of other nodes";

/// The IP addresses of all nodes by name, InternalIPs first. `None` until the first list; empty if the account cannot
/// list Nodes.
pub(crate) type NodeAddresses = Option<BTreeMap<String, Vec<IpAddr>>>;

/// The fields of a Node that vipcast reads.
#[derive(Clone, Debug, Deserialize)]
struct Node {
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
    fn addresses(&self) -> Vec<IpAddr> {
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

    fn info(&self) -> NodeInfo {
        let is_network_unavailable = self.condition("NetworkUnavailable") == Some(true);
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

/// The Node that vipcast runs on.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct LocalNode {
    pub(crate) name: String,
    pub(crate) labels: BTreeMap<String, String>,
    pub(crate) annotations: BTreeMap<String, String>,
    pub(crate) is_cordoned: bool,
}

/// The result of looking for the local Node.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Lookup {
    /// No API server has replied yet, for this reason.
    Pending(String),
    /// The last known state, which is kept during an API outage.
    Found(LocalNode),
    /// The Node is missing, ambiguous or forbidden; the text includes the remedy.
    Failed(String),
}

/// What the subscribers need.
#[derive(Clone, Debug, Default)]
struct Demand {
    api: Option<Endpoints>,
    /// Whether a subscriber needs the local Node.
    local: bool,
    /// Whether a subscriber needs the addresses or the inventory of all Nodes.
    all_nodes: bool,
}

/// A handle for subscribing to the watch.
#[derive(Clone, Debug)]
pub(crate) struct NodeWatch {
    demand: publish::Sender<Demand>,
    local: publish::Receiver<Lookup>,
    addresses: publish::Receiver<NodeAddresses>,
    inventory: publish::Receiver<Option<Arc<Inventory>>>,
}

impl NodeWatch {
    /// Returns the handle and the task that runs the watch. `name` is the configured name of the local node.
    pub(crate) fn new(name: String) -> (Self, impl Future<Output = ()> + Send) {
        let (demand, demand_rx) = publish::channel(Demand::default());
        let cache = Cache::new(name);
        let handle = Self {
            demand,
            local: cache.local.subscribe(),
            addresses: cache.addresses.subscribe(),
            inventory: cache.inventory.subscribe(),
        };
        (handle, cache.run(demand_rx))
    }

    /// Subscribes to the local Node.
    pub(crate) fn local(&self, api: &Endpoints) -> publish::Receiver<Lookup> {
        self.require(api, |demand| &mut demand.local);
        self.local.clone()
    }

    /// Subscribes to the addresses of all nodes.
    pub(crate) fn addresses(&self, api: &Endpoints) -> publish::Receiver<NodeAddresses> {
        self.require(api, |demand| &mut demand.all_nodes);
        self.addresses.clone()
    }

    /// Subscribes to the labels and conditions of all nodes. They are `None` until the first list.
    pub(crate) fn inventory(&self, api: &Endpoints) -> publish::Receiver<Option<Arc<Inventory>>> {
        self.require(api, |demand| &mut demand.all_nodes);
        self.inventory.clone()
    }

    /// Sets one flag of the demand. The watch restarts only if the flag was not set yet.
    fn require(&self, api: &Endpoints, flag: fn(&mut Demand) -> &mut bool) {
        self.demand.update_if(|demand| {
            demand.api = Some(api.clone());
            let was_required = std::mem::replace(flag(demand), true);
            !was_required
        });
    }
}

/// The state that the watch maintains.
struct Cache {
    /// The configured node name.
    name: String,
    /// The name of the Node that was last identified as the local one.
    resolved: String,
    /// The Nodes that match by name or by hostname label.
    candidates: BTreeMap<String, LocalNode>,
    local: publish::Sender<Lookup>,
    addresses: publish::Sender<NodeAddresses>,
    inventory: publish::Sender<Option<Arc<Inventory>>>,
}

impl Cache {
    fn new(name: String) -> Self {
        let local = publish::Sender::new(Lookup::Pending(format!("Node {name} has not been read yet")));
        let addresses = publish::Sender::new(None);
        let inventory = publish::Sender::new(None);
        Self { resolved: name.clone(), name, candidates: BTreeMap::new(), local, addresses, inventory }
    }

    async fn run(mut self, mut demand: publish::Receiver<Demand>) {
        let mut is_searching = false;
        loop {
            let current = demand.get_and_update();
            tokio::select! {
                () = self.watch(&current, is_searching) => is_searching = !is_searching,
                Ok(()) = demand.changed() => {}
            }
        }
    }

    /// Runs the watch, and returns when the search for the local Node among all Nodes has to start or stop.
    async fn watch(&mut self, demand: &Demand, is_searching: bool) {
        let Some(api) = &demand.api else { return std::future::pending().await };
        let open = |select, impact| {
            Watcher::<Node>::of_cluster(api.route("nodes"), select, REQUEST_TIMEOUT).into_updates(impact)
        };
        let named = Selector::Named(self.resolved.clone());
        let covers_all = demand.all_nodes || is_searching;
        let select = if covers_all { Selector::All } else { named.clone() };
        let preferred = open(select, demand.all_nodes.then_some(WITHOUT_ADDRESSES));

        // An account may be restricted to its own Node, as a kubelet is.
        let has_fallback = covers_all && demand.local;
        let mut updates = Fallback::new(preferred, || has_fallback.then(|| open(named.clone(), None)));

        loop {
            let (source, update) = updates.next().await;
            let is_from_all_nodes = covers_all && source == Source::Preferred;
            match update {
                Ok(change) => {
                    if is_from_all_nodes && demand.all_nodes {
                        // Reconciliation waits for the addresses, and needs the inventory by then.
                        self.update_inventory(&change);
                        self.update_addresses(&change);
                    }
                    let lookup = self.identify(change);
                    let is_found = matches!(lookup, Lookup::Found(_));
                    // The Node may still be found by its label, so a miss by name alone is not reported.
                    if is_found || covers_all {
                        self.local.set(lookup);
                    }

                    // A search is needed while the Node is missing, unless the watch covers all Nodes anyway.
                    let needs_search = !is_found;
                    if !demand.all_nodes && needs_search != is_searching {
                        return;
                    }
                }
                Err(ListError::Denied(_)) if is_from_all_nodes => self.publish_without_other_nodes(),
                Err(error) => self.report_error(&error),
            }
        }
    }

    fn report_error(&self, error: &ListError) {
        let reason = format!("failed to read the Node object {}: {error}", self.resolved);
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

    fn update_addresses(&self, change: &WatchUpdate<Node>) {
        match change {
            WatchUpdate::All { items, .. } => {
                let all = items.iter().map(|node| (node.name_any(), node.addresses())).collect();
                self.addresses.set(Some(all));
            }
            WatchUpdate::New(node) | WatchUpdate::Changed(node) => {
                let addresses = node.addresses();
                self.addresses.update_if(|known| {
                    let previous = known.get_or_insert_default().insert(node.name_any(), addresses.clone());
                    previous != Some(addresses)
                });
            }
            WatchUpdate::Gone(node) => {
                let name = node.name_any();
                self.addresses.update_if(|known| known.get_or_insert_default().remove(&name).is_some());
            }
        }
    }

    /// Lets subscribers go on without the other nodes instead of waiting for a permission.
    fn publish_without_other_nodes(&self) {
        self.inventory.update(|known| {
            known.get_or_insert_default();
        });
        self.addresses.update(|known| {
            known.get_or_insert_default();
        });
    }

    fn update_inventory(&self, change: &WatchUpdate<Node>) {
        // Elections and placement identify nodes by their lowercase names.
        let key = |node: &Node| node.name_any().to_lowercase();
        match change {
            WatchUpdate::All { items, .. } => {
                let all = items.iter().map(|node| (key(node), node.info())).collect();
                self.inventory.set(Some(Arc::new(all)));
            }
            WatchUpdate::New(node) | WatchUpdate::Changed(node) => {
                let name = key(node);
                let info = node.info();
                self.inventory.update_if(|known| {
                    let known = known.get_or_insert_default();
                    // Most updates change nothing here, and must not copy the shared map.
                    if known.get(&name) == Some(&info) {
                        return false;
                    }
                    Arc::make_mut(known).insert(name, info);
                    true
                });
            }
            WatchUpdate::Gone(node) => {
                let name = key(node);
                self.inventory.update_if(|known| Arc::make_mut(known.get_or_insert_default()).remove(&name).is_some());
            }
        }
    }

    /// Applies an update and picks the local Node. Once identified, a Node stays the local one until it is deleted.
    fn identify(&mut self, change: WatchUpdate<Node>) -> Lookup {
        match change {
            WatchUpdate::All { items, .. } => {
                self.candidates.clear();
                for node in items {
                    self.update_candidate(node);
                }
            }
            WatchUpdate::New(node) | WatchUpdate::Changed(node) => self.update_candidate(node),
            WatchUpdate::Gone(node) => {
                self.candidates.remove(&node.name_any());
            }
        }

        self.select_local()
    }

    /// Picks the Node that was identified before, or else the one with the configured name, or else the only candidate.
    fn select_local(&mut self) -> Lookup {
        let Self { name, resolved, candidates, .. } = self;
        let only = if candidates.len() == 1 { candidates.values().next() } else { None };
        let Some(node) = candidates.get(resolved).or_else(|| candidates.get(name)).or(only) else {
            let problem = match candidates.keys().map(String::as_str).collect::<Vec<_>>().as_slice() {
                [] => format!("no Node is named {name} or has the label {HOSTNAME_LABEL}={name}"),
                several => format!("several Nodes have the label {HOSTNAME_LABEL}={name}: {}", several.join(", ")),
            };
            return Lookup::Failed(format!("{problem}; set --nodeName (vip_nodename) to the name of this Node"));
        };

        if node.name != *resolved && node.name != *name {
            tracing::info!(
                node = node.name,
                host = name.as_str(),
                event = "node_found_by_hostname",
                "found this node by its hostname label"
            );
        }
        resolved.clone_from(&node.name);
        Lookup::Found(node.clone())
    }

    fn update_candidate(&mut self, node: Node) {
        let name = node.name_any();
        let labels = node.metadata.labels.unwrap_or_default();
        let has_label = labels.get(HOSTNAME_LABEL).is_some_and(|label| label.eq_ignore_ascii_case(&self.name));
        if has_label || name == self.name || name == self.resolved {
            let annotations = node.metadata.annotations.unwrap_or_default();
            let is_cordoned = node.spec.and_then(|spec| spec.unschedulable).unwrap_or_default();
            self.candidates.insert(name.clone(), LocalNode { name, labels, annotations, is_cordoned });
        } else {
            self.candidates.remove(&name);
        }
    }
}

#[cfg(test)]
mod tests;
