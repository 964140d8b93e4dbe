//! The leader's rules for one Lease: which successors to name, and when to fence itself.

use std::sync::Arc;
use std::time::Duration;

use super::contact::{Contact, Group, MAX_SUCCESSORS};
use super::evidence::{Evidence, Path, Promise, Quality};
use super::holdover::AnnounceMode;
use crate::base::time::Instant;

/// The number of candidates that receive heartbeats while successors are lacking.
const MAX_TARGETS: usize = 4;
/// A fenced leader whose path is dead leaves the Lease to its successors for this many intervals. If none has taken it
/// by then, they have failed too, and the leader falls back to the lease timer.
const TAKEOVER_INTERVALS: u32 = 20;
/// The successors and witnesses that an early takeover needs. Two nodes alone cannot tell whose link has failed.
const MIN_OBSERVERS: usize = 2;

/// A write that is or may be the stored record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PossibleRecord {
    sent: Instant,
    group: Option<Group>,
}

impl PossibleRecord {
    fn successors(&self) -> &[Contact] {
        self.group.as_ref().map_or(&[], |group| &group.successors)
    }
}

/// How a held Lease is protected, for the status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Protection {
    /// The successors in the stored record.
    pub(crate) successors: Vec<String>,
    /// Why there are none.
    pub(crate) reason: Option<String>,
    pub(crate) is_fenced: bool,
    pub(crate) is_holding_over: bool,
}

/// Compares the records that may be stored with the promises that are in force.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Guard {
    announce_mode: AnnounceMode,
    evidence: Arc<Evidence>,
    /// The processes that could take over, best first.
    candidates: Vec<Contact>,
    /// The last confirmed write, followed by those with an unknown outcome.
    records: Vec<PossibleRecord>,
    fenced_at: Option<Instant>,
    /// Whether a successor may have taken over without this node noticing, which suspends holdover.
    is_cut_off: bool,
}

impl Guard {
    pub(crate) fn new(announce_mode: AnnounceMode) -> Self {
        Self { announce_mode, ..Self::default() }
    }

    pub(crate) fn evidence(&self) -> &Evidence {
        &self.evidence
    }

    pub(crate) fn set_evidence(&mut self, now: Instant, evidence: Arc<Evidence>) {
        self.evidence = evidence;
        self.check(now);
    }

    pub(crate) fn set_candidates(&mut self, candidates: Vec<Contact>) {
        self.candidates = candidates;
    }

    /// Records a write that is about to be sent. The leader must honor it even if no response arrives.
    pub(crate) fn sending(&mut self, now: Instant, group: Option<Group>) {
        // An earlier write with the same group needs an older promise, so it stands for this one too.
        if self.records.iter().all(|earlier| earlier.group != group) {
            self.records.push(PossibleRecord { sent: now, group });
        }
    }

    /// Records that the write sent at `sent` is stored. No other write of this process can then succeed.
    pub(crate) fn confirmed(&mut self, now: Instant, sent: Instant, group: Option<Group>) {
        self.records = vec![PossibleRecord { sent, group }];
        self.is_cut_off = false;
        self.check(now);
    }

    /// Forgets all writes, because the Lease belongs to another process.
    pub(crate) fn reset(&mut self) {
        self.records.clear();
        self.fenced_at = None;
        self.is_cut_off = false;
    }

    fn promise(&self, contact: &Contact) -> Option<&Promise> {
        self.evidence.promises.get(&contact.key)
    }

    /// The successors in any record that may be stored.
    fn named(&self) -> impl Iterator<Item = &Contact> + Clone {
        self.records.iter().flat_map(PossibleRecord::successors)
    }

    /// Whether each record that may be stored is safe from an early takeover, by a promise that passes `test`.
    fn is_covered(&self, test: impl Fn(&Promise) -> bool) -> bool {
        self.records.iter().all(|record| {
            // Without successors, only the lease timer applies.
            let Some(group) = &record.group else { return true };
            // A promise that began after the write was sent leaves a gap, in which a successor may have seen the record
            // with no promise in force.
            let mut promises = group.successors.iter().filter_map(|successor| self.promise(successor));
            promises.any(|promise| promise.since <= record.sent && test(promise))
        })
    }

    /// Decides whether the leader is fenced, and whether it is cut off.
    fn check(&mut self, now: Instant) {
        if self.is_covered(|_| true) {
            self.fenced_at = None;
            self.is_cut_off = false;
            return;
        }
        self.fenced_at.get_or_insert(now);

        // No successor replaces a leader whose kernel answers its ARP probes. One that may have done so while the path
        // was down stays possible after it has recovered.
        let may_be_replaced =
            self.is_cut_off || self.evidence.path.is_down() || self.announce_mode != AnnounceMode::Arp;
        self.is_cut_off = may_be_replaced && !self.are_successors_stuck();
    }

    /// Whether all successors report that they have neither the lease store nor this node's addresses.
    fn are_successors_stuck(&self) -> bool {
        let is_stuck = |promise: &Promise| promise.is_store_failing && !promise.is_replaced;
        self.named().all(|successor| self.promise(successor).is_some_and(is_stuck))
    }

    /// Whether a successor may be entitled to take over. Only a confirmed write ends this state.
    pub(crate) const fn is_fenced(&self) -> bool {
        self.fenced_at.is_some()
    }

    pub(super) const fn fenced_at(&self) -> Option<Instant> {
        self.fenced_at
    }

    pub(crate) const fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Whether the other nodes confirm that they cannot reach the lease store either.
    pub(crate) fn is_outage_shared(&self) -> bool {
        let promises = &self.evidence.promises;
        !promises.is_empty() && promises.values().all(|promise| promise.is_store_failing)
    }

    /// Whether the leader is fenced, or will be unless an acknowledgement arrives soon.
    fn is_threatened(&self) -> bool {
        !self.is_covered(|promise| promise.quality != Quality::Overdue)
    }

    fn awaits_takeover_until(&self) -> Option<Instant> {
        self.fenced_at.map(|at| at + self.evidence.interval * TAKEOVER_INTERVALS)
    }

    /// The candidates that acknowledge heartbeats, best first.
    fn responsive(&self) -> impl Iterator<Item = &Contact> {
        let is_timely = |promise: &Promise| promise.quality != Quality::Overdue;
        self.candidates.iter().filter(move |candidate| self.promise(candidate).is_some_and(is_timely))
    }

    /// Chooses up to `count` of `candidates` and keeps their order. A rack fails as a whole, so it prefers one node
    /// from each other rack, then more from those racks, and only then this node's own rack.
    fn choose<'a>(&self, candidates: impl Iterator<Item = &'a Contact>, count: usize) -> Vec<&'a Contact> {
        let mut left: Vec<(usize, &Contact)> = candidates.enumerate().collect();
        let mut chosen: Vec<(usize, &Contact)> = Vec::new();
        while chosen.len() < count && !left.is_empty() {
            let in_new_rack = left.iter().position(|(_, contact)| {
                let is_new = chosen.iter().all(|(_, other)| other.rack.is_apart(&contact.rack));
                is_new && self.is_in_other_rack(contact)
            });
            let in_other_rack = left.iter().position(|(_, contact)| self.is_in_other_rack(contact));
            let index = in_new_rack.or(in_other_rack).unwrap_or(0);
            let best = left.remove(index);
            chosen.push(best);
        }

        chosen.sort_by_key(|(rank, _)| *rank);
        chosen.into_iter().map(|(_, contact)| contact).collect()
    }

    fn is_in_other_rack(&self, contact: &Contact) -> bool {
        self.evidence.own.as_ref().is_some_and(|own| own.rack.is_apart(&contact.rack))
    }

    fn is_named(&self, contact: &Contact) -> bool {
        self.named().any(|named| named.key == contact.key)
    }

    /// The group to name in a write that is sent now.
    pub(crate) fn group(&self, now: Instant) -> Option<Group> {
        // If this node's own path may be at fault, the successors stay, so that they can take over.
        if self.is_threatened() && self.evidence.path != Path::Works {
            if self.awaits_takeover_until().is_some_and(|until| now >= until) {
                return None;
            }
            return self.records.iter().find_map(|record| record.group.clone());
        }

        // A named successor is eligible while it responds, whereas a new one must first have responded steadily.
        let eligible = self.responsive().filter(|candidate| self.is_named(candidate) || self.is_steady(candidate));
        let chosen = self.choose(eligible, MAX_SUCCESSORS);
        let successors: Vec<Contact> = chosen.into_iter().map(Contact::for_group).collect();

        let observers = successors.len() + usize::from(self.evidence.has_witness);
        if observers < MIN_OBSERVERS {
            return None;
        }
        let leader = self.evidence.own.as_ref()?.for_group();
        Some(Group { leader, successors, arp: self.announce_mode.uses_arp() })
    }

    fn is_steady(&self, contact: &Contact) -> bool {
        self.promise(contact).is_some_and(|promise| promise.quality == Quality::Steady)
    }

    /// When to write next, if a renewal is due at `renew_at`.
    pub(crate) fn write_at(&self, renew_at: Instant) -> Instant {
        // Successors that are shutting down must be removed from the record before they exit.
        let has_successors = self.named().next().is_some();
        let is_any_running = self.candidates.iter().any(|contact| self.is_named(contact));
        let are_successors_leaving = has_successors && !is_any_running;
        if !self.is_threatened() && !are_successors_leaving {
            return renew_at;
        }

        match self.evidence.path {
            // The successors are at fault, so the record must stop naming them at once.
            Path::Works => Instant::from_boot(Duration::ZERO),
            // A renewal would only make the successors' claims conflict.
            Path::Checking | Path::Dead | Path::Unaddressed => self.awaits_takeover_until().unwrap_or(renew_at),
        }
    }

    /// The processes to send heartbeats to while the Lease is held: the named successors, those that could be named
    /// next, and the best candidates even if they do not respond yet. One may be listed several times.
    pub(crate) fn targets(&self) -> Vec<Contact> {
        let count = if self.responsive().count() < MAX_SUCCESSORS { MAX_TARGETS } else { MAX_SUCCESSORS };
        let responsive = self.choose(self.responsive(), MAX_SUCCESSORS);
        let preferred = self.choose(self.candidates.iter(), count);
        self.named().chain(responsive).chain(preferred).cloned().collect()
    }

    pub(crate) fn protection(&self, is_holding_over: bool) -> Protection {
        let stored = self.records.first().into_iter().flat_map(PossibleRecord::successors);
        let successors: Vec<String> = stored.map(|contact| contact.node.clone()).collect();
        let reason = successors.is_empty().then(|| self.obstacle());
        Protection { successors, reason, is_fenced: self.is_fenced(), is_holding_over }
    }

    /// Why the stored record names no successors.
    fn obstacle(&self) -> String {
        if let Some(problem) = &self.evidence.problem {
            return problem.clone();
        }
        let Some(Contact { node, address, .. }) = self.candidates.first() else {
            return "no other healthy node runs a vipcast with heartbeats on this network".to_owned();
        };
        match self.responsive().count() {
            0 => {
                format!("no node acknowledges heartbeats; allow UDP to and from {address} ({node}) and the other nodes")
            }
            1 if !self.evidence.has_witness => {
                "only one other node acknowledges heartbeats, and no gateway or router answers as a witness".to_owned()
            }
            _ => "successors are about to be named".to_owned(),
        }
    }
}
