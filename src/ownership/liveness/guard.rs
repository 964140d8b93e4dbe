//! The leader's rules for one Lease: when it may rely on the Lease, and when it has to write it.
//!
//! The leader names successors in the Lease, which may replace that record before it expires. Each acknowledged
//! heartbeat is a successor's *promise* not to do so for a while. A record is *covered* while one of its successors has
//! promised without interruption since it was sent. If any record that may be stored is not covered, the leader is
//! *fenced*: it stops relying on the Lease until a later write is confirmed. See "Promises" in docs/design/failover.md.

mod successors;

use std::sync::Arc;
use std::time::Duration;

use super::announce_mode::AnnounceMode;
use super::contact::{Contact, Group};
use super::evidence::{Evidence, Path, Promise, Quality};
use crate::base::time::Instant;

/// A fenced leader whose path is dead leaves the Lease to its successors for this many intervals. If none has taken it
/// by then, they have failed too, and the leader falls back to the lease timer.
const TAKEOVER_INTERVALS: u32 = 20;
/// The deadline of a write that must not wait. Every time compares as at or after it, so the write is always due.
const AT_ONCE: Instant = Instant::from_boot(Duration::ZERO);

/// A write that is or may be the stored record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct PossibleRecord {
    sent: Instant,
    /// The leader and the successors that the record names, if it names any.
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
    /// Why the stored record names no successors.
    pub(crate) reason: Option<String>,
    /// Whether the leader has stopped relying on the Lease, because no successor acknowledges its heartbeats.
    pub(crate) is_fenced: bool,
    /// Whether the leader keeps serving although the Lease no longer protects it.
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
    /// Since when some record has not been covered. `None` while the leader may rely on the Lease.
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

    /// Applies the failure detector's evidence, which may fence the leader.
    pub(crate) fn set_evidence(&mut self, now: Instant, evidence: Arc<Evidence>) {
        self.evidence = evidence;
        self.update_fence(now);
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
        self.update_fence(now);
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
    fn named_successors(&self) -> impl Iterator<Item = &Contact> + Clone {
        self.records.iter().flat_map(PossibleRecord::successors)
    }

    /// Whether each record that may be stored is safe from an early takeover, by an acceptable promise.
    fn is_covered(&self, is_acceptable: impl Fn(&Promise) -> bool) -> bool {
        self.records.iter().all(|record| {
            // Without successors, only the lease timer applies.
            let Some(group) = &record.group else { return true };
            // A promise that began after the write was sent leaves a gap, in which a successor may have seen the record
            // with no promise in force.
            let mut promises = group.successors.iter().filter_map(|successor| self.promise(successor));
            promises.any(|promise| promise.since <= record.sent && is_acceptable(promise))
        })
    }

    /// Decides whether the leader is fenced, and whether it is cut off.
    fn update_fence(&mut self, now: Instant) {
        if self.is_covered(|_| true) {
            self.fenced_at = None;
            self.is_cut_off = false;
            return;
        }
        self.fenced_at.get_or_insert(now);

        // No successor replaces an ARP leader whose kernel answers its probes. But one may have done so while the path
        // was down, and that stays possible after the path has recovered.
        let may_be_replaced =
            self.is_cut_off || self.evidence.path.is_down() || self.announce_mode != AnnounceMode::Arp;
        self.is_cut_off = may_be_replaced && !self.are_successors_unable_to_take_over();
    }

    /// Whether all successors report that they have neither the lease store nor this node's addresses.
    fn are_successors_unable_to_take_over(&self) -> bool {
        let is_unable = |promise: &Promise| promise.is_store_failing && !promise.is_replaced;
        self.named_successors().all(|successor| self.promise(successor).is_some_and(is_unable))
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

    /// Whether heartbeats go unanswered: those to the named successors, or all of them.
    pub(crate) fn is_losing_promises(&self) -> bool {
        let promises = &self.evidence.promises;
        let are_all_overdue =
            !promises.is_empty() && promises.values().all(|promise| promise.quality == Quality::Overdue);
        are_all_overdue || self.is_threatened()
    }

    /// Until when a fenced leader leaves the Lease to its successors.
    fn awaits_takeover_until(&self) -> Option<Instant> {
        self.fenced_at.map(|at| at + self.evidence.interval * TAKEOVER_INTERVALS)
    }

    fn is_named(&self, contact: &Contact) -> bool {
        self.named_successors().any(|named| named.key == contact.key)
    }

    /// When to write next, if a renewal is due at `renew_at`.
    pub(crate) fn write_at(&self, renew_at: Instant) -> Instant {
        // Successors that are shutting down must be removed from the record before they exit.
        let has_successors = self.named_successors().next().is_some();
        let is_any_successor_running = self.candidates.iter().any(|contact| self.is_named(contact));
        let are_successors_leaving = has_successors && !is_any_successor_running;
        if !self.is_threatened() && !are_successors_leaving {
            return renew_at;
        }

        match self.evidence.path {
            // The successors are at fault, so the record must stop naming them at once.
            Path::Works => AT_ONCE,
            // A renewal would only make the successors' claims conflict.
            Path::Checking | Path::Dead | Path::Unaddressed => self.awaits_takeover_until().unwrap_or(renew_at),
        }
    }

    /// The successors and the fence, for the status.
    pub(crate) fn protection(&self, is_holding_over: bool) -> Protection {
        let stored_successors = self.records.first().into_iter().flat_map(PossibleRecord::successors);
        let successors: Vec<String> = stored_successors.map(|contact| contact.node.clone()).collect();
        let reason = if successors.is_empty() { Some(self.explain_missing_successors()) } else { None };
        Protection { successors, reason, is_fenced: self.is_fenced(), is_holding_over }
    }
}
