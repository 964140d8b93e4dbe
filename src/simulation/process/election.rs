//! Runs the shipped participant in the election for one lease, as `election::LeaseElection` does.
//!
//! All nodes have the default priority.

use std::rc::Rc;
use std::time::Duration;

use super::candidacy::Candidacy;
use super::health::HealthMonitor;
use super::heartbeats::{Client, Heartbeats};
use super::settings::Settings;
use super::{Caller, Context, Identity, Output};
use crate::api::{ApiError, Content, Lease, LeaseName, Purpose, Request, Response, WatchEvent};
use crate::defect::Defect;
use crate::trace::Level;
use crate::world::earliest;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::{Instant, Until};
use vipcast_base::vip::{Condition, Facts, Grant, NodeHealth, Nodes, ObjectName, Peering};
use vipcast_controller::placement::placer::ServicesLease;
use vipcast_ownership::stale_routes::fence_bound;
use vipcast_ownership_core::election::elector::{Action, Attempt, Event, Input};
use vipcast_ownership_core::election::own_candidate::published_condition;
use vipcast_ownership_core::election::participant::{Observation, Participant};
use vipcast_ownership_core::election::policy::{LeaseKind, Policy, initial_fence};
use vipcast_ownership_core::election::presence::PresenceTracker;
use vipcast_ownership_core::election::record::{INSTANCE, OFFER, Record};
use vipcast_ownership_core::election::response;
use vipcast_ownership_core::paxos::survey::Survey;

/// How far the election's shutdown has come.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Phase {
    Running,
    HandingOver,
    HandedOver,
    Releasing,
    Released,
}

#[derive(Clone)]
enum InFlight {
    Read { attempt: Attempt, sent: Instant },
    Write { attempt: Attempt, sent: Instant, is_creation: bool },
}

/// What the next poll passes to the participant.
#[derive(Clone)]
enum Delivery {
    Watched(Input),
    Response(response::Response),
}

/// This node's part in the election for the control-plane lease or the Services lease.
#[derive(Clone)]
pub(super) struct Election {
    purpose: Purpose,
    /// The key of this election's grant.
    pub(super) nodes: Nodes,
    lease: ObjectName,
    participant: Participant,
    pub(super) candidacy: Candidacy,
    /// Tracks whether the lease's addresses are announced on this node.
    presence: PresenceTracker,
    announced_term: Option<u64>,
    /// How long routers keep the routes of a failed node.
    stale_route_time: Duration,
    survey: Option<Survey>,
    in_flight: Option<InFlight>,
    deliveries: Vec<Delivery>,
    /// Whether the health, the evidence, the candidates or the announcer's state have changed.
    is_outdated: bool,
    /// What the election allowed this node to announce at the last poll.
    grant: Grant,
    /// What placement reads from the election for the Services lease.
    pub(super) services_lease: ServicesLease,
    pub(super) phase: Phase,
    peering: Option<Peering>,
    /// Whether the router has just the routes that this node advertises.
    pub(super) is_synced: bool,
    defect: Option<Defect>,
    /// How long the last successful write took.
    write_time: Duration,
    /// The grant that a defect keeps in force.
    prolonged: Grant,
    deadline: Option<Instant>,
}

impl Election {
    pub(super) fn new(now: Instant, identity: Identity, purpose: Purpose, settings: &Settings) -> Self {
        let lease = settings.lease(purpose);
        let config = &settings.node_config(identity.node);
        let kind = match purpose {
            Purpose::ControlPlane => LeaseKind::ControlPlane,
            Purpose::Services => LeaseKind::Services,
        };
        let instance = identity.instance(purpose);
        let policy = Policy::of(config, kind, lease);
        let participant = Participant::new(lease.clone(), &config.node_name, instance, initial_fence(config), policy);
        Self {
            purpose,
            nodes: Nodes::Holder(lease.lease()),
            lease: lease.lease(),
            participant,
            candidacy: Candidacy::new(now, identity, purpose, settings),
            presence: PresenceTracker::default(),
            announced_term: None,
            stale_route_time: fence_bound(Some(config.bgp.hold_time)),
            survey: None,
            in_flight: None,
            deliveries: Vec::new(),
            is_outdated: true,
            grant: Grant::UNKNOWN,
            services_lease: ServicesLease::UNKNOWN,
            phase: Phase::Running,
            peering: settings.peering(identity.node),
            is_synced: false,
            defect: settings.topology.defect,
            write_time: Duration::ZERO,
            prolonged: Grant::UNKNOWN,
            deadline: Some(now),
        }
    }

    pub(super) fn deadline(&self) -> Option<Instant> {
        if self.phase == Phase::Released { None } else { earliest(self.deadline, self.candidacy.deadline) }
    }

    pub(super) const fn invalidate(&mut self, now: Instant) {
        self.is_outdated = true;
        self.deadline = Some(now);
    }

    pub(super) fn set_survey(&mut self, now: Instant, survey: &Survey) {
        if self.survey.as_ref() != Some(survey) {
            self.survey = Some(survey.clone());
            self.invalidate(now);
        }
    }

    pub(super) fn hand_over(&mut self, context: &Context<'_>) {
        self.phase = Phase::HandingOver;
        self.participant.elector_mut().hand_over(context.moment());
        self.invalidate(context.now);
    }

    pub(super) fn release(&mut self, context: &Context<'_>) {
        self.phase = Phase::Releasing;
        self.participant.elector_mut().release(context.moment());
        self.invalidate(context.now);
    }

    pub(super) fn handle_watch_event(&mut self, now: Instant, event: WatchEvent) {
        let (version, mut record) = match event {
            WatchEvent::List { version, leases } => match leases.first() {
                Some(lease) => (lease.version.clone(), Some(election_record(lease))),
                None => (version, None),
            },
            WatchEvent::Changed(lease) => (lease.version.clone(), Some(election_record(&lease))),
            WatchEvent::Deleted { version, .. } => (version, None),
        };
        if self.defect == Some(Defect::StaleOffer)
            && let Some(record) = &mut record
        {
            revive_offer(record);
        }
        self.deliveries.push(Delivery::Watched(Input::Watched { version, record }));
        self.deadline = Some(now);
    }

    pub(super) fn handle_response(&mut self, now: Instant, response: Response) {
        let result = response.map(|lease| lease.as_ref().map(election_record)).map_err(ApiError::to_call_error);
        let response = match self.in_flight.take().unwrap() {
            InFlight::Read { attempt, sent } => response::Response::of_read(attempt, sent, result),
            InFlight::Write { attempt, sent, is_creation } => {
                if result.is_ok() {
                    self.write_time = now - sent;
                }
                response::Response::of_write(attempt, sent, is_creation, result.map(Option::unwrap))
            }
        };
        self.deliveries.push(Delivery::Response(response));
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

        for delivery in std::mem::take(&mut self.deliveries) {
            match delivery {
                Delivery::Watched(input) => self.participant.handle(at, input),
                Delivery::Response(response) => _ = self.participant.handle_response(at, response),
            }
        }
        self.participant.handle_timeout(at);
        self.execute_actions(context);

        heartbeats.set_interest(at.now, Client::Elector(self.purpose), self.participant.interest(at.now));
        self.deadline = self.participant.next_deadline(at.now);
        self.publish(at.now);
        self.confirm_withdrawal(at.now);
        self.grant_with_defect(at.now)
    }

    fn grant_with_defect(&mut self, now: Instant) -> Grant {
        if self.defect == Some(Defect::NoStandbyDeadline)
            && let Grant::Advertise { term: None, tenure, preference, .. } = self.grant
        {
            self.prolonged = Grant::Advertise { until: Until::Forever, term: None, tenure, preference };
        }
        let extension = match self.defect {
            Some(Defect::NoDeadline) => Duration::from_secs(60),
            Some(Defect::DeadlineFromResponse) => self.write_time,
            Some(Defect::EarlyRelease) => Duration::ZERO,
            Some(Defect::NoStandbyDeadline) if self.grant.term().is_none() => Duration::ZERO,
            _ => return self.grant,
        };
        if let Grant::Advertise { until: Until::At(end), term: term @ Some(_), tenure, preference } = self.grant {
            self.prolonged = Grant::Advertise { until: Until::At(end + extension), term, tenure, preference };
        }
        if self.prolonged.is_active(now) { self.prolonged } else { self.grant }
    }

    fn are_vips_gone(&self) -> bool {
        self.presence.presence(&self.lease).is_absent && !self.presence.has_unclaimed()
    }

    fn confirm_withdrawal(&mut self, now: Instant) {
        let confirmation = self.participant.confirmation(now, self.grant, || self.are_vips_gone());
        let needs_write = confirmation.apply(&mut self.candidacy.withdrawn, &self.lease.to_string(), self.is_synced);
        if needs_write {
            self.candidacy.deadline = Some(now);
        }
    }

    fn poll_candidacy(&mut self, context: &mut Context<'_>, condition: &Condition, heartbeats: &mut Heartbeats) {
        let silent_sessions = 0;
        let condition = published_condition(condition, silent_sessions, self.phase != Phase::Running);
        if self.candidacy.poll(context, &condition, heartbeats.evidence.own.as_ref()) {
            let directory = &self.candidacy.directory;
            heartbeats.set_interest(context.now, Client::Candidacy(self.purpose), directory.interest());
            self.is_outdated = true;
        }
    }

    fn update_inputs(&mut self, context: &Context<'_>, health: &HealthMonitor, heartbeats: &Heartbeats) {
        self.announced_term = self.presence.presence(&self.lease).announced_term(self.announced_term);
        let condition = health.condition(self.purpose);
        // A drained leader skips the dwell time.
        let skips_dwell = self.defect == Some(Defect::NoDwell) && condition.health == NodeHealth::Unhealthy;
        let drained = Condition { health: NodeHealth::Drained, ..Condition::default() };
        let observation = Observation {
            condition: if skips_dwell { &drained } else { condition },
            is_worker: self.purpose == Purpose::ControlPlane && health.is_worker(),
            refused_at: if self.purpose == Purpose::ControlPlane { health.refused_at() } else { None },
            has_other_servers: true,
            others: &self.candidacy.others,
            rivals: self.candidacy.directory.rivals(),
            evidence: heartbeats.evidence.clone(),
            peering: self.peering.as_ref(),
            is_synced: self.is_synced,
            stale: self.stale_route_time,
            is_withdrawn: self.are_vips_gone(),
            announced: self.announced_term,
            survey: self.survey.as_ref(),
        };
        self.participant.observe(context.moment(), &observation);
    }

    fn execute_actions(&mut self, context: &mut Context<'_>) {
        let name = LeaseName::Election(self.purpose);
        while let Some(action) = self.participant.poll_action(context.now) {
            let request = match action {
                Action::Get { attempt } => {
                    self.in_flight = Some(InFlight::Read { attempt, sent: context.now });
                    Request::Get(name)
                }
                Action::Create { attempt, record } | Action::Update { attempt, record } => {
                    let is_creation = record.is_new();
                    self.in_flight = Some(InFlight::Write { attempt, sent: context.now, is_creation });
                    let version = if is_creation { None } else { Some(record.version.clone()) };
                    Request::Put { name, version, content: Rc::new(Content::Election(record)) }
                }
                Action::Report(event) => {
                    context.log(Level::Events, format_args!("{:?} lease: {event:?}", self.purpose));
                    match event {
                        Event::HandedOver { .. } if self.phase == Phase::HandingOver => self.phase = Phase::HandedOver,
                        Event::Released { .. } => self.phase = Phase::Released,
                        _ => {}
                    }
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

        let leadership = self.participant.elector().leadership(now);
        self.services_lease = ServicesLease::new(&leadership, self.participant.holder_kind(&leadership));
    }
}

/// Rewrites an offer that kube-vip has preserved as if kube-vip had made it.
fn revive_offer(record: &mut Record) -> Option<()> {
    if record.is_of_vipcast() {
        return None;
    }
    let (_, successor) = record.annotations.get(OFFER)?.rsplit_once(' ')?;
    let offer = format!("{} {} {successor}", record.term()?, record.spec.renew_time?.0);
    let instance = format!("{}/stale", record.spec.holder()?);
    record.annotations.extend([(OFFER.to_owned(), offer), (INSTANCE.to_owned(), instance)]);
    Some(())
}

pub(super) fn election_record(lease: &Lease) -> Record {
    let Content::Election(record) = &*lease.content else { panic!("{lease:?} is no election Lease") };
    Record { version: lease.version.clone(), uid: lease.uid.to_string(), ..record.clone() }
}
