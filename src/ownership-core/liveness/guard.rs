//! The leader's rules for one Lease: when it may rely on the Lease, when it has to write it, and whom it names.
//!
//! The leader names successors in the Lease, which may replace that record before it expires. Each acknowledged
//! heartbeat is a successor's *promise* not to do so for a while. A record is *covered* while one of its successors has
//! promised without interruption since it was sent. If any record that may be stored is not covered, the leader is
//! *fenced*: it stops relying on the Lease until a later write is confirmed. See "Promises" in docs/design/failover.md.
//!
//! The guard also chooses the successors, and the candidates that receive heartbeats. A named successor that stops
//! acknowledging them can fence the leader, so a candidate has to respond steadily before it is named.

use std::sync::Arc;
use std::time::Duration;

use super::announce_mode::AnnounceMode;
use super::contact::{Contact, Group, MAX_SUCCESSORS};
use super::evidence::{Evidence, Path, Promise, Quality};
use vipcast_base::time::Instant;

/// A fenced leader whose path is dead leaves the Lease to its successors for this many intervals. If none has taken it
/// by then, they have failed too, and the leader falls back to the lease timer.
const STAND_ASIDE_INTERVALS: u32 = 20;
/// The deadline of a write that must not wait. Every time compares as at or after it, so the write is always due.
const AT_ONCE: Instant = Instant::from_boot(Duration::ZERO);
/// How many successors an early takeover needs; a gateway or router that answers probes counts as one. Two nodes alone
/// cannot tell whose link has failed.
const MIN_OBSERVERS: usize = 2;
/// The number of candidates that receive heartbeats while successors are lacking.
const MAX_TARGETS: usize = 4;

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

/// A candidate with its position among all candidates. A lower rank is better.
#[derive(Clone, Copy)]
struct RankedCandidate<'a> {
    rank: usize,
    contact: &'a Contact,
}

/// How a held Lease is protected, for the status.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Protection {
    /// The successors in the stored record.
    pub successors: Vec<String>,
    /// Why the stored record names no successors.
    pub reason: Option<String>,
    /// The candidates that do not acknowledge heartbeats, if the record names no successors for that reason.
    pub unanswered: Vec<String>,
    /// Whether one of those uses the other IP family.
    pub has_other_family: bool,
    /// Whether the leader has stopped relying on the Lease, because no successor acknowledges its heartbeats.
    pub is_fenced: bool,
    /// Whether the leader keeps serving although the Lease no longer protects it.
    pub is_holding_over: bool,
    /// How long the successors wait for a heartbeat, if a false alarm has made that longer.
    pub patience: Option<Duration>,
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

    /// Whether a record that may be stored names a successor.
    pub(crate) fn has_successors(&self) -> bool {
        self.named_successors().next().is_some()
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
        self.fenced_at.map(|at| at + self.evidence.interval * STAND_ASIDE_INTERVALS)
    }

    fn is_named(&self, contact: &Contact) -> bool {
        self.named_successors().any(|named| named.key == contact.key)
    }

    /// When to write next, if a renewal is due at `renew_at`.
    pub(crate) fn write_at(&self, renew_at: Instant) -> Instant {
        // Successors that are shutting down must be removed from the record before they exit.
        let is_any_successor_running = self.candidates.iter().any(|contact| self.is_named(contact));
        let are_successors_leaving = self.has_successors() && !is_any_successor_running;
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
        let unanswered = if successors.is_empty() { self.unanswered() } else { Vec::new() };
        let has_other_family = unanswered.iter().any(|contact| self.is_in_other_family(contact));
        let unanswered = unanswered.iter().map(|Contact { node, address, .. }| format!("{node} ({address})")).collect();
        Protection {
            successors,
            reason,
            unanswered,
            has_other_family,
            is_fenced: self.is_fenced(),
            is_holding_over,
            patience: None,
        }
    }

    /// The nodes that receive heartbeats without acknowledging them, although they could.
    fn unanswered(&self) -> Vec<Contact> {
        let has_no_path = self.evidence.problem.is_some() || self.evidence.is_off_lan;
        if has_no_path || self.responsive_candidates().count() >= MAX_SUCCESSORS {
            return Vec::new();
        }
        self.targets().into_iter().filter(|target| self.promise(target).is_none()).collect()
    }

    fn is_in_other_family(&self, contact: &Contact) -> bool {
        self.evidence.own.as_ref().is_some_and(|own| own.address.is_ipv4() != contact.address.is_ipv4())
    }

    /// The candidates that acknowledge heartbeats, best first.
    fn responsive_candidates(&self) -> impl Iterator<Item = &Contact> {
        let is_timely = |promise: &Promise| promise.quality != Quality::Overdue;
        self.candidates.iter().filter(move |candidate| self.promise(candidate).is_some_and(is_timely))
    }

    /// Chooses up to `count` of `candidates` and keeps their order. A rack fails as a whole, so it prefers one node
    /// from each other rack, then more from those racks, and only then this node's own rack.
    fn choose_across_racks<'a>(&self, candidates: impl Iterator<Item = &'a Contact>, count: usize) -> Vec<&'a Contact> {
        let mut remaining_candidates: Vec<_> =
            candidates.enumerate().map(|(rank, contact)| RankedCandidate { rank, contact }).collect();
        let mut selection = Vec::new();
        while selection.len() < count && !remaining_candidates.is_empty() {
            // If all remaining candidates are in this node's rack, the best of them is taken.
            let index = self.best_in_other_rack(&remaining_candidates, &selection).unwrap_or(0);
            selection.push(remaining_candidates.remove(index));
        }

        selection.sort_by_key(|candidate| candidate.rank);
        selection.into_iter().map(|candidate| candidate.contact).collect()
    }

    /// The index of the best of `candidates` outside this node's rack, if possible in a rack that `selection` lacks.
    fn best_in_other_rack(
        &self,
        candidates: &[RankedCandidate<'_>],
        selection: &[RankedCandidate<'_>],
    ) -> Option<usize> {
        let index_in_unused_rack = candidates.iter().position(|RankedCandidate { contact, .. }| {
            let is_rack_unused = selection.iter().all(|selected| selected.contact.rack.is_apart(&contact.rack));
            is_rack_unused && self.is_in_other_rack(contact)
        });
        index_in_unused_rack
            .or_else(|| candidates.iter().position(|candidate| self.is_in_other_rack(candidate.contact)))
    }

    fn is_in_other_rack(&self, contact: &Contact) -> bool {
        self.evidence.own.as_ref().is_some_and(|own| own.rack.is_apart(&contact.rack))
    }

    /// The leader and the successors to name in a write that is sent now. `None` leaves failover to the lease timer.
    pub(crate) fn group(&self, now: Instant) -> Option<Group> {
        // If this node's own path may be at fault, the successors stay, so that they can take over.
        if self.is_threatened() && self.evidence.path != Path::Works {
            // Nobody has taken over in time, so the successors have failed too, and only the lease timer is left.
            if self.awaits_takeover_until().is_some_and(|until| now >= until) {
                return None;
            }
            return self.records.iter().find_map(|record| record.group.clone());
        }

        // A named successor is eligible while it responds, whereas a new one must first have responded steadily.
        let eligible_candidates =
            self.responsive_candidates().filter(|candidate| self.is_named(candidate) || self.is_steady(candidate));
        let selection = self.choose_across_racks(eligible_candidates, MAX_SUCCESSORS);
        let successors: Vec<Contact> = selection.into_iter().map(Contact::for_group).collect();

        let observers = successors.len() + usize::from(self.evidence.has_witness);
        if observers < MIN_OBSERVERS {
            return None;
        }
        let leader = self.evidence.own.as_ref()?.for_group();
        Some(Group { leader, successors, arp: self.announce_mode.uses_arp() })
    }

    /// Whether the process has acknowledged heartbeats on time for the length of a promise.
    fn is_steady(&self, contact: &Contact) -> bool {
        self.promise(contact).is_some_and(|promise| promise.quality == Quality::Steady)
    }

    /// The processes to send heartbeats to while the Lease is held: the named successors, those that could be named
    /// next, and the best candidates even if they do not respond yet. One may be listed several times.
    pub(crate) fn targets(&self) -> Vec<Contact> {
        // While too few respond, further candidates are tried.
        let lacks_successors = self.responsive_candidates().count() < MAX_SUCCESSORS;
        let count = if lacks_successors { MAX_TARGETS } else { MAX_SUCCESSORS };
        let next_successors = self.choose_across_racks(self.responsive_candidates(), MAX_SUCCESSORS);
        let best_candidates = self.choose_across_racks(self.candidates.iter(), count);
        self.named_successors().chain(next_successors).chain(best_candidates).cloned().collect()
    }

    /// Why the stored record names no successors.
    fn explain_missing_successors(&self) -> String {
        if let Some(problem) = &self.evidence.problem {
            return problem.to_string();
        }
        let Some(first @ Contact { node, address, .. }) = self.candidates.first() else {
            return "no other healthy node runs a vipcast with heartbeats on this network".to_owned();
        };
        match self.responsive_candidates().count() {
            0 if self.evidence.is_off_lan => {
                "no node acknowledges heartbeats, because the interface of the VIPs leads to no other node".to_owned()
            }
            0 if self.is_in_other_family(first) => {
                format!("no node acknowledges heartbeats; {node} receives them at {address}, in the other IP family")
            }
            0 => {
                format!("no node acknowledges heartbeats; allow UDP to and from {address} ({node}) and the other nodes")
            }
            1 if !self.evidence.has_witness => {
                "only one other node acknowledges heartbeats, and no gateway or router answers as a witness".to_owned()
            }
            // Enough candidates respond, but not steadily yet, or the write that names them is still to come.
            _ => "successors are about to be named".to_owned(),
        }
    }
}
