//! Deleting, recreating or restoring the Lease must not cause dual ownership.
//!
//! Each new term advertises a lower MED than the last, so a lower MED shows that the cluster has elected a leader
//! again.

use std::time::Duration;

use anyhow::{Context, Result, anyhow, ensure};
use serde_json::json;

use super::fixture::{FOLLOWER, Fixture, LEADER, LEADER_NAME, PING_INTERVAL, fixture};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::print_timing;
use crate::lab::node_address;
use crate::outcome::SetupFailed;
use crate::parts::api::{Api, LEASE, LEASES};
use crate::parts::update_monitor::UpdateMonitor;
use crate::site::PREFIX;
use crate::wait::TIMEOUT;

/// The lease duration: how long the other nodes wait after the last change.
const LEASE_DURATION: Duration = Duration::from_secs(5);
/// The worst-case recovery time: one lease duration to detect a stale watch, and another for the lease to expire.
const RECOVERY_TIMEOUT: Duration = Duration::from_secs(30);
/// The `holderIdentity` of a Lease that nobody holds.
const NO_HOLDER: &str = "";
/// A `holderIdentity` that belongs to no node.
const UNKNOWN_HOLDER: &str = "stranger";
/// The node number and AS of a peer that does not exist.
const ABSENT_PEER: u8 = 9;
const ABSENT_PEER_AS: u32 = 65009;

/// The administrator deletes the Lease.
pub(super) fn deleted(cluster: &mut Cluster) -> Result<()> {
    let fixture = fixture(cluster, LEADER)?;
    let med = fixture.wait_only_route_via(LEADER)?;
    cluster.api(FOLLOWER)?.delete(LEASE)?;
    fixture.vipcast(LEADER)?.wait_log(&event("lease_lost").field_has("reason", "deleted"), TIMEOUT)?;
    expect_recovery(cluster, &fixture, med)?;
    fixture.expect_same_sessions()
}

/// The administrator replaces the Lease with an empty one while the leader's API server hangs. The leader is
/// therefore the last to learn that it has lost the lease.
pub(super) fn emptied(cluster: &mut Cluster) -> Result<()> {
    let fixture = fixture(cluster, LEADER)?;
    let med = fixture.wait_only_route_via(LEADER)?;
    cluster.server(LEADER)?.process()?.freeze()?;
    replace_lease(&cluster.api(FOLLOWER)?, NO_HOLDER)?;
    expect_recovery(cluster, &fixture, med)?;
    fixture.expect_same_sessions()
}

/// The administrator replaces the Lease with one held by an unknown identity. The nodes wait for it to expire.
pub(super) fn taken_by_admin(cluster: &mut Cluster) -> Result<()> {
    let fixture = fixture(cluster, LEADER)?;
    let med = fixture.wait_only_route_via(LEADER)?;
    let start = clock::now();
    replace_lease(&cluster.api(FOLLOWER)?, UNKNOWN_HOLDER)?;
    fixture.vipcast(LEADER)?.wait_log(&event("lease_lost"), TIMEOUT)?;
    let first_reply = expect_recovery(cluster, &fixture, med)?;
    ensure!(
        first_reply >= start + LEASE_DURATION,
        "the unknown holder's lease was taken after only {:?}",
        first_reply.saturating_sub(start)
    );
    fixture.expect_same_sessions()
}

/// Deletes the Lease and immediately recreates it with `holder`.
fn replace_lease(api: &Api, holder: &str) -> Result<()> {
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease", "metadata": {"name": "plndr-cp-lock"},
        "spec": {"holderIdentity": holder, "leaseDurationSeconds": LEASE_DURATION.as_secs()},
    });
    api.delete(LEASE)?;
    api.create(LEASES, &lease)?;

    // A node may take an empty Lease at once. Any other holder changes only if a node has won the race to recreate it.
    let current = api.lease()?.context("there is no Lease")?;
    if holder != NO_HOLDER && current.holder() != holder {
        return Err(anyhow!("a node recreated the Lease first: {current:?}")).context(SetupFailed);
    }
    Ok(())
}

/// etcd is restored to a snapshot in which another node held the Lease.
pub(super) fn restored(cluster: &mut Cluster) -> Result<()> {
    let snapshot = cluster.site.lab.run.dir().join("earlier-holder.db");
    expect_recovery_from_restore(cluster, |cluster| {
        let mut fixture = fixture(cluster, LEADER)?;
        fixture.wait_only_route_via(LEADER)?;
        cluster.etcd.snapshot(&snapshot)?;

        // The holder in the snapshot hands over, and returns as a follower.
        let first_leader = fixture.vipcast(LEADER)?;
        first_leader.term()?;
        first_leader.wait_exit(TIMEOUT)?;
        cluster.wait_holder_other_than(LEADER, TIMEOUT)?;

        let spec = cluster.spec(LEADER, &[&fixture.gobgpd, &fixture.bird])?;
        let follower = cluster.site.vipcast(LEADER, &spec)?;
        fixture.replace_vipcast(LEADER, follower)?;

        // Two nodes advertised briefly during the handover, so only later UPDATEs are checked.
        fixture.monitor = UpdateMonitor::start(&fixture.gobgpd, PREFIX)?;
        cluster.etcd.restore(&snapshot)?;
        Ok(fixture)
    })
}

/// etcd is restored to a snapshot in which the Lease was released.
pub(super) fn restored_to_released(cluster: &mut Cluster) -> Result<()> {
    let snapshot = cluster.site.lab.run.dir().join("released.db");
    expect_recovery_from_restore(cluster, |cluster| {
        // This leader only has to release the Lease, so its peer need not exist.
        let spec = cluster.spec(LEADER, &[])?.plain_peer(node_address(ABSENT_PEER), ABSENT_PEER_AS);
        let previous_leader = cluster.site.vipcast(LEADER, &spec)?;
        cluster.wait_holder(LEADER_NAME, TIMEOUT)?;
        previous_leader.term()?;
        previous_leader.wait_exit(TIMEOUT)?;
        cluster.wait_holder(NO_HOLDER, TIMEOUT)?;
        cluster.etcd.snapshot(&snapshot)?;

        let fixture = fixture(cluster, LEADER)?;
        cluster.etcd.restore(&snapshot)?;
        Ok(fixture)
    })
}

/// etcd is restored to a snapshot without a Lease.
pub(super) fn restored_to_nothing(cluster: &mut Cluster) -> Result<()> {
    let snapshot = cluster.site.lab.run.dir().join("nothing.db");
    expect_recovery_from_restore(cluster, |cluster| {
        cluster.etcd.snapshot(&snapshot)?;
        let fixture = fixture(cluster, LEADER)?;
        cluster.etcd.restore(&snapshot)?;
        Ok(fixture)
    })
}

/// Calls `set_up_and_restore`, which must end by restoring etcd, and checks that the cluster recovers.
fn expect_recovery_from_restore(
    cluster: &mut Cluster,
    set_up_and_restore: impl FnOnce(&mut Cluster) -> Result<Fixture>,
) -> Result<()> {
    let outcome = set_up_and_restore(cluster).and_then(|fixture| {
        // The restore has rolled back the Lease, but the next leader must still beat every earlier route.
        let updates = fixture.monitor.updates()?;
        let med = updates.iter().filter_map(|update| update.med).min().context("no node advertised")?;
        expect_recovery(cluster, &fixture, med)?;
        fixture.expect_same_sessions()
    });

    // The watch caches are now ahead of etcd, so the next scenario needs fresh API servers.
    cluster.kill_servers();
    outcome
}

/// Waits until a node advertises a MED below `med`, and returns the time of that node's first reply.
///
/// Also checks that no two nodes have advertised at the same time.
fn expect_recovery(cluster: &Cluster, fixture: &Fixture, med: u32) -> Result<Duration> {
    let holder = fixture.wait_med_below(med, RECOVERY_TIMEOUT)?;

    // The same node may have led before, so earlier replies do not count.
    let latest_ping = clock::now().saturating_sub(PING_INTERVAL);
    let first_reply = fixture.probe.wait_reply(holder, latest_ping, TIMEOUT)?;
    let outage = fixture.probe.longest_gap(fixture.serving_since, clock::now())?;
    print_timing(&format!("n{holder} leads; longest outage"), outage);

    fixture.wait_only_route_via(holder)?;
    ensure!(cluster.wait_leader(TIMEOUT)? == holder, "n{holder} does not hold the Lease");
    fixture.monitor.expect_one_at_a_time()?;
    ensure!(fixture.bird.paths(PREFIX)?.len() == 1, "BIRD has more than one path");
    Ok(first_reply)
}
