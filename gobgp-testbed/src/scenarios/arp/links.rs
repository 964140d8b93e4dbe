//! VIPs on recreated interfaces, bridges, VLANs, bonds and Wi-Fi.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::fixture::start_nodes;
use crate::cluster::Cluster;
use crate::expect::{neighbor_host, print_timing};
use crate::host::Host;
use crate::lab::{Net, management_address, node_ipv4};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::{apiserver, machine};
use crate::site::Site;
use crate::support::arp::PING_INTERVAL;
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan, paths};

/// The bridge that takes over n1's uplink.
const BRIDGE: &str = "br-lan";
/// The prefix length of the data network.
const LAN_PREFIX_LENGTH: u8 = 24;
/// Longer than the lease of 5 s, which bounds the lifetime of a bound VIP.
const RENEWAL_OBSERVATION: Duration = Duration::from_secs(6);
/// The longest gap between replies while nothing fails.
const MAX_GAP: Duration = Duration::from_millis(200);

/// The leader's LAN interface is deleted and created again. The VIP must come back without a restart.
pub(super) fn interface_recreated(cluster: &mut Cluster) -> Result<()> {
    let mut lan = start_nodes(cluster, Vec::new())?;
    let holder = lan.settle(Duration::ZERO)?;
    let probe = lan.start_probe(lan::vip())?;
    probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;

    let cluster = lan.cluster();
    let node = cluster.site.node(holder)?.clone();
    node.ip(&format!("link del {}", Net::Data.device()))?;
    cluster.site.lab.renew_uplink(&node, holder)?;

    let from = clock::now();
    let reply = wait::until("an answer", TIMEOUT, || {
        let replies = probe.replies()?;
        replies.iter().find(|reply| reply.sent > from).copied().context("no reply yet")
    })?;
    print_timing("interface recreated to first reply", reply.received - from);
    lan.settle(Duration::ZERO).map(drop)
}

/// Moves n1's uplink and address to a bridge, runs [`serve_on_bridge`], and restores the uplink.
pub(super) fn bridge(cluster: &mut Cluster) -> Result<()> {
    let node = cluster.site.node(1)?.clone();
    let uplink = Net::Data.device();

    let node_ip = node_ipv4(1);
    node.ip(&format!("link add {BRIDGE} type bridge"))?;
    node.ip(&format!("link set {uplink} master {BRIDGE}"))?;
    node.ip(&format!("link set {BRIDGE} up"))?;
    node.ip(&format!("address del {node_ip}/{LAN_PREFIX_LENGTH} dev {uplink}"))?;
    node.ip(&format!("address add {node_ip}/{LAN_PREFIX_LENGTH} dev {BRIDGE}"))?;

    let outcome = serve_on_bridge(cluster, &node);
    node.ip(&format!("link del {BRIDGE}"))?;
    cluster.site.lab.renew_uplink(&node, 1)?;
    outcome
}

/// A VIP with the LAN's prefix length stays up, and does not displace the node's address as the primary one.
fn serve_on_bridge(cluster: &mut Cluster, node: &Host) -> Result<()> {
    let neighbor = neighbor_host(&mut cluster.site)?;
    let spec = cluster.lan_spec(1, BRIDGE)?.flag("address", lan::vip()).flag("vipSubnet", LAN_PREFIX_LENGTH);
    let vipcast = cluster.site.vipcast(1, &spec)?;
    let probe = Probe::start(&neighbor, lan::vip(), PING_INTERVAL)?;

    // An address left by an earlier scenario may still answer, so check the bridge first.
    wait::until("the address on the bridge", TIMEOUT, || {
        let output = node.ip(&format!("-4 address show dev {BRIDGE}"))?;
        ensure!(output.contains(&format!("{}/{LAN_PREFIX_LENGTH}", lan::vip())), "the output is {output}");
        Ok(())
    })?;
    probe.wait_reply(1, clock::now(), TIMEOUT)?;

    // Without a competitor, the address must survive several lifetime renewals.
    let from = clock::now();
    wait::holds("the VIP to answer", RENEWAL_OBSERVATION, || probe.wait_reply(1, clock::now(), TIMEOUT).map(drop))?;
    let outage = probe.longest_gap(from, clock::now())?;
    timing!(outage < MAX_GAP, "the outage lasted {outage:?}");

    // Remove and restore the node's address, as a DHCP client may. It must be primary again and outlive the VIP.
    let node_ip = node_ipv4(1);
    node.ip(&format!("address del {node_ip}/{LAN_PREFIX_LENGTH} dev {BRIDGE}"))?;
    wait::until("the VIP to remain without the node's address", TIMEOUT, || node.expect_bound(BRIDGE, lan::vip()))?;
    node.ip(&format!("address add {node_ip}/{LAN_PREFIX_LENGTH} dev {BRIDGE}"))?;
    let primary = node.ip(&format!("-4 address show dev {BRIDGE} primary to {node_ip}"))?;
    ensure!(primary.contains(&node_ip.to_string()), "the node's address is not primary: {primary}");

    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    node.expect_bound(BRIDGE, node_ip.into())
}

/// Builds a VLAN on a bridge that holds a pod and a bond of two links to a switch, and pings the VIP from that VLAN.
/// It then takes down the active link, and then both. The pod keeps the bridge's carrier up, so vipcast has to check
/// the bond.
const BOND_SCRIPT: &str = concat!(
    // The client is in the namespace `lan`.
    "set -e\n",
    "vip_answers() { ip netns exec lan ping -qc 1 -W 1 192.168.50.75 >/dev/null; }\n",
    // The machine's own uplink, through which it reaches the API server.
    "ip link set lo up\n",
    "ip link set eth0 up\n",
    "ip address add 10.0.2.15/24 dev eth0\n",
    "ip route add default via 10.0.2.2\n",
    // A switch, with two links to an active-backup bond. The client is on its VLAN 100.
    "ip netns add lan\n",
    "ip -n lan link add switch type bridge\n",
    "ip link add bond1 type bond mode active-backup miimon 100\n",
    "for link in 1 2; do\n",
    "    ip link add port$link type veth peer name switch$link netns lan\n",
    "    ip -n lan link set switch$link master switch up\n",
    "    ip link set port$link master bond1\n",
    "done\n",
    "ip -n lan link set switch up\n",
    "ip -n lan link add link switch name vlan type vlan id 100\n",
    "ip -n lan address add 192.168.50.1/24 dev vlan\n",
    "ip -n lan link set vlan up\n",
    "ip link set bond1 up\n",
    // The bond and a pod share a bridge, which carries the VLAN interface.
    "ip link add br1 type bridge\n",
    "ip link add port3 type veth peer name pod\n",
    "ip link set bond1 master br1\n",
    "ip link set port3 master br1 up\n",
    "ip link set pod up\n",
    "ip link set br1 up\n",
    "ip link add link br1 name br1.100 type vlan id 100\n",
    "ip address add 192.168.50.11/24 dev br1.100\n",
    "ip link set br1.100 up\n",
    // vipcast binds the VIP on the VLAN.
    "export control_socket=/run/vipcast.sock\n",
    "$PROGRAM $ARGS &\n",
    "vipcast=$!\n",
    "until vip_answers; do :; done\n",
    "echo \"seen: $(ip -o -4 address show to 192.168.50.75 | awk '{ print $2, $4 }')\"\n",
    // The active link fails.
    "active=$(cat /sys/class/net/bond1/bonding/active_slave)\n",
    "ip -n lan link set switch${active#port} down\n",
    "until [ \"$(cat /sys/class/net/bond1/bonding/active_slave)\" != $active ]; do sleep 0.1; done\n",
    "until vip_answers; do :; done\n",
    "echo 'seen: it answers by the other link'\n",
    // Both links fail, and return.
    "for link in 1 2; do ip -n lan link set switch$link down; done\n",
    "until $PROGRAM status --json | grep -q 'no carrier on bond1 of br1'; do sleep 0.1; done\n",
    "echo 'seen: no link is left'\n",
    "for link in 1 2; do ip -n lan link set switch$link up; done\n",
    "until vip_answers; do :; done\n",
    // vipcast exits, and unbinds the VIP.
    "kill $vipcast\n",
    "wait $vipcast\n",
    "echo \"seen: vipcast ended with $?\"\n",
    "vip_answers || echo 'seen: nobody answers'\n",
);

/// Runs [`BOND_SCRIPT`] in a virtual machine, and compares what it reports in lines that start with `seen:`.
pub(super) fn vlan_on_bond(cluster: &mut Cluster) -> Result<()> {
    // The machine has no API server of its own, so it checks that of its host.
    let health_url = format!("https://{}:{}/readyz", management_address(1), apiserver::PORT);
    let spec = cluster
        .lan_spec(1, "br1.100")?
        .flag("address", "192.168.50.75")
        .flag("controlPlaneHealthCheckAddress", health_url)
        .flag("controlPlaneHealthCheckCAPath", cluster.pki.ca.display());

    let program = paths::vipcast()?.display().to_string();
    let args = machine::with_slow_timers(spec).args().join(" ");
    let script = BOND_SCRIPT.replace("$ARGS", &args).replace("$PROGRAM", &program);
    let machine = machine::run(cluster.site.node(1)?, &script)?;

    let expected = [
        "br1.100 192.168.50.75/32",
        "it answers by the other link",
        "no link is left",
        "vipcast ended with 0",
        "nobody answers",
    ];
    machine::expect_output(&machine, &expected)
}

/// Joins two simulated radios to an ad hoc network. vipcast announces the VIP on `wlan0`, and the client has `wlan1` in
/// the namespace `lan`.
///
/// `report WHEN` gives the client's entry for the VIP a wrong MAC address, and prints the one that it has after the next
/// gratuitous ARP. The client sends nothing, so only an announcement corrects the entry.
const WIFI_SCRIPT: &str = r#"
set -e
join() { $1 iw $2 set type ibss; $1 ip link set $2 up; $1 iw $2 ibss join lan 2412 fixed-freq 02:00:00:00:00:ff; }
entry() { ip -n lan neighbour show 192.168.50.75 dev wlan1 | awk '{ print $3 }'; }
report() {
    wrong=02:00:00:00:00:ee
    ip -n lan neighbour replace 192.168.50.75 dev wlan1 lladdr $wrong nud stale
    for _ in $(seq 20); do [ "$(entry)" = $wrong ] || break; sleep 1; done
    echo "seen: $1: $(entry)"
}
ip link set lo up
ip netns add lan
iw phy phy1 set netns name lan
ip link set wlan0 address 02:00:00:00:00:01
join '' wlan0
join 'ip netns exec lan' wlan1
ip address add 192.168.50.11/24 dev wlan0
ip -n lan address add 192.168.50.1/24 dev wlan1
export control_socket=/run/vipcast.sock
$PROGRAM $ARGS &
until ip netns exec lan ping -qc 1 -W 1 192.168.50.75 >/dev/null; do kill -0 $!; done
report 'at the start'

ip monitor link >/run/notifications &
# `ip` prints the wireless event as a link without an MTU.
until grep -v mtu /run/notifications | grep -q wlan0; do iw wlan0 scan freq 2412 >/dev/null; done
report 'after a scan'

ip link set wlan0 down
ip link set wlan0 address 02:00:00:00:00:02
join '' wlan0
report 'with a new MAC address'
"#;

/// The end of a Wi-Fi scan is a link notification without the MAC address. The VIP must still be announced after it.
pub(super) fn wifi_scan(site: &mut Site) -> Result<()> {
    let spec = site.spec(1, &[]).without("bgp").switch("arp").switch("singleNode").flag("interface", "wlan0");
    let args = spec.flag("address", "192.168.50.75").args().join(" ");
    let script = WIFI_SCRIPT.replace("$ARGS", &args).replace("$PROGRAM", &paths::vipcast()?.display().to_string());
    let machine = machine::run_with_parameters(site.node(1)?, "modules=mac80211_hwsim", &script)?;

    let expected = [
        "at the start: 02:00:00:00:00:01",
        "after a scan: 02:00:00:00:00:01",
        "with a new MAC address: 02:00:00:00:00:02",
    ];
    machine::expect_output(&machine, &expected)
}
