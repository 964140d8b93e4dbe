//! Renders the overview as text. Pure.

use std::collections::BTreeSet;

use super::overview::{Election, Node, Overview, SharedFinding, Vip, VipState};
use super::pools::Usage;
use crate::daemon::status::causes::{self, Cause};
use crate::daemon::status::document::Since;
use crate::daemon::status::table::remarks::{self, Explained};
use crate::daemon::status::table::{Text, age, health_label};
use vipcast_base::findings::{Kind, Object, summarize};
use vipcast_ownership::status_page::StatusKey;

/// The number of reasons for a VIP. The JSON document has all of them.
const MAX_SHOWN: usize = 3;
/// A larger number of free addresses, as in an IPv6 pool, is printed in scientific notation.
const MAX_EXACT: u128 = 99_999_999;
/// Below this, [`age`] would print tenths of a second, but the ages here are known only in whole seconds.
const MIN_FORMATTED_SECONDS: u32 = 10;

/// The tables of VIPs, nodes and pools, followed by the findings and a verdict.
pub(crate) fn render(overview: &Overview) -> String {
    let Overview { time, findings, leases, vips, nodes, pools, warnings, is_limited, .. } = overview;
    let causes = fold_findings(findings);
    let down_peers = nodes.iter().flat_map(|node| &node.peers).filter(|peer| !peer.is_established());
    let explained = Explained::new(&causes, down_peers.filter_map(|peer| peer.last_error.as_ref()));
    let reported = findings.iter().flat_map(|shared| shared.nodes.iter().map(|node| (node, &shared.finding.object)));
    let reported = reported.collect();

    let mut text = Text::default();
    text.field("time", time);
    for lease in leases {
        text.field("lease", &describe_election(lease));
    }
    for link in nodes.iter().filter_map(page_link) {
        text.field("page", &link);
    }

    text.blank();
    text.rows(&["VIP", "FOR", "STATE", "OWNER"], vips.iter().map(vip_row));
    text.remarks(remarks::merge(vips.iter().flat_map(|vip| vip_remarks(vip, &explained))));

    text.blank();
    text.rows(&["NODE", "ADDRESS", "HEALTH", "VERSION", "PRIORITY", "VIPS", "BGP"], nodes.iter().map(node_row));
    text.remarks(remarks::merge(nodes.iter().flat_map(|node| node_remarks(node, &explained, &reported))));

    if !pools.is_empty() {
        text.blank();
        text.rows(&["POOL", "CONFIGMAP", "FAMILY", "USED", "FREE"], pools.iter().map(pool_row));
        let errors = pools.iter().filter_map(|pool| Some(format!("{}: {}", pool.key, pool.error.as_ref()?)));
        text.remarks(errors);
    }

    text.blank();
    if *is_limited {
        text.field("note", "in a pod, this view omits Services, pools and processes that no Lease or process reports");
    }
    for warning in warnings {
        text.field("warning", warning);
    }
    text.findings(&causes, |cause| match findings.get(cause.index) {
        Some(shared) if !shared.nodes.is_empty() => format!(" (from {})", summarize(&shared.nodes)),
        Some(_) | None => String::new(),
    });
    text.verdict(&summary(overview), &causes);
    text.0
}

/// A degraded VIP still answers, so it counts as up.
fn summary(overview: &Overview) -> String {
    let Overview { vips, nodes, pending_services, .. } = overview;
    let degraded_count = overview.count(VipState::Degraded);
    let vips_up = overview.count(VipState::Up) + degraded_count;
    let degraded = if degraded_count == 0 { String::new() } else { format!(" ({degraded_count} degraded)") };
    let nodes_reachable = nodes.iter().filter(|node| node.reachable).count();
    let pending = match pending_services.len() {
        0 => String::new(),
        count => format!(" ({count} pending, because nobody serves Services)"),
    };
    format!(
        "{vips_up} of {} VIPs up{degraded}{pending}, {nodes_reachable} of {} processes reachable",
        vips.len(),
        nodes.len()
    )
}

/// The causes among the findings of all nodes.
fn fold_findings(findings: &[SharedFinding]) -> Vec<Cause<'_>> {
    let nodes = |index: usize| findings.get(index).map(|shared| &shared.nodes);
    let share_node = |one, other| nodes(one).zip(nodes(other)).is_some_and(|(one, other)| !one.is_disjoint(other));
    causes::of_cluster(&Vec::from_iter(findings.iter().map(|shared| &shared.finding)), share_node)
}

/// Formats an age such as `3 s ago` or `2 min 5 s ago`.
fn format_age(seconds: i64) -> String {
    match u32::try_from(seconds) {
        Ok(seconds @ MIN_FORMATTED_SECONDS..) => {
            age(&Since { seconds_ago: seconds.into(), ..Since::default() }) + " ago"
        }
        Ok(_) | Err(_) => format!("{seconds} s ago"),
    }
}

fn describe_election(Election { name, holder, renewed_seconds_ago }: &Election) -> String {
    let renewed = renewed_seconds_ago.map(|seconds| format!(", renewed {}", format_age(seconds))).unwrap_or_default();
    match holder {
        Some(holder) => format!("{name}: held by {holder}{renewed}"),
        None => format!("{name}: no holder"),
    }
}

/// The node's name and the URL of its status page, with the key if it needs one.
fn page_link(Node { node, address, status_key, reachable, .. }: &Node) -> Option<String> {
    if !reachable {
        return None;
    }
    let query = status_key.map(|key| format!("?{}={}", StatusKey::PARAMETER, key.expose())).unwrap_or_default();
    Some(format!("{node}: http://{}/{query}", address.as_ref()?))
}

fn or_dash(value: Option<impl ToString>) -> String {
    value.map_or("-".to_owned(), |value| value.to_string())
}

fn vip_row(Vip { address, control_plane, services, state, owners, standby, .. }: &Vip) -> Vec<String> {
    // For an unknown state, the owners are unreachable nodes that the others have named.
    let owner_note = if *state == VipState::Unknown { " (unreachable)" } else { "" };
    let state = match state {
        VipState::Up => "up",
        VipState::Degraded => "DEGRADED",
        VipState::Unknown => "UNKNOWN",
        VipState::Down => "DOWN",
    };

    let users = if !control_plane {
        summarize(services)
    } else if services.is_empty() {
        "control plane".to_owned()
    } else {
        format!("control plane, {}", summarize(services))
    };

    let mut owner = if owners.is_empty() { "-".to_owned() } else { summarize(owners) + owner_note };
    if !standby.is_empty() {
        owner.push_str("; standby: ");
        owner.push_str(&summarize(standby));
    }
    vec![or_dash(*address), users, state.to_owned(), owner]
}

/// The lines below the table that explain why a VIP is not up.
fn vip_remarks(Vip { address, services, reasons, .. }: &Vip, explained: &Explained<'_>) -> Vec<(String, String)> {
    let name = address.map_or_else(|| summarize(services), |address| address.to_string());
    let mut remarks = Vec::new();
    for reason in reasons.iter().take(MAX_SHOWN) {
        let nodes = summarize(&reason.nodes);
        let source = if nodes.is_empty() { String::new() } else { format!(" (from {nodes})") };
        remarks.push((name.clone(), explained.shorten(&reason.text) + &source));
    }
    if reasons.len() > MAX_SHOWN {
        remarks.push((name, "use --json for more reasons".to_owned()));
    }
    remarks
}

fn node_row(node: &Node) -> Vec<String> {
    let established_sessions = node.peers.iter().filter(|peer| peer.is_established()).count();
    let name = if node.node.is_empty() { "-" } else { node.node.as_str() };
    let health = if node.reachable { health_label(&node.state) } else { "UNREACHABLE" };
    let vips = if node.reachable { Some(node.vips) } else { None };
    let sessions =
        if node.peers.is_empty() { "-".to_owned() } else { format!("{established_sessions}/{}", node.peers.len()) };
    vec![
        name.to_owned(),
        or_dash(node.address.as_ref()),
        health.to_owned(),
        or_dash(node.version.as_ref()),
        or_dash(node.priority),
        or_dash(vips),
        sessions,
    ]
}

/// The lines below the table that explain why a node is unhealthy or unreachable, and which sessions are down.
/// `reported` has the objects of each node's findings.
fn node_remarks(
    node: &Node,
    explained: &Explained<'_>,
    reported: &BTreeSet<(&String, &Object)>,
) -> Vec<(String, String)> {
    let mut remarks = Vec::from_iter(node.reason.as_deref().map(|reason| explained.shorten(reason)));
    if let Some(report) = &node.last_report {
        let state = health_label(&report.state);
        let reason = detail_suffix(report.reason.as_deref());
        remarks.push(format!("last reported {} in its Lease: {state}{reason}", format_age(report.seconds_ago)));
    }
    for peer in node.peers.iter().filter(|peer| !peer.is_established()) {
        let is_reported = reported.contains(&(&node.node, &Kind::Peer.named(&peer.peer)));
        let has_finding = is_reported && explained.covers_peer(&peer.peer);
        let error = if has_finding { String::new() } else { detail_suffix(peer.last_error.as_deref()) };
        remarks.push(format!("peer {} is {}{error}", peer.peer, peer.state));
    }
    remarks.into_iter().map(|remark| (node.node.clone(), remark)).collect()
}

/// `: TEXT`, or nothing.
fn detail_suffix(text: Option<&str>) -> String {
    text.map(|text| format!(": {text}")).unwrap_or_default()
}

fn pool_row(Usage { config_map, key, family, size, used, .. }: &Usage) -> Vec<String> {
    let free = size.saturating_sub(*used as u128);
    let free = if free > MAX_EXACT { format!("{free:.1e}") } else { free.to_string() };
    // DHCP pools and invalid pools have no addresses to count.
    let has_addresses = *size > 0;
    let used = if has_addresses { used.to_string() } else { "-".to_owned() };
    let free = if has_addresses { free } else { "-".to_owned() };
    vec![key.clone(), or_dash(config_map.as_deref()), or_dash(*family), used, free]
}
