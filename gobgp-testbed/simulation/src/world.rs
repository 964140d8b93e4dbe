//! The state of one run, and its event loop.
//!
//! [`World`] holds every node, router and server. The other modules add its event handlers, each for one part of the
//! system. In them, `node` is an index, `host` is the state of that node, and `incarnation` numbers its processes.

use std::collections::BTreeMap;

use vipcast::election::candidates::Note as CandidateRecord;

use crate::Defect;
use crate::api::Api;
use crate::checker::{Checker, Violation};
use crate::clock::Ms;
use crate::event::Event;
use crate::fault::Fault;
use crate::kube_vip::KubeVip;
use crate::members::Ballots;
use crate::node::Node;
use crate::plan;
use crate::queue::EventQueue;
use crate::random::{Random, Stream};
use crate::router::{FIRST_ROUTER_SLOT, Implementation, Neighbor, Router, Slot};
use crate::scenario::{Fabric, KUBE_VIP, NODES, NODES_AS, Scenario};

/// How long a run continues after the cluster must have converged.
const EXTRA_RUN_TIME: Ms = 3000;
/// The AS of the first router that is not in the nodes' AS.
const FIRST_ROUTER_AS: u32 = 65_101;
/// The nodes start within this time.
const START_SPREAD: Ms = 3000;
/// kube-vip starts within this time.
const KUBE_VIP_START_SPREAD: Ms = 20_000;
/// Members need clocks that differ by less than the shortest lease duration, so their offsets are divided by this.
const MEMBER_SKEW_DIVISOR: i64 = 21;

/// Whether a run records its events.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Tracing {
    Off,
    On,
}

/// The complete state of one run: the simulated time, the pending events, and every node, router and server.
pub(crate) struct World {
    /// The simulated time. Each node's own clock differs from it.
    pub now: Ms,
    queue: EventQueue,
    /// The number of the last BGP session that was established.
    pub last_session: u32,
    pub scenario: Scenario,
    /// The deliberate defect of this run, if any.
    pub defect: Option<Defect>,
    /// The faults to inject.
    pub plan: Vec<Fault>,
    pub api: Api,
    /// The state to which a restore reverts.
    pub snapshot: Api,
    /// The ballots, if the nodes store the Lease.
    pub ballots: Ballots,
    /// The candidates' own Leases, by node.
    pub candidate_records: BTreeMap<usize, CandidateRecord>,
    pub nodes: Vec<Node>,
    pub kube_vip: KubeVip,
    pub routers: Vec<Router>,
    /// The node to which the clients on the LAN send.
    pub arp_cache: Option<usize>,
    /// When the last update from one router reaches another, indexed by sender and then receiver. A later update cannot
    /// overtake it.
    pub last_update_at: Vec<Vec<Ms>>,
    /// The random stream for the routers. Each node has a stream of its own.
    pub random: Random,
    pub checker: Checker,
    /// The trace. `None` if tracing is off.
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
        let mut random = Random::new(seed, Stream::Routers);
        let router_count = scenario.fabric.routers();
        let routers = (0..router_count).map(|router| make_router(scenario, router, &mut random)).collect();
        let log = match tracing {
            Tracing::On => Some(Vec::new()),
            Tracing::Off => None,
        };

        let mut world = Self {
            now: 0,
            queue: EventQueue::default(),
            last_session: 0,
            scenario: scenario.clone(),
            defect,
            plan: plan.to_vec(),
            api: Api::default(),
            snapshot: Api::default(),
            ballots: Ballots::default(),
            candidate_records: BTreeMap::new(),
            nodes: (0..NODES).map(|node| Node::new(node, seed, router_count)).collect(),
            kube_vip: KubeVip::new(seed),
            routers,
            arp_cache: None,
            last_update_at: vec![vec![0; router_count]; router_count],
            random,
            checker: Checker::new(scenario, plan::faults_end(plan)),
            log,
        };
        world.schedule_initial_events();
        world
    }

    fn schedule_initial_events(&mut self) {
        for node in 0..NODES {
            if self.scenario.uses_members {
                self.nodes[node].clock.wall_offset_micros /= MEMBER_SKEW_DIVISOR;
            }
            let start = self.nodes[node].random.below(START_SPREAD);
            self.schedule_at(start, Event::Start { node, incarnation: 0 });
        }

        if self.scenario.has_kube_vip {
            // In half of the runs, kube-vip starts at once.
            let starts_late = self.kube_vip.random.below(2) == 1;
            let delay = self.kube_vip.random.below(KUBE_VIP_START_SPREAD);
            let first = if starts_late { delay } else { 0 };
            self.schedule_at(first, Event::KubeVipPoll);
        }

        for index in 0..self.plan.len() {
            self.schedule_at(self.plan[index].at, Event::Fault(index));
        }
        self.schedule_at(self.checker.convergence_deadline, Event::CheckInvariants);
    }

    /// Runs to the end or to the first violation, and returns the number of events.
    pub(crate) fn run(&mut self) -> Result<u64, Violation> {
        let end = self.checker.convergence_deadline + EXTRA_RUN_TIME;
        let mut events = 0;
        while let Some((time, event)) = self.queue.pop() {
            if time > end {
                break;
            }
            self.now = time;
            events += 1;
            self.handle_event(event);
            self.check_invariants()?;
        }
        Ok(events)
    }

    /// The trace, if it is enabled.
    pub(crate) fn history(&self) -> &[String] {
        self.log.as_deref().unwrap_or_default()
    }

    fn handle_event(&mut self, event: Event) {
        if let Some(later) = self.postponed_until(&event) {
            self.schedule_at(later, event);
            return;
        }

        match event {
            Event::Start { node, incarnation } => self.start_process(node, incarnation),
            Event::ElectorDeadline { node, incarnation } => self.handle_elector_deadline(node, incarnation),
            Event::RequestArrives { from, request, response_delay } => {
                self.execute_request(from, *request, response_delay)
            }
            Event::Hedge { from, request } => self.hedge(from, *request),
            Event::Response { from, response } => self.deliver_response(from, *response),
            Event::Timeout { from, is_read } => self.fail_request(from, is_read),
            Event::Watch { node, incarnation, version, record } => {
                self.receive_watch_event(node, incarnation, version, record.map(|record| *record))
            }
            Event::Relist { node } => {
                self.list_lease(node);
                self.list_candidates(node);
            }
            Event::Fault(index) => self.inject_fault(self.plan[index]),
            Event::CheckHealth { node, incarnation } => self.check_health(node, incarnation),
            Event::WriteCandidate { node, incarnation, cause } => self.write_candidate(node, incarnation, cause),
            Event::CandidateReceived { node, incarnation, record } => {
                self.receive_candidate(node, incarnation, *record)
            }
            Event::UpdateCandidates { node, incarnation } => self.update_candidates(node, incarnation),
            Event::Shutdown { node, incarnation, step } => self.advance_shutdown(node, incarnation, step),
            Event::Reconcile { node, incarnation } => self.reconcile(node, incarnation),
            Event::Bound { node, incarnation } => self.finish_binding(node, incarnation),
            Event::Watchdog { node, incarnation } => self.run_watchdog(node, incarnation),
            Event::Connect { node, incarnation, router } => self.connect(node, incarnation, router),
            Event::DeliverUpdate { node, router, session, announcement } => {
                self.deliver_update(node, router, session, announcement)
            }
            Event::SendGarp { node, incarnation } => self.send_garp(node, incarnation),
            Event::ArpCacheUpdate { to } => self.arp_cache = Some(to),
            Event::GarpReceived { node, incarnation } => self.receive_garp(node, incarnation),
            Event::RouterSeesClose { node, router, session } => self.handle_close_at_router(node, router, session),
            Event::NodeSeesClose { node, router, session } => self.handle_close_at_node(node, router, session),
            Event::RouterHoldTimer { node, router, generation } => self.expire_router_timer(node, router, generation),
            Event::NodeHoldTimer { node, router, session } => self.expire_node_hold_timer(node, router, session),
            Event::UpdateRouterTimers { node } => self.update_router_timers(node),
            Event::Propagate { from, to, route } => self.receive_route(to, FIRST_ROUTER_SLOT + from, route),
            Event::KubeVipPoll => self.poll_as_kube_vip(),
            Event::KubeVipDeadline => self.update_kube_vip_routes(),
            Event::KubeVipAdvertisement { router } => self.receive_kube_vip_route(router),
            Event::KubeVipWithdrawal { router } => self.receive_route(router, KUBE_VIP, None),
            Event::Member { node, incarnation, event } => self.handle_member_event(node, incarnation, *event),
            Event::CheckInvariants => {}
        }
    }

    /// When the event's process resumes, if it is frozen or hung.
    fn postponed_until(&self, event: &Event) -> Option<Ms> {
        let host = self.nodes.get(event.process_node()?)?;

        // The watchdog has a thread of its own, which runs while all tasks hang.
        let is_watchdog = matches!(event, Event::Watchdog { .. });
        let until = if is_watchdog { host.frozen_until } else { host.frozen_until.max(host.hung_until) };
        if self.now < until { Some(until) } else { None }
    }

    pub(crate) fn schedule_at(&mut self, time: Ms, event: Event) {
        self.queue.push(time, event);
    }

    pub(crate) fn schedule_in(&mut self, delay: Ms, event: Event) {
        self.schedule_at(self.now + delay, event);
    }

    /// Adds a line to the trace. `message` is called only if tracing is on.
    pub(crate) fn trace(&mut self, message: impl FnOnce() -> String) {
        let now = self.now;
        if let Some(log) = &mut self.log {
            log.push(format!("{now:>7} {}", message()));
        }
    }
}

fn make_router(scenario: &Scenario, router: usize, random: &mut Random) -> Router {
    let implementation =
        Implementation { prefers_oldest: random.chance(50), refuses_second_session: random.chance(50) };
    let slots: Slot = FIRST_ROUTER_SLOT + scenario.fabric.routers();
    let asn =
        if scenario.fabric == Fabric::Ibgp { NODES_AS } else { FIRST_ROUTER_AS + u32::try_from(router).unwrap_or(0) };
    Router { implementation, asn, neighbors: vec![Neighbor::default(); slots], best: None }
}
