//! Chooses the node for each address: the placement policy, apart from the protocol that moves addresses.
//!
//! The choice is made per *unit*: the demands that must be served by one node, because they share a Service, an address
//! or a lease name. Among the nodes that can serve a unit, health decides first, then the Service's preference, and
//! then the load. A move interrupts clients, so a unit leaves its node only for:
//!
//! - a healthier node, unless that has just had the same fault;
//! - a preferred node, if the Service asks to fail back;
//! - a *newcomer*, a node that has only just joined, if the unit was placed recently. The first pod of a new DaemonSet
//!   would otherwise keep every address.
//!
//! [`Chooser::choose`] narrows the nodes down in three steps: it finds those that can serve the unit, compares their
//! faults, and decides whether a move is worth its interruption. `eligibility` has the rules for one node and one
//! demand, and [`recovery`] those for shared faults.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::demand::Demand;
use super::eligibility::{Candidate, Obstacle, explain};
use super::hints::Hints;
use super::plan::Node;
use super::planner::PlannerInputs;
use super::recovery;
use super::report::{Impairment, Penalty};
use super::roster::Member;
use vipcast_base::message::Message;
use vipcast_base::time::Instant;

/// How long a preferred node must have been healthy before an address fails back to it.
pub(crate) const FAIL_BACK_DELAY: Duration = Duration::from_secs(10);

/// How addresses without a preference are distributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Strategy {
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
    pub(crate) unserved: Vec<(&'a Demand, Message)>,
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
fn is_unserved(unserved: &[(&Demand, Message)], demand: &Demand) -> bool {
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

/// An owner that is less healthy than another eligible node, or has lost its carrier.
struct ImpairedOwner<'a> {
    member: &'a Member,
    lacks_carrier: bool,
}

/// A unit that may stay on its node.
struct CurrentPlacement<'a> {
    node: &'a Node,
    hints: UnitHints<'a>,
    /// The number of its demands.
    size: usize,
    /// The nodes that have just joined. `None` unless the unit was placed recently.
    newcomers: Option<&'a BTreeSet<Node>>,
}

/// Whether a node justifies moving a unit away from an equally healthy one.
enum MoveVerdict {
    Move,
    Stay,
    /// The node is a newcomer, and the load decides.
    ByLoad {
        evens_out: bool,
    },
    /// The unit fails back to the node once that has been healthy for long enough.
    FailBackAt(Instant),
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
        Some(self.penalty(member, unit)) == self.lowest_penalty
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

    /// The nodes that can serve the unit, and the demands that they cannot serve. A demand that would leave no node is
    /// skipped, so that it cannot take down the older Services that it shares an address with.
    fn find_eligible<'d>(
        &self,
        unit: &[&'d Demand],
        current: Option<&Node>,
    ) -> (Members<'a>, Vec<(&'d Demand, Message)>) {
        let mut nodes = self.candidates.clone();
        // A node that is shutting down gets no new unit, but keeps one that no other node can serve.
        nodes.retain(|(node, member)| !member.report.profile.is_leaving() || Some(*node) == current);

        let mut unserved = Vec::new();
        for demand in unit {
            let check = DemandCheck { chooser: self, demand, is_on_a_lan: OnceCell::new() };
            let mut remaining_nodes = nodes.clone();
            remaining_nodes.retain(|(node, member)| check.obstacle(node, member).is_none());
            if remaining_nodes.is_empty() {
                unserved.push((*demand, check.explain_unserved()));
            } else {
                nodes = remaining_nodes;
            }
        }

        // No demand has narrowed the list, but there is nothing to place.
        if unserved.len() == unit.len() {
            nodes.clear();
        }
        (nodes, unserved)
    }

    /// The unit's owner, if its health or its carrier is about to cost it the unit.
    fn impaired_owner(
        &self,
        node: &Node,
        unit: &[&Demand],
        eligible_nodes: &Members<'a>,
        unserved: &[(&Demand, Message)],
    ) -> Option<ImpairedOwner<'a>> {
        if !self.is_candidate(node) {
            return None;
        }
        let member = self.inputs.roster.get(node)?;
        let lowest_penalty = eligible_nodes.iter().map(|(_, other)| self.penalty(other, unit)).min()?;

        let mut lacks_carrier = false;
        for demand in unit.iter().filter(|demand| !is_unserved(unserved, demand)) {
            match self.obstacle(node, member, demand) {
                None => {}
                Some(Obstacle::NoCarrier(_)) => lacks_carrier = true,
                // The owner is no longer eligible, so the unit has to move whatever the other nodes' health.
                Some(
                    Obstacle::NoEndpoint
                    | Obstacle::NotAdvertised
                    | Obstacle::NotSelected
                    | Obstacle::NoVlanParent(_)
                    | Obstacle::NoInterface(_)
                    | Obstacle::OtherNetwork,
                ) => {
                    return None;
                }
            }
        }
        let is_outranked = lacks_carrier || lowest_penalty < self.penalty(member, unit);
        if is_outranked { Some(ImpairedOwner { member, lacks_carrier }) } else { None }
    }

    /// Whether `other` is healthier than `owner`, apart from the faults that they share.
    fn is_healthier_than(&self, other: &Member, owner: &ImpairedOwner<'_>, unit: &[&Demand]) -> bool {
        // Until the grace period ends, reports may have been delayed by an API outage.
        let shared_faults = recovery::shared(owner.member, other, self.inputs.roster, self.inputs.grace.until());
        // An owner without carrier serves nothing, so any node is better that has not just lost its connection too.
        if owner.lacks_carrier && !shared_faults.contains(&Impairment::Disconnected) {
            return true;
        }

        // Doubt favors the owner: the other node's suspicions count as faults, and the owner's shared faults do not.
        let suspicions = other.report.profile.suspected.iter().copied();
        let other_penalty = suspicions.fold(self.penalty(other, unit), Penalty::with);
        let owner_penalty = shared_faults.into_iter().fold(self.penalty(owner.member, unit), Penalty::without);
        other_penalty < owner_penalty
    }

    /// Whether the member has failed to announce the whole unit, or an address of its oldest Service.
    fn has_failed_to_announce(&self, member: &Member, unit: &[&Demand]) -> bool {
        let failed_addresses = &member.report.progress.failed;
        if unit.iter().all(|demand| failed_addresses.contains(&demand.address)) {
            return true;
        }

        // Otherwise a move also interrupts the working addresses of the unit, so it is tried only once. If a second
        // node fails too, the fault is probably not the node's.
        let Some(oldest) = unit.first() else { return false };
        let mut oldest_service_demands = unit.iter().filter(|demand| demand.service == oldest.service);
        oldest_service_demands
            .any(|demand| failed_addresses.contains(&demand.address) && !self.fails_on_several_nodes(demand))
    }

    /// The member's penalty as the owner of `unit`.
    fn penalty(&self, member: &Member, unit: &[&Demand]) -> Penalty {
        let penalty = member.report.profile.penalty();
        if self.has_failed_to_announce(member, unit) { penalty.with(Impairment::Failed) } else { penalty }
    }

    fn fails_on_several_nodes(&self, demand: &Demand) -> bool {
        let failing_nodes =
            self.candidates.iter().filter(|(_, member)| member.report.progress.failed.contains(&demand.address));
        failing_nodes.count() > 1
    }

    /// The `nodes` that justify moving a unit whose node is as healthy. Notes in `choice` what could change that.
    fn filter_improvements(
        &self,
        nodes: Members<'a>,
        placement: &CurrentPlacement<'_>,
        choice: &mut Choice<'_>,
    ) -> Members<'a> {
        let mut improvements = Vec::new();
        for (node, member) in nodes {
            let is_improvement = match self.judge_move(node, member, placement) {
                MoveVerdict::Move => true,
                MoveVerdict::Stay => false,
                MoveVerdict::ByLoad { evens_out } => {
                    choice.depends_on_load = true;
                    evens_out
                }
                MoveVerdict::FailBackAt(fail_back_at) => {
                    let earliest = choice.deadline.map_or(fail_back_at, |deadline| deadline.min(fail_back_at));
                    choice.deadline = Some(earliest);
                    false
                }
            };
            if is_improvement {
                improvements.push((node, member));
            }
        }
        improvements
    }

    /// Decides whether `node` justifies a move away from the current node, which is as healthy.
    fn judge_move(&self, node: &Node, member: &Member, placement: &CurrentPlacement<'_>) -> MoveVerdict {
        // A node that suspects a fault may be about to lose the unit again.
        let suspects_fault = !member.report.profile.suspected.is_empty();
        if node == placement.node || suspects_fault {
            return MoveVerdict::Stay;
        }

        let order = placement.hints.preference(node).cmp(&placement.hints.preference(placement.node));
        let is_preferred = order.is_lt();
        let is_newcomer = placement.newcomers.is_some_and(|newcomers| newcomers.contains(node));
        if is_newcomer {
            // The load decides only between equally preferred nodes, and only if addresses are spread.
            if order.is_ne() || self.strategy == Strategy::Pack {
                return if is_preferred { MoveVerdict::Move } else { MoveVerdict::Stay };
            }
            // A move must even out the load, so the owner keeps at least the average.
            let remaining_load = self.load(placement.node).saturating_sub(placement.size);
            let evens_out = remaining_load >= self.average_load && self.load(node) < remaining_load;
            return MoveVerdict::ByLoad { evens_out };
        }
        if !is_preferred || !placement.hints.fails_back() {
            return MoveVerdict::Stay;
        }

        // The delay keeps a flapping node from attracting the address each time.
        let fail_back_at = member.steady_since + FAIL_BACK_DELAY;
        if self.inputs.at.now >= fail_back_at { MoveVerdict::Move } else { MoveVerdict::FailBackAt(fail_back_at) }
    }
}

/// Tests one demand against many nodes.
struct DemandCheck<'a> {
    chooser: &'a Chooser<'a>,
    demand: &'a Demand,
    /// Whether any node is attached to the address's subnet. That takes a search of all nodes, which runs at most once.
    is_on_a_lan: OnceCell<bool>,
}

impl DemandCheck<'_> {
    fn obstacle(&self, node: &Node, member: &Member) -> Option<Obstacle> {
        self.chooser.candidate(node, member).obstacle(self.demand, || self.is_on_a_lan())
    }

    fn is_on_a_lan(&self) -> bool {
        *self.is_on_a_lan.get_or_init(|| self.chooser.is_on_a_lan(self.demand.address))
    }

    /// Why none of the nodes that the earlier demands of the unit have left can serve this one.
    fn explain_unserved(&self) -> Message {
        let candidates = &self.chooser.candidates;
        let mut staying_nodes = candidates.iter().filter(|(_, member)| !member.report.profile.is_leaving());
        let is_servable_alone = staying_nodes.any(|(node, member)| self.obstacle(node, member).is_none());
        if is_servable_alone {
            return Message::new(
                format!(
                    "no node can serve {} together with the addresses that it is grouped with",
                    self.demand.address
                ),
                "align the endpoints and node selectors of their Services",
            );
        }

        // Obstacles are ordered as they are checked, so the greatest is that of the node that came closest.
        let furthest_obstacle = candidates.iter().filter_map(|(node, member)| self.obstacle(node, member)).max();
        explain(self.demand, furthest_obstacle.as_ref())
    }
}
