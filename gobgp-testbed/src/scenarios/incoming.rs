//! Scenarios 25 and 26: incoming connections and connection collisions.

use std::net::{IpAddr, SocketAddr};
use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};

use super::expect::{Undo, Watch, expect_not_logged, timed, wait_equal};
use super::md5_diagnosis::{Counters, counters};
use super::{Run, Scenario, TIMEOUT};
use crate::host::Host;
use crate::lab::{Net, node_address};
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::parts::scripted::{End, Event, Session, wire};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::wait;

/// Scenarios for passive and bidirectional connection modes.
pub(super) const INCOMING: &[Scenario] = &[
    Scenario {
        name: "25-passive",
        description: "passive sessions with four routers; unknown peers and duplicate connections are refused",
        run: Run::Site(passive),
    },
    Scenario {
        name: "25-passive-md5",
        description: "passive sessions with TCP-MD5: only the correct password connects",
        run: Run::Site(passwords),
    },
    Scenario {
        name: "25-other-ports",
        description: "two passive and two active sessions on non-default ports",
        run: Run::Site(other_ports),
    },
    Scenario {
        name: "26-collision",
        description: "ten connection collisions with BIRD and FRR each leave the one session that RFC 4271 requires",
        run: Run::Site(collision),
    },
];

const PASSWORD: &str = "correct-horse";
const WRONG_PASSWORD: &str = "battery-staple";

/// Non-default BGP ports.
const VIPCAST_PORT: u16 = 1790;
const ROUTER_PORT: u16 = 1791;

/// Number of collisions. Each side has the higher BGP Identifier in half of them.
const ROUNDS: u32 = 10;

/// Configures a router that actively connects to node 1.
fn active_conf(kind: Kind) -> Conf {
    let neighbors = vec![Neighbor { dial: true, ..Neighbor::new(node_address(1)) }];
    Conf { neighbors, ..Conf::new(kind) }
}

fn with_password(kind: Kind, password: Option<&str>) -> Conf {
    let mut conf = active_conf(kind);
    for neighbor in &mut conf.neighbors {
        neighbor.password = password.map(str::to_owned);
    }

    conf
}

/// Configures node 1 with the given routers as peers.
fn spec(site: &Site, kinds: &[Kind], password: &str, peer_options: &str) -> Spec {
    let mut spec = site.spec(1, &[]).flag("bgpPeerOptions", peer_options);
    for kind in kinds {
        spec = spec.md5_peer(kind.address(), kind.asn(), password);
    }
    spec
}

fn node_port(port: u16) -> SocketAddr {
    SocketAddr::new(node_address(1), port)
}

/// vipcast accepts connections from four routers, never connects itself, and refuses unknown hosts.
fn passive(site: &mut Site) -> Result<()> {
    let vipcast = site.vipcast(1, &spec(site, &Kind::ALL, "", "*;connect=passive"))?;
    let sessions: Vec<Watch<'_>> =
        Kind::ALL.into_iter().map(|kind| Watch::from_start(&vipcast, kind.address())).collect();
    for session in &sessions {
        session.wait_change(&["to=Active"])?;
    }

    let mut routers = Vec::new();
    for kind in Kind::ALL {
        routers.push(site.router(kind, active_conf(kind))?);
    }

    for router in &routers {
        router.wait_established(node_address(1), TIMEOUT)?;
        wait_equal(router, &[1])?;
    }

    expect_unknown_peer_refused(site, &vipcast)?;
    expect_second_connection_refused(&routers, &sessions)?;
    for (router, session) in routers.iter().zip(&sessions) {
        restart_router(router, session)?;
    }

    for session in &sessions {
        let attempt = session.changes().into_iter().find(|line| line.contains("to=Connect"));
        ensure!(attempt.is_none(), "vipcast connected to a passive peer: {attempt:?}");
    }
    Ok(())
}

/// An unknown host receives Cease / Connection Rejected.
fn expect_unknown_peer_refused(site: &mut Site, vipcast: &Process) -> Result<()> {
    let unknown = site.host("stranger", 60)?;
    let mut session = Session::dial(&unknown, SocketAddr::new(IpAddr::V4(Net::Data.v4(60)), 0), node_port(179))?;
    session.expect(&wire::notification(6, 5, &[]))?;
    let end = session.next(TIMEOUT)?;
    ensure!(end == Event::End(End::Closed), "the unknown peer's connection ended with {end:?}");
    vipcast.alive()
}

/// A second connection from an established peer receives Cease / Connection Collision Resolution, and the session stays
/// up.
fn expect_second_connection_refused(routers: &[Rc<Router>], sessions: &[Watch<'_>]) -> Result<()> {
    for (router, session) in routers.iter().zip(sessions) {
        let from = SocketAddr::new(router.kind().address(), 0);
        let mut second = Session::dial(router.host(), from, node_port(179))?;
        second.expect(&wire::notification(6, 7, &[]))?;
        let lost = session.changes().into_iter().find(|line| line.contains("from=Established"));
        ensure!(lost.is_none(), "a second connection reset the session: {lost:?}");
    }
    Ok(())
}

/// Restarts the router and waits for it to reconnect.
fn restart_router(router: &Router, session: &Watch<'_>) -> Result<()> {
    router.stop()?;
    session.wait_change(&["from=Established"])?;
    router.restart()?;
    let what = format!("{} restarted and reconnected: route restored", router.kind());
    timed(&what, || Ok(()), || wait_equal(router, &[1])).map(drop)
}

/// Only routers with the correct password connect. The others connect once their password is fixed.
fn passwords(site: &mut Site) -> Result<()> {
    let kinds = [Kind::Openbgpd, Kind::Frr, Kind::Bird, Kind::Gobgpd];
    let vipcast = site.vipcast(1, &spec(site, &kinds, PASSWORD, "*;connect=passive"))?;
    let node = site.node(1)?.clone();
    let session = |kind: Kind| Watch::from_start(&vipcast, kind.address());
    let openbgpd = site.router(Kind::Openbgpd, with_password(Kind::Openbgpd, Some(PASSWORD)))?;
    let frr = site.router(Kind::Frr, with_password(Kind::Frr, Some(WRONG_PASSWORD)))?;
    let bird = site.router(Kind::Bird, with_password(Kind::Bird, None))?;
    let gobgpd = site.router(Kind::Gobgpd, with_password(Kind::Gobgpd, Some(PASSWORD)))?;
    for router in [&openbgpd, &gobgpd] {
        wait_equal(router, &[1])?;
    }

    wait::until("the kernel to drop SYNs with a wrong or missing signature", TIMEOUT, || {
        let Counters { failure, not_found, .. } = counters(&node)?;
        ensure!(failure > 0 && not_found > 0, "{failure} wrong signatures, {not_found} missing");
        Ok(())
    })?;
    for kind in [Kind::Frr, Kind::Bird] {
        session(kind).never_up()?;
    }

    for router in [&frr, &bird] {
        router.set_password(node_address(1), PASSWORD)?;
        wait_equal(router, &[1])?;
    }

    expect_not_logged(&vipcast, &[PASSWORD, WRONG_PASSWORD])
}

/// BIRD and FRR connect to vipcast, and vipcast connects to gobgpd and `OpenBGPD`, all on non-default ports.
fn other_ports(site: &mut Site) -> Result<()> {
    let active_kinds = [Kind::Bird, Kind::Frr];
    let passive_kinds = [Kind::Gobgpd, Kind::Openbgpd];
    let mut spec = spec(site, &active_kinds, "", &passive_options(&active_kinds)).flag("bgpListenPort", VIPCAST_PORT);
    let mut routers = Vec::new();
    for kind in active_kinds {
        let mut conf = active_conf(kind);
        for neighbor in &mut conf.neighbors {
            neighbor.port = VIPCAST_PORT;
        }
        routers.push(site.router(kind, conf)?);
    }

    for kind in passive_kinds {
        let neighbors = vec![Neighbor::new(node_address(1))];
        routers.push(site.router(kind, Conf { neighbors, port: ROUTER_PORT, ..Conf::new(kind) })?);
        spec = spec.peer_text(format!("{}:{}:::{ROUTER_PORT}", kind.address(), kind.asn()));
    }

    let vipcast = site.vipcast(1, &spec)?;
    for router in &routers {
        wait_equal(router, &[1])?;
    }

    let from = SocketAddr::new(Kind::Bird.address(), 0);
    let bird = site.router_host(Kind::Bird)?;
    let closed = Session::dial(&bird, from, node_port(179));
    ensure!(closed.is_err(), "port 179 has a listener");
    vipcast.alive()
}

/// Returns the peer options that set `connect=passive` for each router.
fn passive_options(kinds: &[Kind]) -> String {
    let entries = kinds.iter().map(|kind| format!("{};connect=passive", kind.address()));
    entries.collect::<Vec<_>>().join(",")
}

/// Both ends connect simultaneously. Each round must leave one session, on the connection that RFC 4271 selects.
fn collision(site: &mut Site) -> Result<()> {
    let mut routers = Vec::new();
    for kind in COLLIDING {
        routers.push(site.router(kind, active_conf(kind))?);
    }

    let mut by_identifier = 0;
    let mut by_session = 0;
    for round in 0..ROUNDS {
        let preferred = if round % 2 == 0 { Side::Outgoing } else { Side::Incoming };
        for resolution in collide(site, &routers, preferred).with_context(|| format!("in round {round}"))? {
            match resolution {
                Resolution::ByIdentifier => by_identifier += 1,
                Resolution::ByEstablishedSession => by_session += 1,
            }
        }
    }

    println!("    {by_identifier} decided by Identifier, {by_session} by a session that was up already");
    ensure!(by_identifier > 0, "no collision was decided by Identifier");
    Ok(())
}

/// Routers that keep connecting while an incoming connection is in progress.
const COLLIDING: [Kind; 2] = [Kind::Bird, Kind::Frr];

/// The direction of a connection, as vipcast logs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Side {
    Outgoing,
    Incoming,
}

impl Side {
    fn of(line: &str) -> Option<Self> {
        if line.contains("connection=\"outgoing\"") {
            Some(Self::Outgoing)
        } else if line.contains("connection=\"incoming\"") {
            Some(Self::Incoming)
        } else {
            None
        }
    }
}

/// What decided a collision (RFC 4271 §6.8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resolution {
    ByIdentifier,
    ByEstablishedSession,
}

fn collide(site: &mut Site, routers: &[Rc<Router>], preferred: Side) -> Result<Vec<Resolution>> {
    // The routers have 10.77.0.2 and 10.77.0.3.
    let id = if preferred == Side::Outgoing { "10.77.0.11" } else { "10.1.0.11" };
    let node = site.node(1)?.clone();

    // Let TCP handshakes complete but drop all payload, so that both connections reach OpenSent.
    let chains = ["input", "output"].map(|hook| {
        format!(
            "chain {hook} {{ type filter hook {hook} priority 0; tcp dport 179 tcp flags & psh == psh drop; \
             tcp sport 179 tcp flags & psh == psh drop; }}"
        )
    });
    let drop_payload = Undo::table(&node, &chains.join("; "))?;

    let vipcast = site.vipcast(1, &spec(site, &COLLIDING, "", "*;connect=both").flag("bgpRouterID", id))?;
    let sessions: Vec<Watch<'_>> =
        routers.iter().map(|router| Watch::from_start(&vipcast, router.kind().address())).collect();
    for session in &sessions {
        for connection in ["outgoing", "incoming"] {
            session.wait_change(&[&format!("connection=\"{connection}\""), "to=OpenSent"])?;
        }
    }

    drop(drop_payload);
    let mut resolutions = Vec::new();
    for (router, session) in routers.iter().zip(&sessions) {
        router.wait_established(node_address(1), TIMEOUT)?;
        wait_equal(router, &[1])?;
        wait_single_connection(&node, router.kind())?;
        resolutions.push(check_collision(&session.changes(), preferred)?);
    }

    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    for router in routers {
        router.wait_gone(PREFIX, None, TIMEOUT)?;
    }

    Ok(resolutions)
}

/// Checks the state changes against RFC 4271: the preferred connection survives, unless the other was already
/// established when the OPEN arrived.
fn check_collision(changes: &[String], preferred: Side) -> Result<Resolution> {
    let mut up = vec![Side::Outgoing, Side::Incoming];
    up.retain(|side| {
        let last_change = changes.iter().rfind(|line| Side::of(line) == Some(*side));
        last_change.is_some_and(|line| line.contains("to=Established"))
    });
    let &[kept] = up.as_slice() else { bail!("expected one established connection, got {up:?}: {changes:#?}") };
    if kept == preferred {
        return Ok(Resolution::ByIdentifier);
    }

    let was_up = position(changes, kept, "to=Established") < position(changes, preferred, "from=OpenSent");
    ensure!(was_up, "the connection preferred by BGP Identifier was not kept: {changes:#?}");
    Ok(Resolution::ByEstablishedSession)
}

/// The index of the connection's first state change that contains `fragment`.
fn position(changes: &[String], side: Side, fragment: &str) -> Option<usize> {
    changes.iter().position(|line| Side::of(line) == Some(side) && line.contains(fragment))
}

/// Waits until exactly one TCP connection with the router is left on the node.
fn wait_single_connection(node: &Host, kind: Kind) -> Result<()> {
    wait::until(&format!("one connection with {kind}"), TIMEOUT, || {
        let address = kind.address().to_string();
        let text = node.exec("ss", &["-Htn", "state", "established", "dst", &address])?;
        match text.lines().count() {
            1 => Ok(()),
            count => bail!("{count}: {text}"),
        }
    })
}
