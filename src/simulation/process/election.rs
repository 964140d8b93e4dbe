//! Runs the shipped participant in the election for one lease, as `election::LeaseElection` does.
//!
//! All nodes have the default priority and peer with one router, so priorities and the AS-path fence have no effect.

use std::rc::Rc;
use std::time::Duration;

use super::candidacy::Candidacy;
use super::health::HealthMonitor;
use super::heartbeats::{Client, Heartbeats};
use super::settings::{Settings, node_name};
use super::{Caller, Context, Identity, Output};
use crate::base::observed::AnnouncerState;
use crate::base::time::Instant;
use crate::base::vip::{Condition, Facts, Grant, Nodes, ObjectName};
use crate::ownership::election::elector::{Action, Attempt, Elector, Input, ReadFailed, WriteError};
use crate::ownership::election::fence::Fence;
use crate::ownership::election::participant::{Observation, Participant, Policy};
use crate::ownership::election::presence::PresenceTracker;
use crate::ownership::election::record::Record;
use crate::ownership::election::{AnnounceRule, Leadership};
use crate::ownership::legacy::{Census, Holder};
use crate::ownership::stale_routes::stale_bound;
use crate::simulation::api::{ApiError, Content, Lease, LeaseName, Purpose, Request, Response, WatchEvent};
use crate::simulation::trace::Level;
use crate::simulation::world::earliest;

/// What placement reads from the election for the Services lease.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(super) struct Role {
    pub(super) holder: Holder,
    /// The term, if this node holds the lease and is not handing it over.
    pub(super) term: Option<u64>,
    pub(super) census: Census,
}

enum InFlight {
    Read(Attempt),
    Write(Attempt),
}

/// This node's part in the election for the control-plane lease or the Services lease.
pub(super) struct Election {
    purpose: Purpose,
    /// The key of this election's grant.
    pub(super) nodes: Nodes,
    lease: ObjectName,
    participant: Participant,
    pub(super) candidacy: Candidacy,
    /// Tracks whether the lease's addresses are announced on this node.
    presence: PresenceTracker,
    /// How long routers keep the routes of a failed node.
    stale_route_time: Duration,
    in_flight: Option<InFlight>,
    /// The responses and watch events that the next poll passes to the elector.
    inputs: Vec<Input>,
    /// Whether the health, the evidence, the candidates or the announcer's state have changed.
    is_outdated: bool,
    /// What the election allowed this node to announce at the last poll.
    grant: Grant,
    pub(super) role: Role,
    deadline: Option<Instant>,
}

impl Election {
    pub(super) fn new(now: Instant, identity: Identity, purpose: Purpose, settings: &Settings) -> Self {
        let lease = settings.lease(purpose);
        let bgp = &settings.config.bgp;
        let node = node_name(identity.node);

        let mut elector = Elector::new(lease.clone(), &node, identity.instance(purpose));
        elector.set_fence(Fence::new(bgp.local_as, bgp.as_path_fence));
        let rule = AnnounceRule::new(node, None, lease.renew_deadline).without_bootstrap();
        let mut participant = Participant::new(elector, rule.clone());
        let is_control_plane = purpose == Purpose::ControlPlane;
        participant.set_policy(Policy {
            rule,
            announce_mode: settings.announce_mode,
            // With placement, the Services lease only elects the coordinator.
            wants_holdover: is_control_plane && settings.config.preserves_vip,
            compares_sessions: is_control_plane,
            priority: is_control_plane.then_some(settings.config.priority.value),
        });
        Self {
            purpose,
            nodes: Nodes::Holder(lease.lease()),
            lease: lease.lease(),
            participant,
            candidacy: Candidacy::new(now, identity, purpose, lease.retry_period),
            presence: PresenceTracker::default(),
            stale_route_time: stale_bound(Some(bgp.hold_time)),
            in_flight: None,
            inputs: Vec::new(),
            is_outdated: true,
            grant: Grant::UNKNOWN,
            role: Role::default(),
            deadline: Some(now),
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        earliest(self.deadline, self.candidacy.deadline)
    }

    pub(super) const fn invalidate(&mut self, now: Instant) {
        self.is_outdated = true;
        self.deadline = Some(now);
    }

    pub(super) fn handle_watch_event(&mut self, now: Instant, event: WatchEvent) {
        let (version, record) = match event {
            WatchEvent::List { version, leases } => match leases.first() {
                Some(lease) => (lease.version.clone(), Some(election_record(lease))),
                None => (version, None),
            },
            WatchEvent::Changed(lease) => (lease.version.clone(), Some(election_record(&lease))),
            WatchEvent::Deleted { version, .. } => (version, None),
        };
        self.inputs.push(Input::Watched { version, record });
        self.deadline = Some(now);
    }

    pub(super) fn handle_response(&mut self, now: Instant, response: Response) {
        let response = response.map(|lease| lease.as_ref().map(election_record));
        self.inputs.push(match self.in_flight.take().unwrap() {
            InFlight::Read(attempt) => Input::Read { attempt, result: response.map_err(|_| ReadFailed) },
            InFlight::Write(attempt) => {
                Input::Written { attempt, result: response.map(Option::unwrap).map_err(write_error) }
            }
        });
        self.deadline = Some(now);
    }

    /// Runs the candidacy and the elector, and returns this node's grant.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        health: &HealthMonitor,
        heartbeats: &mut Heartbeats,
        facts: &Facts,
        announcer: &AnnouncerState,
    ) -> Grant {
        let at = context.moment();
        if self.is_outdated || context.is_due(self.candidacy.deadline) {
            self.poll_candidacy(context, health.condition(self.purpose), heartbeats);
        }
        if std::mem::take(&mut self.is_outdated) {
            self.presence.update(facts, announcer);
            self.update_inputs(context, health, heartbeats);
        }

        for input in std::mem::take(&mut self.inputs) {
            self.participant.handle(at, input);
        }
        self.participant.elector_mut().handle_timeout(at);
        self.execute_actions(context);

        heartbeats.set_interest(at.now, Client::Elector(self.purpose), self.participant.elector().interest(at.now));
        self.deadline = self.participant.next_deadline(at.now);
        self.publish(at.now);
        self.grant
    }

    fn poll_candidacy(&mut self, context: &mut Context<'_>, condition: &Condition, heartbeats: &mut Heartbeats) {
        if self.candidacy.poll(context, condition, heartbeats.evidence.own.as_ref()) {
            let directory = &self.candidacy.directory;
            heartbeats.set_interest(context.now, Client::Candidacy(self.purpose), directory.interest());
            self.role.census = directory.table().census(context.moment());
            self.is_outdated = true;
        }
    }

    fn update_inputs(&mut self, context: &Context<'_>, health: &HealthMonitor, heartbeats: &Heartbeats) {
        let presence = self.presence.presence(&self.lease);
        let observation = Observation {
            condition: health.condition(self.purpose),
            is_worker: self.purpose == Purpose::ControlPlane && health.is_worker(),
            refused_at: if self.purpose == Purpose::ControlPlane { health.refused_at() } else { None },
            has_other_servers: true,
            others: &self.candidacy.others,
            rivals: self.candidacy.directory.rivals(),
            evidence: heartbeats.evidence.clone(),
            stale: self.stale_route_time,
            is_withdrawn: presence.is_absent && !self.presence.has_unclaimed(),
            announced: presence.advertised_in,
        };
        self.participant.observe(context.moment(), observation);
    }

    fn execute_actions(&mut self, context: &mut Context<'_>) {
        let name = LeaseName::Election(self.purpose);
        while let Some(action) = self.participant.poll_action(context.now) {
            let request = match action {
                Action::Get { attempt } => {
                    self.in_flight = Some(InFlight::Read(attempt));
                    Request::Get(name)
                }
                Action::Create { attempt, record } | Action::Update { attempt, record } => {
                    self.in_flight = Some(InFlight::Write(attempt));
                    // A record that has never been stored has an empty version.
                    let version = if record.version.0.is_empty() { None } else { Some(record.version.clone()) };
                    Request::Put { name, version, content: Rc::new(Content::Election(record)) }
                }
                Action::Report(event) => {
                    context.log(Level::Events, format_args!("{:?} lease: {event:?}", self.purpose));
                    continue;
                }
            };
            context.outputs.push(Output::Request(Caller::Elector(self.purpose), request));
        }
    }

    fn publish(&mut self, now: Instant) {
        let grant = self.participant.grant(now);
        // The elector waits to learn that the new term is announced.
        if grant.term() != self.grant.term() {
            self.invalidate(now);
        }
        self.grant = grant;

        self.role.term = match self.participant.elector().leadership(now) {
            Leadership::Held { term, successor: None, .. } => Some(term),
            Leadership::Held { .. } | Leadership::Follower { .. } => None,
        };
        if self.participant.history().holder.is_some() {
            self.role.holder = Holder::Placing;
        }
    }
}

fn election_record(lease: &Lease) -> Record {
    let Content::Election(record) = &*lease.content else { panic!("{lease:?} is no election Lease") };
    Record { version: lease.version.clone(), uid: lease.uid.to_string(), ..record.clone() }
}

fn write_error(error: ApiError) -> WriteError {
    match error {
        ApiError::Conflict => WriteError::Conflict,
        ApiError::Forbidden | ApiError::Unavailable => WriteError::Failed(format!("{error:?}")),
    }
}
