//! The controller for Services of type LoadBalancer.

use std::net::IpAddr;
use std::sync::Arc;

#[cfg(feature = "daemon")]
pub use daemon::{follow, follow_nodes};

use crate::base::vip::ObjectName;
use crate::controller::ipam::pool::{Allocation, Pool};
#[cfg(feature = "daemon")]
pub use crate::controller::{
    Allocator as Assigner, DhcpLeaser as Leaser, ServiceWriter as Writer, watch_pool as follow_pool,
};
pub use crate::controller::{
    DesiredServices as Asked, DhcpRequest as ByDhcp, HostState as Host, Ingress, LoadBalancer, Origin, Port, Readiness,
    ReservedBy as Whose, ServiceCache as Services, ServiceObject as Object, ServiceRequest as Wanted,
    ServiceSpec as Spec, ServiceStatus as Status, ServiceVerdict as Verdict, StatusCondition as Condition, read,
};

/// IP address management for Services.
pub mod ipam {
    #[cfg(feature = "daemon")]
    pub use super::{Assigner, Leaser};

    /// Address pools in the ConfigMap format of kube-vip-cloud-provider.
    pub mod pool {
        pub use crate::controller::ipam::pool::{AddressUsers as Taken, Allocation as Grant, Pool};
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
        Arc::unwrap_or_clone(self.reconcile(host).desired)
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

impl Wanted {
    /// Whether both Services can share an address: their ports differ and the same nodes serve them.
    #[must_use]
    pub fn goes_with(&self, other: &Self) -> bool {
        self.can_share_with(other)
    }
}

impl Pool {
    /// Chooses addresses for a Service in this namespace.
    ///
    /// # Errors
    /// If the pool is missing, invalid or exhausted.
    pub fn grant(&self, namespace: &str, wanted: &Wanted, taken: &ipam::pool::Taken) -> Result<Allocation, String> {
        let held: &[IpAddr] = &[];
        self.allocate(namespace, wanted, held, taken, |_| false).map_err(|error| error.to_string())
    }
}

#[cfg(feature = "daemon")]
mod daemon {
    use std::collections::BTreeMap;
    use std::io;
    use std::net::IpAddr;
    use std::sync::Arc;

    use tokio::sync::watch;

    use super::{Asked, Host, Services, Writer};
    use crate::base::publish;
    use crate::controller::reconciled::Reconciled;
    use crate::controller::{Reporting, run_reconciler};
    use crate::host::net::Links;
    use crate::integrations::kube::Endpoints;
    use crate::integrations::kube::nodes::NodeWatch;
    use crate::settings::ServicesConfig;

    impl Writer {
        /// Records an Event for each change in the state of a Service, until the process exits.
        pub async fn keep_people_informed(self) {
            self.record_events(Reporting::default()).await;
        }

        /// Updates Service statuses until the process exits.
        ///
        /// # Errors
        /// If a timer cannot be created.
        pub async fn keep_statuses(self) -> io::Result<()> {
            self.write_statuses(Reporting::default()).await
        }
    }

    /// Reconciles Services until the process exits. The last known state is kept during an API outage.
    ///
    /// # Errors
    /// If a timer cannot be created.
    pub async fn follow(
        config: ServicesConfig,
        api: Endpoints,
        host: watch::Receiver<Host>,
        asked: watch::Sender<Arc<Asked>>,
    ) -> io::Result<()> {
        let (reconciled, mut results) = watch::channel(Arc::<Reconciled>::default());
        let forward = async {
            while results.changed().await.is_ok() {
                let desired = results.borrow_and_update().desired.clone();
                publish::set(&asked, desired);
            }
        };
        let links = watch::channel(Links::new()).1;
        tokio::join!(run_reconciler(Services::new(config), api, host, links, None, reconciled), forward).0
    }

    /// Publishes the addresses of all nodes by name, from a watch of its own. They are empty if the account cannot list
    /// Nodes.
    pub async fn follow_nodes(api: Endpoints, addresses: watch::Sender<Option<BTreeMap<String, Vec<IpAddr>>>>) {
        let (nodes, run) = NodeWatch::new(String::new());
        let mut known = nodes.addresses(&api);
        let forward = async {
            while known.changed().await.is_ok() {
                let current = known.borrow_and_update().clone();
                publish::set(&addresses, current);
            }
        };
        tokio::join!(run, forward);
    }
}
