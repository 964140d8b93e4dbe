//! Finds the vipcast processes of a cluster. Pure.
//!
//! There are three sources. Each process that takes part in an election in Kubernetes writes a candidate Lease with its
//! health and the address of its status page. A pod reveals a process that has no such Lease. The status of one process
//! also lists the other candidates that it knows.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use k8s_openapi::api::coordination::v1::Lease;

use super::address::Address;
use super::api::percent_encode;
use super::data::{NodeResponse, statuses};
use super::pod::{Container, Pod};
use crate::daemon::http::DEFAULT_PORT;
use vipcast_base::vip::NodeHealth;
use vipcast_ownership::status_page::StatusKey;
use vipcast_ownership_core::election::candidates::{HEALTH, LEASE, PAGE, REASON, encode_health};
use vipcast_ownership_core::election::record::INSTANCE;
use vipcast_settings::options::{CONFIG_FILE, HTTP};
use vipcast_settings::split_host_port;

/// One process. A node can run two: one for the control plane and one for Services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Instance {
    /// The node's name, which is unknown for an address from the command line.
    pub(super) node: Option<String>,
    /// Where it serves its status, if that is known.
    pub(super) address: Option<Address>,
    pub(super) pod: Option<PodInfo>,
    /// `None` if it has no candidate Lease.
    pub(super) report: Option<LeaseReport>,
    /// Whether it is only known to be a Node of the cluster, which may not run vipcast.
    pub(super) is_guess: bool,
    /// The key of its status page, if it has published one.
    pub(super) status_key: Option<StatusKey>,
}

/// The pod in which a process runs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PodInfo {
    namespace: String,
    pub(super) name: String,
    /// Where it serves its status, by the pod's current IP address.
    address: Option<Address>,
    /// Why its container is not running, such as `CrashLoopBackOff`.
    pub(super) waiting: Option<String>,
}

/// What a process last wrote to its candidate Lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaseReport {
    /// The node's health.
    pub(super) state: String,
    /// Why it is unhealthy. Empty otherwise.
    pub(super) reason: String,
    /// The time of the write, in Unix seconds on the process's clock.
    pub(super) renewed_at: i64,
}

impl Instance {
    /// A process of which only the address is known.
    pub(super) fn at(address: Address) -> Self {
        Self { address: Some(address), ..Self::default() }
    }

    /// The addresses to query. A Lease keeps the old address of a renumbered node, but the kubelet updates the pod.
    pub(super) fn addresses(&self) -> Vec<Address> {
        let pod_address = self.pod.as_ref().and_then(|pod| pod.address.as_ref());
        let mut addresses: Vec<Address> = self.address.iter().chain(pod_address).cloned().collect();
        addresses.dedup();
        addresses
    }

    /// The node name that the process reports. A pod alone does not show which name its vipcast uses.
    pub(super) fn reliable_name(&self) -> Option<&str> {
        let is_known_only_by_pod = self.pod.is_some() && self.report.is_none();
        if is_known_only_by_pod { None } else { self.node.as_deref() }
    }

    /// The path of its status through the API server's proxy.
    pub(super) fn proxy_path(&self) -> Option<String> {
        let PodInfo { namespace, name, .. } = self.pod.as_ref()?;
        let port = self.port()?;
        Some(format!("/api/v1/namespaces/{namespace}/pods/{}:{port}/proxy/status", percent_encode(name)))
    }

    fn key(&self) -> ProcessKey {
        ProcessKey { node: self.node.clone(), port: self.port() }
    }

    pub(super) fn port(&self) -> Option<u16> {
        self.address.as_ref().map(Address::port)
    }
}

/// The processes that have a candidate Lease, a pod, or both.
pub(super) fn instances(leases: &[Lease], pods: &[Pod], namespace: &str) -> Vec<Instance> {
    // One process has a Lease for the control plane and one for Services. The newer one takes precedence.
    let mut candidates: Vec<Instance> = leases.iter().filter_map(from_candidate_lease).collect();
    candidates.sort_by_key(|instance| instance.report.as_ref().map(|report| report.renewed_at));
    let mut instances = Instances::new();
    for instance in candidates {
        instances.insert(instance.key(), instance);
    }

    for pod in pods {
        add_pod(&mut instances, pod, namespace);
    }
    instances.into_values().collect()
}

/// Identifies a process. Those on one node differ in their status port.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ProcessKey {
    pub(super) node: Option<String>,
    pub(super) port: Option<u16>,
}

type Instances = BTreeMap<ProcessKey, Instance>;

/// Attaches a daemon's pod to the instance that its Lease describes, or adds an instance. Ignores other pods.
fn add_pod(instances: &mut Instances, pod: &Pod, namespace: &str) {
    let Some(container) = pod.daemon_container() else { return };
    let Some(node) = pod.node_name() else { return };
    let Some(name) = pod.name() else { return };
    let node = Some(node.to_owned());

    let Listener { host, port } = status_listener(instances, container, &node);
    // A daemon that listens on all addresses can be reached at the pod's, which is that of the node.
    let host = host.or(pod.ip());
    let address = host.zip(port).map(|(host, port)| Address { host: host.to_owned(), port });

    let mut key = ProcessKey { node: node.clone(), port };
    // With --nodeName, the Lease may name the node differently, so it is matched by its address instead.
    if !instances.contains_key(&key)
        && address.is_some()
        && let Some((lease_key, _)) = instances.iter().find(|(_, instance)| instance.address == address)
    {
        key = lease_key.clone();
    }

    let instance = instances.entry(key).or_insert(Instance { node, address: address.clone(), ..Instance::default() });
    let waiting = pod.waiting_reason().map(str::to_owned);
    instance.pod = Some(PodInfo { namespace: namespace.to_owned(), name: name.to_owned(), address, waiting });
}

/// Where a container serves its status.
struct Listener<'a> {
    /// `None` unless it listens on one specific IP address.
    host: Option<&'a str>,
    /// `None` if other hosts cannot query it.
    port: Option<u16>,
}

/// Where the daemon in `container` serves its status, according to its options or else its node's Lease.
fn status_listener<'a>(instances: &Instances, container: Container<'a>, node: &Option<String>) -> Listener<'a> {
    if let Some(text) = container.option(&HTTP) {
        return parse_listener(text);
    }

    // A configuration file may set another port, which only the Lease reveals.
    let at_default_port = ProcessKey { node: node.clone(), port: Some(DEFAULT_PORT) };
    let may_have_other_port = container.option(&CONFIG_FILE).is_some() && !instances.contains_key(&at_default_port);
    if may_have_other_port
        && let Some(without_pod) = instances.values().find(|instance| instance.node == *node && instance.pod.is_none())
    {
        return Listener { host: None, port: without_pod.port() };
    }
    Listener { host: None, port: Some(DEFAULT_PORT) }
}

/// Parses the value of `--prometheusHTTPServer`.
fn parse_listener(text: &str) -> Listener<'_> {
    match split_host_port(text) {
        Some((host, port)) if !is_loopback_host(host) => {
            let is_specific = host.parse::<IpAddr>().is_ok_and(|ip| !ip.is_unspecified());
            let host = if is_specific { Some(host) } else { None };
            Listener { host, port: Some(port) }
        }
        // The server is off, or only its own host can reach it.
        Some(_) | None => Listener { host: None, port: None },
    }
}

fn is_loopback_host(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

/// The process that a candidate Lease describes. `None` for any other Lease.
fn from_candidate_lease(lease: &Lease) -> Option<Instance> {
    let labels = lease.metadata.labels.as_ref()?;
    // Only a candidate Lease has this label, which names its election.
    if !labels.contains_key(LEASE) {
        return None;
    }

    let annotations = lease.metadata.annotations.as_ref()?;
    let report = LeaseReport {
        state: annotations.get(HEALTH)?.clone(),
        reason: annotations.get(REASON).cloned().unwrap_or_default(),
        renewed_at: lease.spec.as_ref()?.renew_time.as_ref()?.0.as_second(),
    };
    // The annotation has the node's name, a slash, and a suffix that identifies the process.
    let (node, _) = annotations.get(INSTANCE)?.rsplit_once('/')?;
    Some(Instance {
        node: Some(node.to_owned()),
        address: annotations.get(PAGE).and_then(|url| Address::from_page_url(url)),
        pod: None,
        report: Some(report),
        is_guess: false,
        status_key: None,
    })
}

/// The candidates that the responses mention and that have not been queried.
pub(super) fn unqueried_candidates(responses: &[NodeResponse]) -> Vec<Instance> {
    let mut seen_processes: BTreeSet<ProcessKey> = responses.iter().map(NodeResponse::process).collect();
    let queried_addresses: BTreeSet<&Address> =
        responses.iter().filter_map(|response| response.instance.address.as_ref()).collect();
    let queried_nodes: BTreeSet<&str> = responses.iter().map(NodeResponse::node).collect();

    let mentioned_nodes =
        statuses(responses).flat_map(|status| status.other_nodes.iter().map(move |other| (status, other)));
    let mut candidates = Vec::new();
    for (status, other) in mentioned_nodes {
        let address = other.page.as_deref().and_then(Address::from_page_url);
        // A node may run two processes, so its name identifies one only if there is no address.
        let is_queried = match &address {
            Some(address) => queried_addresses.contains(address),
            None => queried_nodes.contains(other.node.as_str()),
        };
        if is_queried {
            continue;
        }

        // A process without an election lists all Nodes, and does not know their health.
        let is_guess = status.leadership.is_none() && other.state == encode_health(NodeHealth::Unknown);
        // Several responses may mention the same candidate.
        let candidate = Instance { node: Some(other.node.clone()), address, is_guess, ..Instance::default() };
        let is_new = seen_processes.insert(candidate.key());
        if is_new {
            candidates.push(candidate);
        }
    }
    candidates
}
