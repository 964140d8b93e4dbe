//! Scenario 38: peer descriptions, shutdown messages and graceful shutdown.

use std::net::IpAddr;
use std::rc::Rc;
use std::slice;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::expect::{GRACEFUL_SHUTDOWN, SessionWatch, external, fence, print_timing, wait_paths};
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{Cut, NODE_AS, Net, VIP, node_address};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::router::{BgpPath, Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

/// The scenarios of this module.
pub(super) const SHUTDOWN: &[Scenario] = &[
    Scenario {
        name: "38-shutdown-messages",
        description: "vipcast logs the peer description, and each router logs a shutdown message of up to 255 octets",
        run: Run::Site(shutdown_messages),
    },
    Scenario {
        name: "38-drain-ebgp",
        description: "GRACEFUL_SHUTDOWN moves traffic to the other node before the route is withdrawn",
        run: Run::Site(drain),
    },
    Scenario {
        name: "38-drain-ibgp",
        description: "graceful shutdown over iBGP, with LOCAL_PREF 0",
        run: Run::Site(drain_ibgp),
    },
    Scenario {
        name: "38-drain-lease",
        description: "graceful shutdown with a lease: a follower exits immediately; the leader keeps renewing and \
             drains until the renew deadline at most",
        run: Run::Cluster(drain_with_lease),
    },
];

/// How long routes stay advertised with the graceful-shutdown community.
const DRAIN_DELAY: Duration = Duration::from_secs(2);

/// Starts all four routers with `nodes` as their peers. `asn` gives each router's AS number.
fn start_routers(site: &mut Site, asn: impl Fn(RouterKind) -> u32, nodes: &[u8]) -> Result<Vec<Rc<Router>>> {
    let neighbors: Vec<Neighbor> = nodes.iter().map(|number| Neighbor::new(node_address(*number))).collect();
    let conf = |kind| RouterConfig { asn: asn(kind), neighbors: neighbors.clone(), ..RouterConfig::new(kind) };
    RouterKind::ALL.into_iter().map(|kind| site.router(kind, conf(kind))).collect()
}

/// The configuration of a node that peers with all four routers, with per-peer `options`.
fn spec(
    site: &Site,
    number: u8,
    asn: impl Fn(RouterKind) -> u32,
    options: impl Fn(RouterKind) -> String,
) -> VipcastSpec {
    let items = RouterKind::ALL.map(|kind| format!("{};{}", kind.address(), options(kind)));
    let mut spec = site.spec(number, &[]).flag("bgpPeerOptions", items.join(","));
    for kind in RouterKind::ALL {
        spec = spec.plain_peer(kind.address(), asn(kind));
    }
    spec
}

fn wait_clean_exit(vipcast: &Process) -> Result<()> {
    let status = vipcast.wait_exit(TIMEOUT)?;
    ensure!(status.code() == Some(0), "vipcast exited with {status}");
    Ok(())
}

/// The line that a router logs for a Cease with this shutdown message from node 1.
fn cease_log_line(kind: RouterKind, text: &str) -> String {
    match kind {
        RouterKind::Gobgpd => format!("\"Communicated-Reason\":\"{text}\""),
        RouterKind::Bird => format!("Received: Administrative shutdown: \"{text}\""),
        RouterKind::Frr => format!("received from neighbor 10.77.0.11 6/2 (Cease/Administrative Shutdown) \"{text}\""),
        RouterKind::Openbgpd => format!("neighbor 10.77.0.11: received shutdown reason: \"{text}\""),
        RouterKind::Exabgp => text.to_owned(),
    }
}

/// vipcast logs each peer's description, and each router logs the shutdown message: the default, a short one or the
/// longest possible.
fn shutdown_messages(site: &mut Site) -> Result<()> {
    let routers = start_routers(site, RouterKind::asn, &[1])?;
    let options = |kind: RouterKind| match kind {
        RouterKind::Gobgpd => format!("description=spine {kind}"),
        other => format!("description=spine {kind};shutdown-text={}", shutdown_text(other)),
    };

    let vipcast = site.vipcast(1, &spec(site, 1, RouterKind::asn, options))?;
    for router in &routers {
        wait_paths(router, PREFIX, &[external(node_address(1), None)])?;
    }

    let marks = log_marks(&routers)?;
    vipcast.term()?;
    wait_clean_exit(&vipcast)?;
    for (router, mark) in routers.iter().zip(marks) {
        let kind = router.kind();
        router.log()?.wait_line(mark, &[&cease_log_line(kind, &shutdown_text(kind))], TIMEOUT)?;

        let peer = format!("{}:179", kind.address());
        let name = format!("spine {kind}");
        let up = event("session_state").field("from", "OpenConfirm").field("to", "Established");
        let down = event("session_state").field("to", "Idle");
        for pattern in [up, event("route_advertised"), event("route_withdrawn"), down] {
            vipcast.wait_log(&pattern.field("peer", &peer).field("description", &name), Duration::ZERO)?;
        }
    }
    Ok(())
}

/// The message that each router must receive. gobgpd gets the default, and 255 octets is the limit (RFC 9003).
fn shutdown_text(kind: RouterKind) -> String {
    match kind {
        RouterKind::Gobgpd => "vipcast is shutting down on this node".to_owned(),
        RouterKind::Openbgpd => "rack 7 moves: ask the night shift".to_owned(),
        RouterKind::Bird | RouterKind::Frr | RouterKind::Exabgp => "back-at-noon.".chars().cycle().take(255).collect(),
    }
}

/// The current end of each router's log.
fn log_marks(routers: &[Rc<Router>]) -> Result<Vec<u64>> {
    routers.iter().map(|router| Ok(router.log()?.mark())).collect()
}

/// Returns `path` with the graceful-shutdown community.
fn with_graceful_shutdown(path: BgpPath) -> BgpPath {
    BgpPath { communities: [GRACEFUL_SHUTDOWN.to_owned()].into(), ..path }
}

/// One of two advertising nodes shuts down. Three routers are told to prefer the other node while the first still
/// serves, so no packet is lost. The fourth has no graceful-shutdown option and gets the withdrawal immediately.
fn drain(site: &mut Site) -> Result<()> {
    let routers = start_routers(site, RouterKind::asn, &[1, 2])?;
    let options = |kind: RouterKind| match kind {
        RouterKind::Openbgpd => "shutdown-text=bye".to_owned(),
        _ => format!("graceful-shutdown={};shutdown-text=bye", DRAIN_DELAY.as_millis()),
    };

    let n1 = site.vipcast(1, &spec(site, 1, RouterKind::asn, options))?;
    let n1_path = external(node_address(1), None);
    let n2_path = external(node_address(2), None);
    wait_paths_on_all(&routers, slice::from_ref(&n1_path))?;
    site.vipcast(2, &spec(site, 2, RouterKind::asn, |_| "shutdown-text=bye".to_owned()))?;
    let backup = BgpPath { best: false, ..n2_path.clone() };
    wait_paths_on_all(&routers, &[n1_path.clone(), backup])?;

    site.lab.client_via(RouterKind::Frr.number())?;
    let probe = Probe::start(&site.lab.client, IpAddr::V4(VIP), Duration::from_millis(2))?;
    probe.wait_reply(1, clock::now(), TIMEOUT)?;
    let marks = log_marks(&routers)?;

    // On SIGTERM, the routers demote the route and the traffic moves while n1 still runs.
    let sigterm_at = clock::now();
    n1.term()?;
    for router in &routers {
        wait_draining(router, &n1_path, &n2_path)?;
    }
    let elapsed = clock::since(sigterm_at);
    timing!(elapsed < DRAIN_DELAY, "the routers were checked only after {elapsed:?}");
    print_timing("SIGTERM to updated attributes on four routers", elapsed);

    let moved_at = probe.wait_reply(2, sigterm_at, TIMEOUT)?;
    timing!(moved_at < sigterm_at + DRAIN_DELAY, "the traffic moved only after the withdrawal");
    print_timing("SIGTERM to the first answer of the other node", moved_at.saturating_sub(sigterm_at));

    // n1 exits only after the delay, with its shutdown message.
    n1.alive().context("vipcast exited before the drain ended")?;
    wait_clean_exit(&n1)?;
    let lifetime = clock::since(sigterm_at);
    ensure!(lifetime >= DRAIN_DELAY, "vipcast exited after only {lifetime:?}");
    print_timing("SIGTERM to exit, with a 2000 ms drain delay", lifetime);

    for (router, mark) in routers.iter().zip(marks) {
        wait_paths(router, PREFIX, slice::from_ref(&n2_path))?;
        router.log()?.wait_line(mark, &[&cease_log_line(router.kind(), "bye")], TIMEOUT)?;
    }

    let outage = probe.longest_gap(sigterm_at, clock::now())?;
    print_timing("longest outage", outage);
    timing!(outage < DRAIN_DELAY / 4, "the outage lasted {outage:?}");
    site.node(1)?.expect_unbound("lo", IpAddr::V4(VIP))
}

/// Waits until every router has exactly these paths.
fn wait_paths_on_all(routers: &[Rc<Router>], paths: &[BgpPath]) -> Result<()> {
    routers.iter().try_for_each(|router| wait_paths(router, PREFIX, paths))
}

/// Waits until a router has reacted to the shutdown of the node that advertises `leaving`.
fn wait_draining(router: &Router, leaving: &BgpPath, remaining: &BgpPath) -> Result<()> {
    match router.kind() {
        RouterKind::Openbgpd => wait_paths(router, PREFIX, slice::from_ref(remaining)),
        // gobgpd has no graceful-shutdown policy, so it may prefer either route.
        RouterKind::Gobgpd => wait_graceful_shutdown_community(router, leaving),
        RouterKind::Bird | RouterKind::Frr | RouterKind::Exabgp => {
            let demoted = BgpPath { best: false, ..with_graceful_shutdown(leaving.clone()) };
            wait_paths(router, PREFIX, &[demoted, remaining.clone()])
        }
    }
}

/// Waits until `route` carries the graceful-shutdown community, whether it is the best path or not.
fn wait_graceful_shutdown_community(router: &Router, route: &BgpPath) -> Result<()> {
    wait::until("the route to be marked", TIMEOUT, || {
        let paths = router.paths(PREFIX)?;
        let is_marked = |path: &BgpPath| *path == BgpPath { best: path.best, ..with_graceful_shutdown(route.clone()) };
        ensure!(paths.iter().any(is_marked), "the router has {paths:?}");
        Ok(())
    })
}

/// On iBGP the community comes with `LOCAL_PREF` 0, which moves the traffic on every router without a policy.
fn drain_ibgp(site: &mut Site) -> Result<()> {
    let asn = |_| NODE_AS;
    let routers = start_routers(site, asn, &[1, 2])?;
    let n1 = site.vipcast(1, &spec(site, 1, asn, |_| format!("graceful-shutdown={}", DRAIN_DELAY.as_millis())))?;
    let n1_path = BgpPath { as_path: Vec::new(), local_pref: Some(100), best: true, ..external(node_address(1), None) };
    let n2_path = BgpPath { next_hop: node_address(2), ..n1_path.clone() };

    wait_paths_on_all(&routers, slice::from_ref(&n1_path))?;
    site.vipcast(2, &spec(site, 2, asn, |kind| format!("description={kind}")))?;
    let backup = BgpPath { best: false, ..n2_path.clone() };
    wait_paths_on_all(&routers, &[n1_path.clone(), backup])?;

    let terminated = clock::now();
    n1.term()?;
    let demoted = BgpPath { local_pref: Some(0), best: false, ..with_graceful_shutdown(n1_path) };
    wait_paths_on_all(&routers, &[demoted, n2_path.clone()])?;
    timing!(
        clock::since(terminated) < DRAIN_DELAY,
        "the routers were checked only after {:?}",
        clock::since(terminated)
    );

    wait_clean_exit(&n1)?;
    wait_paths_on_all(&routers, slice::from_ref(&n2_path))
}

/// With an election, a follower exits immediately. The leader keeps renewing while it drains. If it cannot renew, the
/// drain ends at the renew deadline.
fn drain_with_lease(cluster: &mut Cluster) -> Result<()> {
    const LONG_DRAIN: Duration = Duration::from_secs(15);
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let option = |kind: RouterKind| format!("{};graceful-shutdown={}", kind.address(), LONG_DRAIN.as_millis());
    let options = [RouterKind::Gobgpd, RouterKind::Bird].map(option).join(",");

    let mut nodes = Vec::new();
    for number in [1, 2] {
        let spec = cluster.spec(number, &[&gobgpd, &bird])?.flag("bgpPeerOptions", &options);
        nodes.push(cluster.site.vipcast(number, &spec)?);
        cluster.wait_holder("n1", TIMEOUT)?;
    }

    let [holder, follower] = nodes.as_slice() else { bail!("two nodes are needed") };
    let route = external(node_address(1), Some(fence(cluster)?.med));
    for router in [&gobgpd, &bird] {
        wait_paths(router, PREFIX, slice::from_ref(&route))?;
        router.wait_established(node_address(2), TIMEOUT)?;
    }

    // The follower advertises nothing, so it has nothing to drain.
    let sigterm_at = clock::now();
    follower.term()?;
    wait_clean_exit(follower)?;
    print_timing("SIGTERM to follower exit", clock::since(sigterm_at));
    ensure!(clock::since(sigterm_at) < LONG_DRAIN / 2, "the follower drained although it advertised nothing");

    // The leader marks its route and keeps it.
    let sigterm_at = clock::now();
    holder.term()?;
    for router in [&gobgpd, &bird] {
        wait_paths(router, PREFIX, &[with_graceful_shutdown(route.clone())])?;
    }

    // Observe for longer than the lease duration, to show that the lease is still renewed.
    let watches = [&gobgpd, &bird].map(|router| SessionWatch::new(holder, router.kind().address()));
    wait::holds("the draining leader to keep its lease and route", Duration::from_secs(6), || {
        ensure!(cluster.lease()?.context("no Lease")?.holder() == "n1", "another node holds the lease");
        ensure!(bird.paths(PREFIX)?.len() == 1, "the route was withdrawn");
        Ok(())
    })?;
    for watch in &watches {
        watch.expect_unchanged()?;
    }

    // Without the API, the renew deadline cuts the drain short.
    let node = cluster.site.node(1)?.clone();
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let cut = clock::now();
    for router in [&gobgpd, &bird] {
        router.wait_gone(PREFIX, None, TIMEOUT)?;
    }
    print_timing("API partition to withdrawal by a draining leader", clock::since(cut));
    ensure!(clock::since(sigterm_at) < LONG_DRAIN, "the drain ended by itself");
    wait_clean_exit(holder)
}
