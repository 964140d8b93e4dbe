//! Chooses the lease of each Service, and collects the nodes that may hold each lease.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::ServiceCache;
use crate::base::vip::{Nodes, ObjectName};
use crate::controller::ServiceRequest;
use crate::settings::{Election, LeaseConfig};

/// Number of leases that `--servicesElection` spreads Services over, which bounds the load on the API.
pub(super) const SHARED_LEASES: u64 = 8;
/// Precedes the name of a Service in the name of its own lease, as in kube-vip.
const DEDICATED_PREFIX: &str = "kubevip-";

/// The nodes that can serve a Service under its lease.
#[derive(Clone, Debug)]
pub(super) enum EligibleNodes {
    All,
    Only(BTreeSet<String>),
}

/// The Services under one lease.
#[derive(Clone, Debug, Default)]
pub(super) struct LeaseUsers {
    /// The Services that any node can serve.
    unrestricted: BTreeSet<ObjectName>,
    /// The Services with policy Local, each with the nodes that have its endpoints.
    restricted: BTreeMap<ObjectName, BTreeSet<String>>,
}

impl LeaseUsers {
    pub(super) fn insert(&mut self, service: ObjectName, eligible: EligibleNodes) {
        match eligible {
            EligibleNodes::All => {
                self.unrestricted.insert(service);
            }
            EligibleNodes::Only(nodes) => {
                self.restricted.insert(service, nodes);
            }
        }
    }

    pub(super) fn remove(&mut self, service: &ObjectName) {
        self.unrestricted.remove(service);
        self.restricted.remove(service);
    }

    /// The nodes that can serve any of the Services. `None` if there are none, so that no election is held.
    pub(super) fn eligible(&self) -> Option<EligibleNodes> {
        if !self.unrestricted.is_empty() {
            return Some(EligibleNodes::All);
        }
        let nodes: BTreeSet<String> = self.restricted.values().flatten().cloned().collect();
        if nodes.is_empty() { None } else { Some(EligibleNodes::Only(nodes)) }
    }
}

impl ServiceCache {
    /// The nodes that can serve a Service under a per-Service or shared lease. `None` if it needs no such lease.
    pub(super) fn eligible(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        nodes: &Nodes,
        addresses: &[IpAddr],
    ) -> Option<EligibleNodes> {
        let lease = nodes.lease()?;
        // All nodes take part in the election for the global lease, whichever Services use it.
        if self.config.for_all().is_some_and(|for_all| for_all.lease() == *lease) {
            return None;
        }
        if !request.is_local {
            return Some(EligibleNodes::All);
        }
        let ready = self.readiness(name, addresses).nodes().clone();
        if ready.is_empty() { None } else { Some(EligibleNodes::Only(ready)) }
    }

    /// Which nodes serve a Service.
    pub(super) fn nodes(&self, name: &ObjectName, request: &ServiceRequest) -> Nodes {
        let Some(lease) = &self.config.lease else { return Nodes::All };
        let has_own_lease = request.wants_dedicated_lease && self.config.leases_on_demand;
        match self.config.election {
            Election::Each => Nodes::Holder(spread_lease(name, request, lease)),
            Election::One | Election::None if has_own_lease => Nodes::Holder(dedicated_lease(name)),
            Election::One => Nodes::Holder(lease.lease()),
            Election::None => Nodes::All,
        }
    }
}

/// The lease of a Service with `--servicesElection`. `main` is the Services lease.
fn spread_lease(name: &ObjectName, request: &ServiceRequest, main: &LeaseConfig) -> ObjectName {
    if let Some(named) = &request.lease {
        return named.clone();
    }
    // With policy Local, the eligible nodes differ from Service to Service.
    if request.is_local || request.wants_dedicated_lease {
        return dedicated_lease(name);
    }
    // Hash the address, so that Services that share it keep their lease when one of them is deleted.
    let address = request.addresses.first().map(ToString::to_string).unwrap_or_default();
    let group = main.lease().hash_with(&address) % SHARED_LEASES;
    ObjectName::new(&main.namespace, &format!("{}-{group}", main.name))
}

/// The lease that belongs to one Service alone.
pub(in crate::controller) fn dedicated_lease(service: &ObjectName) -> ObjectName {
    let (namespace, name) = service.parts();
    ObjectName::new(namespace, &format!("{DEDICATED_PREFIX}{name}"))
}
