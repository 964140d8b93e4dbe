//! One VIP that is announced by both ARP and BGP.

use std::time::Duration;

use anyhow::Result;

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::VIP_ADDRESS;
use crate::lab::{Net, node_address};
use crate::parts::probe::Probe;
use crate::parts::router::Router;
use crate::site::PREFIX;
use crate::support::arp::{ArpAndBgp, arp_and_bgp_spec};
use crate::wait::{self, TIMEOUT};

/// Twice the two seconds after which a failing announcement marks the node unhealthy.
const OBSERVATION: Duration = Duration::from_secs(4);

/// The ARP replies and the route follow the lease from n1 to n2.
pub(super) fn same_leader(cluster: &mut Cluster) -> Result<()> {
    let ArpAndBgp { gobgpd, vipcasts, probe } = ArpAndBgp::start(cluster)?;

    // Each node leads in turn, and then shuts down.
    for (number, vipcast) in (1..).zip(&vipcasts) {
        cluster.wait_holder(&format!("n{number}"), TIMEOUT)?;
        gobgpd.wait_best(PREFIX, node_address(number), TIMEOUT)?;
        probe.wait_reply(number, clock::now(), TIMEOUT)?;
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }

    expect_served_without_arp(cluster, &gobgpd, &probe)
}

/// n1 cannot send ARP without `CAP_NET_RAW`. It keeps the route and the address while alone, and hands over once
/// n2 is healthy.
fn expect_served_without_arp(cluster: &mut Cluster, gobgpd: &Router, probe: &Probe) -> Result<()> {
    let n1_spec = arp_and_bgp_spec(cluster, 1, gobgpd)?.drop_capability("net_raw");
    let n2_spec = arp_and_bgp_spec(cluster, 2, gobgpd)?;
    cluster.site.vipcast(1, &n1_spec)?;
    gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    wait::holds("n1 to keep the route and the address", OBSERVATION, || {
        gobgpd.wait_best(PREFIX, node_address(1), Duration::ZERO)?;
        cluster.site.node(1)?.expect_bound(Net::Data.device(), VIP_ADDRESS)
    })?;

    cluster.site.vipcast(2, &n2_spec)?;
    cluster.wait_holder("n2", TIMEOUT)?;
    gobgpd.wait_best(PREFIX, node_address(2), TIMEOUT)?;
    probe.wait_reply(2, clock::now(), TIMEOUT).map(drop)
}
