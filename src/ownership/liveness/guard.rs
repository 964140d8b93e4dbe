//! The leader's rules for one Lease: which successors to name, and when to fence itself.

use std::sync::Arc;
use std::time::Duration;

use super::contact::{Contact, Group, MAX_SUCCESSORS};
use super::evidence::{Evidence, Path, Promise, Quality};
use super::holdover::Medium;
use crate::base::time::Instant;

/// The number of candidates that receive heartbeats while successors are lacking.
const MAX_TARGETS: usize = 4;
/// A fenced leader whose path is dead leaves the Lease to its successors for this many intervals. If none has taken it
/// by then, they have failed too, and the leader falls back to the lease timer.
const GIVE_WAY: u32 = 20;

/// A write that is or may be the stored record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Exposure {
    sent: Instant,
    group: Option<Group>,
}

impl Exposure {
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

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(crate) struct Guard {
    medium: Medium,
    evidence: Arc<Evidence>,
    /// The processes that could take over, best first.
    candidates: Vec<Contact>,
    /// The last confirmed write, followed by those with an unknown outcome.
    exposed: Vec<Exposure>,
    fenced_at: Option<Instant>,
    /// Whether a successor may have taken over without this node noticing, which suspends holdover.
    is_cut_off: bool,
}

impl Guard {
    pub(crate) fn new(medium: Medium) -> Self {
        Self { medium, ..Self::default() }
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
        if self.exposed.iter().all(|earlier| earlier.group != group) {
            self.exposed.push(Exposure { sent: now, group });
        }
    }

    /// Records that the write sent at `sent` is stored. No other write of this process can then succeed.
    pub(crate) fn confirmed(&mut self, now: Instant, sent: Instant, group: Option<Group>) {
        self.exposed = vec![Exposure { sent, group }];
        self.is_cut_off = false;
        self.check(now);
    }

    /// Forgets all writes, because the Lease belongs to another process.
    pub(crate) fn reset(&mut self) {
        (self.exposed, self.fenced_at, self.is_cut_off) = (Vec::new(), None, false);
    }

    fn promise(&self, contact: &Contact) -> Option<&Promise> {
        self.evidence.promises.get(&contact.key)
    }

    fn named(&self) -> impl Iterator<Item = &Contact> + Clone {
        self.exposed.iter().flat_map(Exposure::successors)
    }

    /// Whether every record that may be stored has a successor that passes `test` and has promised ever since it was sent.
    fn is_covered(&self, test: impl Fn(&Promise) -> bool) -> bool {
        self.exposed.iter().all(|exposure| {
            let mut promises = exposure.successors().iter().filter_map(|one| self.promise(one));
            exposure.group.is_none() || promises.any(|promise| promise.since <= exposure.sent && test(promise))
        })
    }

    fn check(&mut self, now: Instant) {
        self.fenced_at = (!self.is_covered(|_| true)).then(|| self.fenced_at.unwrap_or(now));
        let is_stuck = |one| self.promise(one).is_some_and(|promise| promise.is_store_failing && !promise.is_replaced);
        let is_dead = self.evidence.path.is_down();
        // No successor replaces a leader whose kernel answers its ARP probes.
        let may_be_replaced = self.is_cut_off || is_dead || self.medium != Medium::Arp;
        self.is_cut_off = self.is_fenced() && may_be_replaced && !self.named().all(is_stuck);
    }

    /// Whether a successor may be entitled to take over. Only a confirmed write ends this state.
    pub(crate) const fn is_fenced(&self) -> bool {
        self.fenced_at.is_some()
    }

    pub(crate) const fn is_cut_off(&self) -> bool {
        self.is_cut_off
    }

    /// Whether the other nodes confirm that they cannot reach the lease store either.
    pub(crate) fn is_outage_shared(&self) -> bool {
        let promises = &self.evidence.promises;
        !promises.is_empty() && promises.values().all(|promise| promise.is_store_failing)
    }

    fn is_threatened(&self) -> bool {
        !self.is_covered(|promise| promise.quality != Quality::Overdue)
    }

    fn gives_way_until(&self) -> Option<Instant> {
        self.fenced_at.map(|at| at + self.evidence.interval * GIVE_WAY)
    }

    /// The candidates that acknowledge heartbeats, best first.
    fn responsive(&self) -> impl Iterator<Item = &Contact> {
        self.candidates.iter().filter(|one| self.promise(one).is_some_and(|it| it.quality != Quality::Overdue))
    }

    /// Chooses up to `count` of `candidates` and keeps their order. A rack fails as a whole, so it prefers one node
    /// from each other rack, then more from those racks, and only then this node's own rack.
    fn choose<'a>(&self, candidates: impl Iterator<Item = &'a Contact>, count: usize) -> Vec<&'a Contact> {
        let own = self.evidence.own.as_ref().map(|own| &own.rack);
        let mut left: Vec<(usize, &Contact)> = candidates.enumerate().collect();
        let mut chosen: Vec<(usize, &Contact)> = Vec::new();
        while chosen.len() < count && !left.is_empty() {
            let is_remote = |one: &Contact| own.is_some_and(|own| own.is_apart(&one.rack));
            let is_new = |one: &Contact| chosen.iter().all(|(_, other)| other.rack.is_apart(&one.rack));
            let in_new_rack = left.iter().position(|(_, one)| is_remote(one) && is_new(one));
            let index = in_new_rack.or_else(|| left.iter().position(|(_, one)| is_remote(one)));
            chosen.push(left.remove(index.unwrap_or(0)));
        }
        chosen.sort_by_key(|(rank, _)| *rank);
        chosen.into_iter().map(|(_, one)| one).collect()
    }

    fn is_named(&self, contact: &Contact) -> bool {
        self.named().any(|named| named.key == contact.key)
    }

    /// The group to name in a write that is sent now.
    pub(crate) fn group(&self, now: Instant) -> Option<Group> {
        if self.is_threatened() && self.evidence.path != Path::Works {
            let named = self.exposed.iter().find_map(|exposure| exposure.group.clone());
            return named.filter(|_| self.gives_way_until().is_none_or(|until| now < until));
        }
        let is_proven =
            |one: &&Contact| self.is_named(one) || self.promise(one).is_some_and(|it| it.quality == Quality::Steady);
        let chosen = self.choose(self.responsive().filter(is_proven), MAX_SUCCESSORS);
        let successors: Vec<Contact> = chosen.into_iter().map(Contact::for_group).collect();
        // Two nodes alone cannot tell whose link has failed.
        let is_decisive = successors.len() + usize::from(self.evidence.has_witness) >= 2;
        let leader = self.evidence.own.as_ref().filter(|_| is_decisive)?.for_group();
        Some(Group { leader, successors, arp: self.medium != Medium::Bgp })
    }

    /// When to write next, if a renewal is due at `renew_at`.
    pub(crate) fn write_at(&self, renew_at: Instant) -> Instant {
        // Successors that are shutting down must be removed from the record before they exit.
        let is_deserted = self.named().next().is_some() && !self.candidates.iter().any(|one| self.is_named(one));
        match self.evidence.path {
            _ if !self.is_threatened() && !is_deserted => renew_at,
            Path::Works => Instant::from_boot(Duration::ZERO),
            // A renewal would only make the successors' claims conflict.
            Path::Checking | Path::Dead | Path::Unaddressed => self.gives_way_until().unwrap_or(renew_at),
        }
    }

    /// The processes to send heartbeats to while the Lease is held.
    pub(crate) fn targets(&self) -> Vec<Contact> {
        let more = if self.responsive().count() < MAX_SUCCESSORS { MAX_TARGETS } else { MAX_SUCCESSORS };
        let responsive = self.choose(self.responsive(), MAX_SUCCESSORS);
        let preferred = self.choose(self.candidates.iter(), more);
        self.named().chain(responsive).chain(preferred).cloned().collect()
    }

    pub(crate) fn protection(&self, is_holding_over: bool) -> Protection {
        let stored = self.exposed.first().into_iter().flat_map(Exposure::successors);
        let successors: Vec<String> = stored.map(|one| one.node.clone()).collect();
        let reason = successors.is_empty().then(|| self.obstacle());
        Protection { successors, reason, is_fenced: self.is_fenced(), is_holding_over }
    }

    /// Why the stored record names no successors.
    fn obstacle(&self) -> String {
        match (&self.evidence.problem, self.candidates.first(), self.responsive().count()) {
            (Some(problem), ..) => problem.clone(),
            (None, None, _) => "no other healthy node runs a vipcast with heartbeats on this network".to_owned(),
            (None, Some(Contact { node, address, .. }), 0) => {
                format!("no node acknowledges heartbeats; allow UDP to and from {address} ({node}) and the other nodes")
            }
            (None, Some(_), 1) if !self.evidence.has_witness => {
                "only one other node acknowledges heartbeats, and no gateway or router answers as a witness".to_owned()
            }
            (None, Some(_), _) => "successors are about to be named".to_owned(),
        }
    }
}
