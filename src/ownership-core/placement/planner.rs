//! The coordinator's protocol: revokes the epochs of failed nodes, and moves each address towards its chosen node.
//!
//! Each *round* starts from the stored plan and computes the next one, in these steps:
//!
//! 1. `owners` finds the owners that have failed, and revokes their epochs.
//! 2. `changes` finds the addresses that need an evaluation. A rule that reads a new input must be matched there; the
//!    tests compare every round with one that evaluates all addresses.
//! 3. `round` advances the changes that owners have acknowledged.
//! 4. `targets` and `spreading` choose a node for each address, and `steering` starts the changes that lead there.
//! 5. `fence` gives each route the attributes that beat the stale ones.
//!
//! The entries of the new plan are kept in the `ledger`.

mod changes;
mod fence;
mod ledger;
mod owners;
mod round;
mod spreading;
mod steering;
mod targets;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use super::choice::Strategy;
use super::demand::Demands;
use super::grace::Grace;
use super::plan::{Node, Plan};
use super::report::{Attachment, MemberState};
use super::roster::{Member, Roster};
use crate::election::elector::Moment;
use crate::session::Fences;
use changes::Cache;
use fence::StaleRoutes;
use owners::OwnerStatus;
use round::Round;
use vipcast_base::inventory::Inventory;
use vipcast_base::keyed::Map;
use vipcast_base::message::Message;
use vipcast_base::schedule::Schedule;
use vipcast_base::time::Instant;
use vipcast_base::vip::ObjectName;
use vipcast_settings::LeaseConfig;

/// With more members than this, only the coordinator watches all of them.
pub const SMALL_CLUSTER: usize = 16;
/// How long after its first placement an address may move to a node that has just joined. Pods of a new DaemonSet start
/// one after another, and the first would otherwise keep every address.
pub(crate) const SPREAD_WINDOW: Duration = Duration::from_secs(30);

/// For this many lease durations after kube-vip last served, a new entry may replace its route.
const LEGACY_OWNER_DURATIONS: u32 = 2;

/// The coordinator's inputs.
#[derive(Clone, Copy, Debug)]
pub(crate) struct PlannerInputs<'a> {
    pub(crate) at: Moment,
    pub(crate) demands: &'a Demands,
    pub(crate) roster: &'a Roster,
    pub(crate) inventory: &'a Inventory,
    /// The term of the Services lease, which exceeds the terms of all earlier holders.
    pub(crate) term: u64,
    /// Postpones revocations, so that all nodes can renew after an API outage.
    pub(crate) grace: &'a Grace,
}

impl<'a> PlannerInputs<'a> {
    /// The members that can be given an address.
    pub(crate) fn candidates(self) -> impl Iterator<Item = (&'a Node, &'a Member)> {
        self.roster.alive(self.at.now)
    }

    /// The interfaces of all nodes. A failed node counts while its Node object exists.
    pub(crate) fn links(self) -> impl Iterator<Item = &'a Attachment> {
        let members = self.roster.iter().filter(move |(node, member)| self.is_in_cluster(node, member));
        members.flat_map(|(_, member)| &member.report.profile.links)
    }

    /// Whether the node has a member Lease or a Node object.
    fn is_known(self, node: &str) -> bool {
        self.roster.get(node).is_some() || self.inventory.contains_key(node)
    }

    fn is_in_cluster(self, node: &str, member: &Member) -> bool {
        member.is_alive(self.at.now) || self.inventory.contains_key(node)
    }
}

/// The result of one round.
#[derive(Clone, Debug, Default)]
pub(crate) struct Decision {
    /// The plan, with an unchanged revision.
    pub(crate) plan: Plan,
    /// The members whose epochs are to be revoked.
    pub(crate) revoke: Vec<Node>,
    /// Why Services are not served.
    pub(crate) unserved: Map<ObjectName, Message>,
    /// When to plan again if no input changes.
    pub(crate) deadline: Option<Instant>,
}

/// What the coordinator remembers between rounds. Losing it delays decisions, but never makes one unsafe.
#[derive(Clone, Debug)]
pub(crate) struct Planner {
    config: LeaseConfig,
    /// The name of this node.
    node: Node,
    strategy: Strategy,
    /// With ARP, addresses are probed for conflicts before their first use, and successors take them in an outage.
    uses_arp: bool,
    /// Since when a placed address has had no eligible node, alone or with its unit.
    ineligible_since: BTreeMap<IpAddr, Instant>,
    /// Until when new entries may be served by kube-vip.
    legacy_owners_until: Option<Instant>,

    // The state of `owners`.
    /// Since when each owner has been missing, or idle with an unacknowledged change.
    silent_since: BTreeMap<Node, Instant>,
    /// The active members that had not acknowledged [`Plan::barrier`] in the last round.
    behind_barrier: BTreeSet<Node>,
    /// Until when a node without a member Lease may be following a lost plan.
    missing_member_until: Option<Instant>,

    // The state of `spreading`.
    /// When recently created entries stop being spread to nodes that have just joined.
    spread_until: Schedule<IpAddr>,
    /// The nodes that have served an address and have had their share of the recent ones.
    established_nodes: BTreeSet<Node>,

    // The state of `fence`.
    /// The configured fences. An automatic ORIGIN fence turns on once routers cannot compare the MEDs of two members.
    fences: Fences,
    /// The routes of previous owners that routers may still have.
    stale_routes: StaleRoutes,

    /// What lets a round skip the addresses that no change affects.
    cache: Cache,
}

/// The revision of the plan that follows `plan`. It exceeds every acknowledgement, even after an etcd restore.
pub(crate) fn next_revision(plan: Option<&Plan>, roster: &Roster) -> u64 {
    let applied = roster.iter().map(|(_, member)| member.report.progress.applied);
    let stored = plan.map(|plan| plan.revision);
    let highest = applied.chain(stored).max().unwrap_or_default();
    highest.saturating_add(1)
}

impl Planner {
    pub(crate) fn new(config: LeaseConfig, node: &str, strategy: Strategy, fences: Fences, uses_arp: bool) -> Self {
        Self {
            config,
            node: node.into(),
            strategy,
            uses_arp,
            silent_since: BTreeMap::new(),
            ineligible_since: BTreeMap::new(),
            spread_until: Schedule::default(),
            established_nodes: BTreeSet::new(),
            fences,
            stale_routes: StaleRoutes::default(),
            legacy_owners_until: None,
            behind_barrier: BTreeSet::new(),
            missing_member_until: None,
            cache: Cache::default(),
        }
    }

    /// Notes that kube-vip was serving the addresses until `now`. Its routes may be stale, also for the entries that
    /// are added in the next seconds.
    pub(crate) fn note_legacy_owners(&mut self, now: Instant) {
        self.legacy_owners_until = Some(now + self.config.duration * LEGACY_OWNER_DURATIONS);
        self.stale_routes = StaleRoutes::default();
    }

    fn may_have_legacy_owner(&self, now: Instant) -> bool {
        self.legacy_owners_until.is_some_and(|until| now < until)
    }

    /// Notes that a node whose member Lease is gone may be following a lost plan. Its last renewal still entitles it.
    pub(crate) fn await_missing_owner(&mut self, now: Instant) {
        self.missing_member_until = Some(now + self.config.duration);
    }

    /// Frees what can be derived again. The next round evaluates all addresses.
    pub(crate) fn forget(&mut self) {
        self.cache = Cache::default();
    }

    /// Computes the plan that follows `current`, and the epochs to revoke.
    pub(crate) fn plan(&mut self, current: Option<&Plan>, inputs: PlannerInputs<'_>) -> Decision {
        let round = self.run_round(current, inputs);
        self.make_decision(round)
    }

    /// Runs the steps that the module comment lists.
    fn run_round<'a>(&mut self, current: Option<&Plan>, inputs: PlannerInputs<'a>) -> Round<'a> {
        let fences = self.choose_fences(current, inputs);
        let mut round = Round::new(current, inputs, fences);
        // A node that was removed from the cluster joins as a new one.
        self.established_nodes.retain(|node| inputs.is_known(node));

        let mut changes = self.rebase(&round.stored);
        self.check_owners(&mut round);
        changes.addresses.extend(self.follow_stale_routes(&round));
        self.compare_inputs(&mut round, &mut changes);
        for address in &changes.addresses {
            self.visit(&mut round, *address);
        }

        let has_passed_barrier = self.poll_barrier(&mut round);
        if !has_passed_barrier {
            // Nothing is placed, so the first round after the barrier has to evaluate everything.
            self.cache.context = None;
            self.cache.unserved = Map::new();
        } else if !changes.is_empty() {
            self.place(&mut round);
        }
        self.update_fences(&mut round);
        round
    }

    /// Adds an address to those that the round evaluates, and applies what its owner has done. The entry of an owner
    /// that is gone moves from the ledger to the round's orphans, which `steering` gives to another node.
    fn visit(&mut self, round: &mut Round<'_>, address: IpAddr) {
        let is_first_visit = round.visited.insert(address);
        if !is_first_visit {
            return;
        }
        self.cache.clear_triggers(address);

        let entry = match self.cache.ledger.entries().get(&address).cloned() {
            Some(entry) if round.status_of(&entry.owner) == OwnerStatus::Gone => {
                round.orphans.insert(address, entry);
                None
            }
            Some(entry) => round.advance(address, entry),
            None => None,
        };
        self.cache.ledger.put(address, entry);
    }

    /// Returns whether `at` has passed. If not, schedules an evaluation of `address` for that time.
    fn poll_address_deadline(&mut self, now: Instant, address: IpAddr, at: Instant) -> bool {
        if now < at {
            self.schedule_evaluation(address, at);
        }
        now >= at
    }

    /// Schedules an evaluation of `address` for `at` at the latest.
    fn schedule_evaluation(&mut self, address: IpAddr, at: Instant) {
        let earliest = self.cache.wakeups.get(&address).map_or(at, |scheduled| scheduled.min(at));
        self.cache.wakeups.put(address, Some(earliest));
    }

    /// Turns the ledger and the findings of the round into a decision.
    fn make_decision(&mut self, mut round: Round<'_>) -> Decision {
        for service in round.services {
            let reason = round.unserved.remove(&service);
            self.cache.unserved.put(service, reason);
        }

        let entries = self.cache.ledger.entries().clone();
        let removed_addresses = round.visited.iter().filter(|address| !entries.contains_key(*address));
        let removed_entries = removed_addresses.filter_map(|address| round.stored.entries.get(address));
        let removed_term = removed_entries.map(|entry| entry.term).chain(round.stored.removed_term).max();

        let mut plan = Plan { barrier: round.barrier, removed_term, entries, ..round.stored };
        self.set_member_fields(&mut plan, round.inputs.roster);
        plan.replaced_fences = self.stale_routes.replaced_fences(&plan);
        let deadline = [round.deadline, self.cache.wakeups.next()].into_iter().flatten().min();
        Decision { plan, revoke: round.revoke, unserved: self.cache.unserved.clone(), deadline }
    }

    /// Sets the parts of the plan that follow from its entries and the members.
    fn set_member_fields(&self, plan: &mut Plan, roster: &Roster) {
        let member_count = roster.iter().filter(|(_, member)| member.report.state != MemberState::Revoked).count();
        plan.is_large = member_count > SMALL_CLUSTER;

        // A node whose Lease is missing keeps the epoch that the plan has for it.
        let usage_by_node = self.cache.ledger.usage_by_node();
        let stored_epochs = std::mem::take(&mut plan.epochs);
        for node in usage_by_node.keys() {
            let reported_epoch = roster.get(node).map(|member| member.report.epoch);
            if let Some(epoch) = reported_epoch.or(stored_epochs.get(node).copied()) {
                plan.epochs.insert(node.clone(), epoch);
            }
        }

        // A node that is shutting down need not wait any longer once none of its addresses is changing.
        plan.stranded.clear();
        for (node, usage) in usage_by_node {
            if usage.changing_count == 0 && roster.get(node).is_some_and(|member| member.report.profile.is_leaving()) {
                plan.stranded.insert(node.clone());
            }
        }
    }
}
