//! Converts each entry of the status document to a list item of the status page.

use std::collections::BTreeSet;

use super::html::{Item, Tone};
use super::pluralize;
use crate::daemon::status::document::{
    Balancer, BalancerServer, Event, Leadership, NodeStatus, OtherNode, Peer, Service, Vip, health_state, state_label,
};
use crate::daemon::status::features::LabelledLine;
use crate::daemon::status::table::age;
use crate::daemon::status::table::header::{describe_drain, describe_lease};

pub(super) fn vip_item(vip: &Vip) -> Item {
    let tone = if vip.is_incomplete() {
        Tone::Bad
    } else if vip.wanted {
        Tone::Good
    } else {
        Tone::Neutral
    };
    let mut item = Item::new(tone, &vip.address);
    item.add_all(&vip.services);
    for announced in &vip.announced_to {
        item.add(format!("announced to {} for {}", announced.peer, age(&announced.since)));
    }
    for peer in &vip.withdrawing_from {
        item.add(format!("being withdrawn from {peer}"));
    }
    item.add_all(&vip.why_not);
    item
}

pub(super) fn lease_item(lease: &Leadership, node: &str) -> Item {
    let mut item = Item::new(Tone::Neutral, &lease.lease);
    item.add(describe_lease(lease, node));
    if !lease.fit_others.is_empty() {
        item.add(format!("healthy candidates: {}", lease.fit_others.join(", ")));
    }
    item.add_all(&lease.handover);
    item
}

pub(super) fn feature_item(line: LabelledLine) -> Item {
    let (label, text) = line;
    let mut item = Item::new(Tone::Neutral, label);
    item.add(text);
    item
}

pub(super) fn other_node_item(other: &OtherNode) -> Item {
    let tone = if other.state == health_state::HEALTHY { Tone::Good } else { Tone::Neutral };
    let mut item = Item::new(tone, &other.node);
    if let Some(url) = &other.page {
        item.link_to(url);
    }
    item.add(state_label(&other.state));
    item.add_all(&other.reason);
    item
}

pub(super) fn peer_item(peer: &Peer) -> Item {
    let is_up = peer.is_established();
    let name = match &peer.description {
        Some(description) => format!("{} {description}", peer.peer),
        None => peer.peer.clone(),
    };
    let mut item = Item::new(if is_up { Tone::Good } else { Tone::Bad }, name);
    item.add(format!("{} for {}, {}", peer.state, age(&peer.since), pluralize(peer.announced.len(), "route")));
    if let Some(bfd) = &peer.bfd {
        item.add(format!("BFD {} for {}", bfd.state, age(&bfd.since)));
    }
    // The error of an earlier attempt no longer matters once the session is up.
    if !is_up {
        item.add_all(&peer.last_error);
    }
    if let Some(down) = &peer.last_down {
        item.add(format!("last down {} ago: {}", age(&down.at), down.text));
    }
    item
}

pub(super) fn backend_items(balancer: &Balancer) -> impl Iterator<Item = Item> {
    balancer.servers.iter().map(|server| backend_item(balancer.port, server))
}

fn backend_item(port: u16, server: &BalancerServer) -> Item {
    let BalancerServer { address, ready, reason, open, total, failures } = server;
    let mut item = Item::new(if *ready { Tone::Good } else { Tone::Bad }, address);
    item.add(format!("port {port}: {open} open connections, {total} total, {failures} failed"));
    item.add_all(reason);
    item
}

/// `down` names the Services that no node serves.
pub(super) fn service_item(service: &Service, down: &BTreeSet<&String>) -> Item {
    let tone = if down.contains(&service.name) { Tone::Bad } else { Tone::Neutral };
    let mut item = Item::new(tone, &service.name);
    item.add_all(&service.why_not);
    item.add_all(&service.refused);
    item
}

/// This node's health, drain state and configuration problems.
pub(super) fn node_item(status: &NodeStatus) -> Item {
    let NodeStatus { health, configuration, started, .. } = status;
    let state = format!("{} for {}, up {}", state_label(&health.state), age(&health.since), age(started));
    let mut item = Item::new(Tone::Neutral, state);
    item.add_all(&health.reason);
    if let Some(error) = &health.last_error {
        item.add(format!("last failure {} ago: {}", age(&error.at), error.text));
    }
    item.add(format!("drained: {}", describe_drain(&status.drain)));
    for error in configuration.refused.iter().flat_map(|refused| &refused.mistakes) {
        item.add(format!("reload failed: {error}"));
    }
    for option in &configuration.needs_restart {
        item.add(format!("a restart is needed for {option}"));
    }
    item
}

pub(super) fn event_item(event: &Event) -> Item {
    let mut item = Item::new(Tone::Neutral, format!("{} ago", age(&event.at)));
    item.add(&event.text);
    item
}
