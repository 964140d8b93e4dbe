use std::pin::pin;
use std::sync::OnceLock;
use std::task::{Context, Wake, Waker};

use serde_json::{Value, json};

use super::*;
use crate::kube::scripted::{Received, ScriptedApi, failure, unchanging};
use vipcast_base::call::CallError;
use vipcast_base::inventory::HOSTNAME_LABEL;
use vipcast_host::namespace::expect;

fn node(name: &str, hostname: &str) -> Node {
    serde_json::from_value(json!({"metadata": {"name": name, "labels": {HOSTNAME_LABEL: hostname}}})).unwrap()
}

#[test]
fn the_local_node_is_found_by_name_or_by_a_unique_hostname_label() {
    let mut finder = LocalNodeFinder::new("h1".to_owned());
    let mut after = |seen| match finder.identify(seen) {
        Lookup::Found(node) => node.name,
        Lookup::Failed(reason) | Lookup::Pending(reason) => reason.cause.split(';').next().unwrap().to_owned(),
    };
    let list = |items| WatchUpdate::Listed { version: String::new(), items };
    assert_eq!(after(list(vec![node("n0", "h0")])), "no Node is named h1 or has the label kubernetes.io/hostname=h1");
    assert_eq!(after(list(vec![node("a", "h1"), node("h1", "other")])), "h1");
    let ambiguous = "several Nodes have the label kubernetes.io/hostname=h1: n1, n2";
    assert_eq!(after(list(vec![node("n2", "H1"), node("n1", "h1")])), ambiguous);
    assert_eq!(after(WatchUpdate::Modified(node("n1", "other"))), "n2");
    assert_eq!(after(WatchUpdate::Added(node("n3", "h1"))), "n2");
    assert_eq!(after(WatchUpdate::Deleted(node("n2", "H1"))), "n3");
}

#[test]
fn only_an_unschedulable_node_is_cordoned() {
    let is_cordoned = |spec: Value| {
        let node = serde_json::from_value(json!({"metadata": {"name": "n1"}, "spec": spec})).unwrap();
        matches!(LocalNodeFinder::new("n1".to_owned()).identify(WatchUpdate::Added(node)), Lookup::Found(node) if node.is_cordoned)
    };
    let specs = [Value::Null, json!({}), json!({"unschedulable": false}), json!({"unschedulable": true})];
    assert_eq!(specs.map(is_cordoned), [false, false, false, true]);
}

#[test]
fn internal_addresses_come_first_in_their_own_order() {
    let all = [("ExternalIP", "203.0.113.1"), ("InternalIP", "fd00::1"), ("InternalIP", "10.0.0.1")];
    let all = all.map(|(kind, address)| json!({"type": kind, "address": address}));
    let node: Node = serde_json::from_value(json!({"metadata": {"name": "n1"}, "status": {"addresses": all}})).unwrap();
    assert_eq!(json!(node.addresses()), json!(["fd00::1", "10.0.0.1", "203.0.113.1"]));
}

#[test]
fn addresses_exclude_hostnames_and_are_published_only_on_change() {
    let all = json!([{"type": "Hostname", "address": "n1"}, {"type": "InternalIP", "address": "10.0.0.1"}]);
    let node: Node = serde_json::from_value(json!({"metadata": {"name": "n1"}, "status": {"addresses": all}})).unwrap();
    let nodes = AllNodes::default();
    let mut addresses = nodes.addresses.subscribe();
    let mut after = |seen| {
        nodes.update_addresses(&seen);
        (addresses.has_changed().unwrap(), json!(*addresses.get_and_update()))
    };
    assert_eq!(after(WatchUpdate::Listed { version: String::new(), items: Vec::new() }), (true, json!({})));
    assert_eq!(after(WatchUpdate::Added(node.clone())), (true, json!({"n1": ["10.0.0.1"]})));
    assert_eq!(after(WatchUpdate::Modified(node.clone())), (false, json!({"n1": ["10.0.0.1"]})));
    assert_eq!(after(WatchUpdate::Deleted(node)), (true, json!({})));
}

/// Reads the inventory at the moment at which it is woken, as a task on another thread might.
struct InventoryReader {
    inventory: publish::Receiver<Option<Arc<Inventory>>>,
    was_published: OnceLock<bool>,
}

impl Wake for InventoryReader {
    fn wake(self: Arc<Self>) {
        self.was_published.get_or_init(|| self.inventory.get().is_some());
    }
}

#[test]
fn the_inventory_is_published_before_the_addresses_if_nodes_cannot_be_listed() {
    let nodes = AllNodes::default();
    let reader = Arc::new(InventoryReader { inventory: nodes.inventory.subscribe(), was_published: OnceLock::new() });
    let waker = Waker::from(reader.clone());
    let mut addresses = nodes.addresses.subscribe();
    let mut changed = pin!(addresses.changed());
    assert!(changed.as_mut().poll(&mut Context::from_waker(&waker)).is_pending());

    nodes.publish_without_other_nodes();
    assert_eq!(reader.was_published.get(), Some(&true));
}

#[test]
fn a_node_is_ready_unless_it_reports_otherwise() {
    let info = |kind: &str, status: &str| {
        let node = json!({
            "metadata": {"name": "n1", "uid": "u", "labels": {"rack": "a"}},
            "spec": {"podCIDRs": ["10.244.1.0/24"]},
            "status": {"conditions": [{"type": kind, "status": status}]},
        });
        serde_json::from_value::<Node>(node).unwrap().info()
    };
    for (kind, status, is_ready, is_network_unavailable) in [
        ("Ready", "True", true, false),
        ("Ready", "False", false, false),
        ("Ready", "Unknown", false, false),
        ("NetworkUnavailable", "False", true, false),
        ("NetworkUnavailable", "True", false, true),
    ] {
        let labels = [("rack".to_owned(), "a".to_owned())].into();
        let pod_networks = vec!["10.244.1.0/24".parse().unwrap()];
        let expected = NodeInfo { uid: "u".to_owned(), labels, is_ready, is_network_unavailable, pod_networks };
        assert_eq!(info(kind, status), expected, "{kind} {status}");
    }
}

#[test]
fn the_inventory_follows_the_nodes_by_their_lowercase_names() {
    let nodes = AllNodes::default();
    let after = |change| {
        nodes.update(&change);
        let inventory = Option::clone(&nodes.inventory.get()).unwrap();
        Vec::from_iter(inventory.iter().map(|(name, info)| format!("{name}={}", info.labels[HOSTNAME_LABEL]))).join(" ")
    };
    let list = |items| WatchUpdate::Listed { version: String::new(), items };
    assert_eq!(after(list(vec![node("N1", "a")])), "n1=a");
    assert_eq!(after(WatchUpdate::Added(node("n2", "b"))), "n1=a n2=b");
    assert_eq!(after(WatchUpdate::Modified(node("N1", "c"))), "n1=c n2=b");
    assert_eq!(after(WatchUpdate::Deleted(node("N1", "c"))), "n2=b");
    assert_eq!(after(list(vec![node("n3", "d")])), "n3=d");
}

#[test]
fn an_outage_keeps_the_last_state_of_the_local_node_and_a_denial_does_not() {
    let mut task = WatchTask::new("n1".to_owned());
    let outage = ListError::Transient(CallError::unavailable("down"));
    task.report_error(&outage);
    assert_eq!(*task.local.get(), Lookup::Pending("failed to read the Node object n1: down".into()));

    let found = task.finder.identify(WatchUpdate::Added(node("n1", "n1")));
    task.local.send(found.clone());
    task.report_error(&outage);
    assert_eq!(*task.local.get(), found);
    task.report_error(&ListError::Denied(CallError::forbidden("denied")));
    assert_eq!(*task.local.get(), Lookup::Failed("failed to read the Node object n1: denied".into()));
}

/// A cluster with the Nodes `n1` and `n2` on the hosts `h1` and `h2`, and the watch of the node `name`.
fn cluster(name: &str, may_list_all: bool) -> (ScriptedApi, NodeWatch) {
    let api = ScriptedApi::new(move |request| {
        let is_by_name = request.uri.contains("metadata.name=");
        if !is_by_name && !may_list_all {
            return failure(403);
        }
        let is_selected = |number: &u8| !is_by_name || request.uri.contains(&format!("metadata.name=n{number}"));
        let object = |number| json!({"metadata": {"name": format!("n{number}"), "labels": {HOSTNAME_LABEL: format!("h{number}")}}});
        unchanging(request, &[1, 2].into_iter().filter(is_selected).map(object).collect())
    });
    let (nodes, task) = NodeWatch::new(name.to_owned());
    tokio::spawn(task);
    (api, nodes)
}

async fn found(mut local: publish::Receiver<Lookup>) -> String {
    let lookup = expect("the Node", local.wait_for(|lookup| !matches!(lookup, Lookup::Pending(_)))).await.unwrap();
    let Lookup::Found(node) = &*lookup else { panic!("{lookup:?}") };
    node.name.clone()
}

#[tokio::test]
async fn all_nodes_are_listed_only_for_a_subscriber_that_needs_them() {
    let (api, nodes) = cluster("n1", true);
    assert_eq!(found(nodes.local(&api.endpoints)).await, "n1");
    assert!(api.requests.get().iter().all(|request| request.uri.contains("metadata.name=n1")));
    assert_eq!(*nodes.addresses.get(), None);

    let addresses = expect("all Nodes", nodes.addresses(&api.endpoints).wait_for(Option::is_some)).await.unwrap();
    assert_eq!(json!(*addresses), json!({"n1": [], "n2": []}));
}

#[tokio::test]
async fn a_node_that_is_found_by_its_label_is_then_watched_by_its_name() {
    let (mut api, nodes) = cluster("h2", true);
    assert_eq!(found(nodes.local(&api.endpoints)).await, "n2");
    let is_own_watch = |request: &Received| request.is_watch() && request.uri.contains("metadata.name=n2");
    expect("the watch", api.requests.wait_for(|all| all.iter().any(is_own_watch))).await.unwrap();
}

#[tokio::test]
async fn an_account_that_may_read_only_its_own_node_works_without_the_others() {
    let (api, nodes) = cluster("n1", false);
    let inventory = nodes.inventory(&api.endpoints);
    assert_eq!(found(nodes.local(&api.endpoints)).await, "n1");
    assert_eq!(*inventory.get(), Some(Arc::default()));
    assert_eq!(*nodes.addresses.get(), Some(BTreeMap::new()));
}
