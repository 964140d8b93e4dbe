//! A worker with an API proxy on loopback, as RKE2 and kubespray set it up.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{VIP, management_address, node_address};
use crate::parts::apiserver::PORT;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::EVENTS;
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::control::Control;
use crate::support::preflight::{Verdict, inspect};
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// The node whose API server is replaced by the proxy, and the node to whose server the proxy forwards.
const WORKER: u8 = 1;
const CONTROL_PLANE_NODE: u8 = 2;
/// How long the worker is watched with a free lease.
const OBSERVATION: Duration = Duration::from_secs(2);

/// The worker is the only node that runs vipcast. It leads only if it can serve the API at the VIP.
pub(super) fn worker_proxy(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let api = cluster.api(CONTROL_PLANE_NODE)?;
    api.grant_events()?;
    cluster.server(WORKER)?.kill();
    let _proxy = start_proxy(cluster)?;
    let node = cluster.site.node(WORKER)?.clone();
    let spec = cluster
        .spec(WORKER, &[&bird])?
        .switch("services")
        .flag("k8sConfigPath", cluster.kubeconfig(CONTROL_PLANE_NODE)?.display());

    // The proxy answers on loopback but would not at the VIP, so the node must not lead.
    let started = clock::now();
    let worker = cluster.site.vipcast(WORKER, &spec)?;
    worker.wait_log(&event("unhealthy").field_has("reason", format!("not at {VIP}:{PORT}")), TIMEOUT)?;
    Control::of(&node).wait(started, "/fitness/state", &json!("services-only"))?;
    wait::holds("the worker to leave the lease free", OBSERVATION, || {
        let lease = cluster.lease()?;
        ensure!(lease.is_none(), "the Lease is {lease:?}");
        Ok(())
    })?;
    let events = api.events(EVENTS, "Node", "n1")?;
    ensure!(!events.iter().any(|event| event.starts_with("Warning Unfit")), "the worker has the Events {events:#?}");
    worker.terminate(TIMEOUT)?;

    // `vipcast check` warns about the proxy too.
    let findings = inspect(&node, &spec)?.checks;
    let finding = findings.get("health check").context("no health check")?;
    ensure!(finding.verdict == Verdict::Warning && finding.text.contains("loopback"), "check reported {finding:?}");

    // With vipcast's load balancer, clients reach the API through the same node.
    cluster.site.vipcast(WORKER, &spec.switch("enableLoadBalancer"))?;
    bird.wait_best(PREFIX, node_address(WORKER), TIMEOUT)?;
    wait::until("the API to answer at the VIP", TIMEOUT, || cluster.https(IpAddr::V4(VIP))).map(drop)
}

/// Starts a TCP proxy on the worker's loopback, in front of the control-plane node's API server.
fn start_proxy(cluster: &Cluster) -> Result<Process> {
    let node = cluster.site.node(WORKER)?;
    let proxy = node.spawn("api-proxy", &paths::debian("/usr/bin/python3", "python3")?, |command| {
        command.args([
            "-c",
            include_str!("proxy.py"),
            &management_address(CONTROL_PLANE_NODE).to_string(),
            &PORT.to_string(),
        ]);
    })?;
    let url = format!("https://127.0.0.1:{PORT}/readyz");
    wait::until("the proxy to forward", TIMEOUT, || node.exec("curl", &["-fsSk", "-m", "2", &url]))?;
    Ok(proxy)
}
