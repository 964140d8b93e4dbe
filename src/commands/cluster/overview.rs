//! Merges the nodes' status and the API objects into the document of `vipcast status --cluster`. Pure.
//!
//! [`vips`] builds the rows of the VIPs.

mod vips;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use serde::Serialize;

use self::vips::{standby_vips, vip_rows};
use super::data::{ClusterData, NodeResponse, Service, statuses};
use super::discovery::Instance;
use super::nodes::NodeError;
use super::pools::{self, Usage};
use crate::daemon::status::document::{self, NodeStatus, VERSION};
use crate::daemon::status::table::describe_version;
use crate::daemon::status::timestamps::Utc;
use vipcast_base::findings::{Code, Finding, Kind, summarize};
use vipcast_ownership::status_page::StatusKey;
use vipcast_ownership_core::election::candidates::LEASE;
use vipcast_settings::options::LEASE_NAME;

const SERVICES_NOT_SERVED: Code = Code::new("services_not_served");

/// A process whose Lease is this old has stopped, so it owns nothing. It allows for the workstation's clock skew.
const STOPPED_SECONDS: i64 = 300;

/// The JSON document. Field names and values are a versioned interface.
#[derive(Debug, Serialize)]
pub(crate) struct Overview {
    version: u32,
    pub(super) time: String,
    /// The most severe first.
    pub(super) findings: Vec<SharedFinding>,
    pub(super) leases: Vec<Election>,
    /// Control-plane VIPs first.
    pub(super) vips: Vec<Vip>,
    /// The Services that have no address because no process serves Services.
    pub(super) pending_services: BTreeSet<String>,
    pub(super) nodes: Vec<Node>,
    pub(super) pools: Vec<Usage>,
    /// What could not be read.
    pub(super) warnings: Vec<String>,
    /// Whether this is the view from a daemon's pod, which omits what its account may not read.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) is_limited: bool,
}

impl Overview {
    /// `wall` is the time since the Unix epoch.
    pub(super) fn new(cluster: &ClusterData, wall: Duration) -> Self {
        let now = i64::try_from(wall.as_secs()).unwrap_or(i64::MAX);
        let expected = cluster.responses.iter().filter(|response| !is_absent(response, cluster, now));
        let mut nodes: Vec<Node> = expected.map(|response| node_row(response, now)).collect();
        nodes.sort_by(|a, b| (&a.node, &a.address).cmp(&(&b.node, &b.address)));

        // A node that cannot be queried may still serve VIPs, unless it has stopped long ago.
        let unreachable = nodes.iter().filter(|node| !node.reachable && node.may_be_running());
        let unreachable_names = unreachable.map(|node| node.node.as_str()).collect();
        let vips = vip_rows(cluster, &unreachable_names);

        // An unreachable process may be the one for Services.
        let pending_services = if unreachable_names.is_empty() { pending_services(cluster) } else { BTreeSet::new() };
        let mut findings = merge_findings(&cluster.responses);
        if !pending_services.is_empty() {
            findings.push(SharedFinding { finding: services_not_served(&pending_services), nodes: BTreeSet::new() });
            findings.sort_by_key(|shared| shared.finding.severity);
        }

        let used_addresses = cluster.services.iter().flat_map(Service::addresses).collect();
        let config_map_rows =
            cluster.pools.iter().flat_map(|(name, data)| pools::config_map_usage(name, data, &used_addresses));
        let pool_object_rows = cluster.pool_objects.iter().flat_map(pools::pool_object_usage);
        let mut pools: Vec<Usage> = config_map_rows.chain(pool_object_rows).collect();
        if pools.is_empty() && cluster.is_limited {
            pools = pools::reported_usage(statuses(&cluster.responses));
        }
        Self {
            version: VERSION,
            time: Utc(wall).to_string(),
            findings,
            pending_services,
            leases: elections(&cluster.leases, now),
            vips,
            nodes,
            pools,
            warnings: cluster.warnings.clone(),
            is_limited: cluster.is_limited,
        }
    }

    /// Why `--ready` fails, if it does.
    pub(crate) fn unready_reason(&self) -> Option<String> {
        if !self.nodes.iter().any(|node| node.reachable) {
            return Some("no node is reachable".to_owned());
        }
        let total = self.vips.len();
        let not_up = self.count(VipState::Down) + self.count(VipState::Unknown);
        match (not_up, self.count(VipState::Degraded)) {
            (0, 0) => None,
            (0, degraded) => Some(format!("{degraded} of {total} VIPs are degraded")),
            (_, 0) => Some(format!("{not_up} of {total} VIPs are not up")),
            (_, degraded) => Some(format!("{not_up} of {total} VIPs are not up, and {degraded} are degraded")),
        }
    }

    /// The number of VIPs in a state.
    pub(super) fn count(&self, state: VipState) -> usize {
        self.vips.iter().filter(|vip| vip.state == state).count()
    }
}

/// A finding, and the nodes that report it.
#[derive(Debug, Serialize)]
pub(super) struct SharedFinding {
    #[serde(flatten)]
    pub(super) finding: Finding,
    pub(super) nodes: BTreeSet<String>,
}

/// An election Lease, as stored in Kubernetes.
#[derive(Debug, Serialize)]
pub(super) struct Election {
    pub(super) name: String,
    pub(super) holder: Option<String>,
    pub(super) renewed_seconds_ago: Option<i64>,
}

/// Whether clients can reach a VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub(super) enum VipState {
    /// An owner announces it fully.
    Up,
    /// It is announced, but not to all peers, or its hook fails, or its egress tunnel is blocked, or only by standby
    /// routes.
    Degraded,
    /// No reachable node announces it, but an unreachable one may.
    Unknown,
    Down,
}

/// One VIP, or one Service that has no address.
#[derive(Debug, Serialize)]
pub(super) struct Vip {
    /// `null` for a Service that has no address.
    pub(super) address: Option<IpAddr>,
    pub(super) control_plane: bool,
    pub(super) services: BTreeSet<String>,
    pub(super) state: VipState,
    /// The nodes that announce it. If the state is unknown, the unreachable node that the others name as its owner.
    pub(super) owners: BTreeSet<String>,
    /// The nodes that advertise standby routes.
    pub(super) standby: BTreeSet<String>,
    /// Why it is not up.
    pub(super) reasons: Vec<Reason>,
}

/// One explanation of why a VIP is not up.
#[derive(Debug, Serialize)]
pub(super) struct Reason {
    /// The nodes that report it.
    pub(super) nodes: BTreeSet<String>,
    pub(super) text: String,
}

/// One vipcast process.
#[derive(Debug, Default, Serialize)]
pub(super) struct Node {
    pub(super) node: String,
    /// Where it serves its status.
    pub(super) address: Option<String>,
    /// The key with which its status was read. Only the table has it, in the link to the page.
    #[serde(skip)]
    pub(super) status_key: Option<StatusKey>,
    pub(super) reachable: bool,
    /// As `fitness.state` in the node's status, or `unreachable`.
    pub(super) state: String,
    /// Why it is unhealthy or unreachable.
    pub(super) reason: Option<String>,
    /// The version of vipcast.
    pub(super) vipcast: Option<String>,
    /// The version with its commit, for the table.
    #[serde(skip)]
    pub(super) version: Option<String>,
    /// The node's priority, unless it is the default.
    pub(super) priority: Option<u8>,
    /// The number of VIPs that it owns and announces.
    pub(super) vips: usize,
    pub(super) peers: Vec<Peer>,
    /// What an unreachable process last wrote to its candidate Lease.
    pub(super) last_report: Option<LastReport>,
}

impl Node {
    /// Only an old candidate Lease shows that an unreachable process has stopped.
    fn may_be_running(&self) -> bool {
        self.last_report.as_ref().is_none_or(|report| report.seconds_ago < STOPPED_SECONDS)
    }
}

/// One BGP session of a process.
#[derive(Debug, Serialize)]
pub(super) struct Peer {
    pub(super) peer: String,
    pub(super) state: String,
    pub(super) last_error: Option<String>,
}

impl Peer {
    pub(super) fn is_established(&self) -> bool {
        self.state == document::ESTABLISHED
    }
}

impl From<&document::Peer> for Peer {
    fn from(peer: &document::Peer) -> Self {
        Self { peer: peer.peer.clone(), state: peer.state.clone(), last_error: peer.last_error.clone() }
    }
}

/// The health that a process last wrote to its candidate Lease.
#[derive(Debug, Serialize)]
pub(super) struct LastReport {
    pub(super) state: String,
    pub(super) reason: Option<String>,
    pub(super) seconds_ago: i64,
}

fn merge_findings(responses: &[NodeResponse]) -> Vec<SharedFinding> {
    let mut nodes = BTreeMap::<&Finding, BTreeSet<String>>::new();
    for status in statuses(responses) {
        for finding in &status.findings {
            nodes.entry(finding).or_default().insert(status.node.clone());
        }
    }
    nodes.into_iter().map(|(finding, nodes)| SharedFinding { finding: finding.clone(), nodes }).collect()
}

/// The Services that wait for a load balancer, if no process serves Services and nothing shows that another program does.
fn pending_services(cluster: &ClusterData) -> BTreeSet<String> {
    let is_ignored = statuses(&cluster.responses).all(serves_only_control_plane);
    let has_other_balancer = cluster.services.iter().any(|service| service.is_unclassified() && service.has_ingress());
    let is_waiting = |service: &&Service| service.is_ours() || (service.is_unclassified() && !has_other_balancer);
    let pending = cluster.services.iter().filter(|service| is_ignored && !service.has_ingress());
    pending.filter(is_waiting).map(Service::name).collect()
}

fn serves_only_control_plane(status: &NodeStatus) -> bool {
    // With anycast a process needs no API, so it cannot tell that it runs in a cluster. If it read Services, it would
    // list the pending ones.
    let is_anycast = status.mode == document::Mode::Anycast && !status.vips.is_empty();
    let knows_services = !status.services.is_empty() || status.vips.iter().any(|vip| !vip.services.is_empty());
    status.ignores_services || (is_anycast && !knows_services)
}

fn services_not_served(pending: &BTreeSet<String>) -> Finding {
    let cause = format!("no vipcast process serves them, so these stay pending: {}", summarize(pending));
    let remedy = "apply the output of `vipcast manifest services`, unless another load balancer is meant to serve them";
    Finding::warning(SERVICES_NOT_SERVED, Kind::Other.named("LoadBalancer Services"), cause, remedy)
}

/// Whether a node does not answer because it is not meant to run vipcast.
fn is_absent(NodeResponse { instance, status }: &NodeResponse, cluster: &ClusterData, now: i64) -> bool {
    let Err(error) = status else { return false };
    if instance.pod.is_some() {
        return false;
    }
    // If other nodes serve this port from pods, so would this one.
    let mut others = cluster.responses.iter().map(|other| &other.instance);
    let lacks_pod = others.any(|other| other.pod.is_some() && other.port() == instance.port());
    match &instance.report {
        Some(report) => lacks_pod && seconds_since(report.renewed_at, now) >= STOPPED_SECONDS,
        None => instance.is_guess && (lacks_pod || error.is_refused()),
    }
}

/// The election Leases among `leases`, which also has candidate Leases and those of other programs.
fn elections(leases: &[Lease], now: i64) -> Vec<Election> {
    // Each candidate Lease names its election in a label.
    let labels = leases.iter().filter_map(|lease| lease.metadata.labels.as_ref()?.get(LEASE));
    let mut names: BTreeSet<&str> = labels.map(String::as_str).collect();
    // kube-vip writes no candidate Leases, so its election is recognised by the default name.
    names.insert(LEASE_NAME.default);

    let mut elections = Vec::new();
    for lease in leases {
        let Some(name) = &lease.metadata.name else { continue };
        let Some(spec) = &lease.spec else { continue };
        if names.contains(name.as_str()) {
            elections.push(Election {
                name: name.clone(),
                holder: spec.holder_identity.clone().filter(|holder| !holder.is_empty()),
                renewed_seconds_ago: spec.renew_time.as_ref().map(|time| seconds_since(time.0.as_second(), now)),
            });
        }
    }
    elections
}

/// The age of a timestamp in Unix seconds. It comes from another host's clock, and may therefore be in the future.
fn seconds_since(timestamp: i64, now: i64) -> i64 {
    (now - timestamp).max(0)
}

fn node_row(response: &NodeResponse, now: i64) -> Node {
    let row = Node {
        node: response.node().to_owned(),
        address: response.instance.address.as_ref().map(ToString::to_string),
        ..Node::default()
    };
    match &response.status {
        Ok(status) if status.names_hidden.is_some() => reachable_node(row, status),
        Ok(status) => reachable_node(Node { status_key: response.instance.status_key, ..row }, status),
        Err(error) => unreachable_node(row, &response.instance, error, now),
    }
}

fn reachable_node(row: Node, status: &NodeStatus) -> Node {
    let standby_vips = standby_vips(status);
    Node {
        reachable: true,
        state: status.health.state.clone(),
        reason: status.health.reason.clone(),
        vipcast: Some(status.vipcast.clone()),
        version: Some(describe_version(status)),
        priority: status.priority.as_ref().map(|priority| priority.value),
        vips: status.vips.iter().filter(|vip| vip.is_served() && !standby_vips.contains(&vip.address)).count(),
        peers: status.peers.iter().map(Peer::from).collect(),
        ..row
    }
}

fn unreachable_node(row: Node, instance: &Instance, error: &NodeError, now: i64) -> Node {
    let mut reason = error.to_string();
    if let Some(pod) = &instance.pod
        && let Some(waiting) = &pod.waiting
    {
        reason = format!("pod {} is in {waiting}; {reason}", pod.name);
    }

    let last_report = instance.report.as_ref().map(|report| LastReport {
        state: report.state.clone(),
        reason: Some(report.reason.clone()).filter(|reason| !reason.is_empty()),
        seconds_ago: seconds_since(report.renewed_at, now),
    });
    Node { state: "unreachable".to_owned(), reason: Some(reason), last_report, ..row }
}
