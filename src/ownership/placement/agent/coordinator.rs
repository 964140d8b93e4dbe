//! The agent as coordinator: decides whether it knows enough to plan, runs the planner, and chooses how to store the
//! result. `commands` then sends the writes.

use std::time::Duration;

use super::super::plan::Plan;
use super::super::planner::{Decision, PlannerInputs};
use super::super::recovery::was_recently_disconnected;
use super::super::report::MemberState;
use super::super::storage::Form;
use super::fallback::LeaseStep;
use super::{Agent, AgentInputs, WatchScope};
use crate::base::time::Instant;
use crate::ownership::election::elector::Moment;

/// How long the plan stays unsharded after the last renewal of an older release that owns no address.
const OLDER_MEMBER_MEMORY: Duration = Duration::from_secs(600);
/// An owner that expired this many retry periods before a change of the coordinator suggests an API outage.
const LONG_EXPIRED_PERIODS: u32 = 2;

impl Agent {
    /// Whether an owner expired well before this node could acquire the Services lease, which suggests an API outage.
    pub(super) fn has_long_expired_owner(&self, now: Instant) -> bool {
        let Some(plan) = self.plan_store.plan() else { return false };
        let mut owners = plan.epochs.keys().filter_map(|node| self.roster.get(node));
        let limit = self.settings.lease.retry_period * LONG_EXPIRED_PERIODS;
        owners.any(|owner| owner.report.state == MemberState::Active && owner.expires_at() + limit < now)
    }

    /// Runs a round of planning, unless the leases decide. `None` if this node is not the coordinator or lacks
    /// information.
    pub(super) fn decide(&mut self, at: Moment, inputs: &AgentInputs<'_>) -> Option<Decision> {
        let term = inputs.term?;
        if !self.can_plan() || self.has_unreported_disconnection(at.now) {
            return None;
        }

        match self.decide_for_leases(at, inputs, term) {
            LeaseStep::Wait => return None,
            LeaseStep::Store(decision) => return Some(*decision),
            LeaseStep::RunPlanner => {}
        }

        // A plan with a missing shard is replaced by an empty one. An owner whose member Lease is gone cannot
        // acknowledge that, and may still serve.
        if self.plan_store.lost_owners().any(|node| self.roster.get(node).is_none()) {
            self.planner.as_mut()?.await_missing_owner(at.now);
        }
        let planner_inputs = PlannerInputs {
            at,
            demands: inputs.demands,
            roster: &self.roster,
            inventory: inputs.inventory,
            term,
            grace: &self.grace,
            form: self.plan_store.form(),
            compatibility: self.plan_store.compatibility(self.has_older_member(at.now)),
        };
        let mut decision = self.planner.as_mut()?.plan(self.plan_store.base(), planner_inputs);
        // The planner copies this flag from the stored plan, but runs only once a suspension is over.
        decision.plan.is_suspended = false;
        Some(decision)
    }

    /// Whether this node knows all members, so that it may write a plan.
    fn can_plan(&self) -> bool {
        // Under a narrower watch, live members would look missing.
        if self.listed_scope != Some(WatchScope::All) || self.is_released {
            return false;
        }

        // The first plan must not be made before this node is among the members, unless it cannot become one: another
        // process has taken its member Lease, or the API denies it although other nodes follow a plan.
        let own_member = self.roster.get(&self.settings.node);
        let is_member = own_member.is_some_and(|member| member.report.instance == self.settings.instance);
        let is_denied_under_plan = self.plan_store.base().is_some() && self.failures.was_member_denied();
        let cannot_join = self.membership.is_taken() || is_denied_under_plan;
        is_member || cannot_join
    }

    /// Whether the roster shows this node as connected throughout, although it was not. The planner would give it the
    /// addresses of nodes that have reported the same fault.
    fn has_unreported_disconnection(&self, now: Instant) -> bool {
        let Some(own_member) = self.roster.get(&self.settings.node) else { return false };
        // The Lease expires if the report cannot be stored, which ends the wait.
        let is_candidate = own_member.report.instance == self.settings.instance && own_member.is_alive(now);
        let is_reported = was_recently_disconnected(&own_member.report.profile);
        is_candidate && !is_reported && was_recently_disconnected(&self.profile)
    }

    /// Whether a member that may still run cannot read a sharded plan. Its liveness does not tell, because all members
    /// look dead after an API outage.
    fn has_older_member(&self, now: Instant) -> bool {
        self.roster.iter().any(|(node, member)| {
            if member.report.profile.reads_shards {
                return false;
            }
            // An owner counts however long it has been silent, and any other member for a limited time.
            let is_in_plan = self.plan_store.base().is_some_and(|plan| plan.epochs.contains_key(node));
            let is_recent = member.was_running && now < member.changed_at + OLDER_MEMBER_MEMORY;
            member.report.state != MemberState::Revoked && (is_in_plan || is_recent)
        })
    }

    /// The form in which to store `plan`. Older releases can read only a plan that is not sharded.
    pub(super) fn choose_form(&self, now: Instant, plan: &Plan) -> Form {
        // An owner whose Lease was deleted may be an older release, and would stop serving.
        let has_unknown_owner =
            self.plan_store.form() == Form::Whole && plan.epochs.keys().any(|node| self.roster.get(node).is_none());
        // The process that replaces this one may be an older release, and the next coordinator.
        let prefers_whole = self.profile.is_leaving() || has_unknown_owner || self.has_older_member(now);
        self.plan_store.form_for(plan, prefers_whole)
    }
}
