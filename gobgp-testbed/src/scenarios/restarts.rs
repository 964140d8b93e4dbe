//! Scenario 10: router restarts, link flaps, dead peers and BIRD's error wait time.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::TIMEOUT;
use super::expect::{Watch, external, fence, print_timing, timed, wait_paths};
use crate::cluster::Cluster;
use crate::lab::{Cut, Net, VIP, node_address};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::router::{Conf, Kind, Router, Session};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

/// Longer than the longest wait between two attempts to connect (10 s), with room for a slow machine.
const RECONNECT_BOUND: Duration = Duration::from_secs(25);

fn start_leader(cluster: &mut Cluster, spec: &Spec) -> Result<Rc<Process>> {
    let vipcast = cluster.site.vipcast(1, spec)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    Ok(vipcast)
}

fn expect_route_via_n1(cluster: &Cluster, router: &Router) -> Result<()> {
    wait_paths(router, PREFIX, &[external(node_address(1), Some(fence(cluster)?.med))])
}

/// Restarts each router in turn. Its session and route recover, and the other sessions are unaffected.
pub(super) fn router_restarts(cluster: &mut Cluster) -> Result<()> {
    let mut routers = Vec::new();
    for kind in Kind::ALL {
        routers.push(cluster.site.router(kind, Conf::new(kind))?);
    }

    let peers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    let spec = cluster.spec(1, &peers)?;
    let vipcast = start_leader(cluster, &spec)?;
    for router in &routers {
        expect_route_via_n1(cluster, router)?;
    }

    let kill: fn(&Router) = Router::kill;
    let shut_down: fn(&Router) = |router| drop(router.stop());
    for router in &routers {
        for (action, stop) in [("killed", kill), ("stopped", shut_down)] {
            let others: Vec<Watch<'_>> = Kind::ALL
                .into_iter()
                .filter(|kind| *kind != router.kind())
                .map(|kind| Watch::new(&vipcast, kind.address()))
                .collect();
            let lost = Watch::new(&vipcast, router.kind().address());

            stop(router);
            let reason = lost.wait_failure()?;
            println!("    {} {action}: {reason}", router.kind());

            router.restart()?;
            let what = format!("{} {action}: restart to route", router.kind());
            timed(&what, || Ok(()), || router.wait_best(PREFIX, node_address(1), RECONNECT_BOUND).map(drop))?;
            expect_route_via_n1(cluster, router)?;
            others.iter().try_for_each(Watch::expect_unchanged)?;
        }
    }

    vipcast.alive()
}

/// The leader's data link flaps briefly several times, then stays down until the sessions time out.
pub(super) fn link_flaps(cluster: &mut Cluster) -> Result<()> {
    let kinds = [Kind::Gobgpd, Kind::Bird];
    let mut routers = Vec::new();
    for kind in kinds {
        routers.push(cluster.site.router(kind, Conf::new(kind))?);
    }

    let peers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    let spec = cluster.spec(1, &peers)?;
    let vipcast = start_leader(cluster, &spec)?;
    for router in &routers {
        expect_route_via_n1(cluster, router)?;
    }

    let probe = Probe::start(&cluster.site.lab.client, IpAddr::V4(VIP), Duration::from_millis(5))?;
    probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;
    short_flaps(cluster, &vipcast, &probe)?;
    for router in &routers {
        expect_route_via_n1(cluster, router)?;
    }

    let node = cluster.site.node(1)?;
    let watches = kinds.map(|kind| Watch::new(&vipcast, kind.address()));
    cluster.site.lab.drop_carrier(node, Net::Data)?;
    for (router, watch) in routers.iter().zip(&watches) {
        router.wait_gone(PREFIX, None, Duration::from_secs(40))?;
        watch.wait_failure()?;
    }

    let up = clock::now();
    cluster.site.lab.restore_carrier(node, Net::Data)?;
    for router in &routers {
        router.wait_best(PREFIX, node_address(1), RECONNECT_BOUND)?;
        print_timing(&format!("carrier back to the route in {}", router.kind()), clock::since(up));
        expect_route_via_n1(cluster, router)?;
    }

    probe.wait_reply(1, up, TIMEOUT)?;
    vipcast.alive()
}

/// Flaps that are shorter than the hold time cost packets, never the session.
fn short_flaps(cluster: &Cluster, vipcast: &Process, probe: &Probe) -> Result<()> {
    const FLAPS: u32 = 5;
    let node = cluster.site.node(1)?;
    let watches = [Kind::Gobgpd, Kind::Bird].map(|kind| Watch::new(vipcast, kind.address()));
    for _ in 0..FLAPS {
        cluster.site.lab.drop_carrier(node, Net::Data)?;
        let down = clock::now();
        wait::until("a 300 ms outage", TIMEOUT, || {
            let outage = probe.longest_gap(down, clock::now())?;
            ensure!(outage > Duration::from_millis(300), "{outage:?}");
            Ok(())
        })?;
        cluster.site.lab.restore_carrier(node, Net::Data)?;
        probe.wait_reply(1, clock::now(), TIMEOUT)?;
    }

    // Observe for one more hold time, so that any damage from the flaps shows.
    wait::holds("the sessions to stay up", Duration::from_secs(10), || {
        watches.iter().try_for_each(Watch::expect_unchanged)
    })
}

/// Dead peers do not affect a healthy peer's session or delay its withdrawal on shutdown.
pub(super) fn dead_peer(cluster: &mut Cluster) -> Result<()> {
    let healthy = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;

    // This peer accepts the connection and never responds.
    let frozen = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    frozen.freeze()?;

    // All packets to and from this peer are dropped.
    let blackholed = cluster.site.router(Kind::Openbgpd, Conf::new(Kind::Openbgpd))?;
    cluster.site.lab.cut(blackholed.host(), Net::Data, Cut::Both)?;

    // This peer becomes unreachable after its session is established.
    let dying = cluster.site.router(Kind::Frr, Conf::new(Kind::Frr))?;
    let spec = cluster.spec(1, &[&healthy, &frozen, &blackholed, &dying])?;

    // This peer does not exist.
    let spec = spec.plain_peer(IpAddr::V4(Net::Data.v4(99)), 65099);

    let vipcast = start_leader(cluster, &spec)?;
    expect_route_via_n1(cluster, &healthy)?;
    expect_route_via_n1(cluster, &dying)?;
    let watch = Watch::new(&vipcast, healthy.kind().address());
    for dead in [blackholed.kind().address(), IpAddr::V4(Net::Data.v4(99))] {
        Watch::from_start(&vipcast, dead).wait_failure()?;
    }

    wait::holds("the healthy peer's session to stay up", Duration::from_secs(12), || {
        ensure!(healthy.session(node_address(1))?.established, "the session is down");
        watch.expect_unchanged()
    })?;

    cluster.site.lab.cut(dying.host(), Net::Data, Cut::Both)?;
    shut_down_with_dead_peer(cluster, &healthy, &vipcast)?;
    frozen.thaw()
}

/// On SIGTERM, the healthy peer receives the withdrawal immediately, and dead peers delay the exit by at most the drain
/// deadline.
fn shut_down_with_dead_peer(cluster: &Cluster, healthy: &Router, vipcast: &Process) -> Result<()> {
    let start = clock::now();
    vipcast.term()?;
    healthy.wait_gone(PREFIX, None, TIMEOUT)?;
    let withdrawal = clock::since(start);
    print_timing("SIGTERM to withdrawal from the healthy peer, four peers dead", withdrawal);
    timing!(withdrawal < Duration::from_secs(1), "dead peers delayed the withdrawal: {withdrawal:?}");

    let status = vipcast.wait_exit(TIMEOUT)?;
    let exit = clock::since(start);
    print_timing("SIGTERM to exit, four peers dead", exit);
    ensure!(status.code() == Some(0), "vipcast ended with {status}");

    // The drain may take 2.5 s and the release of the Lease 2 s.
    timing!(exit < Duration::from_secs(6), "the drain took {exit:?}");

    cluster.site.node(1)?.expect_unbound("lo", IpAddr::V4(VIP))?;
    cluster.wait_holder("", Duration::ZERO)?;
    let last_error = healthy.session(node_address(1))?.last_error;
    ensure!(last_error == "Received: Administrative shutdown", "BIRD's last error is {last_error:?}");
    Ok(())
}

/// The running vipcast processes by node number.
type Running = BTreeMap<u8, Rc<Process>>;

/// The other one of n1 and n2.
fn other_node(node: u8) -> u8 {
    3 - node
}

fn vipcast_on(running: &Running, node: u8) -> Result<&Process> {
    running.get(&node).map(Rc::as_ref).with_context(|| format!("n{node} runs no vipcast"))
}

/// No graceful operation triggers BIRD's default `error wait time` of at least 60 s.
pub(super) fn bird_error_wait(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf { default_error_wait: true, ..Conf::new(Kind::Bird) })?;
    let one = cluster.spec(1, &[&bird])?;
    let two = cluster.spec(2, &[&bird])?;
    let specs = [(1, &one), (2, &two)];
    let mut running = BTreeMap::new();
    for (number, spec) in specs {
        running.insert(number, cluster.site.vipcast(number, spec)?);
        bird.wait_established(node_address(number), TIMEOUT)?;
    }

    for round in 1..=4 {
        let holder = cluster.wait_leader(TIMEOUT)?;
        shut_down_gracefully(cluster, &bird, holder, &running)?;
        let spec = if holder == 1 { &one } else { &two };
        let start = clock::now();
        running.insert(holder, cluster.site.vipcast(holder, spec)?);
        bird.wait_established(node_address(holder), TIMEOUT)?;
        let what = format!("round {round}: start of the former leader n{holder} to Established in BIRD");
        print_timing(&what, clock::since(start));
    }

    lose_lease(cluster, &bird, &running)?;

    // SIGKILL only closes the TCP connection, which BIRD does not count as an error either.
    running.remove(&1).context("n1 runs no vipcast")?.kill();
    wait::until("BIRD to notice the closed connection", TIMEOUT, || {
        ensure!(!bird.session(node_address(1))?.established, "the session is still up");
        Ok(())
    })?;
    timed(
        "start after kill -9 to Established in BIRD",
        || cluster.site.vipcast(1, &one).map(drop),
        || bird.wait_established(node_address(1), TIMEOUT),
    )?;
    Ok(())
}

/// The leader hands over and closes its session with a Cease. The other node's session is unaffected.
fn shut_down_gracefully(cluster: &Cluster, bird: &Router, holder: u8, running: &Running) -> Result<()> {
    let leaving = vipcast_on(running, holder)?;
    let other = vipcast_on(running, other_node(holder))?;
    bird.wait_best(PREFIX, node_address(holder), TIMEOUT)?;
    let session = Watch::new(other, bird.kind().address());
    leaving.terminate(TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(other_node(holder)), TIMEOUT)?;
    cluster.wait_holder(&format!("n{}", other_node(holder)), Duration::ZERO)?;
    session.expect_unchanged()?;
    expect_no_wait(bird, holder)
}

/// Partitions the leader from the API beyond its renew deadline. The Lease moves, and the session stays up.
fn lose_lease(cluster: &Cluster, bird: &Router, running: &Running) -> Result<()> {
    let holder = cluster.wait_leader(TIMEOUT)?;
    let session = Watch::new(vipcast_on(running, holder)?, bird.kind().address());
    bird.wait_best(PREFIX, node_address(holder), TIMEOUT)?;
    let node = cluster.site.node(holder)?;
    let next = node_address(other_node(holder));
    cluster.site.lab.cut(node, Net::Management, Cut::Both)?;
    bird.wait_best(PREFIX, next, TIMEOUT)?;
    cluster.site.lab.heal(node, Net::Management, Cut::Both)?;
    wait_paths(bird, PREFIX, &[external(next, Some(fence(cluster)?.med))])?;
    session.expect_unchanged().context("losing the Lease reset the session")
}

/// Checks that BIRD is ready to accept the node again instead of waiting out an error timer.
fn expect_no_wait(bird: &Router, node: u8) -> Result<()> {
    wait::until("BIRD to wait for the peer again", Duration::from_secs(10), || {
        let session = bird.session(node_address(node))?;
        let expected = Session {
            peer: node_address(node),
            established: false,
            state: "Passive".to_owned(),
            last_error: "Received: Administrative shutdown".to_owned(),
        };
        ensure!(session == expected, "{session:?}");
        Ok(())
    })
}
