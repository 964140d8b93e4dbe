//! Merges the nodes' status and the API objects into the document of `vipcast status --cluster`. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use serde::{Deserialize, Serialize};
use serde_json::Value;

use super::discovery::Instance;
use super::nodes::NodeError;
use super::pools::{self, Usage};
use crate::controller::metallb::Object;
use crate::daemon::status::document::{self, NodeStatus, Role, VERSION};
use crate::daemon::status::features::FailingHook;
use crate::daemon::status::timestamps::Utc;
use crate::ownership::election::candidates::LEASE;
use crate::settings::listed;
use crate::settings::options::LEASE_NAME;

/// A process whose Lease is this old has stopped, so it owns nothing. It allows for the workstation's clock skew.
const STOPPED_SECONDS: i64 = 300;
/// How a follower's `why_not` ends after the leader's name.
const HOLDS_SUFFIX: &str = " holds the lease";

/// Everything that was read.
#[derive(Debug, Default)]
pub(super) struct ClusterData {
    pub(super) responses: Vec<NodeResponse>,
    pub(super) leases: Vec<Lease>,
    /// The Services of type LoadBalancer.
    pub(super) services: Vec<Service>,
    /// The data of the pool ConfigMaps, by `NAMESPACE/NAME`.
    pub(super) pools: BTreeMap<String, BTreeMap<String, String>>,
    /// The IPAddressPools.
    pub(super) pool_objects: Vec<Object>,
    pub(super) warnings: Vec<String>,
}

/// A process and its status, or why it could not be reached.
#[derive(Debug)]
pub(super) struct NodeResponse {
    pub(super) instance: Instance,
    pub(super) status: Result<NodeStatus, NodeError>,
}

impl NodeResponse {
    /// The node's name. Empty if it is unknown.
    pub(super) fn node(&self) -> &str {
        match &self.status {
            Ok(status) => &status.node,
            Err(_) => self.instance.node.as_deref().unwrap_or_default(),
        }
    }
}

/// A Service, as the API server returns it.
#[derive(Debug, Deserialize)]
pub(super) struct Service(Value);

impl Service {
    fn text(&self, pointer: &str) -> Option<&str> {
        self.0.pointer(pointer)?.as_str()
    }

    pub(super) fn is_load_balancer(&self) -> bool {
        self.text("/spec/type") == Some("LoadBalancer")
    }

    fn name(&self) -> String {
        ["/metadata/namespace", "/metadata/name"].map(|pointer| self.text(pointer).unwrap_or_default()).join("/")
    }

    fn address_annotation(&self) -> Option<&str> {
        self.text("/metadata/annotations/kube-vip.io~1loadbalancerIPs")
    }

    /// Whether it is meant for vipcast or kube-vip rather than for another load balancer.
    fn is_ours(&self) -> bool {
        if self.text("/metadata/annotations/kube-vip.io~1ignore") == Some("true") {
            return false;
        }
        match self.text("/spec/loadBalancerClass") {
            Some(class) => class.starts_with("kube-vip.io/"),
            None => self.address_annotation().is_some(),
        }
    }

    /// The addresses that it requests or has.
    fn addresses(&self) -> BTreeSet<IpAddr> {
        let requested = self.address_annotation().or(self.text("/spec/loadBalancerIP")).into_iter().flat_map(listed);
        let ingress = self.0.pointer("/status/loadBalancer/ingress").and_then(Value::as_array).into_iter().flatten();
        let assigned = ingress.filter_map(|entry| entry.get("ip")?.as_str());
        requested
            .chain(assigned)
            .filter_map(|text| text.parse().ok())
            .filter(|ip: &IpAddr| !ip.is_unspecified())
            .collect()
    }
}

/// The JSON document. Field names and values are a versioned interface.
#[derive(Debug, Serialize)]
pub(crate) struct Overview {
    version: u32,
    pub(super) time: String,
    pub(super) leases: Vec<Election>,
    /// Control-plane VIPs first.
    pub(super) vips: Vec<Vip>,
    pub(super) nodes: Vec<Node>,
    pub(super) pools: Vec<Usage>,
    /// What could not be read.
    pub(super) warnings: Vec<String>,
}

/// An election Lease, as stored in Kubernetes.
#[derive(Debug, Serialize)]
pub(super) struct Election {
    pub(super) name: String,
    pub(super) holder: Option<String>,
    pub(super) renewed_seconds_ago: Option<i64>,
}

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
    pub(super) reachable: bool,
    /// As `fitness.state` in the node's status, or `unreachable`.
    pub(super) state: String,
    /// Why it is unhealthy or unreachable.
    pub(super) reason: Option<String>,
    pub(super) vipcast: Option<String>,
    /// Set unless it is the default.
    pub(super) priority: Option<u8>,
    /// The number of VIPs that it owns and announces.
    pub(super) vips: usize,
    pub(super) peers: Vec<Peer>,
    /// What an unreachable process last wrote to its candidate Lease.
    pub(super) last_report: Option<LastReport>,
}

impl Node {
    fn may_be_running(&self) -> bool {
        self.last_report.as_ref().is_none_or(|report| report.seconds_ago < STOPPED_SECONDS)
    }
}

#[derive(Debug, Serialize)]
pub(super) struct Peer {
    pub(super) peer: String,
    pub(super) state: String,
    pub(super) last_error: Option<String>,
}

impl From<&document::Peer> for Peer {
    fn from(peer: &document::Peer) -> Self {
        Self { peer: peer.peer.clone(), state: peer.state.clone(), last_error: peer.last_error.clone() }
    }
}

#[derive(Debug, Serialize)]
pub(super) struct LastReport {
    pub(super) state: String,
    pub(super) reason: Option<String>,
    pub(super) seconds_ago: i64,
}

/// What the nodes report about one address, or about one Service without an address.
#[derive(Default)]
struct Reports<'a> {
    is_control_plane: bool,
    services: BTreeSet<String>,
    owners: BTreeSet<String>,
    /// Whether some owner has no problem with it.
    is_up: bool,
    /// Whether some node cannot forward egress traffic to the owner.
    is_egress_blocked: bool,
    standby: BTreeSet<String>,
    /// The nodes, by what they report. Lower keys are more specific.
    reasons: BTreeMap<(ReasonSource, String), BTreeSet<&'a str>>,
}

/// The source of a reason, from the most to the least specific.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReasonSource {
    Owner,
    Service,
    OtherNode,
}

#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum RowKey {
    Address(IpAddr),
    Service(String),
}

impl Overview {
    /// `wall` is the time since the Unix epoch.
    pub(super) fn new(cluster: &ClusterData, wall: Duration) -> Self {
        let now = i64::try_from(wall.as_secs()).unwrap_or(i64::MAX);
        let mut nodes: Vec<Node> = cluster.responses.iter().map(|response| node(response, now)).collect();
        nodes.sort_by(|a, b| (&a.node, &a.address).cmp(&(&b.node, &b.address)));

        let unreachable = nodes
            .iter()
            .filter(|node| !node.reachable && node.may_be_running())
            .map(|node| node.node.as_str())
            .collect();
        let mut vips: Vec<Vip> =
            collect_reports(cluster).into_iter().map(|(key, reports)| reports.into_row(&key, &unreachable)).collect();
        vips.sort_by_key(|vip| !vip.control_plane);

        let taken = cluster.services.iter().flat_map(Service::addresses).collect();
        let config_maps = cluster.pools.iter().flat_map(|(name, data)| pools::usage(name, data, &taken));
        Self {
            version: VERSION,
            time: Utc(wall).to_string(),
            leases: elections(&cluster.leases, now),
            vips,
            nodes,
            pools: config_maps.chain(cluster.pool_objects.iter().flat_map(pools::from_status)).collect(),
            warnings: cluster.warnings.clone(),
        }
    }

    /// Why `--ready` fails, if it does.
    pub(crate) fn unready(&self) -> Option<String> {
        if !self.nodes.iter().any(|node| node.reachable) {
            return Some("no node is reachable".to_owned());
        }
        let count = self.vips.iter().filter(|vip| vip.state != VipState::Up).count();
        if count == 0 {
            return None;
        }
        Some(format!("{count} of {} VIPs are not up", self.vips.len()))
    }
}

/// The main Leases of the elections that have candidates, and that of a cluster which still runs kube-vip.
fn elections(leases: &[Lease], now: i64) -> Vec<Election> {
    let labels = leases.iter().filter_map(|lease| lease.metadata.labels.as_ref()?.get(LEASE));
    let names: BTreeSet<&str> = labels.map(String::as_str).chain([LEASE_NAME.default]).collect();

    let mut elections = Vec::new();
    for lease in leases {
        let Some(name) = &lease.metadata.name else { continue };
        let Some(spec) = &lease.spec else { continue };
        if names.contains(name.as_str()) {
            elections.push(Election {
                name: name.clone(),
                holder: spec.holder_identity.clone().filter(|holder| !holder.is_empty()),
                renewed_seconds_ago: spec.renew_time.as_ref().map(|time| (now - time.0.as_second()).max(0)),
            });
        }
    }
    elections
}

fn node(response: &NodeResponse, now: i64) -> Node {
    let known = Node {
        node: response.node().to_owned(),
        address: response.instance.address.as_ref().map(ToString::to_string),
        ..Node::default()
    };
    match &response.status {
        Ok(status) => reachable_node(known, status),
        Err(error) => unreachable_node(known, &response.instance, error, now),
    }
}

fn reachable_node(known: Node, status: &NodeStatus) -> Node {
    let is_standby = standby_predicate(status);
    Node {
        reachable: true,
        state: status.health.state.clone(),
        reason: status.health.reason.clone(),
        vipcast: Some(status.vipcast.clone()),
        priority: status.priority.as_ref().map(|priority| priority.value),
        vips: status.vips.iter().filter(|vip| vip.is_served() && !is_standby(vip)).count(),
        peers: status.peers.iter().map(Peer::from).collect(),
        ..known
    }
}

fn unreachable_node(known: Node, instance: &Instance, error: &NodeError, now: i64) -> Node {
    let mut reason = error.to_string();
    if let Some(pod) = &instance.pod
        && let Some(waiting) = &pod.waiting
    {
        reason = format!("pod {} is in {waiting}; {reason}", pod.name);
    }

    let last_report = instance.report.as_ref().map(|report| LastReport {
        state: report.state.clone(),
        reason: Some(report.reason.clone()).filter(|reason| !reason.is_empty()),
        seconds_ago: (now - report.written).max(0),
    });
    Node { state: "unreachable".to_owned(), reason: Some(reason), last_report, ..known }
}

/// Tests whether a process advertises only standby routes for a VIP. Older releases report that only as their role.
fn standby_predicate(status: &NodeStatus) -> impl Fn(&document::Vip) -> bool {
    let listed: BTreeSet<&String> = status.standby.iter().collect();
    let by_role =
        listed.is_empty() && status.leadership.as_ref().is_some_and(|leadership| leadership.role == Role::Standby);
    move |vip| listed.contains(&vip.address) || (by_role && vip.services.is_empty())
}

fn collect_reports(cluster: &ClusterData) -> BTreeMap<RowKey, Reports<'_>> {
    let mut by_row = BTreeMap::<RowKey, Reports<'_>>::new();
    for status in cluster.responses.iter().filter_map(|response| response.status.as_ref().ok()) {
        add_vip_reports(&mut by_row, status);
        add_service_reports(&mut by_row, status);
        add_egress_reports(&mut by_row, status);
    }

    // A Service that no node mentions still needs a row.
    let known: BTreeSet<String> = by_row.values().flat_map(|reports| reports.services.iter().cloned()).collect();
    for service in cluster.services.iter().filter(|service| service.is_ours() && !known.contains(&service.name())) {
        for key in row_keys(&service.name(), service.addresses().into_iter()) {
            by_row.entry(key).or_default().services.insert(service.name());
        }
    }
    by_row
}

fn add_vip_reports<'a>(by_row: &mut BTreeMap<RowKey, Reports<'a>>, status: &'a NodeStatus) {
    let is_standby = standby_predicate(status);
    let leader = status.leadership.as_ref().and_then(|leadership| leadership.holder.as_ref());
    let hooks = status.hooks.iter().flat_map(|hooks| &hooks.failing);
    let failing: BTreeMap<_, _> = hooks.filter(|hook| hook.event == "gain").map(|hook| (&hook.address, hook)).collect();

    for vip in &status.vips {
        let Ok(address) = vip.address.parse() else { continue };
        let reports = by_row.entry(RowKey::Address(address)).or_default();
        reports.add(&status.node, vip, is_standby(vip), failing.get(&vip.address).copied());
        // A standby has no reason of its own that would name the leader.
        if is_standby(vip)
            && vip.services.is_empty()
            && let Some(leader) = leader
        {
            reports.add_reason(ReasonSource::OtherNode, format!("{leader}{HOLDS_SUFFIX}"), &status.node);
        }
    }
}

fn add_service_reports<'a>(by_row: &mut BTreeMap<RowKey, Reports<'a>>, status: &'a NodeStatus) {
    for service in &status.services {
        let address_rows = row_keys(&service.name, service.addresses.iter().filter_map(|text| text.parse().ok()));
        let own_row = [RowKey::Service(service.name.clone())];
        for text in service.why_not.iter().chain(&service.refused) {
            // A rejected address gets a row without it, because it may be another Service's.
            let first_word = text.split(' ').next().unwrap_or_default();
            let subject = first_word.parse().ok().map(RowKey::Address);
            let is_rejected = subject.is_some_and(|key| !address_rows.contains(&key));
            let rows = if is_rejected { own_row.as_slice() } else { address_rows.as_slice() };
            for key in rows {
                let reports = by_row.entry(key.clone()).or_default();
                reports.services.insert(service.name.clone());
                reports.add_reason(ReasonSource::Service, text.clone(), &status.node);
            }
        }
    }
}

fn add_egress_reports<'a>(by_row: &mut BTreeMap<RowKey, Reports<'a>>, status: &'a NodeStatus) {
    let egress = status.service_features.iter().flat_map(|features| &features.egress);
    for blocked in egress.filter(|entry| entry.is_blocked()) {
        let Some(Ok(address)) = blocked.address.as_deref().map(str::parse) else { continue };
        let reports = by_row.entry(RowKey::Address(address)).or_default();
        reports.services.insert(blocked.service.clone());
        reports.is_egress_blocked = true;
        let text =
            "the egress tunnel to the owner is blocked; allow its UDP port (--egressTunnelPort) between the nodes";
        reports.add_reason(ReasonSource::Service, text.to_owned(), &status.node);
    }
}

/// The rows in which a Service appears.
fn row_keys(service: &str, addresses: impl Iterator<Item = IpAddr>) -> Vec<RowKey> {
    let keys: Vec<RowKey> = addresses.map(RowKey::Address).collect();
    if keys.is_empty() { vec![RowKey::Service(service.to_owned())] } else { keys }
}

impl<'a> Reports<'a> {
    /// Records one node's view of the VIP. `hook` is its gain hook for this address, if that is failing.
    fn add(&mut self, node: &'a str, vip: &document::Vip, is_standby: bool, hook: Option<&FailingHook>) {
        self.services.extend(vip.services.iter().cloned());
        // A VIP that is requested, but by no Service, belongs to the control plane.
        let is_requested = !vip.why_not.as_deref().is_some_and(is_leftover);
        if vip.services.is_empty() && is_requested {
            self.is_control_plane = true;
        }

        if is_standby && vip.wanted {
            if vip.is_served() {
                self.standby.insert(node.to_owned());
            }
            return;
        }

        let problem = vip.why_not.clone().or(hook.map(FailingHook::describe));
        if vip.wanted && vip.is_served() {
            self.owners.insert(node.to_owned());
            if problem.is_none() {
                self.is_up = true;
            }
        }
        if let Some(text) = problem {
            let source = if vip.wanted { ReasonSource::Owner } else { ReasonSource::OtherNode };
            self.add_reason(source, text, node);
        }
    }

    fn add_reason(&mut self, source: ReasonSource, text: String, node: &'a str) {
        self.reasons.entry((source, text)).or_default().insert(node);
    }

    fn into_row(self, key: &RowKey, unreachable: &BTreeSet<&str>) -> Vip {
        let address = if let RowKey::Address(address) = key { Some(*address) } else { None };
        let state = self.state(address, unreachable);
        let reasons = self.shown_reasons(state);

        let Self { is_control_plane: control_plane, services, mut owners, standby, reasons: reported, .. } = self;
        if state == VipState::Unknown {
            let named = reported.keys().filter_map(|(_, text)| named_owner(text));
            owners.extend(named.filter(|node| unreachable.contains(node)).map(str::to_owned));
        }
        Vip { address, control_plane, services, state, owners, standby, reasons }
    }

    fn state(&self, address: Option<IpAddr>, unreachable: &BTreeSet<&str>) -> VipState {
        if self.is_up && !self.is_egress_blocked {
            VipState::Up
        } else if !self.owners.is_empty() {
            VipState::Degraded
        } else if address.is_some()
            && self.most_specific_source() != Some(ReasonSource::Owner)
            && !unreachable.is_empty()
        {
            // No reachable node claims the VIP, so an unreachable one may be serving it.
            VipState::Unknown
        } else if !self.standby.is_empty() {
            VipState::Degraded
        } else {
            VipState::Down
        }
    }

    /// The most specific reasons explain a known state. For an unknown one, any report may be the clue.
    fn shown_reasons(&self, state: VipState) -> Vec<Reason> {
        if state == VipState::Up {
            return Vec::new();
        }

        let most_specific = self.most_specific_source();
        let mut shown = Vec::new();
        for ((source, text), nodes) in &self.reasons {
            if state == VipState::Unknown || Some(*source) == most_specific {
                let nodes = nodes.iter().copied().map(str::to_owned).collect();
                shown.push(Reason { nodes, text: text.clone() });
            }
        }

        if shown.is_empty() {
            let text =
                if self.standby.is_empty() { "no reachable node serves it" } else { "no reachable node owns it" };
            shown.push(Reason { nodes: BTreeSet::new(), text: text.to_owned() });
        }
        shown
    }

    fn most_specific_source(&self) -> Option<ReasonSource> {
        self.reasons.keys().next().map(|(source, _)| *source)
    }
}

/// The node that another node's `why_not` names as the owner.
fn named_owner(text: &str) -> Option<&str> {
    text.strip_suffix(HOLDS_SUFFIX).or(text.strip_prefix("assigned to "))
}

/// Whether a `why_not` describes an address that is still bound although nothing requests it.
fn is_leftover(text: &str) -> bool {
    text == "no longer requested" || text.starts_with("left by a previous vipcast process")
}
