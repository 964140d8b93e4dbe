//! Chooses a node for each unit of a round, and starts the changes that lead there.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::super::choice::{Choice, Chooser, Load};
use super::super::demand::{Demand, History};
use super::super::plan::{Entry, Node, Phase};
use super::super::report::Impairment;
use super::super::roster::Member;
use super::{Planner, Round, SPREAD_WINDOW};

/// How long an address stays on a node that is no longer eligible if there is no other. Reports may be under way.
const INELIGIBLE_GRACE: Duration = Duration::from_secs(1);

/// Why an address that is requested has no target node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Untargeted {
    /// Its owner is suspect or has no carrier, and keeps it.
    Pinned,
    /// No node is eligible, so it is released after [`INELIGIBLE_GRACE`].
    Ineligible,
}

/// Where the requested addresses should go.
#[derive(Default)]
struct Targets<'a> {
    nodes: BTreeMap<IpAddr, (Node, &'a Demand)>,
    untargeted: BTreeMap<IpAddr, Untargeted>,
}

impl Targets<'_> {
    /// If the demands for an address differ, ineligibility takes precedence.
    fn leave(&mut self, address: IpAddr, reason: Untargeted) {
        let known = self.untargeted.entry(address).or_insert(reason);
        *known = reason.max(*known);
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
        for address in self.take_uncompared(round, &newcomers) {
            self.visit(round, address);
        }

        // A unit moves as a whole, so one visited address brings in all others of its unit.
        let units = self.cache.units.units(inputs.demands, &round.visited);
        for demand in units.iter().flatten() {
            self.visit(round, demand.address);
            round.services.insert(demand.service.clone());
        }

        let ledger = &self.cache.ledger;
        let by_node = ledger.accounts().iter().map(|(node, account)| (node.clone(), account.load)).collect();
        let load = Load { by_node, total: ledger.occupied() };
        let chooser = Chooser::new(self.strategy, self.node.clone(), load, inputs);
        let mut choices = Choices { chooser, newcomers, targets: Targets::default() };
        for unit in &units {
            self.choose(round, &mut choices, unit);
        }

        self.release(round, &choices.targets);
        self.steer_all(round, choices.targets.nodes);
        self.record_established_nodes(&choices.chooser, choices.newcomers);
    }

    /// Ends the spreading of recent addresses to those `newcomers` that have had their share.
    fn record_established_nodes(&mut self, chooser: &Chooser<'_>, newcomers: BTreeSet<Node>) {
        // This round's plan may never be stored, and the next round must then start the same moves.
        if self.cache.ledger.has_moves() {
            return;
        }
        for node in newcomers {
            let has_served = self.cache.ledger.accounts().get(&node).is_some_and(|account| account.settled > 0);
            // An impaired node gets only the addresses that no other node can serve, which are not its share.
            if has_served && chooser.is_among_healthiest(&node) {
                self.established_nodes.insert(node);
            }
        }
    }

    fn newcomers(&self, round: &Round<'_>) -> BTreeSet<Node> {
        // A node that gets its first address while others are moving must still receive its share afterwards.
        if self.cache.ledger.has_moves() {
            return BTreeSet::new();
        }
        let candidates = round.inputs.candidates().map(|(node, _)| node);
        candidates.filter(|node| !self.established_nodes.contains(*node)).cloned().collect()
    }

    /// The recent addresses that may have to move to one of the `newcomers`.
    fn take_uncompared(&mut self, round: &Round<'_>, newcomers: &BTreeSet<Node>) -> BTreeSet<IpAddr> {
        let expired: Vec<IpAddr> = self.spread_until.due(round.inputs.at.now).collect();
        for address in expired {
            self.spread_until.put(address, None);
            self.cache.uncompared.remove(&address);
        }
        if newcomers.is_empty() {
            return BTreeSet::new();
        }

        let mut addresses = std::mem::take(&mut self.cache.uncompared);
        if !newcomers.is_subset(&self.cache.compared_with) {
            addresses.extend(self.spread_until.addresses());
        }
        self.cache.compared_with.clone_from(newcomers);
        addresses
    }

    /// Chooses the node for one unit.
    fn choose<'a>(&mut self, round: &mut Round<'a>, choices: &mut Choices<'a>, unit: &[&'a Demand]) {
        let addresses = || unit.iter().map(|demand| demand.address);
        let entries = || addresses().filter_map(|address| self.cache.ledger.entries().get(&address));
        // A suspect cannot acknowledge a move, and the unit must stay together.
        if entries().any(|entry| round.is_suspect(&entry.owner)) {
            for address in addresses() {
                choices.targets.leave(address, Untargeted::Pinned);
            }
            return;
        }

        // Clients already use a substitute, so leaving the unit there avoids a second move.
        let substitute = unit.iter().find_map(|demand| self.substitute(round, demand));
        let current = substitute.or_else(|| entries().find_map(Entry::destination)).cloned();

        // Only a unit that is still in its spread window is compared with the newcomers.
        let is_recent = addresses().all(|address| self.spread_until.get(address).is_some());
        let is_compared = is_recent && !choices.newcomers.is_empty();
        let newcomers = is_compared.then_some(&choices.newcomers);
        let choice = choices.chooser.choose(unit, current.as_ref(), newcomers);

        // Record which changes make a later round evaluate the unit again.
        let is_moving = choice.node.is_some() && choice.node != current;
        if is_moving || current.is_some_and(|node| !choices.chooser.is_candidate(&node)) {
            self.cache.load_dependent.extend(addresses());
        }
        if choice.is_contested {
            self.cache.contested.extend(addresses());
        }
        if is_recent && (!is_compared || choice.is_balanced) {
            self.cache.uncompared.extend(addresses());
        }
        if let Some(deadline) = choice.deadline {
            for address in addresses() {
                self.wake(address, deadline);
            }
        }

        self.set_targets(round, choices, unit, choice);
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
                choices.targets.nodes.entry(demand.address).or_insert_with(|| (node.clone(), *demand));
                if let Some(problem) = member.and_then(|member| problem(node, member, demand.address)) {
                    round.unserved.insert(demand.service.clone(), problem);
                }
            }
        }

        for (demand, reason) in choice.unserved {
            // If no node has carrier, the owner is as likely as any other to get it back.
            let served = self.cache.ledger.entries().get(&demand.address).filter(|entry| !entry.needs_probe);
            let awaits_carrier = served.is_some_and(|entry| choices.chooser.lacks_carrier(&entry.owner, demand));
            let untargeted = if awaits_carrier { Untargeted::Pinned } else { Untargeted::Ineligible };
            choices.targets.leave(demand.address, untargeted);
            round.unserved.entry(demand.service.clone()).or_insert(reason);
        }
    }

    /// The successor that took the demand's address during an API outage, while its owner still does not serve it.
    fn substitute<'a>(&self, round: &Round<'a>, demand: &Demand) -> Option<&'a Node> {
        let roster = round.inputs.roster;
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
        let successors = owner.report.group.iter().flat_map(|group| &group.successors);
        let rank = |node: &str| successors.clone().position(|successor| successor.node == node).unwrap_or(usize::MAX);
        substitutes.map(|(node, _)| node).min_by_key(|node| rank(node))
    }

    /// Releases the addresses that have no target.
    fn release(&mut self, round: &Round<'_>, targets: &Targets<'_>) {
        let now = round.inputs.at.now;
        for &address in &round.visited {
            // The timer is reset unless the address still has no eligible node.
            let ineligible_since = self.ineligible_since.remove(&address);
            if targets.nodes.contains_key(&address) {
                continue;
            }
            let Some(entry) = self.cache.ledger.entries().get(&address).cloned() else { continue };

            let is_due = match targets.untargeted.get(&address) {
                Some(Untargeted::Pinned) => false,
                Some(Untargeted::Ineligible) => {
                    let since = ineligible_since.unwrap_or(now);
                    self.ineligible_since.insert(address, since);
                    self.poll_timer(now, address, since + INELIGIBLE_GRACE)
                }
                // No Service requests it any more.
                None => true,
            };
            if is_due && entry.destination().is_some() {
                let phase = Phase::Releasing { since: round.revision };
                self.cache.ledger.put(address, Some(Entry { phase, ..entry }));
            }
        }
    }

    /// Steers the addresses that the plan has room for. One that outgrew its annotation could never be stored, and so
    /// could not release any address either.
    fn steer_all(&mut self, round: &mut Round<'_>, targets: BTreeMap<IpAddr, (Node, &Demand)>) {
        let mut sizes = self.cache.ledger.sizes().clone();
        // Orphans keep their room, because they may return to the plan with a new owner or for their fence.
        for address in round.orphans.keys() {
            sizes.add(*address);
        }

        for (address, (node, demand)) in targets {
            let is_counted = self.cache.ledger.entries().contains_key(&address) || round.orphans.contains_key(&address);
            if !is_counted {
                if !sizes.has_room(address, round.inputs.compatibility) {
                    let reason = format!("{address} waits for room in the placement plan; release other addresses");
                    round.unserved.insert(demand.service.clone(), reason);
                    self.cache.load_dependent.insert(address);
                    continue;
                }
                sizes.add(address);
            }
            self.steer(round, address, node, demand);
        }
    }

    /// Starts or redirects the change that gives `address` to `node`.
    fn steer(&mut self, round: &Round<'_>, address: IpAddr, node: Node, demand: &Demand) {
        let since = round.revision;
        let entry = match (self.cache.ledger.entries().get(&address), round.orphans.get(&address)) {
            // The address is already headed for `node`, or its release has to complete first.
            (Some(entry), _) if entry.destination().is_none_or(|destination| *destination == node) => return,
            // The offer is withdrawn.
            (Some(entry), _) if entry.owner == node => round.reassign(entry, node, Phase::Starting { since }),
            (Some(entry), _) => Entry { phase: Phase::Offered { since, to: node }, ..entry.clone() },
            (None, Some(orphan)) => {
                self.spread_until.put(address, None);
                let mut entry = round.reassign(orphan, node, Phase::Starting { since });
                // Another host may have taken a released address.
                let was_released = orphan.destination().is_none();
                if self.probes && was_released && demand.history == History::New {
                    entry.needs_probe = true;
                }
                entry
            }
            (None, None) => self.start_first_owner(round, address, node, demand),
        };

        self.cache.ledger.put(address, Some(entry));
    }

    /// Starts the spread window of an address without a previous owner, and returns its first entry.
    fn start_first_owner(&mut self, round: &Round<'_>, address: IpAddr, node: Node, demand: &Demand) -> Entry {
        let now = round.inputs.at.now;
        self.spread_until.put(address, Some(now + SPREAD_WINDOW));

        // Another program's routes are not prepended, and a longer path would lose to them.
        let inherits = self.inherits_until.is_some_and(|until| now < until);
        let prepend = if inherits { 0 } else { round.fence.full_prepend };
        if !inherits && prepend == 0 {
            self.unfenced.insert(address);
        }

        let is_new = demand.history == History::New || (demand.history == History::Unknown && !inherits);
        let phase = Phase::Starting { since: round.revision };
        Entry { owner: node, term: round.term(0), prepend, needs_probe: self.probes && is_new, phase }
    }
}

/// Why the best node for an address does not announce it.
fn problem(node: &str, Member { report, .. }: &Member, address: IpAddr) -> Option<String> {
    if report.progress.failed.contains(&address) {
        let reason = &report.progress.failure;
        return Some(format!("node {node} cannot announce {address}, and no other node is eligible: {reason}"));
    }

    let is_bgp_only = report.profile.interface.is_empty();
    if is_bgp_only && report.profile.impairments.contains(&Impairment::Disconnected) {
        return Some(format!("no node that can serve {address} has a BGP session; check the peers"));
    }
    None
}
