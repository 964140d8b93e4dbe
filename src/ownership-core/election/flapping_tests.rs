//! Measures how often the lease moves while health checks flap for ten minutes. Three nodes run their health gates and
//! electors on a virtual clock, against an API that never fails.

use std::time::Duration;

use super::candidates::{CandidateRecord, CandidateTable, PERIOD};
use super::elector::{Action, DWELL, Elector, ElectorPolicy, Input, Moment, Situation, WriteError};
use super::fence::Fence;
use super::record::{MicroTime, Record, Version};
use super::{Candidate, Leadership, instance};
use crate::health::gate::{CheckPolicy, CheckResult, Gate, HealthState};
use vipcast_base::time::Instant;
use vipcast_base::vip::NodeHealth;
use vipcast_settings::LeaseConfig;

/// The tick of the virtual clock. All times are in milliseconds since the start of the run.
const STEP_MS: u64 = 20;
/// All health checks pass until this time, so that a leader is elected before the flapping starts.
const WARM_UP_MS: u64 = 30_000;
const END_MS: u64 = WARM_UP_MS + 600_000;
const POLICY: CheckPolicy = CheckPolicy { period: Duration::from_secs(1), fall: 3, rise: 2 };
const SEEDS: u64 = 20;
const NODES: usize = 3;

/// SplitMix64.
struct Rng(u64);

impl Rng {
    fn next_u64(&mut self) -> u64 {
        self.0 = self.0.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.0 ^ (self.0 >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        z ^ (z >> 31)
    }
}

struct Node {
    name: String,
    gate: Gate,
    elector: Elector,
    /// Its view of the candidate Leases, in which the nodes publish their health.
    candidates: CandidateTable,
    /// The health that it last published.
    health: NodeHealth,
    published_at: u64,
}

impl Node {
    fn new(name: &str, config: &LeaseConfig) -> Self {
        let start = moment_at(0).now;
        Self {
            name: name.to_owned(),
            gate: Gate::new(POLICY, start),
            elector: Elector::new(
                config.clone(),
                name,
                instance(name, "x"),
                Fence::default(),
                ElectorPolicy::default(),
            ),
            candidates: CandidateTable::new(start, name),
            health: NodeHealth::Unknown,
            published_at: 0,
        }
    }

    /// Passes its health and the other candidates to the elector. `announced` is the term of its advertisement.
    fn observe(&mut self, at: Moment, announced: Option<u64>) {
        let others = self.candidates.others(at.now);
        self.elector.observe(at, Situation { health: self.health, others, announced, ..Situation::default() });
    }
}

/// A change of the lease holder.
#[derive(Debug)]
struct Takeover {
    time: u64,
    holder: String,
}

/// The nodes, the API server and the virtual clock.
struct Cluster {
    rng: Rng,
    now: u64,
    nodes: Vec<Node>,
    /// The election Lease as the API server stores it.
    lease: Option<Record>,
    revision: u64,
    /// In chronological order, starting with the initial election.
    takeovers: Vec<Takeover>,
    /// For each node, whether its health checks fail with a probability of 50% after the warm-up.
    flaps: [bool; NODES],
}

/// Converts virtual time to readings of the monotonic clock and the wall clock.
fn moment_at(millis: u64) -> Moment {
    let wall = MicroTime(1_700_000_000_000_000 + i64::try_from(millis).unwrap() * 1000);
    Moment { now: Instant::from_boot(Duration::from_millis(millis)), wall }
}

impl Cluster {
    fn new(seed: u64, flaps: [bool; NODES]) -> Self {
        let config = LeaseConfig {
            name: "lock".to_owned(),
            namespace: "ns".to_owned(),
            duration: Duration::from_secs(5),
            renew_deadline: Duration::from_secs(3),
            retry_period: Duration::from_secs(1),
        };
        let nodes = ["n1", "n2", "n3"].map(|name| Node::new(name, &config)).into();
        Self { rng: Rng(seed), now: 0, nodes, lease: None, revision: 1, takeovers: Vec::new(), flaps }
    }

    /// Runs to the end, and asserts that some node is the leader at every tick after the warm-up.
    fn run(&mut self) {
        for node in &mut self.nodes {
            node.candidates.replace(moment_at(0).now, &Version::default(), Vec::new());
        }
        self.notify_watches();
        while self.now < END_MS {
            self.now += STEP_MS;
            for n in 0..NODES {
                self.step(n);
            }
            if self.now > WARM_UP_MS {
                let has_leader = (0..NODES).any(|n| self.term(n).is_some());
                assert!(has_leader, "no leader at {} ms, {:?}", self.now, self.takeovers);
            }
        }
    }

    /// The number of takeovers after the initial election.
    fn moves(&self) -> usize {
        self.takeovers.len() - 1
    }

    /// Advances node `n` by one tick.
    fn step(&mut self, n: usize) {
        self.check_health_if_due(n);
        self.publish_health_if_due(n);
        let moment = moment_at(self.now);
        self.nodes[n].elector.handle_timeout(moment);
        if let Some(term) = self.term(n) {
            self.nodes[n].observe(moment, Some(term));
        }
        self.serve_requests(n);
    }

    fn check_health_if_due(&mut self, n: usize) {
        let now = moment_at(self.now).now;
        if now < self.nodes[n].gate.next_check() {
            return;
        }
        let is_flapping = self.flaps[n] && self.now > WARM_UP_MS;
        let outcome = if is_flapping { self.random_outcome() } else { CheckResult::Good };
        let jitter = self.rng.next_u64();
        self.nodes[n].gate.record(now, now, outcome, jitter);
    }

    fn random_outcome(&mut self) -> CheckResult {
        let fails = self.rng.next_u64().is_multiple_of(2);
        if fails { CheckResult::Failed("500".into()) } else { CheckResult::Good }
    }

    /// Publishes the node's health when it changes, and otherwise once per renewal period.
    fn publish_health_if_due(&mut self, n: usize) {
        let now = self.now;
        let health = match self.nodes[n].gate.health().state {
            HealthState::Good => NodeHealth::Healthy,
            HealthState::Bad => NodeHealth::Unhealthy,
            HealthState::Off | HealthState::Unknown => NodeHealth::Unknown,
        };
        let is_renewal_due = now >= self.nodes[n].published_at + u64::try_from(PERIOD.as_millis()).unwrap();
        if is_renewal_due || self.nodes[n].health != health {
            self.nodes[n].health = health;
            self.nodes[n].published_at = now;
            self.nodes[n].observe(moment_at(now), None);
            self.publish(n);
        }
    }

    /// Writes the node's candidate Lease, which all others read at once.
    fn publish(&mut self, n: usize) {
        let moment = moment_at(self.now);
        let name = self.nodes[n].name.clone();
        let record = CandidateRecord {
            established_sessions: 0,
            impairment: None,
            page: None,
            candidate: Candidate { instance: instance(&name, "x"), node: name },
            health: self.nodes[n].health,
            reason: String::new(),
            renewed: Some(moment.wall),
            version: Version::default(),
        };
        for node in &mut self.nodes {
            node.candidates.set(moment.now, record.clone());
            node.observe(moment, None);
        }
    }

    /// The node's term, if it is the leader.
    fn term(&self, n: usize) -> Option<u64> {
        match self.nodes[n].elector.leadership(moment_at(self.now).now) {
            Leadership::Held { term, .. } => Some(term),
            Leadership::Follower { .. } => None,
        }
    }

    /// Answers the node's API requests.
    fn serve_requests(&mut self, n: usize) {
        let moment = moment_at(self.now);
        while let Some(action) = self.nodes[n].elector.poll_action() {
            let input = match action {
                Action::Report(_) => continue,
                Action::Get { attempt } => Input::Read { attempt, result: Ok(self.lease.clone()) },
                Action::Create { attempt, record } => {
                    let result =
                        if self.lease.is_none() { Ok(self.store(record)) } else { Err(WriteError::AlreadyExists) };
                    Input::Written { attempt, result }
                }
                Action::Update { attempt, record } => {
                    let is_current = self.lease.as_ref().is_some_and(|lease| lease.version == record.version);
                    let result = if is_current { Ok(self.store(record)) } else { Err(WriteError::Conflict) };
                    Input::Written { attempt, result }
                }
            };
            let is_written = matches!(input, Input::Written { result: Ok(_), .. });
            self.nodes[n].elector.handle(moment, input);
            if is_written {
                self.notify_watches();
            }
        }
    }

    /// Stores the Lease under a new version, and records a takeover if the holder has changed.
    fn store(&mut self, mut record: Record) -> Record {
        self.revision += 1;
        record.version = Version(self.revision.to_string());
        record.uid = "uid".to_owned();
        let holder = record.spec.holder().unwrap_or_default().to_owned();
        if self.takeovers.last().is_none_or(|last| last.holder != holder) {
            self.takeovers.push(Takeover { time: self.now, holder });
        }
        self.lease = Some(record.clone());
        record
    }

    /// Delivers the stored Lease to all watches.
    fn notify_watches(&mut self) {
        let moment = moment_at(self.now);
        for node in &mut self.nodes {
            let seen = Input::Watched { version: Version(self.revision.to_string()), record: self.lease.clone() };
            node.elector.handle(moment, seen);
        }
    }
}

#[test]
fn one_flapping_node_causes_at_most_one_move() {
    for seed in 0..SEEDS {
        let mut flaps = [false; NODES];
        flaps[usize::try_from(seed).unwrap() % NODES] = true;
        let mut cluster = Cluster::new(seed, flaps);
        cluster.run();
        assert!(cluster.moves() <= 1, "seed {seed}: {:?}", cluster.takeovers);
    }
}

#[test]
fn dwell_time_limits_moves_without_outage_when_all_nodes_flap() {
    const FLAP_WINDOW_MS: u64 = 45_000;
    let mut max_moves = 0;
    for seed in 0..SEEDS {
        let mut cluster = Cluster::new(seed, [true; NODES]);
        cluster.run();
        let dwell = u64::try_from(DWELL.as_millis()).unwrap();
        // A leader whose takeover was the third within 45 s stays for the dwell time.
        for window in cluster.takeovers[1..].windows(4) {
            let is_damped = window[2].time - window[0].time < FLAP_WINDOW_MS;
            let tenure = window[3].time - window[2].time;
            assert!(!is_damped || tenure >= dwell, "seed {seed}: {:?}", cluster.takeovers);
        }
        max_moves = max_moves.max(cluster.moves());
    }
    assert!(max_moves > 5, "too few moves to test the dwell time: {max_moves}");
}
