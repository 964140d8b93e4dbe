//! Testbed self-test without vipcast: gobgpd advertises the VIP to four routers and the client reaches it. All other
//! scenarios depend on this working.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{DEFAULT_LOCAL_PREF, PREFIX6, external, wait_first_reply};
use crate::lab::{Cut, NODE_AS, Net, VIP, VIP6, node_address, node_address6, node_ipv4};
use crate::parts::probe::Probe;
use crate::parts::router::{BgpPath, Neighbor, RouterConfig, RouterKind};
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// gobgpd takes 5 to 14 s to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(40);

/// An arbitrary MED, which every router must report.
const MED: u32 = 7;
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// A gap between replies of this length shows that the partition has taken effect.
const MIN_OUTAGE: Duration = Duration::from_millis(100);

/// Advertises both VIPs from gobgpd on n1, checks the routers and the client, and withdraws them again.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        routers.push(cluster.site.router(kind, RouterConfig::new(kind))?);
    }

    // gobgpd on n1 takes the place of vipcast.
    let active_neighbor = |kind: RouterKind| Neighbor { asn: kind.asn(), dial: true, ..Neighbor::new(kind.address()) };
    let neighbors = RouterKind::ALL.into_iter().map(active_neighbor).collect();
    let node = cluster.site.node(1)?.clone();
    let conf =
        RouterConfig { asn: NODE_AS, router_id: node_ipv4(1), neighbors, ..RouterConfig::new(RouterKind::Gobgpd) };
    let speaker = cluster.site.router_on(&node, RouterKind::Gobgpd, conf)?;
    speaker.originate(PREFIX, node_address(1), MED)?;
    speaker.originate(PREFIX6, node_address6(1), MED)?;

    // Every router reports the routes with their attributes.
    for router in &routers {
        router.wait_best(PREFIX, node_address(1), CONNECT_TIMEOUT)?;
        let local_pref = if router.kind().shows_local_pref() { Some(DEFAULT_LOCAL_PREF) } else { None };
        let expected = BgpPath { local_pref, ..external(node_address(1), Some(MED)) };
        let paths = router.paths(PREFIX)?;
        ensure!(paths == [expected], "{} has {paths:?}", router.kind());
        router.wait_best(PREFIX6, node_address6(1), TIMEOUT)?;
    }

    // With the VIPs bound, the client reaches the node.
    node.ip(&format!("address add {VIP}/32 dev lo"))?;
    node.ip(&format!("address add {VIP6}/128 dev lo nodad"))?;
    expect_client_connectivity(cluster)?;

    speaker.stop()?;
    for router in &routers {
        router.wait_gone(PREFIX, None, TIMEOUT)?;
    }
    Ok(())
}

/// The client reaches the VIP through BIRD and FRR, loses it during a partition and reaches it again afterwards.
fn expect_client_connectivity(cluster: &Cluster) -> Result<()> {
    let node = cluster.site.node(1)?;
    for kind in [RouterKind::Bird, RouterKind::Frr] {
        cluster.site.lab.client_via(kind.number())?;
        let responder =
            wait::until(&format!("HTTPS to the VIP by {kind}"), TIMEOUT, || cluster.https(IpAddr::V4(VIP)))?;
        ensure!(responder == 1, "n{responder} answered");
    }

    let probe = Probe::start(&cluster.site.lab.client, IpAddr::V4(VIP), PING_INTERVAL)?;
    probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;

    cluster.site.lab.cut(node, Net::Data, Cut::Both)?;
    let cut_at = clock::now();
    wait::until("an outage", TIMEOUT, || {
        let outage = probe.longest_gap(cut_at, clock::now())?;
        ensure!(outage > MIN_OUTAGE, "the outage lasted {outage:?}");
        Ok(())
    })?;

    cluster.site.lab.heal(node, Net::Data, Cut::Both)?;
    probe.wait_reply(1, clock::now(), TIMEOUT)?;

    // The IPv6 VIP answers too.
    let probe6 = Probe::start(&cluster.site.lab.client, IpAddr::V6(VIP6), PING_INTERVAL)?;
    wait_first_reply(&probe6)?;
    Ok(())
}
