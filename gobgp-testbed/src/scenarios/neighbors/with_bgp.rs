//! One VIP that is announced by both ARP and BGP.

use std::rc::Rc;
use std::time::Duration;

use anyhow::Result;

use super::PING_INTERVAL;
use crate::cluster::Cluster;
use crate::lab::{Net, VIP, node_address};
use crate::parts::probe::Probe;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{VIP_ADDRESS, neighbor_host};
use crate::site::PREFIX;
use crate::{clock, wait};

/// Twice the two seconds after which a failing announcement marks the node unhealthy.
const OBSERVATION: Duration = Duration::from_secs(4);

/// n1 as the leader and n2 as a follower, both with ARP and BGP.
pub(in crate::scenarios) struct ArpAndBgp {
    pub(in crate::scenarios) gobgpd: Rc<Router>,
    pub(in crate::scenarios) vipcasts: Vec<Rc<Process>>,
    /// Pings the VIP from the LAN.
    pub(in crate::scenarios) probe: Probe,
}

impl ArpAndBgp {
    pub(in crate::scenarios) fn start(cluster: &mut Cluster) -> Result<Self> {
        let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
        let neighbor = neighbor_host(&mut cluster.site)?;
        // The VIP lies outside the LAN's subnet, so the neighbor needs a route to send ARP requests for it.
        neighbor.ip(&format!("route replace {VIP}/32 dev {}", Net::Data.device()))?;

        let mut vipcasts = Vec::new();
        for number in 1..=2 {
            let spec = arp_and_bgp_spec(cluster, number, &gobgpd)?;
            vipcasts.push(cluster.site.vipcast(number, &spec)?);
            // n1 takes the Lease before n2 starts.
            cluster.wait_holder("n1", TIMEOUT)?;
        }

        let probe = Probe::start(&neighbor, VIP_ADDRESS, PING_INTERVAL)?;
        Ok(Self { gobgpd, vipcasts, probe })
    }
}

/// Configures a node that announces by both ARP and BGP.
fn arp_and_bgp_spec(cluster: &Cluster, number: u8, router: &Router) -> Result<VipcastSpec> {
    Ok(cluster.spec(number, &[router])?.switch("arp").flag("interface", Net::Data.device()))
}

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
