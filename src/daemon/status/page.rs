//! Renders the status as a self-contained web page that refreshes without JavaScript.
//!
//! The page has a coloured `headline`, followed by one list of `items` for each part of the status.

mod headline;
mod html;
mod items;

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use super::document::NodeStatus;
use super::failover::Failover;
use super::features;
use headline::Headline;
use html::{Item, Tone, escape_html, section};
use items::{
    backend_items, event_item, feature_item, lease_item, node_item, other_node_item, peer_item, service_item, vip_item,
};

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
    let Headline { tone, text } = Headline::of(status);
    let node = escape_html(&status.node);
    let headline = escape_html(&text);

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

/// A count with its noun in the singular or plural.
fn pluralize(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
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
