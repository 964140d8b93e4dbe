//! Scenarios 25 and 26: incoming connections and connection collisions.

pub(super) mod collision;

use std::net::SocketAddr;
use std::rc::Rc;

use anyhow::{Result, ensure};

use super::conformance::errors::{COLLISION, REJECTED};
use super::md5_diagnosis::{Counters, counters};
use crate::clock;
use crate::expect::{SessionWatch, expect_not_logged, print_timing, wait_equal};
use crate::lab::{Net, node_address};
use crate::parts::router::{BGP_PORT, Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::scripted::{End, Event, Session};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

const PASSWORD: &str = "correct-horse";
const WRONG_PASSWORD: &str = "battery-staple";
/// Turns TCP-MD5 off.
const NO_PASSWORD: &str = "";
/// The peer options with which vipcast only accepts connections.
const ALL_PASSIVE: &str = "*;connect=passive";

/// The only node that runs vipcast.
const NODE: u8 = 1;
/// The host number of a host that is not a configured peer.
const UNKNOWN_HOST: u8 = 60;

/// Non-default BGP ports.
const VIPCAST_PORT: u16 = 1790;
const ROUTER_PORT: u16 = 1791;
/// As a source port, it lets the kernel choose one.
const ANY_PORT: u16 = 0;

/// Configures a router that actively connects to node 1.
fn active_conf(kind: RouterKind) -> RouterConfig {
    let neighbors = vec![Neighbor { dial: true, ..Neighbor::new(node_address(NODE)) }];
    RouterConfig { neighbors, ..RouterConfig::new(kind) }
}

/// Like [`active_conf`], with this TCP-MD5 password or none.
fn with_password(kind: RouterKind, password: Option<&str>) -> RouterConfig {
    let mut conf = active_conf(kind);
    for neighbor in &mut conf.neighbors {
        neighbor.password = password.map(str::to_owned);
    }
    conf
}

/// Configures node 1 with the given routers as peers.
fn spec(site: &Site, kinds: &[RouterKind], password: &str, peer_options: &str) -> VipcastSpec {
    let mut spec = site.spec(NODE, &[]).flag("bgpPeerOptions", peer_options);
    for kind in kinds {
        spec = spec.md5_peer(kind.address(), kind.asn(), password);
    }
    spec
}

fn node_port(port: u16) -> SocketAddr {
    SocketAddr::new(node_address(NODE), port)
}

/// vipcast accepts connections from four routers, never connects itself, and refuses unknown hosts.
pub(super) fn passive(site: &mut Site) -> Result<()> {
    let vipcast = site.vipcast(NODE, &spec(site, &RouterKind::ALL, NO_PASSWORD, ALL_PASSIVE))?;
    let sessions: Vec<SessionWatch<'_>> =
        RouterKind::ALL.into_iter().map(|kind| SessionWatch::from_start(&vipcast, kind.address())).collect();
    // In the state Active, a session listens for its peer.
    for session in &sessions {
        session.wait_change(&["to=Active"])?;
    }

    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        routers.push(site.router(kind, active_conf(kind))?);
    }

    for router in &routers {
        router.wait_established(node_address(NODE), TIMEOUT)?;
        wait_equal(router, &[NODE])?;
    }

    expect_unknown_peer_refused(site, &vipcast)?;
    expect_second_connection_refused(&routers, &sessions)?;
    for (router, session) in routers.iter().zip(&sessions) {
        restart_router(router, session)?;
    }

    // A session that connects by itself passes through the state Connect.
    for session in &sessions {
        let attempt = session.changes().into_iter().find(|line| line.contains("to=Connect"));
        ensure!(attempt.is_none(), "vipcast connected to a passive peer: {attempt:?}");
    }
    Ok(())
}

/// An unknown host receives Cease / Connection Rejected.
fn expect_unknown_peer_refused(site: &mut Site, vipcast: &Process) -> Result<()> {
    let unknown_host = site.host("unknown", UNKNOWN_HOST)?;
    let source = SocketAddr::from((Net::Data.v4(UNKNOWN_HOST), ANY_PORT));
    let mut session = Session::dial(&unknown_host, source, node_port(BGP_PORT))?;
    session.expect(&REJECTED.notification(&[]))?;
    let end = session.next(TIMEOUT)?;
    ensure!(end == Event::End(End::Closed), "the unknown peer's connection ended with {end:?}");
    vipcast.alive()
}

/// A second connection from an established peer receives Cease / Connection Collision Resolution, and the session stays
/// up.
fn expect_second_connection_refused(routers: &[Rc<Router>], sessions: &[SessionWatch<'_>]) -> Result<()> {
    for (router, session) in routers.iter().zip(sessions) {
        let source = SocketAddr::new(router.kind().address(), ANY_PORT);
        let mut second_session = Session::dial(router.host(), source, node_port(BGP_PORT))?;
        second_session.expect(&COLLISION.notification(&[]))?;
        let reset = session.changes().into_iter().find(|line| line.contains("from=Established"));
        ensure!(reset.is_none(), "a second connection reset the session: {reset:?}");
    }
    Ok(())
}

/// Restarts the router and waits for it to reconnect.
fn restart_router(router: &Router, session: &SessionWatch<'_>) -> Result<()> {
    router.stop()?;
    session.wait_change(&["from=Established"])?;
    router.restart()?;
    let restarted_at = clock::now();
    wait_equal(router, &[NODE])?;
    print_timing(&format!("{} restarted and reconnected: route restored", router.kind()), clock::since(restarted_at));
    Ok(())
}

/// Only routers with the correct password connect. The others connect once their password is fixed.
pub(super) fn passwords(site: &mut Site) -> Result<()> {
    let kinds = [RouterKind::Openbgpd, RouterKind::Frr, RouterKind::Bird, RouterKind::Gobgpd];
    let vipcast = site.vipcast(NODE, &spec(site, &kinds, PASSWORD, ALL_PASSIVE))?;
    let node = site.node(NODE)?.clone();

    // Two routers have the correct password, FRR has a wrong one, and BIRD has none.
    let openbgpd = site.router(RouterKind::Openbgpd, with_password(RouterKind::Openbgpd, Some(PASSWORD)))?;
    let frr = site.router(RouterKind::Frr, with_password(RouterKind::Frr, Some(WRONG_PASSWORD)))?;
    let bird = site.router(RouterKind::Bird, with_password(RouterKind::Bird, None))?;
    let gobgpd = site.router(RouterKind::Gobgpd, with_password(RouterKind::Gobgpd, Some(PASSWORD)))?;
    for router in [&openbgpd, &gobgpd] {
        wait_equal(router, &[NODE])?;
    }

    wait::until("the kernel to drop SYNs with a wrong or missing signature", TIMEOUT, || {
        let Counters { failure, not_found, .. } = counters(&node)?;
        ensure!(failure > 0 && not_found > 0, "{failure} wrong signatures, {not_found} missing");
        Ok(())
    })?;
    for kind in [RouterKind::Frr, RouterKind::Bird] {
        SessionWatch::from_start(&vipcast, kind.address()).never_up()?;
    }

    for router in [&frr, &bird] {
        router.set_password(node_address(NODE), PASSWORD)?;
        wait_equal(router, &[NODE])?;
    }

    expect_not_logged(&vipcast, &[PASSWORD, WRONG_PASSWORD])
}

/// BIRD and FRR connect to vipcast, and vipcast connects to gobgpd and `OpenBGPD`, all on non-default ports.
pub(super) fn other_ports(site: &mut Site) -> Result<()> {
    let active_kinds = [RouterKind::Bird, RouterKind::Frr];
    let passive_kinds = [RouterKind::Gobgpd, RouterKind::Openbgpd];

    // vipcast is passive towards the routers that connect actively.
    let peer_options = passive_options(&active_kinds);
    let mut spec = spec(site, &active_kinds, NO_PASSWORD, &peer_options).flag("bgpListenPort", VIPCAST_PORT);
    let mut routers = Vec::new();
    for kind in active_kinds {
        let mut conf = active_conf(kind);
        for neighbor in &mut conf.neighbors {
            neighbor.port = VIPCAST_PORT;
        }
        routers.push(site.router(kind, conf)?);
    }

    for kind in passive_kinds {
        let neighbors = vec![Neighbor::new(node_address(NODE))];
        routers.push(site.router(kind, RouterConfig { neighbors, port: ROUTER_PORT, ..RouterConfig::new(kind) })?);
        // The port follows the empty password and multihop fields.
        spec = spec.peer_text(format!("{}:{}:::{ROUTER_PORT}", kind.address(), kind.asn()));
    }

    let vipcast = site.vipcast(NODE, &spec)?;
    for router in &routers {
        wait_equal(router, &[NODE])?;
    }

    // `--bgpListenPort` replaces the default port.
    let source = SocketAddr::new(RouterKind::Bird.address(), ANY_PORT);
    let bird = site.router_host(RouterKind::Bird)?;
    let attempt = Session::dial(&bird, source, node_port(BGP_PORT));
    ensure!(attempt.is_err(), "port {BGP_PORT} has a listener");
    vipcast.alive()
}

/// Returns the peer options that set `connect=passive` for each router.
fn passive_options(kinds: &[RouterKind]) -> String {
    let entries = kinds.iter().map(|kind| format!("{};connect=passive", kind.address()));
    entries.collect::<Vec<_>>().join(",")
}
