//! Placement policy and safety, on a simulated cluster.

mod cluster;
mod endpoints;
mod failover;
mod fences;
mod incremental;
mod recovery;
pub(super) mod shards;

use std::net::{IpAddr, Ipv6Addr};
use std::sync::Arc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::agent::PlacementMode;
use super::choice::{FAIL_BACK_DELAY, Strategy};
use super::demand::{Age, Demand, History};
use super::hints::Hints;
use super::plan::WHOLE_PLAN_ADDRESSES;
use super::planner::SPREAD_WINDOW;
use super::report::Impairment;
use cluster::{Cluster, subnet};
use vipcast_base::inventory::NodeInfo;
use vipcast_base::labels::Selector;
use vipcast_base::vip::{Interface, ObjectName};

const SECOND: Duration = Duration::from_secs(1);
/// Long enough for any planned move.
const SETTLE: Duration = Duration::from_secs(2);
/// Long enough for a failover.
const FAILOVER: Duration = Duration::from_millis(5500);

pub(super) fn address(number: usize) -> IpAddr {
    [10, 0, u8::try_from(number / 200).unwrap(), u8::try_from(number % 200).unwrap()].into()
}

pub(super) fn demand(number: usize) -> Demand {
    let service = ObjectName::new("default", &format!("web-{number}"));
    Demand {
        age: Age { created: Some(i64::try_from(number).unwrap()), service: service.clone() },
        service,
        address: address(number),
        position: 0,
        lease: None,
        endpoints: None,
        interface: None,
        hints: Arc::default(),
        group: None,
        history: History::New,
        binding: Interface::Usual,
        listed_interfaces: Box::default(),
        via: vipcast_base::vip::Via::Configured,
        local_problem: None,
    }
}

fn on(nodes: &[usize], demand: Demand) -> Demand {
    Demand { endpoints: Some(nodes.iter().map(|node| format!("n{node}")).collect()), ..demand }
}

/// A cluster whose addresses have been placed, with no downtime recorded yet.
fn running(nodes: usize, strategy: Strategy, demands: Vec<Demand>) -> Cluster {
    let mut cluster = Cluster::new(nodes, strategy, demands);
    cluster.start_all();
    cluster.run(SETTLE);
    cluster.downtime.clear();
    cluster
}

/// The only owner of each demand's address.
fn owners(cluster: &Cluster) -> Vec<Option<usize>> {
    let only = |demand: &Demand| match cluster.owners(demand.address)[..] {
        [] => None,
        [one] => Some(one),
        ref several => panic!("{several:?} serve {}", demand.address),
    };
    cluster.demands.iter().map(only).collect()
}

fn counts(cluster: &Cluster) -> Vec<usize> {
    let owners = owners(cluster);
    (0..cluster.nodes.len()).map(|node| owners.iter().filter(|owner| **owner == Some(node)).count()).collect()
}

#[test]
fn addresses_are_spread_evenly_even_if_nodes_start_one_by_one() {
    let mut cluster = Cluster::new(3, Strategy::Spread, (0..12).map(demand).collect());
    cluster.start(0, false);
    cluster.run(SETTLE);
    cluster.downtime.clear();
    for node in 1..3 {
        cluster.start(node, false);
        cluster.run(SETTLE);
    }
    assert_eq!((counts(&cluster), cluster.downtime.len()), (vec![4, 4, 4], 0));
}

#[test]
fn a_node_that_joins_during_a_move_and_has_a_local_service_still_gets_its_share() {
    for delay in 0..12 {
        let demands = (0..12).map(demand).chain([on(&[2], demand(12))]).collect();
        let mut cluster = Cluster::new(3, Strategy::Spread, demands);
        cluster.start(0, false);
        cluster.run(SETTLE);
        cluster.start(1, false);
        cluster.run(cluster::STEP * delay);
        cluster.start(2, false);
        cluster.run(SETTLE);
        assert!(counts(&cluster).iter().all(|count| *count >= 4), "{delay}: {:?}", counts(&cluster));
    }
}

#[test]
fn a_node_that_starts_impaired_and_has_a_local_service_gets_its_share_when_it_recovers() {
    let demands = (0..12).map(demand).chain([on(&[2], demand(12))]).collect();
    let mut cluster = Cluster::new(3, Strategy::Spread, demands);
    cluster.nodes[2].profile.impairments = [Impairment::NoProxy].into();
    for node in 0..3 {
        cluster.start(node, false);
        cluster.run(SETTLE);
    }
    assert_eq!(counts(&cluster), [6, 6, 1]);

    cluster.nodes[2].profile.impairments.clear();
    cluster.run(SETTLE);
    assert!(counts(&cluster).iter().all(|count| *count >= 4), "{:?}", counts(&cluster));
}

#[test]
fn only_the_addresses_of_a_failed_node_move_and_they_do_not_return() {
    for failed in 0..3 {
        let mut cluster = running(3, Strategy::Spread, (0..12).map(demand).collect());
        let before = owners(&cluster);
        cluster.kill(failed);
        cluster.run(FAILOVER);
        let after = owners(&cluster);
        assert!(before.iter().zip(&after).all(|(before, after)| (before == after) != (*before == Some(failed))));
        assert_eq!((counts(&cluster).into_iter().max(), cluster.downtime.len()), (Some(6), 4));
        cluster.start(failed, true);
        cluster.run(SPREAD_WINDOW * 2);
        assert_eq!(owners(&cluster), after);
    }
}

#[test]
fn a_local_service_follows_its_pods_without_downtime() {
    let mut cluster = running(3, Strategy::Pack, vec![demand(0), on(&[2], demand(1))]);
    assert_eq!(owners(&cluster), [Some(0), Some(2)]);
    for (endpoints, owner) in [(&[1, 2][..], 2), (&[1], 1), (&[0, 2], 0)] {
        cluster.demands[1] = on(endpoints, demand(1));
        cluster.run(SETTLE);
        assert_eq!(owners(&cluster), [Some(0), Some(owner)]);
    }
    assert_eq!(cluster.downtime.len(), 0);
}

#[test]
fn a_listed_interface_without_an_address_may_be_on_any_lan() {
    let listed = Demand { listed_interfaces: ["eth1".into()].into(), address: [10, 0, 9, 1].into(), ..demand(9) };
    let mut cluster = Cluster::new(4, Strategy::Spread, vec![on(&[1, 2, 3], listed)]);
    let mut unnumbered = subnet("eth1", 9);
    unnumbered.subnets.clear();
    let links = [subnet("eth1", 9), subnet("eth1", 8), unnumbered.clone(), unnumbered];
    for (node, link) in cluster.nodes.iter_mut().zip(links) {
        node.profile.links.push(link);
    }
    cluster.nodes[2].profile.links[1].has_carrier = false;
    cluster.start_all();
    cluster.run(SETTLE);
    assert_eq!(owners(&cluster), [Some(3)]);
}

#[test]
fn only_attached_nodes_serve_an_address_on_a_lan() {
    let named = Demand { interface: Some("eth1".into()), address: [10, 0, 9, 1].into(), ..demand(9) };
    let routed = Demand { address: [192, 0, 2, 1].into(), ..demand(8) };
    let mut cluster = Cluster::new(3, Strategy::Spread, vec![demand(0), demand(1), demand(200), named, routed]);
    cluster.nodes[0].profile.links = vec![subnet("eth0", 1)];
    cluster.nodes[2].profile.links.push(subnet("eth1", 9));
    cluster.inventory.insert("n0".to_owned(), NodeInfo::default());
    cluster.start_all();
    cluster.run(SETTLE);
    assert_eq!(owners(&cluster)[..4], [Some(1), Some(2), Some(0), Some(2)]);
    assert!(owners(&cluster)[4].is_some());
    cluster.kill(0);
    cluster.nodes[2].profile.links[1].has_carrier = false;
    cluster.run(FAILOVER * 2);
    assert_eq!(owners(&cluster)[..4], [Some(1), Some(2), None, Some(2)]);
    let expected = [
        "no node can serve 10.0.1.0: no available node is attached to its subnet; restore such a node, or choose \
         another address",
        "no node can serve 10.0.9.1: eth1 has no carrier on any eligible node; check the links",
    ];
    assert_eq!(cluster.unserved(), expected);
}

#[test]
fn an_impaired_node_yields_only_to_a_healthier_one() {
    for impairment in [Impairment::Excluded, Impairment::NoProxy, Impairment::NotReady, Impairment::Drained] {
        let mut cluster = running(2, Strategy::Pack, vec![demand(0), on(&[0], demand(1))]);
        cluster.nodes[0].profile.impairments.insert(impairment);
        cluster.run(SETTLE);
        assert_eq!(owners(&cluster), [Some(1), Some(0)], "{impairment:?}");
        cluster.nodes[1].profile.impairments.insert(impairment);
        cluster.run(SETTLE);
        assert_eq!((owners(&cluster), cluster.downtime.len()), (vec![Some(1), Some(0)], 0), "{impairment:?}");
    }
}

#[test]
fn selectors_and_preferences_choose_the_node_and_fail_back_is_opt_in() {
    let with = |number, hints| Demand { hints: Arc::new(hints), ..demand(number) };
    let prefers = |fails_back| Hints { preferred: vec!["n2".into(), "n1".into()], fails_back, ..Hints::default() };
    let selects = Hints { selector: Selector::parse("edge").unwrap(), ..Hints::default() };
    let mut cluster =
        Cluster::new(3, Strategy::Pack, vec![with(0, prefers(false)), with(1, prefers(true)), with(2, selects)]);
    let labels = [("edge".to_owned(), String::new())].into();
    cluster.inventory.insert("n1".to_owned(), NodeInfo { labels, ..NodeInfo::default() });
    cluster.start_all();
    cluster.run(SETTLE);
    assert_eq!(owners(&cluster), [Some(2), Some(2), Some(1)]);
    cluster.kill(2);
    cluster.run(FAILOVER);
    cluster.start(2, true);
    cluster.downtime.clear();
    cluster.run(FAIL_BACK_DELAY - SECOND);
    assert_eq!(owners(&cluster), [Some(1); 3]);
    cluster.run(SECOND + SETTLE);
    assert_eq!((owners(&cluster), cluster.downtime.len()), (vec![Some(1), Some(2), Some(1)], 0));
}

#[test]
fn a_failing_service_disturbs_no_other() {
    let sharer = Demand { address: address(0), interface: Some("eth7".into()), ..demand(3) };
    let mut cluster = running(3, Strategy::Pack, vec![demand(0), demand(1), demand(2), sharer]);
    cluster.nodes[0].broken.insert(address(1));
    cluster.nodes.iter_mut().for_each(|node| node.broken.extend([address(2)]));
    cluster.run(SECOND * 70);
    let owners = owners(&cluster);
    assert_eq!((owners[0], owners[2], cluster.downtime.get(&address(0))), (Some(0), None, None));
    assert!(matches!(owners[1], Some(1 | 2)));
    let unserved = cluster.unserved();
    assert!(
        unserved[0].ends_with(
            "cannot announce 10.0.0.2, and no other node is eligible: failed to bind; run vipcast check on that node"
        ),
        "{unserved:?}"
    );
    assert_eq!(
        unserved[1..],
        ["no node can serve 10.0.0.0: no node has the interface eth7; correct kube-vip.io/serviceInterface"]
    );
}

#[test]
fn an_address_that_fails_everywhere_moves_its_siblings_at_most_once() {
    let six = Demand { address: "2001:db8::1".parse().unwrap(), ..demand(0) };
    let grouped = |number| Demand { group: Some(ObjectName::new("default", "g")), ..demand(number) };
    let mut cluster = running(4, Strategy::Pack, vec![demand(0), six.clone(), grouped(1), grouped(2)]);
    cluster.nodes.iter_mut().for_each(|node| node.broken.extend([six.address, address(2)]));
    let mut seen = vec![[0, 0]];
    for _ in 0..350 {
        cluster.run(SECOND);
        seen.push([0, 1].map(|number| *cluster.owners(address(number)).last().unwrap()));
    }
    seen.dedup();
    assert_eq!(seen, [[0, 0], [1, 0]]);
}

#[test]
fn a_node_that_may_not_join_does_not_fall_back_to_leases_beside_a_plan() {
    let mut cluster = Cluster::new(3, Strategy::Spread, (0..4).map(demand).collect());
    cluster.nodes[0].is_denied = true;
    (1..3).for_each(|node| cluster.start(node, false));
    cluster.run(SETTLE);
    cluster.start(0, false);
    cluster.run(FAILOVER * 2);
    assert_eq!((cluster.mode(0), counts(&cluster)), (PlacementMode::Placed, vec![0, 2, 2]));
    cluster.kill(1);
    cluster.run(FAILOVER);
    assert_eq!((cluster.coordinator(), counts(&cluster)), (0, vec![0, 0, 4]));

    let mut alone = Cluster::new(1, Strategy::Pack, Vec::new());
    alone.nodes[0].is_denied = true;
    alone.start_all();
    alone.run(SETTLE);
    assert_eq!(alone.mode(0), PlacementMode::Leases);
}

#[test]
fn shared_addresses_families_and_groups_stay_on_one_node() {
    let grouped = |number| Demand { group: Some(ObjectName::new("default", "g")), ..demand(number) };
    let second_family = Demand { address: "2001:db8::1".parse().unwrap(), ..demand(1) };
    let sharer = Demand { address: second_family.address, ..grouped(2) };
    let cluster = running(3, Strategy::Spread, vec![demand(0), demand(1), second_family, sharer, grouped(3)]);
    assert_eq!(owners(&cluster), [1, 0, 0, 0, 0].map(Some));
}

#[test]
fn a_restart_and_deleted_records_cause_no_downtime() {
    let mut cluster = running(2, Strategy::Spread, (0..4).map(demand).collect());
    let before = owners(&cluster);
    for node in 0..2 {
        cluster.kill(node);
        cluster.run(SECOND);
        cluster.start(node, false);
        cluster.run(FAILOVER);
        cluster.delete_member(node);
        cluster.delete_plan();
        cluster.run(FAILOVER);
    }
    assert_eq!((owners(&cluster), cluster.downtime.len()), (before, 0));
}

#[test]
fn nothing_moves_after_an_api_outage() {
    let mut cluster = running(3, Strategy::Spread, (0..6).map(demand).collect());
    let before = owners(&cluster);
    cluster.nodes.iter_mut().for_each(|node| node.is_cut_off = true);
    cluster.run(SECOND * 20);
    for node in 0..3 {
        cluster.nodes[node].is_cut_off = false;
        cluster.run(SECOND / 2);
    }
    cluster.run(SETTLE);
    assert_eq!(owners(&cluster), before);
}

#[test]
fn renumbering_a_full_lease_of_ipv6_addresses_keeps_the_plan_within_its_annotations() {
    let numbered = |network: u16| -> Vec<Demand> {
        let one = |number: usize| {
            let last = 0x1000 + u16::try_from(number).unwrap();
            let address = Ipv6Addr::new(0x2001, 0x1db8, network, 0xffff, 0xffff, 0xffff, 0xffff, last).into();
            Demand { address, ..demand(number) }
        };
        (0..WHOLE_PLAN_ADDRESSES).map(one).collect()
    };
    let mut cluster = Cluster::new(1, Strategy::Pack, Vec::new());
    cluster.start_all();
    for network in [0xaaaa, 0xbbbb] {
        cluster.demands = numbered(network);
        cluster.run(SECOND);
        assert_eq!(counts(&cluster), [WHOLE_PLAN_ADDRESSES], "{network:x}");
    }
}

#[test]
fn a_coordinator_whose_node_name_is_taken_still_plans() {
    let mut cluster = Cluster::new(3, Strategy::Spread, vec![on(&[1], demand(0))]);
    cluster.nodes[0].name = "n1".to_owned();
    for node in [2, 1, 0] {
        cluster.start(node, node == 0);
        cluster.run(SETTLE);
    }
    cluster.kill(2);
    cluster.demands.push(demand(1));
    cluster.run(FAILOVER + SETTLE);
    assert_eq!((cluster.coordinator(), owners(&cluster)), (0, vec![Some(1); 2]));
}

/// API calls and watch events per second at rest, with 100 Services whose pods are on different nodes.
fn load_at_rest(nodes: usize) -> (usize, usize) {
    let mut cluster =
        running(nodes, Strategy::Spread, (0..100).map(|number| on(&[number % nodes], demand(number))).collect());
    assert!(owners(&cluster).iter().all(Option::is_some));
    cluster.load = (0, 0);
    cluster.run(SECOND * 12);
    let load = (cluster.load.0 / 12, cluster.load.1 / 12);
    // Followers of a large cluster watch only the coordinator, and must still replace it in one lease duration.
    cluster.demands = (0..100).map(demand).collect();
    cluster.kill(cluster.coordinator());
    cluster.run(FAILOVER);
    assert!(owners(&cluster).iter().all(Option::is_some));
    load
}

#[test]
fn api_load_is_linear_in_nodes() {
    assert_eq!([3, 50, 500].map(load_at_rest), [(3, 9), (50, 99), (133, 632)]);
}

fn inject_fault(cluster: &mut Cluster, random: &mut StdRng) {
    let node = random.random_range(0..cluster.nodes.len());
    let number = random.random_range(0..6);
    match random.random_range(0..12) {
        0 => cluster.kill(node),
        1 | 2 => cluster.start(node, random.random()),
        3 => cluster.nodes[node].is_cut_off ^= true,
        4 => cluster.nodes[node].is_lagging ^= true,
        5 => cluster.nodes[node].is_frozen ^= true,
        6 => cluster.nodes[node].usurps ^= true,
        7 => cluster.delete_member(node),
        8 => {
            cluster.nodes[node].profile.impairments =
                random.random_bool(0.5).then_some(Impairment::Drained).into_iter().collect()
        }
        9 => cluster.demands.retain(|demand| demand.address != address(number)),
        _ => {
            cluster.demands.retain(|demand| demand.address != address(number));
            cluster.demands.push(if random.random() { on(&[node], demand(number)) } else { demand(number) });
        }
    }
}

/// The cluster checks for dual ownership at every step.
#[test]
fn random_faults_never_cause_dual_ownership_and_the_cluster_recovers() {
    for seed in 0..60 {
        let mut random = StdRng::seed_from_u64(seed);
        let strategy = if seed % 2 == 0 { Strategy::Pack } else { Strategy::Spread };
        let mut cluster = running(4, strategy, (0..6).map(demand).collect());
        println!("seed {seed}");
        for _ in 0..40 {
            inject_fault(&mut cluster, &mut random);
            let longest = if random.random() { 200 } else { 4000 };
            cluster.run(Duration::from_millis(random.random_range(0..longest)));
        }
        for index in 0..cluster.nodes.len() {
            cluster.heal(index);
        }
        cluster.run(SECOND * 35);
        assert!(owners(&cluster).iter().all(Option::is_some), "{:#?}", cluster.plan);
    }
}
