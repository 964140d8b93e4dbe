//! The leader's API server fails with health checks off, and the lease is renewed through another. Scenarios 40 cover
//! the handover with health checks on.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{fixture, print_timing};
use crate::cluster::Cluster;
use crate::lab::node_address;
use crate::outcome::timing;
use crate::parts::apiserver::ApiServer;
use crate::parts::update_monitor::Update;
use crate::scenarios::TIMEOUT;
use crate::site::PREFIX;
use crate::{clock, wait};

/// Long enough for every way to fail: several renew deadlines, the watch's doubts, two looks at the first endpoint.
const LONG: Duration = Duration::from_secs(22);
/// More than a busy machine delays a ping, less than any loss of the route costs.
const MAX_GAP: Duration = Duration::from_millis(400);

pub(in crate::scenarios) fn own_killed(cluster: &mut Cluster) -> Result<()> {
    without_own(cluster, |server| {
        server.kill();
        Ok(())
    })
}

pub(in crate::scenarios) fn own_frozen(cluster: &mut Cluster) -> Result<()> {
    without_own(cluster, |server| server.process()?.freeze())
}

fn without_own(cluster: &mut Cluster, stop: fn(&mut ApiServer) -> Result<()>) -> Result<()> {
    let fixture = fixture(cluster, 1)?;
    let med = fixture.expect_only(1)?;
    let before = cluster.wait_holder("n1", TIMEOUT)?;
    let start = clock::now();
    stop(cluster.servers.get_mut(0).context("no API server")?)?;
    let other = cluster.api(2)?;
    wait::holds("n1's hold on VIP and lease", LONG, || {
        let paths = fixture.gobgpd.paths(PREFIX)?;
        ensure!(paths.len() == 1 && paths.iter().all(|path| path.next_hop == node_address(1)), "{paths:?}");
        let lease = other.lease()?.context("there is no Lease")?;
        ensure!(lease.holder() == "n1" && lease.transitions() == before.transitions(), "{lease:?}");
        Ok(())
    })?;
    let outage = fixture.probe.longest_gap(start, clock::now())?;
    print_timing("longest outage", outage);
    timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
    let updates = fixture.monitor.updates()?;
    ensure!(updates == [Update { peer: node_address(1), med: Some(med) }], "gobgpd received {updates:?}");
    fixture.expect_same_sessions()
}
