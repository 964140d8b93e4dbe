//! Merges the nodes' status and the API objects into the document of `vipcast status --cluster`. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use k8s_openapi::api::coordination::v1::Lease;
use serde::Serialize;

use super::data::{ClusterData, NodeResponse, Service, statuses};
use super::discovery::Instance;
use super::nodes::NodeError;
use super::pools::{self, Usage};
use crate::base::findings::Finding;
use crate::daemon::hooks::Event;
use crate::daemon::status::document::{self, NodeStatus, Role, VERSION};
use crate::daemon::status::features::FailingHook;
use crate::daemon::status::timestamps::Utc;
use crate::ownership::election::candidates::LEASE;
use crate::settings::options::LEASE_NAME;

/// A process whose Lease is this old has stopped, so it owns nothing. It allows for the workstation's clock skew.
const STOPPED_SECONDS: i64 = 300;
/// How the `why_not` of a placed address starts before the owner's name.
const ASSIGNED_PREFIX: &str = "assigned to ";
/// The `why_not` of an address that is still bound after its last claim has gone.
const NOT_REQUESTED: &str = "no longer requested";
/// How the `why_not` of an address starts if the process has inherited it and has not listed the Services yet.
const INHERITED_PREFIX: &str = "left by a previous vipcast process";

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
    pub(super) nodes: Vec<Node>,
    pub(super) pools: Vec<Usage>,
    /// What could not be read.
    pub(super) warnings: Vec<String>,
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
    pub(super) reachable: bool,
    /// As `fitness.state` in the node's status, or `unreachable`.
    pub(super) state: String,
    /// Why it is unhealthy or unreachable.
    pub(super) reason: Option<String>,
    /// The version of vipcast.
    pub(super) vipcast: Option<String>,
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

        let used_addresses = cluster.services.iter().flat_map(Service::addresses).collect();
        let config_map_rows =
            cluster.pools.iter().flat_map(|(name, data)| pools::config_map_usage(name, data, &used_addresses));
        let pool_object_rows = cluster.pool_objects.iter().flat_map(pools::pool_object_usage);
        Self {
            version: VERSION,
            time: Utc(wall).to_string(),
            findings: merge_findings(&cluster.responses),
            leases: elections(&cluster.leases, now),
            vips,
            nodes,
            pools: config_map_rows.chain(pool_object_rows).collect(),
            warnings: cluster.warnings.clone(),
        }
    }

    /// Why `--ready` fails, if it does.
    pub(crate) fn unready_reason(&self) -> Option<String> {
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

fn merge_findings(responses: &[NodeResponse]) -> Vec<SharedFinding> {
    let mut nodes = BTreeMap::<&Finding, BTreeSet<String>>::new();
    for status in statuses(responses) {
        for finding in &status.findings {
            nodes.entry(finding).or_default().insert(status.node.clone());
        }
    }
    nodes.into_iter().map(|(finding, nodes)| SharedFinding { finding: finding.clone(), nodes }).collect()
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
        Ok(status) => reachable_node(row, status),
        Err(error) => unreachable_node(row, &response.instance, error, now),
    }
}

fn reachable_node(row: Node, status: &NodeStatus) -> Node {
    let standby_vips = StandbyVips::of(status);
    Node {
        reachable: true,
        state: status.health.state.clone(),
        reason: status.health.reason.clone(),
        vipcast: Some(status.vipcast.clone()),
        priority: status.priority.as_ref().map(|priority| priority.value),
        vips: status.vips.iter().filter(|vip| vip.is_served() && !standby_vips.contains(vip)).count(),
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

// Merges what all nodes report about each VIP into one row with a state and the reasons for it. Pure.
//
// A node's status lists the VIPs that it knows. `wanted` means that the node is meant to announce the VIP, and
// `why_not` is the sentence that explains why it does not. Every node but the owner has such a sentence, so a row
// shows only those from the most specific source.
//
// The status document is a released interface that has these reasons only as sentences, and the nodes may run other
// releases. A few sentences of `daemon::status::report::reasons` are therefore recognised by their text.

/// How a follower's `why_not` ends after the leader's name.
const HOLDS_SUFFIX: &str = " holds the lease";

/// The reason for a blocked egress tunnel, which the status has only as a state.
const EGRESS_BLOCKED: &str =
    "the egress tunnel to the owner is blocked; allow its UDP port (--egressTunnelPort) between the nodes";

/// What the nodes report about one address, or about one Service without an address.
#[derive(Default)]
struct Reports<'a> {
    is_control_plane: bool,
    services: BTreeSet<String>,
    /// The nodes that announce it.
    owners: BTreeSet<String>,
    /// Whether some owner has no problem with it.
    is_up: bool,
    /// Whether some node cannot forward egress traffic to the owner.
    is_egress_blocked: bool,
    /// The nodes that advertise standby routes for it.
    standby: BTreeSet<String>,
    /// The nodes, by the reason that they report.
    reasons: BTreeMap<ReportedReason, BTreeSet<&'a str>>,
}

/// Why a VIP is not up, according to one source. Reasons sort by source, the most specific first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct ReportedReason {
    source: ReasonSource,
    text: String,
}

/// The source of a reason. The variants are ordered from the most to the least specific.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum ReasonSource {
    /// A node that is meant to announce the VIP.
    Owner,
    /// The status of a Service that uses it.
    Service,
    /// A node that is not meant to announce it.
    OtherNode,
}

/// The subject of a row: an address, or a Service that has none.
#[derive(Clone, PartialEq, Eq, PartialOrd, Ord)]
enum RowKey {
    Address(IpAddr),
    Service(String),
}

/// The rows of the VIP table, control-plane VIPs first. `unreachable_nodes` names the nodes that may serve VIPs unseen.
fn vip_rows(cluster: &ClusterData, unreachable_nodes: &BTreeSet<&str>) -> Vec<Vip> {
    let mut rows = Vec::new();
    for (key, reports) in collect_reports(cluster) {
        rows.push(reports.into_row(&key, unreachable_nodes));
    }
    rows.sort_by_key(|vip| !vip.control_plane);
    rows
}

/// The VIPs for which one process advertises only standby routes.
struct StandbyVips<'a> {
    addresses: BTreeSet<&'a String>,
    /// Older releases list no addresses. They report only a standby role, which applies to the control plane.
    covers_control_plane: bool,
}

impl<'a> StandbyVips<'a> {
    fn of(status: &'a NodeStatus) -> Self {
        let role = status.leadership.as_ref().map(|leadership| leadership.role);
        let covers_control_plane = status.standby.is_empty() && role == Some(Role::Standby);
        Self { addresses: status.standby.iter().collect(), covers_control_plane }
    }

    fn contains(&self, vip: &document::Vip) -> bool {
        self.addresses.contains(&vip.address) || (self.covers_control_plane && is_control_plane(vip))
    }
}

/// The status lists no Services for a VIP of the control plane. It lists none for a leftover address either.
const fn is_control_plane(vip: &document::Vip) -> bool {
    vip.services.is_empty()
}

fn collect_reports(cluster: &ClusterData) -> BTreeMap<RowKey, Reports<'_>> {
    let mut by_row = BTreeMap::<RowKey, Reports<'_>>::new();
    for status in statuses(&cluster.responses) {
        add_vip_reports(&mut by_row, status);
        add_service_reports(&mut by_row, status);
        add_egress_reports(&mut by_row, status);
    }
    add_unreported_services(&mut by_row, cluster);
    by_row
}

/// A Service that no node mentions still needs a row.
fn add_unreported_services(by_row: &mut BTreeMap<RowKey, Reports<'_>>, cluster: &ClusterData) {
    let reported_services: BTreeSet<String> =
        by_row.values().flat_map(|reports| reports.services.iter().cloned()).collect();
    let our_services = cluster.services.iter().filter(|service| service.is_ours());
    for service in our_services.filter(|service| !reported_services.contains(&service.name())) {
        for key in row_keys(&service.name(), service.addresses().into_iter()) {
            by_row.entry(key).or_default().services.insert(service.name());
        }
    }
}

/// Adds one node's view of each VIP that it knows.
fn add_vip_reports<'a>(by_row: &mut BTreeMap<RowKey, Reports<'a>>, status: &'a NodeStatus) {
    let standby_vips = StandbyVips::of(status);
    let leader = status.leadership.as_ref().and_then(|leadership| leadership.holder.as_ref());
    let failing_hooks = failing_gain_hooks(status);

    for vip in &status.vips {
        let Ok(address) = vip.address.parse() else { continue };
        let reports = by_row.entry(RowKey::Address(address)).or_default();
        reports.add_users(vip);

        let is_standby = standby_vips.contains(vip);
        if is_standby && vip.wanted {
            reports.add_standby_report(&status.node, vip);
        } else {
            reports.add_node_report(&status.node, vip, failing_hooks.get(&vip.address).copied());
        }

        // A standby has no reason of its own that would name the leader. `leader` holds the main lease, which does not
        // decide the owner of a Service's address.
        if is_standby
            && is_control_plane(vip)
            && let Some(leader) = leader
        {
            reports.add_reason(ReasonSource::OtherNode, format!("{leader}{HOLDS_SUFFIX}"), &status.node);
        }
    }
}

/// The failing gain hooks by address. A loss hook concerns a VIP that the node no longer serves.
fn failing_gain_hooks(status: &NodeStatus) -> BTreeMap<&String, &FailingHook> {
    let hooks = status.hooks.iter().flat_map(|hooks| &hooks.failing);
    let gain_hooks = hooks.filter(|hook| hook.event == Event::Gain.name());
    gain_hooks.map(|hook| (&hook.address, hook)).collect()
}

/// The address with which a sentence starts, if it does.
fn leading_address(text: &str) -> Option<IpAddr> {
    text.split(' ').next()?.parse().ok()
}

/// Adds the reasons that one node reports for a Service as a whole to the rows of that Service.
fn add_service_reports<'a>(by_row: &mut BTreeMap<RowKey, Reports<'a>>, status: &'a NodeStatus) {
    for service in &status.services {
        let addresses = service.addresses.iter().filter_map(|text| text.parse().ok());
        let address_rows = row_keys(&service.name, addresses);
        let own_row = [RowKey::Service(service.name.clone())];
        let rejections = &service.refused;
        for text in service.why_not.iter().chain(rejections) {
            // A sentence about a rejected address starts with that address. It goes into the Service's own row,
            // because the address may be another Service's.
            let subject = leading_address(text).map(RowKey::Address);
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

/// Marks the VIPs whose owner this node cannot reach through the egress tunnel.
fn add_egress_reports<'a>(by_row: &mut BTreeMap<RowKey, Reports<'a>>, status: &'a NodeStatus) {
    let egress = status.service_features.iter().flat_map(|features| &features.egress);
    for tunnel in egress.filter(|entry| entry.is_blocked()) {
        let Some(Ok(address)) = tunnel.address.as_deref().map(str::parse) else { continue };
        let reports = by_row.entry(RowKey::Address(address)).or_default();
        reports.services.insert(tunnel.service.clone());
        reports.is_egress_blocked = true;
        reports.add_reason(ReasonSource::Service, EGRESS_BLOCKED.to_owned(), &status.node);
    }
}

/// The rows in which a Service appears.
fn row_keys(service: &str, addresses: impl Iterator<Item = IpAddr>) -> Vec<RowKey> {
    let keys: Vec<RowKey> = addresses.map(RowKey::Address).collect();
    if keys.is_empty() { vec![RowKey::Service(service.to_owned())] } else { keys }
}

impl<'a> Reports<'a> {
    /// Records whether the control plane uses the VIP, and which Services do.
    fn add_users(&mut self, vip: &document::Vip) {
        self.services.extend(vip.services.iter().cloned());
        let is_leftover = vip.why_not.as_deref().is_some_and(is_leftover);
        if is_control_plane(vip) && !is_leftover {
            self.is_control_plane = true;
        }
    }

    /// Records a node that is meant to advertise standby routes. Its problems do not affect the state of the VIP.
    fn add_standby_report(&mut self, node: &str, vip: &document::Vip) {
        if vip.is_served() {
            self.standby.insert(node.to_owned());
        }
    }

    /// Records any other node's view of the VIP. `hook` is its gain hook for this address, if that is failing.
    fn add_node_report(&mut self, node: &'a str, vip: &document::Vip, hook: Option<&FailingHook>) {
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
        self.reasons.entry(ReportedReason { source, text }).or_default().insert(node);
    }

    fn into_row(self, key: &RowKey, unreachable_nodes: &BTreeSet<&str>) -> Vip {
        let address = if let RowKey::Address(address) = key { Some(*address) } else { None };
        let state = self.state(address, unreachable_nodes);
        let reasons = self.shown_reasons(state);

        let owners = if state == VipState::Unknown { self.unreachable_owners(unreachable_nodes) } else { self.owners };
        Vip {
            address,
            control_plane: self.is_control_plane,
            services: self.services,
            state,
            owners,
            standby: self.standby,
            reasons,
        }
    }

    /// The unreachable nodes that the others name as the owner.
    fn unreachable_owners(&self, unreachable_nodes: &BTreeSet<&str>) -> BTreeSet<String> {
        let named_owners = self.reasons.keys().filter_map(|reason| named_owner(&reason.text));
        named_owners.filter(|node| unreachable_nodes.contains(node)).map(str::to_owned).collect()
    }

    fn state(&self, address: Option<IpAddr>, unreachable_nodes: &BTreeSet<&str>) -> VipState {
        // A node that is meant to announce the VIP has reported why it does not.
        let has_reachable_owner = self.most_specific_source() == Some(ReasonSource::Owner);
        if self.is_up && !self.is_egress_blocked {
            VipState::Up
        } else if !self.owners.is_empty() {
            // It is announced, but every owner has a problem, or egress is blocked.
            VipState::Degraded
        } else if address.is_some() && !has_reachable_owner && !unreachable_nodes.is_empty() {
            // No reachable node claims the VIP, so an unreachable one may be serving it.
            VipState::Unknown
        } else if !self.standby.is_empty() {
            // Without an owner's route, the routers send the traffic to a standby.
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
        for (ReportedReason { source, text }, nodes) in &self.reasons {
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
        self.reasons.keys().next().map(|reason| reason.source)
    }
}

/// The node that another node's `why_not` names as the owner.
fn named_owner(text: &str) -> Option<&str> {
    text.strip_suffix(HOLDS_SUFFIX).or(text.strip_prefix(ASSIGNED_PREFIX))
}

/// Whether a `why_not` describes an address that is still bound although nothing requests it.
fn is_leftover(text: &str) -> bool {
    text == NOT_REQUESTED || text.starts_with(INHERITED_PREFIX)
}
