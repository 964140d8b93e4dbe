//! Derives the node's conditions with the shipped health gate and connectivity tracker, as `health::monitor` does.
//!
//! Binding never fails in the simulation, so the node is always able to serve.

use std::time::Duration;

use rand::RngExt as _;

use super::Context;
use super::settings::Settings;
use crate::base::time::Instant;
use crate::base::vip::Condition;
use crate::ownership::health::{self, Ability, CheckPolicy, CheckResult, ConnectivityTracker, Gate, Health, Sessions};
use crate::ownership::liveness::Evidence;
use crate::simulation::api::Purpose;
use crate::simulation::fault::FaultKind;
use crate::simulation::network::ApiState;
use crate::simulation::trace::Level;
use crate::simulation::world::earliest;

/// A health check in progress.
struct Check {
    began: Instant,
    ends: Instant,
    outcome: CheckResult,
}

pub(super) struct HealthMonitor {
    gate: Gate,
    check: Option<Check>,
    check_timeout: Duration,
    connectivity: ConnectivityTracker,
    needs_session: bool,
    has_listed_services: bool,
    for_control_plane: Condition,
    for_services: Condition,
    pub(super) deadline: Option<Instant>,
}

impl HealthMonitor {
    pub(super) fn new(now: Instant, settings: &Settings) -> Self {
        let check = settings.config.health.as_ref().unwrap();
        Self {
            gate: Gate::new(CheckPolicy { period: check.period, fall: check.fall, rise: check.rise }, now),
            check: None,
            check_timeout: check.timeout,
            connectivity: ConnectivityTracker::new(now),
            needs_session: settings.config.bgp.is_on,
            has_listed_services: false,
            for_control_plane: Condition::default(),
            for_services: Condition::default(),
            deadline: Some(now),
        }
    }

    pub(super) const fn condition(&self, purpose: Purpose) -> &Condition {
        match purpose {
            Purpose::ControlPlane => &self.for_control_plane,
            Purpose::Services => &self.for_services,
        }
    }

    /// Whether the local API server has refused every connection so far.
    pub(super) fn is_worker(&self) -> bool {
        self.gate.health().is_worker()
    }

    pub(super) const fn note_services_listed(&mut self, now: Instant) {
        self.has_listed_services = true;
        self.deadline = Some(now);
    }

    /// Returns whether a condition has changed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, evidence: &Evidence) -> bool {
        let now = context.now;
        if self.check.is_none() && now >= self.gate.next_check() {
            self.check = Some(self.start_check(context));
        }
        if let Some(check) = self.check.take_if(|check| now >= check.ends) {
            // A check that was waiting succeeds if the fault has ended meanwhile.
            let has_recovered =
                check.ends > check.began && context.network.api_state(now, context.node) == ApiState::Available;
            let outcome = if has_recovered { CheckResult::Good } else { check.outcome };
            self.gate.record(check.began, now, outcome, context.random.random());
        }

        let sessions = self.sessions(context, evidence);
        self.connectivity.update(now, &sessions);
        let check_at = self.check.as_ref().map_or(self.gate.next_check(), |check| check.ends);
        self.deadline = earliest(Some(check_at), self.connectivity.next_deadline(now));

        let services_health = if self.has_listed_services { Health::OFF } else { Health::UNKNOWN };
        let for_services = self.derive_condition(context, &services_health);
        let for_control_plane = self.derive_condition(context, self.gate.health());
        if for_services == self.for_services && for_control_plane == self.for_control_plane {
            return false;
        }

        let services = for_services.fitness;
        context.log(Level::Events, format_args!("health: {for_control_plane:?}, for Services {services:?}"));
        self.for_services = for_services;
        self.for_control_plane = for_control_plane;
        true
    }

    fn derive_condition(&self, context: &Context<'_>, health: &Health) -> Condition {
        let condition = health::condition(health, Ability::Able, self.connectivity.connectivity(context.now), false);
        Condition { heard_by: context.host.session.is_established.into(), ..condition }
    }

    /// The local API server's `/readyz` fails while it cannot reach etcd. A slow API still passes.
    fn start_check(&self, context: &Context<'_>) -> Check {
        let began = context.now;
        let is_restarting = context.network.has(FaultKind::LocalApiRestart(context.node));
        let state = if is_restarting { ApiState::Refusing } else { context.network.api_state(began, context.node) };
        let (ends, outcome) = match state {
            ApiState::Available => (began, CheckResult::Good),
            ApiState::Refusing => (began, CheckResult::Refused("refused".to_owned())),
            ApiState::Starting { .. } => (began, CheckResult::Failed("starting".to_owned())),
            ApiState::Unreachable | ApiState::Stalled => {
                (began + self.check_timeout, CheckResult::Failed("timed out".to_owned()))
            }
        };
        Check { began, ends, outcome }
    }

    fn sessions(&self, context: &Context<'_>, evidence: &Evidence) -> Sessions {
        let has_session = !self.needs_session || context.host.session.is_established;
        if has_session && !context.host.has_carrier {
            return Sessions::LinkDown("no carrier".to_owned());
        }
        if let Some(reason) = evidence.outage() {
            return Sessions::LinkDown(reason.to_owned());
        }
        if has_session { Sessions::Established } else { Sessions::None }
    }
}
