//! The coordinator's role: decides whether this node knows enough to plan, runs the planner, and chooses how to store
//! the result. `commands` then sends the writes.
//!
//! Every node has this part. A follower keeps the grace period and the planner up to date, because it may be next.

use std::sync::Arc;

use super::super::grace::Grace;
use super::super::membership::{Membership, RequestFailure, Response};
use super::super::plan::Node;
use super::super::planner::{Decision, Planner, PlannerInputs};
use super::super::recovery::was_recently_disconnected;
use super::super::report::{MemberState, Profile};
use super::super::storage::Form;
use super::super::succession::Assigner;
use super::commands::NeededWrite;
use super::fallback::{Fallback, LeaseStep};
use super::types::{AgentInputs, AgentSettings, WatchScope};
use super::view::View;
use crate::election::elector::Moment;
use vipcast_base::time::Instant;

/// An owner that expired this many retry periods before a change of the coordinator suggests an API outage.
const LONG_EXPIRED_PERIODS: u32 = 2;

/// What this node knows at an evaluation.
#[derive(Clone, Copy)]
pub(super) struct Knowledge<'a> {
    pub(super) view: &'a View,
    pub(super) inputs: &'a AgentInputs<'a>,
    pub(super) membership: &'a Membership,
    /// The profile that this node publishes.
    pub(super) profile: &'a Profile,
}

#[derive(Clone, Debug)]
pub(super) struct Coordinator {
    settings: Arc<AgentSettings>,
    /// Whether this node held the Services lease at the last evaluation.
    is_active: bool,
    /// `None` if there is no election.
    planner: Option<Planner>,
    /// Postpones revocations after an API outage.
    grace: Grace,
    /// What the last evaluation has decided to store and to revoke.
    decision: Decision,
    /// Whether the plan in `decision` is to be stored whole or in shards. `None` if there is no plan to store.
    form: Option<Form>,
    cells: Assigner,
}

impl Coordinator {
    pub(super) fn new(settings: Arc<AgentSettings>) -> Self {
        let AgentSettings { lease, node, strategy, fences, announce_mode, .. } = &*settings;
        let uses_arp = announce_mode.uses_arp();
        let planner = strategy.map(|strategy| Planner::new(lease.clone(), node, strategy, *fences, uses_arp));
        let grace = Grace::new(lease.retry_period);
        let cells = Assigner::default();
        Self { settings, is_active: false, planner, grace, decision: Decision::default(), form: None, cells }
    }

    pub(super) const fn decision(&self) -> &Decision {
        &self.decision
    }

    /// Gives the other members time to renew.
    pub(super) fn note_outage(&mut self, now: Instant) {
        self.grace.note_outage(now);
    }

    /// Notes that routes were advertised under the leases until `now`. They may outlast the leases.
    pub(super) fn note_legacy_owners(&mut self, now: Instant) {
        if let Some(planner) = &mut self.planner {
            planner.note_legacy_owners(now);
        }
    }

    /// Notes a response that `membership` has yet to handle. Returns whether it needs an evaluation.
    pub(super) fn note_response(&mut self, now: Instant, response: &Response, membership: &Membership) -> bool {
        let is_slow = match response {
            Response::Failed(RequestFailure::Unavailable(_)) => true,
            Response::Failed(RequestFailure::Conflict | RequestFailure::Denied(_)) => false,
            // If this write was slow, those of the other members may have been too.
            Response::Wrote(_) => membership.session().store().waited(now) > self.settings.lease.retry_period,
            // A write that has timed out is followed by a read, and the grace period must last until the next write.
            Response::Read(_) => self.has_slow_request(now, membership),
        };
        if is_slow {
            self.note_slow_request(now, membership);
        }

        let is_renewal = matches!(response, Response::Wrote(_));
        if is_renewal && let Some(sent) = membership.sent_at() {
            self.grace.note_renewal(sent);
        }
        // Each renewal may end the grace period of a silent member.
        is_renewal && self.is_active && self.grace.delays_revocations(now)
    }

    /// Whether a request for the member Lease has been in flight for more than a retry period.
    fn has_slow_request(&self, now: Instant, membership: &Membership) -> bool {
        membership.sent_at().is_some_and(|sent| now > sent + self.settings.lease.retry_period)
    }

    /// Gives the other members time to renew, because a request for the member Lease has failed or was slow.
    fn note_slow_request(&mut self, now: Instant, membership: &Membership) {
        let recovery_time = membership.session().recovery_time(now);
        self.grace.note_slow_request(now, recovery_time);
    }

    /// Assigns the members to cells. `None` unless this node coordinates a large cluster.
    pub(super) fn assign_cells(
        &mut self,
        now: Instant,
        view: &View,
        is_large: bool,
        is_api_failing: bool,
    ) -> Option<&Assigner> {
        if !is_large || !self.is_active {
            self.cells = Assigner::default();
            return None;
        }
        // Only live members get a cell. A narrower watch misses some, and after an API outage all look dead until they
        // have renewed.
        if view.listed_scope == Some(WatchScope::All) && !is_api_failing && !self.grace.is_active(now) {
            self.cells.update(now, self.settings.lease.retry_period, &view.roster);
        }
        Some(&self.cells)
    }

    /// Takes up or leaves the role, and decides what to store and to revoke.
    pub(super) fn evaluate(&mut self, at: Moment, known: Knowledge<'_>, fallback: &mut Fallback) {
        let was_active = self.is_active;
        self.is_active = known.inputs.term.is_some();
        if was_active && !self.is_active {
            self.forget();
        }
        // A new coordinator may have missed an API outage, after which the owners need time to renew.
        if self.is_active && !was_active && self.has_long_expired_owner(at.now, known.view) {
            self.grace.note_outage(at.now);
        }
        // After an outage, a revocation could overtake the response that starts the grace period.
        if self.is_active && self.has_slow_request(at.now, known.membership) {
            self.note_slow_request(at.now, known.membership);
        }

        let decision = self.decide(at, known, fallback);
        self.form = decision.as_ref().map(|decision| known.view.plan_store.form_for(&decision.plan));
        self.decision = decision.unwrap_or_default();
    }

    /// Makes the next round of planning evaluate all addresses.
    pub(super) fn forget(&mut self) {
        if let Some(planner) = &mut self.planner {
            planner.forget();
        }
    }

    /// The next write. `failed` are the owners whose epochs this node revokes as their successor.
    pub(super) fn needed_write<'a>(
        &'a self,
        view: &'a View,
        failed: impl Iterator<Item = &'a Node>,
    ) -> Option<NeededWrite<'a>> {
        let mut members = failed.chain(&self.decision.revoke).filter_map(|node| view.roster.get(node));
        // This node revokes its own epoch only if the API denies its renewals. If they are merely late, a revocation
        // would only make it announce everything again.
        let may_revoke_self = view.failures.was_member_denied();
        let revoked = members.find(|member| member.report.instance != self.settings.instance || may_revoke_self);
        // A revocation comes first, because the plan cannot reassign the member's addresses without it.
        if let Some(member) = revoked {
            return Some(NeededWrite::Revocation(member));
        }

        let form = self.form?;
        let plan = &self.decision.plan;
        if view.plan_store.is_up_to_date(plan, form) { None } else { Some(NeededWrite::Plan(plan, form)) }
    }

    /// Whether an owner expired well before this node could acquire the Services lease, which suggests an API outage.
    fn has_long_expired_owner(&self, now: Instant, view: &View) -> bool {
        let Some(plan) = view.plan_store.plan() else { return false };
        let mut owners = plan.epochs.keys().filter_map(|node| view.roster.get(node));
        let limit = self.settings.lease.retry_period * LONG_EXPIRED_PERIODS;
        owners.any(|owner| owner.report.state == MemberState::Active && owner.expires_at() + limit < now)
    }

    /// Runs a round of planning, unless the leases decide. `None` if this node is not the coordinator or lacks
    /// information.
    fn decide(&mut self, at: Moment, known: Knowledge<'_>, fallback: &mut Fallback) -> Option<Decision> {
        let Knowledge { view, inputs, .. } = known;
        let term = inputs.term?;
        if !self.can_plan(known) || self.has_unreported_disconnection(at.now, known) {
            return None;
        }

        match fallback.decide(at, view, inputs, term) {
            LeaseStep::Wait => return None,
            LeaseStep::Store(decision) => return Some(*decision),
            LeaseStep::RunPlanner => {}
        }

        // A plan with a missing shard is replaced by an empty one. An owner whose member Lease is gone cannot
        // acknowledge that, and may still serve.
        if view.plan_store.lost_owners().any(|node| view.roster.get(node).is_none()) {
            self.planner.as_mut()?.await_missing_owner(at.now);
        }
        let planner_inputs = PlannerInputs {
            at,
            demands: inputs.demands,
            roster: &view.roster,
            inventory: inputs.inventory,
            term,
            grace: &self.grace,
        };
        let mut decision = self.planner.as_mut()?.plan(view.plan_store.base(), planner_inputs);
        // The planner copies this flag from the stored plan, but runs only once a suspension is over.
        decision.plan.is_suspended = false;
        Some(decision)
    }

    /// Whether this node knows all members, so that it may write a plan.
    fn can_plan(&self, Knowledge { view, inputs, membership, .. }: Knowledge<'_>) -> bool {
        // Under a narrower watch, live members would look missing.
        if view.listed_scope != Some(WatchScope::All) || inputs.is_released {
            return false;
        }

        // The first plan must not be made before this node is among the members, unless it cannot become one: another
        // process has taken its member Lease, or the API denies it although other nodes follow a plan.
        let own_member = view.roster.get(&self.settings.node);
        let is_member = own_member.is_some_and(|member| member.report.instance == self.settings.instance);
        let is_denied_under_plan = view.plan_store.base().is_some() && view.failures.was_member_denied();
        let cannot_join = membership.is_taken() || is_denied_under_plan;
        is_member || cannot_join
    }

    /// Whether the roster shows this node as connected throughout, although it was not. The planner would give it the
    /// addresses of nodes that have reported the same fault.
    fn has_unreported_disconnection(&self, now: Instant, Knowledge { view, profile, .. }: Knowledge<'_>) -> bool {
        let Some(own_member) = view.roster.get(&self.settings.node) else { return false };
        // The Lease expires if the report cannot be stored, which ends the wait.
        let is_candidate = own_member.report.instance == self.settings.instance && own_member.is_alive(now);
        let is_reported = was_recently_disconnected(&own_member.report.profile);
        is_candidate && !is_reported && was_recently_disconnected(profile)
    }
}
