//! Chooses the successors that a leader names in its Lease, and the candidates to which it sends heartbeats.
//!
//! A named successor that stops acknowledging heartbeats can force the leader to fence itself, so a candidate has to
//! respond steadily before it is named.
//!
//! Each acknowledgement is a *promise* not to take over for a while. A leader without any promise from its successors
//! *fences* itself, that is, it stops relying on its Lease. Its *path* is its own attachment to the network.

use super::super::contact::{Contact, Group, MAX_SUCCESSORS};
use super::super::evidence::{Path, Promise, Quality};
use super::Guard;
use crate::base::time::Instant;

/// The number of candidates that receive heartbeats while successors are lacking.
const MAX_TARGETS: usize = 4;
/// How many successors an early takeover needs; a gateway or router that answers probes counts as one. Two nodes alone
/// cannot tell whose link has failed.
const MIN_OBSERVERS: usize = 2;

/// A candidate with its position among all candidates. A lower rank is better.
#[derive(Clone, Copy)]
struct RankedCandidate<'a> {
    rank: usize,
    contact: &'a Contact,
}

impl Guard {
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
    pub(super) fn explain_missing_successors(&self) -> String {
        if let Some(problem) = &self.evidence.problem {
            return problem.clone();
        }
        let Some(Contact { node, address, .. }) = self.candidates.first() else {
            return "no other healthy node runs a vipcast with heartbeats on this network".to_owned();
        };
        match self.responsive_candidates().count() {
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
