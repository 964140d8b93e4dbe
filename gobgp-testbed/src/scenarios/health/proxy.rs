//! A worker with an API proxy on loopback, as RKE2 and kubespray set it up.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{VIP, node_address};
use crate::parts::apiserver::PORT;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::control::Control;
use crate::scenarios::expect::management_address;
use crate::scenarios::preflight::{Verdict, inspect};
use crate::site::PREFIX;
use crate::{clock, paths, wait};

/// n1 is the worker, and starts first.
pub(in crate::scenarios) fn worker_proxy(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    cluster.server(1)?.kill();
    let _proxy = start_proxy(cluster)?;
    let node = cluster.site.node(1)?.clone();
    let spec = cluster.spec(1, &[&bird])?.switch("services").flag("k8sConfigPath", cluster.kubeconfig(2)?.display());

    // The proxy answers on loopback but would not at the VIP, so the node must not lead.
    let started = clock::now();
    let worker = cluster.site.vipcast(1, &spec)?;
    worker.wait_log(&event("unhealthy").field_has("reason", format!("not at {VIP}:{PORT}")), TIMEOUT)?;
    Control::of(&node).wait(started, "/fitness/state", &json!("services-only"))?;
    wait::holds("the worker to leave the lease free", Duration::from_secs(2), || {
        let lease = cluster.lease()?;
        ensure!(lease.is_none(), "the Lease is {lease:?}");
        Ok(())
    })?;
    worker.terminate(TIMEOUT)?;

    // `check` warns about the same.
    let findings = inspect(&node, &spec)?.checks;
    let finding = findings.get("health check").context("no health check")?;
    ensure!(finding.verdict == Verdict::Warning && finding.text.contains("loopback"), "check reported {finding:?}");

    // With vipcast's load balancer, clients reach the API through the same node.
    cluster.site.vipcast(1, &spec.switch("enableLoadBalancer"))?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    wait::until("the API to answer at the VIP", TIMEOUT, || cluster.https(IpAddr::V4(VIP))).map(drop)
}

/// Starts a TCP proxy on n1's loopback, in front of n2's API server.
fn start_proxy(cluster: &Cluster) -> Result<Process> {
    let node = cluster.site.node(1)?;
    let proxy = node.spawn("api-proxy", &paths::debian("/usr/bin/python3", "python3")?, |command| {
        command.args(["-c", include_str!("proxy.py"), &management_address(2).to_string(), &PORT.to_string()]);
    })?;
    let url = format!("https://127.0.0.1:{PORT}/readyz");
    wait::until("the proxy to forward", TIMEOUT, || node.exec("curl", &["-fsSk", "-m", "2", &url]))?;
    Ok(proxy)
}
