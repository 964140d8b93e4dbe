//! Renders the status as text for `vipcast status`: a header, followed by one table for each part. Pure.

pub(super) mod header;
mod peers;
mod text;

use super::document::{Balancer, BalancerServer, Event, NodeStatus, Peer, Service, Since, Vip};
use header::add_header;
use peers::add_peers;
pub(crate) use text::Text;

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
        add_peers(&mut text, &status.peers, &status.sent_attributes);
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

    let bound = yes_or_no(vip.bound);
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

#[cfg(all(test, feature = "daemon"))]
mod tests;
