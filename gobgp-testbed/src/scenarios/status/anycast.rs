//! `vipcast status` on a node without an election.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::clock;
use crate::events::event;
use crate::expect::{PREFIX6, external, peer_name, wait_paths};
use crate::json::Lookup as _;
use crate::lab::{VIP, VIP6, node_address, node_address6};
use crate::parts::bird;
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::support::bfd::FAST;
use crate::support::control::{Control, MASKED, NODE};
use crate::support::monitoring::expect_metrics;
use crate::support::status_document::{anycast, expect_status_table, peer, sent_attributes, take_events, vip, with};
use crate::wait::TIMEOUT;

/// The last error of a session with a wrong password.
const MD5_TIMEOUT: &str = "connection timed out after 5 s; MD5: no SYN was answered, signed or not: password mismatch, \
     or the peer is down or filtered";
/// Why BIRD does not get the IPv6 route.
const FAMILY_MISSING: &str = "the peer did not negotiate this address family";
/// The passwords at the two ends of the session with FRR, which differ.
const ROUTER_PASSWORD: &str = "another-one";
const NODE_PASSWORD: &str = "the-right-one";
/// Where the status has FRR, which is the last of the three peers by address.
const FRR_STATUS: &str = "/peers/2";

/// Three routers: one receives both routes, one does not negotiate IPv6, and one has a different password.
pub(super) fn status(site: &mut Site) -> Result<()> {
    let started = clock::now();
    let node = node_address(NODE);
    let gobgpd = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let neighbors = vec![Neighbor { password: Some(ROUTER_PASSWORD.to_owned()), ..Neighbor::new(node) }];
    let frr = site.router(RouterKind::Frr, RouterConfig { neighbors, ..RouterConfig::new(RouterKind::Frr) })?;

    let spec = site
        .spec(NODE, &[&gobgpd, &bird])
        .flag("address", format!("{VIP},{VIP6}"))
        .flag(
            "bgpPeerOptions",
            format!("{};description=spine 1,{};families=ipv4", gobgpd.kind().address(), bird.kind().address()),
        )
        .md5_peer(frr.kind().address(), frr.asn(), NODE_PASSWORD);
    site.vipcast(NODE, &spec)?;
    let control = Control::of(site.node(NODE)?);

    // Wait for FRR's failure, which comes last, and compare with the routers' own view.
    let mut document = control.wait(started, "/findings/0/cause", &json!(format!("no session: {MD5_TIMEOUT}")))?;
    expect_router_view(&gobgpd, &[PREFIX, PREFIX6])?;
    expect_router_view(&bird, &[PREFIX])?;
    expect_router_view(&frr, &[])?;

    // The session is either between two attempts or in one.
    let state = document.text_at(&format!("{FRR_STATUS}/state")).to_owned();
    ensure!(["Idle", "Connect"].contains(&state.as_str()), "the session with FRR is {state}");

    let text = document.to_string();
    let has_password = text.contains(NODE_PASSWORD) || text.contains(ROUTER_PASSWORD);
    ensure!(!has_password, "a password is in {text}");

    let expected = expected_status(&state);
    let events = take_events(&mut document)?;
    // Only a release build knows its commit.
    document.as_object_mut().and_then(|fields| fields.remove("build"));
    ensure!(document == expected, "{document:#} instead of {expected:#}");

    expect_startup_events(events)?;
    expect_status_table(
        &control,
        &[
            "WARNING peer 10.77.0.3:179: no session: connection timed out",
            "10.77.0.1:179 spine 1",
            "none: every node announces (anycast)",
            "fd88::40/128 is not sent",
            "10.88.0.40/32 sent with ORIGIN igp, AS path 65000, next hop 10.77.0.11",
        ],
    )
}

/// The document of the [`status`] scenario without its events. `frr_state` is the state of the failing session.
fn expected_status(frr_state: &str) -> Value {
    let why_not = format!("not sent to {}: {FAMILY_MISSING}", peer_name(RouterKind::Bird.address()));
    let no_session = json!({
        "state": frr_state, "times_up": 0, "hold_time_seconds": null, "last_error": MD5_TIMEOUT, "local": null,
    });
    let unsendable = json!([{"route": PREFIX6, "why": FAMILY_MISSING}]);
    let vips = [
        // A peer that was never established does not count against a VIP.
        vip(&VIP.to_string(), &[RouterKind::Gobgpd, RouterKind::Bird]),
        with(vip(&VIP6.to_string(), &[RouterKind::Gobgpd]), json!({"why_not": why_not})),
    ];
    let peers = [
        with(peer(RouterKind::Gobgpd, &[PREFIX, PREFIX6]), json!({"description": "spine 1"})),
        with(peer(RouterKind::Bird, &[PREFIX]), json!({"unsendable": unsendable})),
        with(peer(RouterKind::Frr, &[]), no_session),
    ];
    let sent = [
        sent_attributes(RouterKind::Gobgpd, PREFIX, node_address(NODE)),
        sent_attributes(RouterKind::Gobgpd, PREFIX6, node_address6(NODE)),
        sent_attributes(RouterKind::Bird, PREFIX, node_address(NODE)),
    ];
    let finding = json!({
        "severity": "warning",
        "object": {"kind": "peer", "name": peer_name(RouterKind::Frr.address())},
        "code": "peer_unreachable",
        "cause": format!("no session: {MD5_TIMEOUT}"),
        "remedy": "ignore this if the router serves another rack; otherwise check the TCP-MD5 password on the router \
                   and any firewall in between; a password cannot work through NAT",
    });
    with(anycast("n1"), json!({"findings": [finding], "vips": vips, "peers": peers, "sent_attributes": sent}))
}

/// Checks that the router has exactly the routes to `prefixes`. A router without routes must have no session either.
fn expect_router_view(router: &Router, prefixes: &[&str]) -> Result<()> {
    let session = router.session(node_address(NODE))?;
    let needs_session = !prefixes.is_empty();
    ensure!(session.established == needs_session, "{} has {session:?}", router.kind());
    for prefix in [PREFIX, PREFIX6] {
        let paths = router.paths(prefix)?;
        let expected_count = usize::from(prefixes.contains(&prefix));
        ensure!(paths.len() == expected_count, "{} has {paths:?} to {prefix}", router.kind());
    }
    Ok(())
}

/// Checks the events that the [`status`] scenario records during startup, in any order.
fn expect_startup_events(mut events: Vec<String>) -> Result<()> {
    events.sort();
    let gobgpd = peer_name(RouterKind::Gobgpd.address());
    let bird = peer_name(RouterKind::Bird.address());
    let expected = [
        "address: bound 10.88.0.40, fd88::40".to_owned(),
        "fitness: this node is healthy".to_owned(),
        format!("peer: the session with {gobgpd} came up"),
        format!("peer: the session with {bird} came up"),
        format!("route: announced 10.88.0.40/32 to {bird}"),
        format!("route: announced 10.88.0.40/32, fd88::40/128 to {gobgpd}"),
    ];
    ensure!(events == expected, "{events:#?} instead of {expected:#?}");
    Ok(())
}

/// BIRD's operator shuts the session down with a message, then enables it again.
pub(super) fn shutdown_message(site: &mut Site) -> Result<()> {
    const MESSAGE: &str = "rack 7 is being moved";
    let started = clock::now();
    let neighbors = vec![Neighbor { bfd: Some(FAST), ..Neighbor::new(node_address(NODE)) }];
    let bird = site.router(RouterKind::Bird, RouterConfig { neighbors, ..RouterConfig::new(RouterKind::Bird) })?;
    let spec = site.spec(NODE, &[&bird]).flag("bgpPeerOptions", "*;bfd;bfd-rx=50;bfd-tx=50;bfd-multiplier=3");
    let vipcast = site.vipcast(NODE, &spec)?;
    let control = Control::of(site.node(NODE)?);
    bird.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    control.wait(started, "/vips/0", &vip(&VIP.to_string(), &[RouterKind::Bird]))?;

    // The detection time is 3 × 50 ms.
    let bfd = json!({
        "state": "Up", "since": MASKED, "detection_ms": 150.0, "failures": 0, "last_failure": null, "trouble": null,
    });
    let with_bfd = with(peer(RouterKind::Bird, &[PREFIX]), json!({"bfd": bfd}));
    control.wait(started, "/peers/0", &with_bfd)?;

    // The status shows the router's message.
    bird.shut_down(node_address(NODE), MESSAGE)?;
    let text = format!("Cease/Administrative Shutdown (6/2): \"{MESSAGE}\"");
    let last_received = json!({"at": MASKED, "text": text});
    let document = control.wait(started, "/peers/0/last_received", &last_received)?;
    ensure!(!bird.session(node_address(NODE))?.established, "the session is up");
    let last_down = json!({"at": MASKED, "text": format!("received NOTIFICATION: {text}")});
    let peer = document.pointer("/peers/0").context("no peer")?;
    ensure!(
        peer.get("last_down") == Some(&last_down) && peer.get("announced") == Some(&json!([])),
        "the peer is {peer:#}"
    );
    ensure!(document.pointer("/vips/0/announced_to") == Some(&json!([])), "the document is {document:#}");
    vipcast.alive()?;

    // The next session is logged at the debug level.
    control.run_ok(&["log", "debug"])?;
    // `peer0` is BIRD's protocol for its first neighbor.
    bird::query(bird.host(), &["enable", "peer0"])?;
    wait_paths(&bird, PREFIX, &[external(node_address(NODE), None)])?;
    vipcast.wait_log(&event("end_of_rib").level("DEBUG"), TIMEOUT)?;
    let mut document = control.wait(started, "/peers/0/times_up", &json!(2))?;

    // The events and the metrics have the whole history.
    expect_session_history(take_events(&mut document)?, &text)?;

    let notifications = r#"vipcast_bgp_notifications_total{code="6/2",direction="received",peer="10.77.0.2:179"} 1"#;
    expect_metrics(site.node(NODE)?, &[notifications, r#"vipcast_bgp_sessions_total{peer="10.77.0.2:179"} 2"#])
}

/// Checks the events of a session with BIRD that came up, was ended by `notification`, and came up again.
fn expect_session_history(mut events: Vec<String>, notification: &str) -> Result<()> {
    events.retain(|event| event.starts_with("peer: "));
    let session = format!("peer: the session with {}", peer_name(RouterKind::Bird.address()));
    let came_up = format!("{session} came up");
    let expected = [came_up.clone(), format!("{session} went down: received NOTIFICATION: {notification}"), came_up];
    ensure!(events == expected, "{events:#?} instead of {expected:#?}");
    Ok(())
}
