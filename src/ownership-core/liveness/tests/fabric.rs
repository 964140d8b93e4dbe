//! Racks that fail or lose their uplink. Node 0 leads.

use std::time::Duration;

use super::SECOND;
use super::cluster::Cluster;

const NONE: [usize; 0] = [];

#[test]
fn successors_in_other_racks_replace_a_leader_that_fails_with_its_rack() {
    let mut cluster = Cluster::on_fabric(&[1, 1, 2, 3]);
    cluster.power_off(0);
    cluster.power_off(1);
    cluster.run(SECOND * 3);
    assert_eq!((cluster.owners(), cluster.violation.clone()), (vec![2], None));
    assert!(cluster.downtime < SECOND * 7 / 10, "{:?}", cluster.downtime);
}

#[test]
fn the_nodes_of_a_rack_without_uplink_learn_it_and_recover_with_it() {
    for (racks, expected) in [(&[1, 2, 3][..], &[0][..]), (&[1, 1, 2, 3], &[0, 1])] {
        let mut cluster = Cluster::on_fabric(racks);
        cluster.network.isolated.insert(1);
        cluster.run(SECOND * 2);
        assert_eq!(cluster.isolated(), NONE);
        cluster.run(SECOND * 3 / 2);
        for _ in 0..40 {
            assert_eq!(cluster.isolated(), expected);
            cluster.run(SECOND * 9);
        }
        cluster.network.isolated.clear();
        cluster.run(SECOND * 2);
        assert_eq!(cluster.isolated(), NONE);
        assert!((0..racks.len()).all(|index| cluster.network.published(index).unwrap().uplink.is_none()));
    }
}

#[test]
fn a_leader_that_clients_may_still_reach_is_not_isolated() {
    type Fault = fn(&mut Cluster);
    let cases: [(&[u32], Fault); 5] = [
        // With two racks, nobody can tell whose uplink has failed.
        (&[1, 2, 2], |cluster| cluster.network.isolated.extend([2])),
        (&[1, 2, 3], |cluster| cluster.network.isolated.extend([2, 3])),
        (&[1, 2, 3], |cluster| cluster.network.hosts.iter_mut().for_each(|host| host.is_firewalled = true)),
        // The other racks still answer TCP.
        (&[1, 2, 3], |cluster| cluster.network.hosts[0].is_firewalled = true),
        // The other node in the rack shows that the uplink works.
        (&[1, 1, 2, 3], |cluster| cluster.network.hosts[0].is_firewalled = true),
    ];
    for (number, (racks, fault)) in cases.into_iter().enumerate() {
        let mut cluster = Cluster::on_fabric(racks);
        fault(&mut cluster);
        for _ in 0..40 {
            cluster.run(SECOND);
            assert_eq!((cluster.isolated(), cluster.owners()), (vec![], vec![0]), "{number}");
        }
    }
}

#[test]
fn a_successor_without_uplink_learns_it_and_nothing_moves() {
    let mut cluster = Cluster::on_fabric(&[1, 2, 3]);
    cluster.network.isolated.insert(2);
    cluster.run(SECOND * 4);
    assert_eq!((cluster.isolated(), cluster.owners(), cluster.transitions()), (vec![1], vec![0], 0));
}

#[test]
fn a_firewall_that_never_passed_heartbeats_is_no_uplink_failure() {
    let mut cluster = Cluster::on_fabric(&[1, 2, 3]);
    cluster.power_off(0);
    cluster.network.hosts[0].is_firewalled = true;
    cluster.start(0);
    cluster.run(SECOND * 40);
    assert_eq!((cluster.isolated(), cluster.owners()), (vec![], vec![0]));
}

#[test]
fn after_a_failure_of_the_spine_the_last_rack_gets_time_to_reconnect() {
    let mut cluster = Cluster::on_fabric(&[1, 2, 3]);
    cluster.network.isolated.extend([1, 2, 3]);
    cluster.run(SECOND * 5);
    cluster.network.isolated = [1].into();
    cluster.run(SECOND * 29);
    assert_eq!(cluster.isolated(), NONE);
    cluster.run(SECOND * 4);
    assert_eq!(cluster.isolated(), [0]);
}

/// Cuts all racks off from the spine and from the lease store, and lets the cluster recover for 5 s.
fn interrupt_spine(cluster: &mut Cluster, time: Duration) {
    cluster.network.isolated.extend([1, 2, 3]);
    cluster.is_stalled = true;
    cluster.run(time);
    cluster.network.isolated.clear();
    cluster.run(SECOND / 5);
    cluster.is_stalled = false;
    cluster.run(SECOND * 5);
}

#[test]
fn successors_do_not_agree_on_a_silence_that_an_outage_of_the_spine_has_caused() {
    for millis in (400..1200).step_by(10) {
        let mut cluster = Cluster::on_fabric(&[1, 2, 3]);
        interrupt_spine(&mut cluster, Duration::from_millis(millis));
        assert_eq!((cluster.owners(), cluster.transitions()), (vec![0], 0), "{millis}");
    }
}

#[test]
fn repeated_outages_of_the_spine_cost_one_withdrawal() {
    let mut cluster = Cluster::on_fabric(&[1, 2, 3]);
    // Each outage restarts the damping time of 20 minutes.
    for minutes_until_next in [0, 15, 15, 0] {
        interrupt_spine(&mut cluster, SECOND);
        assert_eq!((cluster.owners(), cluster.withdrawals), (vec![0], 1));
        cluster.run(SECOND * 60 * minutes_until_next);
    }

    cluster.run(SECOND * 60 * 20);
    cluster.downtime = Duration::ZERO;
    cluster.power_off(0);
    cluster.run(SECOND * 3);
    assert_eq!((cluster.owners(), cluster.violation.clone()), (vec![1], None));
    assert!(cluster.downtime < SECOND * 7 / 10, "{:?}", cluster.downtime);
}
