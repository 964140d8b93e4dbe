//! A finding reaches every output, and ordinary states cause none.

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::{Net, VIP, node_address};
use crate::parts::api::NODES;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::Service;
use crate::support::monitoring::{expect_event, expect_metrics};
use crate::support::preflight::{Verdict, inspect};
use crate::support::services;
use crate::wait::{self, TIMEOUT};
use crate::{lan, paths};

pub(crate) fn findings(cluster: &mut Cluster) -> Result<()> {
    cluster.api(1)?.grant_events()?;
    wrong_interface(cluster)?;
    let result = false_alarms(cluster);

    // A reset of the cluster would keep these objects for later scenarios.
    let api = cluster.api(1)?;
    api.delete("/api/v1/namespaces/closing/services/web")?;
    let finalized = json!({"metadata": {"name": "closing"}, "spec": {"finalizers": []}});
    api.request("PUT", "/api/v1/namespaces/closing/finalize", Some(&finalized))?;
    result
}

/// One VIP is in the subnet of another interface, and one is in no subnet.
fn wrong_interface(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    let vip = lan::vip();
    let device = Net::Management.device();
    let spec = cluster.lan_spec(1, device)?.flag("address", format!("{vip},{VIP}"));
    let cause = format!("is in the subnet of {}, but is announced on {device}", Net::Data.device());

    let checks = inspect(&node, &spec)?.checks;
    let check = checks.get(&format!("VIP {vip}")).context("the VIP was not checked")?;
    ensure!(check.verdict == Verdict::Wrong && check.text.starts_with(&cause), "check reported {check:?}");

    let vipcast = cluster.site.vipcast(1, &spec)?;
    vipcast.wait_log(&event("finding").level("WARN").field("code", "wrong_interface").mentions(&cause), TIMEOUT)?;
    expect_event(cluster, "n1", &format!("Warning NodeProblem: address {vip}: {cause}"))?;
    let series = [
        r#"vipcast_findings{code="wrong_interface",severity="error"} 1"#,
        r#"vipcast_findings{code="vip_outside_subnet",severity="warning"} 1"#,
    ];
    expect_metrics(&node, &series)?;
    let overview = cluster_status(&node)?;
    ensure!(overview.contains(&format!("ERROR   address {vip}: {cause}")), "the cluster status is\n{overview}");

    node.ip(&format!("address add 10.88.0.1/24 dev {device}"))?;
    vipcast.wait_log(&event("finding_resolved").field("code", "vip_outside_subnet"), TIMEOUT)?;
    vipcast.terminate(TIMEOUT).map(drop)
}

/// n3 runs no vipcast, and an Event is due in a namespace that is being deleted.
fn false_alarms(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    for number in [2, 3] {
        let status = json!({"addresses": [{"type": "InternalIP", "address": node_address(number)}]});
        api.create(NODES, &json!({"metadata": {"name": format!("n{number}")}, "status": status}))?;
    }
    // Without a controller manager, the namespace stays in the phase Terminating.
    api.create("/api/v1/namespaces", &json!({"metadata": {"name": "closing"}}))?;
    let metadata = json!({"name": "web", "annotations": {"kube-vip.io/loadbalancerIPs": "127.0.0.1"}});
    let service = json!({"metadata": metadata, "spec": {"type": "LoadBalancer", "ports": [{"port": 80}]}});
    api.create("/api/v1/namespaces/closing/services", &service)?;
    api.delete("/api/v1/namespaces/closing")?;

    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let vipcast = cluster.site.vipcast(2, &services::spec(cluster, 2, &[&bird])?)?;
    expect_event(cluster, "n2", "Normal Fit")?;
    wait::until("the API to reject the Event", TIMEOUT, || {
        let series = ["apiserver_request_total{", r#"code="403""#, r#"resource="events""#];
        ensure!(cluster.api(2)?.metric::<u64>(&series)? > 0, "it has rejected none");
        Ok(())
    })?;
    // Events are written in order, so this one follows the rejected one.
    let later = Service::at(&api, "later", "127.0.0.1")?;
    wait::until("an Event on the later Service", TIMEOUT, || later.events()?.pop().context("it has none"))?;
    ensure!(!vipcast.output().contains("not permitted"), "the log is\n{}", vipcast.output());

    let overview = cluster_status(cluster.site.node(2)?)?;
    ensure!(overview.contains("1 of 1 processes reachable"), "the cluster status is\n{overview}");
    Ok(())
}

fn cluster_status(node: &Host) -> Result<String> {
    node.exec(paths::vipcast()?, &["status", "--cluster", "--node", "127.0.0.1"])
}
