//! Early takeover and holdover, on a simulated cluster.

mod cluster;
mod fabric;
mod false_alarms;
pub(crate) mod network;

use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::AnnounceMode;
use cluster::{Cluster, Defect};
use network::GATEWAY;

const SECOND: Duration = Duration::from_secs(1);

type Fault = fn(&mut Cluster);

/// Runs `fault` for each announce mode and cluster size. Returns the owners, the changes of holder and the downtime of each run.
fn after(fault: Fault, time: Duration) -> Vec<(Vec<usize>, i32, Duration)> {
    let cases = [AnnounceMode::Bgp, AnnounceMode::Arp]
        .into_iter()
        .flat_map(|announce_mode| [2, 3, 5].map(|count| (count, announce_mode)));
    let run = |(seed, (count, announce_mode))| {
        let mut cluster = Cluster::new(count, announce_mode, seed);
        fault(&mut cluster);
        cluster.run(time);
        assert_eq!(cluster.violation, None, "{count} {announce_mode:?}");
        (cluster.owners(), cluster.transitions(), cluster.downtime)
    };
    (0..).zip(cases).map(run).collect()
}

#[test]
fn a_failed_leader_is_replaced_within_a_second_and_does_not_return() {
    let faults: [Fault; 4] = [
        |cluster| cluster.power_off(0),
        |cluster| cluster.network.hosts[0].is_unplugged = true,
        |cluster| cluster.network.cuts.extend([1, 2, 3, 4, GATEWAY].map(|to| (0, to))),
        |cluster| {
            cluster.network.hosts[0].is_unplugged = true;
            cluster.nodes[0].is_cut_off = true;
            cluster.run(SECOND * 3 / 2);
            cluster.network.hosts[0].is_unplugged = false;
            cluster.nodes[0].is_cut_off = false;
        },
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        for (owners, transitions, downtime) in after(fault, SECOND * 4) {
            assert!(
                owners == [1] && transitions == 1 && downtime < SECOND * 7 / 10,
                "{number}: {owners:?} {downtime:?}"
            );
        }
    }
}

#[test]
fn a_leader_that_receives_nothing_is_replaced_within_a_second() {
    let inbound_loss: Fault = |cluster| {
        cluster.network.cuts.extend([1, 2, 3, 4, GATEWAY].map(|from| (from, 0)));
        cluster.nodes[0].is_cut_off = true;
    };
    for (owners, transitions, downtime) in after(inbound_loss, SECOND * 4) {
        assert!(owners == [1] && transitions == 1 && downtime < SECOND, "{owners:?} {downtime:?}");
    }
}

#[test]
fn faults_that_clients_do_not_see_cause_no_failover() {
    let faults: [Fault; 6] = [
        |cluster| cluster.network.hosts[1].is_unplugged = true,
        |cluster| cluster.network.hosts[0].is_firewalled = true,
        |cluster| (1..cluster.nodes.len()).for_each(|index| cluster.power_off(index)),
        |cluster| cluster.network.cuts.extend([(0, 1)]),
        |cluster| cluster.network.cuts.extend([(1, 0), (2, 0)]),
        |cluster| cluster.network.loss = 0.05,
    ];
    for (number, fault) in faults.into_iter().enumerate() {
        assert_eq!(after(fault, SECOND * 12), vec![(vec![0], 0, Duration::ZERO); 6], "{number}");
    }
}

#[test]
fn a_pause_of_all_nodes_moves_nothing() {
    let pause: Fault = |cluster| {
        for is_frozen in [true, false] {
            cluster.network.hosts.iter_mut().for_each(|host| host.is_frozen = is_frozen);
            cluster.run(SECOND);
        }
    };
    assert!(after(pause, SECOND).iter().all(|(owners, transitions, _)| *owners == [0] && *transitions == 0));
}

#[test]
fn a_failure_of_the_whole_lan_moves_nothing() {
    for tenths in [6, 13, 34, 82, 87] {
        for announce_mode in [AnnounceMode::Bgp, AnnounceMode::Arp] {
            let mut cluster = Cluster::new(3, announce_mode, tenths.into());
            for (is_unplugged, time) in [(true, SECOND * tenths / 10), (false, SECOND * 5)] {
                cluster.network.hosts.iter_mut().for_each(|host| host.is_unplugged = is_unplugged);
                cluster.run(time);
            }
            assert_eq!((cluster.owners(), cluster.transitions()), (vec![0], 0), "{tenths} {announce_mode:?}");
        }
    }
}

#[test]
fn a_leader_is_fenced_before_a_dead_path_makes_it_unhealthy() {
    for seed in 0..10 {
        let mut cluster = Cluster::new(3, AnnounceMode::Bgp, seed);
        cluster.network.hosts.iter_mut().for_each(|host| host.is_unplugged = true);
        while !cluster.owners().is_empty() {
            assert_eq!(cluster.network.hosts[0].evidence.outage(), None, "{seed}");
            cluster.run(SECOND / 100);
        }
        cluster.run(SECOND / 2);
        assert!(cluster.network.hosts[0].evidence.outage().is_some(), "{seed}");
    }
}

#[test]
fn two_nodes_fall_back_to_the_lease_timer_when_their_gateway_is_gone() {
    let mut cluster = Cluster::new(2, AnnounceMode::Bgp, 0);
    cluster.network.cuts.extend([(GATEWAY, 0), (GATEWAY, 1)]);
    cluster.run(SECOND * 35);
    cluster.power_off(1);
    cluster.run(SECOND);
    assert_eq!(cluster.owners(), [0]);
}

#[test]
fn in_arp_mode_a_frozen_leader_is_not_replaced_while_its_kernel_answers() {
    let results = after(|cluster| cluster.network.hosts[0].is_frozen = true, SECOND * 3);
    assert_eq!(results.iter().map(|(_, transitions, _)| *transitions).collect::<Vec<_>>(), [1, 1, 1, 0, 0, 0]);
}

#[test]
fn holdover_outlasts_any_outage_of_the_lease_store_and_nothing_moves() {
    for (seed, seconds) in (0..).zip([4, 5, 6, 7, 9, 20, 60]) {
        let mut cluster = Cluster::new(3, AnnounceMode::Arp, seed);
        for (is_stalled, time) in [(true, SECOND * seconds), (false, SECOND * 6)] {
            cluster.is_stalled = is_stalled;
            cluster.run(time);
        }
        assert_eq!(
            (cluster.owners(), cluster.transitions(), cluster.downtime),
            (vec![0], 0, Duration::ZERO),
            "{seconds}"
        );
    }
}

#[test]
fn after_an_outage_of_the_lease_store_the_leader_gets_time_to_renew() {
    for tenths in [44, 47, 60, 93, 200] {
        let mut cluster = Cluster::new(3, AnnounceMode::Bgp, tenths.into());
        cluster.is_refusing = true;
        cluster.run(SECOND * tenths / 10);
        // The leader is the last to reconnect.
        cluster.is_refusing = false;
        cluster.nodes[0].is_refused = true;
        cluster.run(SECOND);
        cluster.nodes[0].is_refused = false;
        cluster.run(SECOND * 6);
        assert_eq!((cluster.owners(), cluster.transitions()), (vec![0], 0), "{tenths}");
    }
}

#[test]
fn a_leader_that_alone_loses_the_lease_store_is_replaced_at_expiry() {
    let mut cluster = Cluster::new(3, AnnounceMode::Bgp, 0);
    cluster.nodes[0].is_refused = true;
    cluster.run(SECOND * 52 / 10);
    assert_eq!((cluster.owners(), cluster.transitions()), (vec![1], 1));
}

fn inject_fault(cluster: &mut Cluster, random: &mut StdRng) {
    let count = cluster.nodes.len();
    let index = cluster.owners().first().copied().filter(|_| random.random()).unwrap_or(random.random_range(0..count));
    let other = Some(random.random_range(0..=count)).filter(|other| *other < count).unwrap_or(GATEWAY);
    let host = &mut cluster.network.hosts[index];
    match random.random_range(0..10) {
        0 if host.is_off => cluster.start(index),
        0 => cluster.power_off(index),
        1 => host.is_frozen ^= true,
        2 => host.is_unplugged ^= true,
        3 => host.is_firewalled ^= true,
        4 => cluster.nodes[index].is_cut_off ^= true,
        5 => cluster.is_stalled ^= true,
        6 => cluster.network.cuts.extend([(index, other)]),
        7 => cluster.network.cuts.extend([(index, other), (other, index)]),
        8 => (host.is_unplugged, cluster.nodes[index].is_cut_off) = (true, true),
        _ => heal(cluster),
    }
}

fn heal(cluster: &mut Cluster) {
    cluster.is_stalled = false;
    cluster.network.cuts.clear();
    for index in 0..cluster.nodes.len() {
        let host = &mut cluster.network.hosts[index];
        (host.is_frozen, host.is_unplugged, host.is_firewalled, cluster.nodes[index].is_cut_off) = Default::default();
        if host.is_off {
            cluster.start(index);
        }
    }
}

/// Returns the first violation in a run with random faults.
fn soak(seed: u64, defect: Option<Defect>) -> Option<String> {
    let mut random = StdRng::seed_from_u64(seed);
    let announce_mode = if seed.is_multiple_of(2) { AnnounceMode::Bgp } else { AnnounceMode::Arp };
    let mut cluster = Cluster::new(random.random_range(2..=4), announce_mode, seed);
    cluster.defect = defect;
    cluster.network.loss = if random.random() { 0.05 } else { 0.0 };
    for _ in 0..10 {
        inject_fault(&mut cluster, &mut random);
        let longest = if random.random_bool(0.7) { 1000 } else { 9000 };
        cluster.run(Duration::from_millis(random.random_range(0..longest)));
    }
    heal(&mut cluster);
    cluster.run(SECOND * 9);
    cluster
        .violation
        .clone()
        .or((cluster.owners().len() != 1).then(|| format!("{:?} serve in the end", cluster.owners())))
}

#[test]
fn random_faults_and_partitions_leave_a_single_owner() {
    for seed in 0..100 {
        assert_eq!(soak(seed, None), None, "seed {seed}");
    }
}

#[test]
fn the_simulation_notices_a_missing_self_fence_and_a_missing_yield() {
    for (defect, symptom) in [(Defect::NoSelfFence, "holds the Lease"), (Defect::NoYield, "keep answering")] {
        assert!((0..300).filter_map(|seed| soak(seed, Some(defect))).any(|text| text.contains(symptom)), "{defect:?}");
    }
}
