//! Faults that all nodes share, from which they recover in any order.

use std::time::Duration;

use super::super::report::Impairment;
use super::cluster::{Cluster, STEP};
use super::{SECOND, SETTLE, Strategy, demand, owners, running};

/// The longest BGP reconnection delay.
const BACKOFF: Duration = vipcast_base::backoff::LONGEST;
const FAULTS: [Impairment; 3] = [Impairment::NoProxy, Impairment::NotReady, Impairment::Disconnected];

fn set(cluster: &mut Cluster, nodes: &[usize], fault: Option<Impairment>, time: Duration) {
    for node in nodes {
        cluster.nodes[*node].profile.impairments = fault.into_iter().collect();
    }
    cluster.run(time);
}

fn set_carrier(cluster: &mut Cluster, nodes: &[usize], has_carrier: bool, time: Duration) {
    nodes.iter().for_each(|node| cluster.nodes[*node].profile.links[0].has_carrier = has_carrier);
    set(cluster, nodes, (!has_carrier).then_some(Impairment::Disconnected), time);
}

/// Three nodes, of which the first owns the address.
fn three() -> Cluster {
    let cluster = running(3, Strategy::Pack, vec![demand(0)]);
    assert_eq!(owners(&cluster), [Some(0)]);
    cluster
}

#[test]
fn an_owner_that_recovers_last_keeps_its_addresses() {
    for fault in FAULTS {
        let mut cluster = three();
        set(&mut cluster, &[1, 2], Some(fault), STEP * 2);
        set(&mut cluster, &[0], Some(fault), SECOND * 20);
        set(&mut cluster, &[1, 2], None, BACKOFF);
        set(&mut cluster, &[0], None, SECOND * 20);
        assert_eq!(owners(&cluster), [Some(0)], "{fault:?}");
    }
}

#[test]
fn an_owner_that_does_not_recover_yields() {
    for fault in FAULTS {
        let mut cluster = three();
        set(&mut cluster, &[1, 2], Some(fault), STEP * 2);
        set(&mut cluster, &[0], Some(fault), SECOND * 20);
        set(&mut cluster, &[2], None, BACKOFF + SETTLE * 2);
        assert_eq!(owners(&cluster), [Some(2)], "{fault:?}");
    }
}

#[test]
fn addresses_stay_while_a_switch_restarts() {
    let mut cluster = three();
    set_carrier(&mut cluster, &[1, 2], false, STEP * 2);
    set_carrier(&mut cluster, &[0], false, SECOND * 20);
    set_carrier(&mut cluster, &[1, 2], true, SECOND * 5);
    set_carrier(&mut cluster, &[0], true, SECOND * 20);
    assert_eq!((owners(&cluster), cluster.downtime.len()), (vec![Some(0)], 0));
}

#[test]
fn an_owner_gets_time_even_if_an_api_outage_hid_the_fault() {
    let mut cluster = three();
    cluster.nodes.iter_mut().for_each(|node| node.is_cut_off = true);
    set(&mut cluster, &[0, 1, 2], Some(Impairment::Disconnected), SECOND * 20);
    set(&mut cluster, &[1, 2], None, SECOND);
    for node in [1, 2, 0] {
        cluster.nodes[node].is_cut_off = false;
        cluster.run(SECOND / 2);
    }
    cluster.run(SECOND * 6);
    set(&mut cluster, &[0], None, SECOND * 20);
    assert_eq!(owners(&cluster), [Some(0)]);
}

#[test]
fn a_process_that_starts_before_the_others_report_the_same_fault_takes_nothing_by_connecting_first() {
    let mut cluster = three();
    cluster.kill(2);
    cluster.start(2, false);
    set(&mut cluster, &[1, 2], Some(Impairment::Disconnected), SECOND);
    set(&mut cluster, &[0], Some(Impairment::Disconnected), SECOND * 3);
    set(&mut cluster, &[2], None, SECOND * 3);
    set(&mut cluster, &[0, 1], None, SECOND * 20);
    assert_eq!(owners(&cluster), [Some(0)]);
}

#[test]
fn a_process_that_starts_in_an_api_outage_reports_its_first_connection_as_a_recovery() {
    for (absence, is_reported) in [(STEP, false), (SECOND * 8, true)] {
        let mut cluster = three();
        cluster.kill(0);
        cluster.nodes[1..].iter_mut().for_each(|node| node.is_cut_off = true);
        cluster.run(absence);
        cluster.start(0, false);
        set(&mut cluster, &[0], Some(Impairment::Disconnected), STEP * 5);
        set(&mut cluster, &[0], None, STEP * 10);
        let profile = &cluster.agent(0).roster().get("n0").unwrap().report.profile;
        assert_eq!(profile.recovered.contains(&Impairment::Disconnected), is_reported, "{absence:?}");
    }
}

#[test]
fn a_fault_of_the_owner_alone_moves_its_addresses_at_once() {
    // The successor must answer within the requests of one planned move.
    let moved = |cluster: &mut Cluster, fault| {
        set(cluster, &[0], Some(fault), STEP * 10);
        cluster.owners(cluster.demands[0].address).into_iter().find(|node| *node != 0)
    };
    for fault in FAULTS {
        assert_eq!(moved(&mut three(), fault), Some(1), "{fault:?}");

        let mut cluster = three();
        set(&mut cluster, &[1, 2], Some(fault), SECOND);
        set(&mut cluster, &[1, 2], None, SECOND);
        assert_eq!(moved(&mut cluster, fault), Some(1), "{fault:?} after the others had it");

        let mut cluster = three();
        set(&mut cluster, &[1], Some(fault), SECOND);
        assert_eq!(moved(&mut cluster, fault), Some(2), "{fault:?} that one other node has");

        let mut cluster = three();
        set(&mut cluster, &[1, 2], Some(fault), STEP * 2);
        set(&mut cluster, &[0], Some(fault), SECOND);
        set(&mut cluster, &[1, 2], None, SECOND);
        assert_eq!(moved(&mut cluster, Impairment::Drained), Some(1), "a drain after {fault:?}");
    }
}

#[test]
fn a_suspected_fault_of_the_other_nodes_keeps_the_address_with_its_owner() {
    let suspect = |cluster: &mut Cluster, fault: Option<Impairment>| {
        cluster.nodes[1..].iter_mut().for_each(|node| node.profile.suspected = fault.into_iter().collect());
        cluster.run(SECOND);
    };
    for fault in [Impairment::NoProxy, Impairment::Disconnected] {
        // The fault counts on the owner first, and never does on the nodes that recover sooner.
        let mut cluster = three();
        suspect(&mut cluster, Some(fault));
        set(&mut cluster, &[0], Some(fault), SECOND);
        suspect(&mut cluster, None);
        set(&mut cluster, &[0], None, SECOND * 20);
        assert_eq!(owners(&cluster), [Some(0)], "{fault:?}");
    }
}

#[test]
fn a_new_address_avoids_a_node_with_a_suspected_fault() {
    let mut cluster = three();
    cluster.nodes[0].profile.suspected.insert(Impairment::NoProxy);
    cluster.run(SECOND);
    cluster.demands.push(demand(1));
    cluster.run(SETTLE);
    assert_eq!(owners(&cluster), [Some(0), Some(1)]);
}

#[test]
fn an_owner_that_reports_a_dead_path_just_after_the_others_have_recovered_keeps_its_addresses() {
    let mut cluster = three();
    set(&mut cluster, &[1, 2], Some(Impairment::Disconnected), SECOND);
    set(&mut cluster, &[1, 2], None, SECOND / 4);
    set(&mut cluster, &[0], Some(Impairment::Disconnected), SECOND);
    set(&mut cluster, &[0], None, SECOND * 20);
    assert_eq!(owners(&cluster), [Some(0)]);
}

#[test]
fn a_coordinator_whose_own_renewal_still_hangs_gives_an_owner_time_to_renew() {
    let mut cluster = running(2, Strategy::Spread, vec![demand(0), demand(1)]);
    let before = owners(&cluster);
    assert_ne!(before[0], before[1]);

    // One renewal of each node outlasts the lease. A revocation would arrive at once.
    cluster.latency = SECOND * 6;
    cluster.run(SECOND * 2);
    cluster.latency = Duration::ZERO;
    cluster.run(SECOND * 20);
    assert_eq!(owners(&cluster), before);
}

#[test]
fn a_new_coordinator_that_has_missed_an_api_outage_gives_a_long_expired_owner_time_to_renew() {
    for (does_owner_return, expected) in [(true, Some(0)), (false, Some(1))] {
        let mut cluster = Cluster::new(2, Strategy::Spread, vec![demand(0)]);
        for node in 0..2 {
            cluster.start(node, false);
            cluster.run(SETTLE);
        }

        // The idle node sends no request during the outage, so it sees no failure.
        cluster.nodes[0].is_cut_off = true;
        cluster.nodes[1].is_frozen = true;
        cluster.run(SECOND * 10);
        cluster.heal(1);
        cluster.run(SECOND / 2);
        assert_eq!(cluster.coordinator(), 1);

        cluster.nodes[0].is_cut_off = !does_owner_return;
        cluster.run(SECOND * 5);
        assert_eq!(owners(&cluster), [expected]);
    }
}

#[test]
fn a_coordinator_that_has_not_yet_reported_its_own_dead_path_takes_nothing() {
    let mut cluster = running(2, Strategy::Spread, vec![demand(0), demand(1)]);
    let before = owners(&cluster);
    let coordinator = cluster.coordinator();

    cluster.latency = SECOND / 2;
    set(&mut cluster, &[coordinator], Some(Impairment::Disconnected), STEP);
    cluster.latency = Duration::ZERO;
    set(&mut cluster, &[1 - coordinator], Some(Impairment::Disconnected), SECOND * 3);
    assert_eq!(owners(&cluster), before);
}
