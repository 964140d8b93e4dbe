//! The declared pools, and the rules by which a Service gets their addresses. Performs no I/O.

pub(super) mod choice;
pub mod config_map;
pub mod model;
pub mod node_addresses;
pub(super) mod renumbering;

use std::sync::Arc;

use self::config_map::Pool;
use self::model::Model;

/// The declared pools.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Pools {
    /// kube-vip's ConfigMap. A Service uses the pool of its namespace, and its annotations record the allocation.
    ConfigMap(Arc<Pool>),
    /// MetalLB's objects. A Service may use several pools, and its status records the allocation.
    Objects(Arc<Model>),
}

impl Pools {
    /// Every valid pool.
    pub(crate) fn all(&self) -> Vec<model::AddressPool> {
        match self {
            Self::ConfigMap(pool) => pool.all(),
            Self::Objects(model) => model.pools.clone(),
        }
    }

    pub(super) fn named(&self, name: &str) -> Option<model::AddressPool> {
        match self {
            Self::ConfigMap(pool) => pool.named(name),
            Self::Objects(model) => model.pools.iter().find(|pool| *pool.name == *name).cloned(),
        }
    }

    /// Whether any pool may be open to the addresses of nodes.
    pub(super) fn list_node_ports(&self) -> bool {
        match self {
            Self::ConfigMap(pool) => pool.lists_node_ports(),
            Self::Objects(model) => model.pools.iter().any(|pool| !pool.node_ports.is_empty()),
        }
    }
}
