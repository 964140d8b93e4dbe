//! Scenarios 60: VIP binding under interface changes, RTNL contention and large numbers of VIPs.

use std::io::{Read as _, Write as _};
use std::net::{IpAddr, TcpListener, TcpStream};
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::expect::{PREFIX6, Watch, print_timing};
use super::neighbors::start_arp_and_bgp;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::{Cut, Net, VIP, VIP6, node_address, node_address6};
use crate::outcome::{skip, timing};
use crate::parts::api::LEASE;
use crate::parts::router::{Conf, Kind, Router};
use crate::parts::rtnl;
use crate::parts::vipcast::Spec;
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

/// The scenarios of this module.
pub(super) const BINDING: &[Scenario] = &[
    Scenario {
        name: "60-interface-recreated",
        description: "the VIP is rebound and advertised after its interface is recreated; sessions stay up",
        run: Run::Site(interface_recreated),
    },
    Scenario {
        name: "60-interface-gone",
        description: "deleting the leader's VIP interface causes a failover, with no failback when it returns",
        run: Run::Cluster(interface_gone),
    },
    Scenario {
        name: "60-cannot-serve",
        description: "another node takes over if IPv6 is disabled, CAP_NET_ADMIN is missing or no session carries the \
             address family",
        run: Run::Cluster(cannot_serve),
    },
    Scenario {
        name: "60-rtnl-held",
        description: "lease, route, session and LAN traffic survive another process holding the RTNL lock for 3 s",
        run: Run::Cluster(rtnl_held),
    },
    Scenario {
        name: "60-flushed",
        description: "a VIP removed by another program is rebound immediately and stays advertised",
        run: Run::Site(flushed),
    },
    Scenario {
        name: "60-two-vipcasts",
        description: "two instances on one node leave each other's VIPs alone and clean up after a dead instance",
        run: Run::Site(two_vipcasts),
    },
    Scenario {
        name: "60-other-copy",
        description: "connections of another program that shares the address survive removal of the VIP",
        run: Run::Site(other_copy),
    },
    Scenario {
        name: "60-many",
        description: "10,000 VIPs under one lease are advertised without a session reset and withdrawn when the API is \
             unreachable",
        run: Run::Cluster(many),
    },
    Scenario {
        name: "60-add-and-remove",
        description: "adding and removing 2,000 VIPs by reload affects neither sessions nor the existing route",
        run: Run::Site(add_and_remove),
    },
    Scenario {
        name: "60-two-leases",
        description: "VIPs with separate leases have different leaders and hand over independently",
        run: Run::Cluster(two_leases),
    },
];

/// The interface that the VIP is bound to.
const DEVICE: &str = "vip0";
/// The second vipcast's VIP.
const OTHER_VIP: &str = "10.88.0.41";

fn create_device(node: &Host) -> Result<()> {
    // A failed scenario may have left the device behind.
    let _ = delete_device(node);
    node.ip(&format!("link add {DEVICE} type bridge"))?;
    node.ip(&format!("link set {DEVICE} up"))?;
    Ok(())
}

fn delete_device(node: &Host) -> Result<()> {
    node.ip(&format!("link del {DEVICE}")).map(drop)
}

fn interface_recreated(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let node = site.node(1)?.clone();
    create_device(&node)?;
    let vipcast = site.vipcast(1, &site.spec(1, &[&gobgpd]).flag("interface", DEVICE))?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    delete_device(&node)?;
    gobgpd.wait_gone(PREFIX, None, TIMEOUT)?;

    create_device(&node)?;
    let start = clock::now();
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    print_timing("interface recreated to advertisement", clock::since(start));
    node.expect_bound(DEVICE, IpAddr::V4(VIP))?;

    delete_device(&node)?;
    let output = vipcast.output();
    ensure!(output.matches("to=Established").count() == 1, "the session was reset: {output}");
    Ok(())
}

fn interface_gone(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let nodes = [cluster.site.node(1)?.clone(), cluster.site.node(2)?.clone()];
    let mut vipcasts = Vec::new();
    for (node, number) in nodes.iter().zip(1..) {
        create_device(node)?;
        let spec = cluster.spec(number, &[&gobgpd])?.flag("interface", DEVICE);
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
        cluster.wait_holder("n1", TIMEOUT)?;
    }
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    let start = clock::now();
    delete_device(&nodes[0])?;
    cluster.wait_holder("n2", TIMEOUT * 2)?;
    gobgpd.wait_best(PREFIX, node_address(2), TIMEOUT)?;
    print_timing("leader's interface deleted to takeover", clock::since(start));

    // The bind was retried several times, but the failure is logged only once.
    let failures = vipcasts.first().context("no vipcast")?.logged(&event("address_change_failed"));
    ensure!(failures.len() == 1, "expected one failed bind in the log: {failures:#?}");

    // There is no failback.
    create_device(&nodes[0])?;
    wait::holds("n2 to keep the lease", Duration::from_secs(3), || {
        let lease = cluster.lease()?.context("there is no Lease")?;
        ensure!(lease.holder() == "n2", "{:?} holds the lease", lease.holder());
        Ok(())
    })?;
    nodes.iter().try_for_each(delete_device)
}

/// Modifies a vipcast's configuration.
type Misconfigure = fn(Spec) -> Spec;

/// Ways to prevent a node from serving an IPv6 address, each with the reason that the node must report.
const MISCONFIGURATIONS: [(Misconfigure, &str); 3] = [
    (|spec| spec.flag("interface", DEVICE), "disable_ipv6)"),
    (|spec| spec.drop_capability("net_admin"), "CAP_NET_ADMIN"),
    (|spec| spec.flag("bgpPeerOptions", "*;families=ipv4"), "the peer did not negotiate this address family"),
];

/// Each misconfigured node takes the lease from the previous one and fails too. The last hands over to a working node.
fn cannot_serve(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let node = cluster.site.node(1)?.clone();
    create_device(&node)?;
    node.sysctl(&[&format!("net.ipv6.conf.{DEVICE}.disable_ipv6=1")])?;

    let mut vipcasts = Vec::new();
    for (number, (misconfigure, expected_reason)) in (1..).zip(MISCONFIGURATIONS) {
        let spec = misconfigure(cluster.spec(number, &[&gobgpd])?.flag("address", VIP6));
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
        cluster.wait_holder(&format!("n{number}"), TIMEOUT)?;
        wait::until(&format!("n{number} to report the failure"), TIMEOUT, || {
            let candidate = cluster.api(1)?.lease_at(&format!("{LEASE}.n{number}"))?.context("nothing was reported")?;
            let reason = candidate.annotation("vipcast.io/reason").unwrap_or_default();
            ensure!(reason.contains(expected_reason), "unexpected reason: {reason:?}");
            Ok(())
        })?;
    }

    let first = vipcasts.first().context("no vipcast")?;
    first.term()?;
    first.wait_exit(TIMEOUT)?;
    let spec = cluster.spec(1, &[&gobgpd])?.flag("address", VIP6);
    cluster.site.vipcast(1, &spec)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    gobgpd.wait_best(PREFIX6, node_address6(1), TIMEOUT)?;
    delete_device(&node)
}

/// Long enough for several renewals of the lease and the address.
const LOCK_DURATION: Duration = Duration::from_secs(3);
/// The address cannot be removed while the lock is held. If its lifetime ends meanwhile, it is rebound afterwards.
const MAX_GAP: Duration = Duration::from_millis(500);

fn rtnl_held(cluster: &mut Cluster) -> Result<()> {
    let (gobgpd, vipcasts, probe) = start_arp_and_bgp(cluster)?;
    let leader = vipcasts.first().context("no vipcast")?;
    let route = gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    probe.wait_reply(1, clock::now(), TIMEOUT)?;

    // Wait for a second candidate, so that a handover would be possible.
    leader.wait_log(&event("candidates_changed").field_has("nodes", "n2"), TIMEOUT)?;
    let before = cluster.wait_holder("n1", TIMEOUT)?;
    let session = Watch::new(leader, gobgpd.kind().address());

    let start = clock::now();
    let Some(lock) = rtnl::hold(&cluster.site.lab.ops, LOCK_DURATION)? else {
        return skip("this kernel has no userfaultfd, which is needed to hold the RTNL lock");
    };
    wait::holds("the lease and the route to stay during and after the lock", LOCK_DURATION * 2, || {
        let lease = cluster.lease()?.context("there is no Lease")?;
        ensure!(lease.holder() == "n1" && lease.transitions() == before.transitions(), "{lease:?}");
        ensure!(gobgpd.best(PREFIX)?.as_ref() == Some(&route), "the route changed");
        Ok(())
    })?;

    ensure!(lock.wait_exit(TIMEOUT)?.success(), "the lock was not held to the end: {}", lock.output());
    session.expect_unchanged()?;
    let outage = probe.longest_gap(start, clock::now())?;
    print_timing("longest LAN outage with RTNL locked for 3 s", outage);
    timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
    Ok(())
}

/// 10,000 addresses in 10.90.0.0/16: the hosts 1 to 250 of each of the first 40 /24 networks.
fn vips() -> Vec<String> {
    (0..40).flat_map(|third| (0..250).map(move |last| format!("10.90.{third}.{}", last + 1))).collect()
}

fn many(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let node = cluster.site.node(1)?.clone();
    let file = node.file("many.yaml");
    write_vips(&file, &vips())?;
    let spec = cluster.spec(1, &[&bird])?.without("address").env("config_file", file.display());
    let start = clock::now();
    let vipcast = cluster.site.vipcast(1, &spec)?;

    wait::until("all routes", TIMEOUT * 6, || expect_route_count(&bird, vips().len()))?;
    print_timing("all VIPs are announced after", clock::since(start));

    // Removing one address must not cost any route. The observation covers several renewals.
    node.ip("address del 10.90.0.1/32 dev lo")?;
    wait::holds("all routes to stay", Duration::from_secs(6), || expect_route_count(&bird, vips().len()))?;

    // Check the session now. A slow machine may not send all withdrawals before the lease ends, which resets it.
    expect_one_session(&vipcast.output())?;

    let cut = clock::now();
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    wait::until("no routes", TIMEOUT * 6, || expect_route_count(&bird, 0))?;
    print_timing("API partition to all VIPs withdrawn", clock::since(cut));
    wait::until("all to be unbound", TIMEOUT * 2, || {
        // 127.0.0.1 and ::1 stay.
        let remaining = node.addresses("lo")?.len();
        ensure!(remaining <= 2, "{remaining} addresses are still bound");
        Ok(())
    })?;
    print_timing("API partition to all VIPs unbound", clock::since(cut));
    Ok(())
}

fn expect_route_count(bird: &Router, count: usize) -> Result<()> {
    let actual = bird.count()?;
    ensure!(actual == count, "BIRD has {actual} routes");
    Ok(())
}

/// Checks that the session was established once and is still up.
fn expect_one_session(log: &str) -> Result<()> {
    let times_established = log.matches("to=Established").count();
    ensure!(times_established == 1 && !log.contains("from=Established"), "the session was reset");
    Ok(())
}

fn write_vips(file: &Path, vips: &[String]) -> Result<()> {
    let head = "apiVersion: vipcast.io/v1alpha1\nkind: Config\n";
    Ok(std::fs::write(file, format!("{head}vips: [{}]\n", vips.join(", ")))?)
}

fn add_and_remove(site: &mut Site) -> Result<()> {
    let bird = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let file = site.node(1)?.file("vips.yaml");
    let first = vec![VIP.to_string()];
    write_vips(&file, &first)?;
    let spec = site.spec(1, &[&bird]).without("address").env("config_file", file.display());
    let vipcast = site.vipcast(1, &spec)?;
    let route = bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    let mut all = first.clone();
    all.extend(vips().into_iter().take(2000));
    for _ in 0..2 {
        write_vips(&file, &all)?;
        wait::until("2001 routes", TIMEOUT, || expect_route_count(&bird, 2001))?;
        write_vips(&file, &first)?;
        wait::until("1 route", TIMEOUT, || expect_route_count(&bird, 1))?;
    }

    ensure!(bird.best(PREFIX)?.as_ref() == Some(&route), "the first VIP's route changed");
    expect_one_session(&vipcast.output())?;
    vipcast.never_logged(&event("route_withdrawn").field("prefix", PREFIX))
}

fn two_leases(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let other = format!("{OTHER_VIP}/32");
    let first = cluster.site.vipcast(1, &cluster.spec(1, &[&bird])?)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    let spec = cluster.spec(2, &[&bird])?.flag("address", format!("{VIP},{OTHER_VIP}"));
    let second = cluster.site.vipcast(2, &spec.flag("vipOptions", format!("{OTHER_VIP};lease=other")))?;
    let route = bird.wait_best(&other, node_address(2), TIMEOUT)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    cluster.site.node(2)?.expect_unbound("lo", IpAddr::V4(VIP))?;

    second.wait_log(&event("candidates_changed").field_has("nodes", "n1"), TIMEOUT)?;
    first.wait_log(&event("candidates_changed").field_has("nodes", "n2"), TIMEOUT)?;
    first.term()?;
    bird.wait_best(PREFIX, node_address(2), TIMEOUT)?;
    first.wait_exit(TIMEOUT)?;
    cluster.wait_holder("n2", TIMEOUT)?;

    ensure!(bird.best(&other)?.as_ref() == Some(&route), "the other lease's route changed");
    second.never_logged(&event("route_withdrawn").field("prefix", &other))?;

    // Both VIPs are withdrawn when their leader stops.
    second.term()?;
    second.wait_exit(TIMEOUT)?;
    bird.wait_gone(PREFIX, None, TIMEOUT)?;
    bird.wait_gone(&other, None, TIMEOUT)
}

fn flushed(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let vipcast = site.vipcast(1, &site.spec(1, &[&gobgpd]))?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    let node = site.node(1)?;

    // `ip address flush` repeats until nothing is left, so it would also remove the rebound VIP.
    let start = clock::now();
    node.ip(&format!("address del {VIP}/32 dev lo"))?;
    let is_bound = || node.expect_bound("lo", IpAddr::V4(VIP));
    wait::promptly("the VIP to be bound again", Duration::from_secs(1), is_bound)?;
    print_timing("the VIP was removed; bound again after", clock::since(start));
    vipcast.never_logged(&event("route_withdrawn"))
}

fn two_vipcasts(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let bird = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let node = site.node(1)?.clone();
    let other_vip = OTHER_VIP.parse()?;
    let first = site.spec(1, &[&gobgpd]);
    let second = site.spec(1, &[&bird]).flag("address", OTHER_VIP);

    let _first = first.start(&node)?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    let other = second.start_as("second", &node)?;
    bird.wait_best(&format!("{OTHER_VIP}/32"), node_address(1), TIMEOUT)?;
    node.expect_bound("lo", VIP.into())?;

    // After a kill and a restart with another VIP, the stale VIP is removed and the first instance's VIP stays.
    other.kill();
    node.expect_bound("lo", other_vip)?;
    let third = "10.88.0.42";
    let _other = second.flag("address", third).start_as("second", &node)?;
    bird.wait_best(&format!("{third}/32"), node_address(1), TIMEOUT)?;
    wait::until("the stale VIP to be removed", TIMEOUT, || node.expect_unbound("lo", other_vip))?;
    node.expect_bound("lo", VIP.into())
}

fn other_copy(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let node = site.node(1)?.clone();
    let vipcast = site.vipcast(1, &site.spec(1, &[&gobgpd]))?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    create_device(&node)?;
    node.ip(&format!("address add {VIP}/32 dev {DEVICE}"))?;
    let (mut client, mut server) = node.in_namespace(|| {
        let listener = TcpListener::bind((VIP, 7000))?;
        let client = TcpStream::connect((VIP, 7000))?;
        Ok((client, listener.accept()?.0))
    })?;

    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    node.expect_unbound("lo", IpAddr::V4(VIP))?;

    client.write_all(b"still here")?;
    let mut received = [0; 10];
    server.read_exact(&mut received).context("the connection was reset")?;
    ensure!(&received == b"still here", "received {received:?}");
    delete_device(&node)
}
