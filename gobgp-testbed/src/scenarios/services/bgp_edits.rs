//! The routes of a Service in BGP mode follow its endpoints, address, type and annotations.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, SessionWatch, dual_stack, host_prefix, start_multipath_router, timed};
use crate::lab::NODE_AS;
use crate::parts::api::Api;
use crate::parts::prometheus::wait_alert;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::support::monitoring::expect_metrics;
use crate::support::services::observe::wait_nodes;
use crate::support::services::{IPV6_SLICE, OTHER_IP, SPARE_IP, WEB_IP, annotate, spec};
use crate::wait::{self, TIMEOUT};

const ALL_NODES: &[u8] = &[1, 2, 3];
/// The annotation that makes vipcast ignore a Service.
const IGNORE: &str = "kube-vip.io/ignore";
/// The annotation with the attributes and peers of a Service's route.
const OPTIONS: &str = "vipcast.io/options";

/// The address of a Service that never has an endpoint.
const IDLE_IP: &str = "10.90.0.4";

/// Metrics of the Service `web` after one invalid annotation, with its own election.
const WEB_METRICS: [&str; 3] = [
    r#"kube_vip_service_election_attempts_total{name="web",namespace="default"} 1"#,
    r#"kube_vip_service_election_loops{name="web",namespace="default"} 1"#,
    r#"kube_vip_service_reconcile_errors_total{name="web",namespace="default",reason="invalid_config"} 1"#,
];

/// Five Services are created while vipcast runs, and three of them are deleted: `beside`, `both` and `web`.
const EVENT_METRICS: [&str; 2] = [
    r#"kube_vip_manager_all_services_events{type="ADDED"} 5"#,
    r#"kube_vip_manager_all_services_events{type="DELETED"} 3"#,
];

/// The peers of every node.
#[derive(Clone, Copy)]
struct Routers<'a> {
    gobgpd: &'a Router,
    bird: &'a Router,
    frr: &'a Router,
}

impl<'a> Routers<'a> {
    fn all(self) -> [&'a Router; 3] {
        [self.gobgpd, self.bird, self.frr]
    }
}

/// Edits the Service `web` in every way, and follows its routes.
///
/// The route of the Service `other` and the sessions must be unaffected throughout. `idle` never has an endpoint, and
/// `pending` never has an address.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = start_multipath_router(&mut cluster.site, RouterKind::Bird)?;
    let frr = start_multipath_router(&mut cluster.site, RouterKind::Frr)?;
    let routers = Routers { gobgpd: &gobgpd, bird: &bird, frr: &frr };
    // n1's API server is killed below.
    let api = cluster.api(2)?;
    api.grant_events()?;
    let other = Service::at(&api, "other", OTHER_IP)?;
    other.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;

    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        // The switch lets `restrict_advertisement` give a Service its own election.
        let spec = spec(cluster, number, &routers.all())?.switch("perServiceElectionOnDemand");
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }
    for router in routers.all() {
        wait_nodes(router, OTHER_IP, ALL_NODES)?;
    }

    let n1 = vipcasts.first().context("no vipcast")?;
    let watches: Vec<SessionWatch<'_>> =
        routers.all().iter().map(|router| SessionWatch::new(n1, router.kind().address())).collect();
    let idle = Service::at(&api, "idle", IDLE_IP)?;
    let pending = Service::create(&api, "pending", &[], &json!({}))?;

    let web = Service::at(&api, "web", WEB_IP)?;
    expect_route_after_first_endpoint(&web, routers)?;
    expect_all_slices_counted(cluster, &web, &gobgpd)?;
    change_address(&web, &gobgpd)?;
    expect_ignored(&web, &gobgpd)?;
    change_type(&web, &gobgpd)?;
    share_address(&api, &web, &gobgpd)?;
    expect_routes_follow_families(&api, &gobgpd)?;
    restrict_advertisement(&web, routers)?;
    expect_metrics(cluster.site.node(3)?, &WEB_METRICS)?;

    // A node whose local API server is down learns of the deletion through another one.
    cluster.server(1)?.kill();
    timed("the Service is deleted; its route is gone", || web.delete(), || wait_nodes(&bird, WEB_IP, &[]))?;

    // The other Services noticed none of this.
    wait_nodes(&gobgpd, OTHER_IP, ALL_NODES)?;
    watches.iter().try_for_each(SessionWatch::expect_unchanged)?;
    n1.never_logged(&event("route_withdrawn").field("prefix", host_prefix(OTHER_IP)))?;

    // Those that were never served report why.
    let remedy = "check the Service's selector and the readiness of its pods";
    idle.wait_event(&format!("Warning NotServed: no ready IPv4 endpoints; {remedy}"), TIMEOUT)?;
    let remedy = format!("set the annotation {ADDRESSES}, or configure a pool with --servicesPool (svc_pool)");
    pending.wait_event(&format!("Warning NoAddress: no address assigned; {remedy}"), TIMEOUT)?;

    expect_metrics(cluster.site.node(3)?, &EVENT_METRICS)?;
    [other, idle, pending].iter().try_for_each(Service::delete)
}

/// The route appears only with the first ready endpoint.
fn expect_route_after_first_endpoint(web: &Service, routers: Routers<'_>) -> Result<()> {
    wait::holds("a Service without endpoints to have no route", Duration::from_millis(500), || {
        ensure!(routers.gobgpd.paths(&host_prefix(WEB_IP))?.is_empty(), "the router has a route");
        Ok(())
    })?;

    timed(
        "ready endpoint to route in all routers",
        || web.set_endpoints(MAIN_SLICE, &[ready_on("n1")]),
        || routers.all().iter().try_for_each(|router| wait_nodes(router, WEB_IP, ALL_NODES)),
    )?;
    web.wait_status(&[WEB_IP], TIMEOUT)?;
    web.wait_event(&format!("Normal Served: {WEB_IP} announced by at least one node"), TIMEOUT)
}

/// Each EndpointSlice counts on its own, also after the first is recreated.
fn expect_all_slices_counted(cluster: &Cluster, web: &Service, router: &Router) -> Result<()> {
    const SECOND_SLICE: &str = "b";

    // The endpoint in the second slice keeps the route while the first is empty.
    web.set_endpoints(SECOND_SLICE, &[ready_on("n2")])?;
    web.delete_endpoints(MAIN_SLICE)?;
    web.set_endpoints(MAIN_SLICE, &[])?;
    wait_nodes(router, WEB_IP, ALL_NODES)?;

    // Without it, `web` is down like `idle`.
    web.delete_endpoints(SECOND_SLICE)?;
    wait_nodes(router, WEB_IP, &[])?;
    wait_alert(&cluster.site.lab.nodes, "VipcastVirtualIPDown", "address", &[WEB_IP, IDLE_IP], TIMEOUT)?;

    web.set_endpoints(SECOND_SLICE, &[ready_on("n2")])?;
    wait_nodes(router, WEB_IP, ALL_NODES)
}

/// The route follows when the Service's address is changed, removed and restored.
fn change_address(web: &Service, router: &Router) -> Result<()> {
    web.set_address(Some(SPARE_IP))?;
    wait_nodes(router, SPARE_IP, ALL_NODES)?;
    wait_nodes(router, WEB_IP, &[])?;
    web.wait_status(&[SPARE_IP], TIMEOUT)?;

    web.set_address(None)?;
    wait_nodes(router, SPARE_IP, &[])?;
    web.wait_status(&[], TIMEOUT)?;
    web.set_address(Some(WEB_IP))?;
    wait_nodes(router, WEB_IP, ALL_NODES)
}

/// Only a Service of type LoadBalancer has a route.
fn change_type(web: &Service, router: &Router) -> Result<()> {
    web.patch(&json!({"spec": {"type": "ClusterIP", "allocateLoadBalancerNodePorts": null}}))?;
    wait_nodes(router, WEB_IP, &[])?;
    web.patch(&json!({"spec": {"type": "LoadBalancer"}}))?;
    wait_nodes(router, WEB_IP, ALL_NODES)
}

/// The IPv6 route follows the IPv6 endpoints, and the IPv4 route is unaffected.
fn expect_routes_follow_families(api: &Api, router: &Router) -> Result<()> {
    let ipv4 = "10.90.0.5";
    let ipv6 = "fd90::5";
    let dual_stack_service = Service::create(api, "both", &[(ADDRESSES, &format!("{ipv4},{ipv6}"))], &dual_stack())?;
    dual_stack_service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    wait_nodes(router, ipv4, ALL_NODES)?;
    wait::holds("no IPv6 route without an IPv6 endpoint", Duration::from_millis(300), || {
        ensure!(router.paths(&host_prefix(ipv6))?.is_empty(), "the router has a route");
        Ok(())
    })?;
    dual_stack_service.set_endpoints6(IPV6_SLICE, &[ready_on("n2")])?;
    wait_nodes(router, ipv6, ALL_NODES)?;
    dual_stack_service.delete_endpoints(IPV6_SLICE)?;
    wait_nodes(router, ipv6, &[])?;
    wait_nodes(router, ipv4, ALL_NODES)?;
    dual_stack_service.delete()
}

/// While a Service is annotated as ignored, it has no route and an empty status.
fn expect_ignored(web: &Service, router: &Router) -> Result<()> {
    web.wait_status(&[WEB_IP], TIMEOUT)?;
    annotate(web, &json!({IGNORE: "true"}))?;
    wait_nodes(router, WEB_IP, &[])?;
    web.wait_status(&[], TIMEOUT)?;
    annotate(web, &json!({IGNORE: null}))?;
    wait_nodes(router, WEB_IP, ALL_NODES)
}

/// Two Services share an address on different ports. The route stays until both release it.
fn share_address(api: &Api, web: &Service, router: &Router) -> Result<()> {
    let ports = json!({"ports": [{"name": "https", "protocol": "TCP", "port": 443}]});
    let sharing_service = Service::create(api, "beside", &[(ADDRESSES, WEB_IP)], &ports)?;
    sharing_service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    sharing_service.wait_status(&[WEB_IP], TIMEOUT)?;
    web.set_address(None)?;
    web.wait_status(&[], TIMEOUT)?;
    wait_nodes(router, WEB_IP, ALL_NODES)?;
    sharing_service.delete()?;
    wait_nodes(router, WEB_IP, &[])?;
    web.set_address(Some(WEB_IP))?;
    wait_nodes(router, WEB_IP, ALL_NODES)
}

fn set_options(service: &Service, options: &str) -> Result<()> {
    annotate(service, &json!({OPTIONS: options}))
}

/// Annotations set the route's attributes, then limit it to two routers, then to one node.
fn restrict_advertisement(web: &Service, routers: Routers<'_>) -> Result<()> {
    let Routers { gobgpd, bird, frr } = routers;
    // One prepend puts the nodes' AS into the path twice.
    set_options(web, "community=65000:80;med=10;prepend=1")?;
    wait::until("BIRD to have the requested attributes", TIMEOUT, || {
        let path = bird.best(&host_prefix(WEB_IP))?.context("there is no path")?;
        ensure!(path.med == Some(10), "unexpected MED: {path:?}");
        ensure!(path.as_path == [NODE_AS, NODE_AS], "unexpected AS path: {path:?}");
        ensure!(path.communities.iter().eq(["65000:80"]), "unexpected communities: {path:?}");
        Ok(())
    })?;

    // gobgpd is not among the listed peers.
    set_options(web, &format!("peers={} {}", RouterKind::Bird.address(), RouterKind::Frr.address()))?;
    wait_nodes(gobgpd, WEB_IP, &[])?;

    // An invalid annotation leaves the previous options in force.
    set_options(web, "peers=bird")?;
    let error_text = r#"peers "bird" has "bird", which is not a peer; expected addresses, or unnumbered:eth0"#;
    web.wait_event(&format!("Warning Refused: {OPTIONS}: {error_text}; correct or remove it"), TIMEOUT)?;
    wait_nodes(bird, WEB_IP, ALL_NODES)?;
    wait_nodes(frr, WEB_IP, ALL_NODES)?;
    ensure!(gobgpd.paths(&host_prefix(WEB_IP))?.is_empty(), "gobgpd has the route again");

    // With its own election, only one node advertises the Service.
    annotate(web, &json!({"kube-vip.io/forcePerServiceElection": "true"}))?;
    wait::until("one node to serve it", TIMEOUT, || {
        let paths = bird.paths(&host_prefix(WEB_IP))?.len();
        ensure!(paths == 1, "{paths} nodes advertise it");
        Ok(())
    })
}
