//! A node can no longer change its routing table, although it could before.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::{FOREIGN_PROTOCOL, KUBE_VIP_PROTOCOL, TABLE};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{LO, VIP_ADDRESS, print_timing};
use crate::host::Host;
use crate::lab::Net;
use crate::support::descriptors::{FileLimit, TOO_MANY_FILES};
use crate::support::services::{self, WEB_IP, ready_service};
use crate::wait::{self, TIMEOUT};

/// Longer than a failure to announce is tolerated.
const OBSERVATION: Duration = Duration::from_secs(4);
/// The kernel's answer if the table already has a route to the address.
const FILE_EXISTS: &str = "File exists";

pub(crate) fn without_election(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    let spec = cluster.spec(1, &[])?.without("bgp").switch("table");
    let vipcast = cluster.site.vipcast(1, &spec)?;
    wait_route(&node, VIP_ADDRESS, true)?;

    let limit = FileLimit::exhaust(&vipcast)?;
    vipcast.wait_log(&event("kernel_route_failed").field_has("reason", TOO_MANY_FILES), TIMEOUT)?;
    wait::holds("the route to stay", OBSERVATION, || expect_route(&node, VIP_ADDRESS, true))?;

    // BIRD follows the route, and FRR the address.
    cluster.server(1)?.kill();
    let killed_at = clock::now();
    let withdrawal = wait_route(&node, VIP_ADDRESS, false);
    print_timing("route to a dead API server", clock::since(killed_at));
    cluster.server(1)?.restart()?;
    withdrawal?;
    wait::until("the address to be unbound", TIMEOUT, || node.expect_unbound(LO, VIP_ADDRESS))?;
    drop(limit);
    cluster.server(1)?.wait_ready(TIMEOUT * 4)?;
    wait_route(&node, VIP_ADDRESS, true)?;

    let mark = vipcast.log().mark();
    let limit = FileLimit::exhaust(&vipcast)?;
    node.ip(&format!("route del {VIP_ADDRESS} table {TABLE}"))?;
    let finding = event("finding").field("code", "address_problem").mentions(TOO_MANY_FILES);
    vipcast.wait_log_since(mark, &finding, TIMEOUT)?;
    drop(limit);
    wait_route(&node, VIP_ADDRESS, true)?;
    vipcast.terminate(TIMEOUT)
}

/// Runs the scenario, and empties the tables afterwards.
pub(crate) fn placed_service(cluster: &mut Cluster) -> Result<()> {
    with_cleanup(cluster, expect_service_moves)
}

/// Runs the scenario, and empties the tables afterwards.
pub(crate) fn static_route(cluster: &mut Cluster) -> Result<()> {
    with_cleanup(cluster, expect_leader_stays)
}

fn with_cleanup(cluster: &mut Cluster, scenario: fn(&mut Cluster) -> Result<()>) -> Result<()> {
    let outcome = scenario(cluster);
    for node in &cluster.site.lab.nodes {
        // This fails if the node has never had the table.
        let _ = node.ip(&format!("route flush table {TABLE}"));
    }
    outcome
}

/// n1 runs out of descriptors, and then another program takes the route's place on n2.
fn expect_service_moves(cluster: &mut Cluster) -> Result<()> {
    let address: IpAddr = WEB_IP.parse()?;
    ready_service(&cluster.api(1)?, "web", address, &[])?;
    let [n1, n2, n3] = [cluster.site.node(1)?, cluster.site.node(2)?, cluster.site.node(3)?].map(Host::clone);
    let mut start_node = |number| -> Result<_> {
        let spec = services::spec(cluster, number, &[])?.without("bgp").switch("table").switch("servicesElection");
        let vipcast = cluster.site.vipcast(number, &spec)?;
        vipcast.wait_log(&event("placement_active"), TIMEOUT)?;
        Ok(vipcast)
    };
    let first = start_node(1)?;
    wait_route(&n1, address, true)?;
    let second = start_node(2)?;

    let limit = FileLimit::exhaust(&first)?;
    first.wait_log(&event("kernel_route_failed").field_has("reason", TOO_MANY_FILES), TIMEOUT)?;
    wait::holds("a route that works to stay", OBSERVATION, || expect_route(&n1, address, true))?;
    n1.ip(&format!("route del {address} table {TABLE}"))?;
    wait_takeover(&n2, address, "outage without descriptors")?;
    drop(limit);

    let third = start_node(3)?;
    n2.ip(&format!("route replace {address} dev {LO} table {TABLE} proto {FOREIGN_PROTOCOL}"))?;
    second.wait_log(&event("kernel_route_failed").field_has("reason", FILE_EXISTS), TIMEOUT)?;
    wait::holds("the Service to stay", OBSERVATION * 2, || {
        expect_route(&n1, address, false)?;
        expect_route(&n3, address, false)
    })?;
    n2.ip(&format!("route del {address} table {TABLE}"))?;
    wait_route(&n2, address, true)?;
    [first, second, third].iter().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))
}

/// Both nodes have a static route to the VIP, so neither can add its own.
fn expect_leader_stays(cluster: &mut Cluster) -> Result<()> {
    let address = services::lan_address(services::CONTROL_PLANE_HOST);
    let device = Net::Data.device();
    let mut start_node = |number| -> Result<_> {
        cluster.site.node(number)?.ip(&format!("route add {address} dev {device} table {TABLE} proto static"))?;
        let spec = cluster.lan_spec(number, device)?.flag("address", address).switch("table");
        cluster.site.vipcast(number, &spec)
    };
    let leader = start_node(1)?;
    leader.wait_log(&event("finding").field("code", "address_problem").mentions(FILE_EXISTS), TIMEOUT)?;
    let follower = start_node(2)?;
    leader.wait_log(&event("candidates_changed").field_has("nodes", "n2"), TIMEOUT)?;

    let n1 = cluster.site.node(1)?.clone();
    wait::holds("the VIP to stay", OBSERVATION * 2, || n1.expect_bound(device, address))?;
    follower.never_logged(&event("address_bound"))?;

    n1.ip(&format!("route del {address} table {TABLE}"))?;
    wait_route(&n1, address, true)?;
    [follower, leader].iter().try_for_each(|vipcast| vipcast.terminate(TIMEOUT))
}

fn wait_takeover(successor: &Host, address: IpAddr, figure: &str) -> Result<()> {
    let from = clock::now();
    let outcome = wait_route(successor, address, true);
    print_timing(figure, clock::since(from));
    outcome
}

fn wait_route(node: &Host, address: IpAddr, is_expected: bool) -> Result<()> {
    wait::until("the route to change", TIMEOUT, || expect_route(node, address, is_expected))
}

/// Checks whether the table has vipcast's route to `address`.
fn expect_route(node: &Host, address: IpAddr, is_expected: bool) -> Result<()> {
    let routes = node.ip(&format!("-4 route show {address} table all proto {KUBE_VIP_PROTOCOL}"))?;
    ensure!(routes.contains(&format!("table {TABLE}")) == is_expected, "{} has the routes {routes:?}", node.name());
    Ok(())
}
