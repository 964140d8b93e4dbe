//! Services that every node advertises by BGP.

use std::collections::BTreeSet;

use super::*;
use crate::json::Lookup as _;
use crate::lab::VIP;
use crate::parts::prometheus::wait_alert;
use crate::parts::service::{SERVICES, ready_on, terminating_on};

pub(super) fn advertise(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let bird = cluster.site.router(Kind::Bird, Conf { multipath: true, ..Conf::new(Kind::Bird) })?;
    let frr = cluster.site.router(Kind::Frr, Conf { multipath: true, ..Conf::new(Kind::Frr) })?;
    let routers = [gobgpd.as_ref(), bird.as_ref(), frr.as_ref()];
    let api = cluster.api(2)?;
    api.grant_events()?;
    let other = Service::at(&api, "other", TWO)?;
    other.set_endpoints("a", &[ready_on("n3")])?;

    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let spec = spec(cluster, number, &routers)?.switch("perServiceElectionOnDemand");
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }
    for router in &routers {
        wait_nodes(router, TWO, &[1, 2, 3])?;
    }

    let one = vipcasts.first().context("no vipcast")?;
    let watches: Vec<Watch<'_>> = routers.iter().map(|router| Watch::new(one, router.kind().address())).collect();
    let idle = Service::at(&api, "idle", "10.90.0.4")?;
    let pending = Service::create(&api, "pending", &[], &json!({}))?;

    let web = Service::at(&api, "web", ONE)?;
    wait::holds("a Service without endpoints to have no route", Duration::from_millis(500), || {
        ensure!(gobgpd.paths(&prefix(ONE))?.is_empty(), "the router has a route");
        Ok(())
    })?;
    timed(
        "an endpoint is ready; the route is in both routers",
        || web.set_endpoints("a", &[ready_on("n1")]),
        || routers.iter().try_for_each(|router| wait_nodes(router, ONE, &[1, 2, 3])),
    )?;
    web.wait_status(&[ONE], TIMEOUT)?;
    web.wait_event(&format!("Normal Served: {ONE} announced by all nodes"), TIMEOUT)?;

    // Each EndpointSlice counts on its own, also after the first is recreated.
    web.set_endpoints("b", &[ready_on("n2")])?;
    web.delete_endpoints("a")?;
    web.set_endpoints("a", &[])?;
    wait_nodes(&gobgpd, ONE, &[1, 2, 3])?;
    web.delete_endpoints("b")?;
    wait_nodes(&gobgpd, ONE, &[])?;
    wait_alert(&cluster.site.lab.nodes, "VipcastVirtualIPDown", "address", &[ONE, "10.90.0.4"], TIMEOUT)?;
    web.set_endpoints("b", &[ready_on("n2")])?;
    wait_nodes(&gobgpd, ONE, &[1, 2, 3])?;

    change_address(&web, &gobgpd)?;
    share_address(&api, &web, &gobgpd)?;
    expect_routes_follow_families(&api, &gobgpd)?;
    restrict_advertisement(&web, &routers)?;
    expect_metrics(cluster.site.node(3)?, &WEB_METRICS)?;

    // A node whose local API server is down learns of the deletion through another one.
    cluster.servers.first_mut().context("no API server")?.kill();
    timed("the Service is deleted; its route is gone", || web.delete(), || wait_nodes(&bird, ONE, &[]))?;

    wait_nodes(&gobgpd, TWO, &[1, 2, 3])?;
    watches.iter().try_for_each(Watch::expect_unchanged)?;
    one.never_logged(&event("route_withdrawn").field("prefix", prefix(TWO)))?;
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

/// Changes the Service's address, removes it, and changes the Service's type.
fn change_address(web: &Service, router: &Router) -> Result<()> {
    web.set_address(Some("10.90.0.3"))?;
    wait_nodes(router, "10.90.0.3", &[1, 2, 3])?;
    wait_nodes(router, ONE, &[])?;
    web.wait_status(&["10.90.0.3"], TIMEOUT)?;

    web.set_address(None)?;
    wait_nodes(router, "10.90.0.3", &[])?;
    web.wait_status(&[], TIMEOUT)?;
    web.set_address(Some(ONE))?;
    wait_nodes(router, ONE, &[1, 2, 3])?;
    expect_ignored(web, router)?;

    web.patch(&json!({"spec": {"type": "ClusterIP", "allocateLoadBalancerNodePorts": null}}))?;
    wait_nodes(router, ONE, &[])?;
    web.patch(&json!({"spec": {"type": "LoadBalancer"}}))?;
    wait_nodes(router, ONE, &[1, 2, 3])
}

/// The IPv6 route follows the IPv6 endpoints, and the IPv4 route is unaffected.
fn expect_routes_follow_families(api: &Api, router: &Router) -> Result<()> {
    let ipv4 = "10.90.0.5";
    let ipv6 = "fd90::5";
    let families = json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]});
    let both = Service::create(api, "both", &[(ADDRESSES, &format!("{ipv4},{ipv6}"))], &families)?;
    both.set_endpoints("four", &[ready_on("n1")])?;
    wait_nodes(router, ipv4, &[1, 2, 3])?;
    wait::holds("no IPv6 route without an IPv6 endpoint", Duration::from_millis(300), || {
        ensure!(router.paths(&prefix(ipv6))?.is_empty(), "the router has a route");
        Ok(())
    })?;
    both.set_endpoints6("six", &[ready_on("n2")])?;
    wait_nodes(router, ipv6, &[1, 2, 3])?;
    both.delete_endpoints("six")?;
    wait_nodes(router, ipv6, &[])?;
    wait_nodes(router, ipv4, &[1, 2, 3])?;
    both.delete()
}

/// While a Service is annotated as ignored, it has no route and an empty status.
fn expect_ignored(web: &Service, router: &Router) -> Result<()> {
    let ignore = |value: Value| web.patch(&json!({"metadata": {"annotations": {"kube-vip.io/ignore": value}}}));
    web.wait_status(&[ONE], TIMEOUT)?;
    ignore(json!("true"))?;
    wait_nodes(router, ONE, &[])?;
    web.wait_status(&[], TIMEOUT)?;
    ignore(Value::Null)?;
    wait_nodes(router, ONE, &[1, 2, 3])
}

/// Two Services share an address on different ports. The route stays until both release it.
fn share_address(api: &Api, web: &Service, router: &Router) -> Result<()> {
    let ports = json!({"ports": [{"name": "https", "protocol": "TCP", "port": 443}]});
    let beside = Service::create(api, "beside", &[(ADDRESSES, ONE)], &ports)?;
    beside.set_endpoints("a", &[ready_on("n1")])?;
    beside.wait_status(&[ONE], TIMEOUT)?;
    web.set_address(None)?;
    web.wait_status(&[], TIMEOUT)?;
    wait_nodes(router, ONE, &[1, 2, 3])?;
    beside.delete()?;
    wait_nodes(router, ONE, &[])?;
    web.set_address(Some(ONE))?;
    wait_nodes(router, ONE, &[1, 2, 3])
}

/// Annotations set the route's attributes, then limit it to two routers, then to one node.
fn restrict_advertisement(web: &Service, routers: &[&Router; 3]) -> Result<()> {
    let [gobgpd, bird, frr] = routers;
    let options = |text: &str| web.patch(&json!({"metadata": {"annotations": {"vipcast.io/options": text}}}));
    options("community=65000:80;med=10;prepend=1")?;
    wait::until("BIRD to have the requested attributes", TIMEOUT, || {
        let path = bird.best(&prefix(ONE))?.context("there is no path")?;
        let attributes = (path.med, path.as_path, path.communities);
        let expected = (Some(10), vec![NODE_AS, NODE_AS], ["65000:80".to_owned()].into());
        ensure!(attributes == expected, "{attributes:?}");
        Ok(())
    })?;

    options(&format!("peers={} {}", Kind::Bird.address(), Kind::Frr.address()))?;
    wait_nodes(gobgpd, ONE, &[])?;

    // An invalid annotation leaves the previous options in force.
    options("peers=bird")?;
    let error_text = r#"peers "bird" has "bird", which is not a peer; expected addresses, or unnumbered:eth0"#;
    web.wait_event(&format!("Warning Refused: vipcast.io/options: {error_text}"), TIMEOUT)?;
    wait_nodes(bird, ONE, &[1, 2, 3])?;
    wait_nodes(frr, ONE, &[1, 2, 3])?;
    ensure!(gobgpd.paths(&prefix(ONE))?.is_empty(), "gobgpd has the route again");

    // With its own election, only one node advertises the Service.
    web.patch(&json!({"metadata": {"annotations": {"kube-vip.io/forcePerServiceElection": "true"}}}))?;
    wait::until("one node to serve it", TIMEOUT, || {
        let paths = bird.paths(&prefix(ONE))?.len();
        ensure!(paths == 1, "{paths} nodes advertise it");
        Ok(())
    })?;
    Ok(())
}

pub(super) fn local(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let _vipcasts = start(cluster, &[1, 2, 3], &[&gobgpd])?;
    let api = cluster.api(1)?;
    let annotation = [(ADDRESSES, ONE)];
    let web = Service::create(&api, "web", &annotation, &json!({"externalTrafficPolicy": "Local"}))?;

    // The endpoint on n2 is neither ready nor serving at first.
    web.set_endpoints("a", &[ready_on("n1"), ("n2", false, false)])?;
    wait_nodes(&gobgpd, ONE, &[1])?;
    web.set_endpoints("a", &[ready_on("n1"), ready_on("n2")])?;
    wait_nodes(&gobgpd, ONE, &[1, 2])?;

    // The endpoint on n1 is terminating, so it gets no new traffic.
    web.set_endpoints("a", &[terminating_on("n1"), ready_on("n2")])?;
    wait_nodes(&gobgpd, ONE, &[2])?;

    // A terminating endpoint keeps serving if it is the last one.
    web.set_endpoints("a", &[terminating_on("n2")])?;
    wait::holds("the last endpoint to be reached", Duration::from_millis(500), || {
        ensure!(gobgpd.paths(&prefix(ONE))?.len() == 1, "expected exactly one route");
        Ok(())
    })?;
    web.set_endpoints("a", &[ready_on("n3")])?;
    wait_nodes(&gobgpd, ONE, &[3])?;

    let status = status_document(cluster.site.node(1)?)?;
    let why = "externalTrafficPolicy is Local and the endpoints are on n3";
    let expected = json!([{"name": "default/web", "addresses": [ONE], "why_not": why, "refused": []}]);
    ensure!(status.get("services") == Some(&expected), "{status:#}");
    web.delete()
}

/// Only n1 runs vipcast, and its only peer is n2.
pub(super) fn unannounced(cluster: &mut Cluster) -> Result<()> {
    /// Two of vipcast's checks, because the first may precede its lists.
    const CHECK_TIMEOUT: Duration = Duration::from_secs(75);

    let api = cluster.api(1)?;
    api.grant_events()?;
    let status = json!({"addresses": [{"type": "InternalIP", "address": node_address(2)}]});
    api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "n2"}, "status": status}))?;
    let invalid =
        Service::create(&api, "invalid", &[(ADDRESSES, "10.90.0.3"), ("vipcast.io/options", "?")], &json!({}))?;
    let local = Service::create(&api, "local", &[(ADDRESSES, TWO)], &json!({"externalTrafficPolicy": "Local"}))?;
    let web = Service::at(&api, "web", ONE)?;
    for service in [&invalid, &local, &web] {
        service.set_endpoints("a", &[ready_on("n3")])?;
    }
    let spec = spec(cluster, 1, &[])?.plain_peer(node_address(2), NODE_AS);
    cluster.site.vipcast(1, &spec)?;

    for (service, reason) in [(&web, "all peers are cluster nodes"), (&local, "no vipcast renews a member Lease")] {
        wait::until(&format!("an Event with {reason:?}"), CHECK_TIMEOUT, || {
            let events = service.events()?;
            ensure!(events.iter().any(|event| event.contains(reason)), "the Events are {events:#?}");
            Ok(())
        })?;
    }
    wait_services_down(cluster.site.node(1)?, &["default/invalid", "default/local"])?;

    local.set_endpoints("a", &[ready_on("n1")])?;
    wait_services_down(cluster.site.node(1)?, &["default/invalid"])
}

fn wait_services_down(node: &Host, expected: &[&str]) -> Result<()> {
    wait::until(&format!("the status to list {expected:?} as down"), TIMEOUT, || {
        let status = status_document(node)?;
        ensure!(status.get("services_down") == Some(&json!(expected)), "{status:#}");
        Ok(())
    })
}

pub(super) fn refused(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    let elsewhere = IpAddr::V4(Net::Data.v4(90));
    let status = json!({"addresses": [{"type": "InternalIP", "address": elsewhere}]});
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "elsewhere"}, "status": status});
    api.create(NODES, &node)?;

    let spec = spec(cluster, 1, &[&bird])?.switch("controlplane").flag("address", VIP);
    let spec = spec.flag("controlPlaneHealthCheckAddress", "off");
    let vipcast = cluster.site.vipcast(1, &spec)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    let good = Service::at(&api, "good", ONE)?;
    good.set_endpoints("a", &[ready_on("n1")])?;
    let cluster_ip = good.object()?.text_at("/spec/clusterIP").parse().context("no ClusterIP")?;
    let cases = [
        conflict("cluster", cluster_ip, "is a Service's ClusterIP"),
        conflict("twice", ONE.parse()?, "is already used by default/good on port 80/TCP"),
        conflict("own", node_address(1), "belongs to a node"),
        conflict("another", elsewhere, "belongs to a node"),
        conflict("router", Kind::Bird.address(), "belongs to a router"),
        conflict("plane", VIP.into(), "is a control-plane VIP"),
        RefusedAddress {
            service: "long",
            address: "x".repeat(200_000),
            reason: format!(
                "{:?}… is not an IP address; expected a value such as 10.0.0.40 or 2001:db8::40",
                "x".repeat(64)
            ),
        },
    ];

    let status = status_document(cluster.site.node(1)?)?;
    let reason = "leader election is disabled; see the node's status page";
    let page = format!("http://{elsewhere}:2112/");
    let others = json!([{"node": "elsewhere", "state": "unknown", "reason": reason, "page": page}]);
    ensure!(status.get("other_nodes") == Some(&others), "{status:#}");

    for case in &cases {
        let bad = Service::at(&api, case.service, &case.address)?;
        bad.set_endpoints("a", &[ready_on("n1")])?;
        bad.wait_event(&format!("Warning Refused: {}", case.reason), TIMEOUT)?;
    }

    wait_nodes(&bird, ONE, &[1])?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    ensure!(bird.count()? == 2, "there are {} routes", bird.count()?);
    cluster.site.node(1)?.expect_bound(Net::Data.device(), node_address(1))?;
    vipcast.alive()?;

    for case in &cases {
        api.delete(&format!("{SERVICES}/{}", case.service))?;
    }

    api.delete(&format!("{NODES}/elsewhere"))?;
    good.delete()
}

/// A Service that requests an address that it cannot have.
struct RefusedAddress {
    service: &'static str,
    address: String,
    reason: String,
}

fn conflict(service: &'static str, address: IpAddr, problem: &str) -> RefusedAddress {
    let reason = format!("{address} {problem}; choose a different address");
    RefusedAddress { service, address: address.to_string(), reason }
}

/// Uses the API servers as backends, and as the Service's address the VIP that their certificates name.
pub(super) fn traffic(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let address = VIP.to_string();
    let api = cluster.api(1)?;
    let ports = json!({"ports": [{"name": "http", "protocol": "TCP", "port": 6443, "targetPort": 6443}]});
    let web = Service::create(&api, "web", &[(ADDRESSES, &address)], &ports)?;
    let backend_address = |number: usize| Net::Management.v4(12 + u8::try_from(number).unwrap_or_default()).to_string();
    let mut proxies = Vec::new();
    for number in 1..=3 {
        let kubeconfig = cluster.admin_kubeconfig(number)?;
        let node = cluster.site.node(number)?;
        let address = Net::Management.v4(10 + number);
        let status = json!({"addresses": [{"type": "InternalIP", "address": address}]});
        let meta = json!({"name": node.name()});
        api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": meta, "status": status}))?;
        proxies.push(kubeproxy::start(node, address, &kubeconfig)?);
    }

    web.set_backends("a", 6443, backend_address, &[ready_on("n2"), ready_on("n3")])?;
    let vipcasts = start(cluster, &[1, 2, 3], &[&bird])?;
    wait_nodes(&bird, &address, &[1, 2, 3])?;
    let mut responders = BTreeSet::new();
    wait::until("answers from n2 and n3", TIMEOUT * 2, || {
        responders.insert(cluster.https(IpAddr::V4(VIP))?);
        ensure!(responders == [2, 3].into(), "so far from {responders:?}");
        Ok(())
    })?;

    // A node withdraws before it exits. Open connections may be reset by the next node, but new ones must succeed.
    for (vipcast, number) in vipcasts.iter().zip(1..=2) {
        vipcast.term()?;
        wait_nodes(&bird, &address, &(number + 1..=3).collect::<Vec<_>>())?;
        cluster.https(IpAddr::V4(VIP)).with_context(|| format!("after n{number} withdrew"))?;
        vipcast.wait_exit(TIMEOUT)?;
    }

    proxies.iter().try_for_each(Process::alive)?;
    for node in &cluster.site.lab.nodes {
        node.sysctl(&["net.ipv4.ip_forward=0"])?;
    }

    web.delete()
}

pub(super) fn api_outage(cluster: &mut Cluster) -> Result<()> {
    // gobgpd refuses a peer for 5 s after a lost session.
    let bird = cluster.site.router(Kind::Bird, Conf { multipath: true, ..Conf::new(Kind::Bird) })?;
    let api = cluster.api(1)?;
    let services = [Service::at(&api, "web-1", ONE), Service::at(&api, "web-2", TWO)];
    let services = services.into_iter().collect::<Result<Vec<_>>>()?;
    for service in &services {
        service.set_endpoints("a", &[ready_on("n1")])?;
    }

    let vipcasts = start(cluster, &[1, 2], &[&bird])?;
    for address in [ONE, TWO] {
        wait_nodes(&bird, address, &[1, 2])?;
    }

    for server in &mut cluster.servers {
        server.kill();
    }

    wait::holds("all routes to stay", Duration::from_secs(15), || {
        let counts = [ONE, TWO].map(|address| bird.paths(&prefix(address)).map(|paths| paths.len()));
        ensure!(counts.iter().all(|count| matches!(count, Ok(2))), "{counts:?}");
        Ok(())
    })?;

    vipcasts.first().context("no vipcast")?.kill();
    wait_nodes(&bird, ONE, &[2])?;
    start(cluster, &[1], &[&bird])?;
    for server in &mut cluster.servers {
        server.restart()?;
    }

    for server in &cluster.servers {
        server.wait_ready(TIMEOUT * 4)?;
    }

    for address in [ONE, TWO] {
        wait_nodes(&bird, address, &[1, 2])?;
    }

    // With the API available, a restart restores the routes quickly.
    vipcasts.last().context("no vipcast")?.kill();
    wait_nodes(&bird, TWO, &[1])?;
    timed(
        "restart to both routes restored",
        || start(cluster, &[2], &[&bird]).map(drop),
        || [ONE, TWO].iter().try_for_each(|address| wait_nodes(&bird, address, &[1, 2])),
    )?;
    services.iter().try_for_each(Service::delete)
}
