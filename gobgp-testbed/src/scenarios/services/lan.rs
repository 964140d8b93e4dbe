//! The owner of a Service in ARP mode: election, handover and failover.

use std::net::IpAddr;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, dual_stack, neighbor_host, policy_local, print_timing, wait_first_reply};
use crate::lab::Net;
use crate::lan::AddressMonitor;
use crate::parts::api::{Api, LEASE};
use crate::parts::probe::Probe;
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::process::Process;
use crate::support::services::observe::{expect_bound_on, owners, wait_bound_on, wait_host, wait_owner};
use crate::support::services::{CONTROL_PLANE_HOST, IPV6_SLICE, SECOND_NEIGHBOR, WEB_HOST, lan_address, lan_spec};
use crate::wait::{self, TIMEOUT};

/// The number of Services that `--servicesElection` spreads over the nodes.
const SPREAD_COUNT: u8 = 16;
/// The interval of the pings that must not be lost.
const PING_INTERVAL: Duration = Duration::from_millis(5);

// The host numbers of further Service addresses.
/// In the management network.
const MANAGEMENT_HOST: u8 = 77;
/// Replaces [`WEB_HOST`].
const CHANGED_HOST: u8 = 79;
/// Of a Service with policy Local.
const LOCAL_POLICY_HOST: u8 = 99;
/// Of the first of the [`SPREAD_COUNT`] Services.
const FIRST_SPREAD_HOST: u8 = 100;

/// One node serves both addresses of a dual-stack Service, through the loss of the control-plane lease, a crash and a
/// change of address.
pub(super) fn one_owner(cluster: &mut Cluster) -> Result<()> {
    let neighbor = neighbor_host(&mut cluster.site)?;
    let control_plane_vip = lan_address(CONTROL_PLANE_HOST);
    let address = lan_address(WEB_HOST);
    let api = cluster.api(1)?;
    api.grant_events()?;

    let ipv6 = IpAddr::V6(Net::Data.v6(WEB_HOST));
    let web = Service::create(&api, "web", &[(ADDRESSES, &format!("{address},{ipv6}"))], &dual_stack())?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    web.set_endpoints6(IPV6_SLICE, &[ready_on("n3")])?;

    // The only endpoint of this Service is on a node without vipcast.
    let unservable_ip = lan_address(WEB_HOST + 1).to_string();
    let unservable_service = Service::create(&api, "far", &[(ADDRESSES, &unservable_ip)], &policy_local())?;
    unservable_service.set_endpoints(MAIN_SLICE, &[ready_on("n9")])?;

    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        vipcasts.push(start_with_control_plane(cluster, number, control_plane_vip)?);
    }

    // One node has both addresses, and the Service names it.
    let owner = wait_owner(cluster, address)?;
    ensure!(wait_owner(cluster, ipv6)? == owner, "another node has {ipv6}");
    web.wait_status(&[&address.to_string(), &ipv6.to_string()], TIMEOUT)?;
    web.wait_event(&format!("Normal Served: {address}, {ipv6} announced by node n{owner}"), TIMEOUT)?;
    wait_host(&web, owner)?;
    wait_owner(cluster, control_plane_vip)?;

    let probe = Probe::start(&neighbor, address, PING_INTERVAL)?;
    probe.wait_reply(owner, Duration::ZERO, TIMEOUT)?;

    expect_control_plane_lease_independent(cluster, &probe)?;

    let reason = "externalTrafficPolicy is Local and the endpoints are on n9; run vipcast there, or move the pods";
    unservable_service
        .wait_event(&format!("Warning NotServed: no node can serve {unservable_ip}: {reason}"), TIMEOUT)?;
    unservable_service.delete()?;

    // After a crash of the owner, another node takes both addresses over.
    let from = clock::now();
    vipcasts.get(usize::from(owner) - 1).context("no vipcast")?.kill();
    let successor = wait_other_owner(cluster, address, owner)?;
    probe.wait_reply(successor, from, TIMEOUT)?;
    wait_host(&web, successor)?;

    let probe6 = Probe::start(&neighbor, ipv6, Duration::from_millis(20))?;
    wait_first_reply(&probe6)?;
    print_timing("Service outage after SIGKILL", probe.longest_gap(from, clock::now())?);

    change_ipv4_address(cluster, &web, [address, ipv6], successor)
}

/// Waits until a node other than `previous_owner` is the only one with the address, and returns it.
fn wait_other_owner(cluster: &Cluster, address: IpAddr, previous_owner: u8) -> Result<u8> {
    wait::until("another node to take over", TIMEOUT, || {
        let owner = wait_owner(cluster, address)?;
        ensure!(owner != previous_owner, "n{previous_owner} still has the address");
        Ok(owner)
    })
}

/// Losing the control-plane lease may interrupt its VIP, but not the Service's address, which `probe` pings.
fn expect_control_plane_lease_independent(cluster: &Cluster, probe: &Probe) -> Result<()> {
    let from = clock::now();
    cluster.api(1)?.delete(LEASE)?;
    wait::until("the control-plane Lease to be recreated", TIMEOUT, || cluster.lease()?.context("there is no Lease"))?;
    wait_owner(cluster, lan_address(CONTROL_PLANE_HOST))?;
    ensure!(probe.lost(from)? == 0, "{} pings to the Service were lost", probe.lost(from)?);
    Ok(())
}

/// Replaces the Service's IPv4 address, which must go to the node that has its IPv6 address. Then deletes the Service.
fn change_ipv4_address(cluster: &Cluster, web: &Service, [old_ip, ipv6]: [IpAddr; 2], owner: u8) -> Result<()> {
    let new_ip = lan_address(CHANGED_HOST);
    web.set_address(Some(&format!("{new_ip},{ipv6}")))?;
    wait_bound_on(cluster, old_ip, &[])?;
    web.wait_status(&[&new_ip.to_string(), &ipv6.to_string()], TIMEOUT)?;
    let new_owners = [wait_owner(cluster, new_ip)?, wait_owner(cluster, ipv6)?];
    ensure!(new_owners == [owner; 2], "n{owner} does not have both addresses");

    web.delete()?;
    wait_bound_on(cluster, new_ip, &[])
}

/// n1 holds both leases and three addresses on two LANs. It hands them over to n2, which is then killed.
pub(super) fn leaving(cluster: &mut Cluster) -> Result<()> {
    // Each probe needs its own host, because ping receives the replies to every other ping on that host.
    let ops = cluster.site.lab.ops.clone();
    let hosts = [neighbor_host(&mut cluster.site)?, cluster.site.host("neighbour2", SECOND_NEIGHBOR)?, ops];
    let vips = [lan_address(CONTROL_PLANE_HOST), lan_address(WEB_HOST), Net::Management.v4(MANAGEMENT_HOST).into()];
    let [control_plane_vip, address, management_ip] = vips;
    let api = cluster.api(1)?;
    let monitor = AddressMonitor::watch(&cluster.site.lab)?;
    let services = create_services_on_two_lans(&api, address, management_ip)?;

    // n1 starts alone, so that it gets both leases and all addresses.
    let n1 = start_with_control_plane(cluster, 1, control_plane_vip)?;
    for address in [control_plane_vip, address] {
        wait_owner(cluster, address)?;
    }

    for service in &services {
        wait_host(service, 1)?;
    }

    // It can hand them over only to a candidate that it knows.
    let n2 = start_with_control_plane(cluster, 2, control_plane_vip)?;
    wait_candidate(&n1, n1.start_offset(), "n2")?;

    let mut probes = Vec::new();
    for (host, address) in hosts.iter().zip(vips) {
        probes.push(Probe::start(host, address, PING_INTERVAL)?);
    }
    for probe in &probes {
        probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;
    }

    // After SIGTERM, all three addresses move without loss.
    let from = clock::now();
    n1.term()?;
    n1.wait_exit(TIMEOUT)?;
    for (probe, address) in probes.iter().zip(vips) {
        probe.wait_reply(2, from, TIMEOUT)?;
        print_timing(&format!("{address}: outage"), probe.longest_gap(from, clock::now())?);
        ensure!(probe.lost(from)? == 0, "{} pings to {address} were lost", probe.lost(from)?);
    }

    // After SIGKILL, the kernel expires the addresses of both leases before the next leader binds them.
    let mark = n2.log().mark();
    start_with_control_plane(cluster, 1, control_plane_vip)?;
    wait_candidate(&n2, mark, "n1")?;
    let killed_at = clock::now();
    n2.kill();
    for (probe, address) in probes.iter().zip(vips) {
        probe.wait_reply(1, killed_at, TIMEOUT)?;
        print_timing(&format!("{address}: outage after killing n2"), probe.longest_gap(killed_at, clock::now())?);
        let overlap = monitor.dual_owned_for(address, killed_at)?;
        ensure!(overlap.is_zero(), "two nodes had {address} for {overlap:?}");
    }

    services.iter().try_for_each(Service::delete)
}

/// Creates a ready Service on the default interface, and one that names the management interface.
fn create_services_on_two_lans(api: &Api, address: IpAddr, management_ip: IpAddr) -> Result<[Service; 2]> {
    let management_ip = management_ip.to_string();
    let annotations = [(ADDRESSES, management_ip.as_str()), ("kube-vip.io/serviceInterface", Net::Management.device())];
    let services =
        [Service::at(api, "web", &address.to_string())?, Service::create(api, "apart", &annotations, &json!({}))?];
    for service in &services {
        service.set_endpoints(MAIN_SLICE, &[ready_on("n1"), ready_on("n2")])?;
    }
    Ok(services)
}

/// Starts a node that serves Services and the control-plane VIP `vip`.
fn start_with_control_plane(cluster: &mut Cluster, number: u8, vip: IpAddr) -> Result<Rc<Process>> {
    let spec = lan_spec(cluster, number)?.switch("controlplane").flag("address", vip);
    cluster.site.vipcast(number, &spec)
}

/// Waits until the leader logs, after `mark`, that `node` is a healthy candidate for both leases.
fn wait_candidate(holder: &Process, mark: u64, node: &str) -> Result<()> {
    wait::until(&format!("{node} to be reported healthy for both leases"), TIMEOUT, || {
        let reports = holder.logged_since(mark, &event("candidates_changed").field_has("nodes", node));
        // Each lease logs its own report.
        ensure!(reports.len() >= 2, "the node is not reported for both leases yet");
        Ok(())
    })
}

/// With `--servicesElection`, Services spread over nodes that join, and one with policy Local follows its endpoint.
pub(super) fn per_service_election(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let mut services = Vec::new();
    for number in 0..SPREAD_COUNT {
        let service = Service::at(&api, &format!("web-{number}"), &spread_address(number).to_string())?;
        service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
        services.push(service);
    }

    let local_address = lan_address(LOCAL_POLICY_HOST);
    let local_service = Service::create(&api, "local", &[(ADDRESSES, &local_address.to_string())], &policy_local())?;
    local_service.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;

    // n1 starts alone, so that the other nodes get their Services by rebalancing.
    for number in 1..=3 {
        let spec = lan_spec(cluster, number)?.switch("servicesElection");
        cluster.site.vipcast(number, &spec)?;
        if number == 1 {
            wait_owner(cluster, spread_address(0))?;
        }
    }

    let start = clock::now();
    let counts = wait::until("each node to serve some Services", TIMEOUT * 3, || expect_spread(cluster))?;
    println!("    figure: Services on n1, n2, n3: {counts:?}");
    print_timing("spread over the nodes after", clock::since(start));
    wait_bound_on(cluster, local_address, &[3])?;
    print_idle_request_rate(cluster)?;

    local_service.set_endpoints(MAIN_SLICE, &[ready_on("n2")])?;
    wait::until("the address to follow the endpoint", TIMEOUT * 2, || expect_bound_on(cluster, local_address, &[2]))?;
    expect_one_owner_after_churn(cluster, &local_service, local_address)?;
    local_service.delete()?;
    services.iter().try_for_each(Service::delete)
}

/// Moves the only endpoint faster than the address can follow. No earlier owner may keep the address (kube-vip #1775).
fn expect_one_owner_after_churn(cluster: &Cluster, service: &Service, address: IpAddr) -> Result<()> {
    /// The pauses differ, so that the changes interrupt different steps of a move.
    const PAUSES_MS: [u64; 7] = [0, 5, 20, 50, 100, 200, 400];
    const LAST_NODE: u8 = 3;

    for pause in PAUSES_MS.map(Duration::from_millis) {
        for number in 1..=LAST_NODE {
            service.set_endpoints(MAIN_SLICE, &[ready_on(&format!("n{number}"))])?;
            sleep(pause);
        }
    }

    let is_on_last_node = || expect_bound_on(cluster, address, &[LAST_NODE]);
    wait_host(service, LAST_NODE)?;
    wait::until("the address to be on the node of the last endpoint alone", TIMEOUT * 2, is_on_last_node)
}

/// The address of one of the [`SPREAD_COUNT`] Services.
fn spread_address(number: u8) -> IpAddr {
    lan_address(FIRST_SPREAD_HOST + number)
}

/// Checks that every Service has one owner and every node has a Service. Returns the number on each node.
fn expect_spread(cluster: &Cluster) -> Result<[usize; 3]> {
    let mut all_owners = Vec::new();
    for number in 0..SPREAD_COUNT {
        all_owners.push(owners(cluster, spread_address(number))?);
    }

    let counts = [1, 2, 3].map(|node| all_owners.iter().filter(|nodes| nodes[..] == [node]).count());
    ensure!(counts.iter().all(|count| *count > 0), "the nodes serve {counts:?} Services");
    ensure!(counts.iter().sum::<usize>() == usize::from(SPREAD_COUNT), "only {counts:?} have one owner");
    Ok(counts)
}

/// Measures the load on the API while nothing changes.
fn print_idle_request_rate(cluster: &Cluster) -> Result<()> {
    const IDLE_SECONDS: u64 = 5;

    let requests_before = total_requests(cluster)?;
    sleep(Duration::from_secs(IDLE_SECONDS));
    let requests_after = total_requests(cluster)?;
    println!("    figure: total API requests per second: {}", (requests_after - requests_before) / IDLE_SECONDS);
    Ok(())
}

/// The number of requests that all API servers have handled.
fn total_requests(cluster: &Cluster) -> Result<u64> {
    (1..=3).map(|number| cluster.api(number)?.request_count()).sum()
}
