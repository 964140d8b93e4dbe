//! Finds the vipcast processes of a cluster in candidate Leases, in pods and in each other's status. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;
use std::net::{IpAddr, SocketAddr};

use k8s_openapi::api::coordination::v1::Lease;
use serde::Deserialize;
use serde_json::Value;

use super::api::encoded;
use super::overview::NodeResponse;
use crate::ownership::election::candidates::{FITNESS, LEASE, PAGE, REASON};
use crate::ownership::election::record::INSTANCE;
use crate::settings::options::{CONFIG_FILE, HTTP, Spec};
use crate::settings::{is_dns_subdomain, split_host_port};

const DEFAULT_PORT: u16 = 2112;
/// The container and image names of the daemon.
const NAMES: [&str; 2] = ["kube-vip", "vipcast"];

/// Where a process serves its status.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) struct Address {
    host: String,
    port: u16,
}

impl Address {
    /// Parses `HOST[:PORT]`.
    pub(crate) fn parse(text: &str) -> Result<Self, &'static str> {
        let (host, port) = match text.trim_matches(['[', ']']) {
            host if host.parse::<IpAddr>().is_ok() => (host, DEFAULT_PORT),
            _ => split_host_port(text).unwrap_or((text, DEFAULT_PORT)),
        };
        let is_valid = port != 0 && (host.parse::<IpAddr>().is_ok() || is_dns_subdomain(&host.to_lowercase()));
        is_valid
            .then(|| Self { host: host.to_owned(), port })
            .ok_or("expected a value such as 10.0.0.1, cp1:2113 or [fd00::1]:2112")
    }

    /// The address in a published status page URL. Only an IP address is accepted, as vipcast publishes it.
    fn from_page_url(url: &str) -> Option<Self> {
        let address: SocketAddr = url.strip_prefix("http://")?.strip_suffix('/')?.parse().ok()?;
        Some(Self { host: address.ip().to_string(), port: address.port() })
    }

    const fn port(&self) -> u16 {
        self.port
    }
}

impl fmt::Display for Address {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { host, port } = self;
        if host.contains(':') { write!(f, "[{host}]:{port}") } else { write!(f, "{host}:{port}") }
    }
}

/// One process. A node can run two: one for the control plane and one for Services.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Instance {
    /// Unknown for an address from the command line.
    pub(super) node: Option<String>,
    pub(super) address: Option<Address>,
    pub(super) pod: Option<PodInfo>,
    pub(super) report: Option<LeaseReport>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct PodInfo {
    namespace: String,
    pub(super) name: String,
    /// Why its container is not running, such as `CrashLoopBackOff`.
    pub(super) waiting: Option<String>,
}

/// What a process last wrote to its candidate Lease.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct LeaseReport {
    pub(super) state: String,
    pub(super) reason: String,
    /// In Unix seconds on its own clock.
    pub(super) written: i64,
}

impl Instance {
    pub(super) fn at(address: Address) -> Self {
        Self { address: Some(address), ..Self::default() }
    }

    /// The path of its status through the API server's proxy.
    pub(super) fn proxy_path(&self) -> Option<String> {
        let PodInfo { namespace, name, .. } = self.pod.as_ref()?;
        let port = self.port()?;
        Some(format!("/api/v1/namespaces/{namespace}/pods/{}:{port}/proxy/status", encoded(name)))
    }

    pub(super) fn port(&self) -> Option<u16> {
        self.address.as_ref().map(Address::port)
    }
}

/// A pod. Few fields are needed, and the typed object would add much code to the binary.
#[derive(Debug, Deserialize)]
pub(super) struct Pod(Value);

impl Pod {
    fn text(&self, pointer: &str) -> Option<&str> {
        self.0.pointer(pointer)?.as_str()
    }

    /// The daemon's container, if this is a scheduled host-network pod that has one.
    fn container(&self) -> Option<&Value> {
        let is_daemon = |container: &&Value| {
            let text = |key| container.get(key).and_then(Value::as_str).unwrap_or_default();
            let image = text("image").rsplit('/').next().unwrap_or_default().split([':', '@']).next();
            NAMES.iter().any(|name| text("name") == *name || image == Some(name))
        };
        let is_active = self.0.pointer("/spec/hostNetwork") == Some(&Value::Bool(true))
            && !matches!(self.text("/status/phase"), Some("Succeeded" | "Failed"));
        if !is_active {
            return None;
        }
        items(self.0.pointer("/spec/containers")).find(is_daemon)
    }
}

fn items(list: Option<&Value>) -> impl Iterator<Item = &Value> {
    list.and_then(Value::as_array).into_iter().flatten()
}

/// The value of an option in a container's environment or arguments.
fn option<'a>(container: &'a Value, spec: &Spec) -> Option<&'a str> {
    let is_named =
        |it: &&Value| it.get("name").and_then(Value::as_str).is_some_and(|name| spec.variables.contains(&name));
    let variable = items(container.get("env")).find(is_named).and_then(|it| it.get("value")?.as_str());
    let flag = format!("--{}", spec.flag);
    let mut args = items(container.get("args")).filter_map(Value::as_str).skip_while(|arg| !arg.starts_with(&flag));
    if variable.is_some() {
        // As in the daemon, a variable takes precedence over a flag.
        return variable;
    }
    match args.next()?.split_once('=') {
        Some((_, value)) => Some(value),
        None => args.next(),
    }
}

/// The processes that have a candidate Lease, a pod, or both.
pub(super) fn instances(leases: &[Lease], pods: &[Pod], namespace: &str) -> Vec<Instance> {
    // One process has a Lease for the control plane and one for Services. The newer one counts.
    let mut candidates: Vec<Instance> = leases.iter().filter_map(candidate).collect();
    candidates.sort_by_key(|instance| instance.report.as_ref().map(|report| report.written));
    let mut all: Instances = candidates.into_iter().map(|it| ((it.node.clone(), it.port()), it)).collect();
    for pod in pods {
        add_pod(&mut all, pod, namespace);
    }
    all.into_values().collect()
}

/// Processes by node name and status port.
type Instances = BTreeMap<(Option<String>, Option<u16>), Instance>;

/// Attaches a daemon's pod to the instance that its Lease describes, or adds an instance. Ignores other pods.
fn add_pod(all: &mut Instances, pod: &Pod, namespace: &str) {
    let Some(container) = pod.container() else { return };
    let Some(node) = pod.text("/spec/nodeName") else { return };
    let Some(name) = pod.text("/metadata/name") else { return };
    let node = Some(node.to_owned());

    let (host, port) = match option(container, &HTTP) {
        Some(text) => split_host_port(text).filter(|(host, _)| !is_local(host)).unzip(),
        None if option(container, &CONFIG_FILE).is_some() && !all.contains_key(&(node.clone(), Some(DEFAULT_PORT))) => {
            // The file may set another port, which only the Lease reveals.
            let mut unmatched = all.values().filter(|it| it.node == node && it.pod.is_none());
            (None, unmatched.next().map_or(Some(DEFAULT_PORT), Instance::port))
        }
        None => (None, Some(DEFAULT_PORT)),
    };
    let host = host.filter(|host| host.parse::<IpAddr>().is_ok_and(|ip| !ip.is_unspecified()));
    let address =
        host.or(pod.text("/status/podIP")).zip(port).map(|(host, port)| Address { host: host.to_owned(), port });
    let statuses = items(pod.0.pointer("/status/containerStatuses"));
    let waiting = statuses.filter_map(|status| status.pointer("/state/waiting/reason")?.as_str()).next();
    let mut key = (node.clone(), port);
    // With --nodeName, the Lease may name the node differently.
    if !all.contains_key(&key)
        && address.is_some()
        && let Some((other, _)) = all.iter().find(|(_, instance)| instance.address == address)
    {
        key = other.clone();
    }
    let instance = all.entry(key).or_insert(Instance { node, address, ..Instance::default() });
    instance.pod =
        Some(PodInfo { namespace: namespace.to_owned(), name: name.to_owned(), waiting: waiting.map(str::to_owned) });
}

fn is_local(host: &str) -> bool {
    host == "localhost" || host.parse::<IpAddr>().is_ok_and(|ip| ip.is_loopback())
}

fn candidate(lease: &Lease) -> Option<Instance> {
    lease.metadata.labels.as_ref()?.get(LEASE)?;
    let annotations = lease.metadata.annotations.as_ref()?;
    let report = LeaseReport {
        state: annotations.get(FITNESS)?.clone(),
        reason: annotations.get(REASON).cloned().unwrap_or_default(),
        written: lease.spec.as_ref()?.renew_time.as_ref()?.0.as_second(),
    };
    Some(Instance {
        node: Some(annotations.get(INSTANCE)?.rsplit_once('/')?.0.to_owned()),
        address: annotations.get(PAGE).and_then(|url| Address::from_page_url(url)),
        pod: None,
        report: Some(report),
    })
}

/// The candidates that the answers mention and that have not been queried.
pub(super) fn referred(responses: &[NodeResponse]) -> Vec<Instance> {
    let mut known: BTreeSet<(&str, Option<u16>)> = responses.iter().map(|it| (it.node(), it.instance.port())).collect();
    let addresses: BTreeSet<&Address> = responses.iter().filter_map(|it| it.instance.address.as_ref()).collect();
    let nodes: BTreeSet<&str> = responses.iter().map(NodeResponse::node).collect();
    let others = responses.iter().filter_map(|it| it.status.as_ref().ok()).flat_map(|it| &it.other_nodes);
    let mut new = Vec::new();
    for other in others {
        let address = other.page.as_deref().and_then(Address::from_page_url);
        let is_queried = address.as_ref().map_or(nodes.contains(other.node.as_str()), |it| addresses.contains(it));
        if !is_queried && known.insert((&other.node, address.as_ref().map(Address::port))) {
            new.push(Instance { node: Some(other.node.clone()), address, ..Instance::default() });
        }
    }
    new
}
