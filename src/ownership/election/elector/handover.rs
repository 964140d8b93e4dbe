//! Planned handover: the leader offers the lease, the successor acquires it, and the old leader keeps announcing until
//! the new one does. The lease always has a holder.
//!
//! An offer is valid for one retry period and then passes to the next candidate. It names one process and one record,
//! so it does not survive a restart of the successor or a change of holder.

use std::collections::BTreeSet;
use std::time::Duration;

use super::damping::STALL_THRESHOLD;
use super::types::{Event, Holding, Loss, Moment, WriteKind};
use super::{Elector, Provenance, Shutdown, View};
use crate::base::time::Instant;
use crate::base::vip::NodeHealth;
use crate::ownership::election::priority::Failback;
#[cfg(any(feature = "daemon", test))]
use crate::ownership::election::priority::Ranking;
use crate::ownership::election::record::Record;
use crate::ownership::election::{Candidate, OtherCandidates};
use crate::ownership::session::{is_same_holder, overlap_end};

/// The number of retry periods allowed for writing an offer during shutdown.
const OFFER_WRITE_PERIODS: u32 = 2;

/// The minimum time that a leader holds the lease before a health-related handover, if the lease has moved repeatedly.
/// It damps flapping when all nodes are unstable.
pub const DWELL: Duration = Duration::from_secs(10);

/// The handover offers made so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Offers {
    /// The instances that have already received an offer.
    tried: BTreeSet<String>,
    /// When the candidates in `tried` may receive another offer.
    retry_at: Option<Instant>,
    /// The deadline for writing an offer during shutdown.
    give_up_at: Option<Instant>,
}

/// The end of a handover: the successor holds the lease, and this node keeps announcing until the successor does.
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
    /// Updates the other candidates, and forgets the offers to those that are no longer healthy.
    pub(crate) fn set_candidates(&mut self, at: Moment, others: OtherCandidates) {
        self.expire(at.now);
        if self.others != others {
            self.others = others;
            // A change to one candidate must not repeat the offers to the others.
            self.offers.tried.retain(|tried| self.others.healthy.iter().any(|other| other.instance == *tried));
        }
        self.advance(at);
    }

    /// Sets from when a healthy leader hands over to the most preferred candidate.
    #[cfg(feature = "daemon")]
    pub(crate) const fn set_outranked_at(&mut self, at: Option<Instant>) {
        self.outranked_at = at;
    }

    /// Sets until when a leader with a fault keeps the lease, because the other candidates had the fault too.
    #[cfg(feature = "daemon")]
    pub(crate) const fn set_grace_until(&mut self, until: Option<Instant>) {
        self.damping.grace_until = until;
    }

    /// The comparison of priorities, for the caller to update before the next input.
    #[cfg(any(feature = "daemon", test))]
    pub(crate) const fn ranking_mut(&mut self) -> &mut Ranking {
        &mut self.ranking
    }

    /// The pending fail-back of a healthy leader. A handover to a candidate with more sessions takes precedence.
    pub(crate) fn failback(&self) -> Option<Failback> {
        let View::Ours(holding) = &self.view else { return None };
        if !self.is_leader || !self.is_healthy_and_running() || self.outranked_at.is_some() {
            return None;
        }

        let Failback { to, at } = self.ranking.failback(holding.acquired_at)?;
        if !self.others.healthy.contains(&to) {
            return None;
        }
        Some(Failback { to, at: at.max(self.damping.earliest_handover_at(holding)) })
    }

    fn is_healthy_and_running(&self) -> bool {
        self.shutdown == Shutdown::Running && self.health == NodeHealth::Healthy
    }

    /// The candidates that may receive an offer, most preferred first.
    fn successors(&self) -> impl Iterator<Item = &Candidate> {
        // A healthy leader hands over only to the one candidate that is known to be better.
        let count = if self.is_healthy_and_running() { 1 } else { usize::MAX };

        // A fail-back goes to its target alone.
        let failback_to = self.failback().map(|failback| failback.to);
        let healthy = self.others.healthy.iter();
        let eligible = healthy.filter(move |candidate| failback_to.as_ref().is_none_or(|to| to == *candidate));
        eligible.take(count)
    }

    /// The most preferred healthy candidate that has not received an offer.
    fn next_untried_successor(&self) -> Option<&Candidate> {
        self.successors().find(|successor| !self.offers.tried.contains(&successor.instance))
    }

    /// Whether a handover offer is outstanding or has just been accepted.
    pub(crate) fn is_ending(&self) -> bool {
        let has_unconfirmed_offer =
            self.unconfirmed.iter().any(|write| matches!(write.kind, WriteKind::Renewal { offer: Some(_), .. }));
        let has_stored_offer = match &self.view {
            // The offer in the record may be a sibling's.
            View::Ours(holding) => holding.offer.is_some() || holding.record.offered_to().is_some(),
            View::Unknown | View::Absent { .. } | View::Theirs { .. } => false,
        };
        self.overlap.is_some() || has_stored_offer || has_unconfirmed_offer
    }

    /// Records that the VIPs are bound and advertised to every established peer in `term`, so that the previous leader
    /// can withdraw.
    pub(crate) fn record_announcement(&mut self, at: Moment, term: u64) {
        self.expire(at.now);
        if let View::Ours(holding) = &mut self.view
            && holding.term == term
        {
            holding.announced = true;
        }
        self.advance(at);
    }

    /// Stops campaigning and offers a held lease to a healthy candidate, renewing it meanwhile. Reports
    /// [`Event::HandedOver`] when the successor is announcing or no candidate is left.
    pub(crate) fn hand_over(&mut self, at: Moment) {
        self.expire(at.now);
        if self.shutdown == Shutdown::Running {
            self.shutdown = Shutdown::HandingOver;
            // A candidate that declined an earlier offer gets another one.
            self.offers.tried.clear();
            self.offers.give_up_at = Some(at.now + self.config.retry_period * OFFER_WRITE_PERIODS);
        }
        self.advance(at);
    }

    /// When a node that shuts down stops trying to store an offer. `None` while an offer is stored.
    pub(super) fn give_up_at(&self) -> Option<Instant> {
        match &self.view {
            View::Ours(Holding { offer: None, .. }) if self.shutdown == Shutdown::HandingOver => self.offers.give_up_at,
            View::Unknown | View::Absent { .. } | View::Theirs { .. } | View::Ours(_) => None,
        }
    }

    /// When to renew. A pending acknowledgement or offer brings the renewal forward.
    pub(super) fn renew_at(&self, holding: &Holding) -> Instant {
        let mut renew_at = holding.renew_at;
        if holding.ack_pending && holding.announced {
            renew_at = renew_at.min(self.not_before);
        }
        // A fenced leader has stepped down and makes no offer, so its renewal is not brought forward for one.
        if holding.offer.is_none()
            && !self.session.is_fenced()
            && let Some(offer_at) = self.offer_at(holding)
        {
            renew_at = renew_at.min(offer_at);
        }
        renew_at
    }

    /// When to make the next offer, if a handover is needed and a candidate exists.
    fn offer_at(&self, holding: &Holding) -> Option<Instant> {
        let earliest = match (self.shutdown, self.health) {
            // Shutdown and drain skip the delays that damp flapping.
            (Shutdown::HandingOver, _) | (Shutdown::Running, NodeHealth::Drained) => holding.acquired_at,
            (Shutdown::Running, NodeHealth::Unhealthy | NodeHealth::Disconnected) => {
                self.damping.unhealthy_handover_at(holding)
            }
            (Shutdown::Running, NodeHealth::Healthy) => match self.outranked_at {
                Some(at) => at.max(self.damping.earliest_handover_at(holding)),
                None => self.failback()?.at,
            },
            (Shutdown::Running, NodeHealth::Unknown | NodeHealth::Starting)
            | (Shutdown::HandedOver | Shutdown::Releasing | Shutdown::Done, _) => return None,
        };
        if self.next_untried_successor().is_some() {
            return Some(earliest);
        }

        // All candidates have had an offer. Only a node that keeps running tries them again.
        if self.others.healthy.is_empty() || self.shutdown != Shutdown::Running {
            return None;
        }
        Some(self.offers.retry_at?.max(earliest))
    }

    /// The candidate to offer the lease to in a renewal sent at `now`.
    pub(super) fn next_offer(&self, now: Instant) -> Option<Candidate> {
        let View::Ours(holding) = &self.view else { return None };

        // A stalled store fails the health check on every node, and the candidates cannot report it.
        let has_fault = self.shutdown == Shutdown::Running
            && matches!(self.health, NodeHealth::Unhealthy | NodeHealth::Disconnected);
        if !self.is_leader || (has_fault && self.session.store().waited(now) >= STALL_THRESHOLD) {
            return None;
        }
        if now < self.offer_at(holding)? {
            return None;
        }

        // Start over once all candidates have been tried.
        self.next_untried_successor().or_else(|| self.successors().next()).cloned()
    }

    /// Records that an offer was stored.
    pub(super) fn record_offer(&mut self, now: Instant, to: &Candidate) {
        // If every candidate had been tried, this offer starts a new round.
        if self.next_untried_successor().is_none() {
            self.offers.tried.clear();
        }
        self.offers.tried.insert(to.instance.clone());
        self.offers.retry_at = Some(now + DWELL);
        self.report(Event::Offered { to: to.node.clone() });
    }

    /// Whether the current record has an offer that this process can accept.
    pub(super) fn is_offered(&self) -> bool {
        match &self.view {
            View::Theirs { provenance: Provenance::RolledBack, .. } => false,
            View::Theirs { record, .. } => {
                let can_accept = self.health == NodeHealth::Healthy && !self.was_failing_when_seen();
                can_accept && record.offered_to() == Some(&self.author.instance)
            }
            View::Unknown | View::Absent { .. } | View::Ours(_) => false,
        }
    }

    /// Whether `record` accepts the offer that this leader, or a sibling, made in `term`.
    pub(super) fn accepts_own_offer(&self, record: &Record, term: u64) -> bool {
        let names_successor = record.spec.holder().is_some() && record.instance().is_some();
        let is_later_term = record.term().is_some_and(|theirs| theirs > term);
        self.is_leader && names_successor && is_later_term && self.is_successor(record, term)
    }

    /// Keeps announcing in `term` until the successor in `record` advertises, or the entitlement expires.
    pub(super) fn begin_overlap(&mut self, now: Instant, record: &Record, term: u64) {
        let node = record.spec.holder().unwrap_or_default().to_owned();
        let instance = record.instance().unwrap_or_default().to_owned();
        self.report(Event::HandingOver { to: node.clone() });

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

    /// Ends the shutdown handover if it timed out, or if the last offer was retracted and no candidate is left.
    pub(super) fn abandon_handover_if_due(&mut self, now: Instant) {
        if !self.awaits_successor(now) {
            self.resume_shutdown(None);
        }
    }

    /// Whether a successor is taking over, or may still accept an offer.
    fn awaits_successor(&self, now: Instant) -> bool {
        if self.overlap.is_some() {
            return true;
        }
        let View::Ours(holding) = &self.view else { return false };
        let has_timed_out = self.give_up_at().is_some_and(|at| now >= at);
        let has_candidate = holding.offer.is_some() || self.next_untried_successor().is_some();
        self.is_leader && !has_timed_out && has_candidate
    }

    /// Reports the end of the handover to a shutdown that waits for it. `to` is the successor, if there is one.
    fn resume_shutdown(&mut self, to: Option<String>) {
        if self.shutdown == Shutdown::HandingOver {
            self.shutdown = Shutdown::HandedOver;
            self.report(Event::HandedOver { to });
        }
    }
}
