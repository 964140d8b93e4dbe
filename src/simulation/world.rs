//! The event loop: runs the processes and their kernels on a virtual clock, and carries their frames.

mod faults;
mod observer;
mod requests;

use std::collections::{BTreeMap, BTreeSet};
use std::rc::Rc;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::api::{Response, Selector, Store};
use super::checker::Checker;
use super::fault::{Fault, FaultKind};
use super::host::{Host, SessionPath};
use super::network::{GATEWAY, Network};
use super::process::{Context, Identity, Input, Output, Process, Settings};
use super::scenario::{ADDRESSES, Protocol, Topology};
use super::trace::{Level, Trace};
use crate::base::time::Instant;
use crate::base::vip::Vip;
use requests::{Call, Watch};

/// The time at which a run begins.
const START: Instant = Instant::from_boot(Duration::from_secs(100));
/// The delays in milliseconds after which the processes first start.
const START_DELAYS: std::ops::Range<u64> = 0..500;
/// The time that a frame takes on the LAN.
const LAN_LATENCY: Duration = Duration::from_micros(200);
/// A process that is due this often without the clock advancing would spin in production.
const MAX_STEPS_PER_INSTANT: usize = 1000;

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
    /// A watch delivers the changes up to this revision. `None` stands for the latest.
    Watch {
        node: usize,
        selector: Selector,
        revision: Option<usize>,
    },
}

/// A simulated machine, with its kernel and the vipcast process if that runs.
struct Node {
    host: Host,
    process: Option<Process>,
    /// The inputs that the process has not handled yet.
    inbox: Vec<Input>,
    watches: BTreeMap<Selector, Watch>,
    /// How often the node has rebooted.
    boots: u64,
}

/// The whole simulated cluster: its nodes, network and API server, and the checker that observes them.
pub(super) struct World {
    pub(super) now: Instant,
    topology: Topology,
    settings: Rc<Settings>,
    random: StdRng,
    /// The scheduled events, ordered by time, and then by the order in which they were scheduled.
    events: BTreeMap<(Instant, u64), Event>,
    /// The last ID given to an event, a call or a process.
    last_id: u64,
    nodes: Vec<Node>,
    network: Network,
    store: Store,
    /// The IDs of the calls whose caller is still waiting.
    open_calls: BTreeSet<u64>,
    /// For each address, the node that last announced it to the gateway.
    arp_cache: [Option<usize>; ADDRESSES],
    /// Whether something has happened that the clients may notice.
    must_observe: bool,
    pub(super) checker: Checker,
    pub(super) trace: Trace,
}

impl World {
    /// A cluster whose processes start within half a second.
    pub(super) fn new(seed: u64, topology: Topology, level: Level) -> Self {
        let new_node = |_| Node {
            host: Host::new(topology.expiry_delay),
            process: None,
            inbox: Vec::new(),
            watches: BTreeMap::new(),
            boots: 0,
        };
        let mut world = Self {
            now: START,
            topology,
            settings: Settings::of(&topology),
            // The scenario draws from `seed`, and this sequence must differ.
            random: StdRng::seed_from_u64(!seed),
            events: BTreeMap::new(),
            last_id: 0,
            nodes: (0..topology.nodes).map(new_node).collect(),
            network: Network::new(topology),
            store: Store::default(),
            open_calls: BTreeSet::new(),
            arp_cache: [None; ADDRESSES],
            must_observe: true,
            checker: Checker::new(topology),
            trace: Trace::new(level),
        };
        for node in 0..topology.nodes {
            let delay = Duration::from_millis(world.random.random_range(START_DELAYS));
            world.schedule(world.now + delay, Event::Start(node));
        }
        world
    }

    pub(super) fn add_fault(&mut self, fault: Fault) {
        self.schedule(Instant::from_boot(fault.start), Event::Inject(fault));
        self.schedule(Instant::from_boot(fault.end()), Event::Heal(fault));
    }

    pub(super) fn run_for(&mut self, duration: Duration) {
        let end = self.now + duration;
        let mut steps = 0;
        while let Some(next) = self.next_instant().filter(|next| *next <= end) {
            steps = if next > self.now { 0 } else { steps + 1 };
            assert!(steps < MAX_STEPS_PER_INSTANT, "the clock is stuck at {:?}\n{}", self.now, self.trace.text);
            self.now = self.now.max(next);
            self.step();
        }
        self.now = end;
        self.observe();
    }

    /// When the next event, kernel timer or process is due.
    fn next_instant(&self) -> Option<Instant> {
        let mut next = self.events.first_key_value().map(|((at, _), _)| *at);
        for (index, node) in self.nodes.iter().enumerate() {
            next = earliest(next, node.host.deadline(self.now));
            if let Some(process) = &node.process
                && !self.is_paused(index)
            {
                next = earliest(next, if node.inbox.is_empty() { process.deadline() } else { Some(self.now) });
            }
        }
        next
    }

    fn step(&mut self) {
        while let Some(event) = self.pop_due_event() {
            self.handle(event);
        }
        for node in 0..self.nodes.len() {
            self.run_process(node);
            self.run_kernel(node);
        }
        if self.must_observe {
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
            Event::Watch { node, selector, revision } => self.advance_watch(node, selector, revision),
        }
    }

    fn process_id(&self, node: usize) -> Option<u64> {
        self.nodes[node].process.as_ref().map(|process| process.identity.id)
    }

    fn deliver(&mut self, node: usize, process: u64, input: Input) {
        if self.process_id(node) == Some(process) {
            self.nodes[node].inbox.push(input);
        }
    }

    fn is_paused(&self, node: usize) -> bool {
        self.network.has(FaultKind::Pause(node))
    }

    fn is_running(&self, node: usize) -> bool {
        self.nodes[node].process.is_some() && !self.is_paused(node)
    }

    fn start(&mut self, index: usize) {
        let identity = Identity { node: index, boot: self.nodes[index].boots, id: self.new_id() };
        let node = &mut self.nodes[index];
        node.process = Some(Process::new(self.now, identity, &self.settings, &node.host));
        if self.topology.protocol == Protocol::Bgp {
            node.host.session.close(Some(self.now + LAN_LATENCY));
        }
        for selector in Selector::ALL {
            self.restart_watch(index, selector);
        }
    }

    fn stop(&mut self, index: usize) {
        let node = &mut self.nodes[index];
        node.process = None;
        node.inbox.clear();
        node.watches.clear();
        node.host.session.close(None);
        node.host.session.sent.clear();
    }

    fn notify_of_kernel_change(&mut self, node: usize) {
        self.must_observe = true;
        if self.nodes[node].process.is_some() {
            self.nodes[node].inbox.push(Input::KernelChanged);
        }
    }

    fn run_kernel(&mut self, node: usize) {
        let mut is_changed = self.nodes[node].host.expire(self.now);
        if self.topology.protocol == Protocol::Bgp {
            let path = SessionPath {
                is_connected: self.network.connects(node, GATEWAY),
                router_accepts: self.network.router_accepts(self.now, node),
                is_process_running: self.is_running(node),
            };
            is_changed |= self.nodes[node].host.session.update(self.now, path, &mut self.random);
        }
        if is_changed {
            self.notify_of_kernel_change(node);
        }
    }

    fn run_process(&mut self, index: usize) {
        let is_paused = self.is_paused(index);
        let node = &mut self.nodes[index];
        let Some(process) = &mut node.process else { return };
        let is_due = !node.inbox.is_empty() || process.deadline().is_some_and(|at| self.now >= at);
        if is_paused || !is_due {
            return;
        }

        let identity = process.identity;
        let mut context = Context {
            now: self.now,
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
            Output::RestartWatch(selector) => self.restart_watch(sender.node, selector),
            Output::Reconciled => self.must_observe = true,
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
        if self.network.passes(from, GATEWAY) {
            self.arp_cache[Settings::index_of(vip)] = Some(from);
        }
        for to in (0..self.nodes.len()).filter(|to| *to != from) {
            self.send_frame(from, to, Input::GratuitousArp(vip));
        }
    }
}

/// The earlier of two deadlines.
pub(super) fn earliest(first: Option<Instant>, second: Option<Instant>) -> Option<Instant> {
    first.into_iter().chain(second).min()
}
