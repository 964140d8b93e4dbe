//! Chooses the node for each address: the placement policy, apart from the protocol that moves addresses.
//!
//! The choice is made per *unit*: the demands that must be served by one node, because they share a Service, an address
//! or a lease name. Among the nodes that can serve a unit, health decides first, then the Service's preference, and
//! then the load. A move interrupts clients, so a unit leaves its node only for:
//!
//! - a healthier node, unless that has just had the same fault;
//! - a preferred node, if the Service asks to fail back;
//! - a *newcomer*, a node that has only just joined, if the unit was placed recently.
//!
//! [`Chooser::choose`] narrows the nodes down in three steps, each in a module of its own: `eligible` finds those that
//! can serve the unit, `health` compares their faults, and `moves` decides whether a move is worth its interruption.

mod eligible;
mod health;
mod moves;

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::demand::Demand;
use super::eligibility::{Candidate, Obstacle};
use super::hints::Hints;
use super::plan::Node;
use super::planner::PlannerInputs;
use super::report::Penalty;
use super::roster::Member;
use crate::base::time::Instant;
use moves::CurrentPlacement;
#[cfg(test)]
pub(crate) use moves::FAIL_BACK_DELAY;

/// How addresses without a preference are distributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Strategy {
    /// On as few nodes as possible.
    Pack,
    /// Evenly over all nodes.
    Spread,
}

/// Nodes with their member Leases, ordered by name.
type Members<'a> = Vec<(&'a Node, &'a Member)>;

/// The number of addresses at the start of a round.
pub(crate) struct Load {
    pub(crate) by_node: BTreeMap<Node, usize>,
    pub(crate) total: usize,
}

/// The outcome for one unit.
#[derive(Debug, Default)]
pub(crate) struct Choice<'a> {
    /// `None` if no node can serve any of its demands.
    pub(crate) node: Option<Node>,
    /// The demands that the node cannot serve, each with the reason.
    pub(crate) unserved: Vec<(&'a Demand, String)>,
    /// Whether a change of any member may alter the choice, and not only one of the chosen node.
    pub(crate) depends_on_all_members: bool,
    /// Whether only the load keeps the unit from moving to a newcomer.
    pub(crate) depends_on_load: bool,
    /// When a fail-back becomes due.
    pub(crate) deadline: Option<Instant>,
}

impl Choice<'_> {
    pub(crate) fn serves(&self, demand: &Demand) -> bool {
        !is_unserved(&self.unserved, demand)
    }
}

/// Whether `demand` is in `unserved`. It compares by identity, because the demands of a unit may share their address or
/// their Service.
fn is_unserved(unserved: &[(&Demand, String)], demand: &Demand) -> bool {
    unserved.iter().any(|(other, _)| std::ptr::eq(demand, *other))
}

/// The placement annotations that apply to a unit: those of its oldest Service that has a preference.
#[derive(Clone, Copy)]
struct UnitHints<'a>(Option<&'a Hints>);

impl<'a> UnitHints<'a> {
    fn of(unit: &[&'a Demand]) -> Self {
        Self(unit.iter().map(|demand| &*demand.hints).find(|hints| hints.has_preference()))
    }

    /// Lower is better.
    fn preference(self, node: &str) -> usize {
        self.0.map_or(0, |hints| hints.preference(node))
    }

    fn fails_back(self) -> bool {
        self.0.is_some_and(|hints| hints.fails_back)
    }
}

/// Orders equally healthy nodes; lower is better. The fields are compared in the order of their declaration.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    /// Whether the node observes a fault that has not lasted long enough to count.
    is_suspect: bool,
    /// The node's position among those that the Service prefers.
    preference: usize,
    /// With [`Strategy::Spread`], the node's load, so that the node with the fewest addresses wins.
    spread: usize,
    /// With [`Strategy::Pack`], the node's load, so that the node with the most addresses wins.
    pack: Reverse<usize>,
    /// With [`Strategy::Pack`], the coordinator wins a tie.
    is_not_coordinator: bool,
}

/// Chooses the nodes for the units of one planning round, and updates the load of the nodes after each choice.
pub(crate) struct Chooser<'a> {
    inputs: PlannerInputs<'a>,
    strategy: Strategy,
    coordinator: Node,
    /// The members that can be given an address, ordered by name.
    candidates: Members<'a>,
    /// The penalty of the healthiest candidate.
    lowest_penalty: Option<Penalty>,
    /// The number of addresses per node.
    load: BTreeMap<Node, usize>,
    average_load: usize,
}

impl<'a> Chooser<'a> {
    pub(crate) fn new(strategy: Strategy, coordinator: Node, load: Load, inputs: PlannerInputs<'a>) -> Self {
        let candidates: Vec<_> = inputs.candidates().collect();
        let lowest_penalty = candidates.iter().map(|(_, member)| member.report.profile.penalty()).min();
        let average_load = load.total / candidates.len().max(1);
        Self { inputs, strategy, coordinator, candidates, lowest_penalty, load: load.by_node, average_load }
    }

    /// Whether `node` can be given an address.
    pub(crate) fn is_candidate(&self, node: &Node) -> bool {
        self.candidates.binary_search_by_key(&node, |(name, _)| *name).is_ok()
    }

    /// Whether `node` suspects no fault, and no candidate is healthier.
    pub(crate) fn is_among_healthiest(&self, node: &Node) -> bool {
        let Some(member) = self.inputs.roster.get(node) else { return false };
        let profile = &member.report.profile;
        profile.suspected.is_empty() && Some(profile.penalty()) == self.lowest_penalty
    }

    /// Chooses the node for `unit`. It stays on `current` unless another node is healthier, it fails back, or one of
    /// the `newcomers` has fewer addresses. A move counts towards the load in later choices.
    pub(crate) fn choose<'d>(
        &mut self,
        unit: &[&'d Demand],
        current: Option<&Node>,
        newcomers: Option<&BTreeSet<Node>>,
    ) -> Choice<'d> {
        let hints = UnitHints::of(unit);
        let is_on_ideal_node = current.is_some_and(|node| self.is_ideal(node, unit));
        let depends_on_all_members = hints.fails_back() || !is_on_ideal_node;
        let mut choice = Choice { node: current.cloned(), depends_on_all_members, ..Choice::default() };
        // No node is healthier, and neither a fail-back nor a newcomer can attract the unit.
        if !depends_on_all_members && newcomers.is_none() {
            return choice;
        }

        let (mut eligible_nodes, unserved) = self.find_eligible(unit, current);
        choice.unserved = unserved;

        // A fault that the other nodes share is no reason to move.
        let impaired_owner =
            current.and_then(|node| self.impaired_owner(node, unit, &eligible_nodes, &choice.unserved));
        if let Some(owner) = impaired_owner {
            eligible_nodes.retain(|(_, other)| self.is_healthier_than(other, &owner, unit));
            if eligible_nodes.is_empty() {
                return choice;
            }
        }

        // Health takes precedence over preferences and load.
        let lowest_penalty = eligible_nodes.iter().map(|(_, member)| self.penalty(member, unit)).min();
        eligible_nodes.retain(|(_, member)| Some(self.penalty(member, unit)) == lowest_penalty);

        // If the current node is among the healthiest, only a preference or the load justifies a move.
        if let Some(current) = current
            && eligible_nodes.iter().any(|(node, _)| *node == current)
        {
            let placement = CurrentPlacement { node: current, hints, size: unit.len(), newcomers };
            eligible_nodes = self.filter_improvements(eligible_nodes, &placement, &mut choice);
            if eligible_nodes.is_empty() {
                return choice;
            }
        }

        let best_node = eligible_nodes.into_iter().min_by_key(|(node, member)| self.rank(node, member, hints));
        choice.node = best_node.map(|(node, _)| node.clone());
        let served_count = unit.len() - choice.unserved.len();
        self.move_load(current, choice.node.as_ref(), served_count);
        choice
    }

    fn rank(&self, node: &Node, member: &Member, hints: UnitHints<'_>) -> Rank {
        let is_packing = self.strategy == Strategy::Pack;
        let load = self.load(node);
        Rank {
            is_suspect: !member.report.profile.suspected.is_empty(),
            preference: hints.preference(node),
            spread: if is_packing { 0 } else { load },
            pack: Reverse(if is_packing { load } else { 0 }),
            is_not_coordinator: is_packing && *node != self.coordinator,
        }
    }

    /// Whether a lost carrier is all that keeps `node` from serving `demand`.
    pub(crate) fn lacks_carrier(&self, node: &Node, demand: &Demand) -> bool {
        let obstacle = self.inputs.roster.get(node).and_then(|member| self.obstacle(node, member, demand));
        matches!(obstacle, Some(Obstacle::NoCarrier(_)))
    }

    fn obstacle(&self, node: &Node, member: &Member, demand: &Demand) -> Option<Obstacle> {
        self.candidate(node, member).obstacle(demand, || self.is_on_a_lan(demand.address))
    }

    /// Whether `node` can serve the whole unit and no node is healthier. This spares most units a scan of all nodes.
    fn is_ideal(&self, node: &Node, unit: &[&Demand]) -> bool {
        let Some(member) = self.inputs.roster.get(node) else { return false };
        self.inputs.can_follow(member)
            && Some(self.penalty(member, unit)) == self.lowest_penalty
            && unit.iter().all(|demand| self.obstacle(node, member, demand).is_none())
    }

    fn candidate<'n>(&'n self, name: &'n str, member: &'n Member) -> Candidate<'n> {
        let labels = self.inputs.inventory.get(name).map(|node| &node.labels);
        Candidate { name, profile: &member.report.profile, labels }
    }

    /// Whether any node is attached to the address's subnet.
    fn is_on_a_lan(&self, address: IpAddr) -> bool {
        self.inputs.links().any(|link| link.contains(address))
    }

    fn load(&self, node: &Node) -> usize {
        self.load.get(node).copied().unwrap_or_default()
    }

    /// Accounts for `count` addresses that move between two nodes.
    fn move_load(&mut self, from: Option<&Node>, to: Option<&Node>, count: usize) {
        if let Some(load) = from.and_then(|node| self.load.get_mut(node)) {
            *load = load.saturating_sub(count);
        }
        if let Some(node) = to {
            *self.load.entry(node.clone()).or_default() += count;
        }
    }
}
