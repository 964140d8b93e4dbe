//! Applies a write of this process once a response, a read or a watch event shows that it was stored.
//!
//! This is the only place where a node becomes the leader.

use super::draft::Origin;
use super::types::{Event, Holding, Write, WriteKind};
use super::{Elector, IMMEDIATE_RETRIES, Provenance, View, damping};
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

        let was_entitled = self.session.is_entitled(now);
        self.confirm_in_session(now, write);

        let Some(term) = write.kind.term() else {
            self.confirm_release(now, record);
            return;
        };

        // If the watch confirmed this write before the response, keep the state, which may have advanced since.
        if let View::Ours(held) = &mut self.view
            && held.record.is_write(&write.record)
        {
            held.record = record;
            self.update_failover(now);
            return;
        }

        self.record_own_term(now, term, &write.kind);
        self.confirm_in_fence(now, term, &record);
        let held = self.holding_after(now, write, record, term, was_entitled);
        let is_yielding = held.release_at.is_some();
        self.view = View::Ours(held);
        self.update_failover(now);

        // A write that is confirmed too late, or while this node is fenced, confers no leadership.
        let may_lead = self.session.is_entitled(now) && !self.shutdown.has_withdrawn() && !is_yielding;
        if may_lead && !self.is_leader {
            self.become_leader(term, &write.kind);
        }
    }

    fn confirm_release(&mut self, now: Instant, record: Record) {
        self.view = View::Theirs { record, free_at: now, provenance: Provenance::Regular };
        if self.shutdown.has_withdrawn() {
            self.finish_release(true);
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

    /// The leader state after a successful `write`. `was_entitled` is whether the entitlement lasted until then.
    fn holding_after(&self, now: Instant, write: &Write, record: Record, term: u64, was_entitled: bool) -> Holding {
        let mut held = Holding {
            record,
            term,
            renew_at: write.sent + self.config.retry_period,
            taken_at: now,
            unbroken_since: now,
            settled_at: overlap_end(now),
            is_last_resort: false,
            ack_pending: false,
            announced: false,
            offer: None,
            release_at: None,
        };

        match (&write.kind, &self.view) {
            (WriteKind::Claim { origin, is_last_resort, .. }, _) => {
                held.is_last_resort = *is_last_resort && self.health == NodeHealth::Unhealthy;
                if matches!(origin, Origin::Offer { .. }) {
                    // The previous leader keeps serving until this one acknowledges that it advertises.
                    held.ack_pending = true;
                    held.settled_at = now + damping::MAX_SETTLE_TIME;
                }
            }
            (WriteKind::Renewal { offer, acknowledges, .. }, View::Ours(before)) => {
                // A renewal continues the term.
                held.taken_at = before.taken_at;
                held.is_last_resort = before.is_last_resort;
                held.announced = before.announced;
                held.release_at = before.release_at;
                held.offer.clone_from(offer);
                if was_entitled {
                    held.unbroken_since = before.unbroken_since;
                }
                if *acknowledges {
                    // The predecessor withdraws one overlap after the acknowledgement.
                    held.settled_at = held.settled_at.min(before.settled_at);
                } else {
                    held.settled_at = before.settled_at;
                    held.ack_pending = before.ack_pending;
                }
            }
            (WriteKind::Renewal { .. } | WriteKind::Release, _) => {}
        }
        held
    }
}
