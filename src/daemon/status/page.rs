//! Renders the status as a self-contained web page that refreshes without JavaScript.

use std::fmt::{Display, Write as _};

use super::document::{Balancer, BalancerServer, Leadership, NodeStatus, OtherNode, Peer, Service, Vip, state_label};
use super::failover::Failover;
use super::features;
use super::table::{age, describe_lease, drain};
use crate::base::text::escape;

const STYLE: &str = include_str!("page.css");
/// The browser's refresh interval.
const REFRESH_SECONDS: u8 = 5;

/// Renders the HTML page.
pub(crate) fn render(status: &NodeStatus) -> String {
    let NodeStatus {
        node,
        vipcast,
        time,
        vips,
        services,
        leadership,
        other_leases,
        other_nodes,
        balancers,
        peers,
        events,
        failover,
        ..
    } = status;
    let (class, headline) = headline(status);
    let mut page = format!(
        "<!doctype html>\n<html lang=\"en\">\n<meta charset=\"utf-8\">\n<meta name=\"viewport\" content=\"width=device-width\">\n\
         <meta http-equiv=\"refresh\" content=\"{REFRESH_SECONDS}\">\n<title>{0}: {1}</title>\n<style>\n{STYLE}</style>\n\
         <header class=\"{class}\"><h1>{0}</h1><p>{1}</p></header>\n",
        escape_html(node),
        escape_html(&headline)
    );
    section(&mut page, "Virtual IPs", vips.iter().map(vip_item));
    let leases = leadership.iter().chain(other_leases);
    section(&mut page, "Leases", leases.map(|lease| lease_item(lease, node)));
    section(&mut page, "Failover", failover.iter().filter_map(Failover::describe).map(|line| item("", line, [""; 0])));
    section(
        &mut page,
        "Optional features",
        features::describe(status).iter().map(|(name, line)| item("", name, [line])),
    );
    section(&mut page, "Other nodes", other_nodes.iter().map(other_node_item));
    section(&mut page, "Routers", peers.iter().map(peer_item));
    let servers =
        balancers.iter().flat_map(|balancer| balancer.servers.iter().map(|server| backend_item(balancer, server)));
    section(&mut page, "Load balancer", servers);
    section(&mut page, "Services not served by this node, or with errors", services.iter().map(service_item));
    section(&mut page, "This node", [node_item(status)]);
    let last = events.iter().rev().map(|event| item("", age(&event.at) + " ago", [&event.text]));
    section(&mut page, "Events", last);
    let _ = writeln!(
        page,
        "<p><small>vipcast {} at {}; <a href=\"metrics\">metrics</a>, <a href=\"status\">JSON</a></small>",
        escape_html(vipcast),
        escape_html(time)
    );
    page
}

/// The CSS class and text of the headline.
fn headline(status: &NodeStatus) -> (&'static str, String) {
    let NodeStatus { vips, health, .. } = status;
    if let Some(vip) = vips.iter().find(|vip| vip.is_incomplete()) {
        let why = vip.why_not.as_deref().unwrap_or_default();
        return ("bad", format!("{}: {why}", vip.address));
    }
    if !status.is_ready() {
        return ("bad", status.unready_message());
    }
    if let Some(lease) = &status.leadership
        && lease.holder.is_none()
        && !status.drain.drained
    {
        return ("bad", format!("lease {} has no known holder", lease.lease));
    }
    let served = vips.iter().filter(|vip| vip.wanted).count();
    let others =
        status.leadership.as_ref().and_then(|lease| lease.holder.as_ref()).filter(|holder| **holder != status.node);
    let text = match (served, others) {
        (0, _) if status.drain.drained => "drained".to_owned(),
        (0, Some(holder)) => format!("follower; {holder} holds the lease"),
        (0, None) => format!("serving no VIPs (state: {})", state_label(&health.state)),
        (1, _) => "serving 1 VIP".to_owned(),
        (more, _) => format!("serving {more} VIPs"),
    };
    ("good", text)
}

fn vip_item(vip: &Vip) -> String {
    let class = if vip.is_incomplete() {
        "bad"
    } else if vip.wanted {
        "good"
    } else {
        ""
    };
    let announced = vip
        .announced_to
        .iter()
        .map(|announced| format!("announced to {} for {}", announced.peer, age(&announced.since)));
    let withdrawing = vip.withdrawing_from.iter().map(|peer| format!("being withdrawn from {peer}"));
    item(
        class,
        &vip.address,
        vip.services.iter().cloned().chain(announced).chain(withdrawing).chain(vip.why_not.clone()),
    )
}

fn lease_item(lease: &Leadership, node: &str) -> String {
    let mut lines = vec![describe_lease(lease, node)];
    if !lease.fit_others.is_empty() {
        lines.push(format!("healthy candidates: {}", lease.fit_others.join(", ")));
    }
    lines.extend(lease.handover.clone());
    item("", &lease.lease, lines)
}

fn other_node_item(other: &OtherNode) -> String {
    let OtherNode { node, state, reason, page } = other;
    let class = if state == "fit" { "good" } else { "" };
    let text = item(class, node, std::iter::once(state_label(state)).chain(reason.as_deref()));
    // Anyone with write access to Leases controls this URL, so allow only plain HTTP links.
    match page.as_ref().filter(|page| page.starts_with("http://")) {
        Some(page) => {
            let name = escape_html(node);
            let link = escape_html(page);
            text.replacen(&format!(">{name}<"), &format!("><a href=\"{link}\">{name}</a><"), 1)
        }
        None => text,
    }
}

fn peer_item(peer: &Peer) -> String {
    let is_up = peer.state == "Established";
    let routes = match peer.announced.len() {
        1 => "1 route".to_owned(),
        more => format!("{more} routes"),
    };
    let state = format!("{} for {}, {routes}", peer.state, age(&peer.since));
    let bfd = peer.bfd.as_ref().map(|bfd| format!("BFD {} for {}", bfd.state, age(&bfd.since)));
    let error = if is_up { None } else { peer.last_error.clone() };
    let down = peer.last_down.as_ref().map(|down| format!("last down {} ago: {}", age(&down.at), down.text));
    let name = peer.description.as_ref().map_or_else(|| peer.peer.clone(), |name| format!("{} {name}", peer.peer));
    item(if is_up { "good" } else { "bad" }, name, std::iter::once(state).chain(bfd).chain(error).chain(down))
}

fn backend_item(balancer: &Balancer, server: &BalancerServer) -> String {
    let BalancerServer { address, ready, reason, open, total, failures } = server;
    let connections = format!("port {}: {open} open connections, {total} total, {failures} failed", balancer.port);
    item(if *ready { "good" } else { "bad" }, address, std::iter::once(&connections).chain(reason))
}

fn service_item(service: &Service) -> String {
    item("", &service.name, service.why_not.iter().chain(&service.refused))
}

fn node_item(status: &NodeStatus) -> String {
    let NodeStatus { health, configuration, started, .. } = status;
    let error = health.last_error.as_ref().map(|error| format!("last failure {} ago: {}", age(&error.at), error.text));
    let refused = configuration.refused.iter().flat_map(|refused| &refused.mistakes);
    let refused = refused.map(|error| format!("reload failed: {error}"));
    let restart = configuration.needs_restart.iter().map(|what| format!("a restart is needed for {what}"));
    let state = format!("{} for {}, up {}", state_label(&health.state), age(&health.since), age(started));
    let drained = format!("drained: {}", drain(&status.drain));
    let reason = health.reason.clone();
    item("", state, reason.into_iter().chain(error).chain([drained]).chain(refused).chain(restart))
}

/// Appends a section unless it is empty.
fn section(page: &mut String, name: &str, items: impl IntoIterator<Item = String>) {
    let items: String = items.into_iter().collect();
    if !items.is_empty() {
        let _ = write!(page, "<h2>{name}</h2>\n<ul>\n{items}</ul>\n");
    }
}

/// Renders a list item with a name and detail lines.
fn item(class: &str, name: impl Display, lines: impl IntoIterator<Item = impl Display>) -> String {
    let lines: String =
        lines.into_iter().map(|line| format!("<small>{}</small>", escape_html(&line.to_string()))).collect();
    format!("<li><b class=\"{class}\">{}</b>{lines}\n", escape_html(&name.to_string()))
}

/// Escapes text for HTML. Much of it comes from routers, API servers and other nodes.
fn escape_html(text: &str) -> String {
    escape(text).replace('&', "&amp;").replace('<', "&lt;").replace('>', "&gt;").replace('"', "&quot;")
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
    fn untrusted_text_is_escaped() {
        let mut status = example();
        status.peers[0].description = Some("<script>alert(\"1\")</script>".to_owned());
        let page = render(&status);
        assert!(page.contains("&lt;script&gt;alert(&quot;1&quot;)&lt;/script&gt;"), "{page}");
        assert!(!page.contains("<script"), "{page}");
    }
}
