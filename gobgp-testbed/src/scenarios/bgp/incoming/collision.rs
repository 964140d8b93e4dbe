//! Connection collisions with real routers (RFC 4271 §6.8).

use std::rc::Rc;

use anyhow::{Context, Result, bail, ensure};

use super::{NO_PASSWORD, NODE, active_conf, spec};
use crate::expect::{NetworkChange, SessionWatch, wait_equal};
use crate::host::Host;
use crate::lab::node_address;
use crate::parts::router::{BGP_PORT, Router, RouterKind};
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

/// Number of collisions. Each side has the higher BGP Identifier in half of them.
const ROUNDS: u32 = 10;
/// Routers that keep connecting while an incoming connection is in progress.
const ROUTER_KINDS: [RouterKind; 2] = [RouterKind::Bird, RouterKind::Frr];
/// BGP Identifiers above and below those of the routers, which are 10.77.0.2 and 10.77.0.3.
const HIGHER_ID: &str = "10.77.0.11";
const LOWER_ID: &str = "10.1.0.11";

/// The direction of a connection, as vipcast logs it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Direction {
    Outgoing,
    Incoming,
}

impl Direction {
    const BOTH: [Self; 2] = [Self::Outgoing, Self::Incoming];

    /// The field that marks the state changes of this connection in the log.
    const fn log_field(self) -> &'static str {
        match self {
            Self::Outgoing => "connection=\"outgoing\"",
            Self::Incoming => "connection=\"incoming\"",
        }
    }
}

/// What decided a collision (RFC 4271 §6.8).
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resolution {
    ByIdentifier,
    ByEstablishedSession,
}

/// Both ends connect simultaneously. Each round must leave one session, on the connection that RFC 4271 selects.
pub(crate) fn run(site: &mut Site) -> Result<()> {
    let mut routers = Vec::new();
    for kind in ROUTER_KINDS {
        routers.push(site.router(kind, active_conf(kind))?);
    }

    let mut by_identifier = 0;
    let mut by_session = 0;
    for round in 0..ROUNDS {
        let preferred = if round % 2 == 0 { Direction::Outgoing } else { Direction::Incoming };
        let resolutions = collide(site, &routers, preferred).with_context(|| format!("in round {round}"))?;
        for resolution in resolutions {
            match resolution {
                Resolution::ByIdentifier => by_identifier += 1,
                Resolution::ByEstablishedSession => by_session += 1,
            }
        }
    }

    println!("    {by_identifier} decided by Identifier, {by_session} by a session that was up already");
    // Which of the two decides a round is a race, but the comparison of Identifiers must have been tested.
    ensure!(by_identifier > 0, "no collision was decided by Identifier");
    Ok(())
}

/// Starts vipcast with a BGP Identifier that favors the `preferred` connection, and makes it collide with each router.
fn collide(site: &mut Site, routers: &[Rc<Router>], preferred: Direction) -> Result<Vec<Resolution>> {
    // The connection from the higher Identifier wins.
    let id = match preferred {
        Direction::Outgoing => HIGHER_ID,
        Direction::Incoming => LOWER_ID,
    };
    let node = site.node(NODE)?.clone();

    // Let TCP handshakes complete but drop all payload, so that both connections reach OpenSent.
    let chains = ["input", "output"].map(|hook| {
        format!(
            "chain {hook} {{ type filter hook {hook} priority 0; tcp dport {BGP_PORT} tcp flags & psh == psh drop; \
             tcp sport {BGP_PORT} tcp flags & psh == psh drop; }}"
        )
    });
    let drop_payload = NetworkChange::table(&node, &chains.join("; "))?;

    let spec = spec(site, &ROUTER_KINDS, NO_PASSWORD, "*;connect=both").flag("bgpRouterID", id);
    let vipcast = site.vipcast(NODE, &spec)?;
    let sessions: Vec<SessionWatch<'_>> =
        routers.iter().map(|router| SessionWatch::from_start(&vipcast, router.kind().address())).collect();
    for session in &sessions {
        for direction in Direction::BOTH {
            session.wait_change(&[direction.log_field(), "to=OpenSent"])?;
        }
    }

    // Let the OPENs through, and check which connection remains.
    drop(drop_payload);
    let mut resolutions = Vec::new();
    for (router, session) in routers.iter().zip(&sessions) {
        router.wait_established(node_address(NODE), TIMEOUT)?;
        wait_equal(router, &[NODE])?;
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
fn check_collision(changes: &[String], preferred: Direction) -> Result<Resolution> {
    let mut survivors = Direction::BOTH.to_vec();
    survivors.retain(|direction| {
        let last_change = changes.iter().rfind(|line| line.contains(direction.log_field()));
        last_change.is_some_and(|line| line.contains("to=Established"))
    });
    let &[survivor] = survivors.as_slice() else {
        bail!("expected one established connection, got {survivors:?}: {changes:#?}")
    };
    if survivor == preferred {
        return Ok(Resolution::ByIdentifier);
    }

    // The other connection may survive only if it was established before the preferred one left OpenSent.
    let was_established_first = first_change_index(changes, survivor, "to=Established")
        < first_change_index(changes, preferred, "from=OpenSent");
    ensure!(was_established_first, "the connection preferred by BGP Identifier was not kept: {changes:#?}");
    Ok(Resolution::ByEstablishedSession)
}

/// The index of the connection's first state change that contains `fragment`.
fn first_change_index(changes: &[String], direction: Direction, fragment: &str) -> Option<usize> {
    changes.iter().position(|line| line.contains(direction.log_field()) && line.contains(fragment))
}

/// Waits until exactly one TCP connection with the router is left on the node.
fn wait_single_connection(node: &Host, kind: RouterKind) -> Result<()> {
    wait::until(&format!("one connection with {kind}"), TIMEOUT, || {
        let address = kind.address().to_string();
        let text = node.exec("ss", &["-Htn", "state", "established", "dst", &address])?;
        match text.lines().count() {
            1 => Ok(()),
            count => bail!("{count}: {text}"),
        }
    })
}
