//! Coexistence with kube-vip and older releases, whose addresses follow leases. See "Mixed clusters" in
//! docs/design/placement.md.

use std::ops::ControlFlow;
use std::time::Duration;

use super::super::choice::Strategy;
use super::super::demand::{History, by_precedence};
use super::super::plan::{Entry, Node, Phase, Plan};
use super::super::planner::{Decision, next_revision};
use super::super::report::MemberState;
use super::{Agent, AgentInputs, PlacementMode};
use crate::base::time::Instant;
use crate::ownership::election::elector::Moment;
use crate::ownership::legacy::{Census, Holder};

/// How long addresses stay after kube-vip or an older vipcast has taken over, so that it can announce them first.
const FALLBACK_OVERLAP: Duration = Duration::from_millis(1500);

impl Agent {
    /// Whether addresses would follow a lease each, rather than the one Services lease.
    fn has_service_leases(&self) -> bool {
        self.settings.strategy == Some(Strategy::Spread)
    }

    pub(super) fn follows_service_leases(&self) -> bool {
        self.mode == PlacementMode::Leases && self.has_service_leases()
    }

    /// Switches between the plan and the leases.
    pub(super) fn update_mode(&mut self, at: Moment, inputs: &AgentInputs<'_>) {
        let mode = self.next_mode(inputs);
        let followed_leases = self.mode == PlacementMode::Leases;
        let follows_leases = mode == PlacementMode::Leases;
        self.mode = mode;

        if follows_leases && !followed_leases {
            let limit = self.membership.until().unwrap_or(at.now).min(at.now + FALLBACK_OVERLAP);
            self.duties.hand_over(limit);
            // The assignments in the old plan must not apply again when the plan returns.
            if self.membership.epoch().is_some() {
                self.membership.renew_epoch(at);
            }
        }
        if (follows_leases || followed_leases)
            && let Some(planner) = &mut self.planner
        {
            planner.inherit(at.now);
            self.fell_back_at = self.store.plan().map(|plan| plan.revision);
        }
    }

    fn next_mode(&self, inputs: &AgentInputs<'_>) -> PlacementMode {
        // If a plan exists, even one with a missing shard, other nodes follow it, so a node that cannot join serves nothing.
        // If the watch has not shown whether one exists, one denial is not enough: an API server that has just started also
        // denies requests.
        if self.store.base().is_none() && self.is_denied() && (self.listed.is_some() || self.denials > 1) {
            return PlacementMode::Leases;
        }

        // A lease stays in force until a coordinator has adopted its holder.
        let may_hold_lease = self.has_service_leases() || inputs.term.is_some();
        let is_plan_unchanged = self.store.plan().map(|plan| plan.revision) == self.fell_back_at;
        if self.mode == PlacementMode::Leases && may_hold_lease && is_plan_unchanged {
            return PlacementMode::Leases;
        }

        match (inputs.holder, self.store.plan()) {
            (Holder::Foreign, _) => PlacementMode::Leases,
            (Holder::Unknown, _) | (Holder::Placing, None) => PlacementMode::Pending,
            (Holder::Placing, Some(plan)) if plan.is_suspended && self.has_service_leases() => PlacementMode::Leases,
            (Holder::Placing, Some(_)) => PlacementMode::Placed,
        }
    }

    /// The coordinator's decision while leases matter: to wait, to suspend the plan, or to adopt their holders.
    /// Continues if the planner decides.
    pub(super) fn decide_for_leases(
        &mut self,
        at: Moment,
        inputs: &AgentInputs<'_>,
        mut term: u64,
    ) -> ControlFlow<Option<Decision>> {
        if self.has_service_leases() {
            let is_mixed = match inputs.census {
                Census::Unknown => return ControlFlow::Break(None),
                Census::Older => true,
                // The Lease of a node that was removed long ago is no reason to move addresses.
                Census::PerhapsOlder => self.mode != PlacementMode::Placed,
                Census::Current => false,
            };
            if let Some(decision) = self.suspend(at.now, is_mixed) {
                return ControlFlow::Break(Some(decision));
            }
            // Terms are roughly Unix seconds, so this one is not older than that of any adopted lease.
            term = term.max(at.wall.seconds());
        }

        if self.mode != PlacementMode::Leases {
            return ControlFlow::Continue(());
        }
        let adopted = self.adopt(inputs, term);
        ControlFlow::Break(adopted.map(|plan| Decision { is_made: true, plan, ..Decision::default() }))
    }

    /// A suspended plan, if all nodes have to follow the per-Service leases.
    fn suspend(&mut self, now: Instant, is_mixed: bool) -> Option<Decision> {
        let revision = self.store.plan().map_or(0, |plan| plan.revision);
        // A member that has fallen back on its own would serve addresses beside their owners in the plan.
        let is_split = self.mode != PlacementMode::Leases
            && self.roster.alive(now).any(|(_, member)| member.report.progress.follows_leases == Some(revision));

        // After the last older release has gone, wait until this node has seen the holder of every lease.
        let is_upgraded = !is_mixed && self.mode == PlacementMode::Leases;
        self.upgraded_since = is_upgraded.then(|| self.upgraded_since.unwrap_or(now));
        let deadline = self.upgraded_since.map(|since| since + self.settings.lease.duration).filter(|due| now < *due);
        if !is_mixed && !is_split && deadline.is_none() {
            return None;
        }

        let plan = Plan { revision, is_suspended: true, ..Plan::default() };
        Some(Decision { is_made: true, plan, deadline, ..Decision::default() })
    }

    /// A plan that leaves every address with the holder of its lease. `None` while a holder is not yet entitled to
    /// serve under a plan.
    fn adopt(&self, inputs: &AgentInputs<'_>, term: u64) -> Option<Plan> {
        let since = next_revision(self.store.base(), &self.roster);
        // The new revision makes even an empty plan differ from the stored one.
        let mut plan = Plan { revision: since, ..Plan::default() };
        for demand in by_precedence(inputs.demands) {
            let Some(holder) = (inputs.lease_holder)(demand).filter(|node| demand.allows(node)) else { continue };
            let Some(member) = self.roster.get(&holder) else { continue };
            match member.report.state {
                MemberState::Revoked => continue,
                MemberState::Idle => return None,
                MemberState::Active => {}
            }

            let owner = Node::from(holder);
            plan.epochs.insert(owner.clone(), member.report.epoch);
            let needs_probe = self.settings.announce_mode.uses_arp() && demand.history == History::New;
            let entry = Entry { owner, term, prepend: 0, needs_probe, phase: Phase::Starting { since } };
            plan.entries.entry(demand.address).or_insert(entry);
        }
        Some(plan)
    }
}
