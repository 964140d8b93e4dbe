//! Graceful shutdown (RFC 8326): a node that shuts down first *drains*. It keeps serving for a delay, and marks its
//! routes with a community that asks the routers to prefer others.

use std::slice;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::{cease_log_line, log_marks, spec, start_routers, wait_clean_exit, wait_paths_on_all};
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{
    DEFAULT_LOCAL_PREF, GRACEFUL_SHUTDOWN, LO, Peering, SessionWatch, VIP_ADDRESS, external, fence, print_timing,
    wait_paths,
};
use crate::lab::{Cut, Net, node_address};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::router::{BgpPath, Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

/// The node that shuts down. Until then, it has the best route.
const DRAINING_NODE: u8 = 1;
/// The node to which the traffic moves.
const OTHER_NODE: u8 = 2;
/// How long routes stay advertised with the graceful-shutdown community.
const DRAIN_DELAY: Duration = Duration::from_secs(2);
/// A delay that does not end by itself during [`with_lease`].
const LONG_DRAIN_DELAY: Duration = Duration::from_secs(15);
/// Longer than the lease duration, so that only renewals keep the lease.
const OBSERVATION: Duration = Duration::from_secs(6);
/// A gap between replies that a busy machine can cause.
const MAX_GAP: Duration = Duration::from_millis(500);
const PING_INTERVAL: Duration = Duration::from_millis(2);
const SHUTDOWN_TEXT: &str = "bye";

/// Returns `path` with the graceful-shutdown community.
fn with_graceful_shutdown(path: BgpPath) -> BgpPath {
    BgpPath { communities: [GRACEFUL_SHUTDOWN.to_owned()].into(), ..path }
}

/// The peer option for a drain of this duration.
fn drain_option(delay: Duration) -> String {
    format!("graceful-shutdown={}", delay.as_millis())
}

/// The peer options of the node that shuts down in [`ebgp`].
fn ebgp_options(kind: RouterKind) -> String {
    if kind == RouterKind::Openbgpd {
        format!("shutdown-text={SHUTDOWN_TEXT}")
    } else {
        format!("{};shutdown-text={SHUTDOWN_TEXT}", drain_option(DRAIN_DELAY))
    }
}

/// One of two advertising nodes shuts down. Three routers are told to prefer the other node while the first still
/// serves, so no packet is lost. `OpenBGPD` has no graceful-shutdown option and gets the withdrawal immediately.
pub(crate) fn ebgp(site: &mut Site) -> Result<()> {
    let routers = start_routers(site, Peering::Ebgp, &[DRAINING_NODE, OTHER_NODE])?;
    let n1 = site.vipcast(DRAINING_NODE, &spec(site, DRAINING_NODE, Peering::Ebgp, ebgp_options))?;
    let n1_path = external(node_address(DRAINING_NODE), None);
    let n2_path = external(node_address(OTHER_NODE), None);
    wait_paths_on_all(&routers, slice::from_ref(&n1_path))?;
    site.vipcast(OTHER_NODE, &spec(site, OTHER_NODE, Peering::Ebgp, |_| format!("shutdown-text={SHUTDOWN_TEXT}")))?;
    let backup_path = BgpPath { best: false, ..n2_path.clone() };
    wait_paths_on_all(&routers, &[n1_path.clone(), backup_path])?;

    // The client forwards through FRR, which obeys the community.
    site.lab.client_via(RouterKind::Frr.number())?;
    let probe = Probe::start(&site.lab.client, VIP_ADDRESS, PING_INTERVAL)?;
    probe.wait_reply(DRAINING_NODE, clock::now(), TIMEOUT)?;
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

    let moved_at = probe.wait_reply(OTHER_NODE, sigterm_at, TIMEOUT)?;
    timing!(moved_at < sigterm_at + DRAIN_DELAY, "the traffic moved only after the withdrawal");
    print_timing("SIGTERM to the first answer of the other node", moved_at.saturating_sub(sigterm_at));

    // n1 exits only after the delay, with its shutdown message.
    n1.alive().context("vipcast exited before the drain ended")?;
    wait_clean_exit(&n1)?;
    let lifetime = clock::since(sigterm_at);
    ensure!(lifetime >= DRAIN_DELAY, "vipcast exited after only {lifetime:?}");
    print_timing(&format!("SIGTERM to exit, with a {} ms drain delay", DRAIN_DELAY.as_millis()), lifetime);

    for (router, mark) in routers.iter().zip(marks) {
        wait_paths(router, PREFIX, slice::from_ref(&n2_path))?;
        router.log()?.wait_line(mark, &[&cease_log_line(router.kind(), SHUTDOWN_TEXT)], TIMEOUT)?;
    }

    let outage = probe.longest_gap(sigterm_at, clock::now())?;
    print_timing("longest outage", outage);
    timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
    site.node(DRAINING_NODE)?.expect_unbound(LO, VIP_ADDRESS)
}

/// Waits until a router has reacted to the shutdown of the node that advertises `draining_path`.
fn wait_draining(router: &Router, draining_path: &BgpPath, other_path: &BgpPath) -> Result<()> {
    match router.kind() {
        // Its session has no drain delay, so the route is withdrawn at once.
        RouterKind::Openbgpd => wait_paths(router, PREFIX, slice::from_ref(other_path)),
        // gobgpd has no graceful-shutdown policy, so it may prefer either route.
        RouterKind::Gobgpd => wait_graceful_shutdown_community(router, draining_path),
        RouterKind::Bird | RouterKind::Frr | RouterKind::Exabgp => {
            let demoted_path = BgpPath { best: false, ..with_graceful_shutdown(draining_path.clone()) };
            wait_paths(router, PREFIX, &[demoted_path, other_path.clone()])
        }
    }
}

/// Waits until `route` carries the graceful-shutdown community, whether it is the best path or not.
fn wait_graceful_shutdown_community(router: &Router, route: &BgpPath) -> Result<()> {
    let marked_path = with_graceful_shutdown(route.clone());
    wait::until("the route to be marked", TIMEOUT, || {
        let paths = router.paths(PREFIX)?;
        let is_marked = paths.iter().any(|path| *path == BgpPath { best: path.best, ..marked_path.clone() });
        ensure!(is_marked, "the router has {paths:?}");
        Ok(())
    })
}

/// On iBGP the community comes with `LOCAL_PREF` 0, which moves the traffic on every router without a policy.
pub(crate) fn ibgp(site: &mut Site) -> Result<()> {
    let routers = start_routers(site, Peering::Ibgp, &[DRAINING_NODE, OTHER_NODE])?;
    let n1 = site.vipcast(DRAINING_NODE, &spec(site, DRAINING_NODE, Peering::Ibgp, |_| drain_option(DRAIN_DELAY)))?;

    // Over iBGP the AS path is empty, and the route carries a `LOCAL_PREF`.
    let n1_path = BgpPath {
        as_path: Vec::new(),
        local_pref: Some(DEFAULT_LOCAL_PREF),
        best: true,
        ..external(node_address(DRAINING_NODE), None)
    };
    let n2_path = BgpPath { next_hop: node_address(OTHER_NODE), ..n1_path.clone() };

    wait_paths_on_all(&routers, slice::from_ref(&n1_path))?;
    site.vipcast(OTHER_NODE, &spec(site, OTHER_NODE, Peering::Ibgp, |kind| format!("description={kind}")))?;
    let backup_path = BgpPath { best: false, ..n2_path.clone() };
    wait_paths_on_all(&routers, &[n1_path.clone(), backup_path])?;

    let sigterm_at = clock::now();
    n1.term()?;
    let demoted_path = BgpPath { local_pref: Some(0), best: false, ..with_graceful_shutdown(n1_path) };
    wait_paths_on_all(&routers, &[demoted_path, n2_path.clone()])?;
    let elapsed = clock::since(sigterm_at);
    timing!(elapsed < DRAIN_DELAY, "the routers were checked only after {elapsed:?}");

    wait_clean_exit(&n1)?;
    wait_paths_on_all(&routers, slice::from_ref(&n2_path))
}

/// With an election, a follower exits immediately. The leader keeps renewing while it drains. If it cannot renew, the
/// drain ends at the renew deadline.
pub(crate) fn with_lease(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let routers = [gobgpd.as_ref(), bird.as_ref()];
    let options = routers.map(|router| format!("{};{}", router.kind().address(), drain_option(LONG_DRAIN_DELAY)));

    let mut nodes = Vec::new();
    for number in [DRAINING_NODE, OTHER_NODE] {
        let spec = cluster.spec(number, &routers)?.flag("bgpPeerOptions", options.join(","));
        nodes.push(cluster.site.vipcast(number, &spec)?);
        cluster.wait_holder("n1", TIMEOUT)?;
    }

    let [holder, follower] = nodes.as_slice() else { bail!("two nodes are needed") };
    let route = external(node_address(DRAINING_NODE), Some(fence(cluster)?.med));
    for router in routers {
        wait_paths(router, PREFIX, slice::from_ref(&route))?;
        router.wait_established(node_address(OTHER_NODE), TIMEOUT)?;
    }

    expect_exit_without_drain(follower)?;

    // The leader marks its route and keeps it.
    let sigterm_at = clock::now();
    holder.term()?;
    for router in routers {
        wait_paths(router, PREFIX, &[with_graceful_shutdown(route.clone())])?;
    }

    // It goes on renewing the lease.
    let watches = routers.map(|router| SessionWatch::new(holder, router.kind().address()));
    wait::holds("the draining leader to keep its lease and route", OBSERVATION, || {
        ensure!(cluster.lease()?.context("no Lease")?.holder() == "n1", "another node holds the lease");
        ensure!(bird.paths(PREFIX)?.len() == 1, "the route was withdrawn");
        Ok(())
    })?;
    for watch in &watches {
        watch.expect_unchanged()?;
    }

    expect_drain_cut_short(cluster, &routers, sigterm_at)?;
    wait_clean_exit(holder)
}

/// Partitions the draining leader from the API. The renew deadline must end the drain that began at `sigterm_at`.
fn expect_drain_cut_short(cluster: &Cluster, routers: &[&Router], sigterm_at: Duration) -> Result<()> {
    let node = cluster.site.node(DRAINING_NODE)?.clone();
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let cut_at = clock::now();
    for router in routers {
        router.wait_gone(PREFIX, None, TIMEOUT)?;
    }
    print_timing("API partition to withdrawal by a draining leader", clock::since(cut_at));
    ensure!(clock::since(sigterm_at) < LONG_DRAIN_DELAY, "the drain ended by itself");
    Ok(())
}

/// A follower advertises nothing, so it has nothing to drain on SIGTERM.
fn expect_exit_without_drain(follower: &Process) -> Result<()> {
    let sigterm_at = clock::now();
    follower.term()?;
    wait_clean_exit(follower)?;
    let elapsed = clock::since(sigterm_at);
    print_timing("SIGTERM to follower exit", elapsed);
    ensure!(elapsed < LONG_DRAIN_DELAY / 2, "the follower drained although it advertised nothing");
    Ok(())
}
