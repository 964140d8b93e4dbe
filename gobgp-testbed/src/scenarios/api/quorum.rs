//! Stacked etcd: the etcd leader and the vipcast leader fail together.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};

use super::fixture::fixture;
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::print_timing;
use crate::lab::{Cut, Net, node_address};
use crate::outcome::{SetupFailed, timing};
use crate::site::PREFIX;
use crate::wait::TIMEOUT;

/// The 5 s lease, which covers etcd's election (1 to 2 s), plus a retry period and a margin for a busy machine.
const MAX_OUTAGE: Duration = Duration::from_secs(10);

/// The node that leads both etcd and the election fails. etcd's own election must not delay the failover beyond the
/// bound.
pub(super) fn quorum(cluster: &mut Cluster) -> Result<()> {
    cluster.stack_etcd().context(SetupFailed)?;

    // Make etcd's leader the vipcast leader too.
    let etcd = cluster.stacked.as_ref().context("no etcd on the nodes")?;
    let etcd_leader_index = etcd.leader()?;
    // Members count from 0, and nodes from 1.
    let leader = u8::try_from(etcd_leader_index)? + 1;

    let fixture = fixture(cluster, leader)?;
    let med = fixture.wait_only_route_via(leader)?;
    let etcd = cluster.stacked.as_ref().context("no etcd on the nodes")?;
    if etcd.leader()? != etcd_leader_index {
        return Err(anyhow!("etcd's leader moved")).context(SetupFailed);
    }

    let start = clock::now();
    let node = cluster.site.node(leader)?;

    // Cut the links first, so that no RST or FIN reveals the failure.
    for net in [Net::Data, Net::Management] {
        cluster.site.lab.cut(node, net, Cut::Both)?;
    }
    fixture.vipcast(leader)?.kill();
    etcd.members.get(etcd_leader_index).context("no member")?.kill();
    cluster.servers.get_mut(etcd_leader_index).context("no API server")?.kill();

    let successor = fixture.wait_med_below(med, TIMEOUT)?;
    ensure!(successor != leader, "the failed node advertises the VIP");
    let time_to_advertise = clock::since(start);

    let first_reply = fixture.probe.wait_reply(successor, start, TIMEOUT)?;
    let outage = fixture.probe.longest_gap(start, clock::now())?;
    print_timing("node failure to the successor's advertisement", time_to_advertise);
    print_timing("node failure to the successor's first reply", first_reply.saturating_sub(start));
    print_timing("longest outage", outage);
    timing!(outage <= MAX_OUTAGE, "the outage lasted {outage:?}");

    // The failed node's route remains until its hold timer expires.
    fixture.gobgpd.wait_gone(PREFIX, Some(node_address(leader)), MAX_OUTAGE * 2)?;
    fixture.bird.wait_gone(PREFIX, Some(node_address(leader)), MAX_OUTAGE * 2)?;
    let successor_med = fixture.wait_only_route_via(successor)?;
    ensure!(successor_med < med, "MED {successor_med} does not win against {med}");
    cluster.wait_holder(cluster.site.node(successor)?.name(), MAX_OUTAGE).map(drop)
}
