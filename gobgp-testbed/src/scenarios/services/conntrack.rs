//! The annotation `kube-vip.io/flush-conntrack`.

use std::net::{IpAddr, Ipv6Addr, UdpSocket};

use anyhow::{Result, ensure};

use super::observe::wait_host;
use super::{WEB_HOST, lan_address, lan_spec};
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::Net;
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{MAIN_SLICE, NetworkChange, dual_stack};
use crate::scenarios::monitoring::expect_metrics;
use crate::wait;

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
    let vips = [lan_address(WEB_HOST), IpAddr::V6(Net::Data.v6(WEB_HOST))];

    // The kernel tracks connections only while some rule needs it.
    let _tracking = NetworkChange::table(&node, "chain output { type filter hook output priority 0; ct state new; }")?;
    let addresses = format!("{},{}", vips[0], vips[1]);

    let annotations = [
        (ADDRESSES, addresses.as_str()),
        ("kube-vip.io/flush-conntrack", "true"),
        ("kube-vip.io/egress-source-ports", "udp:5060"),
    ];
    let web = Service::create(&api, "web", &annotations, &dual_stack())?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    web.set_endpoints6("six", &[ready_on("n3")])?;

    let n1 = cluster.site.vipcast(1, &lan_spec(cluster, 1)?)?;
    wait_host(&web, 1)?;
    cluster.site.vipcast(2, &lan_spec(cluster, 2)?)?.wait_log(&event("placement_active"), TIMEOUT)?;

    // Create one entry on n2 for each family and port.
    let socket = node.in_namespace(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?))?;
    for (vip, port) in vips.into_iter().flat_map(|vip| [(vip, FLUSHED_PORT), (vip, KEPT_PORT)]) {
        socket.send_to(b"x", (vip, port))?;
    }

    let source = format!("sport={} dport=", socket.local_addr()?.port());

    expect_entries(&node, &source, Entries { flushed_port: 2, kept_port: 2 })?;
    n1.term()?;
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
    ensure!(actual == expected, "the conntrack table is {table}");
    Ok(())
}
