//! The annotation `kube-vip.io/flush-conntrack`.

use std::net::{IpAddr, Ipv6Addr, UdpSocket};

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, NetworkChange, dual_stack};
use crate::host::Host;
use crate::lab::Net;
use crate::parts::service::{ADDRESSES, Service, ready_on};
use crate::support::monitoring::expect_metrics;
use crate::support::services::observe::wait_host;
use crate::support::services::{IPV6_SLICE, WEB_HOST, lan_address, start_lan_node};
use crate::wait::{self, TIMEOUT};

/// The port that the Service's annotation selects for flushing.
const FLUSHED_PORT: u16 = 5060;
/// A port that it does not select.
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
    let n2 = cluster.site.node(2)?.clone();
    let vips = [lan_address(WEB_HOST), IpAddr::V6(Net::Data.v6(WEB_HOST))];

    // The kernel tracks connections only while some rule needs it.
    let _tracking = NetworkChange::table(&n2, "chain output { type filter hook output priority 0; ct state new; }")?;

    let addresses = format!("{},{}", vips[0], vips[1]);
    let flushed_ports = format!("udp:{FLUSHED_PORT}");
    let annotations = [
        (ADDRESSES, addresses.as_str()),
        ("kube-vip.io/flush-conntrack", "true"),
        ("kube-vip.io/egress-source-ports", flushed_ports.as_str()),
    ];
    let web = Service::create(&api, "web", &annotations, &dual_stack())?;
    web.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    web.set_endpoints6(IPV6_SLICE, &[ready_on("n3")])?;

    // n1 starts alone, so that it becomes the owner.
    let n1 = start_lan_node(cluster, 1)?;
    wait_host(&web, 1)?;
    start_lan_node(cluster, 2)?.wait_log(&event("placement_active"), TIMEOUT)?;

    // Create one entry on n2 for each family and port.
    let socket = n2.in_namespace(|| Ok(UdpSocket::bind((Ipv6Addr::UNSPECIFIED, 0))?))?;
    for vip in vips {
        for port in [FLUSHED_PORT, KEPT_PORT] {
            socket.send_to(b"x", (vip, port))?;
        }
    }

    let source_port = socket.local_addr()?.port();
    expect_entries(&n2, source_port, Entries { flushed_port: vips.len(), kept_port: vips.len() })?;

    // n2 takes the Service over.
    n1.term()?;
    wait::until("the entries for the selected port to be deleted", TIMEOUT, || {
        expect_entries(&n2, source_port, Entries { flushed_port: 0, kept_port: vips.len() })
    })?;
    expect_metrics(&n2, &["vipcast_conntrack_entries_deleted_total 2"])
}

/// Checks the numbers of conntrack entries from this source port.
fn expect_entries(node: &Host, source_port: u16, expected: Entries) -> Result<()> {
    let table = node.exec("cat", &["/proc/thread-self/net/nf_conntrack"])?;
    let flushed_port = table.matches(&format!("sport={source_port} dport={FLUSHED_PORT} ")).count();
    let kept_port = table.matches(&format!("sport={source_port} dport={KEPT_PORT} ")).count();
    let actual = Entries { flushed_port, kept_port };
    ensure!(actual == expected, "the conntrack table is {table}");
    Ok(())
}
