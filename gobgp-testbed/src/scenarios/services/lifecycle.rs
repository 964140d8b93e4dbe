//! Services across node restarts and failures, and alongside the control plane and other load balancers.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::observe::{expect_bound_on, owners, status_document, wait_bound_on, wait_nodes, wait_owner};
use super::{WEB_HOST, WEB_IP, host_prefix, lan_address, lan_spec, spec};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{Net, node_address};
use crate::outcome::timing;
use crate::parts::api::{Api, LEASE};
use crate::parts::client_go::{Candidate, CandidateConfig, Timing, Version};
use crate::parts::probe::Probe;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{SERVICES, Service, ready_on};
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{MAIN_SLICE, SessionWatch, VIP_ADDRESS, print_timing, wait_first_reply};
use crate::site::PREFIX;
use crate::{clock, wait};

/// Restarts and kills nodes while a client pings a Service whose address all three have bound.
pub(super) fn rolling(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster
        .site
        .router(RouterKind::Bird, RouterConfig { multipath: true, ..RouterConfig::new(RouterKind::Bird) })?;
    let address = VIP_ADDRESS;
    let api = cluster.api(1)?;
    let web = Service::at(&api, "web", &address.to_string())?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;

    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        vipcasts.push(start_node_with_bound_addresses(cluster, &bird, number)?);
    }
    wait_nodes(&bird, &address.to_string(), &[1, 2, 3])?;
    let probe = Probe::start(&cluster.site.lab.client, address, Duration::from_millis(2))?;
    wait_first_reply(&probe)?;

    // Restart one node after the other.
    let from = clock::now();
    for (vipcast, number) in vipcasts.iter_mut().zip(1..) {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
        *vipcast = start_node_with_bound_addresses(cluster, &bird, number)?;
        wait_nodes(&bird, &address.to_string(), &[1, 2, 3])?;
    }

    let outage = probe.longest_gap(from, clock::now())?;
    print_timing("longest outage during a rolling restart", outage);
    timing!(outage < Duration::from_millis(500), "the outage lasted {outage:?}");

    // Kill n1. Its session closes, so the router uses the other nodes.
    let from = clock::now();
    vipcasts.first().context("no vipcast")?.kill();
    wait_nodes(&bird, &address.to_string(), &[2, 3])?;
    wait::until("another node to answer", TIMEOUT, || {
        let replies = probe.replies_by_node(clock::now().saturating_sub(Duration::from_millis(200)))?;
        ensure!(replies.keys().any(|node| *node != Some(1)), "the recent replies came from {replies:?}");
        Ok(())
    })?;
    print_timing("longest outage after killing one node", probe.longest_gap(from, clock::now())?);
    web.delete()
}

/// Starts a BGP node that binds the addresses that it advertises.
fn start_node_with_bound_addresses(cluster: &mut Cluster, router: &Router, number: u8) -> Result<Rc<Process>> {
    let spec = spec(cluster, number, &[router])?.switch("bgpAttachIPToInterface");
    cluster.site.vipcast(number, &spec)
}

/// Only the leader advertises the control-plane VIP. All nodes, including a worker, advertise the Service regardless of
/// that lease.
pub(super) fn hybrid(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster
        .site
        .router(RouterKind::Bird, RouterConfig { multipath: true, ..RouterConfig::new(RouterKind::Bird) })?;
    let api = cluster.api(1)?;
    let web = Service::at(&api, "web", WEB_IP)?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let mut spec = cluster.spec(number, &[&bird])?.switch("services");
        if number == 3 {
            // n3 is a worker without a local API server.
            spec = spec.flag("controlPlaneHealthCheckAddress", "https://127.0.0.1:1/readyz");
        }
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }

    wait_nodes(&bird, WEB_IP, &[1, 2, 3])?;
    let leader = cluster.wait_leader(TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    wait::until("n3 to serve only Services", TIMEOUT, || {
        let worker = status_document(cluster.site.node(3)?)?;
        let state = worker.pointer("/fitness/state");
        ensure!(state == Some(&json!("services-only")), "the state is {state:?}");
        Ok(())
    })?;
    let watches: Vec<SessionWatch<'_>> =
        vipcasts.iter().map(|vipcast| SessionWatch::new(vipcast, RouterKind::Bird.address())).collect();

    // Another program takes the lease.
    let rival_lease = json!({"spec": {"holderIdentity": "rival", "leaseDurationSeconds": 600, "leaseTransitions": 99}});
    api.merge(LEASE, &rival_lease)?;
    wait::until("the control plane's route to be withdrawn", TIMEOUT, || {
        let remaining = bird.paths(PREFIX)?;
        ensure!(remaining.is_empty(), "the router has {remaining:?}");
        Ok(())
    })?;
    wait_nodes(&bird, WEB_IP, &[1, 2, 3])?;
    watches.iter().try_for_each(SessionWatch::expect_unchanged)?;
    for vipcast in &vipcasts {
        vipcast.never_logged(&event("route_withdrawn").field("prefix", host_prefix(WEB_IP)))?;
    }

    web.delete()
}

/// kube-vip 0.8 does not mark its addresses and leaves them bound when it exits.
pub(super) fn leftovers(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let device = Net::Data.device();
    let add_leftover =
        |number, address: IpAddr| cluster.site.node(number)?.ip(&format!("address add {address}/32 dev {device}"));

    // In ARP mode, two nodes have the address. It stays only on the owner.
    let address = lan_address(WEB_HOST);
    let web = service_with_status(&api, "web", address)?;
    for number in [1, 2] {
        add_leftover(number, address)?;
    }

    let n1 = lan_spec(cluster, 1)?.start(cluster.site.node(1)?)?;
    n1.wait_log(&event("address_bound").vip(address), TIMEOUT)?;
    let n2 = lan_spec(cluster, 2)?.start(cluster.site.node(2)?)?;
    ensure!(wait_owner(cluster, address)? == 1, "n1 lost the address");
    for vipcast in [n2, n1] {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }

    web.delete()?;

    // In BGP mode, the address is recognized as a leftover, and is gone once the Service is deleted.
    let address: IpAddr = WEB_IP.parse()?;
    let web = service_with_status(&api, "routed", address)?;
    add_leftover(1, address)?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let spec = spec(cluster, 1, &[&bird])?.flag("interface", device);

    // The announcer looks for a leftover only while a Service claims the address.
    cluster.site.vipcast(1, &spec)?.wait_log(&event("address_leftover").vip(address), TIMEOUT)?;
    wait_nodes(&bird, WEB_IP, &[1])?;
    web.delete()?;
    wait_bound_on(cluster, address, &[])
}

/// Creates a ready Service whose status already has its address, as kube-vip would have left it.
fn service_with_status(api: &Api, name: &str, address: IpAddr) -> Result<Service> {
    let service = Service::at(api, name, &address.to_string())?;
    let ingress = json!({"status": {"loadBalancer": {"ingress": [{"ip": address}]}}});
    api.merge(&format!("{SERVICES}/{name}/status"), &ingress)?;
    service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    Ok(service)
}

/// kube-vip holds the Services lease on one node, and MetalLB handles the Services of its class.
pub(super) fn beside_other_controllers(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let address = lan_address(WEB_HOST);
    let web = Service::at(&api, "web", &address.to_string())?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;

    // MetalLB records its assignment in the status.
    let metallb_class = json!({"loadBalancerClass": "metallb.io/metallb"});
    let metallb_ip = lan_address(WEB_HOST + 1);
    let metallb_service = Service::create(&api, "other", &[], &metallb_class)?;
    metallb_service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    let ingress = json!({"status": {"loadBalancer": {"ingress": [{"ip": metallb_ip, "ipMode": "VIP"}]}}});
    api.merge(&format!("{SERVICES}/other/status"), &ingress)?;

    // client-go's leader election stands in for kube-vip. While it holds the lease, no vipcast serves.
    let node = cluster.site.node(1)?;
    let config =
        CandidateConfig { lease: "plndr-svcs-lock", identity: "n1", version: Version::Current, timing: Timing::FAST };
    let kube_vip = Candidate::start(node, &cluster.kubeconfig(1)?, config)?;
    kube_vip.wait_event("started leading", TIMEOUT)?;
    for number in 2..=3 {
        let spec = lan_spec(cluster, number)?;
        cluster.site.vipcast(number, &spec)?;
    }

    wait::holds("no vipcast to have the address", Duration::from_secs(7), || expect_bound_on(cluster, address, &[]))?;

    // Once it stops, vipcast takes over its Service and leaves MetalLB's alone.
    kube_vip.process().term()?;
    let owner = wait_owner(cluster, address)?;
    ensure!(owner != 1, "the address is bound on n1");
    web.wait_status(&[&address.to_string()], TIMEOUT)?;
    ensure!(owners(cluster, metallb_ip)?.is_empty(), "vipcast bound MetalLB's address");
    metallb_service.wait_status(&[&metallb_ip.to_string()], TIMEOUT)?;
    [web, metallb_service].iter().try_for_each(Service::delete)
}
