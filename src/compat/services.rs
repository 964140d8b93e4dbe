//! The controller for Services of type LoadBalancer.
//!
//! Preserves the released `vipcast::services`. It re-exports `controller` under the released names, and forwards each
//! renamed method.
//!
//! The released names cannot change. `Wanted` is the request of one Service, `Asked` is the desired state of all, and
//! to *see* an object is to apply it.

mod request;
mod state;
#[cfg(feature = "daemon")]
mod tasks;

use std::net::IpAddr;
use std::sync::Arc;

pub use self::request::{ByDhcp, Origin, Wanted, read};
pub use self::state::{Asked, Host, Verdict};
#[cfg(feature = "daemon")]
pub use self::tasks::{Assigner, Leaser, Writer, follow, follow_nodes, follow_pool};
use super::convert::Released as _;
use crate::base::vip::ObjectName;
use crate::controller::ipam::pool::{AddressUsers, Allocation, Pool};
pub use crate::controller::{
    Ingress, LoadBalancer, Port, Readiness, ReservedBy as Whose, ServiceCache as Services, ServiceObject as Object,
    ServiceSpec as Spec, ServiceStatus as Status, StatusCondition as Condition,
};

/// IP address management for Services.
pub mod ipam {
    #[cfg(feature = "daemon")]
    pub use super::{Assigner, Leaser};

    /// Address pools in the ConfigMap format of kube-vip-cloud-provider.
    pub mod pool {
        use std::collections::BTreeMap;
        use std::net::IpAddr;
        use std::sync::Arc;

        use crate::compat::services::Wanted;
        pub use crate::controller::ipam::pool::{Allocation as Grant, Pool};

        /// The Services that use each address. An address with an empty list cannot be shared.
        pub type Taken = BTreeMap<IpAddr, Vec<Arc<Wanted>>>;
    }
}

impl Services {
    /// Adds or updates a Service.
    pub fn see(&mut self, object: &Object) {
        self.apply(object);
    }

    /// Removes a Service.
    pub fn forget(&mut self, name: &ObjectName) {
        self.remove(name);
    }

    /// Adds or updates an EndpointSlice or Endpoints object, or removes it if `readiness` is `None`.
    pub fn see_endpoints(&mut self, service: ObjectName, object: String, readiness: Option<Readiness>) {
        self.apply_endpoints(service, object, readiness);
    }

    /// Computes the desired state for this host.
    pub fn asked(&mut self, host: &Host) -> Asked {
        Asked::from_internal(&self.reconcile(&host.to_internal()).desired)
    }
}

impl Readiness {
    /// Adds an endpoint with its `ready` and `serving` conditions.
    pub fn see(&mut self, node: Option<&str>, ready: bool, serves: bool) {
        self.add_endpoint(node, ready, serves);
    }

    /// Whether any endpoint can receive traffic. Terminating endpoints count if there are no ready ones.
    #[must_use]
    pub const fn is_there(&self) -> bool {
        self.has_endpoints()
    }
}

impl Pool {
    /// Chooses addresses for a Service in this namespace.
    ///
    /// # Errors
    /// If the pool is missing, invalid or exhausted.
    pub fn grant(&self, namespace: &str, wanted: &Wanted, taken: &ipam::pool::Taken) -> Result<Allocation, String> {
        let mut address_users = AddressUsers::new();
        for (address, users) in taken {
            address_users.insert(*address, users.iter().map(|user| Arc::new(user.to_internal())).collect());
        }

        // The released signature has neither the Service's current addresses nor the namespaces of the other Services.
        let current_addresses: &[IpAddr] = &[];
        let allocation = self.allocate(namespace, &wanted.to_internal(), current_addresses, &address_users, |_| false);
        allocation.map_err(|error| error.to_string())
    }
}
