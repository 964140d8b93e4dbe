//! Keeps what reconciliation reads from EndpointSlices and Endpoints. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::readiness::{API_SERVICE, Readiness};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::vip::ObjectName;

/// The endpoints of all Services, including those that vipcast does not manage.
#[derive(Clone, Debug, Default)]
pub(crate) struct EndpointCache {
    /// The slices of each Service.
    slices: BTreeMap<ObjectName, Vec<SliceSummary>>,
    pub(crate) sync: EndpointSync,
}

/// The state of the endpoint cache.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) enum EndpointSync {
    /// The first list is outstanding.
    #[default]
    Pending,
    Synced,
    /// The account cannot list endpoints, so the cache is empty or stale.
    Denied,
}

/// The compact form of a [`Readiness`]. There is one for each slice in the cluster.
#[derive(Clone, Debug)]
pub(crate) struct SliceSummary {
    pub(crate) name: Box<str>,
    family: Option<IpVersion>,
    is_ready: bool,
    is_serving: bool,
    /// The nodes with ready endpoints or, if there are none, with serving ones.
    nodes: Box<[NodeEndpoints]>,
    /// The other nodes with serving endpoints.
    terminating: Box<[Box<str>]>,
    servers: Box<[IpAddr]>,
}

/// The number of endpoints on one node.
#[derive(Clone, Debug)]
struct NodeEndpoints {
    node: Box<str>,
    count: u32,
}

impl SliceSummary {
    /// `name` is that of the EndpointSlice or Endpoints object.
    pub(crate) fn new(name: String, readiness: &Readiness) -> Self {
        Self::counted(name, readiness, |_| 1)
    }

    /// Like [`Self::new`], with the number of ready endpoints on each node.
    pub(crate) fn counted(name: String, readiness: &Readiness, count: impl Fn(&str) -> u32) -> Self {
        let nodes =
            readiness.nodes().iter().map(|node| NodeEndpoints { node: node.as_str().into(), count: count(node) });
        let terminating = readiness.serving.difference(readiness.nodes()).map(|node| node.as_str().into());
        Self {
            name: name.into(),
            family: readiness.family,
            is_ready: readiness.is_ready,
            is_serving: readiness.is_serving,
            nodes: nodes.collect(),
            terminating: terminating.collect(),
            servers: readiness.servers.iter().copied().collect(),
        }
    }
}

impl EndpointCache {
    pub(crate) fn clear(&mut self) {
        self.slices.clear();
    }

    pub(crate) fn insert(&mut self, service: &ObjectName, summary: SliceSummary) {
        let slices = self.slices.entry(service.clone()).or_insert_with(|| Vec::with_capacity(1));
        slices.retain(|slice| slice.name != summary.name);
        slices.push(summary);
    }

    pub(crate) fn remove(&mut self, service: &ObjectName, object: &str) {
        let Some(slices) = self.slices.get_mut(service) else { return };
        slices.retain(|slice| *slice.name != *object);
        if slices.is_empty() {
            self.slices.remove(service);
        }
    }

    /// The readiness of a Service in the IP families that `has_family` accepts.
    pub(crate) fn readiness(&self, service: &ObjectName, has_family: impl Fn(IpVersion) -> bool) -> Readiness {
        let mut joined = Readiness::default();
        for slice in self.slices.get(service).into_iter().flatten() {
            if slice.family.is_none_or(&has_family) {
                joined.is_ready |= slice.is_ready;
                joined.is_serving |= slice.is_serving;
                let nodes = if slice.is_ready { &mut joined.ready } else { &mut joined.serving };
                nodes.extend(slice.nodes.iter().map(|entry| entry.node.to_string()));
            }
        }
        joined
    }

    /// Whether a node has a ready endpoint of a Service, or one that is terminating and still serving.
    pub(crate) fn is_serving_on(&self, service: &ObjectName, node: &str) -> bool {
        let mut slices = self.slices.get(service).into_iter().flatten();
        slices.any(|slice| {
            let mut nodes = slice.nodes.iter().map(|entry| &entry.node).chain(&slice.terminating);
            nodes.any(|other| other.eq_ignore_ascii_case(node))
        })
    }

    /// The number of ready endpoints of one family that a Service has on a node.
    pub(crate) fn ready_count(&self, service: &ObjectName, family: IpVersion, node: &str) -> u32 {
        let slices = self.slices.get(service).into_iter().flatten();
        let ready = slices.filter(|slice| slice.is_ready && slice.family.is_none_or(|own| own == family));
        ready.flat_map(|slice| &slice.nodes).filter(|entry| *entry.node == *node).map(|entry| entry.count).sum()
    }

    /// The addresses of the API servers.
    pub(crate) fn api_servers(&self) -> BTreeSet<IpAddr> {
        let (namespace, name) = API_SERVICE;
        let slices = self.slices.get(&ObjectName::new(namespace, name)).into_iter().flatten();
        slices.flat_map(|slice| slice.servers.iter().copied()).collect()
    }
}
