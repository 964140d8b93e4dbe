//! A sharded plan: its safety, lost Leases, and the upgrade from and rollback to releases that read only a whole plan.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};
use serde::{Deserialize, Serialize};

use super::super::report::Impairment;
use super::super::storage::{Form, Head, SHARDS, StorageLimits};
use super::cluster::{Cluster, STEP};
use super::{FAILOVER, SECOND, SETTLE, Strategy, address, counts, demand, inject_fault, owners};

/// With these limits, the head has room for 15 addresses.
pub(super) const TINY: StorageLimits =
    StorageLimits { max_whole_entries: 4, max_completed_changes: 2, budget: 15 * 54 };

/// The stored form as 79f0222 declares it. It must not follow changes of the current one.
#[derive(Serialize, Deserialize)]
struct OlderDocument {
    revision: u64,
    barrier: u64,
    suspended: bool,
    large: bool,
    nodes: Vec<(String, u64)>,
    stranded: Vec<String>,
    addresses: Vec<String>,
}

/// What a release that knows no shards finds in the plan's Lease.
pub(crate) fn read_as_older_release(text: &str) -> Head {
    let document: OlderDocument = serde_json::from_str(text).unwrap();
    Head::decode(&serde_json::to_string(&document).unwrap()).unwrap()
}

fn cluster(nodes: usize, addresses: usize, is_older: bool) -> Cluster {
    let mut cluster = Cluster::new(nodes, Strategy::Spread, (0..addresses).map(demand).collect());
    cluster.limits = TINY;
    cluster.nodes.iter_mut().for_each(|node| node.starts_older = is_older);
    cluster.start_all();
    cluster.run(SETTLE * 2);
    assert!(owners(&cluster).iter().all(Option::is_some));
    cluster.downtime.clear();
    cluster
}

/// Replaces the process of a node as a rolling update does.
fn replace(cluster: &mut Cluster, index: usize, is_older: bool) {
    cluster.nodes[index].profile.impairments = [Impairment::Leaving].into();
    cluster.run(SETTLE);
    cluster.stop(index);
    cluster.run(STEP * 10);
    cluster.nodes[index].profile.impairments.clear();
    cluster.nodes[index].starts_older = is_older;
    cluster.start(index, false);
    cluster.run(SETTLE);
}

#[test]
fn an_upgrade_and_its_rollback_cause_no_downtime_in_any_order() {
    for order in [[0, 1, 2], [0, 2, 1], [1, 0, 2], [1, 2, 0], [2, 0, 1], [2, 1, 0]] {
        let mut cluster = cluster(3, 9, true);
        let mut forms = Vec::new();
        for is_older in [false, true] {
            for index in order {
                replace(&mut cluster, index, is_older);
                forms.push(cluster.form());
                assert!(owners(&cluster).iter().all(Option::is_some), "{order:?}");
            }
        }
        let mut expected = [Form::Whole; 6];
        expected[2] = Form::Sharded;
        assert_eq!(forms, expected, "{order:?}");
        assert_eq!(cluster.downtime.len(), 0, "{order:?}");
    }
}

#[test]
fn the_plan_stays_whole_while_an_older_owner_is_silent() {
    let mut cluster = cluster(2, 9, true);
    replace(&mut cluster, 0, false);
    cluster.stop(1);
    cluster.run(STEP * 10);
    cluster.start(1, false);
    cluster.run(SETTLE);

    cluster.nodes.iter_mut().for_each(|node| node.is_cut_off = true);
    cluster.run(SECOND * 30);
    cluster.nodes[0].is_cut_off = false;
    cluster.run(SECOND * 3 / 2);
    assert_eq!((cluster.coordinator(), cluster.form()), (0, Form::Whole));
}

#[test]
fn the_only_node_leaves_a_plan_that_an_older_release_can_continue() {
    let mut cluster = cluster(1, 9, false);
    assert_eq!(cluster.form(), Form::Sharded);
    replace(&mut cluster, 0, true);
    assert_eq!((counts(&cluster), cluster.downtime.len()), (vec![9], 0));
}

#[test]
fn an_older_coordinator_that_finds_a_sharded_plan_waits_for_all_owners() {
    let mut cluster = cluster(3, 9, false);
    // The cluster checks that no address is reassigned while this node still follows the sharded plan.
    cluster.nodes[2].is_lagging = true;
    cluster.nodes[0].starts_older = true;
    cluster.start(0, false);
    cluster.run(FAILOVER * 2);
    assert_eq!((cluster.coordinator(), counts(&cluster)), (0, vec![0, 0, 3]));

    cluster.nodes[2].is_lagging = false;
    cluster.run(SETTLE);
    assert_eq!((cluster.form(), counts(&cluster)), (Form::Whole, vec![3, 3, 3]));
}

#[test]
fn a_plan_does_not_outgrow_an_older_member() {
    let mut cluster = cluster(2, 15, true);
    replace(&mut cluster, 0, false);
    cluster.stop(1);
    cluster.run(STEP * 10);
    cluster.start(1, false);
    cluster.demands.push(demand(15));
    cluster.run(SETTLE);
    assert_eq!(cluster.unserved(), ["10.0.0.15 waits for room in the placement plan; release other addresses"]);

    replace(&mut cluster, 1, false);
    assert!(owners(&cluster).iter().all(Option::is_some));
}

#[test]
fn an_older_member_gets_no_addresses_of_a_plan_that_it_cannot_read() {
    let mut cluster = cluster(3, 21, false);
    cluster.nodes[1].starts_older = true;
    cluster.start(1, false);
    cluster.run(FAILOVER + SETTLE);
    assert_eq!((cluster.form(), counts(&cluster)), (Form::Sharded, vec![11, 0, 10]));
}

#[test]
fn deleted_shards_are_written_again_without_downtime() {
    let mut cluster = cluster(2, 21, false);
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
    let mut cluster = cluster(2, 21, false);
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
        let mut cluster = cluster(3, 21, false);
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

fn inject_storage_fault(cluster: &mut Cluster, random: &mut StdRng, has_older_release: bool) {
    match random.random_range(0..8) {
        0 => cluster.delete_shard(random.random_range(0..12)),
        1 if has_older_release => {
            let index = random.random_range(0..cluster.nodes.len());
            cluster.nodes[index].starts_older = random.random_bool(0.3);
            cluster.start(index, random.random());
        }
        2 => {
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
        let mut cluster = cluster(4, 8, false);
        println!("seed {seed}");
        for _ in 0..50 {
            inject_storage_fault(&mut cluster, &mut random, seed % 2 == 1);
            let longest = if random.random_bool(0.7) { 200 } else { 4000 };
            cluster.run(Duration::from_millis(random.random_range(0..longest)));
        }
        for index in 0..cluster.nodes.len() {
            if std::mem::take(&mut cluster.nodes[index].starts_older) {
                cluster.start(index, false);
            }
            cluster.heal(index);
        }
        cluster.run(SECOND * 35);
        assert!(owners(&cluster).iter().all(Option::is_some), "{:#?}", cluster.plan);
    }
}

#[test]
fn random_faults_and_releases_never_cause_dual_ownership() {
    survive_random_faults(0..3);
}
