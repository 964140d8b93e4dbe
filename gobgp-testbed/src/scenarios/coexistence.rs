//! vipcast next to the node's own addresses, its routing daemons, and other instances with the same node name.

mod local_daemon;
mod other_speaker;
mod racks;

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::control::Control;
use super::preflight::inspect;
use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{self, Net, node_address};
use crate::parts::router::{Conf, Kind};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::{clock, lan, wait};

pub(super) const COEXISTENCE: &[Scenario] = &[
    Scenario {
        name: "03-node-address-first",
        description: "the node's IPv4 address stays first after an upgrade and after it is re-added; the VIP is never \
             a source",
        run: Run::Site(ipv4_order),
    },
    Scenario {
        name: "03-node-address-first-ipv6",
        description: "on an IPv6-only node the VIP is bound on lo, and a neighbor still resolves it",
        run: Run::Site(ipv6_order),
    },
    Scenario {
        name: "03-interface-altname",
        description: "short and long altnames work as --interface and as the BGP source interface",
        run: Run::Site(altnames),
    },
    Scenario {
        name: "07-local-daemon",
        description: "docs/routers.md: a BIRD on the node receives both VIPs over 127.0.0.1 or ::1 and passes them to \
             the router",
        run: Run::Site(local_daemon::over_loopback),
    },
    Scenario {
        name: "07-shared-peer-list",
        description: "peers that never come up leave the VIP up; a lost session does not, and returns promptly with \
             its router",
        run: Run::Site(racks::shared_peer_list),
    },
    Scenario {
        name: "07-beside-cni",
        description: "vipcast and `check` leave a CNI's sessions with FRR and BIRD alone, whichever starts first, and \
             name the remedy",
        run: Run::Site(other_speaker::beside_a_cni),
    },
    Scenario {
        name: "07-beside-predecessor",
        description: "a second vipcast leaves the first one's sessions alone, and connects as soon as that has gone",
        run: Run::Site(other_speaker::beside_a_predecessor),
    },
    Scenario {
        name: "08-shared-lease",
        description: "IPv4 and IPv6 pods share a lease and hand over together; a second host with the same node name \
             stays passive",
        run: Run::Cluster(shared_lease),
    },
];

/// Host numbers on the data network.
const NODE: u8 = 83;
const NEIGHBOR: u8 = 70;
const VIP: u8 = 75;

fn arp_spec(site: &Site, vip: IpAddr) -> Spec {
    site.spec(1, &[]).without("bgp").switch("arp").switch("singleNode").flag("interface", "data0").flag("address", vip)
}

/// Waits until `data0` lists exactly these IPv4 addresses, in this order.
fn wait_order(node: &Host, expected: &[IpAddr]) -> Result<()> {
    wait::until("the address order", TIMEOUT, || {
        let listed: Vec<IpAddr> = node.addresses("data0")?.into_iter().filter(IpAddr::is_ipv4).collect();
        ensure!(listed == expected, "expected {expected:?}, found {listed:?}");
        Ok(())
    })
}

fn expect_not_source(node: &Host, vip: IpAddr) -> Result<()> {
    let route = node.ip("route get 198.51.100.1 oif data0")?;
    ensure!(!route.contains(&format!("src {vip} ")), "the VIP is a source address: {route}");
    Ok(())
}

fn ipv4_order(site: &mut Site) -> Result<()> {
    let node = site.lab.host("ordered", &[(Net::Data, NODE)])?;
    let own = IpAddr::V4(Net::Data.v4(NODE));
    let vip = lan::vip();
    node.sysctl(&["net.ipv4.conf.data0.promote_secondaries=1"])?;
    for spec in [arp_spec(site, vip), arp_spec(site, vip).without("arp").switch("table")] {
        // Earlier releases bound the VIP like this.
        node.ip(&format!("address add {vip}/32 dev data0 scope host preferred_lft 0"))?;
        wait_order(&node, &[vip, own])?;
        readd_node_address(&node, &spec, own, vip)?;
    }
    readd_node_address(&node, &arp_spec(site, vip).env("vip_subnet", 24), own, vip)
}

fn readd_node_address(node: &Host, spec: &Spec, own: IpAddr, vip: IpAddr) -> Result<()> {
    let vipcast = spec.start(node)?;
    wait_order(node, &[own, vip])?;
    expect_not_source(node, vip)?;

    node.ip(&format!("address del {own}/24 dev data0"))?;
    wait::until("the VIP to get scope host", TIMEOUT, || expect_not_source(node, vip))?;
    wait_order(node, &[vip])?;

    node.ip(&format!("address add {own}/24 dev data0"))?;
    wait_order(node, &[own, vip])?;
    expect_not_source(node, vip)?;

    vipcast.terminate(TIMEOUT)?;
    wait_order(node, &[own])
}

fn ipv6_order(site: &mut Site) -> Result<()> {
    let node = site.lab.host("v6only", &[(Net::Data, NODE + 1)])?;
    let neighbor = site.host("neighbour", NEIGHBOR)?;
    let vip = IpAddr::V6(Net::Data.v6(VIP));
    node.ip("-4 address flush dev data0")?;
    node.ip(&format!("-6 route replace default via {}", Net::Data.v6(NEIGHBOR)))?;
    node.ip(&format!("address add {vip}/128 dev data0 nodad preferred_lft 0"))?;

    let vipcast = arp_spec(site, vip).start(&node)?;
    wait::until("the VIP to leave data0", TIMEOUT, || node.expect_unbound("data0", vip))?;
    node.expect_bound("lo", vip)?;

    let listener = node.in_namespace(|| Ok(TcpListener::bind("[::]:0")?))?;
    let server = SocketAddr::new(vip, listener.local_addr()?.port());
    neighbor.in_namespace(|| Ok(TcpStream::connect_timeout(&server, TIMEOUT)?))?;

    // Only a solicited advertisement makes a probed entry reachable.
    neighbor.ip(&format!("neighbour change {vip} dev data0 nud probe"))?;
    wait::until("the unicast probe to be answered", TIMEOUT, || {
        let entry = neighbor.ip(&format!("neighbour show {vip}"))?;
        ensure!(entry.contains("REACHABLE"), "{entry}");
        Ok(())
    })?;

    // Neighbor solicitations go to the VIP's solicited-node multicast group (RFC 4291 §2.7.1).
    let groups = node.ip("-6 maddress show dev data0")?;
    ensure!(groups.contains(&format!("ff02::1:ff00:{:x}", Net::Data.v6(VIP).segments()[7])), "{groups}");
    vipcast.terminate(TIMEOUT)?;
    node.expect_unbound("lo", vip)
}

fn altnames(site: &mut Site) -> Result<()> {
    let router = site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    for (number, name) in [(1, "enp0s3"), (2, "uplink-with-a-long-altname")] {
        let node = site.node(number)?.clone();
        node.ip(&format!("link property add dev data0 altname {name}"))?;

        let spec = site.spec(number, &[&router]).flag("interface", name).flag("sourceIF", name);
        let vipcast = site.vipcast(number, &spec)?;
        let advertised = router.wait_best(PREFIX, node_address(number), TIMEOUT);
        let unnumbered = spec.clone().without_peers().peer_text(format!("unnumbered:{name}"));
        let inspection = inspect(&node, &unnumbered);

        // Remove the altname before any result is checked, so that a failure does not affect later scenarios.
        node.ip(&format!("link property del dev data0 altname {name}"))?;
        advertised?;

        let findings = inspection?.checks;
        ensure!(findings.contains_key("kernel"), "the configuration was rejected: {findings:#?}");
        ensure!(!findings.values().any(|(_, text)| text.contains("does not exist")), "{findings:#?}");
        node.expect_bound("data0", lab::VIP.into())?;
        vipcast.terminate(TIMEOUT)?;
    }
    Ok(())
}

/// The IPv4 and the IPv6 VIP of the pods that share a lease.
fn shared_vips() -> [IpAddr; 2] {
    [lan::vip(), IpAddr::V6(Net::Data.v6(VIP))]
}

/// Starts the pod `name` on a node, with `node_name` as its identity in the election.
fn start_pod(cluster: &Cluster, name: &str, number: u8, node_name: &str, vip: IpAddr) -> Result<Process> {
    let spec = cluster.lan_spec(number, "data0")?.flag("address", vip).flag("nodeName", node_name);
    spec.start_as(name, cluster.site.node(number)?)
}

fn expect_both_bound(cluster: &Cluster, number: u8) -> Result<()> {
    let node = cluster.site.node(number)?;
    shared_vips().into_iter().try_for_each(|vip| node.expect_bound("data0", vip))
}

fn expect_both_unbound(cluster: &Cluster, number: u8) -> Result<()> {
    let node = cluster.site.node(number)?;
    shared_vips().into_iter().try_for_each(|vip| node.expect_unbound("data0", vip))
}

fn shared_lease(cluster: &mut Cluster) -> Result<()> {
    let started = clock::now();
    let [v4, v6] = shared_vips();
    let leader_control = Control::of(cluster.site.node(1)?);
    let duplicate_control = Control::of(cluster.site.node(3)?);

    let first = start_pod(cluster, "vipcast", 1, "n1", v4)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    let second = start_pod(cluster, "ipv6", 1, "n1", v6)?;
    wait::until("both VIPs on n1", TIMEOUT, || expect_both_bound(cluster, 1))?;

    let followers = [start_pod(cluster, "vipcast", 2, "n2", v4)?, start_pod(cluster, "ipv6", 2, "n2", v6)?];
    let duplicate = start_pod(cluster, "vipcast", 3, "n1", v4)?;

    // Longer than the lifetime of an address that is no longer renewed.
    wait::holds("only n1 to have the VIPs", Duration::from_secs(5), || {
        expect_both_bound(cluster, 1)?;
        expect_both_unbound(cluster, 2)?;
        expect_both_unbound(cluster, 3)
    })?;
    duplicate_control.wait(started, "/leadership/holder", &json!("n1 (another host)"))?;
    leader_control.wait(started, "/leadership/role", &json!("holder"))?;

    duplicate.terminate(TIMEOUT)?;
    leader_control.wait(started, "/leadership/fit_others", &json!(["n2"]))?;
    first.terminate(TIMEOUT)?;
    wait::until("both VIPs to move to n2", TIMEOUT, || {
        expect_both_bound(cluster, 2)?;
        expect_both_unbound(cluster, 1)
    })?;

    second.terminate(TIMEOUT)?;
    for follower in &followers {
        follower.terminate(TIMEOUT)?;
    }
    expect_both_unbound(cluster, 2)
}
