//! Programs such as the kubelet take the first address of an interface for the node's, so a VIP must never come first.

use std::net::{IpAddr, SocketAddr, TcpListener, TcpStream};

use anyhow::{Result, ensure};

use crate::expect::{NEIGHBOR, neighbor_host};
use crate::host::Host;
use crate::lab::Net;
use crate::lan;
use crate::parts::vipcast::VipcastSpec;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

/// The node under test.
const NODE: u8 = 1;

/// The host number of the node. It is not one of the usual nodes, because these scenarios remove its addresses.
const NODE_HOST: u8 = 83;
/// The host number of the IPv6-only node.
const IPV6_NODE_HOST: u8 = 84;
/// The prefix length of the data network.
const LAN_PREFIX_LENGTH: u8 = 24;
/// An address outside every network of the lab (RFC 5737). Only its route is looked up.
const REMOTE_ADDRESS: &str = "198.51.100.1";
/// The solicited-node multicast group of the IPv6 VIP, fd77::75.
const SOLICITED_NODE_GROUP: &str = "ff02::1:ff00:75";

/// A single node in ARP mode, without an election.
fn arp_spec(site: &Site, vip: IpAddr) -> VipcastSpec {
    site.spec(NODE, &[])
        .without("bgp")
        .switch("arp")
        .switch("singleNode")
        .flag("interface", "data0")
        .flag("address", vip)
}

/// Waits until `data0` lists exactly these IPv4 addresses, in this order.
fn wait_order(node: &Host, expected: &[IpAddr]) -> Result<()> {
    wait::until("the address order", TIMEOUT, || {
        let addresses: Vec<IpAddr> = node.addresses("data0")?.into_iter().filter(IpAddr::is_ipv4).collect();
        ensure!(addresses == expected, "expected {expected:?}, found {addresses:?}");
        Ok(())
    })
}

/// Fails if the kernel would use the VIP as the source address toward another network.
fn expect_not_source(node: &Host, vip: IpAddr) -> Result<()> {
    let route = node.ip(&format!("route get {REMOTE_ADDRESS} oif data0"))?;
    ensure!(!route.contains(&format!("src {vip} ")), "the VIP is a source address: {route}");
    Ok(())
}

/// Runs with ARP, with a routing table, and with the prefix length of the LAN. The first two start with a VIP that an
/// earlier release left in front of the node's address.
pub(super) fn ipv4_order(site: &mut Site) -> Result<()> {
    let node = site.lab.host("ordered", &[(Net::Data, NODE_HOST)])?;
    let node_ip = IpAddr::V4(Net::Data.v4(NODE_HOST));
    let vip = lan::vip();

    // Otherwise, removing the primary address of a subnet also removes the others in it.
    node.sysctl(&["net.ipv4.conf.data0.promote_secondaries=1"])?;
    for spec in [arp_spec(site, vip), arp_spec(site, vip).without("arp").switch("table")] {
        // Earlier releases bound the VIP like this.
        node.ip(&format!("address add {vip}/32 dev data0 scope host preferred_lft 0"))?;
        wait_order(&node, &[vip, node_ip])?;
        readd_node_address(&node, &spec, node_ip, vip)?;
    }
    readd_node_address(&node, &arp_spec(site, vip).env("vip_subnet", LAN_PREFIX_LENGTH), node_ip, vip)
}

/// Starts vipcast, then removes and restores the node's own address, as a DHCP client may.
fn readd_node_address(node: &Host, spec: &VipcastSpec, node_ip: IpAddr, vip: IpAddr) -> Result<()> {
    let vipcast = spec.start(node)?;
    wait_order(node, &[node_ip, vip])?;
    expect_not_source(node, vip)?;

    // Even as the only address, the VIP must not become a source.
    node.ip(&format!("address del {node_ip}/{LAN_PREFIX_LENGTH} dev data0"))?;
    wait::until("the VIP to get scope host", TIMEOUT, || expect_not_source(node, vip))?;
    wait_order(node, &[vip])?;

    // The node's address returns, and must come first again.
    node.ip(&format!("address add {node_ip}/{LAN_PREFIX_LENGTH} dev data0"))?;
    wait_order(node, &[node_ip, vip])?;
    expect_not_source(node, vip)?;

    vipcast.terminate(TIMEOUT)?;
    wait_order(node, &[node_ip])
}

/// On an IPv6-only node, vipcast moves a VIP from the uplink to `lo` and answers its neighbor solicitations.
pub(super) fn ipv6_order(site: &mut Site) -> Result<()> {
    let node = site.lab.host("v6only", &[(Net::Data, IPV6_NODE_HOST)])?;
    let neighbor = neighbor_host(site)?;
    let vip = lan::vip6();
    node.ip("-4 address flush dev data0")?;
    node.ip(&format!("-6 route replace default via {}", Net::Data.v6(NEIGHBOR)))?;
    // vipcast finds the VIP on the uplink when it starts.
    node.ip(&format!("address add {vip}/128 dev data0 nodad preferred_lft 0"))?;

    let vipcast = arp_spec(site, vip).start(&node)?;
    wait::until("the VIP to leave data0", TIMEOUT, || node.expect_unbound("data0", vip))?;
    node.expect_bound("lo", vip)?;

    // The neighbor can resolve the VIP, although the uplink does not have it.
    let listener = node.in_namespace(|| Ok(TcpListener::bind("[::]:0")?))?;
    let server = SocketAddr::new(vip, listener.local_addr()?.port());
    neighbor.in_namespace(|| Ok(TcpStream::connect_timeout(&server, TIMEOUT)?))?;

    // Only a solicited advertisement makes a probed entry reachable.
    neighbor.ip(&format!("neighbour change {vip} dev data0 nud probe"))?;
    wait::until("the unicast probe to be answered", TIMEOUT, || {
        let entry = neighbor.ip(&format!("neighbour show {vip}"))?;
        ensure!(entry.contains("REACHABLE"), "the entry is {entry}");
        Ok(())
    })?;

    // Neighbor solicitations go to the VIP's solicited-node multicast group (RFC 4291 §2.7.1).
    let groups = node.ip("-6 maddress show dev data0")?;
    ensure!(groups.contains(SOLICITED_NODE_GROUP), "the node has joined only {groups}");
    vipcast.terminate(TIMEOUT)?;
    node.expect_unbound("lo", vip)
}
