//! Services that every node advertises by BGP.

use std::collections::BTreeSet;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::observe::{status_document, wait_nodes};
use super::{OTHER_IP, SPARE_IP, WEB_IP, host_prefix, spec, start_bgp_nodes, stop_forwarding};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{NODE_AS, VIP};
use crate::parts::api::Api;
use crate::parts::prometheus::wait_alert;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, not_ready_on, ready_on, terminating_on};
use crate::parts::{apiserver, kubeproxy};
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{
    MAIN_SLICE, SessionWatch, VIP_ADDRESS, dual_stack, management_address, policy_local, register_node, timed,
};
use crate::scenarios::monitoring::expect_metrics;
use crate::wait;

/// The address of a Service that never has an endpoint.
const IDLE_IP: &str = "10.90.0.4";

/// Edits the Service `web` in every way, and follows its routes.
///
/// The route of the Service `other` and the sessions must be unaffected throughout. `idle` never has an endpoint, and
/// `pending` never has an address.
pub(super) fn advertise(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = cluster
        .site
        .router(RouterKind::Bird, RouterConfig { multipath: true, ..RouterConfig::new(RouterKind::Bird) })?;
    let frr =
        cluster.site.router(RouterKind::Frr, RouterConfig { multipath: true, ..RouterConfig::new(RouterKind::Frr) })?;
    let routers = [gobgpd.as_ref(), bird.as_ref(), frr.as_ref()];
    let api = cluster.api(2)?;
    api.grant_events()?;
    let other = Service::at(&api, "other", OTHER_IP)?;
    other.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;

    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let spec = spec(cluster, number, &routers)?.switch("perServiceElectionOnDemand");
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }
    for router in &routers {
        wait_nodes(router, OTHER_IP, &[1, 2, 3])?;
    }

    let n1 = vipcasts.first().context("no vipcast")?;
    let watches: Vec<SessionWatch<'_>> =
        routers.iter().map(|router| SessionWatch::new(n1, router.kind().address())).collect();
    let idle = Service::at(&api, "idle", IDLE_IP)?;
    let pending = Service::create(&api, "pending", &[], &json!({}))?;

    let web = Service::at(&api, "web", WEB_IP)?;
    expect_route_after_first_endpoint(&web, &routers)?;
    expect_all_slices_counted(cluster, &web, &gobgpd)?;
    change_address(&web, &gobgpd)?;
    share_address(&api, &web, &gobgpd)?;
    expect_routes_follow_families(&api, &gobgpd)?;
    restrict_advertisement(&web, &routers)?;
    expect_metrics(cluster.site.node(3)?, &WEB_METRICS)?;

    // A node whose local API server is down learns of the deletion through another one.
    cluster.server(1)?.kill();
    timed("the Service is deleted; its route is gone", || web.delete(), || wait_nodes(&bird, WEB_IP, &[]))?;

    // The other Services noticed none of this.
    wait_nodes(&gobgpd, OTHER_IP, &[1, 2, 3])?;
    watches.iter().try_for_each(SessionWatch::expect_unchanged)?;
    n1.never_logged(&event("route_withdrawn").field("prefix", host_prefix(OTHER_IP)))?;
    idle.wait_event("Warning NotServed: no ready IPv4 endpoints", TIMEOUT)?;
    let remedy = format!("set the annotation {ADDRESSES}, or configure a pool with --servicesPool (svc_pool)");
    pending.wait_event(&format!("Warning NoAddress: no address assigned; {remedy}"), TIMEOUT)?;

    let added = r#"kube_vip_manager_all_services_events{type="ADDED"} 5"#;
    let deleted = r#"kube_vip_manager_all_services_events{type="DELETED"} 3"#;
    expect_metrics(cluster.site.node(3)?, &[added, deleted])?;
    [other, idle, pending].iter().try_for_each(Service::delete)
}

/// Metrics of the Service `web` after one invalid annotation, with its own election.
const WEB_METRICS: [&str; 3] = [
    r#"kube_vip_service_election_attempts_total{name="web",namespace="default"} 1"#,
    r#"kube_vip_service_election_loops{name="web",namespace="default"} 1"#,
    r#"kube_vip_service_reconcile_errors_total{name="web",namespace="default",reason="invalid_config"} 1"#,
];

/// The route appears only with the first ready endpoint.
fn expect_route_after_first_endpoint(web: &Service, routers: &[&Router; 3]) -> Result<()> {
    let [gobgpd, ..] = routers;
    wait::holds("a Service without endpoints to have no route", Duration::from_millis(500), || {
        ensure!(gobgpd.paths(&host_prefix(WEB_IP))?.is_empty(), "the router has a route");
        Ok(())
    })?;

    timed(
        "ready endpoint to route in all routers",
        || web.set_endpoints(MAIN_SLICE, &[ready_on("n1")]),
        || routers.iter().try_for_each(|router| wait_nodes(router, WEB_IP, &[1, 2, 3])),
    )?;
    web.wait_status(&[WEB_IP], TIMEOUT)?;
    web.wait_event(&format!("Normal Served: {WEB_IP} announced by all nodes"), TIMEOUT)
}

/// Each EndpointSlice counts on its own, also after the first is recreated.
fn expect_all_slices_counted(cluster: &Cluster, web: &Service, router: &Router) -> Result<()> {
    const SECOND_SLICE: &str = "b";

    web.set_endpoints(SECOND_SLICE, &[ready_on("n2")])?;
    web.delete_endpoints(MAIN_SLICE)?;
    web.set_endpoints(MAIN_SLICE, &[])?;
    wait_nodes(router, WEB_IP, &[1, 2, 3])?;

    web.delete_endpoints(SECOND_SLICE)?;
    wait_nodes(router, WEB_IP, &[])?;
    wait_alert(&cluster.site.lab.nodes, "VipcastVirtualIPDown", "address", &[WEB_IP, IDLE_IP], TIMEOUT)?;

    web.set_endpoints(SECOND_SLICE, &[ready_on("n2")])?;
    wait_nodes(router, WEB_IP, &[1, 2, 3])
}

/// Changes the Service's address, removes it, and changes the Service's type.
fn change_address(web: &Service, router: &Router) -> Result<()> {
    web.set_address(Some(SPARE_IP))?;
    wait_nodes(router, SPARE_IP, &[1, 2, 3])?;
    wait_nodes(router, WEB_IP, &[])?;
    web.wait_status(&[SPARE_IP], TIMEOUT)?;

    web.set_address(None)?;
    wait_nodes(router, SPARE_IP, &[])?;
    web.wait_status(&[], TIMEOUT)?;
    web.set_address(Some(WEB_IP))?;
    wait_nodes(router, WEB_IP, &[1, 2, 3])?;
    expect_ignored(web, router)?;

    web.patch(&json!({"spec": {"type": "ClusterIP", "allocateLoadBalancerNodePorts": null}}))?;
    wait_nodes(router, WEB_IP, &[])?;
    web.patch(&json!({"spec": {"type": "LoadBalancer"}}))?;
    wait_nodes(router, WEB_IP, &[1, 2, 3])
}

/// The IPv6 route follows the IPv6 endpoints, and the IPv4 route is unaffected.
fn expect_routes_follow_families(api: &Api, router: &Router) -> Result<()> {
    let ipv4 = "10.90.0.5";
    let ipv6 = "fd90::5";
    let dual_stack_service = Service::create(api, "both", &[(ADDRESSES, &format!("{ipv4},{ipv6}"))], &dual_stack())?;
    dual_stack_service.set_endpoints("four", &[ready_on("n1")])?;
    wait_nodes(router, ipv4, &[1, 2, 3])?;
    wait::holds("no IPv6 route without an IPv6 endpoint", Duration::from_millis(300), || {
        ensure!(router.paths(&host_prefix(ipv6))?.is_empty(), "the router has a route");
        Ok(())
    })?;
    dual_stack_service.set_endpoints6("six", &[ready_on("n2")])?;
    wait_nodes(router, ipv6, &[1, 2, 3])?;
    dual_stack_service.delete_endpoints("six")?;
    wait_nodes(router, ipv6, &[])?;
    wait_nodes(router, ipv4, &[1, 2, 3])?;
    dual_stack_service.delete()
}

/// While a Service is annotated as ignored, it has no route and an empty status.
fn expect_ignored(web: &Service, router: &Router) -> Result<()> {
    let ignore = |value: Value| web.patch(&json!({"metadata": {"annotations": {"kube-vip.io/ignore": value}}}));
    web.wait_status(&[WEB_IP], TIMEOUT)?;
    ignore(json!("true"))?;
    wait_nodes(router, WEB_IP, &[])?;
    web.wait_status(&[], TIMEOUT)?;
    ignore(Value::Null)?;
    wait_nodes(router, WEB_IP, &[1, 2, 3])
}

/// Two Services share an address on different ports. The route stays until both release it.
fn share_address(api: &Api, web: &Service, router: &Router) -> Result<()> {
    let ports = json!({"ports": [{"name": "https", "protocol": "TCP", "port": 443}]});
    let sharing_service = Service::create(api, "beside", &[(ADDRESSES, WEB_IP)], &ports)?;
    sharing_service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    sharing_service.wait_status(&[WEB_IP], TIMEOUT)?;
    web.set_address(None)?;
    web.wait_status(&[], TIMEOUT)?;
    wait_nodes(router, WEB_IP, &[1, 2, 3])?;
    sharing_service.delete()?;
    wait_nodes(router, WEB_IP, &[])?;
    web.set_address(Some(WEB_IP))?;
    wait_nodes(router, WEB_IP, &[1, 2, 3])
}

/// Annotations set the route's attributes, then limit it to two routers, then to one node.
fn restrict_advertisement(web: &Service, routers: &[&Router; 3]) -> Result<()> {
    let [gobgpd, bird, frr] = routers;
    let set_options = |text: &str| web.patch(&json!({"metadata": {"annotations": {"vipcast.io/options": text}}}));
    set_options("community=65000:80;med=10;prepend=1")?;
    wait::until("BIRD to have the requested attributes", TIMEOUT, || {
        let path = bird.best(&host_prefix(WEB_IP))?.context("there is no path")?;
        let attributes = (path.med, path.as_path, path.communities);
        let expected = (Some(10), vec![NODE_AS, NODE_AS], ["65000:80".to_owned()].into());
        ensure!(attributes == expected, "the attributes are {attributes:?}");
        Ok(())
    })?;

    set_options(&format!("peers={} {}", RouterKind::Bird.address(), RouterKind::Frr.address()))?;
    wait_nodes(gobgpd, WEB_IP, &[])?;

    // An invalid annotation leaves the previous options in force.
    set_options("peers=bird")?;
    let error_text = r#"peers "bird" has "bird", which is not a peer; expected addresses, or unnumbered:eth0"#;
    web.wait_event(&format!("Warning Refused: vipcast.io/options: {error_text}"), TIMEOUT)?;
    wait_nodes(bird, WEB_IP, &[1, 2, 3])?;
    wait_nodes(frr, WEB_IP, &[1, 2, 3])?;
    ensure!(gobgpd.paths(&host_prefix(WEB_IP))?.is_empty(), "gobgpd has the route again");

    // With its own election, only one node advertises the Service.
    web.patch(&json!({"metadata": {"annotations": {"kube-vip.io/forcePerServiceElection": "true"}}}))?;
    wait::until("one node to serve it", TIMEOUT, || {
        let paths = bird.paths(&host_prefix(WEB_IP))?.len();
        ensure!(paths == 1, "{paths} nodes advertise it");
        Ok(())
    })?;
    Ok(())
}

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
    wait::holds("the last endpoint to be reached", Duration::from_millis(500), || {
        ensure!(gobgpd.paths(&host_prefix(WEB_IP))?.len() == 1, "expected exactly one route");
        Ok(())
    })?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    wait_nodes(&gobgpd, WEB_IP, &[3])?;

    // A node without an endpoint explains why it does not advertise.
    let status = status_document(cluster.site.node(1)?)?;
    let why = "externalTrafficPolicy is Local and the endpoints are on n3";
    let expected = json!([{"name": "default/web", "addresses": [WEB_IP], "why_not": why, "refused": []}]);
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

    let mut proxies = Vec::new();
    for number in 1..=3 {
        let kubeconfig = cluster.admin_kubeconfig(number)?;
        let node = cluster.site.node(number)?;
        let address = management_address(number);
        register_node(&api, node.name(), address.into())?;
        proxies.push(kubeproxy::start(node, address, &kubeconfig)?);
    }

    let backend_address = |index: usize| management_address(if index == 0 { 2 } else { 3 }).to_string();
    web.set_backends(MAIN_SLICE, apiserver::PORT, backend_address, &[ready_on("n2"), ready_on("n3")])?;
    let vipcasts = start_bgp_nodes(cluster, &[1, 2, 3], &[&bird])?;
    wait_nodes(&bird, &address, &[1, 2, 3])?;
    let mut responders = BTreeSet::new();
    wait::until("answers from n2 and n3", TIMEOUT * 2, || {
        responders.insert(cluster.https(VIP_ADDRESS)?);
        ensure!(responders == [2, 3].into(), "so far from {responders:?}");
        Ok(())
    })?;

    // A node withdraws before it exits. Open connections may be reset by the next node, but new ones must succeed.
    for (vipcast, number) in vipcasts.iter().zip(1..=2) {
        vipcast.term()?;
        wait_nodes(&bird, &address, &(number + 1..=3).collect::<Vec<_>>())?;
        cluster.https(VIP_ADDRESS).with_context(|| format!("after n{number} withdrew"))?;
        vipcast.wait_exit(TIMEOUT)?;
    }

    proxies.iter().try_for_each(Process::alive)?;
    stop_forwarding(cluster)?;

    web.delete()
}

/// Routes outlive an outage of all API servers, and a node that restarts during it advertises again afterwards.
pub(super) fn api_outage(cluster: &mut Cluster) -> Result<()> {
    // gobgpd refuses a peer for 5 s after a lost session.
    let bird = cluster
        .site
        .router(RouterKind::Bird, RouterConfig { multipath: true, ..RouterConfig::new(RouterKind::Bird) })?;
    let api = cluster.api(1)?;
    let services = [Service::at(&api, "web-1", WEB_IP)?, Service::at(&api, "web-2", OTHER_IP)?];
    for service in &services {
        service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    }

    let vipcasts = start_bgp_nodes(cluster, &[1, 2], &[&bird])?;
    for address in [WEB_IP, OTHER_IP] {
        wait_nodes(&bird, address, &[1, 2])?;
    }

    // Running nodes keep their routes without the API.
    for server in &mut cluster.servers {
        server.kill();
    }

    wait::holds("all routes to stay", Duration::from_secs(15), || {
        let counts = [WEB_IP, OTHER_IP].map(|address| bird.paths(&host_prefix(address)).map(|paths| paths.len()));
        ensure!(counts.iter().all(|count| matches!(count, Ok(2))), "the numbers of paths are {counts:?}");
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

    for address in [WEB_IP, OTHER_IP] {
        wait_nodes(&bird, address, &[1, 2])?;
    }

    // With the API available, a restart restores the routes quickly.
    vipcasts.last().context("no vipcast")?.kill();
    wait_nodes(&bird, OTHER_IP, &[1])?;
    timed(
        "restart to both routes restored",
        || start_bgp_nodes(cluster, &[2], &[&bird]).map(drop),
        || [WEB_IP, OTHER_IP].iter().try_for_each(|address| wait_nodes(&bird, address, &[1, 2])),
    )?;
    services.iter().try_for_each(Service::delete)
}
