//! Merges what all nodes report about each VIP into one row with a state and the reasons for it. Pure.
//!
//! A node's status lists the VIPs that it knows. `wanted` means that the node is meant to announce the VIP, and
//! `why_not` is the sentence that explains why it does not. Every node but the owner has such a sentence, so a row
//! shows only those from the most specific source.
//!
//! The status document is a released interface that has these reasons only as sentences, and the nodes may run other
//! releases. A few sentences of `daemon::status::report::reasons` are therefore recognised by their text.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{Reason, Vip, VipState};
use crate::commands::cluster::data::ClusterData;
use crate::daemon::status::document::{self, NodeStatus, Role};
use crate::daemon::status::features::FailingHook;

/// How a follower's `why_not` ends after the leader's name.
const HOLDS_SUFFIX: &str = " holds the lease";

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
    /// The nodes, by what they report. Lower keys are more specific.
    reasons: BTreeMap<(ReasonSource, String), BTreeSet<&'a str>>,
}

/// The source of a reason. The variants are ordered from the most to the least specific, so that the first key of
/// `Reports::reasons` has the most specific source.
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

/// The rows of the VIP table, control-plane VIPs first. `unreachable` names the nodes that may serve VIPs unseen.
pub(super) fn rows(cluster: &ClusterData, unreachable: &BTreeSet<&str>) -> Vec<Vip> {
    let mut rows = Vec::new();
    for (key, reports) in collect_reports(cluster) {
        rows.push(reports.into_row(&key, unreachable));
    }
    rows.sort_by_key(|vip| !vip.control_plane);
    rows
}

/// Tests whether a process advertises only standby routes for a VIP. Older releases report that only as their role.
pub(super) fn standby_predicate(status: &NodeStatus) -> impl Fn(&document::Vip) -> bool {
    let standby_addresses: BTreeSet<&String> = status.standby.iter().collect();
    let by_role = standby_addresses.is_empty()
        && status.leadership.as_ref().is_some_and(|leadership| leadership.role == Role::Standby);
    move |vip| standby_addresses.contains(&vip.address) || (by_role && vip.services.is_empty())
}

fn collect_reports(cluster: &ClusterData) -> BTreeMap<RowKey, Reports<'_>> {
    let mut by_row = BTreeMap::<RowKey, Reports<'_>>::new();
    for status in cluster.responses.iter().filter_map(|response| response.status.as_ref().ok()) {
        add_vip_reports(&mut by_row, status);
        add_service_reports(&mut by_row, status);
        add_egress_reports(&mut by_row, status);
    }

    // A Service that no node mentions still needs a row.
    let reported_services: BTreeSet<String> =
        by_row.values().flat_map(|reports| reports.services.iter().cloned()).collect();
    let our_services = cluster.services.iter().filter(|service| service.is_ours());
    for service in our_services.filter(|service| !reported_services.contains(&service.name())) {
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
    let gain_hooks = hooks.filter(|hook| hook.event == "gain");
    let failing_hooks: BTreeMap<_, _> = gain_hooks.map(|hook| (&hook.address, hook)).collect();

    for vip in &status.vips {
        let Ok(address) = vip.address.parse() else { continue };
        let reports = by_row.entry(RowKey::Address(address)).or_default();
        reports.add_node_report(&status.node, vip, is_standby(vip), failing_hooks.get(&vip.address).copied());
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
            // A sentence about a rejected address starts with that address. It goes into the Service's own row,
            // because the address may be another Service's.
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
    fn add_node_report(&mut self, node: &'a str, vip: &document::Vip, is_standby: bool, hook: Option<&FailingHook>) {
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
            let named_owners = reported.keys().filter_map(|(_, text)| named_owner(text));
            owners.extend(named_owners.filter(|node| unreachable.contains(node)).map(str::to_owned));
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
