//! Merges what all nodes report about each VIP into one row with a state and the reasons for it. Pure.
//!
//! A node's status lists the VIPs that it knows. `wanted` means that the node is meant to announce the VIP, and
//! `why_not` is the sentence that explains why it does not. Every node but the owner has such a sentence, so a row
//! shows only those from the most specific source.
//!
//! The state of a row depends on the status's reason codes, never on those sentences.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::{Reason, Vip, VipState};
use crate::commands::cluster::data::{ClusterData, statuses};
use crate::daemon::hooks::Event;
use crate::daemon::status::anonymous::HIDDEN_NAME;
use crate::daemon::status::document::{self, NodeStatus, ReasonCodes};
use crate::daemon::status::features::FailingHook;

/// The reason for a blocked egress tunnel, which the status has only as a state.
const EGRESS_BLOCKED: &str =
    "the egress tunnel to the owner is blocked; allow its UDP port (--egressTunnelPort) between the nodes";

/// The rows of the VIP table, control-plane VIPs first. `unreachable_nodes` names the nodes that may serve VIPs unseen.
pub(super) fn vip_rows(cluster: &ClusterData, unreachable_nodes: &BTreeSet<&str>) -> Vec<Vip> {
    let mut rows = Vec::new();
    for (key, reports) in collect_reports(cluster) {
        rows.push(reports.into_row(&key, unreachable_nodes));
    }
    rows.sort_by_key(|vip| !vip.control_plane);
    rows
}

/// What the nodes report about one address, or about one Service without an address.
#[derive(Default)]
struct Reports<'a> {
    is_control_plane: bool,
    services: BTreeSet<String>,
    /// The nodes that announce it.
    owners: BTreeSet<String>,
    /// The nodes that others name as its owner.
    named_owners: BTreeSet<String>,
    /// Whether some owner has no problem with it.
    is_up: bool,
    /// Whether some node cannot forward egress traffic to the owner.
    is_egress_blocked: bool,
    /// The nodes that advertise standby routes for it.
    standby: BTreeSet<String>,
    /// The nodes, by the reason that they report.
    reasons: BTreeMap<ReportedReason, BTreeSet<&'a str>>,
}

impl<'a> Reports<'a> {
    /// Records whether the control plane uses the VIP, and which Services do.
    fn add_users(&mut self, vip: &document::Vip, codes: &ReasonCodes) {
        self.services.extend(vip.services.iter().cloned());
        let is_leftover = codes.leftover.contains(&vip.address);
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

    fn into_row(mut self, key: &RowKey, unreachable_nodes: &BTreeSet<&str>) -> Vip {
        let address = if let RowKey::Address(address) = key { Some(*address) } else { None };
        let state = self.state(address, unreachable_nodes);
        let reasons = self.shown_reasons(state);
        // Another node or the API has supplied the name.
        if self.services.len() > 1 {
            self.services.remove(HIDDEN_NAME);
        }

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
        self.named_owners.iter().filter(|node| unreachable_nodes.contains(node.as_str())).cloned().collect()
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

/// The VIPs for which one process advertises only standby routes.
pub(super) fn standby_vips(status: &NodeStatus) -> BTreeSet<&String> {
    status.standby.iter().collect()
}

/// The status lists no Services for a VIP of the control plane. It lists none for a leftover address either.
const fn is_control_plane(vip: &document::Vip) -> bool {
    vip.services.is_empty()
}

fn collect_reports(cluster: &ClusterData) -> BTreeMap<RowKey, Reports<'_>> {
    let mut by_row = BTreeMap::<RowKey, Reports<'_>>::new();
    for status in statuses(&cluster.responses) {
        let codes = &status.reason_codes;
        add_vip_reports(&mut by_row, status, codes);
        add_service_reports(&mut by_row, status, codes);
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
fn add_vip_reports<'a>(by_row: &mut BTreeMap<RowKey, Reports<'a>>, status: &'a NodeStatus, codes: &ReasonCodes) {
    for (owner, addresses) in &codes.owned_by {
        for address in addresses.iter().filter_map(|address| address.parse().ok()) {
            by_row.entry(RowKey::Address(address)).or_default().named_owners.insert(owner.clone());
        }
    }

    let standby_vips = standby_vips(status);
    let leader = status.leadership.as_ref().and_then(|leadership| leadership.holder.as_ref());
    let failing_hooks = failing_gain_hooks(status);

    for vip in &status.vips {
        let Ok(address) = vip.address.parse() else { continue };
        let reports = by_row.entry(RowKey::Address(address)).or_default();
        reports.add_users(vip, codes);

        let is_standby = standby_vips.contains(&vip.address);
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
            reports.named_owners.insert(leader.clone());
            reports.add_reason(ReasonSource::OtherNode, format!("{leader} holds the lease"), &status.node);
        }
    }
}

/// The failing gain hooks by address. A loss hook concerns a VIP that the node no longer serves.
fn failing_gain_hooks(status: &NodeStatus) -> BTreeMap<&String, &FailingHook> {
    let hooks = status.hooks.iter().flat_map(|hooks| &hooks.failing);
    let gain_hooks = hooks.filter(|hook| hook.event == Event::Gain.name());
    gain_hooks.map(|hook| (&hook.address, hook)).collect()
}

/// Adds the reasons that one node reports for a Service as a whole to the rows of that Service.
fn add_service_reports<'a>(by_row: &mut BTreeMap<RowKey, Reports<'a>>, status: &'a NodeStatus, codes: &ReasonCodes) {
    for service in &status.services {
        let addresses = service.addresses.iter().filter_map(|text| text.parse().ok());
        let address_rows = row_keys(&service.name, addresses);
        let own_row = [RowKey::Service(service.name.clone())];
        // A rejected address may be another Service's, so its reason goes into the Service's own row.
        let refusal_rows =
            if codes.address_rejected.contains(&service.name) { &own_row } else { address_rows.as_slice() };
        let reasons = service.why_not.iter().map(|text| (text, address_rows.as_slice()));
        for (text, rows) in reasons.chain(service.refused.iter().map(|text| (text, refusal_rows))) {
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
