//! Early takeover and holdover in the elector. See [`crate::ownership::liveness`] for the protocol.

use std::sync::Arc;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::requests::Want;
use super::types::{Kind, Loss, Moment, Write};
use super::{Elector, Leaving, Past, View};
use crate::base::time::Instant;
use crate::base::vip::{Fitness, Mandate, Tenure};
use crate::ownership::election::record::Record;
use crate::ownership::liveness::{Contact, Evidence, Group, Interest, Medium, Protection};
use crate::ownership::session::{Announcement, HoldoverPolicy, Session};

/// The annotation with a [`Notice`].
const FAILOVER: &str = "vipcast.io/failover";
/// The number of retry periods that a leader gets to renew after the lease store has recovered.
const HEAD_START: u32 = 2;

/// What a leader tells the other candidates.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
struct Notice {
    /// The record's `renewTime` in Unix microseconds. kube-vip and older releases copy the annotation but change the
    /// time, so they are never preempted.
    renewed: i64,
    #[serde(skip_serializing_if = "Option::is_none")]
    group: Option<Group>,
    /// Whether the leader keeps serving while the lease store is down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    holdover: bool,
}

impl Notice {
    fn of(record: &Record) -> Self {
        let notice = record.annotations.get(FAILOVER).and_then(|text| serde_json::from_str::<Self>(text).ok());
        let is_current = |notice: &Self| record.spec.renew_time.is_some_and(|time| time.0 == notice.renewed);
        notice.filter(|notice| is_current(notice) && record.is_of_vipcast()).unwrap_or_default()
    }
}

/// What is known about another leader's record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Watched {
    seen_at: Instant,
    group: Option<Group>,
    claim: Claim,
    /// Whether this node had a fault at that time.
    was_failing: bool,
}

/// What a claim has to wait for, apart from the record's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum Claim {
    Nothing,
    /// A read at expiry, which shows whether the lease store has been down. The leader is in holdover if so.
    Read,
    /// A read at this time, when a renewal is overdue. The leader is not to blame if the read fails too.
    Check(Instant),
    /// The end of an outage in which a request has failed.
    Recovery,
    Time(Instant),
    /// The leader has failed, and the record counts as expired.
    Early,
}

#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Failover {
    /// Whether a leader gets time to renew after an outage of the lease store.
    checks_store: bool,
    watched: Option<Watched>,
    /// Whether the current term began with an early takeover.
    is_early: bool,
}

impl Elector {
    /// Call it before the first input.
    pub(crate) fn set_medium(&mut self, medium: Medium, wants_holdover: bool) {
        let policy = if wants_holdover { HoldoverPolicy::ArpOnly } else { HoldoverPolicy::Off };
        self.session = Session::new(self.config.clone(), medium, policy);
        self.failover.checks_store = true;
    }

    /// Updates the detector's evidence, and the candidates that receive heartbeats, best first.
    pub(crate) fn set_evidence(&mut self, at: Moment, evidence: Arc<Evidence>, candidates: Vec<Contact>) {
        self.session.set_candidates(candidates);
        self.session.set_evidence(at.now, evidence);
        self.expire(at.now);
        let evidence = self.session.evidence();
        if let (View::Theirs { free_at, past: Past::Plain, .. }, Some(watched)) =
            (&mut self.view, &mut self.failover.watched)
            && let (Some(group), Some(own)) = (&watched.group, &evidence.own)
            && watched.claim != Claim::Early
            && at.now < *free_at
            && evidence.has_failed(group, watched.seen_at)
        {
            // The second successor waits a moment, so that the claims do not collide.
            let delay = if group.rank(own.key) == Some(0) { Duration::ZERO } else { evidence.interval };
            (*free_at, watched.claim) = (at.now + delay, Claim::Early);
        }
        self.plan(at);
    }

    /// What this election needs from the failure detector.
    pub(crate) fn interest(&self, now: Instant) -> Interest {
        if let View::Ours(_) = self.view {
            return self.session.interest(now);
        }

        let mut interest = Interest { is_store_failing: self.session.store().is_failing(now), ..Interest::default() };
        if let (View::Theirs { .. }, Some(watched)) = (&self.view, &self.failover.watched) {
            interest.groups.extend(watched.group.clone());
        }
        interest
    }

    /// The mandate of a leader that serves beyond its entitlement.
    pub(crate) fn holdover(&self, now: Instant) -> Option<Mandate> {
        let View::Ours(held) = &self.view else { return None };
        if self.leaving != Leaving::No || held.gives_way.is_some() {
            return None;
        }

        // An election holds over only with ARP alone, so there are no routes to rank.
        let announcement = Announcement {
            term: held.term,
            tenure: if self.is_ending() { Tenure::Ending } else { Tenure::Settled },
            prepend: self.fence.prepend(),
            holdover_prepend: 0,
            stale_until: None,
            limit: None,
        };
        self.session.holdover_mandate(now, &announcement)
    }

    /// `None` unless the last known record is this process's.
    pub(crate) fn protection(&self, now: Instant) -> Option<Protection> {
        let View::Ours(_) = &self.view else { return None };
        let is_holding_over = !self.live && self.holdover(now).is_some();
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
    pub(super) fn tend_failover(&mut self, now: Instant) {
        if !matches!(self.view, View::Ours(_)) {
            self.session.relinquish();
            return;
        }

        // Followers need not publish a candidate Lease, so a leader never knows that it is alone.
        self.session.hold_over(now, false);
        if self.session.is_fenced() {
            self.session.expire(now);
            self.end(Loss::Expired);
        }
    }

    /// Adds the annotation to a record that is sent now. A sibling cannot fence itself by this process's promises.
    pub(super) fn note_failover(&mut self, now: Instant, record: &mut Record, kind: &Kind) {
        let is_alone = kind.term().is_some() && !self.is_shared(now);
        let is_renewal = matches!(kind, Kind::Renewal { .. });
        let group = self.session.group(now).filter(|_| is_alone && is_renewal);
        self.session.sending_write(now, group.clone());
        let holdover = is_alone && self.session.allows_holdover();
        let notice = Notice { renewed: record.spec.renew_time.map_or(0, |time| time.0), group, holdover };
        match serde_json::to_string(&notice) {
            Ok(text) if holdover || notice.group.is_some() => record.annotations.insert(FAILOVER.to_owned(), text),
            Ok(_) | Err(_) => record.annotations.remove(FAILOVER),
        };
    }

    /// Passes a confirmed write to the session.
    pub(super) fn confirm_in_session(&mut self, now: Instant, write: &Write) {
        let notice = Notice::of(&write.record);
        let waited = self.session.confirm(now, write.sent, notice.group);
        self.damping.see_write(now, waited);

        if write.kind.term().is_some() {
            self.session.renew(now, write.sent);
        }
        // Followers allow for holdover only if the record announces it.
        if !notice.holdover {
            self.session.forgo_holdover();
        }

        if matches!(write.kind, Kind::Claim { .. }) {
            let watched = self.failover.watched.take();
            self.failover.is_early = watched.is_some_and(|watched| watched.claim == Claim::Early);
        }
    }

    /// Applies a changed record of another process.
    pub(super) fn watch_leader(&mut self, now: Instant, record: &Record) {
        let Notice { group, holdover, .. } = Notice::of(record);
        let has_leader = record.spec.holder().is_some_and(|holder| holder != self.author.identity);
        let duration = record.spec.duration().unwrap_or_default().max(self.config.duration);
        let claim = if holdover {
            Claim::Read
        } else if has_leader && self.failover.checks_store {
            Claim::Check(now + duration / 2)
        } else {
            Claim::Nothing
        };
        let was_failing = matches!(self.fitness, Fitness::Unheard | Fitness::Unfit);
        self.failover.watched = Some(Watched { seen_at: now, group, claim, was_failing });
        self.session.forget_writes();
        self.session.store_answered(now);
    }

    /// Applies a successful read that was sent at `sent`.
    pub(super) fn note_read(&mut self, now: Instant, sent: Instant) {
        let was_failing = self.session.store().is_failing(now);
        if !matches!(self.view, View::Ours(_)) {
            self.session.store_answered(now);
        }
        let (View::Theirs { free_at, .. }, Some(watched)) = (&self.view, &mut self.failover.watched) else { return };
        let head_start = if was_failing { self.config.retry_period * HEAD_START } else { Duration::ZERO };
        let claim_at = match watched.claim {
            Claim::Read if sent >= *free_at => now + head_start,
            Claim::Recovery => now + head_start,
            Claim::Check(at) if sent >= at => now,
            Claim::Read | Claim::Check(_) | Claim::Nothing | Claim::Time(_) | Claim::Early => return,
        };
        watched.claim = Claim::Time(claim_at);
    }

    /// Applies a request that the lease store did not answer, or rejected for another reason than a conflict.
    pub(super) fn note_store_failure(&mut self) {
        if let Some(watched) = &mut self.failover.watched
            && self.failover.checks_store
            && matches!(watched.claim, Claim::Check(_) | Claim::Time(_))
        {
            watched.claim = Claim::Recovery;
        }
    }

    /// When to test the lease store, whether or not this node may claim the lease.
    pub(super) fn store_check_at(&self) -> Option<Instant> {
        let View::Theirs { .. } = self.view else { return None };
        match self.failover.watched.as_ref()?.claim {
            Claim::Check(at) => Some(at),
            Claim::Recovery => Some(self.not_before),
            Claim::Nothing | Claim::Read | Claim::Time(_) | Claim::Early => None,
        }
    }

    /// Whether this node had a fault when the current record appeared. An offer in it was made on outdated information,
    /// and the leader has probably recovered together with this node.
    pub(super) fn was_failing_when_seen(&self) -> bool {
        self.failover.watched.as_ref().is_some_and(|watched| watched.was_failing)
    }

    /// Whether heartbeats have shown that the leader has failed.
    pub(super) fn is_claim_early(&self) -> bool {
        self.failover.watched.as_ref().is_some_and(|watched| watched.claim == Claim::Early)
    }

    /// The request that leads to a claim, which is due at `at` as far as the record's expiry goes.
    pub(super) fn claim_step(&self, at: Instant) -> (Instant, Want) {
        let watched = self.failover.watched.as_ref().filter(|_| matches!(self.view, View::Theirs { .. }));
        match watched.map(|watched| watched.claim) {
            Some(Claim::Read) => (at, Want::Read),
            Some(Claim::Time(time)) => (at.max(time), Want::Claim),
            Some(Claim::Nothing | Claim::Check(_) | Claim::Recovery | Claim::Early) | None => (at, Want::Claim),
        }
    }
}
