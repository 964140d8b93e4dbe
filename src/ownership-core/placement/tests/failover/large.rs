//! Early takeover in clusters whose members watch only their cell.

use std::ops::Range;
use std::time::Duration;

use crate::liveness::AnnounceMode;
use crate::liveness::tests::network::Network;
use crate::placement::planner::SMALL_CLUSTER;
use crate::placement::report::Impairment;
use crate::placement::tests::cluster::Cluster;
use crate::placement::tests::{SECOND, Strategy, address, demand, owners};

/// Long enough for the coordinator to assign the cells, and for the owners to name their successors.
const FORMATION: Duration = Duration::from_secs(4);

/// A cluster in which no process runs yet.
fn cluster(nodes: usize, addresses: usize, announce_mode: AnnounceMode) -> Cluster {
    let mut cluster = Cluster::new(nodes, Strategy::Spread, (0..addresses).map(demand).collect());
    cluster.network = Some((Network::new(nodes, 0), announce_mode));
    if announce_mode == AnnounceMode::Bgp {
        cluster.nodes.iter_mut().for_each(|node| node.profile.interface.clear());
    }
    cluster
}

fn start(cluster: &mut Cluster, nodes: Range<usize>, time: Duration) {
    for index in nodes {
        cluster.start(index, false);
    }
    cluster.run(time);
}

fn assert_all_owners_have_successors(cluster: &Cluster) {
    for owner in owners(cluster) {
        assert_eq!(cluster.successors(owner.unwrap()).len(), 2, "{owner:?}");
    }
}

/// Turns off an owner other than the coordinator, and returns the longest outage of an address.
fn fail_over(cluster: &mut Cluster, time: Duration) -> Duration {
    let failed = owners(cluster).into_iter().flatten().rfind(|node| *node != cluster.coordinator()).unwrap();
    cluster.downtime.clear();
    cluster.power_off(failed);
    cluster.run(time);
    assert!(owners(cluster).iter().all(Option::is_some));
    cluster.downtime.values().copied().max().unwrap()
}

#[test]
fn more_than_sixteen_owners_all_fail_over_within_a_second() {
    for announce_mode in [AnnounceMode::Arp, AnnounceMode::Bgp] {
        let mut cluster = cluster(20, 20, announce_mode);
        start(&mut cluster, 0..20, FORMATION);
        assert_all_owners_have_successors(&cluster);
        assert!(fail_over(&mut cluster, SECOND) < SECOND, "{announce_mode:?}");
    }
}

#[test]
fn each_of_500_nodes_watches_and_monitors_only_a_few_others() {
    let mut cluster = cluster(500, 20, AnnounceMode::Bgp);
    // A node lists all members until it has seen the plan of a large cluster, which would take most of this test's time.
    start(&mut cluster, 0..20, SECOND / 2);
    start(&mut cluster, 20..500, FORMATION);

    assert_all_owners_have_successors(&cluster);
    for index in (0..500).filter(|index| *index != cluster.coordinator()) {
        let agent = cluster.agent(index);
        // Its cell, and the coordinator.
        assert!((3..=9).contains(&agent.roster().iter().count()), "{index}");
        assert!(agent.membership().cell().is_some(), "{index}");
        assert!(agent.directory().groups.len() <= 8, "{index}");
    }
    assert!(fail_over(&mut cluster, SECOND) < SECOND);
}

#[test]
fn a_cluster_that_grows_under_a_slow_api_interrupts_no_address() {
    let mut cluster = cluster(26, 3, AnnounceMode::Bgp);
    start(&mut cluster, 0..SMALL_CLUSTER, FORMATION);
    let before = owners(&cluster);
    cluster.downtime.clear();

    // A write takes longer than a promise lasts.
    cluster.latency = Duration::from_millis(420);
    start(&mut cluster, SMALL_CLUSTER..18, FORMATION);
    start(&mut cluster, 18..26, FORMATION * 2);
    assert_all_owners_have_successors(&cluster);
    assert_eq!(owners(&cluster), before);
    assert!(cluster.downtime.is_empty(), "{:?}", cluster.downtime);
}

#[test]
fn owners_without_a_cell_keep_the_lease_timer_beside_the_cells() {
    let mut cluster = cluster(18, 18, AnnounceMode::Bgp);
    for node in &mut cluster.nodes[9..] {
        node.publishes_cell = false;
    }
    start(&mut cluster, 0..18, FORMATION);
    for index in 0..18 {
        assert_eq!(cluster.successors(index).len(), if index < 9 { 2 } else { 0 }, "{index}");
    }

    let orphan = (0..18).map(address).find(|address| cluster.owners(*address) == [17]).unwrap();
    cluster.power_off(17);
    cluster.run(SECOND * 6);
    assert_eq!(cluster.owners(orphan).len(), 1);
}

#[test]
fn a_member_of_the_cell_replaces_an_arp_owner_during_an_api_outage() {
    let mut cluster = cluster(17, 3, AnnounceMode::Arp);
    start(&mut cluster, 0..17, FORMATION);
    cluster.nodes.iter_mut().for_each(|node| node.is_cut_off = true);
    cluster.run(SECOND * 3);
    assert!(fail_over(&mut cluster, SECOND * 2) < SECOND);

    let during = owners(&cluster);
    cluster.nodes.iter_mut().for_each(|node| node.is_cut_off = false);
    cluster.run(SECOND * 4);
    assert_eq!(owners(&cluster), during);
}

#[test]
fn a_cell_without_an_owner_takes_nothing_if_all_links_fail_and_the_api_stays() {
    let mut cluster = cluster(18, 1, AnnounceMode::Bgp);
    start(&mut cluster, 0..18, FORMATION);
    let before = owners(&cluster);

    cluster.latency = Duration::from_millis(80);
    cluster.network.as_mut().unwrap().0.hosts.iter_mut().for_each(|host| host.is_unplugged = true);
    for _ in 0..60 {
        cluster.run(SECOND / 10);
        // As the health monitor does, each node reports the fault once its own detector has found it.
        for (node, host) in cluster.nodes.iter_mut().zip(&cluster.network.as_ref().unwrap().0.hosts) {
            if host.evidence.outage().is_some() {
                node.profile.impairments.insert(Impairment::Disconnected);
            }
        }
    }
    assert_eq!(owners(&cluster), before);
}

#[test]
fn connected_members_outside_the_cell_are_preferred_to_its_members_without_a_session() {
    let mut cluster = cluster(18, 18, AnnounceMode::Both);
    cluster.nodes.iter_mut().for_each(|node| node.profile.asn = Some(65000));
    start(&mut cluster, 0..18, FORMATION);
    // Only the coordinator watches all other cells.
    let owner = cluster.coordinator();
    let cells: Vec<_> = (0..18).map(|index| cluster.agent(index).membership().cell().unwrap()).collect();
    let others = (0..18).filter(|index| *index != owner);
    let (inside, outside): (Vec<_>, Vec<_>) = others.partition(|index| cells[*index] == cells[owner]);

    // Once no other member has a session, those of the cell are the best again.
    for (disconnected, expected) in [(&inside, &outside), (&outside, &inside)] {
        for index in disconnected {
            cluster.nodes[*index].profile.impairments.insert(Impairment::Disconnected);
        }
        cluster.run(FORMATION);
        let successors = cluster.successors(owner);
        let named = expected.iter().filter(|index| successors.contains(&cluster.nodes[**index].name.as_str()));
        assert_eq!(named.count(), 2, "{successors:?} are not among {expected:?}");
    }
}
