//! Finds the addresses that a round of planning has to evaluate. The last round's result stands for all others.
//!
//! The [`Cache`] keeps the last round's inputs, and the addresses whose choice depended on more than their own demands
//! and their owner. "Cost of a change" in docs/design/placement.md lists what each kind of change affects.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::super::plan::{Node, Plan};
use super::super::report::{Penalty, Progress, Subnet};
use super::super::roster::Member;
use super::super::units::UnitIndex;
use super::ledger::Ledger;
use super::owners::OwnerStatus;
use super::{Planner, PlannerInputs, Round};
use crate::session::Fences;
use vipcast_base::keyed::Map;
use vipcast_base::labels::Labels;
use vipcast_base::message::Message;
use vipcast_base::schedule::Schedule;
use vipcast_base::time::Instant;
use vipcast_base::vip::ObjectName;

/// What the planner has derived from earlier inputs. Without it, a round evaluates all addresses to the same effect.
#[derive(Clone, Debug, Default)]
pub(super) struct Cache {
    /// The entries of the plan that is being made.
    pub(super) ledger: Ledger,
    /// Finds the addresses that must be served together with a given one.
    pub(super) units: UnitIndex,
    /// Why Services are not served.
    pub(super) unserved: Map<ObjectName, Message>,
    /// When each address has to be evaluated although no input changes.
    pub(super) wakeups: Schedule<IpAddr>,
    /// The addresses whose choice depends on all members, not only on their owner.
    pub(super) member_dependent: BTreeSet<IpAddr>,
    /// The addresses that every round evaluates, because their choice depends on the load.
    pub(super) load_dependent: BTreeSet<IpAddr>,
    /// The nodes that have just joined, and that have already been considered as owners of the recently placed
    /// addresses. See `spreading`.
    pub(super) compared_newcomers: BTreeSet<Node>,
    /// The recently placed addresses for which those nodes have not been considered yet, or only the load has spoken
    /// against them.
    pub(super) spread_candidates: BTreeSet<IpAddr>,

    /// The global inputs of the last round. `None` makes the next round evaluate all addresses.
    pub(super) context: Option<Context>,
    /// The stored plan from which the last round started.
    plan: Plan,
    /// The members as the last round saw them.
    members: BTreeMap<Node, MemberView>,
    /// The owners that the last round did not know to be alive.
    statuses: BTreeMap<Node, OwnerStatus>,
    /// The end of the grace period as the last round saw it.
    grace_until: Option<Instant>,
    /// Whether all links may have been dead in the last round.
    is_path_in_doubt: bool,
}

/// The inputs in which a change affects all addresses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Context {
    /// The penalty of the healthiest node.
    lowest_penalty: Option<Penalty>,
    /// The subnets to which any node is attached.
    subnets: BTreeSet<Subnet>,
    fences: Fences,
    /// Whether a node serves addresses in place of their owner. That ends soon after an API outage.
    has_substitutes: bool,
}

/// A member as the last round saw it.
#[derive(Clone, Debug)]
struct MemberView {
    member: Member,
    is_alive: bool,
    labels: Option<Labels>,
}

impl MemberView {
    /// Whether the member is as good a place for addresses as it was.
    fn is_equivalent(&self, member: &Member, is_alive: bool, labels: Option<&Labels>) -> bool {
        let earlier = &self.member;
        self.is_alive == is_alive
            && earlier.steady_since == member.steady_since
            && earlier.failed_at == member.failed_at
            && earlier.recovered_at == member.recovered_at
            && earlier.report.epoch == member.report.epoch
            && earlier.report.profile == member.report.profile
            && self.labels.as_ref() == labels
    }
}

/// What has changed since the last round.
#[derive(Debug, Default)]
pub(super) struct Changes {
    /// The addresses that the round has to evaluate.
    pub(super) addresses: BTreeSet<IpAddr>,
    /// Whether a member has joined, left, or changed in more than its progress.
    has_changed_members: bool,
}

impl Changes {
    pub(super) fn is_empty(&self) -> bool {
        self.addresses.is_empty() && !self.has_changed_members
    }
}

impl Planner {
    /// Returns the ledger to the stored plan. The addresses that the last round has changed are evaluated again,
    /// whether or not its plan has been stored.
    pub(super) fn rebase(&mut self, plan: &Plan) -> Changes {
        let mut changes = Changes::default();
        changes.addresses.extend(self.cache.ledger.reset(&plan.entries));
        changes.addresses.extend(plan.entries.changed_keys(&self.cache.plan.entries));
        for node in changed_nodes(&plan.epochs, &self.cache.plan.epochs) {
            changes.addresses.extend(self.cache.addresses_of(node));
        }
        self.cache.plan = plan.clone();
        changes
    }

    /// Records the other inputs of the round, and adds what their changes affect.
    pub(super) fn compare_inputs(&mut self, round: &mut Round<'_>, changes: &mut Changes) {
        let inputs = round.inputs;
        let context = Self::global_context(round);
        let cache = &mut self.cache;

        // After a global change, every address is evaluated for which the planner has any state.
        if context.has_substitutes || cache.context.as_ref() != Some(&context) {
            changes.addresses.extend(cache.ledger.entries().keys().chain(inputs.demands.keys()));
            changes.addresses.extend(self.ineligible_since.keys().chain(self.stale_routes.addresses()));
        }
        cache.context = Some(context);

        let changed_demands = cache.units.update(inputs.demands);
        changes.addresses.extend(changed_demands.addresses);
        round.services.extend(changed_demands.services);

        for node in changed_nodes(&round.statuses, &cache.statuses) {
            changes.addresses.extend(cache.addresses_of(node));
        }
        cache.statuses.clone_from(&round.statuses);

        cache.compare_members(inputs, changes);
        // These two decide which faults count as shared when an owner is compared with other members.
        let grace_until = inputs.grace.until();
        let is_path_in_doubt = inputs.roster.is_path_in_doubt();
        let have_shared_faults_changed = grace_until != cache.grace_until || is_path_in_doubt != cache.is_path_in_doubt;
        if changes.has_changed_members || have_shared_faults_changed {
            changes.addresses.extend(&cache.member_dependent);
        }
        cache.grace_until = grace_until;
        cache.is_path_in_doubt = is_path_in_doubt;

        changes.addresses.extend(&cache.load_dependent);
        changes.addresses.extend(cache.wakeups.due(inputs.at.now));
    }

    fn global_context(round: &Round<'_>) -> Context {
        let inputs = round.inputs;
        let reports: Vec<_> = inputs.candidates().map(|(_, member)| &member.report).collect();
        Context {
            lowest_penalty: reports.iter().map(|report| report.profile.penalty()).min(),
            subnets: inputs.links().flat_map(|link| &link.subnets).copied().collect(),
            fences: round.fences,
            has_substitutes: reports.iter().any(|report| !report.progress.replaces.is_empty()),
        }
    }
}

impl Cache {
    /// Forgets why `address` had to be evaluated again. Its evaluation records the causes that remain.
    pub(super) fn clear_triggers(&mut self, address: IpAddr) {
        self.wakeups.put(address, None);
        self.member_dependent.remove(&address);
        self.load_dependent.remove(&address);
        self.spread_candidates.remove(&address);
    }

    fn addresses_of(&self, node: &str) -> impl Iterator<Item = IpAddr> {
        self.ledger.usage_by_node().get(node).into_iter().flat_map(|usage| &usage.addresses).copied()
    }

    /// Records the members, and adds the addresses that their changes affect.
    fn compare_members(&mut self, inputs: PlannerInputs<'_>, changes: &mut Changes) {
        let mut previous_views = std::mem::take(&mut self.members);
        for (node, member) in inputs.roster.iter() {
            let is_alive = member.is_alive(inputs.at.now);
            let labels = inputs.inventory.get(node).map(|node| &node.labels);
            let view = match previous_views.remove(node) {
                Some(mut view) if view.is_equivalent(member, is_alive, labels) => {
                    if view.member.version != member.version {
                        self.compare_progress(node, &view.member.report.progress, &member.report.progress, changes);
                        view.member = member.clone();
                    }
                    view
                }
                // The member is new, or has changed in more than its progress.
                outdated_view => {
                    if let Some(outdated_view) = outdated_view {
                        changes.addresses.extend(&outdated_view.member.report.progress.failed);
                    }
                    self.mark_member_changed(node, member, changes);
                    MemberView { member: member.clone(), is_alive, labels: labels.cloned() }
                }
            };
            self.members.insert(node.clone(), view);
        }

        // The remaining members have left.
        for (node, view) in previous_views {
            self.mark_member_changed(&node, &view.member, changes);
        }
    }

    /// Adds what depends on a member that has joined, left or changed.
    fn mark_member_changed(&mut self, node: &Node, member: &Member, changes: &mut Changes) {
        changes.has_changed_members = true;
        changes.addresses.extend(self.addresses_of(node));
        changes.addresses.extend(&member.report.progress.failed);
        self.compared_newcomers.remove(node);
    }

    /// Adds the addresses about which a member reports something else than before.
    fn compare_progress(&self, node: &Node, old: &Progress, new: &Progress, changes: &mut Changes) {
        changes.addresses.extend(old.pending.symmetric_difference(&new.pending));
        changes.addresses.extend(old.failed.symmetric_difference(&new.failed));
        if old.failure != new.failure {
            changes.addresses.extend(&new.failed);
        }

        let Some(usage) = self.ledger.usage_by_node().get(node) else { return };
        // All addresses from `pending_from` on count as pending, so those between the two bounds have changed.
        match (old.pending_from, new.pending_from) {
            (Some(old), Some(new)) => changes.addresses.extend(usage.addresses.range(old.min(new)..old.max(new))),
            (Some(first), None) | (None, Some(first)) => changes.addresses.extend(usage.addresses.range(first..)),
            (None, None) => {}
        }

        // The applied revision can also go back, which retracts acknowledgements.
        if old.applied != new.applied {
            let first = old.applied.min(new.applied) + 1;
            let last = old.applied.max(new.applied);
            changes.addresses.extend(usage.awaited_revisions.between(first, last));
        }
    }
}

/// The nodes that have different values in the two maps, or are in only one.
fn changed_nodes<'a, V: PartialEq>(
    new: &'a BTreeMap<Node, V>,
    old: &'a BTreeMap<Node, V>,
) -> impl Iterator<Item = &'a Node> {
    let removed = old.keys().filter(|node| !new.contains_key(*node));
    new.keys().filter(|node| new.get(*node) != old.get(*node)).chain(removed)
}
