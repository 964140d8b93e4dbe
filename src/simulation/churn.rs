//! The Services of a run, and the edits that a storm makes to them. The checker reads them, so this module uses nothing
//! of the product.

use std::collections::BTreeSet;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::scenario::{ADDRESSES, CONTROL_PLANE, Topology};

const EDITS: usize = 12;

/// `externalTrafficPolicy`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Policy {
    Cluster,
    Local,
}

/// A Service and its EndpointSlice. No two have the same address at one time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Service {
    /// Gives the name, the UID and the age. It is never used again.
    pub(super) id: usize,
    pub(super) address: usize,
    /// Whether the status has the address. Otherwise its first owner probes for a conflict.
    pub(super) has_status: bool,
    pub(super) policy: Policy,
    /// The nodes with a ready pod.
    pub(super) pods: BTreeSet<usize>,
}

/// All Services at one time.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Services(pub(super) Vec<Service>);

impl Services {
    /// Those with which every run starts.
    pub(super) fn initial() -> Self {
        let service = |id| Service { id, address: id, has_status: true, policy: Policy::Cluster, pods: [0].into() };
        Self((CONTROL_PLANE + 1..ADDRESSES).map(service).collect())
    }

    pub(super) fn get(&self, id: usize) -> Option<&Service> {
        self.0.iter().find(|service| service.id == id)
    }

    /// Whether some node should serve the address.
    pub(super) fn is_wanted(&self, address: usize) -> bool {
        address == CONTROL_PLANE || self.0.iter().any(|service| service.address == address && !service.pods.is_empty())
    }

    /// Whether the traffic that `node` receives for the address reaches a pod.
    pub(super) fn reaches_pod(&self, address: usize, node: usize) -> bool {
        let is_dropped = |service: &Service| {
            service.address == address && service.policy == Policy::Local && !service.pods.contains(&node)
        };
        self.is_wanted(address) && !self.0.iter().any(is_dropped)
    }
}

/// A change of one Service.
#[derive(Clone)]
pub(super) struct Edit {
    pub(super) at: Duration,
    pub(super) result: Services,
}

/// The edits of a run whose faults begin after `start`. They have their own random stream, and so change no fault.
pub(super) fn edits(seed: u64, topology: &Topology, start: Duration) -> Vec<Edit> {
    if !topology.has_churn {
        return Vec::new();
    }
    let random = StdRng::seed_from_u64(!seed);
    let mut editor = Editor { random, nodes: topology.nodes, services: Services::initial().0, next_id: ADDRESSES };
    let mut at = start;
    let mut edits = Vec::new();
    for _ in 0..EDITS {
        at += topology.timers.stretch(editor.pause());
        editor.edit();
        edits.push(Edit { at, result: Services(editor.services.clone()) });
    }
    edits
}

struct Editor {
    random: StdRng,
    nodes: usize,
    services: Vec<Service>,
    next_id: usize,
}

impl Editor {
    /// A third of the edits come while even a healthy cluster is still applying the previous one.
    fn pause(&mut self) -> Duration {
        let limit = if self.random.random_ratio(1, 3) { 100 } else { 5000 };
        Duration::from_millis(self.random.random_range(0..limit))
    }

    fn edit(&mut self) {
        let address = self.random.random_range(CONTROL_PLANE + 1..ADDRESSES);
        let node = self.random.random_range(0..self.nodes);
        let Some(index) = self.services.iter().position(|service| service.address == address) else {
            return self.reuse(address, node);
        };
        let service = &mut self.services[index];
        match (self.random.random_range(0..10), service.policy) {
            (0..3, _) => {
                self.services.remove(index);
            }
            _ if service.pods.is_empty() => service.pods = [node].into(),
            (3, _) => {
                service.pods.pop_first();
            }
            (_, Policy::Cluster) => service.policy = Policy::Local,
            (4, Policy::Local) => service.policy = Policy::Cluster,
            (5 | 6, Policy::Local) => {
                service.pods.insert(node);
            }
            (_, Policy::Local) => service.pods = [node].into(),
        }
    }

    /// Gives a free address to an existing Service, or to a new one with a pod on `node`.
    fn reuse(&mut self, address: usize, node: usize) {
        if let Some(service) = self.services.first_mut()
            && self.random.random_ratio(1, 4)
        {
            service.address = address;
            service.has_status = false;
            return;
        }
        let policy = if self.random.random_bool(0.5) { Policy::Local } else { Policy::Cluster };
        self.services.push(Service { id: self.next_id, address, has_status: false, policy, pods: [node].into() });
        self.next_id += 1;
    }
}
