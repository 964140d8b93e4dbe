//! The leader's side of early takeover and holdover. The [`Session`] has the rules, and this module connects it to the
//! elector's writes.
//!
//! A leader that names successors in its record must stop serving (*fence* itself) once they no longer acknowledge its
//! heartbeats, because they may then take over. In *holdover*, a leader keeps serving beyond its entitlement while the
//! lease store is down. The followers' side is in `failover`.
//!
//! [`Session`]: crate::ownership::session::Session

use super::failover_notice::FailoverNotice;
use super::types::{Loss, Write, WriteKind};
use super::{Elector, Shutdown, View};
use crate::base::time::Instant;
use crate::base::vip::{Grant, Tenure};
use crate::ownership::election::record::Record;
use crate::ownership::liveness::Protection;

/// Why a leader names no successors while a sibling serves under the same lease.
const SHARED_REASON: &str = "another process on this node shares the lease";

impl Elector {
    /// The grant of a leader that serves beyond its entitlement.
    pub(crate) fn holdover(&self, now: Instant) -> Option<Grant> {
        let View::Ours(holding) = &self.view else { return None };
        if self.shutdown != Shutdown::Running || holding.release_at.is_some() {
            return None;
        }

        let tenure = if self.is_ending() { Tenure::Ending } else { Tenure::Settled };
        self.session.holdover_grant(now, tenure, holding.term)
    }

    /// How the lease is protected, for the status. `None` unless the last known record is this process's.
    pub(crate) fn protection(&self, now: Instant) -> Option<Protection> {
        if !self.is_holder() {
            return None;
        }
        let is_holding_over = !self.is_leader && self.holdover(now).is_some();
        let obstacle = if self.is_shared(now) { Some(SHARED_REASON.to_owned()) } else { None };
        Some(self.session.protection(is_holding_over, obstacle))
    }

    /// Records whether any VIP of the lease is on this node. The Services lease may only elect a coordinator.
    pub(crate) const fn set_has_addresses(&mut self, has_addresses: bool) {
        self.session.set_has_addresses(has_addresses);
    }

    /// When [`Self::interest`] or [`Self::holdover`] next changes, if [`Self::handle_timeout`] is called then.
    pub(crate) fn failover_deadline(&self, now: Instant) -> Option<Instant> {
        self.session.deadline(now)
    }

    /// Ends the entitlement of a leader that is fenced, and extends the ownership of one in holdover.
    pub(super) fn update_failover(&mut self, now: Instant) {
        if !self.is_holder() {
            self.session.relinquish();
            return;
        }

        // Followers need not publish a candidate Lease, so a leader never knows that it is alone.
        let is_alone = false;
        self.session.hold_over(now, is_alone);
        if self.session.is_fenced() {
            self.session.expire(now);
            self.step_down(Loss::Expired);
        }
    }

    /// Adds the annotation to a record that is sent now, and registers the write with the session.
    pub(super) fn annotate_failover(&mut self, now: Instant, record: &mut Record, kind: &WriteKind) {
        // Another process that shares the lease would keep serving when this one fences itself.
        let is_sole_holder = kind.term().is_some() && !self.is_shared(now);
        // Heartbeats start with the leadership, so no successor has acknowledged one at the time of a claim.
        let is_renewal = matches!(kind, WriteKind::Renewal { .. });
        let group = if is_sole_holder && is_renewal { self.session.group(now) } else { None };
        self.session.sending_write(now, group.clone());

        let holdover = is_sole_holder && self.session.allows_holdover();
        FailoverNotice::write(record, group, holdover);
    }

    /// Passes a confirmed write to the session.
    pub(super) fn confirm_in_session(&mut self, now: Instant, write: &Write) {
        let notice = FailoverNotice::of(&write.record);
        let waited = self.session.confirm(now, write.sent, notice.group);
        self.damping.record_write(now, waited);

        if write.kind.term().is_some() {
            self.session.renew(now, write.sent);
        }
        // Followers allow for holdover only if the record announces it.
        if !notice.holdover {
            self.session.forgo_holdover();
        }

        if matches!(write.kind, WriteKind::Claim { .. }) {
            self.finish_takeover();
        }
    }
}
