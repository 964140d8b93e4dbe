//! Coexistence with kube-vip, which knows no plan: it serves an address while it holds the lease for it.
//!
//! While kube-vip holds the Services lease, this node *falls back* to those leases. With a lease per Service, the
//! coordinator makes all nodes do so by storing a *suspended* plan. Afterwards it *adopts* the holders: the first plan
//! leaves each address where it is. See "Mixed clusters" in docs/design/placement.md.

use std::sync::Arc;

use super::super::choice::Strategy;
use super::super::demand::{History, by_precedence};
use super::super::plan::{Entry, Node, Phase, Plan};
use super::super::planner::{Decision, next_revision};
use super::super::report::MemberState;
use super::types::{AgentInputs, AgentSettings, PlacementMode};
use super::view::View;
use crate::election::elector::Moment;
use crate::kube_vip::Holder;
use vipcast_base::time::Instant;
use vipcast_base::vip::FenceAttributes;

/// What the leases leave for the coordinator to do.
pub(super) enum LeaseStep {
    /// Nothing, until the holders are entitled to serve.
    Wait,
    /// Store a plan that is suspended, or that adopts the holders.
    Store(Box<Decision>),
    /// The leases do not matter, so the planner decides.
    RunPlanner,
}

/// Decides whether the plan or the leases assign the addresses.
#[derive(Clone, Debug)]
pub(super) struct Fallback {
    settings: Arc<AgentSettings>,
    mode: PlacementMode,
    /// The revision of the plan when this node last followed the leases.
    revision: Option<u64>,
    /// Since when this node has been the coordinator while it follows the per-Service leases.
    observing_since: Option<Instant>,
}

impl Fallback {
    pub(super) const fn new(settings: Arc<AgentSettings>) -> Self {
        Self { settings, mode: PlacementMode::Pending, revision: None, observing_since: None }
    }

    pub(super) const fn mode(&self) -> PlacementMode {
        self.mode
    }

    /// Whether addresses would follow a lease each, rather than the one Services lease.
    fn has_service_leases(&self) -> bool {
        self.settings.strategy == Some(Strategy::Spread)
    }

    pub(super) fn follows_service_leases(&self) -> bool {
        self.mode == PlacementMode::Leases && self.has_service_leases()
    }

    /// The revision of the plan that this node ignores, while it follows the per-Service leases.
    pub(super) fn ignored_revision(&self) -> Option<u64> {
        if !self.follows_service_leases() {
            return None;
        }
        Some(self.revision.unwrap_or_default())
    }

    /// Switches between the plan and the leases.
    pub(super) fn update(&mut self, view: &View, inputs: &AgentInputs<'_>) {
        let was_following_leases = self.mode == PlacementMode::Leases;
        self.mode = self.next_mode(view, inputs);
        if was_following_leases || self.mode == PlacementMode::Leases {
            self.revision = view.plan_revision();
        }
        if inputs.term.is_none() {
            self.observing_since = None;
        }
    }

    /// Whether the plan or the leases decide from now on.
    fn next_mode(&self, view: &View, inputs: &AgentInputs<'_>) -> PlacementMode {
        if is_placement_forbidden(view) {
            return PlacementMode::Leases;
        }

        // A lease stays in force until a coordinator has adopted its holder.
        let may_hold_lease = self.has_service_leases() || inputs.term.is_some();
        let is_plan_unchanged = view.plan_revision() == self.revision;
        if self.mode == PlacementMode::Leases && may_hold_lease && is_plan_unchanged {
            return PlacementMode::Leases;
        }

        match (inputs.holder, view.plan_store.plan()) {
            // kube-vip holds the Services lease, and writes no plan.
            (Holder::Foreign, _) => PlacementMode::Leases,
            // Nothing may be served until the holder is known, and has written a plan.
            (Holder::Unknown, _) | (Holder::Placing, None) => PlacementMode::Pending,
            // The coordinator has yet to adopt the holders of the per-Service leases.
            (Holder::Placing, Some(plan)) if plan.is_suspended && self.has_service_leases() => PlacementMode::Leases,
            (Holder::Placing, Some(_)) => PlacementMode::Placed,
        }
    }

    /// The coordinator's decision while leases matter: to wait, to suspend the plan, or to adopt their holders.
    pub(super) fn decide(&mut self, at: Moment, view: &View, inputs: &AgentInputs<'_>, term: u64) -> LeaseStep {
        if self.has_service_leases()
            && let Some(decision) = self.decide_suspension(at.now, view)
        {
            return LeaseStep::Store(Box::new(decision));
        }

        if self.mode != PlacementMode::Leases {
            return LeaseStep::RunPlanner;
        }

        // The leases have been in force, so their holders are adopted.
        // Terms are roughly Unix seconds, so the current time is not older than the term of any per-Service lease.
        let term = if self.has_service_leases() { term.max(at.wall.seconds()) } else { term };
        let Some(plan) = self.build_adoption_plan(view, inputs, term) else { return LeaseStep::Wait };
        let decision = Decision { plan, ..Decision::default() };
        LeaseStep::Store(Box::new(decision))
    }

    /// Returns a suspended plan if all nodes have to follow the per-Service leases.
    fn decide_suspension(&mut self, now: Instant, view: &View) -> Option<Decision> {
        let revision = view.plan_revision().unwrap_or_default();
        // A member that has fallen back on its own would serve addresses beside their owners in the plan.
        let risks_dual_ownership = self.mode != PlacementMode::Leases && has_member_fallen_back(now, view, revision);
        let adoption_delay_end = self.update_adoption_delay(now);
        let must_suspend = risks_dual_ownership || adoption_delay_end.is_some();
        if !must_suspend {
            return None;
        }

        let plan = Plan { revision, is_suspended: true, ..Plan::default() };
        Some(Decision { plan, deadline: adoption_delay_end, ..Decision::default() })
    }

    /// A coordinator waits until it has seen the holder of every lease. Returns the end of that delay while it lasts.
    fn update_adoption_delay(&mut self, now: Instant) -> Option<Instant> {
        if self.mode != PlacementMode::Leases {
            self.observing_since = None;
            return None;
        }

        let since = *self.observing_since.get_or_insert(now);
        let end = since + self.settings.lease.duration;
        if now < end { Some(end) } else { None }
    }

    /// A plan that leaves every address with the holder of its lease. `None` while a holder is not yet entitled to
    /// serve under a plan.
    fn build_adoption_plan(&self, view: &View, inputs: &AgentInputs<'_>, term: u64) -> Option<Plan> {
        let revision = next_revision(view.plan_store.base(), &view.roster);
        // The new revision makes even an empty plan differ from the stored one.
        let mut plan = Plan { revision, ..Plan::default() };
        for demand in by_precedence(inputs.demands) {
            // An address whose holder cannot serve it under a plan gets no entry, and the planner places it later.
            let Some(holder) = (inputs.lease_holder)(demand) else { continue };
            if !demand.allows(&holder) {
                continue;
            }
            let Some(member) = view.roster.get(&holder) else { continue };
            match member.report.state {
                MemberState::Revoked => continue,
                // The holder would stop serving until its first renewal.
                MemberState::Idle => return None,
                MemberState::Active => {}
            }

            let owner = Node::from(holder);
            plan.epochs.insert(owner.clone(), member.report.epoch);
            let needs_probe = self.settings.announce_mode.uses_arp() && demand.history == History::New;
            // Routers may still have a route of kube-vip, and a longer path would lose to it.
            let entry = Entry {
                owner,
                term,
                fence: FenceAttributes::BEST,
                needs_probe,
                phase: Phase::Starting { since: revision },
            };
            // Of several demands for one address, the first takes precedence.
            plan.entries.entry(demand.address).or_insert(entry);
        }
        Some(plan)
    }
}

/// Whether this node may not write the placement records, and knows of no plan that other nodes follow.
fn is_placement_forbidden(view: &View) -> bool {
    // Other nodes follow an existing plan, even one with a missing shard. A node that cannot join serves nothing.
    if view.plan_store.base().is_some() {
        return false;
    }

    // An API server that has just started also denies requests. One denial is therefore enough only if the watch
    // has shown that no plan exists.
    let is_certain = view.listed_scope.is_some() || view.failures.was_member_denied_repeatedly();
    view.failures.is_denied() && is_certain
}

/// Whether a live member follows the per-Service leases instead of this revision of the plan.
fn has_member_fallen_back(now: Instant, view: &View, revision: u64) -> bool {
    view.roster.alive(now).any(|(_, member)| member.report.progress.follows_leases == Some(revision))
}
