//! Selects the next request to the lease store, and queues it once it is due.
//!
//! Requests are not scheduled in advance. The next one is derived from the elector's state after every input.

use std::time::Duration;

use super::Elector;
use super::draft::{Author, Origin};
use super::failover::FailoverNotice;
use super::handover::{ReleaseOutcome, Shutdown};
use super::tracker::{Write, WriteKind};
use super::types::{Action, Moment, Situation};
use super::view::{Provenance, View};
use crate::election::record::{LAST_TERM, MicroTime, Record};
use vipcast_base::time::Instant;
use vipcast_base::vip::{HealthImpairment, NodeHealth};

/// The number of retry periods that a node without a BGP session waits before it claims a vacant lease.
const DISCONNECTED_PERIODS: u32 = 2;
/// The same delay for a drained node, which ranks lower.
const DRAINED_PERIODS: u32 = 4;
/// The same delay for a node whose health check has only timed out.
const TIMED_OUT_PERIODS: u32 = 5;
/// The delay for any other unhealthy node. As a last resort, one node serves even if all checks are misconfigured.
const UNHEALTHY_DELAY: Duration = Duration::from_secs(30);
/// A node waits this fraction of a retry period for each candidate that outranks it, so that the best one claims first.
const PRIORITY_STEPS: u32 = 3;

/// The kind of request to send.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Request {
    Read,
    /// Acquire a lease that is vacant or has expired.
    Claim,
    /// Accept a handover offer.
    Accept,
    Renew,
    Release,
}

impl Elector {
    /// The next request and the earliest time to send it.
    fn next_request(&self) -> Option<(Instant, Request)> {
        let at_once = self.requests.not_before();
        match (self.shutdown, &self.view) {
            (Shutdown::Done, _) => None,
            // The known state is in doubt, and every other request would be based on it.
            _ if self.needs_read => Some((at_once, Request::Read)),

            (Shutdown::Releasing, View::Ours(_)) => Some((at_once, Request::Release)),
            // This process cannot be the holder, so there is nothing to release.
            (Shutdown::Releasing, _) if self.requests.unconfirmed().is_empty() => None,
            // An unconfirmed claim may have succeeded, and must then be released.
            (Shutdown::Releasing, _) => Some((at_once, Request::Read)),

            (Shutdown::Running | Shutdown::HandingOver | Shutdown::HandedOver, View::Ours(holding)) => {
                match holding.release_at {
                    // This node is unhealthy, and yields the lease.
                    Some(at) => Some((at, Request::Release)),
                    None => {
                        let renew_at = self.renew_at(holding);
                        Some((self.session.write_at(renew_at), Request::Renew))
                    }
                }
            }
            // A node that shuts down does not campaign.
            (Shutdown::HandingOver | Shutdown::HandedOver, _) => None,

            (Shutdown::Running, View::Unknown) => Some((at_once, Request::Read)),
            (Shutdown::Running, View::Theirs { .. }) if self.is_offered() => Some((at_once, Request::Accept)),
            (Shutdown::Running, View::Absent { free_at, .. } | View::Theirs { free_at, .. }) => {
                self.next_follower_request(*free_at)
            }
        }
    }

    /// A follower's next request for a lease that expires at `free_at`.
    fn next_follower_request(&self, free_at: Instant) -> Option<(Instant, Request)> {
        if let Some(at) = self.failover.store_check_at(&self.view, self.requests.not_before()) {
            return Some((at, Request::Read));
        }
        let claim_at = self.claim_at(free_at)?;
        let (at, request) = self.failover.next_claim_request(&self.view, claim_at);
        // The worker's delay comes last, so that it also counts from the end of an outage.
        Some((at + self.incumbent_delay() + self.worker_delay(), request))
    }

    /// When [`Self::advance`] next has something to do.
    pub(super) fn advance_at(&self) -> Option<Instant> {
        if self.requests.is_busy() {
            return None;
        }
        let request_at = self.next_request().map(|(at, _)| at.max(self.requests.not_before()));
        [request_at, self.give_up_at(), self.yield_at()].into_iter().flatten().min()
    }

    /// Takes the next step that is due. It waits for the request in flight, whose outcome may change that step.
    pub(super) fn advance(&mut self, at: Moment) {
        if self.requests.is_busy() {
            return;
        }
        self.abandon_handover_if_due(at.now);
        self.yield_if_due(at.now);

        let is_releasing = self.shutdown == Shutdown::Releasing;
        let Some((scheduled_at, request)) = self.next_request() else {
            if is_releasing {
                self.finish_release(ReleaseOutcome::Skipped);
            }
            return;
        };

        // A release would let another node take over while a sibling still serves.
        if request == Request::Release && self.is_shared(at.now) {
            if is_releasing {
                self.finish_release(ReleaseOutcome::Skipped);
            } else {
                self.leave_to_sibling(at.now);
            }
        } else if at.now >= scheduled_at.max(self.requests.not_before()) {
            self.send(at, request);
        }
    }

    /// Queues `request` for the driver. A write is remembered until its outcome is known.
    fn send(&mut self, at: Moment, request: Request) {
        let attempt = self.requests.begin(at.now, self.view.version());

        let Some((mut record, kind)) = self.draft(at, request) else {
            // There is nothing to write, so the request is a read.
            self.needs_read = false;
            self.session.sending_read(at.now);
            self.outbox.push(Action::Get { attempt });
            return;
        };
        self.annotate_fence(at.now, &mut record, &kind);
        self.keep_shared_duration(at.now, &mut record);
        self.annotate_failover(at.now, &mut record, &kind);

        self.requests.remember(Write { attempt, sent: at.now, record: record.clone(), kind });

        let is_new = record.is_new();
        let action = if is_new { Action::Create { attempt, record } } else { Action::Update { attempt, record } };
        self.outbox.push(action);
    }

    /// What to write, if `request` is a write.
    fn draft(&self, at: Moment, request: Request) -> Option<(Record, WriteKind)> {
        let term = self.next_term(at);
        let wall = self.requests.unique_timestamp(at.wall);
        match (request, &self.view) {
            (Request::Release, View::Ours(holding)) => {
                Some((Author::draft_release(&holding.record, wall), WriteKind::Release))
            }
            (Request::Renew, View::Ours(holding)) => {
                let acknowledges = holding.is_acknowledgement_due();
                let offer = self.next_offer(at.now);
                let is_for_degraded_node = offer.as_ref().is_some_and(|to| self.situation.others.degraded.contains(to));
                let kind = WriteKind::Renewal { term: holding.term, acknowledges, offer };
                let mut record = self.author.draft_renewal(holding, &kind, Moment { wall, ..at });
                if is_for_degraded_node {
                    record.mark_degraded_offer();
                }
                Some((record, kind))
            }
            (Request::Claim, _) => Some(self.draft_claim(term, wall)),
            (Request::Accept, View::Theirs { record, .. }) => {
                let origin = Origin::of_offer(record);
                let record = self.author.draft_claim(Some(record), term, wall, &origin);
                // No unhealthy node accepts an offer.
                Some((record, WriteKind::Claim { term, origin, is_last_resort: false }))
            }
            (Request::Read, _) => None,
            // `next_request` chooses these only in the views above.
            (Request::Release | Request::Renew | Request::Accept, _) => None,
        }
    }

    /// Drafts a claim of a lease that was not offered to this process.
    fn draft_claim(&self, next_term: u64, wall: MicroTime) -> (Record, WriteKind) {
        let (previous, origin, term) = match &self.view {
            View::Theirs { record, provenance, .. } => match provenance {
                Provenance::Regular | Provenance::RolledBack => (Some(record), Origin::Vacant, next_term),
                Provenance::Predecessor => (Some(record), Origin::Resumed, next_term),
                // Siblings hold the lease together, so joining starts no new term.
                Provenance::Sibling => (Some(record), Origin::Joined, record.term().unwrap_or(next_term)),
            },
            View::Unknown | View::Absent { .. } | View::Ours(_) => (None, Origin::Vacant, next_term),
        };

        let record = self.author.draft_claim(previous, term, wall, &origin);
        let is_last_resort = self.situation.health == NodeHealth::Unhealthy;
        (record, WriteKind::Claim { term, origin, is_last_resort })
    }

    /// A term higher than any seen so far. The wall clock provides a lower bound that survives deletion of the Lease,
    /// and is ignored if it leaves no room for later terms.
    fn next_term(&self, at: Moment) -> u64 {
        // The number of terms that must remain available above the clock's value.
        const TERM_HEADROOM: u64 = 1 << 24;
        let next_term = self.highest_term.saturating_add(1);
        let clock_term = at.wall.seconds();
        if clock_term <= LAST_TERM - TERM_HEADROOM { next_term.max(clock_term) } else { next_term }
    }

    /// Adds fencing annotations that are valid both before and after the write.
    fn annotate_fence(&self, now: Instant, record: &mut Record, kind: &WriteKind) {
        let stored = match kind {
            WriteKind::Claim { .. } => self.fence.claim(now),
            // A shutdown closes the sessions first. The node stays synced only if it had withdrawn its routes by then.
            WriteKind::Release if self.shutdown.has_withdrawn() && self.fence.is_synced() => {
                self.fence.clean_release(now)
            }
            WriteKind::Renewal { .. } | WriteKind::Release => self.fence.renewal(now),
        };
        stored.write(record);
    }

    /// Keeps a sibling's longer lease duration in `draft`. Other nodes would otherwise take over while it still serves.
    fn keep_shared_duration(&self, now: Instant, draft: &mut Record) {
        let Some(record) = self.view.record() else { return };
        let is_release = draft.spec.holder().is_none();
        if self.is_shared(now) && !is_release {
            draft.spec.duration_seconds = draft.spec.duration_seconds.max(record.spec.duration_seconds);
        }
    }

    /// Adds the annotation to a record that is sent now, and registers the write with the session.
    fn annotate_failover(&mut self, now: Instant, record: &mut Record, kind: &WriteKind) {
        // Another process that shares the lease would keep serving when this one fences itself.
        let is_sole_holder = kind.term().is_some() && !self.is_shared(now);
        // Heartbeats start with the leadership, so no successor has acknowledged one at the time of a claim.
        let is_renewal = matches!(kind, WriteKind::Renewal { .. });
        let group = if is_sole_holder && is_renewal { self.session.group(now) } else { None };
        self.session.sending_write(now, group.clone());

        let holdover = is_sole_holder && self.session.allows_holdover();
        FailoverNotice::write(record, group, holdover, self.session.patience_notice(now));
    }
}

/// Decides whether this node may claim a free lease, and how long it first waits for better candidates.
///
/// The delay grows as a node's health gets worse, so the best node claims first without any agreement among the nodes.
impl Elector {
    /// How much longer a worker waits than other unhealthy nodes. It refuses all clients, while a node whose API server
    /// is merely slow still serves them.
    const fn worker_delay(&self) -> Duration {
        if self.situation.is_worker { self.config.duration } else { Duration::ZERO }
    }

    /// How long this node leaves the creation of the Lease to a node that already serves its VIPs, so that they stay.
    const fn incumbent_delay(&self) -> Duration {
        let is_absent = matches!(self.view, View::Absent { .. });
        if is_absent && self.situation.may_have_incumbent { self.config.duration } else { Duration::ZERO }
    }

    /// How long this node leaves a free lease to candidates with a higher priority. It is less than the retry period
    /// for which standby routes outlast the lease.
    fn priority_delay(&self) -> Duration {
        let candidates_ahead = match &self.view {
            // Successors claim in the order that the leader gave them.
            View::Theirs { .. } if self.failover.is_claim_early() => 0,
            View::Theirs { record, provenance: Provenance::Regular | Provenance::RolledBack, .. } => {
                self.situation.ranking.count_ahead(record.spec.holder())
            }
            View::Absent { .. } => self.situation.ranking.count_ahead(None),
            // This node already has the lease, or there is nothing to claim.
            View::Theirs { provenance: Provenance::Predecessor | Provenance::Sibling, .. }
            | View::Unknown
            | View::Ours(_) => 0,
        };
        let steps = u32::try_from(candidates_ahead).unwrap_or(u32::MAX).min(PRIORITY_STEPS - 1);
        self.config.retry_period / PRIORITY_STEPS * steps
    }

    /// Whether any candidate but the holder is healthy. A failed holder's candidate Lease outlasts its lease.
    fn has_healthy_follower(&self) -> bool {
        let holder = self.view.record().and_then(Record::instance);
        self.situation.others.healthy.iter().any(|other| Some(other.instance.as_str()) != holder)
    }

    /// When this node may claim a lease that is vacant from `free_at`. `None` if it is not eligible.
    fn claim_at(&self, free_at: Instant) -> Option<Instant> {
        let period = self.config.retry_period;
        let Situation { health, impairment, others, .. } = &self.situation;
        let is_slow = *impairment == Some(HealthImpairment::CheckTimedOut) && !self.has_yielded;
        let is_degraded = *impairment == Some(HealthImpairment::Degraded);
        let has_healthy_candidate =
            if is_slow || is_degraded { self.has_healthy_follower() } else { !others.healthy.is_empty() };
        let delay = match health {
            NodeHealth::Healthy | NodeHealth::Starting => self.priority_delay(),
            // Nothing shows yet that this node could serve.
            NodeHealth::Unknown => return None,
            // These states are last resorts, which leave the lease to any healthy candidate.
            NodeHealth::Disconnected | NodeHealth::Drained | NodeHealth::Unhealthy if has_healthy_candidate => {
                return None;
            }
            // The leader has named this node as a successor, for lack of a healthy one.
            NodeHealth::Disconnected if is_degraded && self.failover.is_claim_early() => Duration::ZERO,
            NodeHealth::Disconnected => period * DISCONNECTED_PERIODS,
            NodeHealth::Drained => period * DRAINED_PERIODS,
            NodeHealth::Unhealthy if is_slow => period * TIMED_OUT_PERIODS,
            // With a long retry period, an unhealthy node must still rank behind a drained one.
            NodeHealth::Unhealthy => UNHEALTHY_DELAY.max(period * (DRAINED_PERIODS + 1)),
        };
        Some(free_at + delay)
    }
}
