//! Decides when a follower may claim the lease, if that is earlier or later than the record's expiry.
//!
//! - **Earlier.** The leader names successors in its record, and exchanges heartbeats with them. Each acknowledgement
//!   is a *promise* not to take over for a short time. Once all promises have ended, the leader has stopped serving,
//!   and a successor claims at once. See [`crate::liveness`].
//! - **Later.** If the lease store was down, the leader could not renew either. It then gets a *head start* after the
//!   store has recovered, so that an outage does not move the lease. A follower detects an outage by a read of its own.

use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::requests::Request;
use super::types::Situation;
use super::view::{Provenance, View};
use crate::election::record::Record;
use crate::election::transition::Departure;
use crate::liveness::{Evidence, Group};
use crate::session::PatienceNotice;
use vipcast_base::time::Instant;
use vipcast_base::vip::{HealthImpairment, NodeHealth};

const FAILOVER: &str = "vipcast.io/failover";

/// What a leader tells its followers about how it may be replaced. It is stored as JSON in each record.
#[derive(Debug, Default, Serialize, Deserialize)]
#[serde(default)]
pub(super) struct FailoverNotice {
    /// The record's `renewTime` in Unix microseconds. kube-vip and older releases copy the annotation but change the
    /// time, so they are never preempted.
    renewed: i64,
    /// The successors, which may take over once their heartbeats show that the leader has failed.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) group: Option<Group>,
    /// Whether the leader keeps serving while the lease store is down.
    #[serde(skip_serializing_if = "std::ops::Not::not")]
    pub(super) holdover: bool,
    /// What the next leader inherits from a false alarm.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(super) patience: Option<PatienceNotice>,
}

impl FailoverNotice {
    /// Parses the notice in `record`. Returns an empty notice if the annotation is absent, invalid, or was written for
    /// another record.
    pub(super) fn of(record: &Record) -> Self {
        let Some(text) = record.annotations.get(FAILOVER) else { return Self::default() };
        let Ok(notice) = serde_json::from_str::<Self>(text) else { return Self::default() };

        let is_current = record.spec.renew_time.is_some_and(|time| time.0 == notice.renewed);
        if is_current && record.is_of_vipcast() { notice } else { Self::default() }
    }

    /// Stores a notice that is valid for `record` only. Removes the annotation if there is nothing to announce.
    pub(super) fn write(record: &mut Record, group: Option<Group>, holdover: bool, patience: Option<PatienceNotice>) {
        if !holdover && group.is_none() && patience.is_none() {
            record.annotations.remove(FAILOVER);
            return;
        }

        let renewed = record.spec.renew_time.map_or(0, |time| time.0);
        match serde_json::to_string(&Self { renewed, group, holdover, patience }) {
            Ok(text) => record.annotations.insert(FAILOVER.to_owned(), text),
            Err(_) => record.annotations.remove(FAILOVER),
        };
    }
}

/// What is known about another leader's record.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct WatchedLeader {
    /// When this node first saw the record.
    seen_at: Instant,
    /// The successors that the record names.
    group: Option<Group>,
    /// What a claim against this record still has to wait for.
    gate: ClaimGate,
    /// Whether this node had a fault when it saw the record.
    was_failing: bool,
    /// Whether that fault left it merely degraded.
    was_degraded: bool,
}

/// What a claim has to wait for, apart from the record's expiry.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum ClaimGate {
    /// Nothing.
    Open,
    /// A read at expiry. The record allows holdover, so the leader still serves if the store has been down.
    ReadAtExpiry,
    /// A read at this time, when a renewal is overdue. If the read fails too, the store is at fault.
    ReadAt(Instant),
    /// The end of an outage in which a request has failed.
    StoreRecovery,
    /// This time, which includes any head start for the leader.
    NotBefore(Instant),
    /// The leader has failed, and the record counts as expired.
    LeaderFailed,
}

/// A follower's side of failover.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Failover {
    /// Whether a leader gets time to renew after an outage of the lease store.
    pub(super) grants_head_start: bool,
    /// The other process's record that this node follows. `None` before the first one, and after this node's claim.
    leader: Option<WatchedLeader>,
    /// Whether the current term began with an early takeover.
    was_early_takeover: bool,
}

impl Failover {
    pub(super) fn new(grants_head_start: bool) -> Self {
        Self { grants_head_start, ..Self::default() }
    }

    /// The successors that the leader has named.
    pub(super) fn group(&self) -> Option<&Group> {
        self.leader.as_ref()?.group.as_ref()
    }

    pub(super) fn take_early_takeover(&mut self) -> bool {
        std::mem::take(&mut self.was_early_takeover)
    }

    /// Lets the leader's record expire early if this process is its successor and all promises have ended.
    pub(super) fn detect_failed_leader(&mut self, now: Instant, view: &mut View, evidence: &Evidence) {
        // A rolled-back record is outdated, and one of a predecessor or a sibling needs no takeover.
        let View::Theirs { free_at, provenance: Provenance::Regular, .. } = view else { return };
        let Some(leader) = &mut self.leader else { return };
        let has_expired = leader.gate == ClaimGate::LeaderFailed || now >= *free_at;
        if has_expired {
            return;
        }

        // Only a record that names successors can expire early, and only for a process that receives heartbeats.
        let Some(group) = &leader.group else { return };
        let Some(own_contact) = &evidence.own else { return };
        if !evidence.has_failed(group, leader.seen_at) {
            return;
        }

        // The second successor waits a moment, so that the claims do not collide.
        let is_first_successor = group.rank(own_contact.key) == Some(0);
        *free_at = if is_first_successor { now } else { now + evidence.interval };
        leader.gate = ClaimGate::LeaderFailed;
    }

    /// Records that this process's claim was stored, which ends the previous leader's term.
    pub(super) fn finish_takeover(&mut self) {
        let leader = self.leader.take();
        self.was_early_takeover = leader.is_some_and(|leader| leader.gate == ClaimGate::LeaderFailed);
    }

    /// Applies a changed record of another process, and decides what a claim against it has to wait for.
    pub(super) fn watch_leader(
        &mut self,
        now: Instant,
        record: &Record,
        identity: &str,
        lifetime: Duration,
        situation: &Situation,
    ) {
        let FailoverNotice { group, holdover, .. } = FailoverNotice::of(record);
        let has_leader = record.spec.holder().is_some_and(|holder| holder != identity);
        let gate = if holdover {
            ClaimGate::ReadAtExpiry
        } else if has_leader && self.grants_head_start {
            // After half the lease duration a renewal is overdue, and the read still ends before the lease does.
            ClaimGate::ReadAt(now + lifetime / 2)
        } else {
            // There is no other leader, or head starts are off.
            ClaimGate::Open
        };
        let has_lost_session = situation.impairment == Some(HealthImpairment::LostSession);
        // Any other offer is still accepted, because with ARP this node can serve and the leader may not.
        let shares_fault = has_lost_session && Departure::needs_session(record);
        let was_failing = shares_fault || matches!(situation.health, NodeHealth::Disconnected | NodeHealth::Unhealthy);
        let was_degraded = situation.impairment == Some(HealthImpairment::Degraded);
        self.leader = Some(WatchedLeader { seen_at: now, group, gate, was_failing, was_degraded });
    }

    /// Applies a successful read that was sent at `sent`. If a claim was waiting for it, the claim is now scheduled.
    pub(super) fn record_read(&mut self, now: Instant, sent: Instant, view: &View, head_start: Duration) {
        let View::Theirs { free_at, .. } = view else { return };
        let Some(leader) = &mut self.leader else { return };
        let claim_at = match leader.gate {
            ClaimGate::ReadAtExpiry if sent >= *free_at => now + head_start,
            ClaimGate::StoreRecovery => now + head_start,
            // A read that has waited out an outage succeeds too, and may do so before the leader's renewal.
            ClaimGate::ReadAt(at) if sent >= at => now + head_start,
            // The read was sent too early to count, or the claim does not wait for one.
            ClaimGate::ReadAtExpiry
            | ClaimGate::ReadAt(_)
            | ClaimGate::Open
            | ClaimGate::NotBefore(_)
            | ClaimGate::LeaderFailed => return,
        };
        leader.gate = ClaimGate::NotBefore(claim_at);
    }

    /// Applies a failed request. The leader probably cannot renew either, so its head start counts from the store's
    /// next answer.
    pub(super) fn record_store_failure(&mut self) {
        if let Some(leader) = &mut self.leader
            && matches!(leader.gate, ClaimGate::ReadAt(_) | ClaimGate::NotBefore(_))
        {
            leader.gate = ClaimGate::StoreRecovery;
        }
    }

    /// When to test the lease store, whether or not this node may claim the lease.
    pub(super) fn store_check_at(&self, view: &View, at_once: Instant) -> Option<Instant> {
        let View::Theirs { .. } = view else { return None };
        match self.leader.as_ref()?.gate {
            ClaimGate::ReadAt(at) => Some(at),
            // The read is repeated as often as the pause after a failure allows.
            ClaimGate::StoreRecovery => Some(at_once),
            ClaimGate::Open | ClaimGate::ReadAtExpiry | ClaimGate::NotBefore(_) | ClaimGate::LeaderFailed => None,
        }
    }

    /// Whether this node had a fault when the current record appeared. An offer in it was made on outdated information,
    /// and the leader has probably recovered together with this node.
    pub(super) fn was_failing_when_seen(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.was_failing)
    }

    pub(super) fn was_degraded_when_seen(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.was_degraded)
    }

    /// Whether heartbeats have shown that the leader has failed.
    pub(super) fn is_claim_early(&self) -> bool {
        self.leader.as_ref().is_some_and(|leader| leader.gate == ClaimGate::LeaderFailed)
    }

    /// The next request towards a claim, and when to send it. `at` is when the record's expiry would allow the claim.
    pub(super) fn next_claim_request(&self, view: &View, at: Instant) -> (Instant, Request) {
        let View::Theirs { .. } = view else { return (at, Request::Claim) };
        let Some(leader) = &self.leader else { return (at, Request::Claim) };
        match leader.gate {
            ClaimGate::ReadAtExpiry => (at, Request::Read),
            ClaimGate::NotBefore(time) => (at.max(time), Request::Claim),
            ClaimGate::Open | ClaimGate::ReadAt(_) | ClaimGate::StoreRecovery | ClaimGate::LeaderFailed => {
                (at, Request::Claim)
            }
        }
    }
}

#[cfg(test)]
mod stored_tests;
