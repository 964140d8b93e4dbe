//! Planned handover: the leader offers the lease in a renewal, and the successor acquires it, so the lease always has a
//! holder. This module decides when to make an offer, to whom, and whether to accept one. `overlap` has the rest.
//!
//! A leader hands over if it shuts down, is drained or unhealthy, or is outranked in BGP sessions or priority.
//!
//! An offer is valid for one retry period and then passes to the next candidate. It names one process and one record,
//! so it does not survive a restart of the successor or a change of holder.

use std::collections::BTreeSet;
use std::time::Duration;

#[cfg(feature = "daemon")]
use super::damping::Fault;
use super::damping::STALL_THRESHOLD;
use super::types::{Event, Holding, Moment, WriteKind};
use super::{Elector, Provenance, Shutdown, View};
use crate::base::time::Instant;
use crate::base::vip::NodeHealth;
use crate::ownership::election::priority::Failback;
#[cfg(any(feature = "daemon", test))]
use crate::ownership::election::priority::Ranking;
use crate::ownership::election::{Candidate, OtherCandidates};

/// The minimum time that a leader holds the lease before a health-related handover, if the lease has moved repeatedly.
/// It damps flapping when all nodes are unstable.
pub const DWELL: Duration = Duration::from_secs(10);

/// The handover offers made so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Offers {
    /// The instances that have already received an offer.
    pub(super) tried: BTreeSet<String>,
    /// When the candidates in `tried` may receive another offer.
    retry_at: Option<Instant>,
    /// The deadline for writing an offer during shutdown.
    pub(super) give_up_at: Option<Instant>,
}

impl Elector {
    /// Updates the other candidates, and forgets the offers to those that are no longer healthy.
    pub(crate) fn set_candidates(&mut self, at: Moment, others: OtherCandidates) {
        self.apply_elapsed_time(at.now);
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

    /// Sets the fault that makes this node unhealthy, if any. Call it before [`Self::set_health`].
    #[cfg(feature = "daemon")]
    pub(crate) fn set_fault(&mut self, now: Instant, fault: Option<Fault>) {
        let is_new = self.damping.set_fault(now, fault);
        // A renewal tests whether the store has failed too, even if no offer is due yet.
        if is_new && let View::Ours(holding) = &mut self.view {
            holding.renew_at = holding.renew_at.min(now);
        }
    }

    /// Whether a handover waits for the result of the next health check.
    #[cfg(feature = "daemon")]
    pub(crate) const fn awaits_check(&self) -> bool {
        self.is_holder() && self.damping.awaits_check()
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
        // The ranking is updated after the candidates, and may still have one that is no longer healthy.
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
        let max_count = if self.is_healthy_and_running() { 1 } else { usize::MAX };

        // A fail-back goes to its target alone.
        let failback_to = self.failback().map(|failback| failback.to);
        let candidates = self.others.healthy.iter();
        let recipients = candidates.filter(move |candidate| failback_to.as_ref().is_none_or(|to| to == *candidate));
        recipients.take(max_count)
    }

    /// The most preferred healthy candidate that has not received an offer.
    pub(super) fn next_untried_successor(&self) -> Option<&Candidate> {
        self.successors().find(|successor| !self.offers.tried.contains(&successor.instance))
    }

    /// Whether this node's term is ending, because a handover offer is outstanding or has just been accepted.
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

    /// When to renew. A pending acknowledgement or offer brings the renewal forward.
    pub(super) fn renew_at(&self, holding: &Holding) -> Instant {
        let mut renew_at = holding.renew_at;
        if holding.is_acknowledgement_due() {
            let at_once = self.not_before;
            renew_at = renew_at.min(at_once);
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
            // A healthy leader makes way only for a candidate with more sessions, or else with a higher priority.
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
        let is_store_stalled = self.session.store().waited(now) >= STALL_THRESHOLD || self.damping.is_store_in_doubt();
        if !self.is_leader || (has_fault && is_store_stalled) {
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
            // An etcd restore has brought back an old offer.
            View::Theirs { provenance: Provenance::RolledBack, .. } => false,
            View::Theirs { record, .. } => {
                // An offer that arrived during a fault was based on this node's outdated health.
                let can_accept = self.health == NodeHealth::Healthy && !self.was_failing_when_seen();
                can_accept && record.offered_to() == Some(&self.author.instance)
            }
            View::Unknown | View::Absent { .. } | View::Ours(_) => false,
        }
    }
}
