//! A static pod that starts before its node has a kubeconfig and an API server.

use std::fs;
use std::net::IpAddr;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};

use super::{
    API_START, FIRST_NODE, Kubeadm, LOCAL_ENDPOINT, SECOND_NODE, THIRD_NODE, expect_not_announced,
    keep_first_server_only,
};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::{Pattern, event};
use crate::expect::print_timing;
use crate::lab::node_address;
use crate::parts::api::LEASE;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The node that is added to a running cluster.
const JOINING_NODE: u8 = THIRD_NODE;
const JOINING_NODE_NAME: &str = "n3";
/// The log must not fill up while vipcast waits for something that it cannot influence.
const MAX_LOG_LINES: usize = 12;

/// The error that vipcast logs while `reason` keeps it from using the API.
fn api_unavailable(reason: &str) -> Pattern {
    event("api_unavailable").level("ERROR").field_has("reason", reason)
}

/// Counts the log lines that contain `level`.
fn count_lines(vipcast: &Process, level: &str) -> usize {
    vipcast.log().since_last_start().lines().filter(|line| line.contains(level)).count()
}

/// vipcast starts without a kubeconfig or API server. It reports each obstacle, and advertises once the last one is
/// gone.
pub(crate) fn starts_before_api(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let kubeadm = Kubeadm::on(cluster, FIRST_NODE)?;
    keep_first_server_only(cluster)?.kill();
    let vipcast = cluster.site.vipcast(FIRST_NODE, &kubeadm.spec(cluster, FIRST_NODE, &bird)?)?;
    bird.wait_established(node_address(FIRST_NODE), TIMEOUT)?;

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
    expect_not_announced(cluster, &bird, FIRST_NODE)?;

    // The API server starts.
    let server = cluster.server(FIRST_NODE)?;
    server.restart()?;
    let ready_watch = server.watch_ready()?;
    server.wait_ready(API_START)?;
    bird.wait_best(PREFIX, node_address(FIRST_NODE), TIMEOUT)?;
    let routed_at = clock::now();
    let ready_at =
        wait::until("the API server to be ready", TIMEOUT, || ready_watch.ready_at().context("it is not ready"))?;
    print_timing("first /readyz 200 to the route", routed_at.saturating_sub(ready_at));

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
    cluster.site.vipcast(FIRST_NODE, &kubeadm.spec(cluster, FIRST_NODE, &bird)?)?;
    bird.wait_best(PREFIX, node_address(FIRST_NODE), TIMEOUT).map(drop)
}

/// The joining node has the same manifest as the other two, but no kubeconfig or API server yet.
pub(crate) fn join(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let kubeadm = Kubeadm::on(cluster, JOINING_NODE)?;
    cluster.server(JOINING_NODE)?.kill();

    let mut other_vipcasts: Vec<Rc<Process>> = Vec::new();
    for number in [FIRST_NODE, SECOND_NODE] {
        let spec = cluster.spec(number, &[&bird])?;
        other_vipcasts.push(cluster.site.vipcast(number, &spec)?);
        bird.wait_established(node_address(number), TIMEOUT)?;
    }
    let leader = cluster.wait_leader(TIMEOUT)?;

    let joining_vipcast = cluster.site.vipcast(JOINING_NODE, &kubeadm.spec(cluster, JOINING_NODE, &bird)?)?;
    bird.wait_established(node_address(JOINING_NODE), TIMEOUT)?;
    joining_vipcast.wait_log(&api_unavailable("there is no kubeconfig"), TIMEOUT)?;

    // It has a session, but only the leader advertises.
    let next_hops: Vec<IpAddr> = bird.paths(PREFIX)?.iter().map(|path| path.next_hop).collect();
    ensure!(next_hops == [node_address(leader)], "BIRD has paths through {next_hops:?}");

    // The node joins, which does not move the VIP.
    kubeadm.write(cluster, "admin.conf", &kubeadm.super_admin)?;
    cluster.server(JOINING_NODE)?.restart()?;
    cluster.server(JOINING_NODE)?.wait_ready(API_START)?;
    wait_healthy(cluster, JOINING_NODE)?;
    ensure!(cluster.wait_leader(TIMEOUT)? == leader, "the VIP moved when a node joined");

    // It takes over when the other nodes shut down.
    for vipcast in &other_vipcasts {
        vipcast.term()?;
    }
    cluster.wait_holder(JOINING_NODE_NAME, TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(JOINING_NODE), TIMEOUT)?;
    joining_vipcast.alive()
}

/// Waits until a node reports in its own Lease that it is healthy.
fn wait_healthy(cluster: &Cluster, number: u8) -> Result<()> {
    let path = format!("{LEASE}.n{number}");
    wait::until(&format!("n{number} to be a healthy candidate"), TIMEOUT, || {
        let lease = cluster.api(FIRST_NODE)?.lease_at(&path)?.context("nothing was reported")?;
        let health = lease.annotation("vipcast.io/fitness").unwrap_or_default();
        // "fit" is the stored value for a healthy node.
        ensure!(health == "fit", "the reported health is {health:?}");
        Ok(())
    })
}
