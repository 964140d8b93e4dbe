//! How a leader gives the lease up: by a handover, by yielding, or at shutdown.
//!
//! In a handover, the leader offers the lease in a renewal and the successor acquires it, so it always has a holder.
//!
//! A leader hands over if it shuts down, is drained or unhealthy, or is outranked in BGP sessions or priority.
//!
//! An offer is valid for one retry period and then passes to the next candidate. It names one process and one record,
//! so it does not survive a restart of the successor or a change of holder.

use std::collections::BTreeSet;
use std::time::Duration;

use super::Elector;
use super::damping::STALL_THRESHOLD;
use super::tracker::WriteKind;
use super::types::{Event, Loss, Moment, Situation};
use super::view::{Holding, Provenance, View};
use crate::election::priority::Failback;
use crate::election::record::Record;
use crate::election::{Candidate, OtherCandidates};
use crate::session::{is_same_holder, overlap_end};
use vipcast_base::time::{DWELL, Instant};
use vipcast_base::vip::{HealthImpairment, NodeHealth};

/// How long to wait for withdrawal and unbinding before releasing the lease anyway.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(1);
/// The number of retry periods allowed for writing an offer during shutdown.
const OFFER_WRITE_PERIODS: u32 = 2;

/// The handover offers made so far.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Offers {
    /// The instances that have already received an offer.
    tried: BTreeSet<String>,
    /// When the candidates in `tried` may receive another offer, unless this node is unhealthy.
    retry_at: Option<Instant>,
    /// The deadline for writing an offer during shutdown.
    give_up_at: Option<Instant>,
}

impl Offers {
    /// Forgets the offers to candidates that can no longer serve. The offers to the others must not repeat.
    pub(super) fn retain(&mut self, others: &OtherCandidates) {
        let candidates = others.healthy.iter().chain(&others.degraded);
        self.tried.retain(|tried| candidates.clone().any(|other| other.instance == *tried));
    }
}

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

/// The shutdown phase.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(super) enum Shutdown {
    /// No shutdown has been requested.
    Running,
    /// Holding the lease until a successor accepts it.
    HandingOver,
    /// The handover succeeded, or no candidate is left.
    HandedOver,
    /// The VIPs are withdrawn, and the lease is to be released.
    Releasing,
    /// The election has ended.
    Done,
}

impl Shutdown {
    /// Whether this node has stopped announcing for good. A successful write then confers no leadership.
    pub(super) const fn has_withdrawn(self) -> bool {
        matches!(self, Self::Releasing | Self::Done)
    }
}

/// How the release at shutdown has ended.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ReleaseOutcome {
    /// The record now has no holder.
    Stored,
    /// This process did not hold the lease, or has left it to a sibling.
    Skipped,
}

impl Elector {
    /// Whether a handover waits for the result of the next health check.
    pub const fn awaits_check(&self) -> bool {
        self.is_holder() && self.damping.awaits_check()
    }

    /// The pending fail-back of a healthy leader. A handover to a candidate with more sessions takes precedence.
    pub fn failback(&self) -> Option<Failback> {
        let View::Ours(holding) = &self.view else { return None };
        if !self.is_leader || !self.is_healthy_and_running() || self.situation.outranked_at.is_some() {
            return None;
        }

        let Failback { to, at } = self.situation.ranking.failback(holding.acquired_at)?;
        Some(Failback { to, at: at.max(self.damping.earliest_handover_at(holding)) })
    }

    fn is_healthy_and_running(&self) -> bool {
        self.shutdown == Shutdown::Running && self.situation.health == NodeHealth::Healthy
    }

    /// The healthy candidates, or else the degraded ones if they may stand in.
    fn eligible_candidates(&self) -> &[Candidate] {
        let OtherCandidates { healthy, degraded, .. } = &self.situation.others;
        if healthy.is_empty() && self.accepts_degraded_successor() { degraded } else { healthy }
    }

    /// Whether the clients lose nothing if a degraded node takes over.
    fn accepts_degraded_successor(&self) -> bool {
        let Situation { health, impairment, lacks_session, .. } = self.situation;
        let is_stopping = self.shutdown != Shutdown::Running;
        let is_check_failing =
            matches!(impairment, Some(HealthImpairment::CheckTimedOut | HealthImpairment::CheckFailed));
        // A drained leader can keep serving, so it does if it has a route that its successor might lack.
        is_stopping || is_check_failing || (health == NodeHealth::Drained && lacks_session)
    }

    /// Whether this leader could go on, and only lacks a BGP session. A successor without one would be no better.
    pub(crate) fn only_lacks_session(&self) -> bool {
        let Situation { impairment, lacks_session, .. } = self.situation;
        self.shutdown == Shutdown::Running && impairment == Some(HealthImpairment::Degraded) && lacks_session
    }

    /// The candidates that may receive an offer, most preferred first.
    fn successors(&self) -> impl Iterator<Item = &Candidate> {
        // A healthy leader hands over only to the one candidate that is known to be better.
        let max_count = if self.is_healthy_and_running() { 1 } else { usize::MAX };

        // A fail-back goes to its target alone.
        let failback_to = self.failback().map(|failback| failback.to);
        let candidates = self.eligible_candidates().iter();
        let recipients = candidates.filter(move |candidate| failback_to.as_ref().is_none_or(|to| to == *candidate));
        recipients.take(max_count)
    }

    /// The most preferred candidate that has not received an offer.
    fn next_untried_successor(&self) -> Option<&Candidate> {
        self.successors().find(|successor| !self.offers.tried.contains(&successor.instance))
    }

    /// Whether this node's term is ending, because a handover offer is outstanding or has just been accepted.
    pub(crate) fn is_ending(&self) -> bool {
        let mut writes = self.requests.unconfirmed().iter();
        let has_unconfirmed_offer = writes.any(|write| matches!(write.kind, WriteKind::Renewal { offer: Some(_), .. }));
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
            let at_once = self.requests.not_before();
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
        let earliest = match (self.shutdown, self.situation.health) {
            // Shutdown and drain skip the delays that damp flapping.
            (Shutdown::HandingOver, _) | (Shutdown::Running, NodeHealth::Drained) => holding.acquired_at,
            (Shutdown::Running, NodeHealth::Unhealthy | NodeHealth::Disconnected) => {
                self.damping.unhealthy_handover_at(holding, self.situation.grace_until)
            }
            // A healthy leader makes way only for a candidate with more sessions, or else with a higher priority.
            (Shutdown::Running, NodeHealth::Healthy) => match self.situation.outranked_at {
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
        if self.eligible_candidates().is_empty() || self.shutdown != Shutdown::Running {
            return None;
        }
        // The clients are waiting. A candidate whose watch hangs on this node's API server sees an offer only if that
        // is in the record that it happens to read.
        if self.situation.health == NodeHealth::Unhealthy {
            return Some(earliest);
        }
        Some(self.offers.retry_at?.max(earliest))
    }

    /// The candidate to offer the lease to in a renewal sent at `now`.
    pub(super) fn next_offer(&self, now: Instant) -> Option<Candidate> {
        let View::Ours(holding) = &self.view else { return None };

        // A stalled store fails the health check on every node, and the candidates cannot report it.
        let has_fault = self.shutdown == Shutdown::Running
            && matches!(self.situation.health, NodeHealth::Unhealthy | NodeHealth::Disconnected);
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
        self.outbox.report(Event::Offered { to: to.node.clone() });
    }

    /// Whether the current record has an offer that this process can accept.
    pub(super) fn is_offered(&self) -> bool {
        match &self.view {
            // An etcd restore has brought back an old offer.
            View::Theirs { provenance: Provenance::RolledBack, .. } => false,
            View::Theirs { record, .. } => {
                // An offer that arrived during a fault was based on this node's outdated health.
                let is_healthy = self.situation.health == NodeHealth::Healthy && !self.failover.was_failing_when_seen();
                let is_degraded = self.situation.impairment == Some(HealthImpairment::Degraded)
                    && self.failover.was_degraded_when_seen();
                let can_accept = is_healthy || (is_degraded && record.has_degraded_offer());
                can_accept && record.offered_to() == Some(&self.author.instance)
            }
            View::Unknown | View::Absent { .. } | View::Ours(_) => false,
        }
    }
}

/// The second half of a handover. The successor holds the lease, but the old leader keeps announcing, so that the VIPs
/// are never without a route. That time is the *overlap*.
///
/// The successor acknowledges in a renewal that it advertises the VIPs, and the old leader stops shortly afterwards.
impl Elector {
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
        self.outbox.report(Event::HandingOver { to: node.clone() });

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

/// *Yielding*: an unhealthy leader that knows no successor withdraws its VIPs and releases the lease.
///
/// A handover needs a candidate Lease. kube-vip publishes none, nor does a vipcast without the permission to, so such
/// nodes can take over only after a release. This node remains a candidate, and claims the lease again when it
/// recovers or if no other node does.
impl Elector {
    /// Applies that all VIPs are withdrawn and unbound, so that a release need not wait for its timeout.
    pub(super) fn apply_withdrawal(&mut self, now: Instant) {
        // A leader that yields now has nothing to withdraw, so no later observation would end its wait.
        if !self.requests.is_busy() {
            self.yield_if_due(now);
        }
        if let View::Ours(Holding { release_at: Some(release_at), .. }) = &mut self.view {
            *release_at = now.min(*release_at);
        }
    }

    /// Whether the release waits for [`Situation::is_withdrawn`].
    pub const fn awaits_withdrawal(&self) -> bool {
        matches!(self.view, View::Ours(Holding { release_at: Some(_), .. }))
    }

    /// When [`Self::yield_if_due`] ends the leadership. An outage of the lease store silences the other candidates too,
    /// so they get the dwell time to reappear.
    pub(super) fn yield_at(&self) -> Option<Instant> {
        let View::Ours(holding) = &self.view else { return None };
        // Only a failed health check is a reason to yield. A drain or lost BGP sessions are not.
        if !self.is_leader || self.shutdown != Shutdown::Running || self.situation.health != NodeHealth::Unhealthy {
            return None;
        }
        // A known candidate gets an offer instead. A last resort stays, because no other node wanted the lease.
        let knows_no_candidate = self.situation.others.are_unknown && self.situation.others.healthy.is_empty();
        if !knows_no_candidate || holding.offer.is_some() || holding.is_last_resort {
            return None;
        }
        Some(holding.entitled_since + DWELL)
    }

    /// Steps down if this node must yield. The lease is released after the VIPs are withdrawn.
    pub(super) fn yield_if_due(&mut self, now: Instant) {
        if self.yield_at().is_none_or(|at| now < at) {
            return;
        }
        self.step_down(Loss::Yielding);
        self.has_yielded = true;
        if let View::Ours(holding) = &mut self.view {
            holding.release_at = Some(now + WITHDRAWAL_TIMEOUT);
        }
    }
}

/// The elector's shutdown, which the caller drives in two steps.
///
/// [`Elector::hand_over`] offers the lease to each healthy candidate in turn. The caller then withdraws the VIPs, and
/// calls [`Elector::release`], which gives the lease up if no successor has taken it.
impl Elector {
    /// Stops campaigning and offers a held lease to a healthy candidate, renewing it meanwhile. Reports
    /// [`Event::HandedOver`] when the successor is announcing or no candidate is left.
    pub fn hand_over(&mut self, at: Moment) {
        self.apply_elapsed_time(at.now);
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
            self.outbox.report(Event::HandedOver { to });
        }
    }

    /// Stops campaigning and announcing, and releases the lease if it is held. Reports [`Event::Released`] when done.
    pub fn release(&mut self, at: Moment) {
        self.apply_elapsed_time(at.now);
        if !self.shutdown.has_withdrawn() {
            self.shutdown = Shutdown::Releasing;
            // The VIPs are already withdrawn, so there is nothing left to overlap with a successor.
            self.overlap = None;
            self.step_down(Loss::Released);
        }
        self.advance(at);
    }

    /// Ends the election, which completes [`Self::release`].
    pub(super) fn finish_release(&mut self, outcome: ReleaseOutcome) {
        self.shutdown = Shutdown::Done;
        self.outbox.report(Event::Released { was_held: outcome == ReleaseOutcome::Stored });
    }
}
