//! Scenarios 72: routing table mode, with a local BIRD or FRR advertising the routes.
//!
//! With `--table`, vipcast opens no BGP session. It keeps a route to the VIP in a kernel table while the node is
//! healthy, and a routing daemon on the node advertises that table.

pub(super) mod cleaning;
pub(super) mod daemons;
pub(super) mod faults;

use std::net::{IpAddr, Ipv4Addr};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use self::daemons::StartDaemon;
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::print_timing;
use crate::host::Host;
use crate::lab::{Net, VIP, node_address};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::control::{Control, MASKED};
use crate::wait::{self, TIMEOUT};

/// kube-vip's default table.
const TABLE: u32 = 198;

/// The routing protocol number of kube-vip's routes.
const KUBE_VIP_PROTOCOL: u8 = 248;
/// The routing protocol number of another program.
const FOREIGN_PROTOCOL: u8 = 99;
/// The destinations of a Service route left by kube-vip, and of another program's route.
const KUBE_VIP_SERVICE_ROUTE: &str = "10.90.0.1";
const FOREIGN_ROUTE: &str = "10.90.0.2";
/// Time for three failed health checks.
const UNHEALTHY_BOUND: Duration = Duration::from_secs(10);
/// The bound for a route that another program has removed to return.
const RESTORE_BOUND: Duration = Duration::from_secs(2);
/// The host number of the IPv6 VIP, on the data network.
const IPV6_VIP_HOST: u8 = 75;

// The options of the scenario for local routes. None is a default.
const CUSTOM_TABLE: u32 = 99;
const CUSTOM_PROTOCOL: u8 = 200;
/// The kernel's number for the route type `local`.
const RTN_LOCAL: u8 = 2;

/// Runs the scenario with two unrelated routes in the table, and empties the table afterwards.
pub(super) fn with_unrelated_routes(cluster: &mut Cluster, start_daemon: StartDaemon) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    node.ip(&format!("route add {KUBE_VIP_SERVICE_ROUTE}/32 dev lo table {TABLE} proto {KUBE_VIP_PROTOCOL}"))?;
    node.ip(&format!("route add {FOREIGN_ROUTE}/32 dev lo table {TABLE} proto {FOREIGN_PROTOCOL}"))?;
    let outcome = expect_daemon_follows_table(cluster, &node, start_daemon);
    let flush_result = node.ip(&format!("route flush table {TABLE}"));
    outcome.and(flush_result.map(drop))
}

/// The daemon advertises the VIP for as long as vipcast keeps its route in the table.
fn expect_daemon_follows_table(cluster: &mut Cluster, node: &Host, start_daemon: StartDaemon) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let _daemons = start_daemon(node)?;
    gobgpd.wait_established(node_address(1), TIMEOUT)?;

    let spec = cluster.spec(1, &[])?.without("bgp").switch("table");
    let start = clock::now();
    let vipcast = cluster.site.vipcast(1, &spec)?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    print_timing("from start to the route at the router", clock::since(start));
    wait_table(node, &[&VIP.to_string(), KUBE_VIP_SERVICE_ROUTE, FOREIGN_ROUTE])?;
    node.expect_bound("lo", IpAddr::V4(VIP))?;

    // A periodic check could restore the route once by chance, but not twice.
    for _ in 0..2 {
        node.ip(&format!("route del {VIP}/32 table {TABLE}"))?;
        wait::promptly("the removed route to return", RESTORE_BOUND, || {
            ensure!(!node.ip(&format!("route show {VIP}/32 table {TABLE}"))?.is_empty(), "the route is missing");
            Ok(())
        })?;
    }

    // The route follows the health of the API server.
    cluster.server(1)?.kill();
    wait_withdrawn(&gobgpd)?;
    cluster.server(1)?.restart()?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT * 4)?;

    expect_cleanup_after_kill(cluster, node, &gobgpd, &vipcast, &spec)
}

/// An unhealthy vipcast removes the route that a killed one left. Other routes are removed only with
/// `--cleanRoutingTable`.
fn expect_cleanup_after_kill(
    cluster: &mut Cluster,
    node: &Host,
    gobgpd: &Router,
    vipcast: &Process,
    spec: &VipcastSpec,
) -> Result<()> {
    vipcast.kill();
    wait_table(node, &[&VIP.to_string(), KUBE_VIP_SERVICE_ROUTE, FOREIGN_ROUTE])?;

    // Replace the route with one as kube-vip creates it, which has another scope.
    node.ip(&format!("route del {VIP}/32 table {TABLE}"))?;
    node.ip(&format!("route add {VIP}/32 dev lo table {TABLE} proto {KUBE_VIP_PROTOCOL} scope global"))?;

    // Nothing listens on this port.
    let failing_check = spec.clone().flag("controlPlaneHealthCheckAddress", "http://127.0.0.1:9/");
    let unhealthy_vipcast = cluster.site.vipcast(1, &failing_check)?;
    wait_withdrawn(gobgpd)?;
    wait_table(node, &[KUBE_VIP_SERVICE_ROUTE, FOREIGN_ROUTE])?;
    unhealthy_vipcast.term()?;
    unhealthy_vipcast.wait_exit(TIMEOUT)?;

    // `--cleanRoutingTable` also removes kube-vip's Service route, but not that of another protocol.
    let cleaning_vipcast = cluster.site.vipcast(1, &spec.clone().switch("cleanRoutingTable"))?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    wait_table(node, &[&VIP.to_string(), FOREIGN_ROUTE])?;
    cleaning_vipcast.term()?;
    cleaning_vipcast.wait_exit(TIMEOUT)?;
    wait_table(node, &[FOREIGN_ROUTE])
}

/// Waits for failed health checks to remove the route.
fn wait_withdrawn(router: &Router) -> Result<()> {
    wait::promptly("the withdrawal", UNHEALTHY_BOUND, || router.wait_gone(PREFIX, None, Duration::ZERO))
}

/// Uses another table, route type and protocol. No routing daemon runs.
pub(super) fn local_routes(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    let ipv6 = IpAddr::V6(Net::Data.v6(IPV6_VIP_HOST));
    let spec = cluster.spec(1, &[])?.without("bgp").switch("table").flag("address", format!("{VIP},{ipv6}"));
    let spec = spec.flag("tableID", CUSTOM_TABLE).flag("tableType", RTN_LOCAL).flag("routingProtocol", CUSTOM_PROTOCOL);

    let control = Control::of(&node);
    let vips = [IpAddr::V4(VIP), ipv6];
    let started = clock::now();
    let vipcast = cluster.site.vipcast(1, &spec)?;
    wait_local_routes(&node, &vips)?;

    // The status names the table in place of a peer.
    for index in 0..vips.len() {
        let targets = json!([{"peer": format!("table {CUSTOM_TABLE}"), "since": MASKED}]);
        control.wait(started, &format!("/vips/{index}/announced_to"), &targets)?;
    }

    control.drain()?;
    wait_local_routes(&node, &[])?;
    control.undrain()?;
    wait_local_routes(&node, &vips)?;
    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    wait_local_routes(&node, &[])
}

/// Waits until the custom table has local routes to exactly these addresses.
fn wait_local_routes(node: &Host, expected: &[IpAddr]) -> Result<()> {
    wait::until(&format!("the local routes to be {expected:?}"), TIMEOUT, || {
        let filter = format!("table {CUSTOM_TABLE} type local proto {CUSTOM_PROTOCOL}");
        let mut output = node.ip(&format!("-4 route show {filter}"))?;
        output += &node.ip(&format!("-6 route show {filter}"))?;
        let actual: Vec<IpAddr> = output.split_whitespace().filter_map(|field| field.parse().ok()).collect();
        ensure!(actual == expected, "the routes are {actual:?}");
        Ok(())
    })
}

/// Waits until the table has exactly these destinations, in any order.
fn wait_table(node: &Host, expected: &[&str]) -> Result<()> {
    wait::until("the routes of the table", TIMEOUT, || {
        let output = node.ip(&format!("-4 route show table {TABLE}"))?;
        let destinations = output.lines().filter_map(|line| line.split(' ').next());
        let mut actual: Vec<Ipv4Addr> = destinations.filter_map(|address| address.parse().ok()).collect();
        let mut expected: Vec<Ipv4Addr> = expected.iter().map(|text| text.parse()).collect::<Result<_, _>>()?;
        actual.sort_unstable();
        expected.sort_unstable();
        ensure!(actual == expected, "the table has {actual:?}");
        Ok(())
    })
}
