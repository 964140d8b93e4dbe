//! A sharded plan: its safety, rolling updates and lost Leases.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::super::report::Impairment;
use super::super::storage::{Form, SHARDS, StorageLimits};
use super::cluster::{Cluster, STEP};
use super::{FAILOVER, SECOND, SETTLE, Strategy, address, counts, demand, inject_fault, owners};

/// With these limits, the head has room for 15 addresses.
pub(super) const TINY: StorageLimits =
    StorageLimits { max_whole_entries: 4, max_completed_changes: 2, budget: 15 * 54 };

fn cluster(nodes: usize, addresses: usize) -> Cluster {
    let mut cluster = Cluster::new(nodes, Strategy::Spread, (0..addresses).map(demand).collect());
    cluster.limits = TINY;
    cluster.start_all();
    cluster.run(SETTLE * 2);
    assert!(owners(&cluster).iter().all(Option::is_some));
    cluster.downtime.clear();
    cluster
}

/// Replaces the process of a node as a rolling update does.
fn replace(cluster: &mut Cluster, index: usize) {
    cluster.nodes[index].profile.impairments = [Impairment::Leaving].into();
    cluster.run(SETTLE);
    cluster.stop(index);
    cluster.run(STEP * 10);
    cluster.nodes[index].profile.impairments.clear();
    cluster.start(index, false);
    cluster.run(SETTLE);
}

#[test]
fn a_rolling_update_causes_no_downtime_in_any_order() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut cluster = cluster(3, 9);
        for index in order {
            replace(&mut cluster, index);
            assert_eq!(cluster.form(), Form::Sharded, "{order:?}");
            assert!(owners(&cluster).iter().all(Option::is_some), "{order:?}");
        }
        assert_eq!(cluster.downtime.len(), 0, "{order:?}");
    }
}

#[test]
fn the_only_node_leaves_a_plan_that_its_next_process_continues() {
    let mut cluster = cluster(1, 9);
    assert_eq!(cluster.form(), Form::Sharded);
    replace(&mut cluster, 0);
    assert_eq!((counts(&cluster), cluster.downtime.len()), (vec![9], 0));
}

#[test]
fn deleted_shards_are_written_again_without_downtime() {
    let mut cluster = cluster(2, 21);
    let before = owners(&cluster);
    for slot in 0..SHARDS * 2 {
        cluster.delete_shard(slot);
    }
    cluster.delete_plan();
    cluster.run(SETTLE);
    // A new process has only the Leases to go by.
    cluster.start(0, false);
    cluster.run(FAILOVER);
    assert_eq!((owners(&cluster), cluster.downtime.len()), (before, 0));
}

#[test]
fn a_plan_whose_shards_no_coordinator_has_is_made_again() {
    let mut cluster = cluster(2, 21);
    cluster.kill(0);
    for slot in 0..SHARDS * 2 {
        cluster.delete_shard(slot);
    }
    cluster.start(0, false);
    cluster.run(FAILOVER);
    assert!(owners(&cluster).iter().all(Option::is_some));
}

#[test]
fn a_plan_is_not_made_again_while_an_owner_without_a_member_lease_may_serve() {
    for is_deleted_first in [false, true] {
        let mut cluster = cluster(3, 21);
        cluster.kill(0);
        cluster.kill(2);
        for slot in 0..SHARDS * 2 {
            cluster.delete_shard(slot);
        }
        if is_deleted_first {
            cluster.delete_member(2);
        }
        cluster.start(0, false);
        cluster.run(SECOND);
        cluster.delete_member(2);
        // The addresses of the killed process stay bound, and the cluster checks that no other node gets them.
        cluster.run(FAILOVER + SECOND);
        assert_eq!(counts(&cluster), [11, 10, 0], "{is_deleted_first}");
    }
}

fn inject_storage_fault(cluster: &mut Cluster, random: &mut StdRng) {
    match random.random_range(0..8) {
        0 => cluster.delete_shard(random.random_range(0..12)),
        1 => {
            cluster.demands.retain(|demand| demand.address < address(6));
            cluster.demands.extend((6..random.random_range(6..24)).map(demand));
        }
        _ => inject_fault(cluster, random),
    }
}

/// The cluster checks for dual ownership at every step.
fn survive_random_faults(seeds: Range<u64>) {
    for seed in seeds {
        let mut random = StdRng::seed_from_u64(seed);
        let mut cluster = cluster(4, 8);
        println!("seed {seed}");
        for _ in 0..50 {
            inject_storage_fault(&mut cluster, &mut random);
            let longest = if random.random_bool(0.7) { 200 } else { 4000 };
            cluster.run(Duration::from_millis(random.random_range(0..longest)));
        }
        for index in 0..cluster.nodes.len() {
            cluster.heal(index);
        }
        cluster.run(SECOND * 35);
        assert!(owners(&cluster).iter().all(Option::is_some), "{:#?}", cluster.plan);
    }
}

#[test]
fn random_faults_never_cause_dual_ownership() {
    survive_random_faults(0..3);
}
