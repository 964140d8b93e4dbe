//! One round of planning, and the transitions of an entry that follow from its owner's acknowledgements.
//!
//! A *round* starts from the stored plan and computes the next one. `plan` describes the phases of an entry.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use super::super::plan::{Entry, NO_BARRIER, Node, Phase, Plan};
use super::super::roster::Member;
use super::owners::OwnerStatus;
use super::{PlannerInputs, next_revision};
use crate::election::record::LAST_TERM;
use crate::session::Fences;
use vipcast_base::message::Message;
use vipcast_base::time::Instant;
use vipcast_base::vip::ObjectName;

/// The revision of a plan if no node has ever applied an earlier one.
const FIRST_REVISION: u64 = 1;

/// The state of one round of planning. The entries of the plan that it makes are in the planner's ledger.
pub(super) struct Round<'a> {
    pub(super) inputs: PlannerInputs<'a>,
    /// The stored plan from which the round starts.
    pub(super) stored: Plan,
    /// The revision of the plan that it makes.
    pub(super) revision: u64,
    /// The fences that apply in this round.
    pub(super) fences: Fences,
    /// The owners that are not known to be alive.
    pub(super) statuses: BTreeMap<Node, OwnerStatus>,
    /// The addresses that the round evaluates. All others keep their entry.
    pub(super) visited: BTreeSet<IpAddr>,
    /// The entries that have lost their owner: those of revoked owners, and released ones for which routers may still
    /// have an earlier owner's route. The next owner continues their term.
    pub(super) orphans: BTreeMap<IpAddr, Entry>,
    /// The Services that the round evaluates.
    pub(super) services: BTreeSet<ObjectName>,
    /// Why some of those Services are not served.
    pub(super) unserved: BTreeMap<ObjectName, Message>,
    /// The [`Plan::barrier`] of the plan that it makes.
    pub(super) barrier: u64,
    /// The members whose epochs are to be revoked.
    pub(super) revoke: Vec<Node>,
    /// When the next round is due if no input changes.
    pub(super) deadline: Option<Instant>,
}

impl<'a> Round<'a> {
    pub(super) fn new(current: Option<&Plan>, inputs: PlannerInputs<'a>, fences: Fences) -> Self {
        let revision = next_revision(current, inputs.roster);
        let stored = match current {
            Some(plan) => plan.clone(),
            // A member has applied a plan that is lost, and may still follow it. Its replacement therefore gets a
            // barrier that the members must acknowledge first.
            None if revision > FIRST_REVISION => Plan { barrier: revision, ..Plan::default() },
            None => Plan { barrier: NO_BARRIER, ..Plan::default() },
        };
        Self {
            inputs,
            barrier: stored.barrier,
            stored,
            revision,
            fences,
            statuses: BTreeMap::new(),
            visited: BTreeSet::new(),
            orphans: BTreeMap::new(),
            services: BTreeSet::new(),
            unserved: BTreeMap::new(),
            revoke: Vec::new(),
            deadline: None,
        }
    }

    pub(super) fn status_of(&self, owner: &Node) -> OwnerStatus {
        self.statuses.get(owner).copied().unwrap_or(OwnerStatus::Alive)
    }

    /// Whether an owner may have failed. Its entries stay unchanged until its epoch is renewed or revoked.
    pub(super) fn is_suspect(&self, node: &Node) -> bool {
        self.status_of(node) == OwnerStatus::Suspect
    }

    /// The entry after the change that its owner has acknowledged. `None` once the address is released.
    pub(super) fn advance(&mut self, address: IpAddr, entry: Entry) -> Option<Entry> {
        let inputs = self.inputs;
        // An owner without a member Lease has acknowledged nothing.
        let Some(Member { report, .. }) = inputs.roster.get(&entry.owner) else { return Some(entry) };

        let has_new_epoch = self.stored.epochs.get(&entry.owner) != Some(&report.epoch);
        // The owner first acknowledges the revision, and lists the address as pending until it has carried that out.
        let is_acknowledged = entry.phase.since().is_some_and(|since| report.progress.applied >= since);
        let is_done = is_acknowledged && !report.progress.is_pending(address);

        let next_entry = match &entry.phase {
            Phase::Releasing { .. } if is_done => {
                // If routers may have a stale route, the next coordinator must learn that from the plan.
                if entry.fence != self.fences.at_rest() {
                    self.orphans.insert(address, entry);
                }
                return None;
            }
            // The owner has agreed to yield. If its successor has failed meanwhile, it keeps the address.
            Phase::Offered { to, .. } if is_acknowledged => match inputs.roster.get(to) {
                Some(member) if member.is_alive(inputs.at.now) => {
                    let phase = Phase::Moving { since: self.revision, from: entry.owner.clone() };
                    self.reassign(&entry, to.clone(), phase)
                }
                Some(_) | None => self.restart(&entry),
            },
            // A new epoch starts without addresses, so the owner has to announce this one again.
            Phase::Starting { .. } | Phase::Settled | Phase::Moving { .. } if has_new_epoch => self.restart(&entry),
            Phase::Starting { .. } | Phase::Moving { .. } if is_done => {
                Entry { needs_probe: false, phase: Phase::Settled, ..entry }
            }
            // The entry is settled, or its owner has not acknowledged the change yet.
            Phase::Starting { .. }
            | Phase::Settled
            | Phase::Offered { .. }
            | Phase::Moving { .. }
            | Phase::Releasing { .. } => entry,
        };
        Some(next_entry)
    }

    /// The entry that makes the owner announce its address in a new term.
    fn restart(&self, entry: &Entry) -> Entry {
        self.reassign(entry, entry.owner.clone(), Phase::Starting { since: self.revision })
    }

    /// Returns whether `at` has passed. If not, schedules a round for that time.
    pub(super) fn poll_deadline(&mut self, at: Instant) -> bool {
        if self.inputs.at.now >= at {
            return true;
        }
        self.deadline = Some(self.deadline.map_or(at, |deadline| deadline.min(at)));
        false
    }

    /// A term that follows `previous`. Terms are roughly Unix seconds, like those of leases.
    pub(super) fn next_term(&self, previous: u64) -> u64 {
        // A clock that is behind must not put the term below the previous one or below that of the Services lease.
        let lowest_term = self.inputs.term.max(previous + 1);
        let term = self.inputs.at.wall.seconds().max(lowest_term);
        // Earlier releases send the term as a MED.
        term.min(LAST_TERM)
    }

    /// The entry that gives `previous`'s address to `owner`. `fence` sets its attributes at the end of the round.
    pub(super) fn reassign(&self, previous: &Entry, owner: Node, phase: Phase) -> Entry {
        Entry { owner, term: self.next_term(previous.term), phase, ..previous.clone() }
    }
}
