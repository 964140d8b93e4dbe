//! A static pod that starts before its node has a kubeconfig and an API server.

use std::fs;
use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};

use super::{API_START, Kubeadm, LOCAL_ENDPOINT, expect_not_announced, keep_first_server_only};
use crate::cluster::Cluster;
use crate::events::{Pattern, event};
use crate::lab::node_address;
use crate::parts::api::LEASE;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::print_timing;
use crate::site::PREFIX;
use crate::{clock, wait};

/// The error that vipcast logs while `reason` keeps it from using the API.
fn api_unavailable(reason: &str) -> Pattern {
    event("api_unavailable").level("ERROR").field_has("reason", reason)
}

/// Counts the log lines that contain `level`.
fn count_lines(vipcast: &Process, level: &str) -> usize {
    vipcast.log().since_last_start().lines().filter(|line| line.contains(level)).count()
}

/// The log must not fill up while vipcast waits for something that it cannot influence.
const MAX_LOG_LINES: usize = 12;

/// vipcast starts without a kubeconfig or API server. It reports each obstacle, and advertises once the last one is
/// gone.
pub(super) fn starts_before_api(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let kubeadm = Kubeadm::on(cluster, 1)?;
    keep_first_server_only(cluster)?.kill();
    let vipcast = cluster.site.vipcast(1, &kubeadm.spec(cluster, 1, &bird)?)?;
    bird.wait_established(node_address(1), TIMEOUT)?;

    // The kubeconfig is missing, then a directory, then empty, and finally valid.
    let path = kubeadm.admin_conf();
    vipcast.wait_log(&api_unavailable("there is no kubeconfig"), TIMEOUT)?;
    fs::create_dir(&path)?;
    vipcast.wait_log(&api_unavailable("it is a directory"), TIMEOUT)?;
    fs::remove_dir(&path)?;
    fs::write(&path, "")?;
    vipcast.wait_log(&api_unavailable("it is empty"), TIMEOUT)?;
    kubeadm.write(cluster, "admin.conf", &kubeadm.super_admin)?;
    vipcast.wait_log(&event("api_endpoints").field_has("endpoints", LOCAL_ENDPOINT), TIMEOUT)?;
    vipcast.wait_log(&event("api_call_failed").field_has("endpoint", LOCAL_ENDPOINT), TIMEOUT)?;
    expect_not_announced(cluster, &bird, 1)?;

    // The API server starts.
    let server = cluster.server(1)?;
    server.restart()?;
    let ready_watch = server.watch_ready()?;
    server.wait_ready(API_START)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    let routed = clock::now();
    let ready =
        wait::until("the API server to be ready", TIMEOUT, || ready_watch.ready_at().context("it is not ready"))?;
    print_timing("first /readyz 200 to the route", routed.saturating_sub(ready));

    // The wait has not flooded the log.
    vipcast.alive()?;
    let warnings = count_lines(&vipcast, " WARN ");
    let errors = count_lines(&vipcast, "ERROR");
    ensure!(
        warnings <= MAX_LOG_LINES && errors <= MAX_LOG_LINES,
        "{warnings} warnings and {errors} errors: {}",
        vipcast.output()
    );

    // On a single-node control plane, the route returns after a restart.
    vipcast.terminate(TIMEOUT)?;
    bird.wait_gone(PREFIX, None, TIMEOUT)?;
    cluster.site.vipcast(1, &kubeadm.spec(cluster, 1, &bird)?)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT).map(drop)
}

/// n3 has the same manifest as n1 and n2, but no kubeconfig or API server yet.
pub(super) fn join(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let kubeadm = Kubeadm::on(cluster, 3)?;
    cluster.server(3)?.kill();

    let mut existing: Vec<Rc<Process>> = Vec::new();
    for number in [1, 2] {
        let spec = cluster.spec(number, &[&bird])?;
        existing.push(cluster.site.vipcast(number, &spec)?);
        bird.wait_established(node_address(number), TIMEOUT)?;
    }
    let leader = cluster.wait_leader(TIMEOUT)?;

    let joining = cluster.site.vipcast(3, &kubeadm.spec(cluster, 3, &bird)?)?;
    bird.wait_established(node_address(3), TIMEOUT)?;
    joining.wait_log(&api_unavailable("there is no kubeconfig"), TIMEOUT)?;
    let before: Vec<IpAddr> = bird.paths(PREFIX)?.iter().map(|path| path.next_hop).collect();
    ensure!(before == [node_address(leader)], "BIRD has paths through {before:?}");

    // n3 joins, which does not move the VIP.
    kubeadm.write(cluster, "admin.conf", &kubeadm.super_admin)?;
    cluster.server(3)?.restart()?;
    cluster.server(3)?.wait_ready(API_START)?;
    wait_healthy(cluster, 3)?;
    ensure!(cluster.wait_leader(TIMEOUT)? == leader, "the VIP moved when a node joined");

    // It takes over when the other nodes shut down.
    for vipcast in &existing {
        vipcast.term()?;
    }
    cluster.wait_holder("n3", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(3), TIMEOUT)?;
    joining.alive()
}

/// Waits until a node reports in its own Lease that it is healthy.
fn wait_healthy(cluster: &Cluster, number: u8) -> Result<()> {
    let path = format!("{LEASE}.n{number}");
    wait::until(&format!("n{number} to be a healthy candidate"), TIMEOUT, || {
        let lease = cluster.api(1)?.lease_at(&path)?.context("nothing was reported")?;
        let health = lease.annotation("vipcast.io/fitness").unwrap_or_default();
        ensure!(health == "fit", "the reported health is {health:?}");
        Ok(())
    })
}
