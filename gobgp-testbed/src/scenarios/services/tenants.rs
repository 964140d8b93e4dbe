//! Services that request what is not theirs. docs/concepts/security.md has the table of what they can and cannot do.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::conflicts::{CONFLICT_REMEDY, occupy, wait_refused};
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, NetworkChange, neighbor_host, wait_warning};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::Net;
use crate::parts::api::{Api, LEASES, NODES};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{ADDRESSES, KUBE_SYSTEM_SERVICES, Service, ready_on};
use crate::support::services::observe::{expect_bound_on, wait_bound_on, wait_host, wait_nodes, wait_owner};
use crate::support::services::{
    self, IPV6_SLICE, SELECTOR, WEB_HOST, WEB_IP, annotate, create_nodes, lan_address, lan_spec, ready_service,
    start_bgp_nodes,
};
use crate::wait::{self, TIMEOUT};

const INTERFACE: &str = "kube-vip.io/serviceInterface";
const VIP_HOST: &str = "kube-vip.io/vipHost";

/// No annotation gets a Service the address of a LAN host, or a say in that of another Service.
pub(super) fn on_the_lan(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    api.grant_events()?;
    create_nodes(&api)?;
    // The guest is created first, so that it is older than the holder.
    let spec = json!({"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{"port": 81}]});
    api.create(KUBE_SYSTEM_SERVICES, &json!({"metadata": {"name": "guest"}, "spec": spec}))?;
    for number in 1..=2 {
        let spec = lan_spec(cluster, number)?.switch("servicesElection");
        cluster.site.vipcast(number, &spec)?.wait_log(&event("placement_active"), TIMEOUT)?;
    }

    set_arp_ignore(cluster, 1)?;
    let result = expect_hosts_protected(cluster, &api).and_then(|()| expect_holder_protected(cluster, &api));
    api.delete(&format!("{KUBE_SYSTEM_SERVICES}/guest"))?;
    set_arp_ignore(cluster, 0)?;
    result?;
    expect_dual_stack_sharing(cluster, &api)
}

/// kube-proxy's `strictARP` sets this to 1.
fn set_arp_ignore(cluster: &Cluster, value: u8) -> Result<()> {
    let setting = format!("net.ipv4.conf.all.arp_ignore={value}");
    cluster.site.lab.nodes.iter().try_for_each(|node| node.sysctl(&[&setting]))
}

fn expect_hosts_protected(cluster: &mut Cluster, api: &Api) -> Result<()> {
    let other_host = neighbor_host(&mut cluster.site)?;
    let mut conflicts = Vec::new();
    let mut services = Vec::new();
    let annotations =
        [(SELECTOR, "rack=none"), (VIP_HOST, "n1"), (INTERFACE, "missing"), (INTERFACE, Net::Management.device())];
    for (annotation, number) in annotations.into_iter().zip(80..) {
        let address = lan_address(number);
        conflicts.push(occupy(&other_host, address)?);
        services.push((ready_service(api, &format!("taken-{number}"), address, &[annotation])?, address));
    }

    // A Service without pods gets a free address. That host starts before the pods do.
    let late_ip = lan_address(85);
    let late = Service::at(api, "late", &late_ip.to_string())?;
    late.wait_status(&[&late_ip.to_string()], TIMEOUT)?;
    let late_conflict = occupy(&other_host, late_ip)?;
    // kube-proxy in IPVS mode binds every address in a status, which must not pass for an announcement.
    let mut ipvs_links = Vec::new();
    for node in &cluster.site.lab.nodes {
        ipvs_links.push(NetworkChange::ip(node, "link add kube-ipvs0 type bridge", "link del kube-ipvs0")?);
        node.ip(&format!("address add {late_ip}/32 dev kube-ipvs0"))?;
    }
    annotate(&late, &json!({VIP_HOST: "n1"}))?;
    late.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;

    for (service, address) in &services {
        wait_refused(service, CONFLICT_REMEDY)?;
        expect_bound_on(cluster, *address, &[])?;
    }
    wait_refused(&late, CONFLICT_REMEDY)?;
    expect_bound_on(cluster, late_ip, &[])?;

    // The Service gets the address once the host is gone.
    drop(ipvs_links);
    drop(late_conflict);
    late.wait_status(&[&late_ip.to_string()], TIMEOUT)?;
    services.iter().try_for_each(|(service, _)| service.delete())
}

fn expect_holder_protected(cluster: &Cluster, api: &Api) -> Result<()> {
    let address = lan_address(WEB_HOST);
    let web = Service::at(api, "web", &address.to_string())?;
    let unannounced = format!("unannounced.vipcast.io/{address}");
    wait_conditions(|| web.object(), &["vipcast.io/Assigned", &unannounced])?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    wait_conditions(|| web.object(), &["vipcast.io/Assigned"])?;
    let owner = wait_owner(cluster, address)?;

    // The guest joins on a free port, and only then names another interface.
    let path = format!("{KUBE_SYSTEM_SERVICES}/guest");
    let guest = || Ok(api.request("GET", &path, None)?.1);
    let annotations = json!({ADDRESSES: address, "kube-vip.io/allow-reconcile-without-endpoints": "true"});
    api.merge(&path, &json!({"metadata": {"annotations": annotations}}))?;
    wait_conditions(guest, &["vipcast.io/Assigned", &format!("joined.vipcast.io/{address}")])?;

    // Its second address is in a subnet that only the other node has. The shared one does not follow it there.
    let other = if owner == 1 { 2 } else { 1 };
    let _subnet = NetworkChange::address(cluster.site.node(other)?, "10.76.0.12/24", Net::Data.device())?;
    api.merge(&path, &json!({"metadata": {"annotations": {ADDRESSES: format!("{address},10.76.0.80")}}}))?;
    wait_bound_on(cluster, "10.76.0.80".parse()?, &[other])?;
    expect_bound_on(cluster, address, &[owner])?;

    api.merge(&path, &json!({"metadata": {"annotations": {ADDRESSES: address, INTERFACE: Net::Management.device()}}}))?;

    let events = || api.events("/api/v1/namespaces/kube-system/events", "Service", "guest");
    wait_warning(events, "is held by a Service of another namespace")?;
    wait_conditions(guest, &[])?;
    expect_bound_on(cluster, address, &[owner])
}

fn wait_conditions(read: impl Fn() -> Result<Value>, expected: &[&str]) -> Result<()> {
    wait::until(&format!("the conditions {expected:?}"), TIMEOUT, || {
        let object = read()?;
        let types: Vec<_> = object.items_at("/status/conditions").iter().map(|one| one.text_at("/type")).collect();
        ensure!(types == expected, "the conditions are {types:?}");
        Ok(())
    })
}

/// A Service joins an IPv4 and an IPv6 address that have different leases. One node then announces both.
fn expect_dual_stack_sharing(cluster: &Cluster, api: &Api) -> Result<()> {
    let addresses = [lan_address(WEB_HOST), Net::Data.v6(WEB_HOST).into()];
    let [ipv4, ipv6] = addresses.map(|address| address.to_string());
    let annotations = [(ADDRESSES, ipv6.as_str()), ("kube-vip.io/leaseName", "six"), (SELECTOR, "rack=r2")];
    let six = Service::create(api, "six", &annotations, &json!({"ipFamilies": ["IPv6"]}))?;
    six.wait_status(&[&ipv6], TIMEOUT)?;
    six.set_endpoints6(IPV6_SLICE, &[ready_on("n3")])?;

    let spec = json!({"ipFamilyPolicy": "RequireDualStack", "ports": [{"name": "http", "port": 82}]});
    let both = Service::create(api, "both", &[(ADDRESSES, &format!("{ipv4},{ipv6}"))], &spec)?;
    both.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    both.set_endpoints6(IPV6_SLICE, &[ready_on("n3")])?;
    both.wait_status(&[&ipv4, &ipv6], TIMEOUT)?;
    wait_host(&both, 2)?;
    addresses.into_iter().try_for_each(|address| wait_bound_on(cluster, address, &[2]))
}

/// n1 refuses what only n2, the control plane on n3 or the API knows to be in use, even after n2 has stopped.
pub(super) fn reserved(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    create_nodes(&api)?;
    api.merge(&format!("{NODES}/n2"), &json!({"spec": {"podCIDR": "10.244.2.0/24", "podCIDRs": ["10.244.2.0/24"]}}))?;

    let n2 = cluster.site.node(2)?.clone();
    let _address = NetworkChange::address(&n2, "10.76.0.12/24", Net::Data.device())?;
    let route = "default table 76 nexthop via 10.76.0.1 nexthop via 10.76.0.2";
    let _route = NetworkChange::ip(&n2, &format!("route add {route}"), &format!("route del {route}"))?;
    let other_rack = start_bgp_nodes(cluster, &[2], &[&bird])?;
    let vip = lan_address(services::CONTROL_PLANE_HOST);
    let control_plane = lan_spec(cluster, 3)?.without("services").switch("controlplane").flag("address", vip);
    cluster.site.vipcast(3, &control_plane)?;
    wait_reservation(&api, "plndr-svcs-lock-reserved.n2")?;
    wait_reservation(&api, "plndr-cp-lock-reserved.n3")?;
    other_rack.iter().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))?;

    let cases: [(IpAddr, &str); 5] = [
        ("10.76.0.12".parse()?, "belongs to a node"),
        ("10.76.0.2".parse()?, "belongs to a router"),
        (vip, "is a control-plane VIP"),
        ("10.244.2.9".parse()?, "is in the pod network 10.244.2.0/24"),
        ("10.96.0.77".parse()?, "is in the Service network 10.96.0.0/16"),
    ];
    let mut services = Vec::new();
    for (number, (address, _)) in cases.iter().enumerate() {
        services.push(ready_service(&api, &format!("reserved-{number}"), *address, &[])?);
    }
    ready_service(&api, "web", WEB_IP.parse()?, &[])?;
    start_bgp_nodes(cluster, &[1], &[&bird])?;
    wait_nodes(&bird, WEB_IP, &[1])?;
    for (service, (address, reason)) in services.iter().zip(cases) {
        wait_refused(service, reason)?;
        wait_nodes(&bird, &address.to_string(), &[])?;
    }

    // The administrator releases the addresses of a retired node.
    api.delete(&format!("{LEASES}/plndr-svcs-lock-reserved.n2"))?;
    wait_nodes(&bird, "10.76.0.12", &[1])?;
    follows_default_routes(&api, cluster.site.node(1)?)
}

/// n1 reads its default routes again when a link changes, also if the kernel has removed one without a notification.
fn follows_default_routes(api: &Api, n1: &Host) -> Result<()> {
    let _uplink = NetworkChange::ip(n1, "link add second0 up type veth peer name second1", "link del second0")?;
    n1.ip("link set second1 up")?;
    n1.ip("address add 10.75.0.11/24 dev second0")?;
    for router in ["10.75.0.1", "10.75.0.2"] {
        n1.ip(&format!("route replace default table 75 via {router}"))?;
        let _pod = NetworkChange::ip(n1, "link add pod0 type veth peer name pod1", "link del pod0")?;
        wait_second_routers(api, &[router])?;
    }
    n1.ip("address del 10.75.0.11/24 dev second0")?;
    wait_second_routers(api, &[])
}

/// Waits until these are the routers in 10.75.0.0/24 that n1 reserves.
fn wait_second_routers(api: &Api, expected: &[&str]) -> Result<()> {
    wait::until(&format!("the reserved routers {expected:?}"), TIMEOUT, || {
        let lease = api.lease_at(&format!("{LEASES}/plndr-svcs-lock-reserved.n1"))?.context("no Lease")?;
        let record: Value = serde_json::from_str(lease.annotation("vipcast.io/reserved").context("no record")?)?;
        let routers = record.items_at("/routers").iter().filter_map(Value::as_str);
        let actual: Vec<&str> = routers.filter(|router| router.starts_with("10.75.")).collect();
        ensure!(actual == expected, "the record is {record}");
        Ok(())
    })
}

pub(super) fn wait_reservation(api: &Api, name: &str) -> Result<()> {
    wait::until(&format!("the Lease {name}"), TIMEOUT, || {
        ensure!(api.lease_at(&format!("{LEASES}/{name}"))?.is_some(), "it does not exist");
        Ok(())
    })
}
