//! Runs the shipped elector for one lease, as `election::LeaseElection` and the mandate publisher do.
//!
//! All nodes have the default priority and peer with one router, so priorities and the AS-path fence have no effect.

use std::rc::Rc;

use super::candidacy::Candidacy;
use super::health::HealthMonitor;
use super::heartbeats::{Client, Heartbeats};
use super::settings::{Settings, node_name};
use super::{Caller, Context, Identity, Output};
use crate::base::observed::AnnouncerState;
use crate::base::time::Instant;
use crate::base::vip::{Condition, Mandate, Nodes, Tenure};
use crate::ownership::election::access::Access;
use crate::ownership::election::elector::{Action, Attempt, Elector, Input, WriteError};
use crate::ownership::election::fence::Fence;
use crate::ownership::election::history::History;
use crate::ownership::election::record::Record;
use crate::ownership::election::recovery::{Health, Recovery};
use crate::ownership::election::rivalry::Rivalry;
use crate::ownership::election::{AnnounceRule, Leadership, Others};
use crate::ownership::legacy::{Census, Holder};
use crate::ownership::liveness::Interest;
use crate::ownership::stale_routes::stale_bound;
use crate::simulation::api::{ApiError, Content, Lease, LeaseName, Purpose, Request, Response, WatchEvent};
use crate::simulation::scenario::CONTROL_PLANE;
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

pub(super) struct Election {
    purpose: Purpose,
    /// The key of this election's mandate.
    pub(super) nodes: Nodes,
    elector: Elector,
    pub(super) candidacy: Candidacy,
    recovery: Recovery,
    rivalry: Rivalry,
    history: History,
    rule: AnnounceRule,
    in_flight: Option<InFlight>,
    inputs: Vec<Input>,
    /// Whether the health, the evidence, the candidates or the announcer's state have changed.
    is_outdated: bool,
    mandate: Mandate,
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
        elector.set_stale(stale_bound(Some(bgp.hold_time)));
        // With placement, the Services lease only elects the coordinator.
        elector.set_announce_mode(
            settings.announce_mode,
            purpose == Purpose::ControlPlane && settings.features.preserves_vip,
        );
        Self {
            purpose,
            nodes: Nodes::Holder(lease.lease()),
            elector,
            candidacy: Candidacy::new(now, identity, purpose, lease.retry_period),
            recovery: Recovery::default(),
            rivalry: Rivalry::default(),
            history: History::default(),
            rule: AnnounceRule::new(node, None, lease.renew_deadline).without_bootstrap(),
            in_flight: None,
            inputs: Vec::new(),
            is_outdated: true,
            mandate: Mandate::UNKNOWN,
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
                Some(lease) => (lease.version.clone(), Some(record(lease))),
                None => (version, None),
            },
            WatchEvent::Changed(lease) => (lease.version.clone(), Some(record(&lease))),
            WatchEvent::Deleted { version, .. } => (version, None),
        };
        self.inputs.push(Input::Seen { version, record });
        self.deadline = Some(now);
    }

    pub(super) fn handle_response(&mut self, now: Instant, response: Response) {
        let response = response.map(|lease| lease.as_ref().map(record));
        self.inputs.push(match self.in_flight.take().unwrap() {
            InFlight::Read(attempt) => Input::Got { attempt, result: response.map_err(|error| format!("{error:?}")) },
            InFlight::Write(attempt) => {
                Input::Wrote { attempt, result: response.map(Option::unwrap).map_err(write_error) }
            }
        });
        self.deadline = Some(now);
    }

    /// Runs the candidacy and the elector, and returns this node's mandate.
    pub(super) fn poll(
        &mut self,
        context: &mut Context<'_>,
        health: &HealthMonitor,
        heartbeats: &mut Heartbeats,
        served: &AnnouncerState,
    ) -> Mandate {
        let at = context.moment();
        let condition = health.condition(self.purpose);
        if self.is_outdated || context.is_due(self.candidacy.deadline) {
            self.poll_candidacy(context, condition, heartbeats);
        }
        if std::mem::take(&mut self.is_outdated) {
            self.elector.set_worker(self.purpose == Purpose::ControlPlane && health.is_worker());
            self.update_inputs(context, condition, heartbeats, served);
        }

        for input in std::mem::take(&mut self.inputs) {
            if let Input::Seen { record: Some(record), .. }
            | Input::Got { result: Ok(Some(record)), .. }
            | Input::Wrote { result: Ok(record), .. } = &input
            {
                self.history.observe(at.now, record);
            }
            self.elector.handle(at, input);
        }
        self.elector.handle_timeout(at);
        self.execute_actions(context);

        heartbeats.set_interest(at.now, Client::Elector(self.purpose), self.elector.interest(at.now));
        self.deadline = earliest(self.elector.next_deadline(), self.elector.failover_deadline(at.now));
        self.publish(at.now, condition);
        self.mandate
    }

    fn poll_candidacy(&mut self, context: &mut Context<'_>, condition: &Condition, heartbeats: &mut Heartbeats) {
        if self.candidacy.poll(context, condition, heartbeats.evidence.own.as_ref()) {
            let peers = self.candidacy.rivals.values().filter_map(|rival| rival.contact.clone()).collect();
            let interest = Interest { peers, ..Interest::default() };
            heartbeats.set_interest(context.now, Client::Candidacy(self.purpose), interest);
            self.role.census = self.candidacy.table.census(context.moment());
            self.is_outdated = true;
        }
    }

    fn update_inputs(
        &mut self,
        context: &Context<'_>,
        own: &Condition,
        heartbeats: &Heartbeats,
        served: &AnnouncerState,
    ) {
        let at = context.moment();
        let rivals = &self.candidacy.rivals;
        let Others { mut fit, are_unknown } = self.candidacy.others.clone();

        // The grace must be known before the elector learns of a successor.
        let others = rivals.values().map(|rival| (&rival.candidate.instance, health(&rival.condition)));
        self.recovery.update(at.now, health(own), others);
        self.elector.set_grace(self.recovery.grace_until(fit.iter().map(|one| one.instance.as_str())));
        fit.retain(|one| !self.recovery.is_failing(&one.instance));

        self.elector.set_fitness(at, own.fitness);
        self.elector.set_others(at, Others { fit: fit.clone(), are_unknown });

        // The Services lease has no address of its own.
        let vip = Settings::vip(CONTROL_PLANE);
        let has_no_address = self.purpose == Purpose::Services;
        if has_no_address || !(served.bound.contains(&vip) || served.backend.outstanding.contains(&vip)) {
            self.elector.withdrawn(at);
        }
        if let Some(term) = self.mandate.term()
            && (has_no_address || served.backend.advertised.get(&vip) == Some(&term))
        {
            self.elector.announced(at, term);
        }

        if self.purpose == Purpose::ControlPlane {
            let best = fit.first().and_then(|one| rivals.get(&one.node)).map_or(0, |rival| rival.condition.heard_by);
            self.elector.set_outranked(self.rivalry.update(at.now, own.heard_by, best));
        }
        let contacts = fit.iter().filter_map(|one| rivals.get(&one.node)?.contact.clone()).collect();
        self.elector.set_evidence(at, heartbeats.evidence.clone(), contacts);
    }

    fn execute_actions(&mut self, context: &mut Context<'_>) {
        let name = LeaseName::Election(self.purpose);
        while let Some(action) = self.elector.poll_action() {
            let request = match action {
                Action::Get { attempt } => {
                    self.in_flight = Some(InFlight::Read(attempt));
                    Request::Get(name)
                }
                Action::Create { attempt, record } | Action::Update { attempt, record } => {
                    self.in_flight = Some(InFlight::Write(attempt));
                    let version = (!record.version.0.is_empty()).then(|| record.version.clone());
                    Request::Put { name, version, content: Rc::new(Content::Election(record)) }
                }
                Action::Report(event) => {
                    context.log(Level::Events, format_args!("{:?} lease: {event:?}", self.purpose));
                    self.history.handle_event(&event);
                    continue;
                }
            };
            context.outputs.push(Output::Request(Caller::Elector(self.purpose), request));
        }
    }

    fn publish(&mut self, now: Instant, condition: &Condition) {
        let leadership = self.elector.leadership(now);
        let tenure = if self.elector.is_ending() { Tenure::Ending } else { Tenure::Settled };
        let leased = self.rule.mandate(now, &leadership, condition.fitness, Access::Granted).at(tenure);
        let mandate = self.elector.holdover(now).unwrap_or(leased);
        // The elector waits to learn that the new term is announced.
        if mandate.term() != self.mandate.term() {
            self.invalidate(now);
        }
        self.mandate = mandate;

        self.role.term = match leadership {
            Leadership::Held { term, successor: None, .. } => Some(term),
            Leadership::Held { .. } | Leadership::Follower { .. } => None,
        };
        if self.history.holder.is_some() {
            self.role.holder = Holder::Placing;
        }
    }
}

const fn health(condition: &Condition) -> Health {
    Health { fitness: condition.fitness, sessions: condition.heard_by }
}

fn record(lease: &Lease) -> Record {
    let Content::Election(record) = &*lease.content else { panic!("{lease:?} is no election Lease") };
    Record { version: lease.version.clone(), uid: lease.uid.to_string(), ..record.clone() }
}

fn write_error(error: ApiError) -> WriteError {
    match error {
        ApiError::Conflict => WriteError::Conflict,
        ApiError::Forbidden | ApiError::Unavailable => WriteError::Failed(format!("{error:?}")),
    }
}
