//! Renders the status as one self-contained web page.
//!
//! The findings come first, and alone decide the colour of the headline. Tables follow, and the internals are folded
//! away. The page is complete without its script, which adds sorting, the filter and updates in place.
//!
//! [`addresses`] renders the first table, and [`html`] has the elements of the page.

mod addresses;
mod html;

use std::collections::BTreeSet;
use std::fmt::{self, Display, Formatter};

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use ring::digest::{SHA256, digest};

use self::addresses::write_addresses;
use self::html::{Cell, Table, Tone, escape_html};
use super::causes::{self, Cause};
use super::document::{Balancer, BalancerServer, Event, NodeStatus, OtherNode, Peer, Pool, health_state, state_label};
use super::failover::Failover;
use super::features;
use super::table::{age, describe_drain, describe_lease, describe_term, describe_version};
use vipcast_base::findings::{Finding, Kind, Object};

const STYLE: &str = include_str!("page.css");
const SCRIPT: &str = include_str!("page.js");
/// The browser's refresh interval.
const REFRESH_SECONDS: u8 = 5;
/// Further findings are folded away, so that a fault of many Services does not bury the tables.
const UNFOLDED_FINDINGS: usize = 5;

/// The note on a page that was requested without a valid key.
const NAMES_HIDDEN: &str = "Names and details are hidden. <code>vipcast status --cluster</code> prints a link to the \
     whole page, which is valid until this process restarts.";

/// An IPv6 pool can be larger than this, and its exact size is then of no use.
const BILLION: u64 = 1_000_000_000;

/// Renders the HTML page.
pub(crate) fn render(status: &NodeStatus) -> String {
    Page(status).to_string()
}

struct Page<'a>(&'a NodeStatus);

impl Display for Page<'_> {
    fn fmt(&self, f: &mut Formatter<'_>) -> fmt::Result {
        let status = self.0;
        let (tone, headline) = match status.headline() {
            Some((severity, text)) => (Tone::from(severity), text),
            None => (Tone::Good, describe_role(status)),
        };
        let node = escape_html(&status.node);
        let headline = escape_html(&headline);
        write_head(f, &format!("{node}: {headline}"))?;

        // The script updates the elements that have `data-live`, and the rows of the addresses.
        writeln!(f, r#"<main data-refresh="{REFRESH_SECONDS}">"#)?;
        writeln!(f, r#"<p id="stale" class="bad" role="alert" hidden></p>"#)?;
        writeln!(f, r#"<div id="summary" data-live>"#)?;
        writeln!(f, "<header{}><h1>{node}</h1><p>{headline}</p></header>", tone.attribute())?;
        if status.names_hidden.is_some() {
            writeln!(f, "<p>{NAMES_HIDDEN}</p>")?;
        }
        write_findings(f, &causes::of_node(&status.findings))?;
        if !status.advice.is_empty() {
            writeln!(f, "<h2>Advice</h2>")?;
            write_finding_list(f, &causes::of_node(&status.advice))?;
        }
        writeln!(f, "</div>")?;
        write_addresses(f, status)?;
        write_tables(f, status)?;
        write_footer(f, status)?;
        writeln!(f, "</main>\n<script>{SCRIPT}</script>")
    }
}

fn write_head(f: &mut Formatter<'_>, title: &str) -> fmt::Result {
    writeln!(f, "<!doctype html>")?;
    writeln!(f, r#"<html lang="en">"#)?;
    writeln!(f, r#"<meta charset="utf-8">"#)?;
    writeln!(f, r#"<meta id="policy" http-equiv="Content-Security-Policy" content="{}">"#, security_policy())?;
    writeln!(f, r#"<meta name="viewport" content="width=device-width">"#)?;
    // The page's URL can have the key.
    writeln!(f, r#"<meta name="referrer" content="no-referrer">"#)?;
    writeln!(f, r#"<noscript><meta http-equiv="refresh" content="{REFRESH_SECONDS}"></noscript>"#)?;
    writeln!(f, "<title>{title}</title>")?;
    writeln!(f, "<style>{STYLE}</style>")
}

/// Allows only the page's own script and style, and requests to its node. As part of the page, it also covers a copy.
fn security_policy() -> String {
    let [script, style] = [SCRIPT, STYLE].map(|source| STANDARD.encode(digest(&SHA256, source.as_bytes())));
    format!(
        "default-src 'none'; script-src 'sha256-{script}'; style-src 'sha256-{style}'; connect-src 'self'; \
         base-uri 'none'; form-action 'none'"
    )
}

/// What a node without findings is doing.
fn describe_role(status: &NodeStatus) -> String {
    let standby: BTreeSet<&String> = status.standby.iter().collect();
    let served = status.vips.iter().filter(|vip| vip.wanted && !standby.contains(&vip.address)).count();
    if served > 0 {
        return format!("serving {}", pluralize(served, "VIP"));
    }
    if status.drain.drained {
        return "drained".to_owned();
    }
    match status.leadership.as_ref().and_then(|lease| lease.holder.as_ref()) {
        Some(holder) if *holder != status.node => format!("follower; {holder} holds the lease"),
        Some(_) | None => format!("serving no VIPs (state: {})", state_label(&status.health.state)),
    }
}

fn write_findings(f: &mut Formatter<'_>, findings: &[Cause<'_>]) -> fmt::Result {
    if findings.is_empty() {
        return Ok(());
    }
    let (unfolded, folded) = findings.split_at(findings.len().min(UNFOLDED_FINDINGS));
    writeln!(f, "<h2>Findings</h2>")?;
    write_finding_list(f, unfolded)?;
    if !folded.is_empty() {
        writeln!(f, r#"<details id="more"><summary>{}</summary>"#, pluralize(folded.len(), "more finding"))?;
        write_finding_list(f, folded)?;
        writeln!(f, "</details>")?;
    }
    Ok(())
}

fn write_finding_list(f: &mut Formatter<'_>, findings: &[Cause<'_>]) -> fmt::Result {
    writeln!(f, "<ul>")?;
    for entry @ Cause { severity, finding, .. } in findings {
        let Finding { object, code, cause, remedy, .. } = finding;
        write!(f, "<li{}><em>{}</em> ", Tone::from(*severity).attribute(), severity.name())?;
        write!(f, "<b>{}</b> <code>{}</code>", escape_html(&object.to_string()), escape_html(code.as_str()))?;
        write!(f, "<p>{}", escape_html(cause))?;
        if let Some(effects) = entry.effects() {
            write!(f, "<p>This {}", escape_html(&effects))?;
        }
        writeln!(f, "<p><b>Fix:</b> {}", escape_html(remedy))?;
    }
    writeln!(f, "</ul>")
}

fn write_footer(f: &mut Formatter<'_>, status: &NodeStatus) -> fmt::Result {
    let version = describe_version(status);
    let version = escape_html(&version);
    let time = escape_html(&status.time);
    let links = r#"<a href="metrics">metrics</a>, <a href="status">JSON</a>"#;
    writeln!(f, r#"<footer><span id="version" data-live>vipcast {version} at {time}</span>; {links}</footer>"#)
}

/// A count with its noun in the singular or plural.
pub(crate) fn pluralize(count: usize, noun: &str) -> String {
    if count == 1 { format!("1 {noun}") } else { format!("{count} {noun}s") }
}

fn write_tables(f: &mut Formatter<'_>, status: &NodeStatus) -> fmt::Result {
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
    let asn = peer.peer_as.map(|asn| format!("AS {asn}"));
    let name = Cell::lines([&peer.peer].into_iter().chain(&peer.description).chain(&asn));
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
        lines.extend(describe_term(lease));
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

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::status::document::{Pool, Service, Vip};
    use crate::daemon::status::features;
    use vipcast_base::findings::{Code, Kind};

    const CODE: Code = Code::new("example");

    fn vip(address: &str, services: &[&str], why_not: Option<&str>) -> Vip {
        Vip {
            address: address.to_owned(),
            services: services.iter().map(ToString::to_string).collect(),
            wanted: why_not.is_none(),
            why_not: why_not.map(str::to_owned),
            ..Vip::default()
        }
    }

    fn unserved(name: &str, addresses: &[&str], why_not: &str) -> Service {
        let addresses = addresses.iter().map(ToString::to_string).collect();
        Service { name: name.to_owned(), addresses, why_not: Some(why_not.to_owned()), refused: Vec::new() }
    }

    fn failure(service: &str) -> Finding {
        Finding::error(CODE, Kind::Service.named(service), "no ready IPv4 endpoints", "start a pod")
    }

    /// Has an address in each state, and one that a working and a broken Service share.
    fn example() -> NodeStatus {
        let mut status = features::tests::example();
        status.vips.extend([
            vip("10.90.0.10", &["shop/web"], None),
            vip("10.90.0.9", &["shop/db"], Some("assigned to n2")),
            vip("10.90.0.100", &["mail/smtp"], None),
            vip("fd88::a", &["mail/smtp"], None),
        ]);
        status.standby = vec!["fd88::a".to_owned()];
        status.services = vec![
            unserved("shop/admin", &["10.90.0.10"], "not served"),
            unserved("shop/new", &[], "waiting for a DHCP lease"),
        ];
        status.pools = vec![
            Pool { name: "lan".to_owned(), ip_version: 4, assigned: 3, size: 4 },
            Pool { name: "lan".to_owned(), ip_version: 6, assigned: 1, size: u64::MAX },
        ];
        let outside = Finding::warning(CODE, Kind::Address.named("10.90.0.100"), "it is in no pool", "extend a pool");
        status.findings = vec![failure("shop/admin"), outside];
        status
    }

    /// The scenario `90-pages` sorts and filters this file in a browser.
    #[test]
    fn the_example_as_a_page() {
        let page = render(&example());
        let (_, body) = page.split_once("</style>\n").unwrap();
        let (main, _) = body.split_once("<script>").unwrap();
        assert_eq!(main, include_str!("example.html"));
    }

    #[test]
    fn the_findings_decide_the_headline() {
        let header = |findings: &[Finding]| {
            let page = render(&NodeStatus { findings: findings.to_vec(), ..example() });
            page.lines().find(|line| line.starts_with("<header")).unwrap().to_owned()
        };
        let expected = |class, text| format!(r#"<header class="{class}"><h1>n1</h1><p>{text}</p></header>"#);
        let findings = example().findings;
        assert_eq!(header(&[]), expected("good", "serving 4 VIPs"));
        assert_eq!(header(&findings[1..]), expected("warn", "address 10.90.0.100: it is in no pool"));
        assert_eq!(header(&findings), expected("bad", "Service shop/admin: no ready IPv4 endpoints (and 1 more)"));
    }

    #[test]
    fn one_failure_precedes_200_working_services() {
        let vips = (0..=200).map(|host| vip(&format!("10.0.0.{host}"), &[&format!("a/s{host}")], None)).collect();
        let page = render(&NodeStatus { vips, findings: vec![failure("a/s200")], ..NodeStatus::default() });
        let first_row = page.lines().find(|line| line.starts_with("<tr")).unwrap();
        assert!(first_row.contains("a/s200"), "{first_row}");
    }

    #[test]
    fn internals_and_further_findings_are_folded() {
        let page = render(&example());
        let (first_view, folded) = page.split_once("<details").unwrap();
        assert!(!first_view.contains("term 1795277054"));
        assert!(folded.contains("term 1795277054"));

        let findings = (0..200).map(|number| failure(&format!("a/s{number}"))).collect();
        let page = render(&NodeStatus { findings, ..example() });
        let (first_view, folded) = page.split_once("<summary>195 more findings").unwrap();
        assert_eq!([first_view, folded].map(|part| part.matches("<li").count()), [5, 195]);
    }

    #[test]
    fn foreign_text_stays_text() {
        const MARKUP: &str = "\"><img src=x>&";
        let mut status = example();
        status.node = MARKUP.to_owned();
        status.findings = vec![Finding::error(CODE, Kind::Service.named(MARKUP), MARKUP, MARKUP)];
        status.vips.push(vip(MARKUP, &[MARKUP], Some(MARKUP)));
        status.pools[0].name = MARKUP.to_owned();
        status.peers[0].description = Some(MARKUP.to_owned());
        status.events[0].text = MARKUP.to_owned();
        status.other_nodes[0].page = Some(format!("http://{MARKUP}"));
        status.other_nodes[1].page = Some("javascript:alert(1)".to_owned());

        let page = render(&status);
        assert!(page.contains("&quot;&gt;&lt;img src=x&gt;&amp;"), "{page}");
        assert!(!page.contains("<img"), "{page}");
        assert!(!page.contains("javascript:"), "{page}");
    }
}
