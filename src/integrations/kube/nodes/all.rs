//! Publishes the addresses and the inventory of all Nodes.
//!
//! The inventory is always published first, because the reconciliation of Services waits for the addresses and needs
//! the inventory by then.

use std::sync::Arc;

use kube::ResourceExt as _;

use super::NodeAddresses;
use super::object::Node;
use crate::base::publish;
use crate::integrations::kube::follow::WatchUpdate;
use crate::integrations::kube::inventory::Inventory;

/// The channels for the state of all Nodes. Both hold `None` until the first list has succeeded or been denied.
#[derive(Default)]
pub(super) struct AllNodes {
    pub(super) addresses: publish::Sender<NodeAddresses>,
    pub(super) inventory: publish::Sender<Option<Arc<Inventory>>>,
}

impl AllNodes {
    pub(super) fn update(&self, change: &WatchUpdate<Node>) {
        self.update_inventory(change);
        self.update_addresses(change);
    }

    /// Lets subscribers go on without the other nodes instead of waiting for a permission.
    pub(super) fn publish_without_other_nodes(&self) {
        self.inventory.update(|nodes| {
            nodes.get_or_insert_default();
        });
        self.addresses.update(|nodes| {
            nodes.get_or_insert_default();
        });
    }

    fn update_inventory(&self, change: &WatchUpdate<Node>) {
        match change {
            WatchUpdate::All { items, .. } => {
                let by_name = items.iter().map(|node| (inventory_key(node), node.info())).collect();
                self.inventory.set(Some(Arc::new(by_name)));
            }
            WatchUpdate::New(node) | WatchUpdate::Changed(node) => {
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
            WatchUpdate::Gone(node) => {
                let name = inventory_key(node);
                self.inventory.update_if(|nodes| {
                    let nodes = Arc::make_mut(nodes.get_or_insert_default());
                    nodes.remove(&name).is_some()
                });
            }
        }
    }

    pub(super) fn update_addresses(&self, change: &WatchUpdate<Node>) {
        match change {
            WatchUpdate::All { items, .. } => {
                let by_name = items.iter().map(|node| (node.name_any(), node.addresses())).collect();
                self.addresses.set(Some(by_name));
            }
            WatchUpdate::New(node) | WatchUpdate::Changed(node) => {
                let addresses = node.addresses();
                self.addresses.update_if(|nodes| {
                    let previous = nodes.get_or_insert_default().insert(node.name_any(), addresses.clone());
                    previous != Some(addresses)
                });
            }
            WatchUpdate::Gone(node) => {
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
