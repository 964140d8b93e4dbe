//! The second half of a handover. The successor holds the lease, but the old leader keeps announcing, so that the VIPs
//! are never without a route. That time is the *overlap*.
//!
//! The successor acknowledges in a renewal that it advertises the VIPs, and the old leader stops shortly afterwards.

use super::types::{Event, Loss, Moment};
use super::{Elector, View};
use crate::base::time::Instant;
use crate::ownership::election::Candidate;
use crate::ownership::election::record::Record;
use crate::ownership::session::{is_same_holder, overlap_end};

/// The old leader's state during the overlap.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Overlap {
    /// This node's term, in which it still announces.
    pub(super) term: u64,
    /// When this node stops announcing. The successor's acknowledgement brings that forward.
    pub(super) until: Instant,
    /// The successor.
    pub(super) to: Candidate,
    /// Whether the successor has confirmed that its routes are advertised.
    acknowledged: bool,
}

impl Overlap {
    fn is_held_by_successor(&self, record: &Record) -> bool {
        let is_same_process = record.instance().is_some_and(|instance| is_same_holder(instance, &self.to.instance));
        record.spec.holder() == Some(&self.to.node) && is_same_process
    }
}

impl Elector {
    /// Records that the VIPs are bound and advertised to every established peer in `term`, so that the previous leader
    /// can withdraw.
    pub(crate) fn record_announcement(&mut self, at: Moment, term: u64) {
        self.apply_elapsed_time(at.now);
        if let View::Ours(holding) = &mut self.view
            && holding.term == term
        {
            holding.announced = true;
        }
        self.advance(at);
    }

    /// Whether `record` accepts the offer that this leader, or a sibling, made in `term`.
    pub(super) fn accepts_own_offer(&self, record: &Record, term: u64) -> bool {
        let names_successor = record.spec.holder().is_some() && record.instance().is_some();
        let is_later_term = record.term().is_some_and(|their_term| their_term > term);
        let predecessor = record.predecessor_in(term);
        let is_own_offer = predecessor.is_some_and(|instance| is_same_holder(instance, &self.author.instance));
        self.is_leader && names_successor && is_later_term && is_own_offer
    }

    /// Keeps announcing in `term` until the successor in `record` advertises, or the entitlement expires.
    pub(super) fn begin_overlap(&mut self, now: Instant, record: &Record, term: u64) {
        let node = record.spec.holder().unwrap_or_default().to_owned();
        let instance = record.instance().unwrap_or_default().to_owned();
        self.report(Event::HandingOver { to: node.clone() });

        // This node can no longer renew, so the last entitlement is the limit.
        let until = self.session.until().unwrap_or(now);
        self.overlap = Some(Overlap { term, until, to: Candidate { node, instance }, acknowledged: false });
        self.follow_overlap(now, Some(record));
    }

    /// Applies a newer record during a handover. Any record but the successor's ends the old term immediately.
    pub(super) fn follow_overlap(&mut self, now: Instant, record: Option<&Record>) {
        let Some(overlap) = &mut self.overlap else { return };
        let Some(record) = record.filter(|record| overlap.is_held_by_successor(record)) else {
            self.end_overlap();
            return;
        };

        // The successor advertises, so this node stays only until routers have selected its routes.
        if record.is_acknowledged() && !overlap.acknowledged {
            overlap.acknowledged = true;
            overlap.until = overlap.until.min(overlap_end(now));
        }
    }

    /// Ends the old term if the overlap has run out.
    pub(super) fn expire_overlap(&mut self, now: Instant) {
        if self.overlap.as_ref().is_some_and(|overlap| now >= overlap.until) {
            self.end_overlap();
        }
    }

    /// Ends the old term at once, and lets a shutdown that waits for the handover continue.
    pub(super) fn end_overlap(&mut self) {
        if let Some(overlap) = self.overlap.take() {
            self.step_down(Loss::HandedOver { to: overlap.to.node.clone(), acknowledged: overlap.acknowledged });
            self.resume_shutdown(Some(overlap.to.node));
        }
    }
}
