//! Placement of Service addresses on nodes that differ in network, health and labels.

use super::lan::{lan_spec, owners, wait_host, wait_owner};
use super::*;
use crate::host::Host;
use crate::lan::AddressMonitor;
use crate::outcome::timing;
use crate::parts::service::{SERVICES, ready_on, terminating_on};
use crate::scenarios::expect::Undo;

const EXCLUDE: &str = "node.kubernetes.io/exclude-from-external-load-balancers";
const SELECTOR: &str = "vipcast.io/node-selector";

/// Waits until exactly these nodes have the address on their LAN interface.
fn wait_bound_on(cluster: &Cluster, address: IpAddr, nodes: &[u8]) -> Result<()> {
    wait::until(&format!("{address} to be on {nodes:?}"), TIMEOUT, || {
        let bound_on = owners(cluster, address)?;
        ensure!(bound_on == nodes, "the address is bound on {bound_on:?}");
        Ok(())
    })
}

/// Creates the Nodes `n1` to `n3`, ready and labelled `rack=rN`.
fn create_nodes(api: &Api) -> Result<()> {
    for number in 1..=3 {
        let meta = json!({"name": format!("n{number}"), "labels": {"rack": format!("r{number}")}});
        let addresses = json!([{"type": "InternalIP", "address": Net::Management.v4(10 + number)}]);
        let status = json!({"addresses": addresses, "conditions": [{"type": "Ready", "status": "True"}]});
        api.create(NODES, &json!({"apiVersion": "v1", "kind": "Node", "metadata": meta, "status": status}))?;
    }
    Ok(())
}

fn set_condition(api: &Api, number: u8, kind: &str, status: &str) -> Result<()> {
    let conditions = json!({"status": {"conditions": [{"type": kind, "status": status}]}});
    api.merge(&format!("{NODES}/n{number}/status"), &conditions)
}

/// Labels a Node as excluded from load balancers.
fn exclude(api: &Api, number: u8) -> Result<()> {
    api.merge(&format!("{NODES}/n{number}"), &json!({"metadata": {"labels": {EXCLUDE: ""}}}))
}

/// Undoes [`exclude`].
fn include(api: &Api, number: u8) -> Result<()> {
    api.merge(&format!("{NODES}/n{number}"), &json!({"metadata": {"labels": {EXCLUDE: null}}}))
}

/// A Service with a ready endpoint on n3.
fn service(api: &Api, name: &str, address: IpAddr, annotations: &[(&str, &str)]) -> Result<Service> {
    let address = address.to_string();
    let mut all_annotations = vec![(ADDRESSES, address.as_str())];
    all_annotations.extend_from_slice(annotations);
    let service = Service::create(api, name, &all_annotations, &json!({}))?;
    service.set_endpoints("a", &[ready_on("n3")])?;
    Ok(service)
}

fn wait_warning(service: &Service, text: &str) -> Result<()> {
    wait::until(&format!("a warning about {text:?}"), TIMEOUT, || {
        let events = service.events()?;
        ensure!(events.iter().any(|event| event.starts_with("Warning") && event.contains(text)), "{events:#?}");
        Ok(())
    })
}

fn start_proxy(cluster: &Cluster, number: u8) -> Result<Process> {
    kubeproxy::start(cluster.site.node(number)?, Net::Management.v4(10 + number), &cluster.admin_kubeconfig(number)?)
}

/// Makes kube-proxy's health endpoint report an error, as it does before the cluster autoscaler deletes a Node.
fn fail_proxy(api: &Api, number: u8) -> Result<()> {
    let taint = json!({"key": "ToBeDeletedByClusterAutoscaler", "effect": "NoSchedule"});
    api.merge(&format!("{NODES}/n{number}"), &json!({"spec": {"taints": [taint]}}))
}

fn stop_forwarding(cluster: &Cluster) -> Result<()> {
    cluster.site.lab.nodes.iter().try_for_each(|node| node.sysctl(&["net.ipv4.ip_forward=0"]))
}

fn start_node(cluster: &mut Cluster, number: u8) -> Result<Rc<Process>> {
    let spec = lan_spec(cluster, number)?;
    cluster.site.vipcast(number, &spec)
}

/// A rollout of a Service with policy Local, and a restart of the only node that can serve it.
pub(super) fn local(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let neighbor = cluster.site.host("neighbour", 70)?;
    let address = IpAddr::V4(Net::Data.v4(76));
    let monitor = AddressMonitor::watch(&cluster.site.lab)?;
    let policy = json!({"externalTrafficPolicy": "Local"});
    let web = Service::create(&api, "web", &[(ADDRESSES, &address.to_string())], &policy)?;

    start_node(cluster, 1)?.wait_log(&event("placement_active"), TIMEOUT)?;
    web.wait_status(&[&address.to_string()], TIMEOUT)?;
    start_node(cluster, 2)?;
    let third = start_node(cluster, 3)?;

    web.set_endpoints("a", &[ready_on("n2")])?;
    wait_host(&web, 2)?;
    third.wait_log(&event("placement_active"), TIMEOUT)?;
    let probe = Probe::start(&neighbor, address, Duration::from_millis(5))?;
    probe.wait_reply(2, Duration::ZERO, TIMEOUT)?;

    let from = clock::now();
    web.set_endpoints("a", &[ready_on("n2"), ready_on("n3")])?;
    web.set_endpoints("a", &[terminating_on("n2"), ready_on("n3")])?;
    let moved_at = probe.wait_reply(3, from, TIMEOUT)?;
    print_timing("move to the new pod's node", moved_at.saturating_sub(from));
    wait_bound_on(cluster, address, &[3])?;
    web.set_endpoints("a", &[ready_on("n3")])?;
    wait_host(&web, 3)?;
    ensure!(probe.lost(from)? == 0, "{} pings were lost in the rollout", probe.lost(from)?);
    print_timing("dual ownership in the rollout", monitor.dual_owned_for(address, from)?);

    let from = clock::now();
    third.term()?;
    third.wait_exit(TIMEOUT)?;
    start_node(cluster, 3)?.wait_log(&event("garp_sent"), TIMEOUT)?;
    wait::holds("the address to outlive its old lifetime", Duration::from_secs(5), || {
        ensure!(owners(cluster, address)? == [3], "n3 is not the only owner");
        Ok(())
    })?;

    print_timing("outage in a restart of the only eligible node", probe.longest_gap(from, clock::now())?);
    ensure!(probe.lost(from)? == 0, "{} pings were lost in the restart", probe.lost(from)?);
    web.delete()
}

/// Placement follows networks, interfaces and selectors, and can share the control-plane VIP.
pub(super) fn networks(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let control_plane_vip = IpAddr::V4(Net::Data.v4(75));
    api.grant_events()?;
    create_nodes(&api)?;

    let nodes = cluster.site.lab.nodes.clone();
    let metallb = cluster.site.host("neighbour", 70)?;
    // Only n1 and n2 are in the second subnet.
    let _attached = nodes.iter().zip(1..=2).map(|(node, number)| attach(node, number)).collect::<Result<Vec<_>>>()?;
    for number in 1..=3 {
        let spec = lan_spec(cluster, number)?.switch("servicesElection").switch("servicesShareControlPlaneVIP");
        let spec = spec.switch("controlplane").flag("address", control_plane_vip);
        cluster.site.vipcast(number, &spec)?.wait_log(&event("placement_active"), TIMEOUT)?;
    }

    let nowhere = service(&api, "nowhere", Net::Data.v4(80).into(), &[(SELECTOR, "rack=r9")])?;
    let on_lan = |host_number: u8| IpAddr::from([10, 76, 0, 100 + host_number]);
    for host_number in 0..6 {
        service(&api, &format!("lan-{host_number}"), on_lan(host_number), &[])?;
    }

    wait::until("the addresses to be spread over the attached nodes", TIMEOUT, || {
        let mut all = (0..6).map(|host_number| owners(cluster, on_lan(host_number))).collect::<Result<Vec<_>>>()?;
        all.sort();
        ensure!(all.concat() == [1, 1, 1, 2, 2, 2], "the owners are {all:?}");
        Ok(())
    })?;

    let managed = IpAddr::V4(Net::Management.v4(77));
    let automatic = service(&api, "auto", managed, &[("kube-vip.io/serviceInterface", "auto"), (SELECTOR, "rack=r3")])?;
    wait_host(&automatic, 3)?;
    cluster.site.node(3)?.expect_bound(Net::Management.device(), managed)?;
    let preferred = service(&api, "preferred", Net::Data.v4(81).into(), &[("vipcast.io/preferred-nodes", "n2,n3")])?;
    wait_host(&preferred, 2)?;

    // A Service may share the control-plane VIP, but not the API server's port.
    let shared = service(&api, "shared", control_plane_vip, &[])?;
    shared.wait_status(&[&control_plane_vip.to_string()], TIMEOUT)?;
    let ports = json!({"ports": [{"name": "api", "protocol": "TCP", "port": 6443}]});
    let clash = Service::create(&api, "clash", &[(ADDRESSES, &control_plane_vip.to_string())], &ports)?;
    wait_warning(&clash, "port 6443/TCP")?;

    expect_inherited_address(cluster, &api, &metallb)?;

    wait_warning(&nowhere, &format!("no node matches {SELECTOR}"))?;
    nowhere.wait_status(&[&Net::Data.v4(80).to_string()], TIMEOUT)?;
    let is_served = nowhere.events()?.iter().any(|event| event.starts_with("Normal Served"));
    ensure!(!is_served, "the Service is reported as served");
    ensure!(owners(cluster, control_plane_vip)?.len() == 1, "the control-plane VIP does not have one owner");
    expect_owner_references(&api)
}

/// Another load balancer wrote a Service's status. vipcast takes the address once that speaker stops answering.
fn expect_inherited_address(cluster: &Cluster, api: &Api, other_speaker: &Host) -> Result<()> {
    let speaker = attach(other_speaker, 90)?;
    let inherited = Service::create(api, "inherited", &[], &json!({}))?;
    let address = IpAddr::from([10, 76, 0, 90]);
    let status = json!({"status": {"loadBalancer": {"ingress": [{"ip": address}]}}});
    api.merge(&format!("{SERVICES}/inherited/status"), &status)?;
    inherited.set_endpoints("a", &[ready_on("n3")])?;

    wait_warning(&inherited, "--arpTakeAddress")?;
    wait_bound_on(cluster, address, &[])?;

    drop(speaker);
    wait_owner(cluster, address)?;
    Ok(())
}

/// Gives a host an address in a second subnet of the data network, until the result is dropped.
fn attach(host: &Host, host_number: u8) -> Result<Undo> {
    let address = format!("10.76.0.{host_number}/24 dev {}", Net::Data.device());
    Undo::ip(host, &format!("address add {address}"), &format!("address del {address}"))
}

fn expect_owner_references(api: &Api) -> Result<()> {
    let (_, node) = api.request("GET", &format!("{NODES}/n2"), None)?;
    for name in ["plndr-svcs-lock-member.n2", "plndr-svcs-lock.n2", "plndr-cp-lock.n2"] {
        wait::until(&format!("the Node to own the Lease {name}"), TIMEOUT, || {
            let lease = api.lease_at(&format!("{LEASES}/{name}"))?.context("there is no such Lease")?;
            let owner = lease.0.pointer("/metadata/ownerReferences/0/uid");
            ensure!(owner.is_some() && owner == node.pointer("/metadata/uid"), "its owner is {owner:?}");
            Ok(())
        })?;
    }
    Ok(())
}

/// In ARP mode, an unhealthy node yields only while another node can serve.
pub(super) fn health(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let address = IpAddr::V4(Net::Data.v4(76));
    let control_plane_vip = IpAddr::V4(Net::Data.v4(75));
    create_nodes(&api)?;
    let web = service(&api, "web", address, &[])?;
    let proxies = [start_proxy(cluster, 1)?, start_proxy(cluster, 2)?];

    let mut vipcasts = Vec::new();
    for number in 1..=2 {
        wait::until("kube-proxy", TIMEOUT, || {
            cluster.site.node(number)?.exec("curl", &["-fsS", "127.0.0.1:10256/healthz"])
        })?;
        let spec = lan_spec(cluster, number)?.switch("servicesHonorExcludeLabel");
        vipcasts.push(cluster.site.vipcast(number, &spec.switch("controlplane").flag("address", control_plane_vip))?);
        wait_bound_on(cluster, control_plane_vip, &[1])?;
        wait_host(&web, 1)?;
    }

    // An excluded node still ranks above one whose network is unavailable.
    exclude(&api, 1)?;
    wait_bound_on(cluster, address, &[2])?;
    set_condition(&api, 2, "NetworkUnavailable", "True")?;
    wait_bound_on(cluster, address, &[1])?;
    set_condition(&api, 2, "NetworkUnavailable", "False")?;
    wait_bound_on(cluster, address, &[2])?;

    let from = clock::now();
    proxies[1].kill();
    wait::holds("the address to stay while kube-proxy may restart", Duration::from_secs(29), || {
        ensure!(owners(cluster, address)? == [2], "the address moved after {:?}", clock::since(from));
        Ok(())
    })?;
    wait_bound_on(cluster, address, &[1])?;
    print_timing("move after kube-proxy was killed", clock::since(from));
    timing!(clock::since(from) < Duration::from_secs(36), "the move took {:?}", clock::since(from));

    let from = clock::now();
    fail_proxy(&api, 1)?;
    vipcasts.first().context("no vipcast")?.wait_log(&event("kube_proxy_unhealthy"), TIMEOUT)?;
    wait_bound_on(cluster, address, &[2])?;
    timing!(clock::since(from) < Duration::from_secs(8), "the move took {:?}", clock::since(from));

    api.delete(&format!("{NODES}/n2"))?;
    wait_bound_on(cluster, address, &[1])?;
    for vipcast in &vipcasts {
        vipcast.never_logged(&event("address_unbound").vip(control_plane_vip))?;
    }

    stop_forwarding(cluster)
}

/// Without an election, an unhealthy node withdraws only while a healthier one advertises.
pub(super) fn ecmp(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf { multipath: true, ..Conf::new(Kind::Bird) })?;
    let api = cluster.api(1)?;
    create_nodes(&api)?;
    let web = service(&api, "web", ONE.parse()?, &[])?;
    service(&api, "selected", TWO.parse()?, &[(SELECTOR, "rack in (r1)")])?;

    // n3 is a healthy Node that does not run vipcast.
    let mut vipcasts = Vec::new();
    for number in 1..=2 {
        let spec = spec(cluster, number, &[&bird])?.switch("servicesHonorExcludeLabel");
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    wait_nodes(&bird, ONE, &[1, 2])?;
    wait_nodes(&bird, TWO, &[1])?;

    // A Node that is not ready withdraws, until the other one is not ready either.
    set_condition(&api, 1, "Ready", "False")?;
    wait_nodes(&bird, ONE, &[2])?;
    set_condition(&api, 2, "Ready", "Unknown")?;
    wait_nodes(&bird, ONE, &[1, 2])?;
    for number in 1..=2 {
        set_condition(&api, number, "Ready", "True")?;
    }

    exclude(&api, 2)?;
    wait_nodes(&bird, ONE, &[1])?;
    include(&api, 2)?;

    let _proxy = start_proxy(cluster, 2)?;
    wait_nodes(&bird, ONE, &[2])?;
    fail_proxy(&api, 2)?;
    wait_nodes(&bird, ONE, &[1, 2])?;
    set_condition(&api, 2, "Ready", "False")?;
    wait_nodes(&bird, ONE, &[1])?;

    api.delete(&format!("{NODES}/n2"))?;
    wait::holds("a deleted Node to stay withdrawn", Duration::from_secs(2), || {
        let paths = bird.paths(&prefix(ONE))?;
        ensure!(paths.len() == 1, "the router has {paths:?}");
        Ok(())
    })?;
    vipcasts.first().context("no vipcast")?.never_logged(&event("route_withdrawn").field("prefix", prefix(TWO)))?;
    stop_forwarding(cluster)?;
    web.delete()
}
