//! The coordinator's protocol: revokes the epochs of failed nodes, and moves each address towards its chosen node.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::choice::{Choice, Chooser, Strategy, units};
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
        let has_endpoint = |node: &str| demand.endpoints.as_ref().is_none_or(|nodes| nodes.contains(node));
        let substitutes = roster.alive(self.inputs.at.now).filter(|(node, member)| {
            member.report.progress.replaces.contains(&owner.report.node) && has_endpoint(node)
        });
        // The first successor takes every address that it can serve.
        let successors = owner.report.group.iter().flat_map(|group| &group.successors);
        let rank = |node: &str| successors.clone().position(|one| one.node == node).unwrap_or(usize::MAX);
        substitutes.map(|(node, _)| node).min_by_key(|node| rank(node))
    }

    /// Whether `at` has passed. If not, schedules a round for it.
    fn is_due(&mut self, at: Instant) -> bool {
        let is_due = self.inputs.at.now >= at;
        self.decision.deadline = self.decision.deadline.into_iter().chain((!is_due).then_some(at)).min();
        is_due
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
        let plan = &mut round.decision.plan;
        let members = inputs.roster.iter().filter(|(_, member)| member.report.state != MemberState::Revoked).count();
        plan.is_large = members > SMALL_CLUSTER;
        let named: BTreeSet<&Node> = plan.entries.values().flat_map(Entry::nodes).collect();
        let epoch =
            |node: &Node| inputs.roster.get(node).map(|one| one.report.epoch).or(plan.epochs.get(node).copied());
        plan.epochs = named.into_iter().filter_map(|node| Some((node.clone(), epoch(node)?))).collect();
        let is_leaving = |node: &&Node| inputs.roster.get(node).is_some_and(|one| one.report.profile.is_leaving());
        plan.stranded = plan.epochs.keys().filter(is_leaving).cloned().collect();
        let is_changing = |(address, entry): &(&IpAddr, &Entry)| {
            !matches!(entry.phase, Phase::Settled | Phase::Starting { .. }) && !self.vacant_since.contains_key(address)
        };
        for (_, entry) in plan.entries.iter().filter(is_changing) {
            plan.stranded.retain(|node| entry.nodes().all(|named| named != node));
        }
        round.decision
    }

    /// Finds the owners that have failed, and takes the addresses from those whose epoch has ended.
    fn check_owners(&mut self, round: &mut Round<'_>) {
        let PlannerInputs { at: Moment { now, .. }, roster, grace, .. } = round.inputs;
        let mut awaited: BTreeMap<Node, u64> = BTreeMap::new();
        for entry in round.decision.plan.entries.values() {
            let since = awaited.entry(entry.owner.clone()).or_default();
            *since = entry.phase.since().unwrap_or_default().max(*since);
        }
        let (silent_before, mut gone) = (std::mem::take(&mut self.silent_since), BTreeSet::new());
        for (node, since) in awaited {
            let silent_since = silent_before.get(&node).copied().unwrap_or(now);
            let has_failed = match roster.get(&node) {
                Some(member) if member.report.state == MemberState::Revoked => {
                    // After an API outage, its successors need time to report that they serve its ARP addresses. That
                    // they have renewed proves nothing, because the write may date from before their takeover.
                    let may_be_replaced = self.probes && member.report.group.is_some();
                    match !may_be_replaced || round.is_due(grace.end_for(member.changed)) {
                        true => gone.insert(node),
                        false => round.suspects.insert(node),
                    };
                    continue;
                }
                None => {
                    self.silent_since.insert(node.clone(), silent_since);
                    match round.is_due((silent_since + self.config.duration).max(grace.end_for(silent_since))) {
                        true => gone.insert(node),
                        false => round.suspects.insert(node),
                    };
                    continue;
                }
                Some(member) if member.report.progress.is_absent && member.is_alive(now) => {
                    // It has returned from a failure. After an API outage, its successors need time to report.
                    self.silent_since.insert(node.clone(), silent_since);
                    if !round.is_due(grace.end_for(silent_since)) {
                        round.suspects.insert(node);
                    }
                    continue;
                }
                Some(member) if member.report.state == MemberState::Idle && member.report.progress.applied < since => {
                    self.silent_since.insert(node.clone(), silent_since);
                    round.is_due(silent_since + self.config.retry_period)
                }
                Some(member) => now >= member.expires_at(),
            };
            let renewed_at = roster.get(&node).map_or(now, |member| member.changed);
            if has_failed && round.is_due(grace.end_for(renewed_at)) {
                round.decision.revoke.push(node.clone());
            }
            if has_failed || roster.get(&node).is_some_and(|member| !member.is_alive(now)) {
                round.suspects.insert(node);
            }
        }
        round.orphans = round.decision.plan.entries.extract_if(.., |_, entry| gone.contains(&entry.owner)).collect();
    }

    /// Completes the changes that their owners have acknowledged.
    fn advance(&mut self, round: &mut Round<'_>) {
        let (inputs, since) = (round.inputs, round.revision);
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
                Phase::Starting { .. } | Phase::Settled | Phase::Moving { .. } if is_restarted => restart(&entry),
                Phase::Starting { .. } | Phase::Moving { .. } if is_done => {
                    Entry { needs_probe: false, phase: Phase::Settled, ..entry }
                }
                _ => entry,
            };
            round.decision.plan.entries.insert(address, entry);
        }
    }

    /// Whether every node that may be serving addresses follows this plan.
    fn has_passed_barrier(&self, round: &mut Round<'_>) -> bool {
        let (inputs, barrier) = (round.inputs, round.decision.plan.barrier);
        let is_behind =
            |member: &Member| member.report.state == MemberState::Active && member.report.progress.applied < barrier;
        let behind: Vec<_> = inputs.roster.iter().filter(|(_, member)| is_behind(member)).collect();
        for (node, member) in &behind {
            if inputs.at.now >= member.expires_at() && round.is_due(inputs.grace.end_for(member.changed)) {
                round.decision.revoke.push((*node).clone());
            }
        }
        if behind.is_empty() && barrier < round.revision {
            round.decision.plan.barrier = 0;
        }
        behind.is_empty()
    }

    /// Chooses a node for every demand, and starts the changes that lead there.
    fn place(&mut self, round: &mut Round<'_>) {
        let PlannerInputs { at: Moment { now, .. }, demands, roster, .. } = round.inputs;
        self.young_until.retain(|_, until| now < *until);
        let plan = &round.decision.plan;
        let mut chooser = Chooser::new(self.strategy, &self.node, plan, round.inputs);
        let is_moving = |entry: &Entry| entry.phase != Phase::Settled && !entry.needs_probe;
        let is_calm = !plan.entries.values().any(is_moving);
        let newcomers =
            roster.alive(now).map(|(node, _)| node).filter(|node| is_calm && !self.veterans.contains(*node));
        let newcomers: BTreeSet<Node> = newcomers.cloned().collect();
        let (mut targets, mut ineligible) = (BTreeMap::new(), BTreeSet::new());
        for unit in units(demands) {
            let mut entries = unit.iter().filter_map(|demand| plan.entries.get(&demand.address));
            if entries.clone().any(|entry| round.suspects.contains(&entry.owner)) {
                ineligible.extend(unit.iter().map(|demand| (demand.address, false)));
                continue;
            }
            let is_young = !newcomers.is_empty() && unit.iter().all(|one| self.young_until.contains_key(&one.address));
            let substitute = unit.iter().find_map(|demand| round.substitute(demand));
            let current = substitute.or_else(|| entries.find_map(Entry::destination));
            let Choice { node, unserved } = chooser.choose(&unit, current, is_young.then_some(&newcomers));
            for demand in unit.iter().filter(|one| !unserved.iter().any(|(other, _)| std::ptr::eq(**one, *other))) {
                let Some(node) = &node else { break };
                targets.entry(demand.address).or_insert_with(|| (node.clone(), *demand));
                let problem = roster.get(node).and_then(|member| problem(node, member, demand.address));
                round.decision.unserved.extend(problem.map(|problem| (demand.service.clone(), problem)));
            }
            for (demand, reason) in unserved {
                // If no node has carrier, the owner is as likely as any other to get it back.
                let served = plan.entries.get(&demand.address).filter(|entry| !entry.needs_probe);
                let awaits_carrier = served.is_some_and(|entry| chooser.lacks_carrier(&entry.owner, demand));
                ineligible.insert((demand.address, !awaits_carrier));
                round.decision.unserved.entry(demand.service.clone()).or_insert(reason);
            }
        }
        // A node that gets its first address while others are moving must still receive its share afterwards.
        let settled = plan.entries.values().filter(|entry| is_calm && entry.phase == Phase::Settled);
        self.veterans.extend(settled.filter(|entry| newcomers.contains(&entry.owner)).map(|entry| entry.owner.clone()));
        if let Some(deadline) = chooser.deadline {
            round.is_due(deadline);
        }
        self.release(round, &targets, &ineligible.into_iter().collect());
        self.steer_all(round, targets);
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

    /// Releases the addresses that have no target. `kept` holds those that are still requested, and tells whether that
    /// is for lack of an eligible node rather than because their owner is suspect or has no carrier.
    fn release(
        &mut self,
        round: &mut Round<'_>,
        targets: &BTreeMap<IpAddr, (Node, &Demand)>,
        kept: &BTreeMap<IpAddr, bool>,
    ) {
        let (now, before) = (round.inputs.at.now, std::mem::take(&mut self.ineligible_since));
        let mut entries = std::mem::take(&mut round.decision.plan.entries);
        for (address, entry) in entries.iter_mut().filter(|(address, _)| !targets.contains_key(address)) {
            let is_due = match kept.get(address) {
                Some(false) => false,
                Some(true) => {
                    let since = *self.ineligible_since.entry(*address).or_insert(*before.get(address).unwrap_or(&now));
                    round.is_due(since + GRACE)
                }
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
        let (now, since) = (round.inputs.at.now, round.revision);
        let entry = match (round.decision.plan.entries.get(&address), round.orphans.get(&address)) {
            (Some(entry), _) if entry.destination().is_none_or(|destination| *destination == node) => return,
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

    /// Applies a change of the fence at once if no stale route can profit from it. The fence often turns on just after the
    /// first placement, when a node in another rack joins.
    fn adjust_fence(&mut self, round: &mut Round<'_>) {
        let full = round.fence.full;
        let entries = &mut round.decision.plan.entries;
        if self.term != round.inputs.term {
            // Owners may have failed under another coordinator.
            self.unfenced.clear();
            self.term = round.inputs.term;
        }
        self.unfenced.retain(|address| entries.get(address).is_some_and(|entry| entry.prepend == 0));
        for (address, entry) in entries {
            let is_too_long = self.fence.is_some() && entry.prepend > full;
            if is_too_long || self.unfenced.contains(address) {
                entry.prepend = full;
            }
        }
    }

    /// Keeps an address without a new owner in the plan, as released, while routers may have a stale route to it. Its
    /// next owner can then advertise a shorter path.
    fn keep_fences(&mut self, round: &mut Round<'_>) {
        let before = std::mem::take(&mut self.vacant_since);
        let lifetime = self.stale_route_lifetime(round.inputs.roster);
        for (address, mut entry) in std::mem::take(&mut round.orphans) {
            let is_fenced = round.fence.full > 0 || entry.prepend > 0;
            if !is_fenced || round.decision.plan.entries.contains_key(&address) {
                continue;
            }
            let since = before.get(&address).copied().unwrap_or(round.inputs.at.now);
            self.vacant_since.insert(address, since);
            if round.is_due(since + lifetime) {
                continue;
            }
            if entry.destination().is_some() {
                entry.phase = Phase::Releasing { since: round.revision };
            }
            round.decision.plan.entries.insert(address, entry);
        }
    }

    /// How long routers may keep the route of a failed owner.
    fn stale_route_lifetime(&self, roster: &Roster) -> Duration {
        let longest = roster.iter().map(|(_, member)| member.report.profile.stale_seconds).max();
        self.config.duration + Duration::from_secs(longest.unwrap_or_default().min(u32::MAX.into()))
    }

    /// Returns all routes to the full prepend count once routers have dropped those of previous owners.
    fn restore_fence(&mut self, round: &mut Round<'_>, current: Option<&Plan>) {
        let full = round.fence.full;
        let plan = &round.decision.plan;
        let is_short = |entry: &Entry| entry.prepend < full && entry.destination().is_some();
        let short = || plan.entries.iter().filter(|(_, entry)| is_short(entry));
        if short().next().is_none() {
            self.stale_until = None;
            return;
        }
        let is_new = |(address, entry): (&IpAddr, &Entry)| {
            current.and_then(|plan| plan.entries.get(address)).is_none_or(|before| before.owner != entry.owner)
        };
        let lifetime = self.stale_route_lifetime(round.inputs.roster);
        let until = self.stale_until.filter(|_| !short().any(is_new));
        let until = *self.stale_until.insert(until.unwrap_or(round.inputs.at.now + lifetime));
        if round.is_due(until) {
            round
                .decision
                .plan
                .entries
                .values_mut()
                .filter(|entry| is_short(entry))
                .for_each(|entry| entry.prepend = full);
        }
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
