//! The event loop: runs the processes and their kernels on a virtual clock, and carries their frames.

mod faults;
mod observer;
mod requests;
mod servers;
mod services;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::Xoshiro256PlusPlus;
use rand::{RngExt as _, SeedableRng as _};

use super::api::{Lease, Response, Selector, Store};
use super::checker::Checker;
use super::churn::Services;
use super::clock::Clock;
use super::defect::Defect;
use super::fault::{Fault, FaultKind};
use super::host::{Host, SessionPath, Speaker};
use super::network::{GATEWAY, Network};
use super::process::{self, Context, Identity, Input, Output, Program, Settings};
use super::random::Random;
use super::scenario::{ADDRESSES, ApiModel, LeaseStore, Schedule, Topology};
use super::trace::{Level, Trace};
use requests::{Call, Watch};
use servers::{Exchange, Server, Stage};
use vipcast_base::time::Instant;
use vipcast_base::vip::Vip;

/// The time at which a run begins.
const START: Instant = Instant::from_boot(Duration::from_secs(100));
/// The delays in milliseconds after which the processes first start.
const START_DELAYS: std::ops::Range<u64> = 0..500;
/// The time between two nodes' first starts in a run without jitter.
const START_SPACING: Duration = Duration::from_millis(310);
/// The shortest time from the exit of a process to the start of the next.
const RESTART_TIME: Duration = Duration::from_millis(50);
/// The time that a frame takes on the LAN.
const LAN_LATENCY: Duration = Duration::from_micros(200);
/// A process that is due this often without the clock advancing would spin in production.
const MAX_STEPS_PER_INSTANT: usize = 1000;

#[derive(Clone)]
enum Event {
    Start(usize),
    Inject(Fault),
    Heal(Fault),
    /// An input for the process with this ID. It is lost if that process has ended.
    Deliver {
        node: usize,
        process: u64,
        input: Input,
    },
    /// A request reaches the API server, or is tried again.
    Request(Call),
    Response(Call, Response),
    Exchange(Exchange, Stage),
    KubeletProbe(usize),
    /// A watch delivers the changes up to this revision. `None` stands for the latest.
    Watch {
        node: usize,
        selector: Selector,
        revision: Option<usize>,
    },
    Edit(Services),
    /// The watch of the Services delivers the edits up to this version.
    ServiceWatch {
        node: usize,
        version: usize,
    },
}

/// A simulated machine, with its kernel and the vipcast process if that runs.
#[derive(Clone)]
struct Node {
    host: Host,
    server: Server,
    process: Option<(Identity, Box<dyn Program>)>,
    /// When the process or the kernel is next due.
    wake_at: Option<Instant>,
    /// The inputs that the process has not handled yet.
    inbox: Vec<Input>,
    watches: BTreeMap<Selector, Watch>,
    /// The last version of the Services that has reached the process. `None` until the list.
    service_version: Option<usize>,
    /// The last version of the control-plane Lease that has reached the process.
    seen: Option<Lease>,
    /// How often the node has rebooted.
    boots: u64,
}

impl Node {
    fn new(topology: &Topology, random: &mut Random) -> Self {
        let (max_drift_ppm, max_offset_micros) = match (topology.schedule, topology.store) {
            // The bounds of a round assume clocks that NTP keeps in step.
            (Schedule::Round, _) => (500, 100_000),
            // docs/install/without-kubernetes.md: the skew between members must stay below the lease duration.
            (_, LeaseStore::Members) => (10_000, 900_000),
            _ => (10_000, 30_000_000),
        };
        let drift_ppm = random.random_range(-max_drift_ppm..=max_drift_ppm);
        let clock = Clock::new(START, drift_ppm, random.random_range(-max_offset_micros..=max_offset_micros));
        let host = Host::new(clock, topology.expiry_delay);
        Self {
            host,
            server: Server::default(),
            process: None,
            wake_at: None,
            inbox: Vec::new(),
            watches: BTreeMap::new(),
            service_version: None,
            seen: None,
            boots: 0,
        }
    }

    fn push(&mut self, now: Instant, input: Input) {
        if self.process.is_some() {
            self.inbox.push(input);
        }
        self.wake_at = Some(now);
    }
}

/// The whole simulated cluster: its nodes, network and API server, and the checker that observes them.
#[derive(Clone)]
pub(super) struct World {
    pub(super) now: Instant,
    topology: Topology,
    settings: Rc<Settings>,
    random: Random,
    /// The scheduled events, ordered by time, and then by the order in which they were scheduled.
    events: BTreeMap<(Instant, u64), Event>,
    /// The last ID given to an event, a call or a process.
    last_id: u64,
    nodes: Vec<Node>,
    network: Network,
    store: Store,
    /// The Services at the start and after each edit.
    service_versions: Vec<Services>,
    /// The control-plane Lease for [`FaultKind::Restore`].
    backup: Option<Lease>,
    /// The IDs of the calls whose caller is still waiting.
    open_calls: BTreeSet<u64>,
    /// For each address, the node that last announced it to the gateway.
    arp_cache: [Option<usize>; ADDRESSES],
    /// For each address, the node in its own rack to which a restarting leaf keeps forwarding.
    frozen_hops: [Option<usize>; ADDRESSES],
    /// Whether something has happened that the clients may notice.
    must_observe: bool,
    pub(super) checker: Checker,
    pub(super) trace: Trace,
}

impl World {
    /// A cluster whose processes start within half a second.
    pub(super) fn new(seed: u64, topology: Topology, level: Level) -> Self {
        let mut world =
            Self::without_processes(Random::Seeded(Xoshiro256PlusPlus::seed_from_u64(seed)), topology, level);
        for node in 0..topology.nodes {
            let delay = Duration::from_millis(world.random.random_range(START_DELAYS));
            world.boot(node, delay);
        }
        world
    }

    /// A cluster with exact clocks, whose latencies and periods never vary.
    pub(super) fn without_jitter(topology: Topology, level: Level) -> Self {
        let mut world = Self::without_processes(Random::Fixed, topology, level);
        for (node, turn) in (0..topology.nodes).zip(1..) {
            world.boot(node, START_SPACING * turn);
        }
        world
    }

    fn without_processes(mut random: Random, topology: Topology, level: Level) -> Self {
        let nodes = (0..topology.nodes).map(|_| Node::new(&topology, &mut random)).collect();
        Self {
            now: START,
            topology,
            settings: Settings::of(&topology),
            random,
            events: BTreeMap::new(),
            last_id: 0,
            nodes,
            network: Network::new(topology),
            store: Store::default(),
            service_versions: vec![Services::initial()],
            backup: None,
            open_calls: BTreeSet::new(),
            arp_cache: [None; ADDRESSES],
            frozen_hops: [None; ADDRESSES],
            must_observe: true,
            checker: Checker::new(topology),
            trace: Trace::new(level),
        }
    }

    fn boot(&mut self, node: usize, delay: Duration) {
        self.schedule(self.now + delay, Event::Start(node));
        if self.topology.api_model == ApiModel::PerServer && self.topology.has_kubelet_probes {
            self.schedule(self.now + delay / 2, Event::KubeletProbe(node));
        }
    }

    pub(super) fn add_fault(&mut self, fault: Fault) {
        self.schedule(Instant::from_boot(fault.start), Event::Inject(fault));
        self.schedule(Instant::from_boot(fault.end()), Event::Heal(fault));
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        self.run_watching(duration, |_| {});
    }

    /// Like [`Self::run_for`], and calls `watch` after every step.
    pub(super) fn run_watching(&mut self, duration: Duration, mut watch: impl FnMut(&Self)) {
        let end = self.now + duration;
        let mut steps = 0;
        while let Some(next) = self.next_instant().filter(|next| *next <= end) {
            steps = if next > self.now { 0 } else { steps + 1 };
            assert!(steps < MAX_STEPS_PER_INSTANT, "the clock is stuck at {:?}\n{}", self.now, self.trace.text);
            self.now = self.now.max(next);
            self.step();
            watch(self);
        }
        self.now = end;
        self.observe();
        watch(self);
    }

    /// When the next event, kernel timer or process is due.
    fn next_instant(&self) -> Option<Instant> {
        let next_event = self.events.first_key_value().map(|((at, _), _)| *at);
        self.nodes.iter().map(|node| node.wake_at).fold(next_event, earliest)
    }

    fn wake_time(&self, index: usize) -> Option<Instant> {
        let node = &self.nodes[index];
        let process_deadline = match &node.process {
            _ if self.is_paused(index) => None,
            Some((_, process)) if node.inbox.is_empty() => process.deadline().map(|at| node.host.clock.time_of(at)),
            Some(_) => Some(self.now),
            None => None,
        };
        earliest(process_deadline, node.host.deadline(self.now))
    }

    fn step(&mut self) {
        while let Some(event) = self.pop_due_event() {
            self.handle(event);
        }
        for node in 0..self.nodes.len() {
            if self.nodes[node].wake_at.is_some_and(|at| at <= self.now) {
                self.run_process(node);
                self.run_kernel(node);
                self.nodes[node].wake_at = self.wake_time(node);
            }
        }
        // A process that is still due has not finished its reaction.
        if self.must_observe && self.next_instant().is_none_or(|next| next > self.now) {
            self.observe();
        }
    }

    fn pop_due_event(&mut self) -> Option<Event> {
        let first = self.events.first_entry()?;
        let (at, _) = *first.key();
        if at <= self.now { Some(first.remove()) } else { None }
    }

    fn new_id(&mut self) -> u64 {
        self.last_id += 1;
        self.last_id
    }

    fn schedule(&mut self, at: Instant, event: Event) {
        let id = self.new_id();
        self.events.insert((at, id), event);
    }

    fn handle(&mut self, event: Event) {
        match event {
            Event::Start(node) => self.start(node),
            Event::Inject(fault) => self.inject(fault),
            Event::Heal(fault) => self.heal(fault),
            Event::Deliver { node, process, input } => self.deliver(node, process, input),
            Event::Request(call) => self.receive_request(call),
            Event::Response(call, response) => self.receive_response(call, response),
            Event::Exchange(exchange, stage) => self.advance_exchange(exchange, stage),
            Event::KubeletProbe(server) => self.run_kubelet_probe(server),
            Event::Watch { node, selector, revision } => self.advance_watch(node, selector, revision),
            Event::Edit(services) => self.store_services(services),
            Event::ServiceWatch { node, version } => self.advance_service_watch(node, version),
        }
    }

    fn process_id(&self, node: usize) -> Option<u64> {
        self.nodes[node].process.as_ref().map(|(identity, _)| identity.id)
    }

    fn deliver(&mut self, node: usize, process: u64, input: Input) {
        if self.process_id(node) == Some(process) {
            self.nodes[node].push(self.now, input);
        }
    }

    fn is_paused(&self, node: usize) -> bool {
        self.network.has(FaultKind::Pause(node)) || self.network.has(FaultKind::Suspend(node))
    }

    fn is_running(&self, node: usize) -> bool {
        self.nodes[node].process.is_some() && !self.is_paused(node)
    }

    fn speaker(&self, node: usize) -> Speaker {
        let is_hung = self.network.has(FaultKind::Hang(node));
        if !self.is_running(node) || (is_hung && self.topology.defect == Some(Defect::NoWatchdog)) {
            return Speaker::Stopped;
        }
        if is_hung { Speaker::OnlyWatchdog } else { Speaker::Running }
    }

    /// Starts a process, unless one runs or a fault prevents it.
    fn start(&mut self, index: usize) {
        let obstacles = [FaultKind::Kill(index), FaultKind::PowerLoss(index), FaultKind::Shutdown(index)];
        if self.nodes[index].process.is_some() || obstacles.into_iter().any(|kind| self.network.has(kind)) {
            return;
        }

        let identity = Identity { node: index, boot: self.nodes[index].boots, id: self.new_id() };
        let node = &mut self.nodes[index];
        node.process =
            Some((identity, process::start(node.host.clock.now(self.now), identity, &self.settings, &node.host)));
        node.wake_at = Some(self.now);
        if self.topology.has_bgp {
            node.host.session.close(Some(self.now + LAN_LATENCY));
        }
        self.restart_watches(index);
    }

    fn stop(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.process = None;
        node.inbox.clear();
        node.watches.clear();
        node.service_version = None;
        node.seen = None;
        node.host.session.close(None);
        node.host.session.sent.clear();
        self.checker.note_delivery(self.now.since_boot(), index, None);
        self.must_observe = true;
    }

    fn notify_of_kernel_change(&mut self, node: usize) {
        self.must_observe = true;
        self.nodes[node].push(self.now, Input::KernelChanged);
    }

    fn run_kernel(&mut self, node: usize) {
        let host = &mut self.nodes[node].host;
        let mut is_changed = host.expire(host.clock.now(self.now));
        if self.topology.has_bgp {
            let is_router_restarting = self.network.graceful_restart(node).is_some();
            let path = SessionPath {
                is_router_restarting,
                is_connected: self.network.connects(node, GATEWAY),
                router_accepts: self.network.router_accepts(self.now, node),
                speaker: self.speaker(node),
                router_timeout: self.topology.router_timeout,
            };
            let Host { session, forwarding, .. } = &mut self.nodes[node].host;
            is_changed |= session.update(self.now, path, &mut self.random);
            // A restarting router keeps forwarding by its old routes, and so do its peers.
            if !is_router_restarting {
                self.must_observe |=
                    forwarding.update(self.now, &session.received, self.topology.router_delay, &mut self.random);
            }
        }
        if is_changed {
            self.notify_of_kernel_change(node);
        }
    }

    fn run_process(&mut self, index: usize) {
        let is_paused = self.is_paused(index);
        let node = &mut self.nodes[index];
        let Some((identity, process)) = &mut node.process else { return };
        if is_paused {
            return;
        }

        let identity = *identity;
        let mut context = Context {
            now: node.host.clock.now(self.now),
            time: self.now,
            node: index,
            host: &mut node.host,
            network: &self.network,
            random: &mut self.random,
            trace: &mut self.trace,
            outputs: Vec::new(),
        };
        process.step(&mut context, std::mem::take(&mut node.inbox));

        for output in context.outputs {
            self.carry_out(identity, output);
        }
    }

    fn carry_out(&mut self, sender: Identity, output: Output) {
        match output {
            Output::Frame { .. } if self.network.has(FaultKind::HeartbeatsBlocked) => {}
            Output::Frame { to, input } => self.send_frame(sender.node, to, input),
            Output::GratuitousArp(vip) => self.broadcast(sender.node, vip),
            Output::Request(caller, request) => self.send_request(sender, caller, request),
            Output::Query { stream, server, query } => self.send_query(sender, stream, server, query),
            Output::RestartWatch(selector) => self.restart_watch(sender.node, selector),
            Output::Reconciled => self.must_observe = true,
            Output::Member(to, message) => self.send_to_member(sender.node, to, message),
            Output::Exit => {
                self.stop(sender.node);
                self.schedule(self.now + RESTART_TIME, Event::Start(sender.node));
            }
        }
    }

    fn send_frame(&mut self, from: usize, to: usize, input: Input) {
        if let Some(process) = self.process_id(to)
            && self.network.passes(from, to)
        {
            self.schedule(self.now + LAN_LATENCY, Event::Deliver { node: to, process, input });
        }
    }

    fn broadcast(&mut self, from: usize, vip: Vip) {
        let address = Settings::index_of(vip);
        if self.network.passes(from, GATEWAY) && !self.network.is_address_cut(address, from, GATEWAY) {
            self.arp_cache[address] = Some(from);
        }
        for to in (0..self.nodes.len()).filter(|to| *to != from) {
            if !self.network.is_address_cut(address, from, to) {
                self.send_frame(from, to, Input::GratuitousArp(vip));
            }
        }
    }
}

/// The earlier of two deadlines.
pub(super) fn earliest(first: Option<Instant>, second: Option<Instant>) -> Option<Instant> {
    first.into_iter().chain(second).min()
}
