//! The two kinds of objects that declare pools. Performs no I/O.

use std::sync::Arc;

use super::pool::Pool;
#[cfg(feature = "daemon")]
use crate::controller::model::AddressPool;
use crate::controller::model::Model;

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
}
