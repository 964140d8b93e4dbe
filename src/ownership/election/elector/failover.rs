//! Early takeover and holdover in the elector. See [`crate::ownership::liveness`] for the protocol.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::requests::Request;
use super::types::{Loss, Moment, Write, WriteKind};
use super::{Elector, Provenance, Shutdown, View};
use crate::base::time::Instant;
use crate::base::vip::{Grant, NodeHealth, Tenure};
use crate::ownership::election::record::Record;
use crate::ownership::liveness::{AnnounceMode, Contact, Evidence, Group, Interest, Protection};
use crate::ownership::session::{HoldoverPolicy, Session};

/// The annotation with a [`FailoverNotice`].
const FAILOVER: &str = "vipcast.io/failover";
/// The number of retry periods that a leader gets to renew after the lease store has recovered.
const HEAD_START_PERIODS: u32 = 2;

/// What a leader publishes about its failover.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct FailoverNotice {
    /// The record's `renewTime` in Unix microseconds. kube-vip and older releases copy the annotation but change the
    /// time, so they are never preempted.
    renewed: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<Group>,
    /// Whether the leader keeps serving while the lease store is down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    holdover: bool,
}

impl FailoverNotice {
    /// The default if the annotation is absent, or was written for another record.
    fn of(record: &Record) -> Self {
        let Some(text) = record.annotations.get(FAILOVER) else { return Self::default() };
        let Ok(notice) = serde_json::from_str::<Self>(text) else { return Self::default() };

        let is_current = record.spec.renew_time.is_some_and(|time| time.0 == notice.renewed);
        if is_current && record.is_of_vipcast() { notice } else { Self::default() }
    }
}

/// What is known about another leader's record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct WatchedLeader {
    seen_at: Instant,
    group: Option<Group>,
    gate: ClaimGate,
    /// Whether this node had a fault at that time.
    was_failing: bool,
}

/// What a claim has to wait for, apart from the record's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ClaimGate {
    Open,
    /// A read at expiry, which shows whether the lease store has been down. The leader is in holdover if so.
    Read,
    /// A read at this time, when a renewal is overdue. The leader is not to blame if the read fails too.
    Check(Instant),
    /// The end of an outage in which a request has failed.
    Recovery,
    /// This time, which includes any head start for the leader.
    Time(Instant),
    /// The leader has failed, and the record counts as expired.
    Early,
}

/// A follower's side of failover. The leader's side is in the [`Session`].
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Failover {
    /// Whether a leader gets time to renew after an outage of the lease store.
    checks_store: bool,
    watched: Option<WatchedLeader>,
    /// Whether the current term began with an early takeover.
    is_early: bool,
}

impl Elector {
    /// Call it before the first input.
    pub(crate) fn set_announce_mode(&mut self, announce_mode: AnnounceMode, wants_holdover: bool) {
        let policy = if wants_holdover { HoldoverPolicy::ArpOnly } else { HoldoverPolicy::Off };
        self.session = Session::new(self.config.clone(), announce_mode, policy);
        self.failover.checks_store = true;
    }

    /// Updates the detector's evidence, and the candidates that receive heartbeats, best first.
    pub(crate) fn set_evidence(&mut self, at: Moment, evidence: Arc<Evidence>, candidates: Vec<Contact>) {
        self.session.set_candidates(candidates);
        self.session.set_evidence(at.now, evidence);
        self.expire(at.now);
        self.detect_failed_leader(at.now);
        self.advance(at);
    }

    /// Lets the leader's record expire early if this process is its successor and all promises have ended.
    fn detect_failed_leader(&mut self, now: Instant) {
        let View::Theirs { free_at, provenance: Provenance::Regular, .. } = &mut self.view else { return };
        let Some(watched) = &mut self.failover.watched else { return };
        if watched.gate == ClaimGate::Early || now >= *free_at {
            return;
        }

        let evidence = self.session.evidence();
        let Some(group) = &watched.group else { return };
        let Some(own) = &evidence.own else { return };
        if !evidence.has_failed(group, watched.seen_at) {
            return;
        }

        // The second successor waits a moment, so that the claims do not collide.
        let is_first = group.rank(own.key) == Some(0);
        *free_at = if is_first { now } else { now + evidence.interval };
        watched.gate = ClaimGate::Early;
    }

    /// What this election needs from the failure detector.
    pub(crate) fn interest(&self, now: Instant) -> Interest {
        if self.is_ours() {
            return self.session.interest(now);
        }

        let mut interest = Interest { is_store_failing: self.session.store().is_failing(now), ..Interest::default() };
        if let (View::Theirs { .. }, Some(watched)) = (&self.view, &self.failover.watched) {
            interest.groups.extend(watched.group.clone());
        }
        interest
    }

    /// The grant of a leader that serves beyond its entitlement.
    pub(crate) fn holdover(&self, now: Instant) -> Option<Grant> {
        let View::Ours(held) = &self.view else { return None };
        if self.shutdown != Shutdown::Running || held.release_at.is_some() {
            return None;
        }

        let tenure = if self.is_ending() { Tenure::Ending } else { Tenure::Settled };
        self.session.holdover_grant(now, tenure, held.term, self.fence.prepend())
    }

    /// `None` unless the last known record is this process's.
    pub(crate) fn protection(&self, now: Instant) -> Option<Protection> {
        if !self.is_ours() {
            return None;
        }
        let is_holding_over = !self.is_leader && self.holdover(now).is_some();
        let obstacle = self.is_shared(now).then(|| "another process on this node shares the lease".to_owned());
        Some(self.session.protection(is_holding_over, obstacle))
    }

    /// Whether the current term began with an early takeover. It is reported once.
    pub(crate) fn take_early_takeover(&mut self) -> bool {
        std::mem::take(&mut self.failover.is_early)
    }

    /// When [`Self::interest`] or [`Self::holdover`] next changes, if [`Self::handle_timeout`] is called then.
    pub(crate) fn failover_deadline(&self, now: Instant) -> Option<Instant> {
        self.session.deadline(now)
    }

    /// Ends the entitlement of a leader that has no promise left, and extends that of one in holdover.
    pub(super) fn update_failover(&mut self, now: Instant) {
        if !self.is_ours() {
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
        // A sibling cannot fence itself by this process's promises.
        let is_sole_holder = kind.term().is_some() && !self.is_shared(now);
        // Heartbeats start with the leadership, so a claim has no promises to rely on.
        let is_renewal = matches!(kind, WriteKind::Renewal { .. });
        let group = if is_sole_holder && is_renewal { self.session.group(now) } else { None };
        self.session.sending_write(now, group.clone());

        let holdover = is_sole_holder && self.session.allows_holdover();
        let is_needed = holdover || group.is_some();
        let renewed = record.spec.renew_time.map_or(0, |time| time.0);
        match serde_json::to_string(&FailoverNotice { renewed, group, holdover }) {
            Ok(text) if is_needed => record.annotations.insert(FAILOVER.to_owned(), text),
            Ok(_) | Err(_) => record.annotations.remove(FAILOVER),
        };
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
            let watched = self.failover.watched.take();
            self.failover.is_early = watched.is_some_and(|watched| watched.gate == ClaimGate::Early);
        }
    }

    /// Applies a changed record of another process.
    pub(super) fn watch_leader(&mut self, now: Instant, record: &Record) {
        let FailoverNotice { group, holdover, .. } = FailoverNotice::of(record);
        let has_leader = record.spec.holder().is_some_and(|holder| holder != self.author.identity);
        let gate = if holdover {
            ClaimGate::Read
        } else if has_leader && self.failover.checks_store {
            // The read starts early enough not to delay a failover.
            ClaimGate::Check(now + self.lifetime_of(record) / 2)
        } else {
            ClaimGate::Open
        };
        let was_failing = matches!(self.health, NodeHealth::Disconnected | NodeHealth::Unhealthy);
        self.failover.watched = Some(WatchedLeader { seen_at: now, group, gate, was_failing });

        self.session.forget_writes();
        self.session.store_answered(now);
    }

    /// Applies a successful read that was sent at `sent`.
    pub(super) fn record_read(&mut self, now: Instant, sent: Instant) {
        let was_failing = self.session.store().is_failing(now);
        if !self.is_ours() {
            self.session.store_answered(now);
        }

        let View::Theirs { free_at, .. } = &self.view else { return };
        let Some(watched) = &mut self.failover.watched else { return };
        let head_start = if was_failing { self.config.retry_period * HEAD_START_PERIODS } else { Duration::ZERO };
        let claim_at = match watched.gate {
            ClaimGate::Read if sent >= *free_at => now + head_start,
            ClaimGate::Recovery => now + head_start,
            // A read that has waited out an outage succeeds too, and may do so before the leader's renewal.
            ClaimGate::Check(at) if sent >= at => now + head_start,
            ClaimGate::Read | ClaimGate::Check(_) | ClaimGate::Open | ClaimGate::Time(_) | ClaimGate::Early => return,
        };
        watched.gate = ClaimGate::Time(claim_at);
    }

    /// Applies a request that the lease store did not answer, or rejected for another reason than a conflict.
    pub(super) fn record_store_failure(&mut self) {
        if let Some(watched) = &mut self.failover.watched
            && self.failover.checks_store
            && matches!(watched.gate, ClaimGate::Check(_) | ClaimGate::Time(_))
        {
            watched.gate = ClaimGate::Recovery;
        }
    }

    /// When to test the lease store, whether or not this node may claim the lease.
    pub(super) fn store_check_at(&self) -> Option<Instant> {
        let View::Theirs { .. } = self.view else { return None };
        match self.failover.watched.as_ref()?.gate {
            ClaimGate::Check(at) => Some(at),
            ClaimGate::Recovery => Some(self.not_before),
            ClaimGate::Open | ClaimGate::Read | ClaimGate::Time(_) | ClaimGate::Early => None,
        }
    }

    /// Whether this node had a fault when the current record appeared. An offer in it was made on outdated information,
    /// and the leader has probably recovered together with this node.
    pub(super) fn was_failing_when_seen(&self) -> bool {
        self.failover.watched.as_ref().is_some_and(|watched| watched.was_failing)
    }

    /// Whether heartbeats have shown that the leader has failed.
    pub(super) fn is_claim_early(&self) -> bool {
        self.failover.watched.as_ref().is_some_and(|watched| watched.gate == ClaimGate::Early)
    }

    /// The request that leads to a claim, which is due at `at` as far as the record's expiry goes.
    pub(super) fn claim_step(&self, at: Instant) -> (Instant, Request) {
        let gate = match (&self.view, &self.failover.watched) {
            (View::Theirs { .. }, Some(watched)) => watched.gate,
            _ => ClaimGate::Open,
        };
        match gate {
            ClaimGate::Read => (at, Request::Read),
            ClaimGate::Time(time) => (at.max(time), Request::Claim),
            ClaimGate::Open | ClaimGate::Check(_) | ClaimGate::Recovery | ClaimGate::Early => (at, Request::Claim),
        }
    }
}
