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
mod election;
mod health;
mod heartbeats;
mod placement;
mod settings;

use std::fmt;
use std::rc::Rc;

use rand::rngs::StdRng;

use super::api::{Purpose, Request, Response, Selector, WatchEvent};
use super::host::Host;
use super::network::Network;
use super::scenario::CONTROL_PLANE;
use super::trace::{Level, Trace};
use super::world::earliest;
use crate::base::time::Instant;
use crate::base::vip::{Facts, Vip};
use crate::ownership::election::elector::Moment;
use crate::ownership::election::record::MicroTime;
use announcer::Announcer;
pub(super) use candidacy::CandidateLease;
use election::Election;
use health::HealthMonitor;
use heartbeats::{Heartbeats, Packet};
pub(super) use placement::MemberLease;
use placement::Placement;
pub(super) use settings::Settings;

/// The wall clock at the simulation's time zero, in Unix microseconds.
const EPOCH: i64 = 1_790_000_000_000_000;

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
#[derive(Clone, Copy, Debug)]
pub(super) enum Caller {
    Elector(Purpose),
    Candidacy(Purpose),
    Member,
    Coordinator,
}

/// What the world delivers to a process.
pub(super) enum Input {
    Packet(Packet),
    GratuitousArp(Vip),
    Response(Caller, Response),
    Watch(Selector, WatchEvent),
    /// The carrier, the BGP session or the set of bound addresses has changed.
    KernelChanged,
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
    RestartWatch(Selector),
    /// The announcer may have changed addresses or routes.
    Reconciled,
}

/// What a process can reach during one step.
pub(super) struct Context<'a> {
    pub(super) now: Instant,
    pub(super) node: usize,
    pub(super) host: &'a mut Host,
    /// Only for the results of neighbor probes and health checks.
    pub(super) network: &'a Network,
    pub(super) random: &'a mut StdRng,
    pub(super) trace: &'a mut Trace,
    pub(super) outputs: Vec<Output>,
}

impl Context<'_> {
    fn moment(&self) -> Moment {
        let micros = i64::try_from(self.now.since_boot().as_micros()).unwrap();
        Moment { now: self.now, wall: MicroTime(EPOCH + micros) }
    }

    fn log(&mut self, level: Level, message: fmt::Arguments<'_>) {
        self.trace.write(level, self.now, format_args!("n{} {message}", self.node));
    }

    fn is_due(&self, deadline: Option<Instant>) -> bool {
        deadline.is_some_and(|deadline| self.now >= deadline)
    }
}

/// The parts of one process. Each keeps the deadline at which it has to run next.
pub(super) struct Process {
    pub(super) identity: Identity,
    heartbeats: Heartbeats,
    health: HealthMonitor,
    control_plane: Election,
    services: Election,
    placement: Placement,
    /// The claims and grants, from which the announcer derives the addresses to serve.
    facts: Facts,
    announcer: Announcer,
}

impl Process {
    pub(super) fn new(now: Instant, identity: Identity, settings: &Rc<Settings>, host: &Host) -> Self {
        Self {
            identity,
            heartbeats: Heartbeats::new(now, identity, settings),
            health: HealthMonitor::new(now, settings),
            control_plane: Election::new(now, identity, Purpose::ControlPlane, settings),
            services: Election::new(now, identity, Purpose::Services, settings),
            placement: Placement::new(now, identity, settings),
            facts: Facts {
                control_plane: vec![settings.control_plane_claim()].into(),
                is_incomplete: true,
                ..Facts::default()
            },
            announcer: Announcer::new(now, settings, host),
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        let mut deadline = earliest(self.heartbeats.deadline, self.health.deadline);
        deadline = earliest(deadline, self.control_plane.deadline());
        deadline = earliest(deadline, self.services.deadline());
        deadline = earliest(deadline, self.placement.deadline);
        earliest(deadline, self.announcer.deadline)
    }

    /// Whether the process announces the address under a lease, and would not yield it.
    pub(super) fn relies_on_lease(&self, now: Instant, vip: Vip) -> bool {
        // A route in holdover keeps its term's preference while routers may have a predecessor's.
        let is_held_over = vip != Settings::vip(CONTROL_PLANE) && self.placement.is_holding_over(now);
        self.announcer.relies_on_lease(vip) && !is_held_over
    }

    /// Runs every part that has an input or is due. A part that changes another one's input makes it due.
    pub(super) fn step(&mut self, context: &mut Context<'_>, inputs: Vec<Input>) {
        // The detector's thread runs first, so that no other part acts on an outdated promise.
        for input in &inputs {
            if let Input::Packet(packet) = input {
                self.heartbeats.receive(context, packet);
            }
        }
        self.run_heartbeats(context);

        for input in inputs {
            self.dispatch(context, input);
        }
        self.run_health(context);
        self.run_elections(context);
        self.run_placement(context);
        self.run_announcer(context);
    }

    const fn election(&mut self, purpose: Purpose) -> &mut Election {
        match purpose {
            Purpose::ControlPlane => &mut self.control_plane,
            Purpose::Services => &mut self.services,
        }
    }

    fn dispatch(&mut self, context: &mut Context<'_>, input: Input) {
        let now = context.now;
        match input {
            // `step` has handled these first.
            Input::Packet(_) => {}
            Input::GratuitousArp(vip) => self.announcer.handle_gratuitous_arp(now, vip),
            Input::KernelChanged => {
                self.health.deadline = Some(now);
                self.announcer.deadline = Some(now);
                self.placement.invalidate(now);
            }
            Input::Response(Caller::Elector(purpose), response) => {
                self.election(purpose).handle_response(now, response);
            }
            Input::Response(Caller::Candidacy(purpose), response) => {
                self.election(purpose).candidacy.handle_response(context, response);
            }
            Input::Response(Caller::Member, response) => {
                self.placement.handle_member_response(context, &self.heartbeats.evidence, response);
            }
            Input::Response(Caller::Coordinator, response) => self.placement.handle_command_response(context, response),
            Input::Watch(Selector::Election(purpose), event) => self.election(purpose).handle_watch_event(now, event),
            Input::Watch(Selector::Candidates(purpose), event) => {
                self.election(purpose).candidacy.handle_watch_event(now, &event);
            }
            Input::Watch(Selector::Placement, event) => {
                // The list of Services arrives together with the first list of Leases.
                if matches!(event, WatchEvent::List { .. }) {
                    self.health.note_services_listed(now);
                }
                self.placement.handle_watch_event(context, &event);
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
            self.control_plane.invalidate(context.now);
            self.services.invalidate(context.now);
            self.placement.deadline = Some(context.now);
        }
    }

    fn run_health(&mut self, context: &mut Context<'_>) {
        if !context.is_due(self.health.deadline) {
            return;
        }
        let has_new_condition = self.health.poll(context, &self.heartbeats.evidence);
        if has_new_condition {
            self.control_plane.invalidate(context.now);
            self.services.invalidate(context.now);
            self.placement.invalidate(context.now);
        }
    }

    fn run_elections(&mut self, context: &mut Context<'_>) {
        let role = self.services.role;
        for election in [&mut self.control_plane, &mut self.services] {
            if !context.is_due(election.deadline()) {
                continue;
            }
            let grant = election.poll(context, &self.health, &mut self.heartbeats, &self.facts, &self.announcer.state);
            let previous = self.facts.grants.insert(election.nodes.clone(), grant);
            if previous != Some(grant) {
                self.announcer.invalidate_for(context.now, &self.facts, &election.nodes);
            }
        }
        if self.services.role != role {
            self.placement.invalidate(context.now);
        }
    }

    fn run_placement(&mut self, context: &mut Context<'_>) {
        if !context.is_due(self.placement.deadline) {
            return;
        }
        let inputs = placement::NodeInputs {
            condition: self.health.condition(Purpose::Services),
            role: self.services.role,
            served: &self.announcer.state,
        };
        self.placement.poll(context, &inputs, &mut self.heartbeats);
        let has_new_facts = self.placement.publish(context.now, &mut self.facts);
        if has_new_facts {
            self.announcer.deadline = Some(context.now);
        }
    }

    fn run_announcer(&mut self, context: &mut Context<'_>) {
        if !context.is_due(self.announcer.deadline) {
            return;
        }
        let has_new_state = self.announcer.poll(context, &self.facts);
        if has_new_state {
            self.control_plane.invalidate(context.now);
            self.placement.invalidate(context.now);
        }
    }
}
