//! Chooses the node for each address: the placement policy, apart from the protocol that moves addresses.

use std::cell::OnceCell;
use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::demand::Demand;
use super::eligibility::{Candidate, Obstacle, explain};
use super::hints::Hints;
use super::plan::{Node, Plan};
use super::planner::PlannerInputs;
use super::recovery;
use super::report::{Impairment, Penalty};
use super::roster::{Member, Roster};
use crate::base::time::Instant;
use crate::base::vip::ObjectName;
use crate::integrations::kube::inventory::Inventory;

/// How long a preferred node must have been healthy before an address fails back to it.
pub(crate) const FAIL_BACK_DELAY: Duration = Duration::from_secs(10);

/// How addresses without a preference are distributed.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Strategy {
    /// On as few nodes as possible.
    Pack,
    /// Evenly over all nodes.
    Spread,
}

/// Demands that must be served by one node, oldest Service first.
pub(crate) type Unit<'a> = Vec<&'a Demand>;

type Members<'a> = Vec<(&'a Node, &'a Member)>;

/// Groups the demands that are connected by a Service, an address or a lease name.
pub(crate) fn units(demands: &[Demand]) -> Vec<Unit<'_>> {
    #[derive(PartialEq, Eq, PartialOrd, Ord)]
    enum Key<'a> {
        Service(&'a ObjectName),
        Address(IpAddr),
        Group(&'a ObjectName),
    }
    // A disjoint-set forest in which every parent is older than its child.
    let mut parents: BTreeMap<usize, usize> = BTreeMap::new();
    let root = |parents: &BTreeMap<usize, usize>, index| {
        std::iter::successors(Some(index), |index| parents.get(index).copied()).last().unwrap_or(index)
    };

    let mut first = BTreeMap::new();
    for (index, demand) in demands.iter().enumerate() {
        let keys = [Key::Service(&demand.service), Key::Address(demand.address)];
        for key in keys.into_iter().chain(demand.group.as_ref().map(Key::Group)) {
            let one = root(&parents, *first.entry(key).or_insert(index));
            let other = root(&parents, index);
            if one != other {
                parents.insert(one.max(other), one.min(other));
            }
        }
    }

    let mut units: BTreeMap<usize, Unit<'_>> = BTreeMap::new();
    for (index, demand) in demands.iter().enumerate() {
        units.entry(root(&parents, index)).or_default().push(demand);
    }
    units.into_values().collect()
}

/// The outcome for one unit.
#[derive(Debug, Default)]
pub(crate) struct Choice<'a> {
    pub(crate) node: Option<Node>,
    /// The demands that the node cannot serve, each with the reason.
    pub(crate) unserved: Vec<(&'a Demand, String)>,
}

impl Choice<'_> {
    pub(crate) fn serves(&self, demand: &Demand) -> bool {
        !is_listed(&self.unserved, demand)
    }
}

/// Compares by identity, because the demands of a unit may share their address or their Service.
fn is_listed(unserved: &[(&Demand, String)], demand: &Demand) -> bool {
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

/// Orders equally healthy nodes; lower is better.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct Rank {
    is_suspect: bool,
    preference: usize,
    /// With [`Strategy::Spread`], the node's load.
    spread: usize,
    /// With [`Strategy::Pack`], the node's load.
    pack: Reverse<usize>,
    /// With [`Strategy::Pack`], the coordinator wins a tie.
    is_not_coordinator: bool,
}

/// An owner that other nodes outrank.
struct Displaced<'a> {
    member: &'a Member,
    lacks_carrier: bool,
}

/// One round of choices, which tracks the load as it goes.
pub(crate) struct Chooser<'a> {
    now: Instant,
    strategy: Strategy,
    coordinator: &'a str,
    roster: &'a Roster,
    inventory: &'a Inventory,
    /// Until when reports may have been delayed by an API outage.
    unordered_until: Instant,
    alive: Members<'a>,
    lowest_penalty: Option<Penalty>,
    /// The number of addresses per node.
    load: BTreeMap<Node, usize>,
    average: usize,
    /// When a fail-back becomes due.
    pub(crate) deadline: Option<Instant>,
}

impl<'a> Chooser<'a> {
    pub(crate) fn new(strategy: Strategy, coordinator: &'a str, plan: &Plan, inputs: PlannerInputs<'a>) -> Self {
        let PlannerInputs { roster, inventory, .. } = inputs;
        let now = inputs.at.now;
        let alive: Vec<_> = roster.alive(now).collect();
        let lowest_penalty = alive.iter().map(|(_, member)| member.report.profile.penalty()).min();
        let mut load = BTreeMap::new();
        for node in plan.entries.values().filter_map(|entry| entry.destination()) {
            *load.entry(node.clone()).or_default() += 1;
        }
        let average = plan.entries.len() / alive.len().max(1);
        Self {
            now,
            strategy,
            coordinator,
            roster,
            inventory,
            unordered_until: inputs.grace.until(),
            alive,
            lowest_penalty,
            load,
            average,
            deadline: None,
        }
    }

    /// Chooses the node for `unit`. It stays on `current` unless another node is healthier, it fails back, or one of
    /// the `newcomers` has fewer addresses.
    pub(crate) fn choose<'d>(
        &mut self,
        unit: &[&'d Demand],
        current: Option<&Node>,
        newcomers: Option<&BTreeSet<Node>>,
    ) -> Choice<'d> {
        let hints = UnitHints::of(unit);
        let has_reason_to_move = hints.fails_back() || newcomers.is_some();
        if !has_reason_to_move
            && let Some(node) = current
            && self.is_ideal(node, unit)
        {
            return Choice { node: Some(node.clone()), unserved: Vec::new() };
        }

        // A fault that the other nodes share is no reason to move.
        let (mut eligible, unserved) = self.eligible(unit, current);
        if let Some(owner) = current.and_then(|node| self.displaced(node, unit, &eligible, &unserved)) {
            eligible.retain(|(_, other)| self.is_better(other, &owner, unit));
            if eligible.is_empty() {
                return Choice { node: current.cloned(), unserved };
            }
        }

        let lowest = eligible.iter().map(|(_, member)| self.penalty(member, unit)).min();
        eligible.retain(|(_, member)| Some(self.penalty(member, unit)) == lowest);
        if let Some(current) = current
            && eligible.iter().any(|(node, _)| *node == current)
        {
            self.retain_improvements(&mut eligible, unit, current, newcomers);
            if eligible.is_empty() {
                return Choice { node: Some(current.clone()), unserved };
            }
        }

        let best = eligible.into_iter().min_by_key(|(node, member)| self.rank(node, member, hints));
        let node = best.map(|(node, _)| node.clone());
        self.shift(current, node.as_ref(), unit.len() - unserved.len());
        Choice { node, unserved }
    }

    /// Keeps the nodes that justify moving a unit from `current`, which is as healthy as they are.
    fn retain_improvements(
        &mut self,
        nodes: &mut Members<'a>,
        unit: &[&Demand],
        current: &Node,
        newcomers: Option<&BTreeSet<Node>>,
    ) {
        let hints = UnitHints::of(unit);
        let remaining = self.load(current).saturating_sub(unit.len());
        let can_spare = self.strategy == Strategy::Spread && remaining >= self.average;
        nodes.retain(|(node, member)| {
            if !member.report.profile.suspected.is_empty() {
                return false;
            }

            let is_preferred = hints.preference(node) < hints.preference(current);
            if newcomers.is_some_and(|all| all.contains(*node)) {
                let is_emptier = can_spare && self.load(node) < remaining;
                return is_preferred || (is_emptier && hints.preference(node) == hints.preference(current));
            }
            if !is_preferred || !hints.fails_back() {
                return false;
            }

            // The delay keeps a flapping node from attracting the address each time.
            let due = member.steady_since + FAIL_BACK_DELAY;
            if self.now < due {
                self.deadline = Some(self.deadline.map_or(due, |deadline| deadline.min(due)));
            }
            self.now >= due
        });
    }

    fn rank(&self, node: &Node, member: &Member, hints: UnitHints<'_>) -> Rank {
        let packs = self.strategy == Strategy::Pack;
        let load = self.load(node);
        Rank {
            is_suspect: !member.report.profile.suspected.is_empty(),
            preference: hints.preference(node),
            spread: if packs { 0 } else { load },
            pack: Reverse(if packs { load } else { 0 }),
            is_not_coordinator: packs && **node != *self.coordinator,
        }
    }

    /// Whether a lost carrier is all that keeps `node` from serving `demand`.
    pub(crate) fn lacks_carrier(&self, node: &Node, demand: &Demand) -> bool {
        let obstacle = self.roster.get(node).and_then(|member| self.obstacle(node, member, demand));
        matches!(obstacle, Some(Obstacle::NoCarrier(_)))
    }

    /// The unit's owner, if its health or its carrier is about to cost it the unit.
    fn displaced(
        &self,
        node: &Node,
        unit: &[&Demand],
        eligible: &Members<'a>,
        unserved: &[(&Demand, String)],
    ) -> Option<Displaced<'a>> {
        let member = self.roster.get(node).filter(|member| member.is_alive(self.now))?;
        let lowest = eligible.iter().map(|(_, other)| self.penalty(other, unit)).min()?;

        let mut lacks_carrier = false;
        for demand in unit.iter().filter(|demand| !is_listed(unserved, demand)) {
            match self.obstacle(node, member, demand) {
                None => {}
                Some(Obstacle::NoCarrier(_)) => lacks_carrier = true,
                Some(
                    Obstacle::NoEndpoint | Obstacle::NotSelected | Obstacle::NoInterface(_) | Obstacle::OtherNetwork,
                ) => {
                    return None;
                }
            }
        }
        (lacks_carrier || lowest < self.penalty(member, unit)).then_some(Displaced { member, lacks_carrier })
    }

    /// Whether `other` is a better place than `owner`, apart from the faults that they share.
    fn is_better(&self, other: &Member, owner: &Displaced<'_>, unit: &[&Demand]) -> bool {
        let shared = recovery::shared(owner.member, other, self.unordered_until);
        if owner.lacks_carrier && !shared.contains(&Impairment::Disconnected) {
            return true;
        }

        let suspected = other.report.profile.suspected.iter().copied();
        let of_other = suspected.fold(self.penalty(other, unit), Penalty::with);
        let of_owner = shared.into_iter().fold(self.penalty(owner.member, unit), Penalty::without);
        of_other < of_owner
    }

    fn obstacle(&self, node: &Node, member: &Member, demand: &Demand) -> Option<Obstacle> {
        self.candidate(node, member).obstacle(demand, || self.is_on_a_lan(demand.address))
    }

    /// Whether `node` can serve the whole unit and no node is healthier. This spares most units a scan of all nodes.
    fn is_ideal(&self, node: &Node, unit: &[&Demand]) -> bool {
        self.roster.get(node).is_some_and(|member| {
            let can_serve = |demand: &&Demand| self.obstacle(node, member, demand).is_none();
            Some(self.penalty(member, unit)) == self.lowest_penalty && unit.iter().all(can_serve)
        })
    }

    /// The nodes that can serve the unit. A demand that would leave no node is skipped, so that it cannot take down
    /// the older Services that it shares an address with.
    fn eligible<'d>(&self, unit: &[&'d Demand], current: Option<&Node>) -> (Members<'a>, Vec<(&'d Demand, String)>) {
        let mut nodes = self.alive.clone();
        nodes.retain(|(node, member)| !member.report.profile.is_leaving() || Some(*node) == current);

        let mut unserved = Vec::new();
        for demand in unit {
            let is_on_a_lan = OnceCell::new();
            let obstacle = |(node, member): &(&Node, &Member)| {
                let is_on_a_lan = || *is_on_a_lan.get_or_init(|| self.is_on_a_lan(demand.address));
                self.candidate(node, member).obstacle(demand, is_on_a_lan)
            };
            let remaining: Vec<_> = nodes.iter().copied().filter(|node| obstacle(node).is_none()).collect();
            if !remaining.is_empty() {
                nodes = remaining;
            } else if self.alive.iter().any(|one| !one.1.report.profile.is_leaving() && obstacle(one).is_none()) {
                let reason = format!(
                    "no node can serve {} together with the addresses that it is grouped with; align the endpoints and \
                     node selectors of their Services",
                    demand.address
                );
                unserved.push((*demand, reason));
            } else {
                let furthest = self.alive.iter().filter_map(obstacle).max();
                unserved.push((*demand, explain(demand, furthest.as_ref())));
            }
        }
        if unserved.len() == unit.len() {
            nodes.clear();
        }
        (nodes, unserved)
    }

    fn candidate<'n>(&'n self, name: &'n str, member: &'n Member) -> Candidate<'n> {
        Candidate { name, profile: &member.report.profile, labels: self.inventory.get(name).map(|node| &node.labels) }
    }

    /// Whether any node is attached to the address's subnet. A failed node counts while its Node object exists.
    fn is_on_a_lan(&self, address: IpAddr) -> bool {
        let mut known =
            self.roster.iter().filter(|(node, one)| one.is_alive(self.now) || self.inventory.contains_key(&***node));
        known.any(|(_, member)| member.report.profile.links.iter().any(|link| link.contains(address)))
    }

    /// A failure counts if it concerns the unit's oldest Service. It moves working addresses only once: if a second node
    /// fails too, the fault is probably not the node's.
    fn penalty(&self, member: &Member, unit: &[&Demand]) -> Penalty {
        let fails = |member: &Member, demand: &Demand| member.report.progress.failed.contains(&demand.address);
        let is_common = |demand: &Demand| self.alive.iter().filter(|(_, other)| fails(other, demand)).nth(1).is_some();
        let mut oldest = unit.iter().filter(|demand| unit.first().is_some_and(|first| first.service == demand.service));
        let has_failed = unit.iter().all(|demand| fails(member, demand))
            || oldest.any(|demand| fails(member, demand) && !is_common(demand));

        let penalty = member.report.profile.penalty();
        if has_failed { penalty.with(Impairment::Failed) } else { penalty }
    }

    fn load(&self, node: &Node) -> usize {
        self.load.get(node).copied().unwrap_or_default()
    }

    fn shift(&mut self, from: Option<&Node>, to: Option<&Node>, count: usize) {
        if let Some(load) = from.and_then(|node| self.load.get_mut(node)) {
            *load = load.saturating_sub(count);
        }
        if let Some(node) = to {
            *self.load.entry(node.clone()).or_default() += count;
        }
    }
}
