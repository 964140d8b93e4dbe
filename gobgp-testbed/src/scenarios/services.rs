//! Scenarios 80: Services of type LoadBalancer, announced by BGP or in the LAN.

mod edits;
mod egress;
mod extras;
mod lan;
mod lifecycle;
mod many_addresses;
mod permissions;
mod placement;
pub(super) mod pool;
mod selection;
mod upgrade;

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::control::Control;
use super::expect::{Watch, print_timing, timed};
use super::monitoring::expect_metrics;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{NODE_AS, Net, node_address, node_address6};
use crate::parts::api::{Api, LEASE, LEASES, NODES};
use crate::parts::kubeproxy;
use crate::parts::probe::Probe;
use crate::parts::router::{Conf, Kind, Router};
use crate::parts::service::{ADDRESSES, Service};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

/// Scenarios for Services of type LoadBalancer.
pub(super) const SERVICES: &[Scenario] = &[
    Scenario {
        name: "80-services-bgp",
        description: "every node advertises a Service and follows its endpoints and annotations, without affecting sessions \
             or other routes",
        run: Run::Cluster(bgp),
    },
    Scenario {
        name: "80-services-local",
        description: "externalTrafficPolicy Local: nodes with a ready endpoint advertise; a terminating endpoint is withdrawn \
             unless it is the last",
        run: Run::Cluster(local),
    },
    Scenario {
        name: "80-services-refused",
        description: "invalid annotations are reported in Events and status; other Services are unaffected",
        run: Run::Cluster(refused),
    },
    Scenario {
        name: "80-services-chosen",
        description: "Service selection by class, namespace, Endpoints and kube-vip.io/ignore; interface and lease selection",
        run: Run::Cluster(selection::selection),
    },
    Scenario {
        name: "80-services-permissions",
        description: "a missing permission degrades only its feature and is reported with its rule; Endpoints replace EndpointSlices",
        run: Run::Cluster(permissions::degraded),
    },
    Scenario {
        name: "80-services-traffic",
        description: "HTTPS reaches a Service's backend on any node through the router and kube-proxy",
        run: Run::Cluster(traffic),
    },
    Scenario {
        name: "80-services-api-gone",
        description: "Services survive a 15 s API outage; a killed vipcast restores all routes once the API returns",
        run: Run::Cluster(api_outage),
    },
    Scenario {
        name: "80-services-lan",
        description: "--arp: one node owns a dual-stack Service, which fails over independently of the control-plane lease",
        run: Run::Cluster(lan::lan),
    },
    Scenario {
        name: "80-services-taken",
        description: "--arp: no leader serves a Service address while another host or the control plane uses it",
        run: Run::Cluster(lan::address_in_use),
    },
    Scenario {
        name: "80-services-leaving",
        description: "--arp with both leases on one node and two LANs: handover loses no ping, and failover causes no dual \
             ownership",
        run: Run::Cluster(lan::leaving),
    },
    Scenario {
        name: "80-services-crowd",
        description: "--arp with 200 addresses: they become local routes and back without loss, expire with a frozen process, \
             and are announced at a limited rate",
        run: Run::Cluster(many_addresses::many_addresses),
    },
    Scenario {
        name: "80-services-ports",
        description: "--onlyAllowTrafficServicePorts allows only ping and the Service's ports; SIGKILL leaves no rule behind",
        run: Run::Cluster(lan::ports),
    },
    Scenario {
        name: "80-services-each",
        description: "--servicesElection spreads Services over nodes; a Service with policy Local follows its endpoint",
        run: Run::Cluster(lan::per_service_election),
    },
    Scenario {
        name: "80-services-leaving-local",
        description: "--arp: a Service with policy Local loses no ping in a rollout, or when its only eligible node restarts",
        run: Run::Cluster(placement::local),
    },
    Scenario {
        name: "80-services-networks",
        description: "addresses go to nodes on their subnet and follow selectors; a Service can share the control-plane VIP; \
             an inherited address is probed",
        run: Run::Cluster(placement::networks),
    },
    Scenario {
        name: "80-services-health",
        description: "--arp: Node conditions, the exclusion label and kube-proxy move Services but not the control-plane VIP",
        run: Run::Cluster(placement::health),
    },
    Scenario {
        name: "80-services-ecmp",
        description: "--bgp: an unhealthy node withdraws its Services only while a healthier node advertises them",
        run: Run::Cluster(placement::ecmp),
    },
    Scenario {
        name: "80-services-upgrade",
        description: "a rolling upgrade from the previous release, and the rollback, keep one owner per address",
        run: Run::Cluster(upgrade::one_lease),
    },
    Scenario {
        name: "80-services-upgrade-each",
        description: "the same with --servicesElection, whose leases stay in force while the previous release runs",
        run: Run::Cluster(upgrade::with_election),
    },
    Scenario {
        name: "80-services-pool",
        description: "--servicesPool allocates unique addresses across failovers, keeps kube-vip-cloud-provider's assignments \
             and reports exhaustion",
        run: Run::Cluster(pool::pool),
    },
    Scenario {
        name: "80-services-edits",
        description: "pool addresses survive a replace and follow edits; conflicting, unusable and (in strict mode) out-of-pool \
             addresses are refused",
        run: Run::Cluster(edits::edits),
    },
    Scenario {
        name: "80-services-rolling",
        description: "a Service stays reachable through a rolling restart and a killed node",
        run: Run::Cluster(lifecycle::rolling),
    },
    Scenario {
        name: "80-services-hybrid",
        description: "losing the control-plane lease withdraws its route and keeps Service routes and sessions",
        run: Run::Cluster(lifecycle::hybrid),
    },
    Scenario {
        name: "80-services-left",
        description: "Service addresses left by kube-vip 0.8 are recognised and removed from nodes that do not serve them \
             (ARP and BGP)",
        run: Run::Cluster(lifecycle::leftovers),
    },
    Scenario {
        name: "80-services-beside",
        description: "vipcast takes over the Services lease from kube-vip and ignores Services of MetalLB's class",
        run: Run::Cluster(lifecycle::beside_other_controllers),
    },
    Scenario {
        name: "80-services-egress-owner",
        description: "--arp: pods on the owner leave with the Service's addresses as kube-vip's annotations select, also open \
             flows and unready pods",
        run: Run::Cluster(egress::on_the_owner),
    },
    Scenario {
        name: "80-services-egress-all-nodes",
        description: "--bgp: pods on other nodes leave through the owner, and never with a node's address during a crash, a \
             power loss or without an owner",
        run: Run::Cluster(egress::from_all_nodes),
    },
    Scenario {
        name: "80-services-ipvs",
        description: "with kube-proxy in IPVS mode (Debian kernel), a forwarded egress pod reaches ClusterIPs, also after a crash",
        run: Run::Cluster(egress::ipvs::reaches_cluster_ips),
    },
    Scenario {
        name: "80-services-names",
        description: "a Service follows its DNS name, and keeps its address while the name does not resolve",
        run: Run::Cluster(extras::names),
    },
    Scenario {
        name: "80-services-flush",
        description: "flush-conntrack deletes the selected entries on the node that takes the Service over",
        run: Run::Cluster(extras::flush),
    },
    Scenario {
        name: "80-services-vlan",
        description: "serviceVLAN creates the interface (Debian kernel), and removes only its own, also after a crash",
        run: Run::Cluster(extras::vlan),
    },
];

/// The addresses of two test Services.
const ONE: &str = "10.90.0.1";
const TWO: &str = "10.90.0.2";

fn prefix(address: &str) -> String {
    format!("{address}/{}", if address.contains(':') { 128 } else { 32 })
}

/// Configures a node that serves only Services, with the given routers as peers.
pub(super) fn spec(cluster: &Cluster, number: u8, routers: &[&Router]) -> Result<Spec> {
    let spec = cluster.site.spec(number, routers).without("controlplane").without("address").switch("services");
    let spec = spec.without("controlPlaneHealthCheckAddress").without("leaderElection=false");
    Ok(spec.flag("k8sConfigPath", cluster.kubeconfig(number)?.display()))
}

fn start(cluster: &mut Cluster, nodes: &[u8], routers: &[&Router]) -> Result<Vec<Rc<Process>>> {
    let mut vipcasts = Vec::new();
    for &number in nodes {
        let spec = spec(cluster, number, routers)?;
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    Ok(vipcasts)
}

/// Waits until a router has the address from exactly these nodes.
fn wait_nodes(router: &Router, address: &str, nodes: &[u8]) -> Result<()> {
    wait::until(&format!("{} to have {address} from {nodes:?}", router.kind()), TIMEOUT, || {
        let mut hops: Vec<IpAddr> = router.paths(&prefix(address))?.into_iter().map(|path| path.next_hop).collect();
        hops.sort_unstable();
        let address_of = if address.contains(':') { node_address6 } else { node_address };
        let expected: Vec<IpAddr> = nodes.iter().map(|number| address_of(*number)).collect();
        ensure!(hops == expected, "the next hops are {hops:?}");
        Ok(())
    })
}

fn bgp(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let bird = cluster.site.router(Kind::Bird, Conf { multipath: true, ..Conf::new(Kind::Bird) })?;
    let frr = cluster.site.router(Kind::Frr, Conf { multipath: true, ..Conf::new(Kind::Frr) })?;
    let routers = [gobgpd.as_ref(), bird.as_ref(), frr.as_ref()];
    let api = cluster.api(2)?;
    api.grant_events()?;
    let other = Service::at(&api, "other", TWO)?;
    other.set_endpoints("a", &[("n3", true, true)])?;

    let on_demand_spec = |number| Ok(spec(cluster, number, &routers)?.switch("perServiceElectionOnDemand"));
    let specs = (1..=3).map(on_demand_spec).collect::<Result<Vec<Spec>>>()?;
    let vipcasts = (1..=3).zip(&specs).map(|(number, spec)| cluster.site.vipcast(number, spec));
    let vipcasts = vipcasts.collect::<Result<Vec<_>>>()?;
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
        || web.set_endpoints("a", &[("n1", true, true)]),
        || routers.iter().try_for_each(|router| wait_nodes(router, ONE, &[1, 2, 3])),
    )?;
    web.wait_status(&[ONE], TIMEOUT)?;
    web.wait_event(&format!("Normal Served: {ONE} announced by all nodes"), TIMEOUT)?;

    // Each EndpointSlice counts on its own, also after the first is recreated.
    web.set_endpoints("b", &[("n2", true, true)])?;
    web.delete_endpoints("a")?;
    web.set_endpoints("a", &[])?;
    wait_nodes(&gobgpd, ONE, &[1, 2, 3])?;
    web.delete_endpoints("b")?;
    wait_nodes(&gobgpd, ONE, &[])?;
    web.set_endpoints("b", &[("n2", true, true)])?;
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

    let changes = [("ADDED", 5), ("DELETED", 3)];
    let changes =
        changes.map(|(what, count)| format!("kube_vip_manager_all_services_events{{type=\"{what}\"}} {count}"));
    expect_metrics(cluster.site.node(3)?, &changes.each_ref().map(String::as_str))?;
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
    both.set_endpoints("four", &[("n1", true, true)])?;
    wait_nodes(router, ipv4, &[1, 2, 3])?;
    wait::holds("no IPv6 route without an IPv6 endpoint", Duration::from_millis(300), || {
        ensure!(router.paths(&prefix(ipv6))?.is_empty(), "the router has a route");
        Ok(())
    })?;
    both.set_endpoints6("six", &[("n2", true, true)])?;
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
    beside.set_endpoints("a", &[("n1", true, true)])?;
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

fn local(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let _vipcasts = start(cluster, &[1, 2, 3], &[&gobgpd])?;
    let api = cluster.api(1)?;
    let annotation = [(ADDRESSES, ONE)];
    let web = Service::create(&api, "web", &annotation, &json!({"externalTrafficPolicy": "Local"}))?;
    web.set_endpoints("a", &[("n1", true, true), ("n2", false, false)])?;
    wait_nodes(&gobgpd, ONE, &[1])?;
    web.set_endpoints("a", &[("n1", true, true), ("n2", true, true)])?;
    wait_nodes(&gobgpd, ONE, &[1, 2])?;

    // The endpoint on n1 is terminating, so it gets no new traffic.
    web.set_endpoints("a", &[("n1", false, true), ("n2", true, true)])?;
    wait_nodes(&gobgpd, ONE, &[2])?;

    // A terminating endpoint keeps serving if it is the last one.
    web.set_endpoints("a", &[("n2", false, true)])?;
    wait::holds("the last endpoint to be reached", Duration::from_millis(500), || {
        ensure!(gobgpd.paths(&prefix(ONE))?.len() == 1, "expected exactly one route");
        Ok(())
    })?;
    web.set_endpoints("a", &[("n3", true, true)])?;
    wait_nodes(&gobgpd, ONE, &[3])?;

    let status: Value = serde_json::from_str(&Control::of(cluster.site.node(1)?).run(&["status", "--json"])?.out)?;
    let why = "externalTrafficPolicy is Local and the endpoints are on n3";
    let expected = json!([{"name": "default/web", "addresses": [ONE], "why_not": why, "refused": []}]);
    ensure!(status.get("services") == Some(&expected), "{status:#}");
    web.delete()
}

fn refused(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    let elsewhere = IpAddr::V4(Net::Data.v4(90));
    let status = json!({"addresses": [{"type": "InternalIP", "address": elsewhere}]});
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": "elsewhere"}, "status": status});
    api.create(NODES, &node)?;

    let spec = spec(cluster, 1, &[&bird])?.switch("controlplane").flag("address", crate::lab::VIP);
    let spec = spec.flag("controlPlaneHealthCheckAddress", "off");
    let vipcast = cluster.site.vipcast(1, &spec)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    let good = Service::at(&api, "good", ONE)?;
    good.set_endpoints("a", &[("n1", true, true)])?;
    let conflict = |name, address: IpAddr, problem: &str| {
        (name, address.to_string(), format!("{address} {problem}; choose a different address"))
    };
    let cluster_ip =
        good.object()?.pointer("/spec/clusterIP").and_then(Value::as_str).context("no ClusterIP")?.parse()?;
    let cases = [
        conflict("cluster", cluster_ip, "is a Service's ClusterIP"),
        conflict("twice", ONE.parse()?, "is already used by default/good on port 80/TCP"),
        conflict("own", node_address(1), "belongs to a node"),
        conflict("another", elsewhere, "belongs to a node"),
        conflict("router", Kind::Bird.address(), "belongs to a router"),
        conflict("plane", crate::lab::VIP.into(), "is a control-plane VIP"),
        (
            "long",
            "x".repeat(200_000),
            format!("{:?}… is not an IP address; expected a value such as 10.0.0.40 or 2001:db8::40", "x".repeat(64)),
        ),
    ];

    let status: Value = serde_json::from_str(&Control::of(cluster.site.node(1)?).run(&["status", "--json"])?.out)?;
    let reason = "leader election is disabled; see the node's status page";
    let page = format!("http://{elsewhere}:2112/");
    let others = json!([{"node": "elsewhere", "state": "unknown", "reason": reason, "page": page}]);
    ensure!(status.get("other_nodes") == Some(&others), "{status:#}");

    for (name, address, why) in &cases {
        let bad = Service::at(&api, name, address)?;
        bad.set_endpoints("a", &[("n1", true, true)])?;
        bad.wait_event(&format!("Warning Refused: {why}"), TIMEOUT)?;
    }

    wait_nodes(&bird, ONE, &[1])?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    ensure!(bird.count()? == 2, "there are {} routes", bird.count()?);
    cluster.site.node(1)?.expect_address(Net::Data.device(), node_address(1), true)?;
    vipcast.alive()?;

    for (name, ..) in &cases {
        api.delete(&format!("{}/{name}", crate::parts::service::SERVICES))?;
    }

    api.delete(&format!("{NODES}/elsewhere"))?;
    good.delete()
}

/// Uses the API servers as backends, and as the Service's address the VIP that their certificates name.
fn traffic(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let address = crate::lab::VIP.to_string();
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

    web.set_backends("a", 6443, backend_address, &[("n2", true, true), ("n3", true, true)])?;
    let vipcasts = start(cluster, &[1, 2, 3], &[&bird])?;
    wait_nodes(&bird, &address, &[1, 2, 3])?;
    let mut responders = std::collections::BTreeSet::new();
    wait::until("answers from n2 and n3", TIMEOUT * 2, || {
        responders.insert(cluster.https(IpAddr::V4(crate::lab::VIP))?);
        ensure!(responders == [2, 3].into(), "so far from {responders:?}");
        Ok(())
    })?;

    // A node withdraws before it exits. Open connections may be reset by the next node, but new ones must succeed.
    for (vipcast, number) in vipcasts.iter().zip(1..=2) {
        vipcast.term()?;
        wait_nodes(&bird, &address, &(number + 1..=3).collect::<Vec<_>>())?;
        cluster.https(IpAddr::V4(crate::lab::VIP)).with_context(|| format!("after n{number} withdrew"))?;
        vipcast.wait_exit(TIMEOUT)?;
    }

    proxies.iter().try_for_each(Process::alive)?;
    for node in &cluster.site.lab.nodes {
        node.sysctl(&["net.ipv4.ip_forward=0"])?;
    }

    web.delete()
}

fn api_outage(cluster: &mut Cluster) -> Result<()> {
    // gobgpd refuses a peer for 5 s after a lost session.
    let bird = cluster.site.router(Kind::Bird, Conf { multipath: true, ..Conf::new(Kind::Bird) })?;
    let api = cluster.api(1)?;
    let services = [ONE, TWO].map(|address| Service::at(&api, &format!("web-{}", &address[8..]), address));
    let services = services.into_iter().collect::<Result<Vec<_>>>()?;
    for service in &services {
        service.set_endpoints("a", &[("n1", true, true)])?;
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
