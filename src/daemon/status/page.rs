//! Renders the status as a self-contained web page that refreshes without JavaScript.

mod html;

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use super::document::{
    Balancer, BalancerServer, Event, Leadership, NodeStatus, OtherNode, Peer, Service, Vip, state_label,
};
use super::failover::Failover;
use super::features::{self, LabelledLine};
use super::table::{age, describe_drain, describe_lease};
use html::{Item, Tone, escape_html, section};

const STYLE: &str = include_str!("page.css");
/// The browser's refresh interval.
const REFRESH_SECONDS: u8 = 5;

/// Renders the HTML page.
pub(crate) fn render(status: &NodeStatus) -> String {
    Page(status).to_string()
}

struct Page<'a>(&'a NodeStatus);

impl Display for Page<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        write_header(f, self.0)?;
        write_sections(f, self.0)?;
        write_footer(f, self.0)
    }
}

fn write_header(f: &mut Formatter<'_>, status: &NodeStatus) -> fmt::Result {
    let (tone, headline) = match problem(status) {
        Some(problem) => (Tone::Bad, problem),
        None => (Tone::Good, summary(status)),
    };
    let node = escape_html(&status.node);
    let headline = escape_html(&headline);

    writeln!(f, "<!doctype html>")?;
    writeln!(f, r#"<html lang="en">"#)?;
    writeln!(f, r#"<meta charset="utf-8">"#)?;
    writeln!(f, r#"<meta name="viewport" content="width=device-width">"#)?;
    writeln!(f, r#"<meta http-equiv="refresh" content="{REFRESH_SECONDS}">"#)?;
    writeln!(f, "<title>{node}: {headline}</title>")?;
    writeln!(f, "<style>\n{STYLE}</style>")?;
    writeln!(f, r#"<header class="{}"><h1>{node}</h1><p>{headline}</p></header>"#, tone.class())
}

fn write_sections(f: &mut Formatter<'_>, status: &NodeStatus) -> fmt::Result {
    section(f, "Virtual IPs", status.vips.iter().map(vip_item))?;

    let leases = status.leadership.iter().chain(&status.other_leases);
    section(f, "Leases", leases.map(|lease| lease_item(lease, &status.node)))?;

    let failover = status.failover.as_ref().and_then(Failover::describe);
    section(f, "Failover", failover.map(|text| Item::new(Tone::Neutral, text)))?;

    section(f, "Optional features", features::describe(status).into_iter().map(feature_item))?;
    section(f, "Other nodes", status.other_nodes.iter().map(other_node_item))?;
    section(f, "Routers", status.peers.iter().map(peer_item))?;
    section(f, "Load balancer", status.balancers.iter().flat_map(backend_items))?;

    let down: BTreeSet<&String> = status.services_down.iter().collect();
    let services = status.services.iter().map(|service| service_item(service, &down));
    section(f, "Services not served by this node, or with errors", services)?;

    section(f, "This node", [node_item(status)])?;
    section(f, "Events", status.events.iter().rev().map(event_item))
}

fn write_footer(f: &mut Formatter<'_>, status: &NodeStatus) -> fmt::Result {
    let version = escape_html(&status.vipcast);
    let time = escape_html(&status.time);
    let links = r#"<a href="metrics">metrics</a>, <a href="status">JSON</a>"#;
    writeln!(f, "<p><small>vipcast {version} at {time}; {links}</small>")
}

/// The most urgent problem, which becomes the headline.
fn problem(status: &NodeStatus) -> Option<String> {
    if let Some(vip) = status.vips.iter().find(|vip| vip.is_incomplete()) {
        let reason = vip.why_not.as_deref().unwrap_or_default();
        return Some(format!("{}: {reason}", vip.address));
    }
    if let Some(reason) = status.unready_reason() {
        return Some(reason);
    }
    if let Some(lease) = &status.leadership
        && lease.holder.is_none()
        && !status.drain.drained
    {
        return Some(format!("lease {} has no known holder", lease.lease));
    }
    match status.services_down.as_slice() {
        [] => None,
        [only] => Some(format!("Service {only} is down")),
        [first, more @ ..] => Some(format!("Service {first} and {} more are down", more.len())),
    }
}

/// The headline of a node without problems.
fn summary(status: &NodeStatus) -> String {
    let served = status.vips.iter().filter(|vip| vip.wanted).count();
    if served > 0 {
        return format!("serving {}", quantity(served, "VIP"));
    }
    if status.drain.drained {
        return "drained".to_owned();
    }
    match status.leadership.as_ref().and_then(|lease| lease.holder.as_ref()) {
        Some(holder) if *holder != status.node => format!("follower; {holder} holds the lease"),
        Some(_) | None => format!("serving no VIPs (state: {})", state_label(&status.health.state)),
    }
}

fn quantity(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

fn vip_item(vip: &Vip) -> Item {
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

fn lease_item(lease: &Leadership, node: &str) -> Item {
    let mut item = Item::new(Tone::Neutral, &lease.lease);
    item.add(describe_lease(lease, node));
    if !lease.fit_others.is_empty() {
        item.add(format!("healthy candidates: {}", lease.fit_others.join(", ")));
    }
    item.add_all(&lease.handover);
    item
}

fn feature_item(line: LabelledLine) -> Item {
    let (label, text) = line;
    let mut item = Item::new(Tone::Neutral, label);
    item.add(text);
    item
}

fn other_node_item(other: &OtherNode) -> Item {
    let tone = if other.state == "fit" { Tone::Good } else { Tone::Neutral };
    let mut item = Item::new(tone, &other.node);
    if let Some(url) = &other.page {
        item.link_to(url);
    }
    item.add(state_label(&other.state));
    item.add_all(&other.reason);
    item
}

fn peer_item(peer: &Peer) -> Item {
    let is_up = peer.state == "Established";
    let name = match &peer.description {
        Some(description) => format!("{} {description}", peer.peer),
        None => peer.peer.clone(),
    };
    let mut item = Item::new(if is_up { Tone::Good } else { Tone::Bad }, name);
    item.add(format!("{} for {}, {}", peer.state, age(&peer.since), quantity(peer.announced.len(), "route")));
    if let Some(bfd) = &peer.bfd {
        item.add(format!("BFD {} for {}", bfd.state, age(&bfd.since)));
    }
    if !is_up {
        item.add_all(&peer.last_error);
    }
    if let Some(down) = &peer.last_down {
        item.add(format!("last down {} ago: {}", age(&down.at), down.text));
    }
    item
}

fn backend_items(balancer: &Balancer) -> impl Iterator<Item = Item> {
    balancer.servers.iter().map(|server| backend_item(balancer.port, server))
}

fn backend_item(port: u16, server: &BalancerServer) -> Item {
    let BalancerServer { address, ready, reason, open, total, failures } = server;
    let mut item = Item::new(if *ready { Tone::Good } else { Tone::Bad }, address);
    item.add(format!("port {port}: {open} open connections, {total} total, {failures} failed"));
    item.add_all(reason);
    item
}

fn service_item(service: &Service, down: &BTreeSet<&String>) -> Item {
    let tone = if down.contains(&service.name) { Tone::Bad } else { Tone::Neutral };
    let mut item = Item::new(tone, &service.name);
    item.add_all(&service.why_not);
    item.add_all(&service.refused);
    item
}

fn node_item(status: &NodeStatus) -> Item {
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

fn event_item(event: &Event) -> Item {
    let mut item = Item::new(Tone::Neutral, format!("{} ago", age(&event.at)));
    item.add(&event.text);
    item
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::status::document::tests::example;

    #[test]
    fn the_example_as_a_page() {
        let page = render(&example());
        let (_, body) = page.split_once("</style>\n").unwrap();
        assert_eq!(body, include_str!("example.html"));
    }

    #[test]
    fn the_headline_is_not_green_while_services_are_down() {
        let header = |down: &[&str]| {
            let services_down = down.iter().map(ToString::to_string).collect();
            let page = render(&NodeStatus { vips: Vec::new(), services_down, ..example() });
            page.lines().find(|line| line.starts_with("<header")).unwrap().to_owned()
        };
        let expected = |class, text| format!(r#"<header class="{class}"><h1>n1</h1><p>{text}</p></header>"#);
        assert_eq!(header(&[]), expected("good", "serving no VIPs (state: healthy)"));
        assert_eq!(header(&["a/web"]), expected("bad", "Service a/web is down"));
        assert_eq!(header(&["a/web", "a/db", "b/web"]), expected("bad", "Service a/web and 2 more are down"));
    }

    #[test]
    fn untrusted_text_is_escaped() {
        let mut status = example();
        status.peers[0].description = Some("<script>alert(\"1\")</script>".to_owned());
        let page = render(&status);
        assert!(page.contains("&lt;script&gt;alert(&quot;1&quot;)&lt;/script&gt;"), "{page}");
        assert!(!page.contains("<script"), "{page}");
    }
}
