//! The two kinds of objects that declare pools. Performs no I/O.

#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon allocates"))]
pub(super) mod choice;
pub(crate) mod config_map;
pub(crate) mod model;
pub(crate) mod node_addresses;
pub(super) mod renumbering;

use std::sync::Arc;

use self::config_map::Pool;
use self::model::Model;
#[cfg(feature = "daemon")]
use {
    self::{choice::Applicant, model::AddressPool, node_addresses::NodePorts, renumbering::Renumbering},
    crate::controller::reconcile::ServiceVerdict,
    std::net::IpAddr,
};

/// The declared pools.
#[derive(Clone, Debug, PartialEq, Eq)]
#[cfg_attr(not(feature = "daemon"), expect(dead_code, reason = "only the daemon allocates addresses"))]
pub(crate) enum Pools {
    /// kube-vip's ConfigMap. A Service uses the pool of its namespace, and its annotations record the allocation.
    ConfigMap(Arc<Pool>),
    /// MetalLB's objects. A Service may use several pools, and its status records the allocation.
    Objects(Arc<Model>),
}

#[cfg(feature = "daemon")]
impl Pools {
    /// Every valid pool.
    pub(crate) fn all(&self) -> Vec<AddressPool> {
        match self {
            Self::ConfigMap(pool) => pool.all(),
            Self::Objects(model) => model.pools.clone(),
        }
    }

    /// Whether any pool may be open to the addresses of nodes.
    pub(super) fn list_node_ports(&self) -> bool {
        match self {
            Self::ConfigMap(pool) => pool.lists_node_ports(),
            Self::Objects(model) => model.pools.iter().any(|pool| !pool.node_ports.is_empty()),
        }
    }

    /// The ports that a Service may use at a node's address. `None` if no pool of the Service contains that.
    pub(super) fn node_ports(&self, verdict: &ServiceVerdict, address: IpAddr) -> Option<NodePorts> {
        let (namespace, _) = verdict.name.parts();
        match self {
            Self::ConfigMap(pool) => pool.node_ports(namespace, address),
            Self::Objects(model) => model.node_ports(namespace, &verdict.pool_request.as_ref()?.labels, address),
        }
    }

    /// The address of a Service that has to follow the prefix of its pool.
    pub(super) fn renumbering(&self, verdict: &ServiceVerdict) -> Option<Renumbering> {
        let (namespace, _) = verdict.name.parts();
        match self {
            Self::ConfigMap(pool) => pool.renumbering(namespace, &verdict.request),
            Self::Objects(model) => Applicant::of(verdict)?.renumbering(model),
        }
    }
}
