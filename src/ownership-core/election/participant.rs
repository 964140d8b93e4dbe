//! One node's part in one election: turns what the node observes into the elector's inputs, and the elector's state
//! into a grant. Pure; the daemon and the simulation both drive it.

use std::sync::Arc;
use std::time::Duration;

use super::access::Access;
use super::directory::{Confirmation, Rival, Rivals};
use super::elector::{Action, Elector, Event, Fault, Input, Loss, Moment, Situation};
use super::fence::{Fence, Routers};
use super::history::History;
use super::holder::HolderTracker;
use super::lapse::LapseTracker;
use super::policy::Policy;
use super::priority::{HealthyCandidate, Ranking};
use super::record::{Record, UNSERVED};
use super::recovery::{HealthReport, Recovery};
use super::response::{FailedCall, Response};
use super::rivalry::{FamilyComparison, FamilyLack, SessionComparison};
use super::transition::{Basis, Departure, Transition};
use super::{Candidate, Leadership, OtherCandidates};
use crate::kube_vip::Holder;
use crate::liveness::{Contact, Evidence, Interest};
use crate::paxos::survey::Survey;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Condition, Grant, HealthImpairment, NodeHealth, Peering, Tenure};
use vipcast_settings::LeaseConfig;

/// Why a leader has lost the lease if it fenced itself.
pub const FENCED_REASON: &str = "no successor acknowledged a heartbeat in time";
const SHUTDOWN_REASON: &str = "vipcast is shutting down";

/// What the node currently observes, apart from the Lease.
pub struct Observation<'a> {
    pub condition: &'a Condition,
    /// Whether this node runs no API server for the VIP's clients.
    pub is_worker: bool,
    /// When the last failed health check ended, if its connection was refused.
    pub refused_at: Option<Instant>,
    /// Whether another node runs an API server.
    pub has_other_servers: bool,
    /// The healthy candidates, most preferred first.
    pub others: &'a OtherCandidates,
    /// The heartbeat addresses, sessions and priorities of all other candidates.
    pub rivals: &'a Rivals,
    /// What the failure detector has concluded from heartbeats.
    pub evidence: Arc<Evidence>,
    /// This node's AS and those of its routers. `None` without BGP.
    pub peering: Option<&'a Peering>,
    /// Whether this node's routers have just the routes that it advertises.
    pub is_synced: bool,
    /// How long routers may keep this node's routes after it fails.
    pub stale: Duration,
    /// Whether all of the lease's VIPs are withdrawn and unbound on this node.
    pub is_withdrawn: bool,
    /// The term in which the VIPs are bound and advertised to every established peer.
    pub announced: Option<u64>,
    /// What the local member has found out about the others. `None` with another lease store.
    pub survey: Option<&'a Survey>,
}

impl<'a> Observation<'a> {
    fn fault(&self) -> Option<Fault> {
        if self.condition.health != NodeHealth::Unhealthy {
            return None;
        }
        let are_reports_current = self.rivals.values().all(|rival| rival.is_current_at_own_fault);
        Some(Fault { refused_at: self.refused_at, are_reports_current })
    }

    /// The first rival for which `differs` holds between this node's peering and its own.
    fn rival_by_peering(&self, differs: fn(&Peering, &Peering) -> bool) -> Option<&'a str> {
        let own = self.peering?;
        let mut peerings = self.rivals.iter().filter_map(|(node, rival)| Some((node, rival.peering.as_ref()?)));
        peerings.find(|(_, theirs)| differs(own, theirs)).map(|(node, _)| node.as_str())
    }

    fn lacks_family(&self) -> bool {
        self.condition.impairment == Some(HealthImpairment::MissingFamily)
    }

    /// Whether a handover to `rival` would lose an address family. Neither sessions nor priority make up for that.
    fn has_more_families_than(&self, rival: &Rival) -> bool {
        rival.lacks_family() && !self.lacks_family()
    }
}

/// The elector, and the state from which its inputs are derived.
#[derive(Clone, Debug)]
pub struct Participant {
    /// The lease's namespace and name.
    lease: String,
    /// This node's name in the Lease.
    identity: String,
    pub elector: Elector,
    policy: Policy,
    /// Whether this account may read the lease.
    access: Access,
    /// Why the store has rejected the last request, if it has.
    rejection: Option<String>,
    /// The last failed request, until the election recovers from it.
    pub failure: Option<FailedCall>,
    pub history: History,
    /// What the last claim would mean, until this node leads.
    pending_transition: Option<Transition>,
    /// Why this node is not healthy, as last observed.
    health_reason: String,
    /// Whether a shutdown has ended its handover. An election also ends if its Service is deleted.
    is_shutting_down: bool,
    lapses: LapseTracker,
    /// Whether the holder is a vipcast that places Service addresses.
    holder: HolderTracker,
    /// Detects faults that all candidates share.
    recovery: Recovery,
    /// The same, as if being degraded were no fault.
    degraded_recovery: Recovery,
    session_comparison: SessionComparison,
    family_comparison: FamilyComparison,
    /// A candidate whose MED routers cannot compare with this node's.
    pub incomparable_node: Option<String>,
}

impl Participant {
    /// `identity` is the node's name in lower case, and `instance` is this process's ID.
    pub fn new(config: LeaseConfig, identity: &str, instance: String, fence: Fence, policy: Policy) -> Self {
        let lapses = LapseTracker::new(config.retry_period);
        Self {
            lease: config.lease().to_string(),
            identity: identity.to_owned(),
            elector: Elector::new(config, identity, instance, fence, policy.elector),
            policy,
            access: Access::Unknown,
            rejection: None,
            failure: None,
            history: History::default(),
            pending_transition: None,
            health_reason: String::new(),
            is_shutting_down: false,
            lapses,
            holder: HolderTracker::default(),
            recovery: Recovery::default(),
            degraded_recovery: Recovery::default(),
            session_comparison: SessionComparison::default(),
            family_comparison: FamilyComparison::default(),
            incomparable_node: None,
        }
    }

    pub const fn elector(&self) -> &Elector {
        &self.elector
    }

    /// For shutdown. Inputs and actions go through the participant, which records them.
    pub const fn elector_mut(&mut self) -> &mut Elector {
        &mut self.elector
    }

    pub const fn history(&self) -> &History {
        &self.history
    }

    pub const fn failure(&self) -> Option<&FailedCall> {
        self.failure.as_ref()
    }

    pub const fn slow_lapse_at(&self) -> Option<Instant> {
        self.lapses.slow_lapse_at()
    }

    pub fn incomparable_node(&self) -> Option<&str> {
        self.incomparable_node.as_deref()
    }

    /// The kind of program that holds the lease. `leadership` is the elector's current one.
    pub fn holder_kind(&mut self, leadership: &Leadership) -> Holder {
        self.holder.update_kind(leadership, &self.identity)
    }

    /// The previous holder's name if it was not a vipcast. It is returned once.
    pub fn take_foreign_predecessor(&mut self) -> Option<String> {
        self.holder.take_foreign_predecessor()
    }

    /// Which heartbeats this election needs from the failure detector, and what they report.
    pub fn interest(&self, now: Instant) -> Interest {
        let mut interest = self.elector.interest(now);
        // A store that rejects requests is reachable.
        if self.rejection.is_some() {
            interest.is_store_failing = false;
        }
        interest
    }

    /// Passes the node's state to the elector. If that turns an automatic ORIGIN fence on, returns the rival that needs it.
    pub fn observe<'a>(&mut self, at: Moment, observation: &Observation<'a>) -> Option<&'a str> {
        if let Some(holdover) = &mut self.policy.initial_holdover
            && let Some(survey) = observation.survey
        {
            holdover.observe(at.now, survey, observation.condition.health, observation.is_withdrawn);
        }
        let in_other_as = observation.rival_by_peering(Peering::needs_origin_fence);
        let behind_other_routers = observation.rival_by_peering(Peering::has_other_routers);
        self.incomparable_node = in_other_as.or(behind_other_routers).map(str::to_owned);

        self.health_reason.clone_from(&observation.condition.reason);
        let situation = self.assess(at.now, observation);
        let previous_fences = self.elector.fence().fences();
        self.elector.observe(at, situation);
        if self.elector.fence().fences() == previous_fences { None } else { in_other_as }
    }

    /// Updates the comparisons with the other candidates, and derives the elector's situation.
    fn assess(&mut self, now: Instant, observation: &Observation<'_>) -> Situation {
        let grace_until = self.update_recovery(now, observation);
        let healthy = self.possible_successors(observation);
        let outranked_at = self.compare_sessions(now, observation, &healthy);
        // If this node runs the only API server, yielding the lease cannot help.
        let are_unknown = observation.others.are_unknown && observation.has_other_servers;
        let may_have_incumbent = observation.survey.is_some_and(Survey::may_have_incumbent);
        Situation {
            health: observation.condition.health,
            impairment: observation.condition.impairment,
            fault: observation.fault(),
            lacks_session: observation.peering.is_some() && observation.condition.established_sessions == 0,
            is_worker: observation.is_worker,
            is_withdrawn: observation.is_withdrawn,
            announced: observation.announced,
            routers: self.routers(observation),
            ranking: self.compare_priorities(now, observation, &healthy),
            contacts: self.successor_contacts(observation, &healthy),
            others: OtherCandidates { healthy, degraded: self.degraded_candidates(observation), are_unknown },
            outranked_at,
            grace_until,
            may_have_incumbent: self.policy.expects_incumbent && may_have_incumbent,
            evidence: observation.evidence.clone(),
        }
    }

    fn routers(&self, observation: &Observation<'_>) -> Routers {
        let stale_bound = Some(observation.stale);
        if observation.peering.is_none() {
            return Routers { stale_bound, ..Routers::default() };
        }
        let terms =
            observation.rivals.iter().filter_map(|(node, rival)| Some((node, rival.withdrawn.get(&self.lease)?)));
        let withdrawals = terms.map(|(node, term)| (node.clone(), *term)).collect();
        let needs_origin_fence = observation.rival_by_peering(Peering::needs_origin_fence).is_some();
        Routers { stale_bound, is_synced: observation.is_synced, withdrawals, needs_origin_fence }
    }

    /// Whether a node with this many BGP sessions gets the clients' traffic when it leads.
    fn attracts_traffic(&self, sessions: usize) -> bool {
        self.policy.elector.announce_mode.uses_arp() || sessions > 0
    }

    /// The degraded candidates that may get an offer. A leader that clients reach keeps the VIP from a node that they
    /// do not: its API server may return, and its load balancer works meanwhile.
    fn degraded_candidates(&self, observation: &Observation<'_>) -> Vec<Candidate> {
        let mut candidates = observation.others.degraded.clone();
        if self.attracts_traffic(observation.condition.established_sessions) {
            candidates.retain(|other| {
                observation.rivals.get(&other.node).is_some_and(|rival| self.attracts_traffic(rival.sessions))
            });
        }
        candidates
    }

    /// The candidates from which a leader names its successors, in order: the `healthy` ones, or else the degraded ones.
    fn successor_contacts(&self, observation: &Observation<'_>, healthy: &[Candidate]) -> Vec<Contact> {
        let candidates = if healthy.is_empty() { &observation.others.degraded } else { healthy };
        let mut rivals: Vec<_> = candidates.iter().filter_map(|other| observation.rivals.get(&other.node)).collect();
        // The leader must not fence itself for a node that attracts no traffic.
        if healthy.is_empty() {
            rivals.retain(|rival| self.attracts_traffic(rival.sessions));
        }
        rivals.into_iter().filter_map(|rival| rival.contact.clone()).collect()
    }

    /// Records which nodes are failing. Returns the end of the grace period if they share this node's fault.
    fn update_recovery(&mut self, now: Instant, observation: &Observation<'_>) -> Option<Instant> {
        let Observation { condition, rivals, others, .. } = observation;
        let own = HealthReport { health: condition.health, sessions: condition.established_sessions };
        let reports = rivals.values().map(|rival| {
            let report = HealthReport { health: rival.health, sessions: rival.sessions };
            (&rival.instance, report)
        });
        self.recovery.update(now, own, reports);

        let own = HealthReport::apart_from_degradation(condition.health, condition.impairment);
        let reports = rivals.values().map(|rival| {
            let report = HealthReport::apart_from_degradation(rival.health, rival.impairment);
            (&rival.instance, report)
        });
        self.degraded_recovery.update(now, own, reports);

        let has_healthy_candidate = others.healthy.iter().any(|other| !self.recovery.is_failing(&other.instance));
        let successors = if has_healthy_candidate { &others.healthy } else { &others.degraded };
        // A candidate that only lacked a session has not shared a failure of this node's health check.
        let ignores_degradation = !has_healthy_candidate || condition.health == NodeHealth::Unhealthy;
        let recovery = if ignores_degradation { &self.degraded_recovery } else { &self.recovery };
        recovery.grace_until(successors.iter().map(|other| other.instance.as_str()))
    }

    /// The candidates that report good health and have no fault, most preferred first.
    fn possible_successors(&self, observation: &Observation<'_>) -> Vec<Candidate> {
        let Observation { rivals, others, .. } = observation;
        let mut candidates = others.healthy.clone();
        candidates.retain(|candidate| !self.recovery.is_failing(&candidate.instance));
        // A node in a rack without uplink is still healthy until the loss has been confirmed, so it goes last.
        candidates.sort_by_key(|candidate| {
            let contact = rivals.get(&candidate.node).and_then(|rival| rival.contact.as_ref());
            contact.is_some_and(Contact::has_lost_uplink)
        });
        candidates
    }

    /// When to hand over if this node has lost BGP sessions, or lacks a family, that the best candidate has.
    fn compare_sessions(
        &mut self,
        now: Instant,
        observation: &Observation<'_>,
        successors: &[Candidate],
    ) -> Option<Instant> {
        if !self.policy.compares_sessions {
            return None;
        }
        let comparison = &mut self.session_comparison;
        let best_rival = successors.first().and_then(|candidate| observation.rivals.get(&candidate.node));
        let best_rival = best_rival.filter(|rival| !observation.has_more_families_than(rival));
        let best_sessions = best_rival.map_or(0, |rival| rival.sessions);
        let for_sessions = comparison.update(now, observation.condition.established_sessions, best_sessions);

        let lack = match best_rival {
            _ if !observation.lacks_family() => FamilyLack::NotThisNode,
            None => FamilyLack::NoCandidate,
            Some(rival) if rival.lacks_family() => FamilyLack::Shared,
            Some(_) => FamilyLack::OnlyThisNode,
        };
        let for_family = self.family_comparison.update(now, lack, comparison);
        [for_sessions, for_family].into_iter().flatten().min()
    }

    /// Which candidates claim before this node, and to which it fails back.
    fn compare_priorities(&self, now: Instant, observation: &Observation<'_>, successors: &[Candidate]) -> Ranking {
        let Some(own_priority) = self.policy.priority else { return Ranking::default() };
        // A candidate has a promise in force for as long as it acknowledges this node's heartbeats.
        let promises = &observation.evidence.promises;
        let mut candidates = Vec::new();
        for candidate in successors {
            let Some(rival) = observation.rivals.get(&candidate.node) else { continue };
            if observation.has_more_families_than(rival) {
                continue;
            }
            let acknowledges_heartbeats =
                rival.contact.as_ref().is_some_and(|contact| promises.contains_key(&contact.key));
            candidates.push(HealthyCandidate {
                candidate,
                priority: rival.priority,
                sessions: rival.sessions,
                acknowledges_heartbeats,
                lease_written_at: rival.written_at,
            });
        }
        let previous = &self.elector.situation().ranking;
        previous.updated(now, own_priority, observation.condition.established_sessions, &candidates)
    }

    /// Processes the result of a request. Returns the store's rejection, unless it repeats the previous one.
    pub fn handle_response(&mut self, at: Moment, Response { sent, input, outcome }: Response) -> Option<&str> {
        let previous_rejection = std::mem::replace(&mut self.rejection, outcome.rejection());
        if let Some(is_denied) = outcome.is_read_denied() {
            self.access.record_read(sent, is_denied);
        }
        self.lapses.record_request(sent, at.now);
        outcome.update_failure(at.now, &mut self.failure);
        self.handle(at, input);
        if self.rejection == previous_rejection { None } else { self.rejection.as_deref() }
    }

    /// Processes a watch event.
    pub fn handle(&mut self, at: Moment, input: Input) {
        if let Some(record) = input.record() {
            self.holder.observe(record, &self.identity);
            let last_renewal = self.history.renewed.clone();
            self.history.observe(at.now, record);
            // A new renewal shows that the store works. A follower sends no further request that could show it.
            if self.history.renewed != last_renewal {
                self.failure = None;
            }
        }
        self.elector.handle(at, input);
    }

    /// Returns the elector's next action, and records its events in the history.
    pub fn poll_action(&mut self, now: Instant) -> Option<Action> {
        self.history.is_ending = self.elector.is_ending();
        let mut action = self.elector.poll_action()?;
        if let Action::Create { record, .. } | Action::Update { record, .. } = &mut action {
            // No node has served a new Lease's VIPs, so their addresses may still belong to other hosts.
            if record.is_new() {
                record.annotations.insert(UNSERVED.to_owned(), "true".to_owned());
            }
            self.explain_write(record);
        }
        if let Action::Report(event) = &action {
            self.history.handle_event(event);
            self.explain_event(event);
            // The elector reports self-fencing as an expiry, which would mislead the operator.
            if self.is_self_fencing(now, event) {
                self.history.lost = Some(FENCED_REASON.to_owned());
            } else if *event == Event::Lost(Loss::Expired) {
                self.lapses.record_lapse(now);
            }
        }
        Some(action)
    }

    /// Notes in an offer or a release why this node gives the lease up, and remembers what a claim rests on.
    fn explain_write(&mut self, record: &mut Record) {
        let is_release = record.spec.holder().is_none();
        let is_offer = record.offered_to().is_some();
        let reason = if is_release || is_offer { Some(self.departure_reason()) } else { None };
        let needs_session = is_offer && self.elector.only_lacks_session();
        Departure::write(record, &self.identity, reason.as_deref(), needs_session);

        if let Some((basis, replaced)) = self.elector.claim_basis() {
            let last_holder = self.history.holder.as_ref().map(|holder| holder.node.as_str());
            self.pending_transition = Some(Transition::new(basis, replaced, last_holder));
        }
    }

    /// Adds the causes that the elector's event lacks to the history.
    fn explain_event(&mut self, event: &Event) {
        if let Event::BecameHolder { .. } = event {
            let renewal = || Transition::new(Basis::Renewed, None, Some(&self.identity));
            self.history.transition = Some(self.pending_transition.take().unwrap_or_else(renewal));
        } else if let Event::HandedOver { .. } = event {
            self.is_shutting_down = true;
        } else if let Event::Lost(loss @ (Loss::Released | Loss::Yielding)) = event {
            self.history.lost = Some(format!("{loss} ({})", self.departure_reason()));
        }
    }

    /// Why this leader gives the lease up.
    fn departure_reason(&self) -> String {
        let Situation { health, outranked_at, .. } = self.elector.situation();
        let reason = &self.health_reason;
        match health {
            _ if self.is_shutting_down || self.elector.is_handing_over() => SHUTDOWN_REASON.to_owned(),
            _ if self.elector.is_leaving() => "it no longer takes part in the election".to_owned(),
            NodeHealth::Drained => reason.clone(),
            NodeHealth::Unhealthy => format!("unhealthy: {reason}"),
            NodeHealth::Disconnected => format!("degraded: {reason}"),
            NodeHealth::Healthy if outranked_at.is_some() => "it has fewer BGP sessions or address families".to_owned(),
            NodeHealth::Healthy if self.elector.failback().is_some() => "fail-back to a higher priority".to_owned(),
            // It has recovered between its decision to yield and the release.
            NodeHealth::Healthy | NodeHealth::Unknown | NodeHealth::Starting => "it was unhealthy".to_owned(),
        }
    }

    /// Whether `event` reports that the leader has stopped because its successors no longer acknowledge heartbeats,
    /// rather than because its entitlement has expired.
    pub fn is_self_fencing(&self, now: Instant, event: &Event) -> bool {
        let is_expiry = matches!(event, Event::Lost(Loss::Expired));
        is_expiry && self.elector.protection(now).is_some_and(|protection| protection.is_fenced)
    }

    /// Processes the deadlines that have passed at `at`.
    pub fn handle_timeout(&mut self, at: Moment) {
        self.elector.handle_timeout(at);
        if let Some(holdover) = &mut self.policy.initial_holdover {
            holdover.handle_timeout(at.now);
        }
    }

    /// When to call [`Self::handle_timeout`] next, after a call at `now`.
    pub fn next_deadline(&self, now: Instant) -> Option<Instant> {
        let holdover_deadline = self.policy.initial_holdover.as_ref().and_then(|holdover| holdover.deadline(now));
        [self.elector.next_deadline(), self.elector.failover_deadline(now), holdover_deadline]
            .into_iter()
            .flatten()
            .min()
    }

    /// What this node may do with the lease's VIPs.
    pub fn grant(&mut self, now: Instant) -> Grant {
        let leadership = self.elector.leadership(now);
        if let Some(grant) = self.initial_grant(&leadership) {
            return grant;
        }
        let tenure = self.tenure();
        let health = self.elector.situation().health;
        let lease_grant = self.policy.rule.grant(now, &leadership, health, self.access).at(tenure);
        let lease_grant = self.elector.fence().apply(lease_grant);
        self.elector.holdover(now).unwrap_or(lease_grant)
    }

    /// The grant of the initial holdover, which the first holder of the Lease ends.
    fn initial_grant(&mut self, leadership: &Leadership) -> Option<Grant> {
        let holdover = self.policy.initial_holdover.as_mut()?;
        match leadership {
            Leadership::Held { .. } | Leadership::Follower { holder: Some(_), .. } => holdover.end(),
            Leadership::Follower { holder: None, .. } => {}
        }
        holdover.grant()
    }

    /// Whether this node can confirm that its route is gone, given its current `grant`. `are_vips_gone` is called only
    /// if the result depends on it.
    pub fn confirmation(&self, now: Instant, grant: Grant, are_vips_gone: impl FnOnce() -> bool) -> Confirmation {
        let Some(term) = self.elector.awaited_withdrawal() else { return Confirmation::NotNeeded };
        if is_route_withdrawn(now, grant, are_vips_gone) {
            Confirmation::Withdrawn(term)
        } else {
            Confirmation::Pending
        }
    }

    /// The phase of this node's term as leader.
    fn tenure(&self) -> Tenure {
        if self.elector.is_ending() {
            Tenure::Ending
        } else if self.history.is_unserved() {
            Tenure::First
        } else {
            Tenure::Settled
        }
    }
}

/// Whether the route that this node has advertised as the leader is gone.
fn is_route_withdrawn(now: Instant, grant: Grant, are_vips_gone: impl FnOnce() -> bool) -> bool {
    match grant {
        // A standby route has replaced the leader's.
        Grant::Advertise { term: None, .. } => true,
        // A handover still overlaps.
        Grant::Advertise { .. } if grant.is_active(now) => false,
        Grant::Advertise { .. } | Grant::Bind { .. } | Grant::Withdraw(_) => are_vips_gone(),
    }
}

#[cfg(test)]
mod tests;
