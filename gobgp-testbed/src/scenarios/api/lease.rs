//! Deleting, recreating or restoring the Lease must not cause dual ownership.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use super::{EVERY, Fixture, fixture, print_timing};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::node_address;
use crate::outcome::SetupFailed;
use crate::parts::api::{Api, LEASE, LEASES};
use crate::parts::apiserver::ApiServer;
use crate::parts::update_monitor::UpdateMonitor;
use crate::scenarios::TIMEOUT;
use crate::site::PREFIX;

/// The lease's duration: what everybody else waits since the last change.
const DURATION: Duration = Duration::from_secs(5);
/// Until somebody announces after the strangest events: the watch is doubted after a lease, then a lease is waited.
const RECOVERY: Duration = Duration::from_secs(30);

/// The administrator deletes the Lease.
pub(in crate::scenarios) fn deleted(cluster: &mut Cluster) -> Result<()> {
    let fixture = fixture(cluster, 1)?;
    let med = fixture.expect_only(1)?;
    cluster.api(2)?.delete(LEASE)?;
    fixture.vipcast(1)?.wait_log(&event("lease_lost").field_has("reason", "deleted"), TIMEOUT)?;
    recovered(cluster, &fixture, med)?;
    fixture.expect_same_sessions()
}

/// The administrator puts an empty Lease in its place, while the holder's own API server hangs: the holder learns
/// last that it holds nothing any more.
pub(in crate::scenarios) fn emptied(cluster: &mut Cluster) -> Result<()> {
    let fixture = fixture(cluster, 1)?;
    let med = fixture.expect_only(1)?;
    cluster.servers.first().context("no API server")?.process()?.freeze()?;
    replace(&cluster.api(2)?, "")?;
    recovered(cluster, &fixture, med)?;
    fixture.expect_same_sessions()
}

/// The administrator puts a Lease in its place that a stranger holds: it is waited out.
pub(in crate::scenarios) fn taken_by_admin(cluster: &mut Cluster) -> Result<()> {
    let fixture = fixture(cluster, 1)?;
    let med = fixture.expect_only(1)?;
    let start = clock::now();
    replace(&cluster.api(2)?, "stranger")?;
    fixture.vipcast(1)?.wait_log(&event("lease_lost"), TIMEOUT)?;
    let back = recovered(cluster, &fixture, med)?;
    ensure!(
        back >= start + DURATION,
        "the unknown holder's lease was taken after only {:?}",
        back.saturating_sub(start)
    );
    fixture.expect_same_sessions()
}

/// Deletes and creates in one breath.
fn replace(api: &Api, holder: &str) -> Result<()> {
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "plndr-cp-lock"},
        "spec": {"holderIdentity": holder, "leaseDurationSeconds": DURATION.as_secs()},
    });
    api.delete(LEASE)?;
    api.create(LEASES, &lease)?;
    let now = api.lease()?.context("there is no Lease")?;
    if !holder.is_empty() && now.holder() != holder {
        return Err(anyhow::anyhow!("a node recreated the Lease first: {now:?}")).context(SetupFailed);
    }
    Ok(())
}

/// etcd goes back to when another node held the Lease.
pub(in crate::scenarios) fn restored(cluster: &mut Cluster) -> Result<()> {
    let snapshot = cluster.site.lab.run.dir().join("earlier-holder.db");
    restore(cluster, |cluster| {
        let mut fixture = fixture(cluster, 1)?;
        fixture.expect_only(1)?;
        cluster.etcd.snapshot(&snapshot)?;
        let one = fixture.vipcast(1)?;
        one.term()?;
        one.wait_exit(TIMEOUT)?;
        cluster.wait_holder_other_than(1, TIMEOUT)?;
        let spec = cluster.spec(1, &[&fixture.gobgpd, &fixture.bird])?;
        let again = cluster.site.vipcast(1, &spec)?;
        fixture.replace_vipcast(1, again)?;
        // In the handover two announced for a moment: what follows is judged.
        fixture.monitor = UpdateMonitor::start(&fixture.gobgpd, PREFIX)?;
        cluster.etcd.restore(&snapshot)?;
        Ok(fixture)
    })
}

/// etcd goes back to when the Lease was released.
pub(in crate::scenarios) fn restored_to_released(cluster: &mut Cluster) -> Result<()> {
    let snapshot = cluster.site.lab.run.dir().join("released.db");
    restore(cluster, |cluster| {
        let spec = cluster.spec(1, &[])?.peer(node_address(9), 65009, "", false);
        let early = cluster.site.vipcast(1, &spec)?;
        cluster.wait_holder("n1", TIMEOUT)?;
        early.term()?;
        early.wait_exit(TIMEOUT)?;
        cluster.wait_holder("", TIMEOUT)?;
        cluster.etcd.snapshot(&snapshot)?;
        let fixture = fixture(cluster, 1)?;
        cluster.etcd.restore(&snapshot)?;
        Ok(fixture)
    })
}

/// etcd goes back to when there was no Lease.
pub(in crate::scenarios) fn restored_to_nothing(cluster: &mut Cluster) -> Result<()> {
    let snapshot = cluster.site.lab.run.dir().join("nothing.db");
    restore(cluster, |cluster| {
        cluster.etcd.snapshot(&snapshot)?;
        let fixture = fixture(cluster, 1)?;
        cluster.etcd.restore(&snapshot)?;
        Ok(fixture)
    })
}

/// Plays what ends in a restored etcd, and what must follow.
fn restore(cluster: &mut Cluster, run: impl FnOnce(&mut Cluster) -> Result<Fixture>) -> Result<()> {
    let outcome = run(cluster).and_then(|fixture| {
        let med =
            fixture.monitor.updates()?.iter().filter_map(|update| update.med).min().context("no node advertised")?;
        recovered(cluster, &fixture, med)?;
        fixture.expect_same_sessions()
    });
    // Their caches are of the future now: the next scenario gets fresh ones.
    cluster.servers.iter_mut().for_each(ApiServer::kill);
    outcome
}

/// Waits until somebody announces with a MED below `med`; the VIP's first answer then. All that was heard so far is
/// judged.
fn recovered(cluster: &Cluster, fixture: &Fixture, med: u32) -> Result<Duration> {
    let newer = crate::wait::until("a newer announcement", RECOVERY, || {
        let updates = fixture.monitor.updates()?;
        let newer = updates.iter().find(|update| update.med.is_some_and(|newer| newer < med)).copied();
        newer.with_context(|| format!("gobgpd received {updates:?}"))
    })?;
    let holder =
        (1..=3).find(|&number| node_address(number) == newer.peer).context("an unknown host advertises the VIP")?;
    let now = clock::now();
    let back = fixture.probe.wait_reply(holder, now.saturating_sub(EVERY), TIMEOUT)?;
    let outage = fixture.probe.longest_gap(fixture.since, clock::now())?;
    print_timing(&format!("n{holder} leads; longest outage"), outage);
    fixture.expect_only(holder)?;
    ensure!(cluster.wait_leader(TIMEOUT)? == holder, "another one than n{holder} holds the Lease");
    fixture.monitor.expect_one_at_a_time()?;
    ensure!(fixture.bird.paths(PREFIX)?.len() == 1, "BIRD has more than one path");
    Ok(back)
}
