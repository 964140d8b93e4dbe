//! One vipcast process: the shipped state machines, connected as the daemon's tasks connect them.
//!
//! ```text
//! heartbeats ─ Evidence ─► health ─ Condition ─► elections, placement ─ Facts ─► announcer
//!      ▲                                              │       ▲                      │
//!      └──────────────────── Interest ────────────────┘       └──────── State ───────┘
//! ```
//!
//! Each submodule names the driver that it mirrors. A change to the inputs that a driver passes on must be repeated
//! here.

mod announcer;
mod arp;
mod candidacy;
mod client;
mod election;
mod errors;
mod health;
mod heartbeats;
mod kube_vip;
mod member;
mod placement;
mod services;
mod settings;
mod shutdown;
mod survey;
mod sync;

use std::fmt;
use std::rc::Rc;

use super::api::{Answer, Purpose, Query, Request, Response, Selector, WatchEvent};
use super::fault::FaultKind;
use super::host::Host;
use super::network::Network;
use super::random::Random;
use super::scenario::{ApiModel, CONTROL_PLANE, LeaseStore};
use super::trace::{Level, Trace};
use super::world::earliest;
use announcer::Announcer;
pub(super) use candidacy::CandidateLease;
use client::Client;
use election::Election;
use health::HealthMonitor;
use heartbeats::{Heartbeats, Packet};
use kube_vip::KubeVip;
use member::Member;
pub(super) use member::Message;
pub(super) use placement::MemberLease;
use placement::Placement;
pub(super) use services::ServiceEvent;
use services::ServiceView;
pub(super) use settings::Settings;
use shutdown::Shutdown;
use sync::SyncTracker;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Facts, Vip};
use vipcast_ownership::stale_routes::retention;
use vipcast_ownership_core::election::elector::Moment;

/// Identifies one run of the vipcast process on a node.
#[derive(Clone, Copy, Debug)]
pub(super) struct Identity {
    pub(super) node: usize,
    /// How often the node has rebooted.
    pub(super) boot: u64,
    /// Unique among all processes of a run.
    pub(super) id: u64,
}

impl Identity {
    /// The instance ID, `node/nonce.host.workload`.
    fn instance(self, purpose: Purpose) -> String {
        let Self { node, boot, id } = self;
        match purpose {
            Purpose::ControlPlane => format!("n{node}/{id}.{node}b{boot}.cp"),
            Purpose::Services => format!("n{node}/p{id}.{node}b{boot}.svc"),
        }
    }
}

/// The part of a process that waits for a response. Each has one request in flight at most.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Caller {
    Elector(Purpose),
    Candidacy(Purpose),
    Member,
    Coordinator,
}

/// Identifies a request to one API server within its process.
#[derive(Clone, Copy)]
pub(super) enum Stream {
    Call(Caller, u64),
    Probe(u64),
    /// The health check that has started at this time.
    Check(Instant),
    /// A request to another server on behalf of that check.
    Comparison(Instant),
}

/// What the world delivers to a process.
#[derive(Clone)]
pub(super) enum Input {
    Packet(Packet),
    GratuitousArp(Vip),
    Response(Caller, Response),
    Answer(Stream, Answer),
    Watch(Selector, WatchEvent),
    Services(ServiceEvent),
    /// The carrier, the BGP session, the drain marker or the set of bound addresses has changed.
    KernelChanged,
    /// A message from the member on this node.
    Member(usize, Message),
    Terminate,
}

/// What a process asks the world to do.
pub(super) enum Output {
    /// A heartbeat packet.
    Frame {
        to: usize,
        input: Input,
    },
    GratuitousArp(Vip),
    Request(Caller, Request),
    Query {
        stream: Stream,
        server: usize,
        query: Query,
    },
    RestartWatch(Selector),
    /// The announcer may have changed addresses or routes.
    Reconciled,
    /// A message to the member on this node.
    Member(usize, Message),
    Exit,
}

/// What a process can reach during one step.
pub(super) struct Context<'a> {
    /// The node's clock.
    pub(super) now: Instant,
    /// The true time.
    pub(super) time: Instant,
    pub(super) node: usize,
    pub(super) host: &'a mut Host,
    /// Only for the results of neighbor probes and health checks.
    pub(super) network: &'a Network,
    pub(super) random: &'a mut Random,
    pub(super) trace: &'a mut Trace,
    pub(super) outputs: Vec<Output>,
}

impl Context<'_> {
    fn moment(&self) -> Moment {
        Moment { now: self.now, wall: self.host.clock.wall(self.time) }
    }

    fn log(&mut self, level: Level, message: fmt::Arguments<'_>) {
        self.trace.write(level, self.time, format_args!("n{} {message}", self.node));
    }

    fn query(&mut self, stream: Stream, server: usize, query: Query) {
        self.outputs.push(Output::Query { stream, server, query });
    }

    fn is_due(&self, deadline: Option<Instant>) -> bool {
        deadline.is_some_and(|deadline| self.now >= deadline)
    }
}

/// What runs on a node. All times are on the node's clock.
pub(super) trait Program: CloneProgram {
    fn step(&mut self, context: &mut Context<'_>, inputs: Vec<Input>);
    fn deadline(&self) -> Option<Instant>;
    /// The term, if the program announces the address under a lease and would not yield it.
    fn leased_term(&self, now: Instant, vip: Vip) -> Option<u64>;
}

/// Lets a world with running programs be copied.
pub(super) trait CloneProgram {
    fn clone_program(&self) -> Box<dyn Program>;
}

impl<P: Program + Clone + 'static> CloneProgram for P {
    fn clone_program(&self) -> Box<dyn Program> {
        Box::new(self.clone())
    }
}

impl Clone for Box<dyn Program> {
    fn clone(&self) -> Self {
        (**self).clone_program()
    }
}

pub(super) fn start(now: Instant, identity: Identity, settings: &Rc<Settings>, host: &Host) -> Box<dyn Program> {
    if settings.topology.runs_kube_vip(identity.node) {
        return Box::new(KubeVip::new(now, settings));
    }
    let process = Process::new(now, identity, settings, host);
    match settings.topology.store {
        LeaseStore::Api | LeaseStore::ApiWithKubeVip => Box::new(process),
        LeaseStore::Members => Box::new(Member::new(now, identity, process, host)),
    }
}

/// The parts of one process. Each keeps the deadline at which it has to run next.
#[derive(Clone)]
struct Process {
    settings: Rc<Settings>,
    /// `None` with [`ApiModel::Shared`].
    client: Option<Client>,
    heartbeats: Heartbeats,
    health: HealthMonitor,
    sync: SyncTracker,
    /// The election for the control plane, and that for Services if there are any.
    elections: Vec<Election>,
    services: Option<ServiceView>,
    placement: Option<Placement>,
    /// The claims and grants, from which the announcer derives the addresses to serve.
    facts: Facts,
    announcer: Announcer,
    shutdown: Option<Shutdown>,
    /// The inputs that wait while the runtime hangs. `None` while it runs.
    backlog: Option<Vec<Input>>,
}

impl Program for Process {
    fn deadline(&self) -> Option<Instant> {
        if self.backlog.is_some() {
            return self.heartbeats.deadline;
        }
        let mut deadline = earliest(self.heartbeats.deadline, self.health.deadline);
        deadline = earliest(deadline, self.client.as_ref().and_then(|client| client.deadline));
        deadline = earliest(deadline, self.sync.deadline);
        deadline = self.elections.iter().map(Election::deadline).fold(deadline, earliest);
        deadline = earliest(deadline, self.placement.as_ref().and_then(|placement| placement.deadline));
        deadline = earliest(deadline, self.shutdown.and_then(Shutdown::deadline));
        earliest(deadline, self.announcer.deadline)
    }

    fn leased_term(&self, now: Instant, vip: Vip) -> Option<u64> {
        let term = self.announcer.leased_term(vip)?;
        // A route in holdover keeps its term's preference while routers may have a predecessor's.
        let is_held_over = vip != Settings::vip(CONTROL_PLANE) && self.placement.as_ref()?.is_holding_over(now);
        if is_held_over { None } else { Some(term) }
    }

    /// Runs every part that has an input or is due. A part that changes another one's input makes it due.
    fn step(&mut self, context: &mut Context<'_>, inputs: Vec<Input>) {
        // The detector's thread runs first, so that no other part acts on an outdated promise.
        for input in &inputs {
            if let Input::Packet(packet) = input {
                self.heartbeats.receive(context, packet);
            }
        }
        self.run_heartbeats(context);
        if context.network.has(FaultKind::Hang(context.node)) {
            self.backlog.get_or_insert_default().extend(inputs);
            return;
        }

        let backlog = self.backlog.take().unwrap_or_default();
        for input in backlog.into_iter().chain(inputs) {
            self.dispatch(context, input);
        }
        self.run_client(context);
        self.run_health(context);
        self.run_sync(context);
        self.run_elections(context);
        self.run_placement(context);
        self.run_announcer(context);
        self.run_shutdown(context);
        if let Some(client) = &mut self.client {
            client.take_requests(context);
        }
    }
}

impl Process {
    fn new(now: Instant, identity: Identity, settings: &Rc<Settings>, host: &Host) -> Self {
        let has_services = settings.topology.has_services;
        let purposes = [Purpose::ControlPlane].into_iter().chain(has_services.then_some(Purpose::Services));
        Self {
            settings: settings.clone(),
            client: (settings.topology.api_model == ApiModel::PerServer).then(|| Client::new(identity.node, settings)),
            heartbeats: Heartbeats::new(now, identity, settings),
            health: HealthMonitor::new(now, settings),
            sync: SyncTracker::new(now, settings),
            elections: purposes.map(|purpose| Election::new(now, identity, purpose, settings)).collect(),
            services: has_services.then(|| ServiceView::new(identity.node, settings)),
            placement: has_services.then(|| Placement::new(now, identity, settings)),
            facts: Facts {
                control_plane: vec![settings.control_plane_claim()].into(),
                is_incomplete: has_services,
                ..Facts::default()
            },
            announcer: Announcer::new(now, settings, host),
            shutdown: None,
            backlog: None,
        }
    }

    fn election(&mut self, purpose: Purpose) -> &mut Election {
        &mut self.elections[purpose as usize]
    }

    /// Makes the elections and placement read the node's state again.
    fn invalidate(&mut self, now: Instant) {
        self.invalidate_elections(now);
        self.wake_placement(now);
    }

    fn invalidate_elections(&mut self, now: Instant) {
        for election in &mut self.elections {
            election.invalidate(now);
        }
    }

    const fn wake_placement(&mut self, now: Instant) {
        if let Some(placement) = &mut self.placement {
            placement.wake(now);
        }
    }

    fn dispatch(&mut self, context: &mut Context<'_>, input: Input) {
        let now = context.now;
        match input {
            // `step` has handled these first.
            Input::Packet(_) => {}
            Input::Member(..) => unreachable!("the member handles its messages"),
            Input::Terminate => self.terminate(context),
            Input::GratuitousArp(vip) => self.announcer.handle_gratuitous_arp(now, vip),
            Input::KernelChanged => {
                self.health.deadline = Some(now);
                self.announcer.deadline = Some(now);
                self.wake_placement(now);
            }
            Input::Answer(Stream::Call(caller, id), answer) => {
                self.client.as_mut().unwrap().handle_answer(now, caller, id, answer)
            }
            Input::Answer(Stream::Probe(id), answer) => {
                self.client.as_mut().unwrap().handle_probe_answer(now, id, &answer)
            }
            Input::Answer(Stream::Check(started_at), answer) => self.health.handle_answer(now, started_at, &answer),
            Input::Answer(Stream::Comparison(started_at), answer) => {
                self.health.handle_other_answer(now, started_at, &answer)
            }
            Input::Response(Caller::Elector(purpose), response) => {
                self.election(purpose).handle_response(now, response);
            }
            Input::Response(Caller::Candidacy(purpose), response) => {
                self.election(purpose).candidacy.handle_response(context, response);
            }
            Input::Response(Caller::Member, response) => {
                self.placement.as_mut().unwrap().handle_member_response(context, response);
            }
            Input::Response(Caller::Coordinator, response) => {
                self.placement.as_mut().unwrap().handle_command_response(context, response)
            }
            Input::Watch(Selector::Election(purpose), event) => self.election(purpose).handle_watch_event(now, event),
            Input::Watch(Selector::Candidates(purpose), event) => {
                self.election(purpose).candidacy.handle_watch_event(now, &event);
            }
            Input::Services(event) => {
                self.services.as_mut().unwrap().handle_event(event);
                self.placement.as_mut().unwrap().deadline = Some(now);
            }
            Input::Watch(Selector::Placement, event) => {
                // The list of Services arrives together with the first list of Leases.
                if matches!(event, WatchEvent::List { .. }) {
                    self.health.note_services_listed(now);
                }
                self.placement.as_mut().unwrap().handle_watch_event(context, &event);
            }
        }
    }

    fn run_heartbeats(&mut self, context: &mut Context<'_>) {
        if !context.is_due(self.heartbeats.deadline) {
            return;
        }
        let has_new_evidence = self.heartbeats.poll(context);
        if has_new_evidence {
            self.health.deadline = Some(context.now);
            self.invalidate_elections(context.now);
            if let Some(placement) = &mut self.placement {
                placement.deadline = Some(context.now);
            }
        }
    }

    fn run_client(&mut self, context: &mut Context<'_>) {
        let Some(client) = &mut self.client else { return };
        if !context.is_due(client.deadline) {
            return;
        }
        for (caller, response) in client.poll(context) {
            self.dispatch(context, Input::Response(caller, response));
        }
    }

    fn run_health(&mut self, context: &mut Context<'_>) {
        if !context.is_due(self.health.deadline) {
            return;
        }
        let has_new_condition = self.health.poll(context, &self.heartbeats.evidence);
        if has_new_condition {
            self.invalidate(context.now);
        }
    }

    fn run_sync(&mut self, context: &Context<'_>) {
        let is_closing = self.shutdown.is_some_and(Shutdown::has_closed_sessions);
        let is_changed = self.sync.poll(context.now, &context.host.session, &self.heartbeats.evidence, is_closing);
        if is_changed {
            self.invalidate(context.now);
        }

        let policy = self.sync.retention(context.now, &self.health);
        if retention::is_enabled(&self.settings.config) && policy != self.facts.retention {
            self.facts.retention = policy;
            self.announcer.deadline = Some(context.now);
        }
    }

    fn run_elections(&mut self, context: &mut Context<'_>) {
        let is_synced = self.sync.is_synced;
        for election in &mut self.elections {
            if !context.is_due(election.deadline()) {
                continue;
            }
            let lease = election.services_lease;
            election.is_synced = is_synced;
            let grant = election.poll(context, &self.health, &mut self.heartbeats, &self.facts, &self.announcer.state);
            let previous = self.facts.grants.insert(election.nodes.clone(), grant);
            if previous != Some(grant) {
                self.announcer.invalidate_for(context.now, &self.facts, &election.nodes);
            }
            let affects_standby = self.settings.topology.has_standby && previous != Some(grant);
            if let Some(placement) = &mut self.placement
                && (election.services_lease != lease || affects_standby)
            {
                placement.wake(context.now);
            }
        }
    }

    fn run_placement(&mut self, context: &mut Context<'_>) {
        let is_synced = self.sync.is_synced;
        let Some(placement) = &mut self.placement else { return };
        if !context.is_due(placement.deadline) {
            return;
        }
        let inputs = placement::NodeInputs {
            condition: self.health.condition(Purpose::Services),
            lease: self.elections[Purpose::Services as usize].services_lease,
            is_synced,
            stage: shutdown::placement_stage(self.shutdown, placement.placer.stays_bound()),
            served: &self.announcer.state,
            services: &self.services.as_ref().unwrap().reconciled,
        };
        placement.poll(context, &inputs, &mut self.heartbeats);
        let has_new_facts = placement.publish(context.now, &mut self.facts);
        if has_new_facts {
            self.announcer.deadline = Some(context.now);
        }
    }

    fn run_announcer(&mut self, context: &mut Context<'_>) {
        if !context.is_due(self.announcer.deadline) {
            return;
        }
        let has_new_state = self.announcer.poll(context, &self.facts);
        self.health.update_coverage(context.now, &self.facts, &self.announcer.state);
        if has_new_state {
            self.election(Purpose::ControlPlane).invalidate(context.now);
            self.wake_placement(context.now);
        }
    }
}
