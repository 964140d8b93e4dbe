//! Applies a write of this process once a response, a read or a watch event shows that it was stored.
//!
//! This is the only place where a node becomes the leader.

use super::draft::Origin;
use super::types::{Event, Holding, Write, WriteKind};
use super::{Elector, IMMEDIATE_RETRIES, Provenance, ReleaseOutcome, View, damping};
use crate::base::time::Instant;
use crate::base::vip::NodeHealth;
use crate::ownership::election::record::Record;
use crate::ownership::session::overlap_end;

impl Elector {
    /// Applies a write that is known to be stored as `record`.
    pub(super) fn confirm_write(&mut self, now: Instant, write: &Write, record: Record) {
        // All other writes expected an earlier version, so they can no longer succeed.
        self.forget_unconfirmed();
        self.needs_read = false;
        self.retries_left = IMMEDIATE_RETRIES;
        self.not_before = now;

        // This must be read first, because the session starts a new entitlement with this write.
        let was_entitled = self.session.is_entitled(now);
        self.confirm_in_session(now, write);

        // Only a release has no term.
        let Some(term) = write.kind.term() else {
            self.confirm_release(now, record);
            return;
        };

        // If the watch confirmed this write before the response, keep the state, which may have advanced since.
        if let View::Ours(holding) = &mut self.view
            && holding.record.is_result_of(&write.record)
        {
            holding.record = record;
            self.update_failover(now);
            return;
        }

        self.record_own_term(now, term, &write.kind);
        self.confirm_in_fence(now, term, &record);
        let holding = self.holding_after(now, write, record, term, was_entitled);
        let is_yielding = holding.release_at.is_some();
        self.view = View::Ours(holding);
        self.update_failover(now);

        // A write that is confirmed too late, or while this node is fenced, confers no leadership.
        let may_lead = self.session.is_entitled(now) && !self.shutdown.has_withdrawn() && !is_yielding;
        if may_lead && !self.is_leader {
            self.become_leader(term, &write.kind);
        }
    }

    /// Applies a stored release. It ends the election during shutdown, and otherwise this node has yielded.
    fn confirm_release(&mut self, now: Instant, record: Record) {
        self.view = View::Theirs { record, free_at: now, provenance: Provenance::Regular };
        if self.shutdown.has_withdrawn() {
            self.finish_release(ReleaseOutcome::Stored);
        } else {
            self.finish_yielding();
        }
    }

    /// Records that the stored holder is this process, after a write of this kind.
    fn record_own_term(&mut self, now: Instant, term: u64, kind: &WriteKind) {
        self.highest_term = self.highest_term.max(term);
        self.last_holder = Some(self.author.identity.clone());
        self.damping.record_holder(now, &self.author.identity);
        self.last_duplicate = None;

        match kind {
            WriteKind::Renewal { offer: Some(to), .. } => self.record_offer(now, to),
            // The lease may have returned to this node before its handover finished.
            WriteKind::Claim { .. } => self.end_overlap(),
            WriteKind::Renewal { offer: None, .. } | WriteKind::Release => {}
        }
    }

    fn become_leader(&mut self, term: u64, kind: &WriteKind) {
        self.is_leader = true;
        self.report(Event::BecameHolder { term });
        if let WriteKind::Claim { origin: Origin::Offer { instance, .. }, .. } = kind {
            self.report(Event::TookOver { from: instance.clone() });
        }
    }

    /// The leader's state after `write` was stored as `record`. `was_entitled` is whether the previous entitlement
    /// lasted until now.
    fn holding_after(&self, now: Instant, write: &Write, record: Record, term: u64, was_entitled: bool) -> Holding {
        let mut holding = Holding {
            record,
            term,
            renew_at: write.sent + self.config.retry_period,
            acquired_at: now,
            entitled_since: now,
            // Routers need as long to switch as at the end of a handover.
            settled_at: overlap_end(now),
            is_last_resort: false,
            ack_pending: false,
            announced: false,
            offer: None,
            release_at: None,
        };

        match (&write.kind, &self.view) {
            (WriteKind::Claim { origin, is_last_resort, .. }, _) => {
                // The node may have recovered while the claim was in flight.
                holding.is_last_resort = *is_last_resort && self.health == NodeHealth::Unhealthy;
                if matches!(origin, Origin::Offer { .. }) {
                    // The previous leader keeps serving until this one acknowledges that it advertises.
                    holding.ack_pending = true;
                    holding.settled_at = now + damping::MAX_SETTLE_TIME;
                }
            }
            (WriteKind::Renewal { offer, acknowledges, .. }, View::Ours(previous)) => {
                // A renewal continues the term.
                holding.acquired_at = previous.acquired_at;
                holding.is_last_resort = previous.is_last_resort;
                holding.announced = previous.announced;
                holding.release_at = previous.release_at;
                holding.offer.clone_from(offer);
                // A gap between two entitlements restarts the time for which the store counts as available.
                if was_entitled {
                    holding.entitled_since = previous.entitled_since;
                }
                if *acknowledges {
                    // The predecessor withdraws one overlap after the acknowledgement.
                    holding.settled_at = holding.settled_at.min(previous.settled_at);
                } else {
                    holding.settled_at = previous.settled_at;
                    holding.ack_pending = previous.ack_pending;
                }
            }
            // A renewal without a previous state counts as an acquisition. A release never gets here.
            (WriteKind::Renewal { .. } | WriteKind::Release, _) => {}
        }
        holding
    }
}
