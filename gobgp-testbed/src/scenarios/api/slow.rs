//! With slow API servers the leader keeps the lease, as client-go does.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{all_servers_listed, fixture, fixture_of, print_timing};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::node_address;
use crate::outcome::timing;
use crate::parts::delay_proxy::DelayProxy;
use crate::parts::update_monitor::Update;
use crate::scenarios::TIMEOUT;
use crate::site::PREFIX;
use crate::{clock, wait};

/// How late, one after the other.
const LATENCIES: [Duration; 3] = [Duration::from_millis(500), Duration::from_secs(1), Duration::from_secs(2)];
/// Long enough for several leases to run out.
const LONG: Duration = Duration::from_secs(11);
/// From then on a node whose API server is so late is unfit.
const CHECKED_FOR: Duration = Duration::from_secs(1);
/// More than a busy machine delays a ping, less than any loss of the route costs.
const MAX_GAP: Duration = Duration::from_millis(400);

pub(in crate::scenarios) fn slow(cluster: &mut Cluster) -> Result<()> {
    all_servers_listed(cluster)?;
    let ways = cluster.site.lab.nodes.iter().map(DelayProxy::start).collect::<Result<Vec<_>>>()?;
    let fixture = fixture_of(cluster, 1, |spec| spec)?;
    let med = fixture.expect_only(1)?;
    let before = cluster.wait_holder("n1", TIMEOUT)?;
    let [own, others @ ..] = &ways[..] else { anyhow::bail!("no API server") };
    for latency in LATENCIES {
        others.iter().try_for_each(|way| way.set_delay(latency))?;
        if latency >= CHECKED_FOR {
            // Else n1 might hand over to one that does not know yet that it is no better.
            let vipcast = fixture.vipcast(1)?;
            vipcast.wait_log(&event("candidates_changed").field("nodes", ""), TIMEOUT)?;
        }
        own.set_delay(latency)?;
        let start = clock::now();
        wait::holds(&format!("n1's hold on the lease, each answer {latency:?} late"), LONG, || {
            let lease = cluster.lease()?.context("there is no Lease")?;
            ensure!(lease.holder() == "n1" && lease.transitions() == before.transitions(), "{lease:?}");
            Ok(())
        })?;
        let outage = fixture.probe.longest_gap(start, clock::now())?;
        print_timing(&format!("longest outage with an API latency of {latency:?}"), outage);
        timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
    }
    let updates = fixture.monitor.updates()?;
    ensure!(updates == [Update { peer: node_address(1), med: Some(med) }], "gobgpd received {updates:?}");
    fixture.expect_same_sessions()
}

/// From before the start on: connections have to be made that way too.
pub(in crate::scenarios) fn slow_from_the_start(cluster: &mut Cluster) -> Result<()> {
    all_servers_listed(cluster)?;
    let ways = cluster.site.lab.nodes.iter().map(DelayProxy::start).collect::<Result<Vec<_>>>()?;
    ways.iter().try_for_each(|way| way.set_delay(Duration::from_secs(1)))?;
    let fixture = fixture(cluster, 1)?;
    fixture.expect_only(1)?;
    let killed = clock::now();
    fixture.vipcast(1)?.kill();
    let heir = cluster.wait_holder_other_than(1, TIMEOUT)?;
    fixture.gobgpd.wait_best(PREFIX, node_address(heir), TIMEOUT)?;
    print_timing("leader killed to the successor's route", clock::since(killed));
    Ok(())
}
