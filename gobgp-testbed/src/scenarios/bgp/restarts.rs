//! Scenario 10: sessions survive or recover from router restarts, link flaps and dead peers.

pub(super) mod error_wait;
pub(super) mod stalled_frr;

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{LO, SessionWatch, VIP_ADDRESS, print_timing, wait_leader_route};
use crate::lab::{Cut, Net, node_address};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// Longer than the longest wait between two attempts to connect (10 s), with room for a slow machine.
const RECONNECT_BOUND: Duration = Duration::from_secs(25);
/// Longer than the hold time of 9 s, so that a session without KEEPALIVEs would end.
const PAST_HOLD_TIME: Duration = Duration::from_secs(12);
/// The peers of the node whose link flaps.
const FLAP_ROUTERS: [RouterKind; 2] = [RouterKind::Gobgpd, RouterKind::Bird];
/// The number of short flaps, and the gap between replies after which each ends.
const FLAPS: u32 = 5;
const FLAP_OUTAGE: Duration = Duration::from_millis(300);
/// More than one hold time, so that any damage from the flaps shows.
const FLAP_OBSERVATION: Duration = Duration::from_secs(10);
/// A generous bound for a router's hold timer to expire.
const HOLD_EXPIRY_BOUND: Duration = Duration::from_secs(40);
const PING_INTERVAL: Duration = Duration::from_millis(5);

/// The host number and the AS of a peer that does not exist.
const ABSENT_PEER_HOST: u8 = 99;
const ABSENT_PEER_AS: u32 = 65099;
/// The bound for a healthy peer to receive the withdrawal after SIGTERM.
const WITHDRAWAL_BOUND: Duration = Duration::from_secs(1);
/// The bound for the exit. The drain may take 2.5 s and the release of the Lease 2 s.
const EXIT_BOUND: Duration = Duration::from_secs(6);

/// Starts a router of each of these kinds, and n1 as the leader. Returns when every router has the route.
fn start_with_routers(cluster: &mut Cluster, kinds: &[RouterKind]) -> Result<(Vec<Rc<Router>>, Rc<Process>)> {
    let mut routers = Vec::new();
    for &kind in kinds {
        routers.push(cluster.site.router(kind, RouterConfig::new(kind))?);
    }

    let peers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    let spec = cluster.spec(1, &peers)?;
    let vipcast = start_leader(cluster, &spec)?;
    for router in &routers {
        wait_route_via_n1(cluster, router)?;
    }
    Ok((routers, vipcast))
}

fn start_leader(cluster: &mut Cluster, spec: &VipcastSpec) -> Result<Rc<Process>> {
    let vipcast = cluster.site.vipcast(1, spec)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    Ok(vipcast)
}

/// Waits until the router has only n1's route, with a leader's MED.
fn wait_route_via_n1(cluster: &Cluster, router: &Router) -> Result<()> {
    wait_leader_route(cluster, router, 1)
}

/// Restarts each router in turn. Its session and route recover, and the other sessions are unaffected.
pub(super) fn router_restarts(cluster: &mut Cluster) -> Result<()> {
    let (routers, vipcast) = start_with_routers(cluster, &RouterKind::ALL)?;
    for router in &routers {
        for stop in [Stop::Killed, Stop::Graceful] {
            restart_router(cluster, &vipcast, router, stop)?;
        }
    }
    vipcast.alive()
}

/// How a router's process ends.
#[derive(Debug, Clone, Copy)]
enum Stop {
    Killed,
    Graceful,
}

/// Stops and restarts one router, and checks that only its session is affected.
fn restart_router(cluster: &Cluster, vipcast: &Process, router: &Router, stop: Stop) -> Result<()> {
    let kind = router.kind();
    let other_kinds = RouterKind::ALL.into_iter().filter(|other| *other != kind);
    let other_sessions: Vec<SessionWatch<'_>> =
        other_kinds.map(|other| SessionWatch::new(vipcast, other.address())).collect();
    let session = SessionWatch::new(vipcast, kind.address());

    match stop {
        Stop::Killed => router.kill(),
        // How the router exits does not matter, only that the session ends.
        Stop::Graceful => drop(router.stop()),
    }
    let reason = session.wait_failure()?;
    println!("    {kind}, {stop:?}: {reason}");

    router.restart()?;
    let restarted_at = clock::now();
    router.wait_best(PREFIX, node_address(1), RECONNECT_BOUND)?;
    print_timing(&format!("{kind}, {stop:?}: restart to route"), clock::since(restarted_at));
    wait_route_via_n1(cluster, router)?;
    other_sessions.iter().try_for_each(SessionWatch::expect_unchanged)
}

/// The leader's data link flaps briefly several times, then stays down until the sessions time out.
pub(super) fn link_flaps(cluster: &mut Cluster) -> Result<()> {
    let (routers, vipcast) = start_with_routers(cluster, &FLAP_ROUTERS)?;
    let probe = Probe::start(&cluster.site.lab.client, VIP_ADDRESS, PING_INTERVAL)?;
    probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;
    expect_short_flaps_survived(cluster, &vipcast, &probe)?;
    for router in &routers {
        wait_route_via_n1(cluster, router)?;
    }

    // The link stays down until the hold timers expire.
    let node = cluster.site.node(1)?;
    let watches = FLAP_ROUTERS.map(|kind| SessionWatch::new(&vipcast, kind.address()));
    cluster.site.lab.drop_carrier(node, Net::Data)?;
    for (router, watch) in routers.iter().zip(&watches) {
        router.wait_gone(PREFIX, None, HOLD_EXPIRY_BOUND)?;
        watch.wait_failure()?;
    }

    // Sessions and routes return with the carrier.
    let carrier_restored_at = clock::now();
    cluster.site.lab.restore_carrier(node, Net::Data)?;
    for router in &routers {
        router.wait_best(PREFIX, node_address(1), RECONNECT_BOUND)?;
        print_timing(&format!("carrier back to the route in {}", router.kind()), clock::since(carrier_restored_at));
        wait_route_via_n1(cluster, router)?;
    }

    probe.wait_reply(1, carrier_restored_at, TIMEOUT)?;
    vipcast.alive()
}

/// Flaps that are shorter than the hold time cost packets, never the session.
fn expect_short_flaps_survived(cluster: &Cluster, vipcast: &Process, probe: &Probe) -> Result<()> {
    let node = cluster.site.node(1)?;
    let watches = FLAP_ROUTERS.map(|kind| SessionWatch::new(vipcast, kind.address()));
    for _ in 0..FLAPS {
        cluster.site.lab.drop_carrier(node, Net::Data)?;
        let down_at = clock::now();
        wait::until("an outage", TIMEOUT, || {
            let outage = probe.longest_gap(down_at, clock::now())?;
            ensure!(outage > FLAP_OUTAGE, "the outage lasted {outage:?}");
            Ok(())
        })?;
        cluster.site.lab.restore_carrier(node, Net::Data)?;
        probe.wait_reply(1, clock::now(), TIMEOUT)?;
    }

    wait::holds("the sessions to stay up", FLAP_OBSERVATION, || {
        watches.iter().try_for_each(SessionWatch::expect_unchanged)
    })
}

/// Dead peers do not affect a healthy peer's session or delay its withdrawal on shutdown.
pub(super) fn dead_peer(cluster: &mut Cluster) -> Result<()> {
    let healthy_peer = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;

    // This peer accepts the connection and never responds.
    let frozen_peer = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    frozen_peer.freeze()?;

    // All packets to and from this peer are dropped.
    let blackholed_peer = cluster.site.router(RouterKind::Openbgpd, RouterConfig::new(RouterKind::Openbgpd))?;
    cluster.site.lab.cut(blackholed_peer.host(), Net::Data, Cut::Both)?;

    // This peer becomes unreachable after its session is established.
    let dying_peer = cluster.site.router(RouterKind::Frr, RouterConfig::new(RouterKind::Frr))?;
    let spec = cluster.spec(1, &[&healthy_peer, &frozen_peer, &blackholed_peer, &dying_peer])?;

    // This peer does not exist.
    let absent_peer = IpAddr::V4(Net::Data.v4(ABSENT_PEER_HOST));
    let spec = spec.plain_peer(absent_peer, ABSENT_PEER_AS);

    let vipcast = start_leader(cluster, &spec)?;
    wait_route_via_n1(cluster, &healthy_peer)?;
    wait_route_via_n1(cluster, &dying_peer)?;
    let watch = SessionWatch::new(&vipcast, healthy_peer.kind().address());
    for address in [blackholed_peer.kind().address(), absent_peer] {
        SessionWatch::from_start(&vipcast, address).wait_failure()?;
    }

    wait::holds("the healthy peer's session to stay up", PAST_HOLD_TIME, || {
        ensure!(healthy_peer.session(node_address(1))?.established, "the session is down");
        watch.expect_unchanged()
    })?;

    cluster.site.lab.cut(dying_peer.host(), Net::Data, Cut::Both)?;
    shut_down_with_dead_peer(cluster, &healthy_peer, &vipcast)?;
    frozen_peer.thaw()
}

/// On SIGTERM, the healthy peer receives the withdrawal immediately, and dead peers delay the exit by at most the drain
/// deadline.
fn shut_down_with_dead_peer(cluster: &Cluster, healthy_peer: &Router, vipcast: &Process) -> Result<()> {
    let start = clock::now();
    vipcast.term()?;
    healthy_peer.wait_gone(PREFIX, None, TIMEOUT)?;
    let time_to_withdrawal = clock::since(start);
    print_timing("SIGTERM to withdrawal from the healthy peer, four peers dead", time_to_withdrawal);
    timing!(time_to_withdrawal < WITHDRAWAL_BOUND, "dead peers delayed the withdrawal: {time_to_withdrawal:?}");

    let status = vipcast.wait_exit(TIMEOUT)?;
    let time_to_exit = clock::since(start);
    print_timing("SIGTERM to exit, four peers dead", time_to_exit);
    ensure!(status.code() == Some(0), "vipcast ended with {status}");
    timing!(time_to_exit < EXIT_BOUND, "the drain took {time_to_exit:?}");

    cluster.site.node(1)?.expect_unbound(LO, VIP_ADDRESS)?;
    // A released Lease has an empty holder.
    cluster.wait_holder("", Duration::ZERO)?;
    let last_error = healthy_peer.session(node_address(1))?.last_error;
    ensure!(last_error == "Received: Administrative shutdown", "BIRD's last error is {last_error:?}");
    Ok(())
}
