//! The simulation's state and event loop.

use std::cmp::{Ordering, Reverse};
use std::collections::{BTreeMap, BinaryHeap};

use vipcast::election::candidates::Note;
use vipcast::election::record::{Record, Version};
use vipcast::time::Instant;

use crate::Defect;
use crate::api::{Api, Request, Response};
use crate::checker::{Checker, Violation};
use crate::client_go::NAME;
use crate::clock::Ms;
use crate::members::{Ballots, MemberEvent};
use crate::node::{Announcement, KubeVip, Node};
use crate::plan::{self, Fault, NODES, Scenario};
use crate::random::Random;
use crate::router::{FIRST_ROUTER_SLOT, Implementation, Neighbor, Route, Router, Slot};

/// How long a run continues after the cluster must have converged.
const EXTRA_RUN_TIME: Ms = 3000;
/// The AS of the first router that is not in the nodes' AS.
const FIRST_ROUTER_AS: u32 = 65_101;
/// The nodes' AS.
pub(crate) const NODES_AS: u32 = 65_000;

/// The sender of an API request: a process, or kube-vip if `node` is `NODES`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    pub node: usize,
    pub incarnation: u32,
    pub attempt: u64,
    pub sent: Ms,
    /// The same time on its own clock.
    pub sent_local: Instant,
}

/// A scheduled event. One that names an `incarnation` or a `session` is ignored once that has ended.
#[derive(Debug)]
pub(crate) enum Event {
    Start {
        node: usize,
        incarnation: u32,
    },
    Due {
        node: usize,
        incarnation: u32,
    },
    Arrive {
        from: Caller,
        request: Box<Request>,
        response_delay: Option<Ms>,
    },
    /// Repeats a request that has no response yet.
    Hedge {
        from: Caller,
        request: Box<Request>,
    },
    Response {
        from: Caller,
        response: Box<Response>,
    },
    Timeout {
        from: Caller,
        get: bool,
    },
    Watch {
        node: usize,
        incarnation: u32,
        version: Version,
        record: Option<Box<Record>>,
    },
    Relist {
        node: usize,
    },
    Fault(usize),
    /// A node evaluates its health.
    CheckHealth {
        node: usize,
        incarnation: u32,
    },
    Publish {
        node: usize,
        incarnation: u32,
        again: bool,
    },
    /// A node receives another node's candidate Lease.
    CandidateSeen {
        node: usize,
        incarnation: u32,
        note: Box<Note>,
    },
    Candidates {
        node: usize,
        incarnation: u32,
    },
    /// The next step of a graceful shutdown.
    Leave {
        node: usize,
        incarnation: u32,
        step: Leave,
    },
    Reconcile {
        node: usize,
        incarnation: u32,
    },
    Bound {
        node: usize,
        incarnation: u32,
    },
    Watchdog {
        node: usize,
        incarnation: u32,
    },
    Connect {
        node: usize,
        incarnation: u32,
        router: usize,
    },
    /// A node sends a gratuitous ARP.
    SendGarp {
        node: usize,
        incarnation: u32,
    },
    /// The clients receive it, and send to that node from now on.
    ArpCacheUpdate {
        to: usize,
    },
    /// Another process receives it.
    GarpReceived {
        node: usize,
        incarnation: u32,
    },
    /// A node's message reaches the router.
    Deliver {
        node: usize,
        router: usize,
        session: u32,
        announcement: Option<Announcement>,
    },
    /// The router notices that the session was closed.
    RouterSeesClose {
        node: usize,
        router: usize,
        session: u32,
    },
    /// The node notices that it was.
    NodeSeesClose {
        node: usize,
        router: usize,
        session: u32,
    },
    /// The router's hold timer or BFD timer expires.
    Silent {
        node: usize,
        router: usize,
        watch: u32,
    },
    /// The node's hold timer expires.
    NodeHoldTimer {
        node: usize,
        router: usize,
        session: u32,
    },
    /// A link, a process or a machine has recovered, so the routers' timers may change.
    UpdateLiveness {
        node: usize,
    },
    /// A router's update reaches another router.
    Propagate {
        from: usize,
        to: usize,
        route: Option<Route>,
    },
    Poll,
    /// kube-vip's routes follow its leadership.
    KubeVip,
    KubeVipRoute {
        router: usize,
        announced: bool,
    },
    /// An event for a node as a member of the election.
    Member {
        node: usize,
        incarnation: u32,
        event: Box<MemberEvent>,
    },
    /// Only triggers the checks.
    Check,
}

/// The steps of a graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Leave {
    Begin,
    Withdraw,
    Release,
    Exit,
}

/// An event in the queue. Simultaneous events run in the order in which they were scheduled.
struct Entry {
    time: Ms,
    sequence: u64,
    event: Event,
}

impl PartialEq for Entry {
    fn eq(&self, other: &Self) -> bool {
        self.cmp(other).is_eq()
    }
}

impl Eq for Entry {}

impl PartialOrd for Entry {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Ord for Entry {
    fn cmp(&self, other: &Self) -> Ordering {
        self.time.cmp(&other.time).then(self.sequence.cmp(&other.sequence))
    }
}

/// Whether a run records its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tracing {
    Off,
    On,
}

/// One run.
pub(crate) struct World {
    pub now: Ms,
    queue: BinaryHeap<Reverse<Entry>>,
    sequence: u64,
    pub sessions: u32,
    pub scenario: Scenario,
    pub defect: Option<Defect>,
    pub plan: Vec<Fault>,
    pub api: Api,
    pub snapshot: Api,
    /// The ballots, if the nodes store the Lease.
    pub ballots: Ballots,
    /// The candidates' own Leases, by node.
    pub notes: BTreeMap<usize, Note>,
    pub nodes: Vec<Node>,
    pub kube_vip: KubeVip,
    pub routers: Vec<Router>,
    /// The node to which the clients on the LAN send.
    pub arp_cache: Option<usize>,
    /// When the last update from one router reaches another. Updates arrive in order.
    pub propagated: Vec<Vec<Ms>>,
    pub random: Random,
    pub checker: Checker,
    log: Option<Vec<String>>,
}

impl World {
    pub(crate) fn new(
        seed: u64,
        scenario: &Scenario,
        plan: &[Fault],
        defect: Option<Defect>,
        tracing: Tracing,
    ) -> Self {
        let mut random = Random::new(seed, 3);
        let count = scenario.fabric.routers();
        let routers = (0..count).map(|router| make_router(scenario, router, &mut random)).collect();
        let log = match tracing {
            Tracing::On => Some(Vec::new()),
            Tracing::Off => None,
        };

        let mut world = Self {
            now: 0,
            queue: BinaryHeap::new(),
            sequence: 0,
            sessions: 0,
            scenario: scenario.clone(),
            defect,
            plan: plan.to_vec(),
            api: Api::default(),
            snapshot: Api::default(),
            ballots: Ballots::default(),
            notes: BTreeMap::new(),
            nodes: (0..NODES).map(|node| Node::new(node, seed, count)).collect(),
            kube_vip: KubeVip::new(seed),
            routers,
            arp_cache: None,
            propagated: vec![vec![0; count]; count],
            random,
            checker: Checker::new(scenario, plan::faults_end(plan)),
            log,
        };
        world.schedule_initial_events();
        world
    }

    fn schedule_initial_events(&mut self) {
        for node in 0..NODES {
            if self.scenario.members {
                // Members need clocks that differ by less than the shortest lease duration.
                self.nodes[node].clock.wall /= 21;
            }
            let start = self.nodes[node].random.below(3000);
            self.at(start, Event::Start { node, incarnation: 0 });
        }

        if self.scenario.kube_vip {
            // In half of the runs, kube-vip starts at once.
            let first = self.kube_vip.random.below(2) * self.kube_vip.random.below(20_000);
            self.at(first, Event::Poll);
        }

        for index in 0..self.plan.len() {
            self.at(self.plan[index].at, Event::Fault(index));
        }
        self.at(self.checker.settled, Event::Check);
    }

    /// Runs to the end or to the first violation, and returns the number of events.
    pub(crate) fn run(&mut self) -> Result<u64, Violation> {
        let end = self.checker.settled + EXTRA_RUN_TIME;
        let mut events = 0;
        while let Some(Reverse(Entry { time, event, .. })) = self.queue.pop() {
            if time > end {
                break;
            }
            self.now = time;
            events += 1;
            self.step(event);
            self.check_invariants()?;
        }
        Ok(events)
    }

    /// The trace, if it is enabled.
    pub(crate) fn history(&self) -> &[String] {
        self.log.as_deref().unwrap_or_default()
    }

    fn step(&mut self, event: Event) {
        if let Some(later) = self.postponed_until(&event) {
            return self.at(later, event);
        }

        match event {
            Event::Start { node, incarnation } => self.start(node, incarnation),
            Event::Due { node, incarnation } => self.due(node, incarnation),
            Event::Arrive { from, request, response_delay } => self.arrive(from, *request, response_delay),
            Event::Hedge { from, request } => self.hedge(from, *request),
            Event::Response { from, response } => self.deliver_response(from, *response),
            Event::Timeout { from, get } => self.time_out(from, get),
            Event::Watch { node, incarnation, version, record } => {
                self.see(node, incarnation, version, record.map(|record| *record))
            }
            Event::Relist { node } => {
                self.list(node);
                self.list_candidates(node);
            }
            Event::Fault(index) => self.fault(self.plan[index]),
            Event::CheckHealth { node, incarnation } => self.check_health(node, incarnation),
            Event::Publish { node, incarnation, again } => self.publish(node, incarnation, again),
            Event::CandidateSeen { node, incarnation, note } => self.see_candidate(node, incarnation, *note),
            Event::Candidates { node, incarnation } => self.candidates(node, incarnation),
            Event::Leave { node, incarnation, step } => self.leave(node, incarnation, step),
            Event::Reconcile { node, incarnation } => self.reconcile(node, incarnation),
            Event::Bound { node, incarnation } => self.bound(node, incarnation),
            Event::Watchdog { node, incarnation } => self.watchdog(node, incarnation),
            Event::Connect { node, incarnation, router } => self.connect(node, incarnation, router),
            Event::Deliver { node, router, session, announcement } => self.deliver(node, router, session, announcement),
            Event::SendGarp { node, incarnation } => self.send_garp(node, incarnation),
            Event::ArpCacheUpdate { to } => self.arp_cache = Some(to),
            Event::GarpReceived { node, incarnation } => self.receive_garp(node, incarnation),
            Event::RouterSeesClose { node, router, session } => self.handle_close_at_router(node, router, session),
            Event::NodeSeesClose { node, router, session } => self.handle_close_at_node(node, router, session),
            Event::Silent { node, router, watch } => self.expire_router_timer(node, router, watch),
            Event::NodeHoldTimer { node, router, session } => self.expire_node_hold_timer(node, router, session),
            Event::UpdateLiveness { node } => self.update_liveness(node),
            Event::Propagate { from, to, route } => self.take_route(to, FIRST_ROUTER_SLOT + from, route),
            Event::Poll => self.poll(),
            Event::KubeVip => self.update_kube_vip_routes(),
            Event::KubeVipRoute { router, announced } => self.kube_vip_route(router, announced),
            Event::Member { node, incarnation, event } => self.member(node, incarnation, *event),
            Event::Check => {}
        }
    }

    /// When the event's process resumes, if it is frozen or hung.
    fn postponed_until(&self, event: &Event) -> Option<Ms> {
        let node = match event {
            Event::Due { node, .. }
            | Event::Watch { node, .. }
            | Event::CheckHealth { node, .. }
            | Event::Publish { node, .. }
            | Event::CandidateSeen { node, .. }
            | Event::Candidates { node, .. }
            | Event::Leave { node, .. }
            | Event::Reconcile { node, .. }
            | Event::Bound { node, .. }
            | Event::SendGarp { node, .. }
            | Event::GarpReceived { node, .. }
            | Event::Member { node, .. }
            | Event::Watchdog { node, .. }
            | Event::Connect { node, .. } => *node,
            Event::Hedge { from, .. } | Event::Response { from, .. } | Event::Timeout { from, .. } => from.node,
            Event::Start { .. }
            | Event::Arrive { .. }
            | Event::Relist { .. }
            | Event::Fault(_)
            | Event::ArpCacheUpdate { .. }
            | Event::Deliver { .. }
            | Event::RouterSeesClose { .. }
            | Event::NodeSeesClose { .. }
            | Event::Silent { .. }
            | Event::NodeHoldTimer { .. }
            | Event::UpdateLiveness { .. }
            | Event::Propagate { .. }
            | Event::Poll
            | Event::KubeVip
            | Event::KubeVipRoute { .. }
            | Event::Check => return None,
        };
        let node = self.nodes.get(node)?;

        // The watchdog has a thread of its own, which runs while all tasks hang.
        let is_watchdog = matches!(event, Event::Watchdog { .. });
        let until = if is_watchdog { node.frozen_until } else { node.frozen_until.max(node.hung_until) };
        (self.now < until).then_some(until)
    }

    pub(crate) fn at(&mut self, time: Ms, event: Event) {
        self.sequence += 1;
        self.queue.push(Reverse(Entry { time, sequence: self.sequence, event }));
    }

    pub(crate) fn after(&mut self, delay: Ms, event: Event) {
        self.at(self.now + delay, event);
    }

    pub(crate) fn note(&mut self, message: impl FnOnce() -> String) {
        let now = self.now;
        if let Some(log) = &mut self.log {
            log.push(format!("{now:>7} {}", message()));
        }
    }
}

/// A candidate's name in the record.
pub(crate) fn name(node: usize) -> String {
    if node == NODES { NAME.to_owned() } else { format!("node-{node}") }
}

fn make_router(scenario: &Scenario, router: usize, random: &mut Random) -> Router {
    let implementation = Implementation { oldest_wins: random.chance(50), refuses_second: random.chance(50) };
    let slots: Slot = FIRST_ROUTER_SLOT + scenario.fabric.routers();
    let asn = if scenario.fabric == plan::Fabric::Internal {
        NODES_AS
    } else {
        FIRST_ROUTER_AS + u32::try_from(router).unwrap_or(0)
    };
    Router { implementation, asn, neighbors: vec![Neighbor::default(); slots], best: None }
}
