//! Renders the status as text, wrapped at 100 columns. Pure.

use super::document::{
    Balancer, BalancerServer, Bfd, Configuration, Drain, Event, HealthReport, Leadership, Mode, NodeStatus, Peer, Role,
    Service, Since, TimedMessage, Vip, state_label,
};
use super::failover::Failover;
use super::features;
use crate::base::text::escape;

/// The column at which lines wrap.
const WIDTH: usize = 100;
/// The number of events shown. The JSON document has all of them.
const MAX_EVENTS: usize = 12;

/// Renders the output of `vipcast status`.
pub(crate) fn render(status: &NodeStatus) -> String {
    let mut text = Text::default();
    add_header(&mut text, status);
    add_vips(&mut text, status);

    if !status.services.is_empty() {
        text.blank();
        text.line("", "SERVICES not served by this node, or with errors");
        for service in &status.services {
            add_service_remarks(&mut text, service);
        }
    }
    if !status.balancers.is_empty() {
        text.blank();
        add_balancers(&mut text, &status.balancers);
    }
    if !status.peers.is_empty() {
        text.blank();
        text.rows(&["PEER", "STATE", "SINCE", "HOLD", "BFD", "ROUTES", "NAME"], status.peers.iter().map(peer_row));
        for peer in &status.peers {
            add_peer_remarks(&mut text, peer);
        }
    }
    text.blank();
    add_events(&mut text, &status.events);
    text.0
}

fn add_vips(text: &mut Text, status: &NodeStatus) {
    let rows = status.vips.iter().flat_map(|vip| vip_rows(vip, &status.peers));
    text.rows(&["VIP", "BOUND", "ANNOUNCED TO", "SINCE"], rows);

    let remarks = status.vips.iter().filter_map(|vip| {
        let reason = vip.why_not.as_ref()?;
        Some(format!("{}: {reason}", vip.address))
    });
    text.remarks(remarks);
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

fn add_header(text: &mut Text, status: &NodeStatus) {
    let up = age(&status.started);
    text.line("", &format!("vipcast {} on {}, up {up}, {}", status.vipcast, status.node, status.time));

    add_leases(text, status);
    add_health(text, &status.health);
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
        text.field("", &lease_line(leadership, &status.node));
    }

    if let Some(line) = status.failover.as_ref().and_then(Failover::describe) {
        text.field("", &format!("failover {line}"));
    }
}

fn add_health(text: &mut Text, health: &HealthReport) {
    let state = if health.state == "unchecked" {
        "not checked".to_owned()
    } else {
        format!("{} for {}", state_label(&health.state), age(&health.since))
    };
    match &health.reason {
        Some(reason) => text.field("health", &format!("{state}: {reason}")),
        None => text.field("health", &state),
    }

    if let Some(TimedMessage { at, text: error }) = &health.last_error {
        text.field("", &format!("last failure {} ago: {error}", age(at)));
    }
}

/// Reports a failed reload or a required restart, if any.
fn add_configuration(text: &mut Text, configuration: &Configuration) {
    let Configuration { since, refused, needs_restart } = configuration;
    // Only the first line has the label.
    let mut name = "config";
    if let Some(refused) = refused {
        let loaded = age(since);
        let failed = age(&refused.since);
        text.field(name, &format!("reload failed {failed} ago; keeping the configuration loaded {loaded} ago"));
        for error in &refused.mistakes {
            text.field("", error);
        }
        name = "";
    }
    if !needs_restart.is_empty() {
        text.field(name, &format!("a restart is needed for {}", needs_restart.join(", ")));
    }
}

fn lease_line(leadership: &Leadership, node: &str) -> String {
    format!("{}: {}", leadership.lease, describe_lease(leadership, node))
}

fn add_main_lease(text: &mut Text, leadership: &Leadership, NodeStatus { node, peers, .. }: &NodeStatus) {
    let Leadership { role, last_holder, fit_others, handover, .. } = leadership;
    text.field("lease", &lease_line(leadership, node));
    if let Some(last) = last_holder {
        // Fencing concerns only BGP.
        let fence = if peers.is_empty() {
            ""
        } else if last.fenced {
            " (its routes are fenced)"
        } else {
            " (not vipcast, so its routes are not fenced)"
        };
        text.field("", &format!("previous leader: {}{fence}", last.node));
    }
    if !fit_others.is_empty() {
        text.field("", &format!("healthy candidates: {}", fit_others.join(", ")));
    } else if *role == Role::Holder {
        text.field("", "no other healthy candidate");
    }
    if let Some(handover) = handover {
        text.field("", handover);
    }
}

/// Describes who holds a lease, and for how long.
pub(super) fn describe_lease(leadership: &Leadership, node: &str) -> String {
    let Leadership { role, holder, term, seconds_left, since, .. } = leadership;
    let left = seconds_left.map(|left| format!(", {left:.1} s left")).unwrap_or_default();
    let term = term.map(|term| format!(", term {term}")).unwrap_or_default();
    let holder = holder.as_deref().unwrap_or("no known node");
    let message = match role {
        Role::Holder => format!("held by this node, {node}{term}{left}"),
        Role::Follower => format!("held by {holder}"),
        Role::Standby => format!("held by {holder}; this node is its standby{left}"),
        Role::Twin => format!("held by another process with this node's name, {node}: stop one of them"),
    };
    format!("{message}, for {}", age(since))
}

pub(super) fn describe_drain(drain: &Drain) -> String {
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
    let done = if drain.done { "complete" } else { "in progress" };
    format!("{cause}{since}{persistence}; {done}")
}

fn add_service_remarks(text: &mut Text, Service { name, why_not, refused, .. }: &Service) {
    for remark in why_not.iter().chain(refused) {
        text.line("  ", &format!("{name}: {remark}"));
    }
}

/// One row per recipient. Only the first row names the VIP.
fn vip_rows(vip: &Vip, peers: &[Peer]) -> Vec<Vec<String>> {
    let mut recipients = Vec::new();
    for announced in &vip.announced_to {
        recipients.push((peer_label(&announced.peer, peers), age(&announced.since)));
    }
    for peer in &vip.withdrawing_from {
        recipients.push((peer_label(peer, peers), "being withdrawn".to_owned()));
    }
    if recipients.is_empty() {
        let placeholder = if vip.wanted { "none" } else { "none (inactive)" };
        recipients.push((placeholder.to_owned(), "-".to_owned()));
    }

    let bound = if vip.bound { "yes" } else { "no" };
    let mut rows = Vec::new();
    for (recipient, since) in recipients {
        if rows.is_empty() {
            rows.push(vec![vip_label(vip), bound.to_owned(), recipient, since]);
        } else {
            rows.push(vec![String::new(), String::new(), recipient, since]);
        }
    }
    rows
}

/// The address, followed by the Services that use it.
fn vip_label(vip: &Vip) -> String {
    match &vip.services[..] {
        [] => vip.address.clone(),
        services => format!("{} {}", vip.address, services.join(", ")),
    }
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
    let ready = if *ready { "yes" } else { "no" };
    vec![port.to_string(), address.clone(), ready.to_owned(), open.to_string(), total.to_string(), failures.to_string()]
}

fn peer_row(peer: &Peer) -> Vec<String> {
    let hold = match peer.hold_time_seconds {
        None => "-".to_owned(),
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
    vec![peer.peer.clone(), peer.state.clone(), since, hold, bfd, peer.announced.len().to_string(), name]
}

/// Adds the peer details that are not in its table row.
fn add_peer_remarks(text: &mut Text, peer: &Peer) {
    let is_up = peer.state == "Established";
    let mut remarks: Vec<String> = Vec::new();
    let error = if is_up { None } else { peer.last_error.as_ref() };
    if let Some(error) = error {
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

fn format_occurrences(count: u64) -> String {
    if count == 1 { "once".to_owned() } else { format!("{count} times") }
}

/// How long ago, in at most two units.
pub(crate) fn age(since: &Since) -> String {
    let seconds = since.seconds_ago;
    if seconds < 10.0 {
        return format!("{seconds:.1} s");
    }
    #[expect(clippy::cast_possible_truncation, clippy::cast_sign_loss, reason = "it saturates, and is not negative")]
    let seconds = seconds as u64;
    match seconds {
        ..60 => format!("{seconds} s"),
        60..3600 => format!("{} min {} s", seconds / 60, seconds % 60),
        3600..86_400 => format!("{} h {} min", seconds / 3600, seconds / 60 % 60),
        86_400.. => format!("{} d {} h", seconds / 86_400, seconds / 3600 % 24),
    }
}

/// Builds terminal output from tables and wrapped lines. Cells and values are escaped.
#[derive(Default)]
pub(crate) struct Text(pub(crate) String);

impl Text {
    pub(crate) fn blank(&mut self) {
        self.0.push('\n');
    }

    /// Columns as wide as their widest cell.
    pub(crate) fn rows(&mut self, head: &[&str], rows: impl IntoIterator<Item = Vec<String>>) {
        let head: Vec<String> = head.iter().map(|&word| word.to_owned()).collect();
        let rows = rows.into_iter().map(|row| row.iter().map(|cell| escape(cell)).collect());
        let all: Vec<Vec<String>> = std::iter::once(head).chain(rows).collect();

        let columns = all.iter().map(Vec::len).max().unwrap_or_default();
        let mut widths = vec![0_usize; columns];
        for row in &all {
            for (width, cell) in widths.iter_mut().zip(row) {
                *width = cell.chars().count().max(*width);
            }
        }

        for row in &all {
            let cells = row.iter().zip(&widths).map(|(cell, width)| format!("{cell:width$}"));
            self.0.push_str(cells.collect::<Vec<_>>().join("  ").trim_end());
            self.0.push('\n');
        }
    }

    /// Adds a value with a label of at most eight characters.
    pub(crate) fn field(&mut self, name: &str, value: &str) {
        self.wrap_hanging(&format!("{name:8}"), value);
    }

    /// Adds wrapped text, indenting continuation lines by two more spaces.
    pub(crate) fn line(&mut self, indent: &str, sentence: &str) {
        self.wrap(indent, &format!("{indent}  "), sentence);
    }

    /// Adds indented lines below a table.
    pub(crate) fn remarks(&mut self, remarks: impl IntoIterator<Item = String>) {
        for remark in remarks {
            self.line("  ", &remark);
        }
    }

    /// Adds wrapped text after `head`, with a hanging indent.
    fn wrap_hanging(&mut self, head: &str, sentence: &str) {
        self.wrap(head, &" ".repeat(head.chars().count()), sentence);
    }

    /// Wraps at [`WIDTH`]. The first line starts with `first`, and the others with `continuation`.
    fn wrap(&mut self, first: &str, continuation: &str, sentence: &str) {
        let mut line = first.to_owned();
        let mut has_text = false;
        for word in wrap_units(&escape(sentence)) {
            if has_text && line.chars().count() + 1 + word.chars().count() > WIDTH {
                self.0.push_str(line.trim_end());
                self.0.push('\n');
                continuation.clone_into(&mut line);
                has_text = false;
            }
            if has_text {
                line.push(' ');
            }
            line.push_str(&word);
            has_text = true;
        }
        self.0.push_str(line.trim_end());
        self.0.push('\n');
    }
}

/// Splits text into words, keeping each number with its unit.
fn wrap_units(sentence: &str) -> Vec<String> {
    let mut words: Vec<String> = Vec::new();
    for word in sentence.split(' ') {
        let is_unit = matches!(word.trim_end_matches(|c: char| !c.is_alphanumeric()), "ms" | "s" | "min" | "h" | "d");
        match words.last_mut() {
            Some(number) if is_unit => *number += &format!(" {word}"),
            Some(_) | None => words.push(word.to_owned()),
        }
    }
    words
}

#[cfg(all(test, feature = "daemon"))]
mod tests;
