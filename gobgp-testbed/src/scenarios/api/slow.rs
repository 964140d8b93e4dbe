//! With slow API servers the leader keeps the lease, as client-go does.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{all_named, figure, stage, stage_of};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::node_address;
use crate::outcome::timing;
use crate::parts::heard::Word;
use crate::parts::slow::Slow;
use crate::scenarios::SOON;
use crate::site::PREFIX;
use crate::{clock, wait};

/// How late, one after the other.
const LATE: [Duration; 3] = [Duration::from_millis(500), Duration::from_secs(1), Duration::from_secs(2)];
/// Long enough for several leases to run out.
const LONG: Duration = Duration::from_secs(11);
/// From then on a node whose API server is so late is unfit.
const CHECKED_FOR: Duration = Duration::from_secs(1);
/// More than a busy machine delays a ping, less than any loss of the route costs.
const UNNOTICED: Duration = Duration::from_millis(400);

pub(in crate::scenarios) fn slow(cluster: &mut Cluster) -> Result<()> {
    all_named(cluster)?;
    let ways = cluster.site.lab.nodes.iter().map(Slow::start).collect::<Result<Vec<_>>>()?;
    let stage = stage_of(cluster, 1, |spec| spec)?;
    let med = stage.expect_only(1)?;
    let before = cluster.wait_holder("n1", SOON)?;
    let [own, others @ ..] = &ways[..] else { anyhow::bail!("no API server") };
    for late in LATE {
        others.iter().try_for_each(|way| way.by(late))?;
        if late >= CHECKED_FOR {
            // Else n1 might hand over to one that does not know yet that it is no better.
            let vipcast = stage.vipcast(1)?;
            vipcast.wait_log(&event("candidates_changed").field("nodes", ""), SOON)?;
        }
        own.by(late)?;
        let start = clock::now();
        wait::holds(&format!("n1's hold on the lease, each answer {late:?} late"), LONG, || {
            let lease = cluster.lease()?.context("there is no Lease")?;
            ensure!(lease.holder() == "n1" && lease.transitions() == before.transitions(), "{lease:?}");
            Ok(())
        })?;
        let silence = stage.probe.silence(start, clock::now())?;
        figure(&format!("longest outage with an API latency of {late:?}"), silence);
        timing!(silence < UNNOTICED, "the outage lasted {silence:?}");
    }
    let words = stage.heard.words()?;
    ensure!(words == [Word { peer: node_address(1), med: Some(med) }], "gobgpd received {words:?}");
    stage.expect_same_sessions()
}

/// From before the start on: connections have to be made that way too.
pub(in crate::scenarios) fn slow_from_the_start(cluster: &mut Cluster) -> Result<()> {
    all_named(cluster)?;
    let ways = cluster.site.lab.nodes.iter().map(Slow::start).collect::<Result<Vec<_>>>()?;
    ways.iter().try_for_each(|way| way.by(Duration::from_secs(1)))?;
    let stage = stage(cluster, 1)?;
    stage.expect_only(1)?;
    let killed = clock::now();
    stage.vipcast(1)?.kill();
    let heir = cluster.wait_holder_other_than(1, SOON)?;
    stage.gobgpd.wait_best(PREFIX, node_address(heir), SOON)?;
    figure("leader killed to the successor's route", clock::since(killed));
    Ok(())
}
