//! Finds the *target* of each address in a round of planning: the node that should own it.
//!
//! The policy is in `choice`, and applies to *units*, the demands that must be served by one node. This module adds
//! what the protocol demands: a unit stays with an owner that may have failed, and with a successor that already serves
//! it.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::super::choice::{Choice, Chooser, Load};
use super::super::demand::Demand;
use super::super::eligibility::announcement_problem;
use super::super::plan::{Entry, Node};
use super::super::roster::Member;
use super::{Planner, Round};

/// How long an address stays on a node that is no longer eligible if there is no other. The report of a node that has
/// become eligible may still be on its way.
const INELIGIBLE_GRACE: Duration = Duration::from_secs(1);
/// How long an address stays on its node while its endpoints exclude the node of its unit. Each Service and IP family
/// has its own EndpointSlices, and Kubernetes updates them one after the other.
const SEPARATED_GRACE: Duration = Duration::from_secs(10);

/// Why an address that is requested has no target node. If its demands differ in that, the last variant applies.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum NoTarget {
    /// Its owner is suspect or has no carrier, and keeps it.
    Pinned,
    /// No node is eligible.
    Ineligible,
    /// The node that was chosen for its unit has no endpoint for it.
    Separated,
}

impl NoTarget {
    /// How long the owner keeps the address. `None` if it is not released.
    pub(super) const fn grace(self) -> Option<Duration> {
        match self {
            Self::Pinned => None,
            Self::Ineligible => Some(INELIGIBLE_GRACE),
            Self::Separated => Some(SEPARATED_GRACE),
        }
    }
}

/// The node that should own an address.
pub(super) struct Target<'a> {
    pub(super) node: Node,
    /// The first demand for the address that the node serves.
    pub(super) demand: &'a Demand,
}

/// Where the requested addresses should go.
#[derive(Default)]
pub(super) struct Targets<'a> {
    /// The addresses for which a node was chosen.
    pub(super) nodes: BTreeMap<IpAddr, Target<'a>>,
    /// The other requested addresses, each with the reason.
    pub(super) without_node: BTreeMap<IpAddr, NoTarget>,
}

impl Targets<'_> {
    /// Records why an address has no target.
    fn set_no_target(&mut self, address: IpAddr, reason: NoTarget) {
        let recorded_reason = self.without_node.entry(address).or_insert(reason);
        *recorded_reason = reason.max(*recorded_reason);
    }
}

/// The choices of one round.
struct Choices<'a> {
    chooser: Chooser<'a>,
    /// The nodes that have not had their share of the recent addresses.
    newcomers: BTreeSet<Node>,
    targets: Targets<'a>,
}

impl Planner {
    /// Chooses a node for every unit that the round affects, and starts the changes that lead there.
    pub(super) fn place(&mut self, round: &mut Round<'_>) {
        let inputs = round.inputs;
        let newcomers = self.newcomers(round);
        for address in self.take_spread_candidates(round, &newcomers) {
            self.visit(round, address);
        }

        // A unit moves as a whole, so one visited address brings in all others of its unit.
        let units = self.cache.units.units(inputs.demands, &round.visited);
        for demand in units.iter().flatten() {
            self.visit(round, demand.address);
            round.services.insert(demand.service.clone());
        }

        let ledger = &self.cache.ledger;
        let by_node = ledger.usage_by_node().iter().map(|(node, usage)| (node.clone(), usage.load)).collect();
        let load = Load { by_node, total: ledger.occupied_count() };
        let chooser = Chooser::new(self.strategy, self.node.clone(), load, inputs);
        let mut choices = Choices { chooser, newcomers, targets: Targets::default() };
        for unit in &units {
            self.choose(round, &mut choices, unit);
        }

        self.release_untargeted(round, &choices.targets);
        self.steer_all(round, choices.targets.nodes);
        self.record_established_nodes(&choices.chooser, choices.newcomers);
    }

    /// Chooses the node for one unit, and records what has to make a later round choose again.
    fn choose<'a>(&mut self, round: &mut Round<'a>, choices: &mut Choices<'a>, unit: &[&'a Demand]) {
        // An owner that may have failed cannot acknowledge a move, and the unit must stay together.
        if self.entries_of(unit).any(|entry| round.is_suspect(&entry.owner)) {
            for address in addresses_of(unit) {
                choices.targets.set_no_target(address, NoTarget::Pinned);
            }
            return;
        }

        // If a successor took the unit during an API outage, clients already use that node. Leaving the unit there
        // avoids a second move.
        let substitute = unit.iter().find_map(|demand| self.find_substitute(round, demand));
        let planned_owner = self.entries_of(unit).find_map(Entry::destination);
        let current = substitute.or(planned_owner).cloned();

        // Only a recently placed unit may move to a node that has just joined.
        let is_recent = addresses_of(unit).all(|address| self.spread_until.get(&address).is_some());
        let considers_newcomers = is_recent && !choices.newcomers.is_empty();
        let newcomers = if considers_newcomers { Some(&choices.newcomers) } else { None };
        let choice = choices.chooser.choose(unit, current.as_ref(), newcomers);

        // A later round evaluates the unit again only for the causes that are recorded here.
        let is_moving = choice.node.is_some() && choice.node != current;
        let has_lost_node = current.is_some_and(|node| !choices.chooser.is_candidate(&node));
        // Every round evaluates a unit that has not come to rest on a live node.
        if is_moving || has_lost_node {
            self.cache.load_dependent.extend(addresses_of(unit));
        }
        // A recent unit remains a candidate for spreading until newcomers were rejected for more than their load.
        if is_recent && (!considers_newcomers || choice.depends_on_load) {
            self.cache.spread_candidates.extend(addresses_of(unit));
        }
        self.record_dependencies(unit, &choice);

        self.set_targets(round, choices, unit, choice);
    }

    /// Makes later rounds evaluate `unit` when another member changes or a fail-back is due, if its choice says so.
    fn record_dependencies(&mut self, unit: &[&Demand], choice: &Choice<'_>) {
        if choice.depends_on_all_members {
            self.cache.member_dependent.extend(addresses_of(unit));
        }
        if let Some(deadline) = choice.deadline {
            for address in addresses_of(unit) {
                self.schedule_evaluation(address, deadline);
            }
        }
    }

    /// The ledger's entries for the addresses of `unit`.
    fn entries_of(&self, unit: &[&Demand]) -> impl Iterator<Item = &Entry> {
        addresses_of(unit).filter_map(|address| self.cache.ledger.entries().get(&address))
    }

    /// Records where the addresses of a unit should go, and why any of its Services is not served.
    fn set_targets<'a>(
        &self,
        round: &mut Round<'a>,
        choices: &mut Choices<'a>,
        unit: &[&'a Demand],
        choice: Choice<'a>,
    ) {
        if let Some(node) = &choice.node {
            let member = round.inputs.roster.get(node);
            for demand in unit.iter().filter(|demand| choice.serves(demand)) {
                choices.targets.nodes.entry(demand.address).or_insert_with(|| Target { node: node.clone(), demand });
                if let Some(problem) = member.and_then(|member| announcement_problem(&member.report, demand.address)) {
                    round.unserved.insert(demand.service.clone(), problem);
                }
            }
        }

        for (demand, reason) in choice.unserved {
            // If no node has carrier, the owner is as likely as any other to get it back. That applies only to an
            // address that it has announced, which is one that needs no conflict probe any more.
            let announced_entry = self.cache.ledger.entries().get(&demand.address).filter(|entry| !entry.needs_probe);
            let awaits_carrier =
                announced_entry.is_some_and(|entry| choices.chooser.lacks_carrier(&entry.owner, demand));
            let lacks_endpoint = choice.node.as_ref().is_some_and(|node| !demand.allows(node));
            let no_target = if awaits_carrier {
                NoTarget::Pinned
            } else if lacks_endpoint {
                NoTarget::Separated
            } else {
                NoTarget::Ineligible
            };
            choices.targets.set_no_target(demand.address, no_target);
            round.unserved.entry(demand.service.clone()).or_insert(reason);
        }
    }

    /// The successor that took the demand's address during an API outage, while its owner still does not serve it.
    fn find_substitute<'a>(&self, round: &Round<'a>, demand: &Demand) -> Option<&'a Node> {
        let roster = round.inputs.roster;
        // The owner has either returned and keeps silent, or its epoch has just been revoked.
        let owner = match self.cache.ledger.entries().get(&demand.address) {
            Some(entry) => {
                let owner = roster.get(&entry.owner)?;
                let is_unmoved = entry.destination() == Some(&entry.owner);
                if !is_unmoved || !owner.report.progress.is_absent {
                    return None;
                }
                owner
            }
            None => {
                let orphan = round.orphans.get(&demand.address)?;
                roster.get(&orphan.owner)?
            }
        };

        let substitutes = round.inputs.candidates().filter(|(node, member)| {
            member.report.progress.replaces.contains(&owner.report.node) && demand.allows(node)
        });
        // The first successor takes every address that it can serve.
        substitutes.map(|(node, _)| node).min_by_key(|node| succession_rank(owner, node))
    }
}

fn addresses_of(unit: &[&Demand]) -> impl Iterator<Item = IpAddr> {
    unit.iter().map(|demand| demand.address)
}

/// The position of `node` among the successors of `owner`. A node that is not among them comes last.
fn succession_rank(owner: &Member, node: &str) -> usize {
    let mut successors = owner.report.group.iter().flat_map(|group| &group.successors);
    successors.position(|successor| successor.node == node).unwrap_or(usize::MAX)
}
