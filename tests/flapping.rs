//! Measures how often the lease moves while health checks flap for ten minutes. Three nodes run their health gates and
//! electors on a virtual clock, against an API that never fails.

#![expect(clippy::unwrap_used, clippy::indexing_slicing, reason = "a test may panic, and says where")]

use std::time::Duration;

use vipcast::config::LeaseConfig;
use vipcast::election::candidates::{Note, PERIOD, Table};
use vipcast::election::elector::{Action, DWELL, Elector, Input, Moment, WriteError};
use vipcast::election::record::{MicroTime, Record, Version};
use vipcast::election::{Candidate, Leadership, instance};
use vipcast::health::{Gate, Outcome, Rules, State};
use vipcast::time::Instant;
use vipcast::vip::Fitness as NodeHealth;

const STEP: u64 = 20;
/// All nodes are healthy until then.
const WARM_UP: u64 = 30_000;
const END: u64 = WARM_UP + 600_000;
const RULES: Rules = Rules { period: Duration::from_secs(1), fall: 3, rise: 2 };
const SEEDS: u64 = 20;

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
    others: Table,
    health: NodeHealth,
    published_at: u64,
}

struct World {
    rng: Rng,
    now: u64,
    nodes: Vec<Node>,
    object: Option<Record>,
    revision: u64,
    /// The holders, one after the other, each with the time it took over.
    holders: Vec<(u64, String)>,
    /// Whether the nodes' checks fail as often as not.
    flaps: [bool; 3],
}

fn at(millis: u64) -> Moment {
    let wall = MicroTime(1_700_000_000_000_000 + i64::try_from(millis).unwrap() * 1000);
    Moment { now: Instant::from_boot(Duration::from_millis(millis)), wall }
}

impl World {
    fn new(seed: u64, flaps: [bool; 3]) -> Self {
        let seconds = Duration::from_secs;
        let config = LeaseConfig {
            name: "lock".to_owned(),
            namespace: "ns".to_owned(),
            duration: seconds(5),
            renew_deadline: seconds(3),
            retry_period: seconds(1),
        };
        let node = |name: &str| Node {
            name: name.to_owned(),
            gate: Gate::new(RULES, at(0).now),
            elector: Elector::new(config.clone(), name, instance(name, "x")),
            others: Table::new(at(0).now, name),
            health: NodeHealth::Unknown,
            published_at: 0,
        };
        let nodes = ["n1", "n2", "n3"].map(node).into();
        Self { rng: Rng(seed), now: 0, nodes, object: None, revision: 1, holders: Vec::new(), flaps }
    }

    fn run(&mut self) {
        for node in &mut self.nodes {
            node.others.replace(at(0).now, &Version::default(), Vec::new());
        }
        self.notify_watches();
        while self.now < END {
            self.now += STEP;
            (0..3).for_each(|n| self.step(n));
            if self.now > WARM_UP {
                let entitled = (0..3).any(|n| self.term(n).is_some());
                assert!(entitled, "no node is entitled to announce at {} ms, {:?}", self.now, self.holders);
            }
        }
    }

    fn moves(&self) -> usize {
        self.holders.len() - 1
    }

    fn step(&mut self, n: usize) {
        let now = self.now;
        let moment = at(self.now);
        if self.nodes[n].gate.next_check() <= moment.now {
            let fails = self.flaps[n] && now > WARM_UP && self.rng.next_u64().is_multiple_of(2);
            let outcome = if fails { Outcome::Failed("500".to_owned()) } else { Outcome::Good };
            let jitter = self.rng.next_u64();
            self.nodes[n].gate.take(moment.now, moment.now, outcome, jitter);
        }
        let health = match self.nodes[n].gate.health().state {
            State::Good => NodeHealth::Fit,
            State::Bad => NodeHealth::Unfit,
            State::Off | State::Unknown => NodeHealth::Unknown,
        };
        let due = now >= self.nodes[n].published_at + u64::try_from(PERIOD.as_millis()).unwrap();
        if due || self.nodes[n].health != health {
            self.nodes[n].health = health;
            self.nodes[n].published_at = now;
            self.nodes[n].elector.set_fitness(moment, health);
            self.publish(n);
        }
        self.nodes[n].elector.handle_timeout(moment);
        if let Some(term) = self.term(n) {
            self.nodes[n].elector.announced(moment, term);
        }
        self.serve(n);
    }

    /// Writes the node's candidate Lease, which all others read at once.
    fn publish(&mut self, n: usize) {
        let moment = at(self.now);
        let name = self.nodes[n].name.clone();
        let note = Note {
            heard_by: 0,
            page: None,
            candidate: Candidate { instance: instance(&name, "x"), node: name },
            fitness: self.nodes[n].health,
            reason: String::new(),
            renewed: Some(moment.wall),
            version: Version::default(),
        };
        for node in &mut self.nodes {
            node.others.set(moment.now, note.clone());
            node.elector.set_others(moment, node.others.others(moment.now));
        }
    }

    fn term(&self, n: usize) -> Option<u64> {
        match self.nodes[n].elector.leadership(at(self.now).now) {
            Leadership::Held { term, .. } => Some(term),
            Leadership::Follower { .. } => None,
        }
    }

    /// Answers the node's API requests.
    fn serve(&mut self, n: usize) {
        let moment = at(self.now);
        while let Some(action) = self.nodes[n].elector.poll_action() {
            let input = match action {
                Action::Report(_) => continue,
                Action::Get { attempt } => Input::Got { attempt, result: Ok(self.object.clone()) },
                Action::Create { attempt, record } => {
                    let result =
                        if self.object.is_none() { Ok(self.put(record)) } else { Err(WriteError::AlreadyExists) };
                    Input::Wrote { attempt, result }
                }
                Action::Update { attempt, record } => {
                    let same = self.object.as_ref().is_some_and(|object| object.version == record.version);
                    let result = if same { Ok(self.put(record)) } else { Err(WriteError::Conflict) };
                    Input::Wrote { attempt, result }
                }
            };
            let wrote = matches!(input, Input::Wrote { result: Ok(_), .. });
            self.nodes[n].elector.handle(moment, input);
            if wrote {
                self.notify_watches();
            }
        }
    }

    fn put(&mut self, mut record: Record) -> Record {
        self.revision += 1;
        record.version = Version(self.revision.to_string());
        record.uid = "uid".to_owned();
        let holder = record.spec.holder().unwrap_or_default().to_owned();
        if self.holders.last().is_none_or(|(_, last)| *last != holder) {
            self.holders.push((self.now, holder));
        }
        self.object = Some(record.clone());
        record
    }

    /// Delivers the stored Lease to all watches.
    fn notify_watches(&mut self) {
        let moment = at(self.now);
        for node in &mut self.nodes {
            let seen = Input::Seen { version: Version(self.revision.to_string()), record: self.object.clone() };
            node.elector.handle(moment, seen);
        }
    }
}

#[test]
fn one_flapping_node_causes_at_most_one_move() {
    for seed in 0..SEEDS {
        let place = usize::try_from(seed % 3).unwrap();
        let mut world = World::new(seed, [0, 1, 2].map(|n| n == place));
        world.run();
        assert!(world.moves() <= 1, "seed {seed}: {:?}", world.holders);
    }
}

#[test]
fn dwell_time_limits_moves_without_outage_when_all_nodes_flap() {
    let mut most = 0;
    for seed in 0..SEEDS {
        let mut world = World::new(seed, [true; 3]);
        world.run();
        let dwell = u64::try_from(DWELL.as_millis()).unwrap();
        // A leader whose takeover was the third within 45 s stays for the dwell time.
        let apart = world.holders[1..].windows(4).all(|it| it[2].0 - it[0].0 >= 45_000 || it[3].0 - it[2].0 >= dwell);
        assert!(apart, "seed {seed}: {:?}", world.holders);
        most = most.max(world.moves());
    }
    assert!(most > 5, "too few moves to test the dwell time: {most}");
}
