//! A second candidate with the same identity as the node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::Path;

use anyhow::{Result, ensure};
use serde_json::Value;

use super::contest::STARTED_LEADING;
use super::{NODE, NODE_NAME};
use crate::cluster::Cluster;
use crate::events::event;
use crate::json::Lookup as _;
use crate::lab::{VIP, node_address};
use crate::parts::client_go::{Candidate, CandidateConfig, Timing, Version};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The annotation of the Lease that tells two processes with the same node name apart.
const INSTANCE_ANNOTATION: &str = "vipcast.io/instance";

/// One of the two processes on the node, and the router that it peers with.
#[derive(Clone, Copy)]
struct Instance<'a> {
    vipcast: &'a Process,
    router: &'a Router,
}

impl Instance<'_> {
    fn has_stepped_down(self) -> bool {
        !self.vipcast.logged(&event("duplicate_identity")).is_empty()
    }
}

/// A second vipcast with the same node name and VIP runs on the same node, but peers with another router. The process
/// that first sees the other's write steps down and never touches the address.
pub(crate) fn second_vipcast(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let first_spec = cluster.spec(NODE, &[&gobgpd])?.flag("logFormat", "json");
    let first = cluster.site.vipcast(NODE, &first_spec)?;
    gobgpd.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    let monitor = watch_addresses(cluster)?;

    let second_spec = cluster.spec(NODE, &[&bird])?.flag("logFormat", "json");
    let second = second_spec.start_as("twin", cluster.site.node(NODE)?)?;

    // Either process may step down.
    let first = Instance { vipcast: &first, router: &gobgpd };
    let second = Instance { vipcast: &second, router: &bird };
    let (loser, winner) = wait::until("one process to step down", TIMEOUT, || {
        if second.has_stepped_down() {
            return Ok((second, first));
        }
        ensure!(first.has_stepped_down(), "no duplicate_identity event");
        Ok((first, second))
    })?;

    bird.wait_established(node_address(NODE), TIMEOUT)?;
    winner.router.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    loser.router.wait_gone(PREFIX, None, TIMEOUT)?;

    // The loser's error names the winner's instance, and the loser keeps its session.
    let lease = cluster.wait_holder(NODE_NAME, TIMEOUT)?;
    let instance = lease.annotation(INSTANCE_ANNOTATION).unwrap_or_default().to_owned();
    let line = wait_duplicate_identity_line(loser.vipcast)?;
    ensure!(line.text_at("/level") == "ERROR" && line.text_at("/instance") == instance, "{line} but {:#}", lease.0);
    loser.vipcast.alive()?;
    ensure!(loser.router.session(node_address(NODE))?.established, "the loser's session is down");

    // When the loser exits, the winner's lease, route and address are not affected.
    loser.vipcast.terminate(TIMEOUT)?;
    let lease = cluster.wait_holder(NODE_NAME, TIMEOUT)?;
    ensure!(lease.annotation(INSTANCE_ANNOTATION) == Some(&instance), "the Lease changed hands: {:#}", lease.0);
    winner.router.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    expect_address_untouched(cluster, &monitor)?;
    winner.vipcast.alive()
}

/// A client-go candidate, such as kube-vip, holds the lease under the node's name. vipcast reports this, withdraws the
/// route and keeps the address. It leads again when the other candidate has died.
pub(crate) fn same_identity(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let spec = cluster.spec(NODE, &[&gobgpd])?.flag("logFormat", "json");
    let vipcast = cluster.site.vipcast(NODE, &spec)?;
    gobgpd.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    let monitor = watch_addresses(cluster)?;

    let config = CandidateConfig {
        lease: "plndr-cp-lock",
        identity: NODE_NAME,
        version: Version::Current,
        timing: Timing::FAST,
    };
    let duplicate = Candidate::start(cluster.site.node(NODE)?, &cluster.kubeconfig(NODE)?, config)?;
    duplicate.wait_event(STARTED_LEADING, TIMEOUT)?;
    gobgpd.wait_gone(PREFIX, None, TIMEOUT)?;

    let line = wait_duplicate_identity_line(&vipcast)?;
    ensure!(line.text_at("/level") == "ERROR", "the log line is {line}");
    duplicate.process().alive()?;
    ensure!(gobgpd.session(node_address(NODE))?.established, "vipcast's session is down");

    duplicate.process().kill();
    gobgpd.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
    expect_address_untouched(cluster, &monitor)?;
    vipcast.alive()
}

fn wait_duplicate_identity_line(vipcast: &Process) -> Result<Value> {
    let line = vipcast.wait_log(&event("duplicate_identity"), TIMEOUT)?;
    Ok(serde_json::from_str(&line)?)
}

/// Starts recording every address change on the node.
fn watch_addresses(cluster: &Cluster) -> Result<Process> {
    const TEST_ADDRESS: &str = "192.0.2.1";
    let monitor = cluster.site.node(NODE)?.spawn("addresses", Path::new("/usr/sbin/ip"), |command| {
        command.args(["monitor", "address"]);
    })?;

    // Toggle a test address until the monitor reports it, which shows that the monitor is listening.
    let node = cluster.site.node(NODE)?;
    let add = format!("address add {TEST_ADDRESS}/32 dev lo");
    let delete = format!("address del {TEST_ADDRESS}/32 dev lo");
    node.ip(&add)?;
    wait::until("`ip monitor` to listen", TIMEOUT, || {
        node.ip(&delete)?;
        node.ip(&add)?;
        ensure!(monitor.output().contains(TEST_ADDRESS), "nothing was reported");
        Ok(())
    })?;
    node.ip(&delete)?;
    Ok(monitor)
}

/// Fails if the VIP is not bound on the node, or if `monitor` has seen it removed or marked by another process.
fn expect_address_untouched(cluster: &Cluster, monitor: &Process) -> Result<()> {
    monitor.alive()?;
    cluster.site.node(NODE)?.expect_bound("lo", IpAddr::V4(VIP))?;
    let output = monitor.output();
    // Each refresh of the lifetime is reported too, with the same line. Its metric is the mark of the process.
    let changes: BTreeSet<&str> = output.lines().filter(|line| line.contains(&VIP.to_string())).collect();
    let is_removed = changes.iter().any(|line| line.starts_with("Deleted"));
    ensure!(!is_removed && changes.len() <= 1, "the address was changed: {changes:?}");
    Ok(())
}
