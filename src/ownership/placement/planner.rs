//! The coordinator's protocol: revokes the epochs of failed nodes, and moves each address towards its chosen node.

mod fence;
mod owners;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::choice::{Chooser, Strategy, units};
use super::demand::{Demand, History};
use super::fencing::Fence;
use super::grace::Grace;
use super::plan::{ENTRY_BUDGET, Entry, Node, Phase, Plan, entry_size};
use super::report::{Impairment, MemberState};
use super::roster::{Member, Roster};
use crate::base::time::Instant;
use crate::base::vip::ObjectName;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::election::elector::Moment;
use crate::ownership::election::record::LAST_TERM;
use crate::settings::LeaseConfig;

/// With more members than this, only the coordinator watches all of them.
pub(crate) const SMALL_CLUSTER: usize = 16;
/// How long after its first placement an address may move to a node that has just joined. Pods of a new DaemonSet start
/// one after another, and the first would otherwise keep every address.
pub(crate) const SPREAD_WINDOW: Duration = Duration::from_secs(30);
/// How long an address stays on a node that is no longer eligible if there is no other. Reports may be under way.
const GRACE: Duration = Duration::from_secs(1);

/// The coordinator's inputs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlannerInputs<'a> {
    pub(crate) at: Moment,
    pub(crate) demands: &'a [Demand],
    pub(crate) roster: &'a Roster,
    pub(crate) inventory: &'a Inventory,
    /// The term of the Services lease, which exceeds the terms of all earlier holders.
    pub(crate) term: u64,
    /// Postpones revocations, so that all nodes can renew after an API outage.
    pub(crate) grace: &'a Grace,
}

/// The result of one round.
#[derive(Debug, Default)]
pub(crate) struct Decision {
    /// Whether this node decided anything. If not, the other fields are empty.
    pub(crate) is_made: bool,
    /// The plan, with an unchanged revision.
    pub(crate) plan: Plan,
    /// The members whose epochs are to be revoked.
    pub(crate) revoke: Vec<Node>,
    /// Why Services are not served.
    pub(crate) unserved: BTreeMap<ObjectName, String>,
    /// When to plan again if no input changes.
    pub(crate) deadline: Option<Instant>,
}

/// What the coordinator remembers between rounds. Losing it delays decisions, but never makes one unsafe.
#[derive(Clone, Debug)]
pub(crate) struct Planner {
    config: LeaseConfig,
    node: String,
    strategy: Strategy,
    /// The configured step of the AS path fence. Zero turns it off.
    fence: Option<u8>,
    /// Whether addresses are probed for conflicts before their first use.
    probes: bool,
    /// Since when each owner has been missing, or idle with an unacknowledged change.
    silent_since: BTreeMap<Node, Instant>,
    /// Since when no node has been eligible for a placed address.
    ineligible_since: BTreeMap<IpAddr, Instant>,
    /// When recently created entries stop being spread to newcomers.
    young_until: BTreeMap<IpAddr, Instant>,
    /// The nodes that have served an address and have had their share of the recent ones.
    veterans: BTreeSet<Node>,
    /// The addresses that this coordinator placed without the fence, and whose owners have not failed since.
    unfenced: BTreeSet<IpAddr>,
    /// The term of the Services lease in the last round.
    term: u64,
    /// Since when each address that is kept only for its fence has had no owner.
    vacant_since: BTreeMap<IpAddr, Instant>,
    /// When the routes of all previous owners have expired.
    stale_until: Option<Instant>,
    /// Until when new entries may be served by kube-vip or an older vipcast.
    inherits_until: Option<Instant>,
}

/// Why an address that is requested has no target node.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Untargeted {
    /// Its owner is suspect or has no carrier, and keeps it.
    Pinned,
    /// No node is eligible, so it is released after [`GRACE`].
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

/// The state of one round.
struct Round<'a> {
    inputs: PlannerInputs<'a>,
    revision: u64,
    decision: Decision,
    /// Owners that may have failed. Their entries stay unchanged until the epoch is renewed or revoked.
    suspects: BTreeSet<Node>,
    /// The entries of revoked owners, and released ones for which routers may still have an earlier owner's route.
    orphans: BTreeMap<IpAddr, Entry>,
    fence: Fence,
}

impl<'a> Round<'a> {
    /// The successor that took the demand's address during an API outage, while its owner still does not serve it.
    fn substitute(&self, demand: &Demand) -> Option<&'a Node> {
        let roster = self.inputs.roster;
        let owner = match self.decision.plan.entries.get(&demand.address) {
            Some(entry) => {
                let owner = roster.get(&entry.owner)?;
                let is_unmoved = entry.destination() == Some(&entry.owner);
                (is_unmoved && owner.report.progress.is_absent).then_some(owner)?
            }
            None => roster.get(&self.orphans.get(&demand.address)?.owner)?,
        };

        let substitutes = roster.alive(self.inputs.at.now).filter(|(node, member)| {
            member.report.progress.replaces.contains(&owner.report.node) && demand.allows(node)
        });
        // The first successor takes every address that it can serve.
        let successors = owner.report.group.iter().flat_map(|group| &group.successors);
        let rank = |node: &str| successors.clone().position(|one| one.node == node).unwrap_or(usize::MAX);
        substitutes.map(|(node, _)| node).min_by_key(|node| rank(node))
    }

    /// Chooses the node for one unit, and records why any of its Services is not served.
    fn choose(
        &mut self,
        chooser: &mut Chooser<'_>,
        unit: &[&'a Demand],
        newcomers: Option<&BTreeSet<Node>>,
        targets: &mut Targets<'a>,
    ) {
        let plan = &self.decision.plan;
        let mut entries = unit.iter().filter_map(|demand| plan.entries.get(&demand.address));
        // A suspect cannot acknowledge a move, and the unit must stay together.
        if entries.clone().any(|entry| self.suspects.contains(&entry.owner)) {
            for demand in unit {
                targets.leave(demand.address, Untargeted::Pinned);
            }
            return;
        }

        // Clients already use a substitute, so leaving the unit there avoids a second move.
        let substitute = unit.iter().find_map(|demand| self.substitute(demand));
        let current = substitute.or_else(|| entries.find_map(Entry::destination));
        let choice = chooser.choose(unit, current, newcomers);
        if let Some(node) = &choice.node {
            for demand in unit.iter().filter(|demand| choice.serves(demand)) {
                targets.nodes.entry(demand.address).or_insert_with(|| (node.clone(), *demand));
                let member = self.inputs.roster.get(node);
                if let Some(problem) = member.and_then(|member| problem(node, member, demand.address)) {
                    self.decision.unserved.insert(demand.service.clone(), problem);
                }
            }
        }

        for (demand, reason) in choice.unserved {
            // If no node has carrier, the owner is as likely as any other to get it back.
            let served = plan.entries.get(&demand.address).filter(|entry| !entry.needs_probe);
            let awaits_carrier = served.is_some_and(|entry| chooser.lacks_carrier(&entry.owner, demand));
            targets.leave(demand.address, if awaits_carrier { Untargeted::Pinned } else { Untargeted::Ineligible });
            self.decision.unserved.entry(demand.service.clone()).or_insert(reason);
        }
    }

    /// Whether `at` has passed. If not, schedules a round for it.
    fn is_due(&mut self, at: Instant) -> bool {
        if self.inputs.at.now >= at {
            return true;
        }
        self.decision.deadline = Some(self.decision.deadline.map_or(at, |deadline| deadline.min(at)));
        false
    }

    /// A term that follows `previous`. Terms are roughly Unix seconds, like those of leases.
    fn term(&self, previous: u64) -> u64 {
        self.inputs.at.wall.seconds().max(self.inputs.term).max(previous + 1).min(LAST_TERM)
    }

    /// The entry that gives `previous`'s address to `owner`.
    fn succeed(&self, previous: &Entry, owner: Node, phase: Phase) -> Entry {
        let prepend =
            if owner == previous.owner { previous.prepend } else { previous.prepend.saturating_sub(self.fence.step) };
        Entry { owner, term: self.term(previous.term), prepend, needs_probe: previous.needs_probe, phase }
    }
}

/// The revision of the plan that follows `plan`. It exceeds every acknowledgement, even after an etcd restore.
pub(crate) fn next_revision(plan: Option<&Plan>, roster: &Roster) -> u64 {
    let applied = roster.iter().map(|(_, member)| member.report.progress.applied);
    applied.chain(plan.map(|plan| plan.revision)).max().unwrap_or_default().saturating_add(1)
}

impl Planner {
    pub(crate) fn new(config: LeaseConfig, node: &str, strategy: Strategy, fence: Option<u8>, probes: bool) -> Self {
        Self {
            config,
            node: node.to_owned(),
            strategy,
            fence,
            probes,
            silent_since: BTreeMap::new(),
            ineligible_since: BTreeMap::new(),
            young_until: BTreeMap::new(),
            veterans: BTreeSet::new(),
            unfenced: BTreeSet::new(),
            term: 0,
            vacant_since: BTreeMap::new(),
            stale_until: None,
            inherits_until: None,
        }
    }

    /// Notes that another program was serving the addresses until `now`.
    pub(crate) fn inherit(&mut self, now: Instant) {
        self.inherits_until = Some(now + self.config.duration * 2);
    }

    /// Computes the successor of `current`.
    pub(crate) fn plan(&mut self, current: Option<&Plan>, inputs: PlannerInputs<'_>) -> Decision {
        let revision = next_revision(current, inputs.roster);
        // If no node has ever applied a plan, none can be following a lost one.
        let new = || Plan { barrier: if revision > 1 { revision } else { 0 }, ..Plan::default() };
        let mut round = Round {
            inputs,
            revision,
            decision: Decision { is_made: true, plan: current.cloned().unwrap_or_else(new), ..Decision::default() },
            suspects: BTreeSet::new(),
            orphans: BTreeMap::new(),
            fence: Fence::new(self.fence, inputs.roster),
        };

        self.check_owners(&mut round);
        self.adjust_fence(&mut round);
        self.advance(&mut round);
        if self.has_passed_barrier(&mut round) {
            self.place(&mut round);
        }
        self.keep_fences(&mut round);
        self.restore_fence(&mut round, current);
        self.describe_members(&mut round.decision.plan, inputs.roster);
        round.decision
    }

    /// Sets the parts of the plan that follow from its entries and the members.
    fn describe_members(&self, plan: &mut Plan, roster: &Roster) {
        let members = roster.iter().filter(|(_, member)| member.report.state != MemberState::Revoked).count();
        plan.is_large = members > SMALL_CLUSTER;

        // A node whose Lease is missing keeps the epoch that the plan has for it.
        let named: BTreeSet<&Node> = plan.entries.values().flat_map(Entry::nodes).collect();
        let epoch = |node: &Node| roster.get(node).map(|member| member.report.epoch).or(plan.epochs.get(node).copied());
        plan.epochs = named.into_iter().filter_map(|node| Some((node.clone(), epoch(node)?))).collect();

        // A node that is shutting down need not wait any longer once none of its addresses is changing.
        let is_leaving = |node: &&Node| roster.get(node).is_some_and(|member| member.report.profile.is_leaving());
        plan.stranded = plan.epochs.keys().filter(is_leaving).cloned().collect();
        for (address, entry) in &plan.entries {
            let is_staying = matches!(entry.phase, Phase::Settled | Phase::Starting { .. });
            if !is_staying && !self.vacant_since.contains_key(address) {
                for node in entry.nodes() {
                    plan.stranded.remove(node);
                }
            }
        }
    }

    /// Completes the changes that their owners have acknowledged.
    fn advance(&mut self, round: &mut Round<'_>) {
        let inputs = round.inputs;
        let since = round.revision;
        for (address, entry) in std::mem::take(&mut round.decision.plan.entries) {
            let Some(Member { report, .. }) = inputs.roster.get(&entry.owner) else {
                round.decision.plan.entries.insert(address, entry);
                continue;
            };

            let is_restarted = round.decision.plan.epochs.get(&entry.owner) != Some(&report.epoch);
            let is_applied = entry.phase.since().is_some_and(|since| report.progress.applied >= since);
            let is_done = is_applied && !report.progress.pending.contains(&address);
            let restart = |entry: &Entry| round.succeed(entry, entry.owner.clone(), Phase::Starting { since });
            let entry = match &entry.phase {
                // If routers may have a stale route, the next owner must know the prepend count.
                Phase::Releasing { .. } if is_done => {
                    if entry.prepend < round.fence.full {
                        round.orphans.insert(address, entry);
                    }
                    continue;
                }
                Phase::Offered { to, .. } if is_applied => match inputs.roster.get(to) {
                    Some(member) if member.is_alive(inputs.at.now) => {
                        round.succeed(&entry, to.clone(), Phase::Moving { since, from: entry.owner.clone() })
                    }
                    Some(_) | None => restart(&entry),
                },
                // A new epoch starts without addresses, so the owner has to announce this one again.
                Phase::Starting { .. } | Phase::Settled | Phase::Moving { .. } if is_restarted => restart(&entry),
                Phase::Starting { .. } | Phase::Moving { .. } if is_done => {
                    Entry { needs_probe: false, phase: Phase::Settled, ..entry }
                }
                _ => entry,
            };
            round.decision.plan.entries.insert(address, entry);
        }
    }

    /// Chooses a node for every demand, and starts the changes that lead there.
    fn place(&mut self, round: &mut Round<'_>) {
        let PlannerInputs { at: Moment { now, .. }, demands, roster, .. } = round.inputs;
        self.young_until.retain(|_, until| now < *until);

        // A node that gets its first address while others are moving must still receive its share afterwards.
        let is_moving = |entry: &Entry| entry.phase != Phase::Settled && !entry.needs_probe;
        let mut newcomers = BTreeSet::new();
        if !round.decision.plan.entries.values().any(is_moving) {
            let alive = roster.alive(now).map(|(node, _)| node);
            newcomers.extend(alive.filter(|node| !self.veterans.contains(*node)).cloned());
        }

        let mut chooser = Chooser::new(self.strategy, &self.node, &round.decision.plan, round.inputs);
        let mut targets = Targets::default();
        for unit in units(demands) {
            let is_young = !newcomers.is_empty() && unit.iter().all(|one| self.young_until.contains_key(&one.address));
            round.choose(&mut chooser, &unit, is_young.then_some(&newcomers), &mut targets);
        }
        if let Some(deadline) = chooser.deadline {
            round.is_due(deadline);
        }

        for entry in round.decision.plan.entries.values() {
            if entry.phase == Phase::Settled && newcomers.contains(&entry.owner) {
                self.veterans.insert(entry.owner.clone());
            }
        }
        self.release(round, &targets);
        self.steer_all(round, targets.nodes);
    }

    /// Steers the addresses that the plan has room for. One that outgrew its annotation could never be stored, and so
    /// could not release any address either.
    fn steer_all(&mut self, round: &mut Round<'_>, targets: BTreeMap<IpAddr, (Node, &Demand)>) {
        let mut size: usize = round.decision.plan.entries.keys().chain(round.orphans.keys()).map(entry_size).sum();
        for (address, (node, demand)) in targets {
            if !round.decision.plan.entries.contains_key(&address) && !round.orphans.contains_key(&address) {
                if size + entry_size(&address) > ENTRY_BUDGET {
                    let reason = format!("{address} waits for room in the placement plan; release other addresses");
                    round.decision.unserved.insert(demand.service.clone(), reason);
                    continue;
                }
                size += entry_size(&address);
            }
            self.steer(round, address, node, demand);
        }
    }

    /// Releases the addresses that have no target.
    fn release(&mut self, round: &mut Round<'_>, targets: &Targets<'_>) {
        let before = std::mem::take(&mut self.ineligible_since);
        let mut entries = std::mem::take(&mut round.decision.plan.entries);
        for (address, entry) in entries.iter_mut().filter(|(address, _)| !targets.nodes.contains_key(address)) {
            let is_due = match targets.untargeted.get(address) {
                Some(Untargeted::Pinned) => false,
                Some(Untargeted::Ineligible) => {
                    let since = before.get(address).copied().unwrap_or(round.inputs.at.now);
                    self.ineligible_since.insert(*address, since);
                    round.is_due(since + GRACE)
                }
                // No Service requests it any more.
                None => true,
            };
            if is_due && entry.destination().is_some() {
                entry.phase = Phase::Releasing { since: round.revision };
            }
        }
        round.decision.plan.entries = entries;
    }

    /// Starts or redirects the change that gives `address` to `node`.
    fn steer(&mut self, round: &mut Round<'_>, address: IpAddr, node: Node, demand: &Demand) {
        let now = round.inputs.at.now;
        let since = round.revision;
        let entry = match (round.decision.plan.entries.get(&address), round.orphans.get(&address)) {
            (Some(entry), _) if entry.destination().is_none_or(|destination| *destination == node) => return,
            // The offer is withdrawn.
            (Some(entry), _) if entry.owner == node => round.succeed(entry, node, Phase::Starting { since }),
            (Some(entry), _) => Entry { phase: Phase::Offered { since, to: node }, ..entry.clone() },
            (None, Some(orphan)) => {
                self.young_until.remove(&address);
                let mut entry = round.succeed(orphan, node, Phase::Starting { since });
                // Another host may have taken a released address.
                entry.needs_probe |= self.probes && orphan.destination().is_none() && demand.history == History::New;
                entry
            }
            (None, None) => {
                // Another program's routes are not prepended, and a longer path would lose to them.
                let inherits = self.inherits_until.is_some_and(|until| now < until);
                let is_new = demand.history == History::New || (demand.history == History::Unknown && !inherits);
                self.young_until.insert(address, now + SPREAD_WINDOW);
                let prepend = if inherits { 0 } else { round.fence.full };
                if !inherits && prepend == 0 {
                    self.unfenced.insert(address);
                }
                let phase = Phase::Starting { since };
                Entry { owner: node, term: round.term(0), prepend, needs_probe: self.probes && is_new, phase }
            }
        };
        round.decision.plan.entries.insert(address, entry);
    }
}

/// Why the best node for an address does not announce it.
fn problem(node: &str, Member { report, .. }: &Member, address: IpAddr) -> Option<String> {
    if report.progress.failed.contains(&address) {
        let reason = &report.progress.failure;
        return Some(format!("node {node} cannot announce {address}, and no other node is eligible: {reason}"));
    }
    let is_disconnected =
        report.profile.interface.is_empty() && report.profile.impairments.contains(&Impairment::Disconnected);
    is_disconnected.then(|| format!("no node that can serve {address} has a BGP session; check the peers"))
}
