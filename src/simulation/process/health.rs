//! Derives the node's conditions with the shipped health gate and condition tracker, as `health::monitor` does.

use std::collections::BTreeMap;
use std::time::Duration;

use rand::RngExt as _;

use super::settings::Settings;
use super::{Context, Stream};
use crate::api::{Answer, Purpose, Query};
use crate::fault::FaultKind;
use crate::network::ApiState;
use crate::scenario::ApiModel;
use crate::trace::Level;
use crate::world::earliest;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::provider::ProviderStatus;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Condition, Facts, Owner};
use vipcast_ownership::health::monitor::CoverageTracker;
use vipcast_ownership_core::health::timeout::PendingCheck;
use vipcast_ownership_core::health::{
    CheckPolicy, CheckResult, ConditionTracker, Health, Observation, PathState, Sessions, TimedGate, Timeout,
};
use vipcast_ownership_core::liveness::Evidence;

/// How long `/readyz` waits for etcd before it reports an error.
const ETCD_CHECK_TIME: Duration = Duration::from_secs(4);
/// How often a server that does not answer is tested for the end of its fault.
const FAULT_POLL_INTERVAL: Duration = Duration::from_millis(500);

/// A health check in progress.
#[derive(Clone)]
struct Check {
    pending: PendingCheck,
    started_at: Instant,
    wait: Wait,
}

/// What a check waits for.
#[derive(Clone)]
enum Wait {
    /// The API may next answer at this time. No other server answers first, because a fault delays them all.
    SharedApi {
        poll_at: Instant,
    },
    OwnServer,
    AllServers,
    Over(CheckResult),
}

impl Check {
    fn deadline(&self) -> Instant {
        let step_at = match self.wait {
            Wait::SharedApi { poll_at } => Some(poll_at),
            Wait::OwnServer => self.pending.compare_at(),
            Wait::AllServers | Wait::Over(_) => None,
        };
        step_at.into_iter().fold(self.pending.deadline(), Instant::min)
    }
}

/// Runs the simulated health check, and derives the conditions for the control plane and for Services.
#[derive(Clone)]
pub(super) struct HealthMonitor {
    gate: TimedGate,
    check: Option<Check>,
    api_model: ApiModel,
    servers: usize,
    needs_session: bool,
    has_second_router: bool,
    has_listed_services: bool,
    /// For the control plane. Placement moves a failing address of a Service by itself.
    coverage: CoverageTracker,
    for_control_plane: ConditionTracker,
    for_services: ConditionTracker,
    pub(super) deadline: Option<Instant>,
}

impl HealthMonitor {
    pub(super) fn new(now: Instant, settings: &Settings) -> Self {
        let check = settings.config.health.as_ref().unwrap();
        let policy = CheckPolicy { period: check.period, fall: check.fall, rise: check.rise };
        let is_elected = true;
        Self {
            gate: TimedGate::new(policy, Timeout::of(check), now),
            check: None,
            api_model: settings.topology.api_model,
            servers: settings.topology.nodes,
            needs_session: settings.config.bgp.is_on,
            has_second_router: settings.topology.has_second_router,
            has_listed_services: false,
            coverage: CoverageTracker::new(Owner::is_control_plane),
            for_control_plane: ConditionTracker::new(now, is_elected),
            for_services: ConditionTracker::new(now, is_elected),
            deadline: Some(now),
        }
    }

    pub(super) const fn condition(&self, purpose: Purpose) -> &Condition {
        match purpose {
            Purpose::ControlPlane => self.for_control_plane.condition(),
            Purpose::Services => self.for_services.condition(),
        }
    }

    /// Whether the local API server has refused every connection so far.
    pub(super) fn is_worker(&self) -> bool {
        self.gate.health().is_worker()
    }

    pub(super) fn refused_at(&self) -> Option<Instant> {
        self.gate.health().refused_at()
    }

    pub(super) const fn note_services_listed(&mut self, now: Instant) {
        self.has_listed_services = true;
        self.deadline = Some(now);
    }

    pub(super) fn update_coverage(&mut self, now: Instant, facts: &Facts, announcer: &AnnouncerState) {
        let evaluated_count = self.coverage.update(now, facts, announcer, &BTreeMap::new());
        if evaluated_count > 0 {
            self.deadline = Some(now);
        }
    }

    /// Returns whether a condition or [`Self::refused_at`] has changed.
    pub(super) fn poll(&mut self, context: &mut Context<'_>, evidence: &Evidence) -> bool {
        let now = context.now;
        let previous_refusal = self.refused_at();
        if self.check.is_none() && now >= self.gate.next_check() {
            self.check = Some(self.start_check(context));
        }
        self.poll_check(context);

        let path = self.path(context);
        let outage = evidence.outage();
        let is_drained = context.network.has(FaultKind::Drain(context.node));
        let provider = &ProviderStatus::default();
        let has_timed_out = self.gate.has_timed_out();
        let observe = |health, coverage| Observation {
            health,
            has_timed_out,
            check_cause: self.gate.cause(),
            path: &path,
            provider,
            outage,
            is_drained,
            coverage,
            lacks_family: false,
        };
        let services_health = if self.has_listed_services { Health::OFF } else { Health::UNKNOWN };
        let have_services_changed = self.for_services.update(now, observe(&services_health, None));
        let has_control_plane_changed =
            self.for_control_plane.update(now, observe(self.gate.health(), self.coverage.coverage()));

        let check_at = self.check.as_ref().map_or(self.gate.next_check(), Check::deadline);
        let change_at = earliest(self.for_services.next_deadline(now), self.for_control_plane.next_deadline(now));
        self.deadline = earliest(Some(check_at), change_at);
        if !have_services_changed && !has_control_plane_changed {
            return self.refused_at() != previous_refusal;
        }

        let control_plane = self.for_control_plane.condition();
        let services = self.for_services.condition().health;
        context.log(Level::Events, format_args!("health: {control_plane:?}, for Services {services:?}"));
        true
    }

    fn start_check(&self, context: &mut Context<'_>) -> Check {
        let started_at = context.now;
        let pending = self.gate.start(started_at);
        let wait = match self.api_model {
            ApiModel::Shared => {
                let is_slow =
                    context.network.faults.iter().any(|fault| matches!(fault.kind, FaultKind::SlowApi { .. }));
                let latency = if is_slow { context.network.api_latency() } else { Duration::ZERO };
                Wait::SharedApi { poll_at: started_at + latency }
            }
            ApiModel::PerServer => {
                context.query(Stream::Check(started_at), context.node, Query::Readyz);
                Wait::OwnServer
            }
        };
        Check { pending, started_at, wait }
    }

    pub(super) fn handle_answer(&mut self, now: Instant, started_at: Instant, answer: &Answer) {
        let Some(check) = self.check.as_mut().filter(|check| check.started_at == started_at) else { return };
        check.wait = Wait::Over(match answer {
            Answer::Ready => CheckResult::Good,
            Answer::Refused => CheckResult::Refused("refused".to_owned()),
            Answer::Unready | Answer::Reset | Answer::Lease(_) => CheckResult::Failed("failed".into()),
        });
        self.deadline = Some(now);
    }

    pub(super) fn handle_other_answer(&mut self, now: Instant, started_at: Instant, answer: &Answer) {
        let Some(check) = self.check.as_mut().filter(|check| check.started_at == started_at) else { return };
        if matches!(answer, Answer::Ready) {
            check.pending.record_other_answer(now);
            self.deadline = Some(now);
        }
    }

    fn poll_check(&mut self, context: &mut Context<'_>) {
        let now = context.now;
        let Some(check) = &mut self.check else { return };
        let mut answer = None;
        match &mut check.wait {
            Wait::SharedApi { poll_at } if now >= *poll_at => {
                answer = readyz(context, now - check.started_at);
                *poll_at = now + FAULT_POLL_INTERVAL;
            }
            Wait::OwnServer if context.is_due(check.pending.compare_at()) => {
                let own = context.node;
                for server in (0..self.servers).filter(|server| *server != own) {
                    context.query(Stream::Comparison(check.started_at), server, Query::Readyz);
                }
                check.wait = Wait::AllServers;
            }
            Wait::Over(result) => answer = Some(result.clone()),
            Wait::SharedApi { .. } | Wait::OwnServer | Wait::AllServers => {}
        }
        let Some(outcome) = answer.or_else(|| self.gate.handle_timeout(now, &mut check.pending)) else { return };
        self.gate.finish(now, check.pending, outcome, context.random.random());
        self.check = None;
    }

    /// The node has one link. A second BGP session shares all faults of the first.
    fn path(&self, context: &Context<'_>) -> PathState {
        let link_error = if context.host.has_carrier { None } else { Some("no carrier".to_owned()) };
        if !self.needs_session {
            return PathState { lan_error: link_error, ..PathState::default() };
        }

        let is_established = context.host.session.is_established;
        let sessions =
            if is_established { link_error.map_or(Sessions::Established, Sessions::LinkDown) } else { Sessions::None };
        let is_second_lost = context.network.has(FaultKind::SecondSessionLoss(context.node));
        let has_second = is_established && self.has_second_router && !is_second_lost;
        let established_sessions = usize::from(is_established) + usize::from(has_second);
        PathState { lan_error: None, sessions: Some(sessions), established_sessions }
    }
}

/// The local API server's answer to a check that has `waited` so far. It fails if the node cannot reach etcd.
fn readyz(context: &Context<'_>, waited: Duration) -> Option<CheckResult> {
    let is_restarting = context.network.has(FaultKind::LocalApiRestart(context.node));
    let state = if is_restarting { ApiState::Refusing } else { context.network.api_state(context.time, context.node) };
    match state {
        ApiState::Available => Some(CheckResult::Good),
        ApiState::Refusing => Some(CheckResult::Refused("refused".to_owned())),
        ApiState::Starting { .. } => Some(CheckResult::Failed("starting".into())),
        ApiState::Unreachable if waited >= ETCD_CHECK_TIME => Some(CheckResult::Failed("etcd failed".into())),
        ApiState::Unreachable | ApiState::Stalled => None,
    }
}
