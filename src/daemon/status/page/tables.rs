//! The tables below the addresses: peers, pools, backends and other nodes, and then the folded internals and events.

use std::fmt::{self, Formatter};

use super::html::{Cell, Table, Tone};
use super::pluralize;
use crate::base::findings::{Finding, Kind, Object};
use crate::daemon::status::document::{
    Balancer, BalancerServer, Event, NodeStatus, OtherNode, Peer, Pool, health_state, state_label,
};
use crate::daemon::status::failover::Failover;
use crate::daemon::status::features;
use crate::daemon::status::table::age;
use crate::daemon::status::table::header::{describe_drain, describe_lease};

/// An IPv6 pool can be larger than this, and its exact size is then of no use.
const BILLION: u64 = 1_000_000_000;

pub(super) fn write(f: &mut Formatter<'_>, status: &NodeStatus) -> fmt::Result {
    writeln!(f, r#"<div id="tables" data-live>"#)?;
    let peers = status.peers.iter().map(|peer| peer_row(peer, &status.findings));
    Table::new(["Peer", "State", "Session", "Details"], peers).write_section(f, "BGP peers")?;
    let pools = status.pools.iter().map(pool_row);
    Table::new(["Pool", "Family", "Assigned", "Usage"], pools).write_section(f, "Pools")?;
    let backends = status.balancers.iter().flat_map(backend_rows);
    Table::new(["Backend", "State", "For", "Details"], backends).write_section(f, "Load balancer")?;

    // The links have their own element, so that the changing ages above do not take the keyboard's focus from them.
    writeln!(f, r#"</div><div id="nodes" data-live>"#)?;
    let nodes = status.other_nodes.iter().map(node_row);
    Table::new(["Node", "State", "Details"], nodes).write_section(f, "Other nodes")?;
    writeln!(f, "</div>")?;

    write_folded(f, "internals", "Health, leases and features", &Table::new(["Part", "State"], internals(status)))?;
    let events = status.events.iter().rev().map(event_row);
    write_folded(f, "events", "Recent events", &Table::new(["When", "Event"], events))
}

fn write_folded(f: &mut Formatter<'_>, id: &'static str, summary: &'static str, table: &Table<2>) -> fmt::Result {
    writeln!(f, r#"<details><summary>{summary}</summary><div id="{id}" data-live>{table}</div></details>"#)
}

/// The colour of an object's most severe finding.
fn tone_of(object: &Object, findings: &[Finding]) -> Option<Tone> {
    findings.iter().find(|finding| finding.object == *object).map(|finding| finding.severity.into())
}

fn peer_row(peer: &Peer, findings: &[Finding]) -> [Cell; 4] {
    let is_up = peer.is_established();
    let usual_tone = if is_up { Tone::Good } else { Tone::Neutral };
    let tone = tone_of(&Kind::Peer.named(&peer.peer), findings).unwrap_or(usual_tone);

    let mut session = vec![format!("for {}, {}", age(&peer.since), pluralize(peer.announced.len(), "route"))];
    if let Some(bfd) = &peer.bfd {
        session.push(format!("BFD {} for {}", bfd.state, age(&bfd.since)));
    }
    let mut details = Vec::new();
    // The error of an earlier attempt no longer matters once the session is up.
    if !is_up {
        details.extend(peer.last_error.clone());
    }
    if let Some(down) = &peer.last_down {
        details.push(format!("last down {} ago: {}", age(&down.at), down.text));
    }
    let name = Cell::lines([&peer.peer].into_iter().chain(&peer.description));
    [name, Cell::state(tone, &peer.state), Cell::lines(session), Cell::lines(details)]
}

fn pool_row(pool: &Pool) -> [Cell; 4] {
    let Pool { name, ip_version, assigned, size } = pool;
    let tone = if assigned < size { Tone::Neutral } else { Tone::Warning };
    let usage = if *size > BILLION {
        format!("{assigned} of over a billion")
    } else {
        format!("{assigned} of {size}, {} free", size.saturating_sub(*assigned))
    };
    [Cell::text(name), Cell::text(&format!("IPv{ip_version}")), Cell::text(&usage), Cell::bar(tone, *assigned, *size)]
}

fn backend_rows(balancer: &Balancer) -> impl Iterator<Item = [Cell; 4]> {
    balancer.servers.iter().map(|BalancerServer { address, ready, reason, open, total, failures }| {
        let state = if *ready { Cell::state(Tone::Good, "ready") } else { Cell::state(Tone::Warning, "not ready") };
        let counts = format!("{open} open connections, {total} total, {failures} failed");
        let details = Cell::lines(reason.iter().chain([&counts]));
        [Cell::text(address), state, Cell::text(&format!("port {}", balancer.port)), details]
    })
}

fn node_row(other: &OtherNode) -> [Cell; 3] {
    let tone = if other.state == health_state::HEALTHY { Tone::Good } else { Tone::Neutral };
    let state = Cell::state(tone, state_label(&other.state));
    [Cell::link(&other.node, other.page.as_deref()), state, Cell::lines(&other.reason)]
}

fn internals(status: &NodeStatus) -> impl Iterator<Item = [Cell; 2]> {
    let health = &status.health;
    let mut health_lines = vec![format!("{} for {}", state_label(&health.state), age(&health.since))];
    health_lines.extend(health.reason.clone());
    if let Some(error) = &health.last_error {
        health_lines.push(format!("last failure {} ago: {}", age(&error.at), error.text));
    }
    let mut parts = vec![
        ("uptime", Cell::text(&age(&status.started))),
        ("health", Cell::lines(health_lines)),
        ("drain", Cell::text(&describe_drain(&status.drain))),
    ];

    for lease in status.leadership.iter().chain(&status.other_leases) {
        let mut lines = vec![format!("{}: {}", lease.lease, describe_lease(lease, &status.node))];
        if !lease.fit_others.is_empty() {
            lines.push(format!("healthy candidates: {}", lease.fit_others.join(", ")));
        }
        lines.extend(lease.handover.clone());
        parts.push(("lease", Cell::lines(lines)));
    }
    if let Some(text) = status.failover.as_ref().and_then(Failover::describe) {
        parts.push(("failover", Cell::text(&text)));
    }
    parts.extend(features::describe(status).into_iter().map(|(label, text)| (label, Cell::text(&text))));
    parts.into_iter().map(|(label, cell)| [Cell::text(label), cell])
}

fn event_row(event: &Event) -> [Cell; 2] {
    [Cell::text(&format!("{} ago", age(&event.at))), Cell::text(&event.text)]
}
