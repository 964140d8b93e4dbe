//! Placement of Service addresses by endpoints, networks and labels.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, NetworkChange, neighbor_host, policy_local, print_timing, wait_warning};
use crate::host::Host;
use crate::lab::Net;
use crate::lan::AddressMonitor;
use crate::parts::api::{Api, LEASES, NODES};
use crate::parts::apiserver;
use crate::parts::probe::Probe;
use crate::parts::service::{ADDRESSES, Service, ready_on, terminating_on};
use crate::support::services::observe::{owners, wait_bound_on, wait_host, wait_owner};
use crate::support::services::{
    CONTROL_PLANE_HOST, SELECTOR, WEB_HOST, create_nodes, lan_address, lan_spec, ready_service, start_lan_node,
    write_foreign_status,
};
use crate::wait::{self, TIMEOUT};

const PING_INTERVAL: Duration = Duration::from_millis(5);
/// Longer than the lifetime that the stopped process has left on the address.
const PAST_LIFETIME: Duration = Duration::from_secs(5);

// The host numbers of the Services' addresses in `networks`.
/// In the management network.
const MANAGEMENT_HOST: u8 = 77;
/// Its selector matches no node.
const UNMATCHED_HOST: u8 = 80;
/// It has preferred nodes.
const PREFERRED_HOST: u8 = 81;
/// In the second subnet: three for each of its two nodes.
const SECOND_SUBNET_HOSTS: [u8; 6] = [100, 101, 102, 103, 104, 105];

/// A rollout of a Service with policy Local, and a restart of the only node that can serve it.
pub(super) fn local(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let neighbor = neighbor_host(&mut cluster.site)?;
    let address = lan_address(WEB_HOST);
    let monitor = AddressMonitor::watch(&cluster.site.lab)?;
    let web = Service::create(&api, "web", &[(ADDRESSES, &address.to_string())], &policy_local())?;

    // n1 starts alone and leads, so the steps below move the address but not the lease.
    start_lan_node(cluster, 1)?.wait_log(&event("placement_active"), TIMEOUT)?;
    web.wait_status(&[&address.to_string()], TIMEOUT)?;
    start_lan_node(cluster, 2)?;
    let n3 = start_lan_node(cluster, 3)?;

    web.set_endpoints(MAIN_SLICE, &[ready_on("n2")])?;
    wait_host(&web, 2)?;
    n3.wait_log(&event("placement_active"), TIMEOUT)?;
    let probe = Probe::start(&neighbor, address, PING_INTERVAL)?;
    probe.wait_reply(2, Duration::ZERO, TIMEOUT)?;

    // The rollout replaces the pod on n2 with one on n3.
    let from = clock::now();
    web.set_endpoints(MAIN_SLICE, &[ready_on("n2"), ready_on("n3")])?;
    web.set_endpoints(MAIN_SLICE, &[terminating_on("n2"), ready_on("n3")])?;
    let moved_at = probe.wait_reply(3, from, TIMEOUT)?;
    print_timing("move to the new pod's node", moved_at.saturating_sub(from));
    wait_bound_on(cluster, address, &[3])?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    wait_host(&web, 3)?;
    ensure!(probe.lost(from)? == 0, "{} pings were lost in the rollout", probe.lost(from)?);
    print_timing("dual ownership in the rollout", monitor.dual_owned_for(address, from)?);

    // No other node is eligible, so the address stays bound while vipcast restarts.
    let from = clock::now();
    n3.term()?;
    n3.wait_exit(TIMEOUT)?;
    start_lan_node(cluster, 3)?.wait_log(&event("garp_sent"), TIMEOUT)?;
    wait::holds("the address to outlive its old lifetime", PAST_LIFETIME, || {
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
    let control_plane_vip = lan_address(CONTROL_PLANE_HOST);
    api.grant_events()?;
    create_nodes(&api)?;

    let nodes = cluster.site.lab.nodes.clone();
    let other_speaker = neighbor_host(&mut cluster.site)?;
    // Only n1 and n2 are in the second subnet.
    let mut attachments = Vec::new();
    for (node, number) in nodes.iter().zip(1..=2) {
        attachments.push(attach_to_second_subnet(node, number)?);
    }
    for number in 1..=3 {
        let spec = lan_spec(cluster, number)?.switch("servicesElection").switch("servicesShareControlPlaneVIP");
        let spec = spec.switch("controlplane").flag("address", control_plane_vip);
        cluster.site.vipcast(number, &spec)?.wait_log(&event("placement_active"), TIMEOUT)?;
    }

    // No node matches this selector. The Service is checked last, so that it has had time to be served by mistake.
    let unmatched_ip = lan_address(UNMATCHED_HOST);
    let unmatched_service = ready_service(&api, "nowhere", unmatched_ip, &[(SELECTOR, "rack=r9")])?;

    expect_placed_by_subnet(cluster, &api)?;
    expect_placed_by_annotations(cluster, &api)?;
    expect_control_plane_vip_shared(&api, control_plane_vip)?;
    expect_inherited_address(cluster, &api, &other_speaker)?;

    // The unmatched Service has its address in the status, but was never served.
    wait_warning(|| unmatched_service.events(), &format!("no node matches {SELECTOR}"))?;
    unmatched_service.wait_status(&[&unmatched_ip.to_string()], TIMEOUT)?;
    let is_served = unmatched_service.events()?.iter().any(|event| event.starts_with("Normal Served"));
    ensure!(!is_served, "the Service is reported as served");
    ensure!(owners(cluster, control_plane_vip)?.len() == 1, "the control-plane VIP does not have one owner");
    expect_owner_references(&api)
}

/// Addresses in the second subnet are spread evenly over the two nodes that are attached to it.
fn expect_placed_by_subnet(cluster: &Cluster, api: &Api) -> Result<()> {
    let addresses = SECOND_SUBNET_HOSTS.map(second_subnet_address);
    for (index, address) in addresses.into_iter().enumerate() {
        ready_service(api, &format!("lan-{index}"), address, &[])?;
    }

    wait::until("the addresses to be spread over the attached nodes", TIMEOUT, || {
        let mut all_owners = addresses.iter().map(|address| owners(cluster, *address)).collect::<Result<Vec<_>>>()?;
        all_owners.sort();
        ensure!(all_owners.concat() == [1, 1, 1, 2, 2, 2], "the owners are {all_owners:?}");
        Ok(())
    })
}

/// Annotations choose the interface and the node.
fn expect_placed_by_annotations(cluster: &Cluster, api: &Api) -> Result<()> {
    let management_ip = IpAddr::V4(Net::Management.v4(MANAGEMENT_HOST));
    let annotations = [("kube-vip.io/serviceInterface", "auto"), (SELECTOR, "rack=r3")];
    let selected_service = ready_service(api, "auto", management_ip, &annotations)?;
    wait_host(&selected_service, 3)?;
    cluster.site.node(3)?.expect_bound(Net::Management.device(), management_ip)?;

    let preferred_service =
        ready_service(api, "preferred", lan_address(PREFERRED_HOST), &[("vipcast.io/preferred-nodes", "n2,n3")])?;
    wait_host(&preferred_service, 2)
}

/// A Service may share the control-plane VIP, but not the API server's port.
fn expect_control_plane_vip_shared(api: &Api, vip: IpAddr) -> Result<()> {
    let shared_service = ready_service(api, "shared", vip, &[])?;
    shared_service.wait_status(&[&vip.to_string()], TIMEOUT)?;

    let ports = json!({"ports": [{"name": "api", "protocol": "TCP", "port": apiserver::PORT}]});
    let clashing_service = Service::create(api, "clash", &[(ADDRESSES, &vip.to_string())], &ports)?;
    wait_warning(|| clashing_service.events(), &format!("port {}/TCP", apiserver::PORT))
}

/// Another load balancer wrote a Service's status. vipcast takes the address once that speaker stops answering.
fn expect_inherited_address(cluster: &Cluster, api: &Api, other_speaker: &Host) -> Result<()> {
    const INHERITED_HOST: u8 = 90;

    let speaker_binding = attach_to_second_subnet(other_speaker, INHERITED_HOST)?;
    let inherited_service = Service::create(api, "inherited", &[], &json!({}))?;
    let address = second_subnet_address(INHERITED_HOST);
    write_foreign_status(api, &inherited_service, &json!({"ip": address}))?;
    inherited_service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;

    // While the other speaker answers, vipcast binds nothing and names the flag that would override that.
    wait_warning(|| inherited_service.events(), super::conflicts::CONFLICT_REMEDY)?;
    wait_bound_on(cluster, address, &[])?;

    drop(speaker_binding);
    wait_owner(cluster, address)?;
    Ok(())
}

/// An address in a second subnet of the data network.
fn second_subnet_address(host_number: u8) -> IpAddr {
    IpAddr::from([10, 76, 0, host_number])
}

/// Gives a host an address in the second subnet, until the result is dropped.
fn attach_to_second_subnet(host: &Host, host_number: u8) -> Result<NetworkChange> {
    NetworkChange::address(host, &format!("{}/24", second_subnet_address(host_number)), Net::Data.device())
}

/// The Leases of a node belong to its Node object, so that Kubernetes deletes them with it.
fn expect_owner_references(api: &Api) -> Result<()> {
    let (_, node) = api.request("GET", &format!("{NODES}/n2"), None)?;
    // n2's member Lease for placement, its candidate Leases for the two elections, and its reserved addresses.
    for name in ["plndr-svcs-lock-member.n2", "plndr-svcs-lock.n2", "plndr-cp-lock.n2", "plndr-svcs-lock-reserved.n2"] {
        wait::until(&format!("the Node to own the Lease {name}"), TIMEOUT, || {
            let lease = api.lease_at(&format!("{LEASES}/{name}"))?.context("there is no such Lease")?;
            let owner = lease.0.pointer("/metadata/ownerReferences/0/uid");
            ensure!(owner.is_some() && owner == node.pointer("/metadata/uid"), "its owner is {owner:?}");
            Ok(())
        })?;
    }
    Ok(())
}
