//! DNS names in `loadbalancerIPs`, `flush-conntrack` and `serviceVLAN`.

use std::net::{Ipv6Addr, UdpSocket};

use super::lan::{lan_spec, owners, wait_host, wait_owner};
use super::*;
use crate::host::Host;
use crate::parts::machine;
use crate::parts::service::{SERVICES, ready_on};
use crate::paths;
use crate::scenarios::expect::Undo;

/// A Service follows its name, and keeps its address through a resolver failure and a restart.
pub(super) fn names(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let nodes = cluster.site.lab.nodes.clone();
    api.grant_events()?;
    let old = IpAddr::V4(Net::Data.v4(76));
    let new = IpAddr::V4(Net::Data.v4(77));
    let ipv6 = Net::Data.v6(76).to_string();
    let resolve = |lines: String| nodes.iter().try_for_each(|node| node.names(&lines));
    resolve(format!("{old} web.test\n{ipv6} web.test\n"))?;

    let families = json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]});
    let web = Service::create(&api, "web", &[(ADDRESSES, "web.test")], &families)?;
    web.set_endpoints("a", &[ready_on("n3")])?;
    let start = |cluster: &mut Cluster, number| cluster.site.vipcast(number, &lan_spec(cluster, number)?);
    let vipcasts = [start(cluster, 1)?, start(cluster, 2)?];
    web.wait_status(&[&old.to_string(), &ipv6], TIMEOUT)?;
    wait_owner(cluster, old)?;

    resolve(format!("{new} web.test\n{ipv6} web.test\n"))?;
    web.wait_status(&[&new.to_string(), &ipv6], TIMEOUT)?;
    wait_owner(cluster, new)?;
    wait::until("the old address to be unbound", TIMEOUT, || {
        ensure!(owners(cluster, old)?.is_empty(), "the address is still bound");
        Ok(())
    })?;

    resolve(String::new())?;
    for vipcast in &vipcasts {
        vipcast.terminate(TIMEOUT)?;
    }

    start(cluster, 3)?;
    wait_host(&web, 3)?;

    let warning = format!("Warning Refused: {ADDRESSES}: \"web.test\" cannot be resolved: ");
    wait::until("a warning about the name", TIMEOUT, || {
        let events = web.events()?;
        ensure!(events.iter().any(|event| event.starts_with(&warning)), "{events:#?}");
        Ok(())
    })?;
    web.wait_status(&[&new.to_string(), &ipv6], Duration::ZERO)?;
    cluster.site.node(3)?.expect_bound(Net::Data.device(), new)
}

/// The port that the Service's annotation selects for flushing.
const FLUSHED_PORT: u16 = 5060;
const KEPT_PORT: u16 = 5061;

/// The number of conntrack entries for each of the two ports.
#[derive(PartialEq, Eq)]
struct Entries {
    flushed_port: usize,
    kept_port: usize,
}

/// The node that takes a Service over deletes the selected entries, in both families.
pub(super) fn flush(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let node = cluster.site.node(2)?.clone();
    let vips = [IpAddr::V4(Net::Data.v4(76)), IpAddr::V6(Net::Data.v6(76))];
    let _tracking = Undo::table(&node, "chain output { type filter hook output priority 0; ct state new; }")?;
    let addresses = format!("{},{}", vips[0], vips[1]);

    let annotations = [
        (ADDRESSES, addresses.as_str()),
        ("kube-vip.io/flush-conntrack", "true"),
        ("kube-vip.io/egress-source-ports", "udp:5060"),
    ];
    let families = json!({"ipFamilyPolicy": "RequireDualStack", "ipFamilies": ["IPv4", "IPv6"]});
    let web = Service::create(&api, "web", &annotations, &families)?;
    web.set_endpoints("a", &[ready_on("n3")])?;
    web.set_endpoints6("six", &[ready_on("n3")])?;

    let first = cluster.site.vipcast(1, &lan_spec(cluster, 1)?)?;
    wait_host(&web, 1)?;
    cluster.site.vipcast(2, &lan_spec(cluster, 2)?)?.wait_log(&event("placement_active"), TIMEOUT)?;

    let socket = node.in_namespace(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?))?;
    for (vip, port) in vips.into_iter().flat_map(|vip| [(vip, FLUSHED_PORT), (vip, KEPT_PORT)]) {
        socket.send_to(b"x", (vip, port))?;
    }

    let source = format!("sport={} dport=", socket.local_addr()?.port());

    expect_entries(&node, &source, Entries { flushed_port: 2, kept_port: 2 })?;
    first.term()?;
    wait::until("the entries for port 5060 to be deleted", TIMEOUT, || {
        expect_entries(&node, &source, Entries { flushed_port: 0, kept_port: 2 })
    })?;
    expect_metrics(&node, &["vipcast_conntrack_entries_deleted_total 2"])
}

/// Checks the numbers of conntrack entries in which `source` precedes the destination port.
fn expect_entries(node: &Host, source: &str, expected: Entries) -> Result<()> {
    let table = node.exec("cat", &["/proc/thread-self/net/nf_conntrack"])?;
    let flushed_port = table.matches(&format!("{source}{FLUSHED_PORT} ")).count();
    let kept_port = table.matches(&format!("{source}{KEPT_PORT} ")).count();
    let actual = Entries { flushed_port, kept_port };
    ensure!(actual == expected, "{table}");
    Ok(())
}

/// `lan0` has a neighbour in VLAN 100. The administrator has created `lan0.200`.
const VLAN: &str = r#"
set -e
has() { ip link show $1 >/dev/null 2>&1; }
start() {
    $PROGRAM $ARGS &
    vipcast=$!
}
request() {
    curl -fsS $CURL -X PATCH -H 'Content-Type: application/merge-patch+json' -o /dev/null \
        -d '{"metadata": {"annotations": {"kube-vip.io/serviceVLAN": "'$1'"}}}'
}
ip link set lo up
ip link set eth0 up
ip address add 10.0.2.15/24 dev eth0
ip route add default via 10.0.2.2
ip netns add lan
ip link add lan0 up type veth peer name switch netns lan
ip link add link lan0 name lan0.200 up type vlan id 200
ip -n lan link set switch up
ip -n lan link add link switch name vlan up type vlan id 100
ip -n lan address add 192.168.50.1/24 dev vlan
export control_socket=/run/vipcast.sock
start
until ip netns exec lan arping -qc 1 -w 1 -I vlan 192.168.50.75; do :; done
echo "seen: $(ip -o -4 address show to 192.168.50.75 | awk '{ print $2, $4 }')"
echo "seen: $($PROGRAM status | grep -o 'VLANs.*' | tr -s ' ')"
kill -KILL $vipcast
request lan0.200
start
while has lan0.100; do sleep 0.2; done
until ip -4 address show dev lan0.200 | grep -q 192.168.50.75; do sleep 0.2; done
echo 'seen: the unused VLAN is removed after a crash'
request lan0.300
until ip -4 address show dev lan0.300 2>/dev/null | grep -q 192.168.50.75; do sleep 0.2; done
has lan0.200 && echo "seen: the administrator's VLAN stays"
ip link delete lan0.300
until has lan0.300; do sleep 0.2; done
echo 'seen: a deleted VLAN returns'
"#;

pub(super) fn vlan(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let annotations = [(ADDRESSES, "192.168.50.75"), ("kube-vip.io/serviceVLAN", "lan0.100")];
    Service::create(&api, "web", &annotations, &json!({}))?.set_endpoints("a", &[ready_on("n3")])?;

    let args = lan_spec(cluster, 1)?.flag("interface", "eth0").flag("nodeName", "n1").args().join(" ");
    let ca = api.ca.display();
    let certificate = api.client.certificate.display();
    let key = api.client.key.display();
    let curl = format!("--cacert {ca} --cert {certificate} --key {key} {}{SERVICES}/web", api.server);
    let script = VLAN.replace("$ARGS", &args).replace("$PROGRAM", &paths::vipcast()?.display().to_string());
    let machine = machine::start(cluster.site.node(1)?, &script.replace("$CURL", &curl))?;
    machine.wait_exit(Duration::from_secs(180))?;

    let expected = [
        "lan0.100 192.168.50.75/32",
        "VLANs lan0.100",
        "the unused VLAN is removed after a crash",
        "the administrator's VLAN stays",
        "a deleted VLAN returns",
    ];
    machine::expect_output(&machine, &expected)
}
