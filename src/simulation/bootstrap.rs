//! Members with `--startAsLeader` in ARP mode, which start one after another as static pods do.
//!
//! The checker's bounds assume a cluster that starts together, so most tests judge who answers ARP themselves.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::fault::{Fault, FaultKind};
use super::scenario::{CONTROL_PLANE, LeaseStore, Protocol, Scenario, Topology};
use super::simulate;
use super::trace::Level;
use super::world::World;

/// Each seed has other clocks, latencies and start times.
const SEEDS: Range<u64> = 0..12;
const LEASE_DURATION: Duration = Duration::from_secs(2);
/// From the start of a node until it serves alone: the delay of its process, a lease duration and two rounds.
const STARTUP: Duration = Duration::from_millis(3300);
/// Long enough for new members to vote and to elect a leader, and for the last extension to run out.
const JOIN: Duration = Duration::from_secs(8);
/// Longer than any test.
const FOREVER: Duration = Duration::from_secs(3600);

/// A cluster of members whose hosts are up. A member's process runs only after [`Self::start`].
struct Cluster {
    seed: u64,
    world: World,
    random: StdRng,
}

impl Cluster {
    /// The first `preferred_leaders` nodes have `--startAsLeader`.
    fn new(seed: u64, nodes: usize, preferred_leaders: usize) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let topology = Topology {
            store: LeaseStore::Members,
            preferred_leaders,
            has_services: false,
            is_api_in_band: true,
            api_latency: Duration::from_millis(random.random_range(2..40)),
            expiry_delay: Duration::from_millis(random.random_range(0..400)),
            ..Topology::new(Protocol::Arp, nodes)
        };
        let mut cluster = Self { seed, world: World::new(seed, topology, Level::Events), random };
        for node in 0..nodes {
            cluster.inject(FaultKind::Kill(node));
        }
        cluster.run(Duration::from_secs(1));
        cluster
    }

    fn inject(&mut self, kind: FaultKind) {
        self.world.inject(Fault { kind, start: self.world.now.since_boot(), duration: FOREVER });
    }

    fn heal(&mut self, kind: FaultKind) {
        self.world.heal(self.world.fault_of(kind));
    }

    fn start(&mut self, nodes: impl IntoIterator<Item = usize>) {
        for node in nodes {
            self.heal(FaultKind::Kill(node));
        }
    }

    fn restart(&mut self, node: usize) {
        self.inject(FaultKind::Kill(node));
        self.start([node]);
    }

    /// Runs for `duration` and up to 0.5 s more. Returns each successive set of nodes that has answered ARP.
    fn run(&mut self, duration: Duration) -> Vec<Vec<usize>> {
        let extra = Duration::from_millis(self.random.random_range(0..500));
        self.run_exactly(duration + extra)
    }

    fn run_exactly(&mut self, duration: Duration) -> Vec<Vec<usize>> {
        let mut history = Vec::new();
        self.world.run_watching(duration, |world| {
            let observation = world.checker.observation(CONTROL_PLANE);
            assert!(observation.lease_holders.len() <= 1, "{observation:?}");
            if history.last() != Some(&observation.responders) {
                history.push(observation.responders.clone());
            }
        });
        history
    }

    #[track_caller]
    fn expect(&mut self, duration: Duration, expected: &[&[usize]]) {
        assert_eq!(self.run(duration), expected, "seed {}\n{}", self.seed, self.world.trace.text);
    }

    /// The only node that answers ARP.
    #[track_caller]
    fn owner(&self) -> usize {
        let responders = &self.world.checker.observation(CONTROL_PLANE).responders;
        assert_eq!(responders.len(), 1, "seed {}\n{}", self.seed, self.world.trace.text);
        responders[0]
    }

    #[track_caller]
    fn expect_lease_holders(&self, expected: &[usize]) {
        let holders = &self.world.checker.observation(CONTROL_PLANE).lease_holders;
        assert_eq!(holders, expected, "seed {}\n{}", self.seed, self.world.trace.text);
    }

    /// Starts `node` alone. It serves after a lease duration, and no sooner.
    #[track_caller]
    fn bootstrap(&mut self, node: usize) {
        self.start([node]);
        assert_eq!(self.run_exactly(LEASE_DURATION), [Vec::<usize>::new()], "seed {}", self.seed);
        self.expect(STARTUP - LEASE_DURATION, &[&[], &[node]]);
        self.expect_lease_holders(&[]);
    }
}

#[test]
fn the_address_stays_while_the_members_join_one_by_one() {
    for (seed, nodes) in SEEDS.zip([3, 5].into_iter().cycle()) {
        let mut cluster = Cluster::new(seed, nodes, 1);
        cluster.bootstrap(0);
        for node in 1..nodes {
            cluster.start([node]);
            cluster.expect(JOIN, &[&[0]]);
            let has_quorum = node >= nodes / 2;
            cluster.expect_lease_holders(if has_quorum { &[0] } else { &[] });
        }
    }
}

#[test]
fn the_address_stays_while_all_members_join_at_once() {
    for (seed, nodes) in SEEDS.zip([3, 5].into_iter().cycle()) {
        let mut cluster = Cluster::new(seed, nodes, 1);
        cluster.bootstrap(0);
        cluster.start(1..nodes);
        cluster.expect(JOIN, &[&[0]]);
        cluster.expect_lease_holders(&[0]);
    }
}

#[test]
fn of_two_preferred_leaders_the_earlier_one_keeps_the_address() {
    for (seed, first) in SEEDS.zip([0, 1].into_iter().cycle()) {
        let mut cluster = Cluster::new(seed, 3, 2);
        cluster.bootstrap(first);
        cluster.start([1 - first]);
        cluster.expect(JOIN, &[&[first]]);
        cluster.expect_lease_holders(&[first]);
    }
}

#[test]
fn two_preferred_leaders_that_reach_each_other_wait_for_a_quorum() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed, 5, 2);
        cluster.start([0, 1]);
        cluster.expect(JOIN, &[&[]]);
        cluster.start([2]);
        cluster.run(JOIN);
        cluster.expect_lease_holders(&[cluster.owner()]);
    }
}

#[test]
fn of_two_preferred_leaders_behind_a_rejecting_firewall_only_one_serves() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed, 3, 2);
        cluster.inject(FaultKind::MemberPortRejected(0));
        cluster.start([0, 1]);
        let history = cluster.run(JOIN);
        let owner = cluster.owner();
        assert_eq!(history, [vec![], vec![owner]], "seed {seed}");

        // The first quorum has to settle it, because each has voted without seeing the other.
        cluster.heal(FaultKind::MemberPortRejected(0));
        let history = cluster.run(JOIN);
        assert!(history.iter().all(|responders| responders.len() <= 1), "seed {seed}: {history:?}");
        cluster.expect_lease_holders(&[cluster.owner()]);
    }
}

#[test]
fn a_member_whose_firewall_rejects_takes_nothing_from_the_leader() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed, 3, 1);
        cluster.bootstrap(0);
        cluster.start([1, 2]);
        cluster.expect(JOIN, &[&[0]]);

        // The restarted leader cannot tell this from a new cluster, except by the probe.
        cluster.inject(FaultKind::MemberPortRejected(0));
        cluster.restart(0);
        cluster.run(JOIN);
        let leader = cluster.owner();
        assert_ne!(leader, 0, "seed {seed}");
        cluster.expect(JOIN, &[&[leader]]);

        cluster.heal(FaultKind::MemberPortRejected(0));
        cluster.expect(JOIN, &[&[leader]]);
        cluster.expect_lease_holders(&[leader]);
    }
}

#[test]
fn a_member_that_serves_behind_a_rejecting_firewall_yields_to_a_returning_leader() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed, 3, 1);
        cluster.inject(FaultKind::MemberPortRejected(0));
        cluster.start([1, 2]);
        cluster.run(JOIN);
        let follower = 3 - cluster.owner();

        // The others lose their quorum for a while.
        cluster.inject(FaultKind::Kill(follower));
        cluster.start([0]);
        cluster.run(JOIN);
        assert_eq!(cluster.owner(), 0, "seed {seed}");
        cluster.start([follower]);
        cluster.run(JOIN);
        let leader = cluster.owner();
        cluster.expect(JOIN, &[&[leader]]);
        cluster.expect_lease_holders(&[leader]);
    }
}

#[test]
fn a_member_that_restarts_while_it_is_cut_off_does_not_serve() {
    for (seed, cut) in SEEDS.zip([FaultKind::DeadLink(0), FaultKind::ApiPartition(0)].into_iter().cycle()) {
        let mut cluster = Cluster::new(seed, 3, 1);
        cluster.bootstrap(0);
        cluster.start([1, 2]);
        cluster.expect(JOIN, &[&[0]]);

        cluster.inject(cut);
        cluster.restart(0);
        cluster.run(JOIN);
        let leader = cluster.owner();
        assert_ne!(leader, 0, "seed {seed}");
        cluster.heal(cut);
        cluster.expect(JOIN, &[&[leader]]);
    }
}

#[test]
fn a_member_that_is_cut_off_while_it_serves_alone_yields_when_the_partition_heals() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed, 3, 1);
        cluster.bootstrap(0);
        cluster.inject(FaultKind::DeadLink(0));
        cluster.start([1, 2]);
        cluster.run(JOIN);
        let leader = cluster.owner();
        assert_ne!(leader, 0, "seed {seed}");

        cluster.heal(FaultKind::DeadLink(0));
        cluster.run(JOIN);
        cluster.expect(JOIN, &[&[leader]]);
        cluster.expect_lease_holders(&[leader]);
    }
}

#[test]
fn a_host_that_does_not_respond_prevents_it_until_it_refuses() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed, 3, 1);
        cluster.inject(FaultKind::PowerLoss(2));
        cluster.start([0]);
        cluster.expect(JOIN, &[&[]]);
        cluster.heal(FaultKind::PowerLoss(2));
        cluster.expect(JOIN, &[&[], &[0]]);
    }
}

#[test]
fn it_does_not_return_after_the_first_quorum() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed, 3, 1);
        cluster.bootstrap(0);
        cluster.start([1]);
        cluster.expect(JOIN, &[&[0]]);
        cluster.inject(FaultKind::Kill(1));
        cluster.expect(JOIN * 2, &[&[0], &[]]);
    }
}

#[test]
fn a_member_that_is_alone_serves_again_after_a_pause_a_lost_link_or_a_restart() {
    let faults = [FaultKind::Pause(0), FaultKind::CarrierLoss(0), FaultKind::Kill(0), FaultKind::Shutdown(0)];
    for (seed, fault) in SEEDS.zip(faults.into_iter().cycle()) {
        let mut cluster = Cluster::new(seed, 3, 1);
        cluster.bootstrap(0);
        cluster.inject(fault);
        assert_eq!(cluster.run(JOIN).last(), Some(&vec![]), "seed {seed}");
        cluster.heal(fault);
        cluster.expect(JOIN, &[&[], &[0]]);
    }
}

#[test]
fn the_faults_of_the_seeds_break_no_property_with_one_or_two_preferred_leaders() {
    let scenarios = (0..).map(|seed| (seed, Scenario::new(seed)));
    let of_members = scenarios.filter(|(_, scenario)| {
        scenario.topology.store == LeaseStore::Members && scenario.topology.protocol == Protocol::Arp
    });
    for ((seed, mut scenario), preferred_leaders) in of_members.zip([1, 2].into_iter().cycle()).take(SEEDS.count()) {
        let topology = Topology { preferred_leaders, ..scenario.topology };
        let run = simulate(seed, topology, Level::Events, |now, owners| scenario.faults(now, owners));
        assert_eq!(run.violation, None, "seed {seed}\n{}", run.trace);
    }
}
