use std::pin::pin;
use std::sync::OnceLock;
use std::task::{Context, Wake, Waker};

use serde_json::{Value, json};

use super::*;
use vipcast_base::inventory::HOSTNAME_LABEL;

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
