//! Renders the status as text for `vipcast status`: a header, one table for each part, the findings and a verdict. Pure.
//!
//! The findings come last, because a terminal shows the end of a long output. [`text`] aligns the columns and wraps the
//! lines, and [`remarks`] keeps a cause from being repeated.

pub(crate) mod remarks;
mod text;

use std::collections::{BTreeMap, BTreeSet};

use self::remarks::Explained;
pub(crate) use self::text::Text;
use super::causes;
use super::document::{
    Balancer, BalancerServer, Bfd, Configuration, Drain, Event, HealthReport, Leadership, Mode, NodeStatus, Peer, Role,
    Service, Since, TimedMessage, Vip, health_state, state_label,
};
use super::failover::Failover;
use super::features::{self, CONTINUATION};
use super::sent_attributes::SentAttributes;
use vipcast_base::findings::summarize;
use vipcast_base::text::MAX_CELL;

/// The number of events shown. The JSON document has all of them.
const MAX_EVENTS: usize = 12;

/// The number of attribute sets that are listed for each peer.
const MAX_ATTRIBUTE_SETS: usize = 5;

/// Renders the output of `vipcast status`.
pub(crate) fn render(status: &NodeStatus) -> String {
    let causes = causes::of_node(&status.findings);
    let down_peers = status.peers.iter().filter(|peer| !peer.is_established());
    let explained = Explained::new(&causes, down_peers.filter_map(|peer| peer.last_error.as_ref()));

    let mut text = Text::default();
    add_header(&mut text, status, &explained);
    add_vips(&mut text, status, &explained);
    if !status.services.is_empty() {
        text.blank();
        add_services(&mut text, &status.services, &explained);
    }
    if !status.balancers.is_empty() {
        text.blank();
        add_balancers(&mut text, &status.balancers);
    }
    if !status.peers.is_empty() {
        text.blank();
        add_peers(&mut text, status, &explained);
    }
    text.blank();
    add_events(&mut text, &status.events);

    text.blank();
    text.findings(&causes::of_node(&status.advice), |_| String::new());
    text.findings(&causes, |_| String::new());
    text.verdict(&describe_service(status), &causes);
    text.0
}

/// How many of its VIPs the node serves as their owner.
fn describe_service(status: &NodeStatus) -> String {
    let standby: BTreeSet<&String> = status.standby.iter().collect();
    let owned = status.vips.iter().filter(|vip| vip.wanted && !standby.contains(&vip.address));
    let served = owned.filter(|vip| vip.is_served()).count();
    let state = health_label(&status.health.state);
    format!("{} is {state}, and announces {served} of {} VIPs", status.node, status.vips.len())
}

/// The health of a node in a word. One without a health check has nothing wrong with it.
pub(crate) fn health_label(state: &str) -> &str {
    state_label(if state == health_state::UNCHECKED { health_state::HEALTHY } else { state })
}

/// The version, followed by the start of the commit if that is known.
pub(crate) fn describe_version(status: &NodeStatus) -> String {
    const COMMIT_DIGITS: usize = 8;
    match &status.build {
        Some(commit) => format!("{} {}", status.vipcast, commit.chars().take(COMMIT_DIGITS).collect::<String>()),
        None => status.vipcast.clone(),
    }
}

fn add_vips(text: &mut Text, status: &NodeStatus, explained: &Explained<'_>) {
    let mut other_owners = BTreeMap::new();
    for (owner, addresses) in &status.reason_codes.owned_by {
        other_owners.extend(addresses.iter().map(|address| (address, owner)));
    }
    let standby: BTreeSet<&String> = status.standby.iter().collect();
    let leader = status.leadership.as_ref().and_then(|leadership| leadership.holder.as_ref());

    let mut rows = Vec::new();
    let mut reasons = Vec::new();
    for vip in &status.vips {
        let other_owner = other_owners.get(&vip.address);
        let owner = match (other_owner, leader) {
            (Some(owner), _) => (*owner).clone(),
            _ if !vip.wanted => "-".to_owned(),
            _ if !standby.contains(&vip.address) => status.node.clone(),
            (None, Some(leader)) if vip.services.is_empty() => format!("{leader} (standby here)"),
            (None, _) => "other (standby here)".to_owned(),
        };
        rows.extend(vip_rows(vip, owner, &status.peers));
        // The row has the reason if another node owns the VIP.
        if let (Some(reason), None) = (&vip.why_not, other_owner) {
            reasons.push((vip.address.clone(), explained.shorten(reason)));
        }
    }
    text.rows(&["VIP", "OWNER", "BOUND", "ANNOUNCED TO", "SINCE"], rows);
    text.remarks(remarks::merge(reasons));
}

fn add_balancers(text: &mut Text, balancers: &[Balancer]) {
    let mut rows = Vec::new();
    let mut remarks = Vec::new();
    for balancer in balancers {
        for server in &balancer.servers {
            rows.push(server_row(balancer.port, server));
            if let Some(reason) = &server.reason {
                remarks.push(format!("{}: {reason}", server.address));
            }
        }
    }
    text.rows(&["PORT", "BACKEND", "READY", "OPEN", "TOTAL", "FAILED"], rows);
    text.remarks(remarks);
}

fn add_services(text: &mut Text, services: &[Service], explained: &Explained<'_>) {
    let mut reasons = Vec::new();
    for Service { name, why_not, refused, .. } in services {
        reasons.extend(why_not.iter().chain(refused).map(|reason| (name.clone(), explained.shorten(reason))));
    }
    text.line("", "SERVICES not served by this node, or with errors");
    text.remarks(remarks::merge(reasons));
}

/// One row per recipient. Only the first row names the VIP.
fn vip_rows(vip: &Vip, owner: String, peers: &[Peer]) -> Vec<Vec<String>> {
    let mut recipients = Vec::new();
    for announced in &vip.announced_to {
        recipients.push((peer_label(&announced.peer, peers), age(&announced.since)));
    }
    for peer in &vip.withdrawing_from {
        recipients.push((peer_label(peer, peers), "being withdrawn".to_owned()));
    }
    if recipients.is_empty() {
        let placeholder = if vip.wanted { "none" } else { "-" };
        recipients.push((placeholder.to_owned(), "-".to_owned()));
    }

    let mut first_cells = [vip_label(vip), owner, yes_or_no(vip.bound).to_owned()];
    let mut rows = Vec::new();
    for (recipient, since) in recipients {
        let [label, owner, bound] = std::mem::take(&mut first_cells);
        rows.push(vec![label, owner, bound, recipient, since]);
    }
    rows
}

/// The address, followed by the Services that use it. If they do not fit into a cell, most are only counted.
fn vip_label(Vip { address, services, .. }: &Vip) -> String {
    if services.is_empty() {
        return address.clone();
    }
    let label = format!("{address} {}", services.join(", "));
    if label.len() <= MAX_CELL { label } else { format!("{address} {}", summarize(services)) }
}

/// The name of a recipient, followed by its description if it has one.
fn peer_label(name: &str, peers: &[Peer]) -> String {
    let peer = peers.iter().find(|peer| peer.peer == name);
    match peer.and_then(|peer| peer.description.as_ref()) {
        Some(description) => format!("{name} {description}"),
        None => name.to_owned(),
    }
}

fn server_row(port: u16, server: &BalancerServer) -> Vec<String> {
    let BalancerServer { address, ready, open, total, failures, .. } = server;
    let ready = yes_or_no(*ready);
    vec![port.to_string(), address.clone(), ready.to_owned(), open.to_string(), total.to_string(), failures.to_string()]
}

const fn yes_or_no(value: bool) -> &'static str {
    if value { "yes" } else { "no" }
}

fn add_events(text: &mut Text, events: &[Event]) {
    let hidden = events.len().saturating_sub(MAX_EVENTS);
    if hidden > 0 {
        text.line("", &format!("EVENTS (last {MAX_EVENTS}; use --json for all)"));
    } else {
        text.line("", "EVENTS");
    }

    for event in events.iter().skip(hidden) {
        // Omit the date to save space. The header shows the current one.
        let time = event.at.time.split_once('T').map_or(event.at.time.as_str(), |(_, time)| time);
        text.wrap_hanging(&format!("  {} ", time.trim_end_matches('Z')), &event.text);
    }
}

/// How long ago, in at most two units.
pub(crate) fn age(since: &Since) -> String {
    const SHOW_TENTHS_BELOW: f64 = 10.0;
    const MINUTE: u64 = 60;
    const HOUR: u64 = 60 * MINUTE;
    const DAY: u64 = 24 * HOUR;

    let seconds = since.seconds_ago;
    if seconds < SHOW_TENTHS_BELOW {
        return format!("{seconds:.1} s");
    }
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates, and is not negative")]
    let seconds = seconds as u64;
    match seconds {
        ..MINUTE => format!("{seconds} s"),
        MINUTE..HOUR => format!("{} min {} s", seconds / MINUTE, seconds % MINUTE),
        HOUR..DAY => format!("{} h {} min", seconds / HOUR, seconds % HOUR / MINUTE),
        DAY.. => format!("{} d {} h", seconds / DAY, seconds % DAY / HOUR),
    }
}

fn add_header(text: &mut Text, status: &NodeStatus, explained: &Explained<'_>) {
    let uptime = age(&status.started);
    let version = describe_version(status);
    text.line("", &format!("vipcast {version} on {}, up {uptime}, {}", status.node, status.time));

    add_leases(text, status);
    add_health(text, &status.health, explained);
    text.field("drain", &describe_drain(&status.drain));
    for (label, line) in features::describe(status) {
        text.field(label, &line);
    }
    add_configuration(text, &status.configuration);
    text.blank();
}

fn add_leases(text: &mut Text, status: &NodeStatus) {
    match (&status.leadership, status.mode) {
        (Some(leadership), _) => add_main_lease(text, leadership, status),
        (None, Mode::Anycast) => text.field("lease", "none: every node announces (anycast)"),
        (None, Mode::Lease) if status.other_leases.is_empty() => text.field("lease", "election not started"),
        (None, Mode::Lease) => text.field("lease", "several, spread over the nodes"),
    }
    for leadership in &status.other_leases {
        text.field(CONTINUATION, &lease_line(leadership, &status.node));
    }

    if let Some(line) = status.failover.as_ref().and_then(Failover::describe) {
        text.field(CONTINUATION, &format!("failover {line}"));
    }
}

fn add_main_lease(text: &mut Text, leadership: &Leadership, NodeStatus { node, peers, .. }: &NodeStatus) {
    let Leadership { role, last_holder, fit_others, handover, .. } = leadership;
    text.field("lease", &lease_line(leadership, node));
    if let Some(term) = describe_term(leadership) {
        text.field(CONTINUATION, &term);
    }
    if let Some(last) = last_holder {
        // Routes are fenced if routers prefer those of later leaders. That concerns only BGP.
        let fence = if peers.is_empty() {
            ""
        } else if last.fenced {
            " (its routes are fenced)"
        } else {
            " (not vipcast, so its routes are not fenced)"
        };
        text.field(CONTINUATION, &format!("previous leader: {}{fence}", last.node));
    }
    if !fit_others.is_empty() {
        text.field(CONTINUATION, &format!("healthy candidates: {}", fit_others.join(", ")));
    } else if *role == Role::Holder {
        text.field(CONTINUATION, "no other healthy candidate");
    }
    if let Some(handover) = handover {
        text.field(CONTINUATION, handover);
    }
}

fn lease_line(leadership: &Leadership, node: &str) -> String {
    format!("{}: {}", leadership.lease, describe_lease(leadership, node))
}

/// Describes who holds a lease, and for how long.
pub(crate) fn describe_lease(leadership: &Leadership, node: &str) -> String {
    let Leadership { role, holder, since, .. } = leadership;
    let holder = holder.as_deref().unwrap_or("no known node");
    let age = age(since);
    match role {
        Role::Holder => format!("held by this node, {node}, for {age}"),
        Role::Follower => format!("held by {holder} for {age}"),
        Role::Standby => format!("held by {holder} for {age}; this node is its standby"),
        Role::Twin => format!("held by another process with this node's name, {node}, for {age}: stop one of them"),
    }
}

/// The term of a leader. Once half of its time has passed without a renewal, also how long it may go on.
pub(crate) fn describe_term(Leadership { term, seconds_left, renewed, .. }: &Leadership) -> Option<String> {
    let term = term.map(|term| format!("term {term}"));
    let overdue = seconds_left.filter(|left| renewed.as_ref().is_some_and(|renewed| renewed.seconds_ago > *left));
    let expiry = overdue.map(|left| format!("without a renewal, this node stops announcing in {left:.1} s"));
    let parts: Vec<String> = term.into_iter().chain(expiry).collect();
    if parts.is_empty() { None } else { Some(parts.join("; ")) }
}

fn add_health(text: &mut Text, health: &HealthReport, explained: &Explained<'_>) {
    let state = if health.state == health_state::UNCHECKED {
        "not checked".to_owned()
    } else {
        format!("{} for {}", state_label(&health.state), age(&health.since))
    };
    match &health.reason {
        Some(reason) => text.field("health", &format!("{state}: {}", explained.shorten(reason))),
        None => text.field("health", &state),
    }

    if let Some(TimedMessage { at, text: error }) = &health.last_error {
        text.field(CONTINUATION, &format!("last failure {} ago: {error}", age(at)));
    }
}

/// Describes who has drained the node, and whether the drain is complete.
pub(crate) fn describe_drain(drain: &Drain) -> String {
    if !drain.drained {
        return "no".to_owned();
    }
    let cause = match (drain.by_hand, drain.cordoned) {
        (true, true) => "manual and cordoned",
        (false, true) => "cordoned",
        (_, false) => "manual",
    };
    let persistence = if drain.persistent { ", persistent" } else { "" };
    let since = drain.since.as_ref().map(|since| format!(" for {}", age(since))).unwrap_or_default();
    let progress = if drain.done { "complete" } else { "in progress" };
    format!("{cause}{since}{persistence}; {progress}")
}

/// Reports a failed reload or a required restart, if any.
fn add_configuration(text: &mut Text, configuration: &Configuration) {
    let Configuration { since, refused: rejection, needs_restart } = configuration;
    // Only the first line has the label.
    let mut label = "config";
    if let Some(rejection) = rejection {
        let config_age = age(since);
        let failure_age = age(&rejection.since);
        text.field(
            label,
            &format!("reload failed {failure_age} ago; keeping the configuration loaded {config_age} ago"),
        );
        for error in &rejection.mistakes {
            text.field(CONTINUATION, error);
        }
        label = CONTINUATION;
    }
    if !needs_restart.is_empty() {
        text.field(label, &format!("a restart is needed for {}", needs_restart.join(", ")));
    }
}

/// Adds one row for each peer, followed by the remarks on all of them.
fn add_peers(text: &mut Text, NodeStatus { peers, sent_attributes, .. }: &NodeStatus, explained: &Explained<'_>) {
    text.rows(&["PEER", "STATE", "SINCE", "HOLD", "BFD", "ROUTES", "AS", "NAME"], peers.iter().map(peer_row));
    for peer in peers {
        add_sent_attributes(text, peer, sent_attributes);
        add_peer_remarks(text, peer, explained.covers_peer(&peer.peer));
    }
}

fn add_sent_attributes(text: &mut Text, peer: &Peer, sent: &[SentAttributes]) {
    let mut sets = sent.iter().filter(|set| set.peer == peer.peer);
    for set in sets.by_ref().take(MAX_ATTRIBUTE_SETS) {
        text.line("  ", &format!("{}: {}", peer.peer, set.describe()));
    }
    let hidden: usize = sets.map(|set| set.routes.len()).sum();
    if hidden > 0 {
        text.line("  ", &format!("{}: {hidden} more sent with other attributes; see `vipcast routes`", peer.peer));
    }
}

fn peer_row(peer: &Peer) -> Vec<String> {
    let hold = match peer.hold_time_seconds {
        None => "-".to_owned(),
        // A hold time of 0 disables the timer.
        Some(0) => "none".to_owned(),
        Some(seconds) => format!("{seconds} s"),
    };
    let bfd = match &peer.bfd {
        None => "-".to_owned(),
        Some(Bfd { state, detection_ms: None, .. }) => state.clone(),
        Some(Bfd { state, detection_ms: Some(ms), .. }) => format!("{state} {ms} ms"),
    };
    let name = peer.description.clone().unwrap_or_default();
    let since = age(&peer.since);
    let asn = peer.peer_as.map_or_else(|| "-".to_owned(), |asn| asn.to_string());
    vec![peer.peer.clone(), peer.state.clone(), since, hold, bfd, peer.announced.len().to_string(), asn, name]
}

/// Adds the peer details that are not in its table row.
fn add_peer_remarks(text: &mut Text, peer: &Peer, has_finding: bool) {
    let mut remarks: Vec<String> = Vec::new();
    // The error of an earlier attempt no longer matters once the session is up.
    let error = if peer.is_established() { None } else { peer.last_error.as_ref() };
    if let Some(error) = error.filter(|_| !has_finding) {
        remarks.push(format!("last failure: {error}"));
    }
    if let Some(down) = &peer.last_down {
        let remark = timed_remark("last down", down);
        let repeats_error = error.is_some_and(|error| remark.ends_with(error.as_str()));
        if !repeats_error {
            remarks.push(remark);
        }
    }

    if let Some(notification) = &peer.last_sent {
        remarks.push(timed_remark("sent", notification));
    }
    if let Some(notification) = &peer.last_received {
        remarks.push(timed_remark("received", notification));
    }

    if let Some(bfd) = &peer.bfd {
        if let Some(reason) = &bfd.last_failure {
            remarks.push(format!("BFD failed {}, last: {reason}", format_occurrences(bfd.failures)));
        }
        if let Some(error) = &bfd.trouble {
            remarks.push(format!("BFD: {error}"));
        }
    }
    for route in &peer.unsendable {
        remarks.push(format!("{} is not sent: {}", route.route, route.why));
    }

    for remark in remarks {
        text.line("  ", &format!("{}: {remark}", peer.peer));
    }
}

fn timed_remark(label: &str, message: &TimedMessage) -> String {
    format!("{label} {} ago: {}", age(&message.at), message.text)
}

fn format_occurrences(count: u64) -> String {
    if count == 1 { "once".to_owned() } else { format!("{count} times") }
}

#[cfg(test)]
mod tests;
