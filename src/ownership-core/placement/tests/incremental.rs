//! Compares the incremental agent with one that derives everything again at each evaluation.

use std::ops::Range;
use std::sync::Arc;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::super::demand::{Demand, History};
use super::super::hints::Hints;
use super::super::report::{Impairment, OriginSource};
use super::cluster::{Cluster, STEP, subnet};
use super::shards::TINY;
use super::{Strategy, address, demand, inject_fault, on};
use vipcast_base::inventory::NodeInfo;
use vipcast_base::labels::Selector;
use vipcast_base::vip::{ObjectName, Peering};

const NODES: usize = 4;
const SERVICES: usize = 14;

/// A demand with any of the features that connect it to other demands or to particular nodes.
fn random_demand(random: &mut StdRng) -> Demand {
    let node = random.random_range(0..NODES);
    let plain = demand(random.random_range(0..SERVICES));
    let hints = match random.random_range(0..12) {
        0 => return on(&[node, random.random_range(0..NODES)], plain),
        1 => return Demand { address: address(random.random_range(0..SERVICES)), ..plain },
        2 => return Demand { address: address(200 + random.random_range(0..3)), ..plain },
        3 => return Demand { group: Some(ObjectName::new("default", "group")), ..plain },
        4 | 5 => Hints { preferred: vec![format!("n{node}")], fails_back: random.random(), ..Hints::default() },
        6 => Hints { selector: Selector::parse("edge").unwrap(), ..Hints::default() },
        7 | 8 => return Demand { history: History::Served, ..plain },
        9 => return on(&[node], Demand { group: Some(ObjectName::new("default", "group")), ..plain }),
        _ => return plain,
    };
    Demand { hints: Arc::new(hints), ..plain }
}

fn change_node(cluster: &mut Cluster, random: &mut StdRng) {
    let node = &mut cluster.nodes[random.random_range(0..NODES)];
    let profile = &mut node.profile;
    let faults = [Impairment::Excluded, Impairment::NoProxy, Impairment::Disconnected, Impairment::Leaving];
    let fault = *faults.choose(random).unwrap();
    match random.random_range(0..11) {
        0 | 1 => profile.impairments = [fault].into(),
        2 => profile.suspected = [fault].into(),
        3 => profile.links[0].has_carrier = false,
        4 => profile.links = vec![subnet("eth0", 0), subnet("eth1", 1)],
        5 => {
            node.is_synced = random.random();
            profile.peering = Some(Peering { local_as: random.random_range(1..3), ..Peering::default() });
        }
        6 => node.broken = (0..3).map(|_| address(random.random_range(0..SERVICES))).collect(),
        7 => {
            let labels = random.random_bool(0.5).then(|| ("edge".to_owned(), String::new())).into_iter().collect();
            cluster.inventory.insert(node.name.clone(), NodeInfo { labels, ..NodeInfo::default() });
        }
        _ => {
            profile.impairments.clear();
            profile.suspected.clear();
            profile.links = vec![subnet("eth0", 0)];
        }
    }
}

/// Changes a Service or a node, or injects a fault.
fn disturb(cluster: &mut Cluster, random: &mut StdRng) {
    match random.random_range(0..12) {
        0..4 => {
            let new = random_demand(random);
            cluster.demands.retain(|old| old.service != new.service || old.address != new.address);
            cluster.demands.push(new);
        }
        4 => {
            let deleted = random_demand(random).service;
            cluster.demands.retain(|demand| demand.service != deleted);
        }
        5..8 => change_node(cluster, random),
        8 => {
            let node = random.random_range(0..NODES);
            cluster.heal(node);
        }
        9 if random.random_bool(0.2) => cluster.delete_plan(),
        _ => inject_fault(cluster, random),
    }
}

fn cluster(seed: u64, is_exhaustive: bool) -> Cluster {
    let strategy = if seed.is_multiple_of(3) { Strategy::Pack } else { Strategy::Spread };
    let mut cluster = Cluster::new(NODES, strategy, (0..SERVICES / 2).map(demand).collect());
    cluster.is_exhaustive = is_exhaustive;
    cluster.fences.step = seed.is_multiple_of(2).then_some(3);
    for node in &mut cluster.nodes {
        node.is_synced = true;
        node.profile.origin = Some(OriginSource::Plan);
    }
    if seed % 4 == 1 {
        cluster.limits = TINY;
    }
    for node in 0..2 {
        cluster.start(node, false);
    }
    cluster
}

fn compare(seeds: Range<u64>) {
    for seed in seeds {
        println!("seed {seed}");
        let mut clusters = [cluster(seed, false), cluster(seed, true)];
        let mut random = StdRng::seed_from_u64(seed);
        for change in 0..60 {
            let change_seed = random.random();
            for cluster in &mut clusters {
                disturb(cluster, &mut StdRng::seed_from_u64(change_seed));
                cluster.run(std::time::Duration::ZERO);
            }
            let longest = if random.random_bool(0.7) { 10 } else { 150 };
            for _ in 0..random.random_range(0..longest) {
                for cluster in &mut clusters {
                    cluster.advance(STEP);
                }
                let [incremental, exhaustive] = &clusters;
                assert_eq!(incremental.snapshot(), exhaustive.snapshot(), "seed {seed}, change {change}");
            }
        }
    }
}

#[test]
fn every_step_agrees_with_an_evaluation_of_all_addresses() {
    compare(0..3);
}
