//! The one Node watch, shared by Services, `--drainOnCordon`, node annotations and node selectors.
//!
//! The watch starts with its first subscriber and covers only the local Node, unless a subscriber needs the addresses
//! of all nodes or the local Node has to be found by its hostname label.

mod all;
mod finder;
mod object;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::Endpoints;
use super::follow::{Fallback, ListError, Selector, Source, Updates, WatchUpdate, Watcher};
use super::inventory::Inventory;
use crate::base::publish;
use all::AllNodes;
use finder::LocalNodeFinder;
pub(crate) use object::Node;

/// Time after which an unresponsive API server is given up.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// The impact of a denied list of all Nodes.
pub(crate) const WITHOUT_ADDRESSES: &str = "Service addresses are not checked against the addresses of other nodes";

/// The IP addresses of all nodes by name, InternalIPs first. `None` until the first list; empty if the account cannot
/// list Nodes.
pub(crate) type NodeAddresses = Option<BTreeMap<String, Vec<IpAddr>>>;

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

/// A handle for subscribing to the watch.
#[derive(Clone, Debug)]
pub(crate) struct NodeWatch {
    /// Tells the task which Nodes to watch. The other fields receive its results.
    subscribers: publish::Sender<Subscribers>,
    local: publish::Receiver<Lookup>,
    addresses: publish::Receiver<NodeAddresses>,
    inventory: publish::Receiver<Option<Arc<Inventory>>>,
}

impl NodeWatch {
    /// Returns the handle and the task that runs the watch. `name` is the configured name of the local node.
    pub(crate) fn new(name: String) -> (Self, impl Future<Output = ()> + Send) {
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
    pub(crate) fn local(&self, api: &Endpoints) -> publish::Receiver<Lookup> {
        self.add_subscriber(api, Interest::LocalNode);
        self.local.clone()
    }

    /// Subscribes to the addresses of all nodes.
    pub(crate) fn addresses(&self, api: &Endpoints) -> publish::Receiver<NodeAddresses> {
        self.add_subscriber(api, Interest::AllNodes);
        self.addresses.clone()
    }

    /// Subscribes to the labels and conditions of all nodes. They are `None` until the first list.
    pub(crate) fn inventory(&self, api: &Endpoints) -> publish::Receiver<Option<Arc<Inventory>>> {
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

/// The task that runs the watch and publishes its results.
struct WatchTask {
    finder: LocalNodeFinder,
    local: publish::Sender<Lookup>,
    all_nodes: AllNodes,
}

impl WatchTask {
    fn new(name: String) -> Self {
        let local = publish::Sender::new(Lookup::Pending(format!("Node {name} has not been read yet")));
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
        let reason = format!("failed to read the Node object {}: {error}", self.finder.node_name());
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
    Watcher::<Node>::of_cluster(api.route("nodes"), select, REQUEST_TIMEOUT).into_updates(denial_impact)
}

#[cfg(test)]
mod tests;
