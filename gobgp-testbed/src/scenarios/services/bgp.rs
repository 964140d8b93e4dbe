//! Services in BGP mode: which nodes advertise them, real traffic, and an outage of the API.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, VIP_ADDRESS, host_prefix, policy_local, register_node, start_multipath_router, timed};
use crate::lab::{VIP, management_address};
use crate::parts::api::Api;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, not_ready_on, ready_on, terminating_on};
use crate::parts::{apiserver, kubeproxy};
use crate::process::Process;
use crate::support::services::observe::{status_document, wait_nodes};
use crate::support::services::{OTHER_IP, WEB_IP, start_bgp_nodes, start_kube_proxy, stop_forwarding};
use crate::wait::{self, TIMEOUT};

/// How long a route must stay to show that it is not being withdrawn.
const OBSERVATION: Duration = Duration::from_millis(500);
/// How long all API servers are down.
const API_OUTAGE: Duration = Duration::from_secs(15);

/// With `externalTrafficPolicy: Local`, the routes follow the endpoints from node to node.
pub(super) fn local(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let _vipcasts = start_bgp_nodes(cluster, &[1, 2, 3], &[&gobgpd])?;
    let api = cluster.api(1)?;
    let annotation = [(ADDRESSES, WEB_IP)];
    let web = Service::create(&api, "web", &annotation, &policy_local())?;

    // The endpoint on n2 is neither ready nor serving at first.
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1"), not_ready_on("n2")])?;
    wait_nodes(&gobgpd, WEB_IP, &[1])?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1"), ready_on("n2")])?;
    wait_nodes(&gobgpd, WEB_IP, &[1, 2])?;

    // The endpoint on n1 is terminating, so it gets no new traffic.
    web.set_endpoints(MAIN_SLICE, &[terminating_on("n1"), ready_on("n2")])?;
    wait_nodes(&gobgpd, WEB_IP, &[2])?;

    // A terminating endpoint keeps serving if it is the last one.
    web.set_endpoints(MAIN_SLICE, &[terminating_on("n2")])?;
    wait::holds("the last endpoint to be reached", OBSERVATION, || {
        ensure!(gobgpd.paths(&host_prefix(WEB_IP))?.len() == 1, "expected exactly one route");
        Ok(())
    })?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    wait_nodes(&gobgpd, WEB_IP, &[3])?;

    // A node without an endpoint explains why it does not advertise.
    let status = status_document(cluster.site.node(1)?)?;
    let reason = "externalTrafficPolicy is Local and the endpoints are on n3";
    let expected = json!([{"name": "default/web", "addresses": [WEB_IP], "why_not": reason, "refused": []}]);
    ensure!(status.get("services") == Some(&expected), "the status is {status:#}");
    web.delete()
}

/// Real traffic reaches a backend through the router and kube-proxy, also while nodes stop.
///
/// The API servers are the backends, and the Service's address is the VIP that their certificates name.
pub(super) fn traffic(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let address = VIP.to_string();
    let api = cluster.api(1)?;
    let port_spec =
        json!({"ports": [{"name": "http", "protocol": "TCP", "port": apiserver::PORT, "targetPort": apiserver::PORT}]});
    let web = Service::create(&api, "web", &[(ADDRESSES, &address)], &port_spec)?;

    let proxies = start_proxies(cluster, &api)?;

    // Requests that reach n1 must be forwarded, because only n2 and n3 are backends.
    web.set_backends(MAIN_SLICE, apiserver::PORT, backend_address, &[ready_on("n2"), ready_on("n3")])?;
    let vipcasts = start_bgp_nodes(cluster, &[1, 2, 3], &[&bird])?;
    wait_nodes(&bird, &address, &[1, 2, 3])?;
    kubeproxy::wait_rules(&cluster.site.lab.nodes, VIP_ADDRESS)?;

    // kube-proxy picks a backend at random for each request.
    let mut responders = BTreeSet::new();
    wait::until("answers from n2 and n3", TIMEOUT * 2, || {
        responders.insert(cluster.https(VIP_ADDRESS)?);
        ensure!(responders == [2, 3].into(), "so far from {responders:?}");
        Ok(())
    })?;

    // A node withdraws before it exits. Open connections may be reset by the next node, but new ones must succeed.
    for (vipcast, number) in vipcasts.iter().zip(1..=2) {
        vipcast.term()?;
        let remaining_nodes: Vec<u8> = (number + 1..=3).collect();
        wait_nodes(&bird, &address, &remaining_nodes)?;
        cluster.https(VIP_ADDRESS).with_context(|| format!("after n{number} withdrew"))?;
        vipcast.wait_exit(TIMEOUT)?;
    }

    proxies.iter().try_for_each(Process::alive)?;
    stop_forwarding(cluster)?;

    web.delete()
}

/// The address of the endpoint with this index in [`traffic`]: the API server of n2, or that of n3.
fn backend_address(index: usize) -> String {
    let node = if index == 0 { 2 } else { 3 };
    management_address(node).to_string()
}

/// Registers each node and starts its kube-proxy.
fn start_proxies(cluster: &Cluster, api: &Api) -> Result<Vec<Process>> {
    let mut proxies = Vec::new();
    for number in 1..=3 {
        register_node(api, cluster.site.node(number)?.name(), management_address(number).into())?;
        proxies.push(start_kube_proxy(cluster, number)?);
    }
    // A node rightly withdraws while its kube-proxy is starting and another one is healthy.
    wait::until("kube-proxy", TIMEOUT, || cluster.site.lab.nodes.iter().try_for_each(kubeproxy::expect_healthy))?;
    Ok(proxies)
}

/// Routes outlive an outage of all API servers, and a node that restarts during it advertises again afterwards.
pub(super) fn api_outage(cluster: &mut Cluster) -> Result<()> {
    // gobgpd would distort the time of a restart, because it refuses a peer for 5 s after a lost session.
    let bird = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let api = cluster.api(1)?;
    let services = [Service::at(&api, "web-1", WEB_IP)?, Service::at(&api, "web-2", OTHER_IP)?];
    for service in &services {
        service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    }

    let vipcasts = start_bgp_nodes(cluster, &[1, 2], &[&bird])?;
    wait_all_routes(&bird)?;

    // Running nodes keep their routes without the API.
    cluster.kill_servers();

    wait::holds("all routes to stay", API_OUTAGE, || {
        for address in [WEB_IP, OTHER_IP] {
            let paths = bird.paths(&host_prefix(address))?;
            ensure!(paths.len() == 2, "the router has {paths:?} for {address}");
        }
        Ok(())
    })?;

    // n1 restarts during the outage, and learns of the Services once the API is back.
    vipcasts.first().context("no vipcast")?.kill();
    wait_nodes(&bird, WEB_IP, &[2])?;
    start_bgp_nodes(cluster, &[1], &[&bird])?;
    for server in &mut cluster.servers {
        server.restart()?;
    }

    for server in &cluster.servers {
        server.wait_ready(TIMEOUT * 4)?;
    }

    wait_all_routes(&bird)?;

    // With the API available, a restart restores the routes quickly.
    vipcasts.last().context("no vipcast")?.kill();
    wait_nodes(&bird, OTHER_IP, &[1])?;
    timed(
        "restart to both routes restored",
        || start_bgp_nodes(cluster, &[2], &[&bird]).map(drop),
        || wait_all_routes(&bird),
    )?;
    services.iter().try_for_each(Service::delete)
}

/// Waits until both nodes of [`api_outage`] advertise both of its Services.
fn wait_all_routes(router: &Router) -> Result<()> {
    [WEB_IP, OTHER_IP].iter().try_for_each(|address| wait_nodes(router, address, &[1, 2]))
}
