//! Early takeover and holdover of Service addresses.

use std::time::Duration;

use super::cluster::Cluster;
use super::{SECOND, SETTLE, Strategy, demand, on, owners};
use crate::liveness::Medium;
use crate::liveness::tests::network::Network;
use crate::services::demand::Demand;

/// A cluster with heartbeats, in which every owner has named its successors.
fn monitored(nodes: usize, medium: Medium, demands: Vec<Demand>) -> Cluster {
    let mut cluster = Cluster::new(nodes, Strategy::Spread, demands);
    cluster.network = Some((Network::new(nodes, 0), medium));
    cluster.start_all();
    cluster.run(SETTLE * 2);
    cluster.downtime.clear();
    cluster
}

fn set_outage(cluster: &mut Cluster, is_down: bool, time: Duration) {
    cluster.nodes.iter_mut().for_each(|node| node.is_cut_off = is_down);
    cluster.run(time);
}

fn longest_downtime(cluster: &Cluster) -> Duration {
    cluster.downtime.values().copied().max().unwrap_or_default()
}

#[test]
fn the_addresses_of_an_owner_that_loses_power_move_within_a_second() {
    for (nodes, medium) in [(2, Medium::Arp), (3, Medium::Arp), (3, Medium::Bgp), (20, Medium::Arp)] {
        let mut cluster = monitored(nodes, medium, (0..6).map(demand).collect());
        let failed = owners(&cluster).into_iter().flatten().find(|node| *node != cluster.coordinator()).unwrap();
        cluster.power_off(failed);
        cluster.run(SETTLE);
        let downtime = longest_downtime(&cluster);
        assert!(!downtime.is_zero() && downtime < SECOND, "{nodes} {medium:?}: {downtime:?}");
    }
}

#[test]
fn watches_that_die_with_the_owner_are_replaced_at_once() {
    let mut cluster = monitored(3, Medium::Arp, (0..6).map(demand).collect());
    cluster.nodes.iter_mut().for_each(|node| node.has_dead_watch = true);
    cluster.power_off((cluster.coordinator() + 1) % 3);
    cluster.run(SETTLE);
    assert!(longest_downtime(&cluster) < SECOND * 5 / 4, "{:?}", cluster.downtime);
}

#[test]
fn an_api_outage_of_any_length_costs_nothing_and_moves_nothing() {
    for (nodes, medium) in [(1, Medium::Bgp), (3, Medium::Arp), (3, Medium::Bgp), (5, Medium::Bgp), (20, Medium::Bgp)] {
        for seconds in [5, 40] {
            let mut cluster = monitored(nodes, medium, (0..nodes.max(2) - 1).map(demand).collect());
            let before = owners(&cluster);
            set_outage(&mut cluster, true, SECOND * seconds);
            set_outage(&mut cluster, false, SECOND * 6);
            assert_eq!((owners(&cluster), longest_downtime(&cluster)), (before, Duration::ZERO), "{nodes} {medium:?}");
        }
    }
}

#[test]
fn a_route_is_not_held_over_while_other_nodes_have_the_api() {
    let mut cluster = monitored(3, Medium::Bgp, (0..3).map(demand).collect());
    let cut_off = (cluster.coordinator() + 1) % 3;
    cluster.nodes[cut_off].is_cut_off = true;
    cluster.run(SECOND * 6);
    assert!(owners(&cluster).iter().all(|owner| owner.is_some_and(|node| node != cut_off)));
}

#[test]
fn successors_replace_owners_that_fail_during_an_api_outage_and_keep_their_addresses() {
    let demands = (0..6).map(demand).chain([on(&[0, 1], demand(6)), on(&[0, 2], demand(7))]).collect::<Vec<_>>();
    for (failed, has_late_renewal) in (0..3).flat_map(|failed| [(failed, false), (failed, true)]) {
        let mut cluster = monitored(3, Medium::Arp, demands.clone());
        set_outage(&mut cluster, true, SECOND * 8);
        cluster.power_off(failed);
        cluster.run(SECOND * 10);
        let during = owners(&cluster);
        assert!(during.iter().all(Option::is_some) && longest_downtime(&cluster) < SECOND, "{failed}: {during:?}");
        cluster.downtime.clear();
        if has_late_renewal {
            cluster.store_late_renewal(failed);
        }
        set_outage(&mut cluster, false, SECOND * 8);
        let after = (owners(&cluster), longest_downtime(&cluster));
        assert_eq!(after, (during, Duration::ZERO), "{failed} {has_late_renewal}");
    }
}

#[test]
fn a_substitute_keeps_its_addresses_whichever_node_reaches_the_api_first() {
    for (failed, first) in [(0, 1), (0, 2), (1, 0), (1, 2), (2, 0), (2, 1)] {
        let mut cluster = monitored(3, Medium::Arp, (0..3).map(demand).collect());
        set_outage(&mut cluster, true, SECOND * 2);
        cluster.power_off(failed);
        cluster.run(SECOND);
        let during = owners(&cluster);
        cluster.downtime.clear();
        cluster.nodes[first].is_cut_off = false;
        cluster.run(SECOND / 2);
        set_outage(&mut cluster, false, SECOND * 8);
        assert_eq!((owners(&cluster), longest_downtime(&cluster)), (during, Duration::ZERO), "{failed} {first}");
    }
}

#[test]
fn the_last_node_takes_over_from_both_others_during_an_api_outage() {
    let mut cluster = monitored(3, Medium::Arp, (0..6).map(demand).collect());
    set_outage(&mut cluster, true, SECOND * 8);
    for failed in 0..2 {
        cluster.power_off(failed);
        cluster.run(SECOND * 2);
    }
    assert_eq!(owners(&cluster), [Some(2); 6]);
}

#[test]
fn a_successor_that_alone_lacks_the_api_does_not_contest_a_live_owner() {
    let mut cluster = monitored(2, Medium::Arp, (0..4).map(demand).collect());
    let cut_off = 1 - cluster.coordinator();
    cluster.nodes[cut_off].is_cut_off = true;
    // The cluster checks at every step that at most one node defends an address.
    cluster.run(SECOND * 40);
    cluster.nodes[cut_off].is_cut_off = false;
    cluster.run(SECOND * 6);
    assert_eq!(owners(&cluster), [Some(1 - cut_off); 4]);
}
