//! The agent's decisions as coordinator, and the commands that carry them out.

use std::time::Duration;

use super::super::membership::NextRequest;
use super::super::planner::{Decision, PlannerInputs, next_revision};
use super::super::report::{MemberState, Progress, Report};
use super::super::roster::Member;
use super::super::storage::Form;
use super::legacy::LeaseStep;
use super::{Agent, AgentInputs, Command, SentCommand, WatchScope};
use crate::base::time::Instant;
use crate::ownership::election::elector::Moment;

/// How long the plan stays unsharded after the last renewal of an older release that owns no address.
const OLDER_MEMBER_MEMORY: Duration = Duration::from_secs(600);

impl Agent {
    /// Whether an owner expired well before this node could acquire the Services lease, which suggests an API outage.
    pub(super) fn has_long_expired_owner(&self, now: Instant) -> bool {
        let Some(plan) = self.store.plan() else { return false };
        let mut owners = plan.epochs.keys().filter_map(|node| self.roster.get(node));
        let limit = self.settings.lease.retry_period * 2;
        owners.any(|owner| owner.report.state == MemberState::Active && owner.expires_at() + limit < now)
    }

    /// The coordinator's decision; `None` if this node is not the coordinator or lacks information.
    pub(super) fn decide(&mut self, at: Moment, inputs: &AgentInputs<'_>) -> Option<Decision> {
        let term = inputs.term?;
        // Under a narrower watch, live members would look missing.
        if self.listed != Some(WatchScope::All) || self.is_released {
            return None;
        }

        // The first plan must not be made before this node is among the members, unless it cannot become one.
        let own = self.roster.get(&self.settings.node);
        let is_member = own.is_some_and(|own| own.report.instance == self.settings.instance);
        let is_barred = self.membership.is_taken() || (self.store.base().is_some() && self.denials > 0);
        if !is_member && !is_barred {
            return None;
        }

        match self.decide_for_leases(at, inputs, term) {
            LeaseStep::Wait => return None,
            LeaseStep::Store(decision) => return Some(*decision),
            LeaseStep::RunPlanner => {}
        }

        // An owner whose member Lease is gone cannot acknowledge the replacement plan, and may still serve.
        if self.store.lost_owners().any(|node| self.roster.get(node).is_none()) {
            self.planner.as_mut()?.await_missing_owner(at.now);
        }
        let inputs = PlannerInputs {
            at,
            demands: inputs.demands,
            roster: &self.roster,
            inventory: inputs.inventory,
            term,
            grace: &self.grace,
            form: self.store.form(),
            compatibility: self.store.compatibility(self.has_older_member(at.now)),
        };
        let mut decision = self.planner.as_mut()?.plan(self.store.base(), inputs);
        decision.plan.is_suspended = false;
        Some(decision)
    }

    /// Whether a member that may still run cannot read a sharded plan. Its liveness does not tell, because all members
    /// look dead after an API outage.
    fn has_older_member(&self, now: Instant) -> bool {
        self.roster.iter().any(|(node, member)| {
            if member.report.profile.reads_shards {
                return false;
            }
            let is_named = self.store.base().is_some_and(|plan| plan.epochs.contains_key(node));
            let is_recent = member.is_plausible && now < member.changed + OLDER_MEMBER_MEMORY;
            member.report.state != MemberState::Revoked && (is_named || is_recent)
        })
    }

    /// The form in which to store the decision.
    pub(super) fn choose_form(&self, now: Instant) -> Form {
        let plan = &self.decision.plan;
        // An owner whose Lease was deleted may be an older release, and would stop serving.
        let has_unknown_owner =
            self.store.form() == Form::Whole && plan.epochs.keys().any(|node| self.roster.get(node).is_none());
        // The process that replaces this one may be an older release, and the next coordinator.
        let prefers_whole = self.profile.is_leaving() || has_unknown_owner || self.has_older_member(now);
        self.store.form_for(plan, prefers_whole)
    }

    /// The command to send now, if any, and otherwise when to poll again.
    pub(super) fn command(&mut self, now: Instant) -> NextRequest<Command> {
        // A revocation comes first, because the plan cannot reassign the member's addresses without it.
        let revoked = self.member_to_revoke();
        let version = match revoked {
            Some(member) => Some(member.version.clone()),
            None if self.has_unstored_plan() => self.store.version().cloned(),
            None => return NextRequest::Idle,
        };

        if let Some(sent) = &self.sent {
            let Some(completed_at) = sent.completed_at else { return NextRequest::Idle };
            // The watch gets time to show the effect of the last command before it is repeated.
            let retry_at = completed_at + self.settings.lease.retry_period;
            if sent.version == version && now < retry_at {
                return NextRequest::At(retry_at);
            }
        }

        let revoked_lease = revoked.map(|member| (member.report.node.clone(), member.version.clone()));
        let command = if let Some(member) = revoked {
            let report = Report { state: MemberState::Revoked, progress: Progress::default(), ..member.report.clone() };
            Command::Revoke { version: member.version.clone(), report: Box::new(report) }
        } else {
            let revision = next_revision(self.store.base(), &self.roster);
            Command::Plan(Box::new(self.store.write(&self.decision.plan, revision, self.form)))
        };
        self.sent = Some(SentCommand { version, completed_at: None });
        self.watch_check.sending(revoked_lease);
        NextRequest::Send(command)
    }

    /// The next member whose epoch this node revokes, as its successor or as the coordinator.
    fn member_to_revoke(&self) -> Option<&Member> {
        let nodes = self.succession.failed().chain(&self.decision.revoke);
        let mut members = nodes.filter_map(|node| self.roster.get(node));
        // If this node's own renewals are late, a revocation would only make it announce everything again.
        let may_revoke_self = self.denials > 0;
        members.find(|member| member.report.instance != self.settings.instance || may_revoke_self)
    }

    fn has_unstored_plan(&self) -> bool {
        self.decision.is_made && !self.store.holds(&self.decision.plan, self.form)
    }
}
