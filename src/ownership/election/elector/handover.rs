//! Planned handover: the leader offers the lease, the successor acquires it, and the old leader keeps announcing until
//! the new one does. The lease always has a holder.
//!
//! An offer is valid for one retry period and then passes to the next candidate. It names one process and one record,
//! so it does not survive a restart of the successor or a change of holder.

use std::collections::BTreeSet;
use std::time::Duration;

use super::damping::STALL;
use super::types::{Event, Holding, Kind, Loss, Moment, Write};
use super::{Elector, Leaving, Past, View};
use crate::base::time::Instant;
use crate::base::vip::Fitness;
use crate::ownership::election::priority::Failback;
use crate::ownership::election::record::Record;
use crate::ownership::election::{Candidate, Others};
use crate::ownership::session::is_same_holder;

/// How long the old leader stays entitled after the successor's acknowledgement. Routers may need 500 ms to select the
/// new routes, and withdrawal starts 250 ms before expiry.
pub(super) const OVERLAP: Duration = Duration::from_millis(750);

/// The number of retry periods allowed for writing an offer during shutdown.
const WRITING: u32 = 2;

/// The minimum time that a leader holds the lease before a health-related handover, if the lease has moved repeatedly.
/// It damps flapping when all nodes are unstable.
pub const DWELL: Duration = Duration::from_secs(10);

/// The handover offers made so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Offers {
    /// The instances that have already received an offer.
    tried: BTreeSet<String>,
    /// When those may be tried again.
    again_at: Option<Instant>,
    /// The deadline for writing an offer during shutdown.
    give_up_at: Option<Instant>,
}

/// The remainder of a term after a successor accepted the offer.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct Parting {
    pub term: u64,
    pub until: Instant,
    /// The successor.
    pub to: Candidate,
    acknowledged: bool,
}

impl Elector {
    /// Updates the other candidates. Unknown candidates matter only if other nodes run API servers.
    pub fn set_others(&mut self, at: Moment, others: Others) {
        self.expire(at.now);
        if self.others != others {
            self.others = others;
            // A change to one candidate must not repeat the offers to the others.
            self.offers.tried.retain(|tried| self.others.fit.iter().any(|other| other.instance == *tried));
        }
        self.plan(at);
    }

    /// Sets from when a healthy leader hands over to the most preferred candidate.
    #[cfg(feature = "daemon")]
    pub(crate) const fn set_outranked(&mut self, at: Option<Instant>) {
        self.outranked_at = at;
    }

    /// Sets until when a leader with a fault keeps the lease, because the other candidates had the fault too.
    #[cfg(feature = "daemon")]
    pub(crate) const fn set_grace(&mut self, until: Option<Instant>) {
        self.damping.grace_until = until;
    }

    /// The comparison of priorities, for the caller to update before the next input.
    #[cfg(any(feature = "daemon", test))]
    pub(crate) const fn ranking(&mut self) -> &mut crate::ownership::election::priority::Ranking {
        &mut self.ranking
    }

    /// The pending fail-back of a healthy leader. A handover to a candidate with more sessions takes precedence.
    pub(crate) fn failback(&self) -> Option<Failback> {
        let View::Ours(held) = &self.view else { return None };
        let is_steady =
            self.live && (self.leaving, self.fitness, self.outranked_at) == (Leaving::No, Fitness::Fit, None);
        let Failback { to, at } = self.ranking.failback(held.taken_at)?;
        (is_steady && self.others.fit.contains(&to)).then(|| Failback { to, at: at.max(self.damping.movable_at(held)) })
    }

    /// The candidates that may receive an offer, most preferred first.
    fn successors(&self) -> impl Iterator<Item = &Candidate> {
        // A healthy leader knows of only one that it is better.
        let count = if (self.leaving, self.fitness) == (Leaving::No, Fitness::Fit) { 1 } else { usize::MAX };
        let failback = self.failback();
        self.others.fit.iter().filter(move |one| failback.as_ref().is_none_or(|it| it.to == **one)).take(count)
    }

    /// The most preferred healthy candidate that has not received an offer.
    fn next_successor(&self) -> Option<&Candidate> {
        self.successors().find(|successor| !self.offers.tried.contains(&successor.instance))
    }

    /// Whether a handover offer is outstanding or has just been accepted.
    #[must_use]
    pub fn is_ending(&self) -> bool {
        let offers = |write: &Write| matches!(write.kind, Kind::Renewal { offer: Some(_), .. });
        let is_offered =
            matches!(&self.view, View::Ours(held) if held.offer.is_some() || held.record.offered_to().is_some());
        self.parting.is_some() || is_offered || self.open.iter().any(offers)
    }

    /// Records that the VIPs are bound and advertised to every established peer in `term`, so that the previous leader
    /// can withdraw.
    pub fn announced(&mut self, at: Moment, term: u64) {
        self.expire(at.now);
        if let View::Ours(held) = &mut self.view
            && held.term == term
        {
            held.announced = true;
        }
        self.plan(at);
    }

    /// Stops campaigning and offers a held lease to a healthy candidate, renewing it meanwhile. Reports
    /// [`Event::HandedOver`] when the successor is announcing or no candidate is left.
    pub fn hand_over(&mut self, at: Moment) {
        self.expire(at.now);
        if self.leaving == Leaving::No {
            self.leaving = Leaving::HandingOver;
            self.offers.tried.clear();
            self.offers.give_up_at = Some(at.now + self.config.retry_period * WRITING);
        }
        self.plan(at);
    }

    /// When [`Self::finish_handover`] gives up.
    pub(super) fn give_up_at(&self) -> Option<Instant> {
        match &self.view {
            View::Ours(Holding { offer: None, .. }) if self.leaving == Leaving::HandingOver => self.offers.give_up_at,
            View::Unknown | View::Gone { .. } | View::Theirs { .. } | View::Ours(_) => None,
        }
    }

    /// When to renew. A pending acknowledgement or offer brings the renewal forward.
    pub(super) fn renew_at(&self, held: &Holding) -> Instant {
        let word = (held.owes_word && held.announced).then_some(self.not_before);
        let offer = (held.offer.is_none() && !self.session.is_fenced()).then(|| self.offer_at(held)).flatten();
        word.into_iter().chain(offer).fold(held.renew_at, Instant::min)
    }

    /// When to make the next offer, if a handover is needed and a candidate exists.
    fn offer_at(&self, held: &Holding) -> Option<Instant> {
        let from = match (self.leaving, self.fitness) {
            (Leaving::HandingOver, _) | (Leaving::No, Fitness::Drained) => held.taken_at,
            (Leaving::No, Fitness::Unfit | Fitness::Unheard) => self.damping.unfit_at(held),
            (Leaving::No, Fitness::Fit) => match self.outranked_at {
                Some(at) => at.max(self.damping.movable_at(held)),
                None => self.failback()?.at,
            },
            (Leaving::No, Fitness::Unknown | Fitness::Starting)
            | (Leaving::HandedOver | Leaving::Asked | Leaving::Done, _) => return None,
        };
        match (self.next_successor(), self.offers.again_at) {
            (Some(_), _) => Some(from),
            (None, Some(again)) if !self.others.fit.is_empty() && self.leaving == Leaving::No => Some(again.max(from)),
            (None, _) => None,
        }
    }

    /// The candidate to offer the lease to in a renewal sent at `now`.
    pub(super) fn next_offer(&self, now: Instant) -> Option<Candidate> {
        let View::Ours(held) = &self.view else { return None };
        let has_fault = self.leaving == Leaving::No && matches!(self.fitness, Fitness::Unfit | Fitness::Unheard);
        let is_stalled = has_fault && self.session.store().waited(now) >= STALL;
        let is_due = self.live && !is_stalled && self.offer_at(held).is_some_and(|at| now >= at);
        // Start over once all candidates have been tried.
        let to = self.next_successor().or_else(|| self.successors().next());
        to.filter(|_| is_due).cloned()
    }

    /// Records that an offer was stored.
    pub(super) fn note_offer(&mut self, now: Instant, to: &Candidate) {
        if self.next_successor().is_none() {
            self.offers.tried.clear();
        }
        self.offers.tried.insert(to.instance.clone());
        self.offers.again_at = Some(now + DWELL);
        self.report(Event::Offered { to: to.node.clone() });
    }

    /// Whether the current record has an offer that this process can accept.
    pub(super) fn is_offered(&self) -> bool {
        match &self.view {
            View::Theirs { past: Past::WentBack, .. } => false,
            View::Theirs { record, .. } => {
                let can_accept = self.fitness == Fitness::Fit && !self.was_failing_when_seen();
                can_accept && record.offered_to() == Some(&self.author.instance)
            }
            View::Unknown | View::Gone { .. } | View::Ours(_) => false,
        }
    }

    /// Returns whether `record` accepts this node's offer. If so, the node keeps announcing until the successor
    /// advertises or the entitlement expires.
    pub(super) fn part(&mut self, now: Instant, record: &Record, held: &Holding) -> bool {
        let by_offer = self.live && self.is_successor(record, held.term);
        let (Some(node), Some(instance)) = (record.spec.holder(), record.instance()) else { return false };
        if !by_offer || record.term().is_none_or(|term| term <= held.term) {
            return false;
        }
        let to = Candidate { node: node.to_owned(), instance: instance.to_owned() };
        self.report(Event::HandingOver { to: to.node.clone() });
        let until = self.session.until().unwrap_or(now);
        self.parting = Some(Parting { term: held.term, until, to, acknowledged: false });
        self.follow_parting(now, Some(record));
        true
    }

    /// Applies a newer record during a handover. Any record but the successor's ends the old term immediately.
    pub(super) fn follow_parting(&mut self, now: Instant, record: Option<&Record>) {
        let Some(parting) = &mut self.parting else { return };
        let successor = |record: &&Record| {
            record.spec.holder() == Some(&parting.to.node)
                && record.instance().is_some_and(|id| is_same_holder(id, &parting.to.instance))
        };
        let Some(record) = record.filter(successor) else {
            parting.until = now;
            return self.expire_parting(now);
        };
        if record.is_acknowledged() && !parting.acknowledged {
            parting.acknowledged = true;
            parting.until = parting.until.min(now + OVERLAP);
        }
    }

    pub(super) fn expire_parting(&mut self, now: Instant) {
        if self.parting.as_ref().is_some_and(|parting| now >= parting.until) {
            self.end_parting();
        }
    }

    /// Ends the old term at the end of a handover.
    pub(super) fn end_parting(&mut self) {
        if let Some(parting) = self.parting.take() {
            self.end(Loss::HandedOver { to: parting.to.node.clone(), acknowledged: parting.acknowledged });
            self.conclude(Some(parting.to.node));
        }
    }

    /// Ends the shutdown handover if it timed out, or if the last offer was retracted and no candidate is left.
    pub(super) fn finish_handover(&mut self, now: Instant) {
        let waits = match &self.view {
            _ if self.parting.is_some() => true,
            View::Ours(_) if self.give_up_at().is_some_and(|at| now >= at) => false,
            View::Ours(held) if self.live => held.offer.is_some() || self.next_successor().is_some(),
            View::Unknown | View::Gone { .. } | View::Theirs { .. } | View::Ours(_) => false,
        };
        if !waits {
            self.conclude(None);
        }
    }

    fn conclude(&mut self, to: Option<String>) {
        if self.leaving == Leaving::HandingOver {
            self.leaving = Leaving::HandedOver;
            self.report(Event::HandedOver { to });
        }
    }
}
