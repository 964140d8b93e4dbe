//! Runs the shipped request policy against API servers of finite capacity.
//!
//! Each node renews a Lease and writes other objects. The tests check that a fault adds little load, and that no
//! overload outlasts its cause.

mod node;
mod server;

use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

use node::{Node, RENEW_DEADLINE};
use server::{Server, State};
use vipcast_base::time::Instant;

const TICK: Duration = Duration::from_millis(20);
const SEEDS: std::ops::Range<u64> = 0..5;
const SERVERS: usize = 3;

/// What has happened during a period.
#[derive(Debug, Default)]
struct Tally {
    /// Including copies, probes and each node's health check.
    requests: usize,
    failed_renewals: usize,
    slowest_renewal: Duration,
    allocations: usize,
    background_writes: usize,
}

struct Cluster {
    now: Instant,
    random: Xoshiro256PlusPlus,
    servers: Vec<Server>,
    nodes: Vec<Node>,
}

impl Cluster {
    /// Each server executes one request at a time, in `service_time`.
    fn new(seed: u64, nodes: usize, service_time: Duration) -> Self {
        let now = Instant::from_boot(Duration::ZERO);
        let mut random = Xoshiro256PlusPlus::seed_from_u64(seed);
        let nodes = (0..nodes).map(|index| Node::new(now, index % SERVERS, &mut random)).collect();
        Self { now, random, servers: (0..SERVERS).map(|_| Server::new(service_time)).collect(), nodes }
    }

    /// Three nodes, each of which starts eight writers that never pause.
    fn with_backlog(seed: u64, service_millis: u64) -> Self {
        let mut cluster = Self::new(seed, 3, Duration::from_millis(service_millis));
        cluster.run(5);
        for node in &mut cluster.nodes {
            node.add_busy_writers(cluster.now, 8, &mut cluster.random);
        }
        cluster
    }

    fn run(&mut self, seconds: u64) -> Tally {
        let mut tally = Tally::default();
        let end = self.now + Duration::from_secs(seconds);
        while self.now < end {
            self.now = self.now + TICK;
            for server in &mut self.servers {
                server.advance(self.now);
                tally.requests += std::mem::take(&mut server.received);
            }
            for node in &mut self.nodes {
                node.advance(self.now, &mut self.servers, &mut tally);
            }
        }
        tally
    }

    fn set_state(&mut self, state: State) {
        for server in &mut self.servers {
            server.state = state;
        }
    }
}

fn expect_little_more_load(seed: u64, requests: usize, at_rest: &Tally) {
    assert!(requests * 2 <= at_rest.requests * 3, "seed {seed}: {requests} requests, and at rest {at_rest:?}");
}

#[test]
fn a_stall_adds_little_load_and_leaves_no_overload_behind() {
    for seed in SEEDS {
        for (nodes, service_millis, stall) in [(3, 300, 6), (3, 500, 20), (9, 160, 6), (30, 60, 12)] {
            let mut cluster = Cluster::new(seed, nodes, Duration::from_millis(service_millis));
            let at_rest = cluster.run(stall + 10);
            cluster.set_state(State::Stalled);
            let during_stall = cluster.run(stall);
            cluster.set_state(State::Serving);
            expect_little_more_load(seed, during_stall.requests + cluster.run(10).requests, &at_rest);
            assert_eq!(cluster.run(20).failed_renewals, 0, "seed {seed}, {nodes} nodes");
        }
    }
}

#[test]
fn steady_or_changing_latency_adds_little_load_and_fails_no_renewal() {
    for seed in SEEDS {
        for latencies in [&[700][..], &[1500], &[2500], &[50, 300, 1200]] {
            let mut cluster = Cluster::new(seed, 3, TICK);
            let at_rest = cluster.run(60);
            let mut requests = 0;
            for _ in 0..15 {
                for server in &mut cluster.servers {
                    server.latency = Duration::from_millis(latencies[cluster.random.random_range(0..latencies.len())]);
                }
                let tally = cluster.run(4);
                assert_eq!(tally.failed_renewals, 0, "seed {seed}, {latencies:?}");
                requests += tally.requests;
            }
            expect_little_more_load(seed, requests, &at_rest);
        }
    }
}

#[test]
fn a_backlog_of_writes_makes_progress_and_fails_no_renewal() {
    for seed in SEEDS {
        for service_millis in [20, 100, 300] {
            let tally = Cluster::with_backlog(seed, service_millis).run(60);
            let capacity = SERVERS * usize::try_from(60_000 / service_millis).unwrap();
            assert_eq!(tally.failed_renewals, 0, "seed {seed}, {service_millis} ms: {tally:?}");
            assert!(tally.background_writes > capacity / 2, "seed {seed}, {service_millis} ms: {tally:?}");
        }
    }
}

#[test]
fn allocation_beside_a_backlog_of_writes_makes_progress_and_fails_no_renewal() {
    for seed in SEEDS {
        for service_millis in [20, 100, 300] {
            let mut cluster = Cluster::with_backlog(seed, service_millis);
            cluster.nodes[0].add_busy_allocator(cluster.now, &mut cluster.random);
            let tally = cluster.run(60);
            assert_eq!(tally.failed_renewals, 0, "seed {seed}, {service_millis} ms: {tally:?}");
            assert!(tally.allocations > 30, "seed {seed}, {service_millis} ms: {tally:?}");
        }
    }
}

#[test]
fn each_of_ten_power_losses_delays_a_renewal_by_a_ninth_of_its_deadline() {
    for seed in SEEDS {
        let mut cluster = Cluster::new(seed, 3, TICK);
        for _ in 0..10 {
            cluster.run(12);
            let victim = cluster.random.random_range(0..SERVERS);
            cluster.servers[victim].state = State::Off;
            let tally = cluster.run(5);
            cluster.servers[victim].state = State::Serving;
            // The probe and the copy take a few ticks each.
            assert!(tally.slowest_renewal <= RENEW_DEADLINE / 9 + TICK * 8, "seed {seed}: {tally:?}");
        }
    }
}
