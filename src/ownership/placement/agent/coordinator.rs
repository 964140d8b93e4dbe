//! The agent's decisions as coordinator, and the commands that carry them out.

use std::ops::ControlFlow;

use super::super::plan::Plan;
use super::super::planner::{Decision, PlannerInputs, next_revision};
use super::super::report::{MemberState, Progress, Report};
use super::super::roster::Member;
use super::{Agent, AgentInputs, Command, SentCommand, WatchScope};
use crate::base::time::Instant;
use crate::ownership::election::elector::Moment;

impl Agent {
    /// Whether an owner expired well before this node could acquire the Services lease, which suggests an API outage.
    pub(super) fn has_long_expired_owner(&self, now: Instant) -> bool {
        let mut owners = self.plan.iter().flat_map(|plan| plan.epochs.keys()).filter_map(|node| self.roster.get(node));
        let limit = self.settings.lease.retry_period * 2;
        owners.any(|owner| owner.report.state == MemberState::Active && owner.expires_at() + limit < now)
    }

    /// The coordinator's decision; `None` if this node is not the coordinator or lacks information.
    pub(super) fn decide(&mut self, at: Moment, inputs: &AgentInputs<'_>) -> Option<Decision> {
        let term = inputs.term?;
        if self.listed != Some(WatchScope::All) || self.is_released {
            return None;
        }

        // The first plan must not be made before this node is among the members, unless it cannot become one.
        let own = self.roster.get(&self.settings.node);
        let is_member = own.is_some_and(|own| own.report.instance == self.settings.instance);
        let is_barred = self.membership.is_taken() || (self.plan.is_some() && self.denials > 0);
        if !is_member && !is_barred {
            return None;
        }

        if let ControlFlow::Break(decision) = self.decide_for_leases(at, inputs, term) {
            return decision;
        }

        let inputs = PlannerInputs {
            at,
            demands: inputs.demands,
            roster: &self.roster,
            inventory: inputs.inventory,
            term,
            grace: &self.grace,
        };
        let mut decision = self.planner.as_mut()?.plan(self.plan.as_ref(), inputs);
        decision.plan.is_suspended = false;
        Some(decision)
    }

    /// The command to send now, if any, and otherwise when to ask again.
    pub(super) fn command(&mut self, now: Instant) -> Result<Command, Option<Instant>> {
        // A revocation comes first, because the plan cannot reassign the member's addresses without it.
        let revoked = self.member_to_revoke();
        let version = match revoked {
            Some(member) => Some(member.version.clone()),
            None if self.has_unstored_plan() => self.stored_plan.as_ref().map(|lease| lease.version.clone()),
            None => return Err(None),
        };

        if let Some(sent) = &self.sent {
            let Some(completed_at) = sent.completed_at else { return Err(None) };
            // The watch gets time to show the effect of the last command before it is repeated.
            let retry_at = completed_at + self.settings.lease.retry_period;
            if sent.version == version && now < retry_at {
                return Err(Some(retry_at));
            }
        }

        let awaited = revoked.map(|member| (member.report.node.clone(), member.version.clone()));
        let command = if let Some(member) = revoked {
            let report = Report { state: MemberState::Revoked, progress: Progress::default(), ..member.report.clone() };
            Command::Revoke { version: member.version.clone(), report: Box::new(report) }
        } else {
            let revision = next_revision(self.plan.as_ref(), &self.roster);
            Command::Plan { version: version.clone(), plan: Plan { revision, ..self.decision.plan.clone() } }
        };
        self.sent = Some(SentCommand { version, completed_at: None });
        self.watch_check.sending(awaited);
        Ok(command)
    }

    /// The next member whose epoch this node revokes, as its successor or as the coordinator.
    fn member_to_revoke(&self) -> Option<&Member> {
        let nodes = self.succession.failed().chain(&self.decision.revoke);
        let mut members = nodes.filter_map(|node| self.roster.get(node));
        // If this node's own renewals are late, a revocation would only make it announce everything again.
        members.find(|member| member.report.instance != self.settings.instance || self.denials > 0)
    }

    fn has_unstored_plan(&self) -> bool {
        let is_stored = self.stored_plan.as_ref().is_some_and(|lease| lease.is_valid);
        self.decision.is_made && (!is_stored || self.plan.as_ref() != Some(&self.decision.plan))
    }
}
