//! Scenarios 72: routing table mode, with a local BIRD or FRR advertising the routes.

use std::net::{IpAddr, Ipv4Addr};
use std::os::unix::fs::chown;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::control::{Control, MASKED};
use super::expect::print_timing;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{NODE_AS, Net, VIP, node_address};
use crate::parts::frr::frr_id;
use crate::parts::router::{Conf, Kind, Router};
use crate::parts::vipcast::Spec;
use crate::paths::debian;
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

/// Scenarios for routing table mode.
pub(super) const TABLES: &[Scenario] = &[
    Scenario {
        name: "72-table-bird",
        description: "a local BIRD advertises the route in table 198 while the API server is healthy; unrelated routes \
             are kept",
        run: Run::Cluster(|cluster| run(cluster, bird)),
    },
    Scenario {
        name: "72-table-frr",
        description: "as above, with FRR, which prefers and advertises the connected address",
        run: Run::Cluster(|cluster| run(cluster, frr)),
    },
    Scenario {
        name: "72-table-local",
        description: "--tableID, --tableType 2 and --routingProtocol apply to IPv4 and IPv6 routes through status, \
             drain, undrain and SIGTERM",
        run: Run::Cluster(local),
    },
];

/// kube-vip's table and protocol.
const TABLE: &str = "table 198";
/// The destinations of a Service route left by kube-vip, and of another program's route.
const SERVICE: &str = "10.90.0.1";
const FOREIGN_ROUTE: &str = "10.90.0.2";
/// Time for three failed health checks.
const UNHEALTHY_BOUND: Duration = Duration::from_secs(10);

/// Starts a routing daemon on node 1 that advertises the routes in the table.
type Daemon = fn(&Host) -> Result<Vec<Process>>;

fn run(cluster: &mut Cluster, daemon: Daemon) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    node.ip(&format!("route add {SERVICE}/32 dev lo {TABLE} proto 248"))?;
    node.ip(&format!("route add {FOREIGN_ROUTE}/32 dev lo {TABLE} proto 99"))?;
    let outcome = announce(cluster, &node, daemon);
    let flushed = node.ip(&format!("route flush {TABLE}"));
    outcome.and(flushed.map(drop))
}

fn announce(cluster: &mut Cluster, node: &Host, daemon: Daemon) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let _daemons = daemon(node)?;
    gobgpd.wait_established(node_address(1), TIMEOUT)?;

    let spec = cluster.spec(1, &[])?.without("bgp").switch("table");
    let start = clock::now();
    let vipcast = cluster.site.vipcast(1, &spec)?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    print_timing("from start to the route at the router", clock::since(start));
    expect_table(node, &[&VIP.to_string(), SERVICE, FOREIGN_ROUTE])?;
    node.expect_bound("lo", IpAddr::V4(VIP))?;

    // A periodic check could restore the route once by chance, but not twice.
    for _ in 0..2 {
        node.ip(&format!("route del {VIP}/32 {TABLE}"))?;
        wait::promptly("the removed route to return", Duration::from_secs(2), || {
            ensure!(!node.ip(&format!("route show {VIP}/32 {TABLE}"))?.is_empty(), "the route is missing");
            Ok(())
        })?;
    }

    cluster.servers.first_mut().context("no API server")?.kill();
    wait_withdrawn(&gobgpd)?;
    cluster.servers.first_mut().context("no API server")?.restart()?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT * 4)?;

    recover_after_kill(cluster, node, &gobgpd, &vipcast, &spec)
}

/// An unhealthy vipcast removes the route that a killed one left. Other routes are removed only with
/// `--cleanRoutingTable`.
fn recover_after_kill(
    cluster: &mut Cluster,
    node: &Host,
    gobgpd: &Router,
    vipcast: &Process,
    spec: &Spec,
) -> Result<()> {
    vipcast.kill();
    expect_table(node, &[&VIP.to_string(), SERVICE, FOREIGN_ROUTE])?;

    // Replace the route with one as kube-vip creates it, which has another scope.
    node.ip(&format!("route del {VIP}/32 {TABLE}"))?;
    node.ip(&format!("route add {VIP}/32 dev lo {TABLE} proto 248 scope global"))?;
    let other = spec.clone().flag("controlPlaneHealthCheckAddress", "http://127.0.0.1:9/");
    let next = cluster.site.vipcast(1, &other)?;
    wait_withdrawn(gobgpd)?;
    expect_table(node, &[SERVICE, FOREIGN_ROUTE])?;
    next.term()?;
    next.wait_exit(TIMEOUT)?;

    let last = cluster.site.vipcast(1, &spec.clone().switch("cleanRoutingTable"))?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    expect_table(node, &[&VIP.to_string(), FOREIGN_ROUTE])?;
    last.term()?;
    last.wait_exit(TIMEOUT)?;
    expect_table(node, &[FOREIGN_ROUTE])
}

/// Waits for failed health checks to remove the route.
fn wait_withdrawn(router: &Router) -> Result<()> {
    wait::promptly("the withdrawal", UNHEALTHY_BOUND, || router.wait_gone(PREFIX, None, Duration::ZERO))
}

fn local(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    let ipv6 = IpAddr::V6(Net::Data.v6(75));
    let spec = cluster.spec(1, &[])?.without("bgp").switch("table").flag("address", format!("{VIP},{ipv6}"));
    let spec = spec.flag("tableID", 99).flag("tableType", 2).flag("routingProtocol", 200);

    let control = Control::of(&node);
    let vips = [IpAddr::V4(VIP), ipv6];
    let started = clock::now();
    let vipcast = cluster.site.vipcast(1, &spec)?;
    wait_local_routes(&node, &vips)?;
    for vip in 0..vips.len() {
        let announced = json!([{"peer": "table 99", "since": MASKED}]);
        control.wait(started, &format!("/vips/{vip}/announced_to"), &announced)?;
    }

    control.drain()?;
    wait_local_routes(&node, &[])?;
    control.undrain()?;
    wait_local_routes(&node, &vips)?;
    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    wait_local_routes(&node, &[])
}

fn wait_local_routes(node: &Host, expected: &[IpAddr]) -> Result<()> {
    wait::until(&format!("the local routes to be {expected:?}"), TIMEOUT, || {
        let mut output = node.ip("-4 route show table 99 type local proto 200")?;
        output += &node.ip("-6 route show table 99 type local proto 200")?;
        let actual: Vec<IpAddr> = output.split_whitespace().filter_map(|field| field.parse().ok()).collect();
        ensure!(actual == expected, "the routes are {actual:?}");
        Ok(())
    })
}

/// Waits until the table has exactly these destinations, in any order.
fn expect_table(node: &Host, expected: &[&str]) -> Result<()> {
    wait::until("the routes of the table", TIMEOUT, || {
        let output = node.ip(&format!("-4 route show {TABLE}"))?;
        let destinations = output.lines().filter_map(|line| line.split(' ').next());
        let mut actual: Vec<Ipv4Addr> = destinations.filter_map(|address| address.parse().ok()).collect();
        let mut expected: Vec<Ipv4Addr> = expected.iter().map(|text| text.parse()).collect::<Result<_, _>>()?;
        actual.sort_unstable();
        expected.sort_unstable();
        ensure!(actual == expected, "the table has {actual:?}");
        Ok(())
    })
}

fn bird(node: &Host) -> Result<Vec<Process>> {
    let file = node.file("node-bird.conf");
    let socket = node.file("node-bird.ctl");
    let id = node_address(1);
    let peer = Kind::Gobgpd;
    std::fs::write(
        &file,
        format!(
            "log stderr all;\nrouter id {id};\nipv4 table vips;\nprotocol device {{ scan time 1; }}\n\
             protocol kernel {{ kernel table 198; scan time 1; learn; \
             ipv4 {{ table vips; import all; export none; }}; }}\n\
             protocol bgp {{ local as {NODE_AS}; neighbor {} as {}; connect retry time 1; error wait time 1, 2;\n\
             ipv4 {{ table vips; import none; export where source = RTS_INHERIT; next hop self; }}; }}\n",
            peer.address(),
            peer.asn()
        ),
    )?;

    let _ = std::fs::remove_file(&socket);
    let process = node.spawn("node-bird", &debian("/usr/sbin/bird", "bird2")?, |command| {
        command.arg("-f").arg("-c").arg(&file).arg("-s").arg(&socket);
    })?;
    Ok(vec![process])
}

/// FRR imports a table into its own RIB, where the connected address beats any route to it, so it redistributes that
/// instead.
fn frr(node: &Host) -> Result<Vec<Process>> {
    let dir = node.file("node-frr");
    std::fs::create_dir_all(&dir)?;
    chown(&dir, Some(frr_id("-u")?), Some(frr_id("-g")?))?;

    let id = Net::Data.v4(11);
    let peer = Kind::Gobgpd;
    std::fs::write(dir.join("zebra.conf"), "log stdout\n")?;
    std::fs::write(
        dir.join("bgpd.conf"),
        format!(
            "\
log stdout
router bgp {NODE_AS}
 bgp router-id {id}
 no bgp ebgp-requires-policy
 neighbor {0} remote-as {1}
 neighbor {0} timers connect 1
 address-family ipv4 unicast
  redistribute connected route-map vips
 exit-address-family
exit
ip prefix-list vips permit {VIP}/32
route-map vips permit 10
 match ip address prefix-list vips
",
            peer.address(),
            peer.asn()
        ),
    )?;

    let socket = dir.join("zebra.sock");
    let _ = std::fs::remove_file(&socket);
    let zebra = spawn_frr_daemon(node, &dir, "zebra", &[])?;
    wait::until("zebra's socket", TIMEOUT, || {
        ensure!(socket.exists(), "the socket does not exist");
        Ok(())
    })?;
    let bgpd = spawn_frr_daemon(node, &dir, "bgpd", &["-p", "0"])?;
    Ok(vec![zebra, bgpd])
}

fn spawn_frr_daemon(node: &Host, dir: &Path, name: &str, extra_args: &[&str]) -> Result<Process> {
    let program = debian(&format!("/usr/lib/frr/{name}"), "frr")?;
    node.spawn(&format!("node-{name}"), &program, |command| {
        command.arg("-f").arg(dir.join(format!("{name}.conf")));
        command.arg("-i").arg(dir.join(format!("{name}.pid")));
        command.arg("-z").arg(dir.join("zebra.sock"));
        command.arg("--vty_socket").arg(dir).args(["-P", "0"]).args(extra_args);
    })
}
