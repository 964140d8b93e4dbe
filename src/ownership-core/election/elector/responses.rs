//! Applies responses and watch events to the elector's view of the Lease.
//!
//! Stale versions are discarded, and an etcd restore is recognized. Any other record confirms a write of this process,
//! or is another candidate's or a sibling's.

use std::time::Duration;

use super::draft::Origin;
use super::failover::FailoverNotice;
use super::handover::ReleaseOutcome;
use super::tracker::{InFlight, Write, WriteKind};
use super::types::{Attempt, Event, Freshness, Loss, ReadFailed, WriteError};
use super::view::{Holding, Provenance, View};
use super::{Elector, damping};
use crate::election::record::{Record, Version};
use crate::session::{Relation, overlap_end};
use vipcast_base::time::Instant;
use vipcast_base::vip::NodeHealth;

/// A leader sends nothing for this fraction of a retry period after its offer is stored.
const ACCEPTANCE_DIVISOR: u32 = 4;

impl Elector {
    /// Applies the response to a read. `Ok(None)` means that the Lease does not exist.
    pub(super) fn handle_read(&mut self, now: Instant, attempt: Attempt, result: Result<Option<Record>, ReadFailed>) {
        let Some(request) = self.requests.complete(attempt) else { return };
        let Ok(record) = result else {
            self.needs_read = true;
            self.record_store_failure();
            self.requests.pause_until(self.retry_at(now, request.sent));
            return;
        };
        self.record_read(now, request.sent);

        // If a watch event has overtaken this response, an older version does not indicate a rollback.
        let version = record.as_ref().map(|record| record.version.clone());
        let is_outdated = version.as_ref().is_some_and(|version| self.view.is_outdated(version));
        if is_outdated && self.view.version() != request.known_version {
            self.needs_read = true;
            self.requests.retry_immediately(self.retry_at(now, request.sent));
            return;
        }

        self.apply_stored_state(now, version, record, Freshness::Consistent);
    }

    /// Applies the response to a write. A write whose outcome the response leaves open stays unconfirmed.
    pub(super) fn handle_write(&mut self, now: Instant, attempt: Attempt, result: Result<Record, WriteError>) {
        let Some(InFlight { sent, known_version, .. }) = self.requests.complete(attempt) else { return };
        match result {
            Ok(record) => {
                let write = self.requests.unconfirmed().iter().find(|write| write.attempt == attempt).cloned();
                match write {
                    Some(write) if !self.view.is_outdated(&record.version) => self.confirm_write(now, &write, record),
                    // The write succeeded, but a newer version is already known. Read the current one.
                    Some(_) | None => self.needs_read = true,
                }
            }
            // The write was not applied, because another one came first.
            Err(WriteError::Conflict | WriteError::AlreadyExists) => {
                self.requests.forget(attempt);
                // The watch may have shown that it was an earlier renewal, which had timed out. With a store that slow,
                // a read would cost the lease.
                let is_explained = self.is_holder() && self.view.version() != known_version;
                if !is_explained {
                    self.needs_read = true;
                }
                self.requests.retry_immediately(self.retry_at(now, sent));
            }
            // The conflict may be with a copy of this write, so it stays unconfirmed until a read shows the outcome.
            Err(WriteError::HedgedConflict) => {
                self.needs_read = true;
                self.requests.retry_immediately(self.retry_at(now, sent));
            }
            // The response is as good as a consistent read that finds no Lease.
            Err(WriteError::NotFound) => {
                self.requests.forget(attempt);
                self.requests.retry_immediately(self.retry_at(now, sent));
                self.apply_stored_state(now, None, None, Freshness::Consistent);
            }
            // The write may still be applied, so it stays unconfirmed.
            Err(WriteError::Failed(_)) => {
                self.record_store_failure();
                self.requests.pause_until(self.retry_at(now, sent));
            }
        }
    }

    /// Applies a successful read that was sent at `sent`.
    fn record_read(&mut self, now: Instant, sent: Instant) {
        let was_store_failing = self.session.store().is_failing(now);
        let head_start = if was_store_failing { self.session.recovery_time(now) } else { Duration::ZERO };
        // A store can serve reads while writes fail, so a read proves nothing to the holder.
        if !self.is_holder() {
            self.session.store_answered(now);
        }
        self.failover.record_read(now, sent, &self.view, head_start);
    }

    /// Applies a request that the lease store did not answer, or rejected for another reason than a conflict.
    fn record_store_failure(&mut self) {
        if self.failover.grants_head_start {
            self.damping.record_failed_request();
            self.failover.record_store_failure();
        }
    }

    /// When to repeat a failed request that was sent at `sent`.
    fn retry_at(&self, now: Instant, sent: Instant) -> Instant {
        now.max(self.session.retry_at(sent))
    }

    /// Whether `version` may date from before an etcd restore.
    fn may_predate_restore(&self, version: &Version) -> bool {
        self.pre_restore_version.as_ref().is_some_and(|highest| !highest.is_older_than(version))
    }

    /// Applies an observed state of the Lease. `version` is `None` if a consistent read found no object.
    pub(super) fn apply_stored_state(
        &mut self,
        now: Instant,
        version: Option<Version>,
        record: Option<Record>,
        freshness: Freshness,
    ) {
        let is_outdated = version.as_ref().is_some_and(|version| self.view.is_outdated(version));
        let may_predate_restore = version.as_ref().is_some_and(|version| self.may_predate_restore(version));
        match freshness {
            // Only a consistent read can distinguish a stale event from an etcd restore.
            Freshness::MaybeStale if is_outdated || may_predate_restore => {
                self.needs_read = true;
                return;
            }
            Freshness::MaybeStale => {}
            Freshness::Consistent => self.needs_read = false,
        }

        // From here on, an outdated version comes from a consistent read, so the store has been restored.
        let is_rolled_back = is_outdated;
        // The mark of an earlier restore stays if it already covers this version.
        if is_rolled_back && !may_predate_restore {
            self.pre_restore_version = Some(self.view.version());
        }

        if let Some(record) = &record {
            self.highest_term = self.highest_term.max(record.term().unwrap_or(0));
            // The record may be the result of a write whose response was lost, or has yet to arrive.
            let own_write =
                self.requests.unconfirmed().iter().find(|write| record.is_result_of(&write.record)).cloned();
            if let Some(write) = own_write {
                self.confirm_write(now, &write, record.clone());
                return;
            }
        }

        self.forget_impossible_writes(version.as_ref(), record.as_ref(), freshness);
        let version = version.unwrap_or_else(|| self.view.version());
        self.follow_overlap(now, record.as_ref());
        match record {
            Some(record) => self.apply_other_record(now, record, is_rolled_back),
            None => self.apply_absence(now, version),
        }
    }

    /// Applies a record that is none of this process's unconfirmed writes.
    fn apply_other_record(&mut self, now: Instant, record: Record, is_rolled_back: bool) {
        if !is_rolled_back && self.adopt_sibling_renewal(now, &record) {
            return;
        }

        match &mut self.view {
            // As in client-go, only a change of the spec counts. Anybody may edit the metadata.
            View::Ours(Holding { record: previous, .. }) | View::Theirs { record: previous, .. }
                if !is_rolled_back && record.spec == previous.spec =>
            {
                *previous = record;
            }
            View::Ours(holding) => {
                let term = holding.term;
                self.handle_replacement(now, record, term, is_rolled_back);
            }
            View::Unknown | View::Absent { .. } | View::Theirs { .. } => {
                self.follow_record(now, record, is_rolled_back)
            }
        }
    }

    /// Applies the absence of the Lease. A deletion does not shorten the last holder's lease.
    fn apply_absence(&mut self, now: Instant, version: Version) {
        let free_at = match self.view {
            View::Unknown => now,
            View::Absent { free_at, .. } | View::Theirs { free_at, .. } => free_at,
            View::Ours(_) => {
                self.step_down(Loss::Deleted);
                self.own_lease_free_at(now)
            }
        };
        self.view = View::Absent { version, free_at };
    }

    /// When this node may claim its own lease again after the record was deleted or rolled back. The candidates that
    /// saw the record wait for it to expire, so this node waits too.
    fn own_lease_free_at(&self, now: Instant) -> Instant {
        self.session.until().map_or(now, |until| until.max(now))
    }

    /// Handles a record that has replaced the one that this process held in `term`.
    fn handle_replacement(&mut self, now: Instant, record: Record, term: u64, is_rolled_back: bool) {
        let names_this_node = record.spec.holder() == Some(&self.author.identity);
        // The restored record is probably this process's own earlier one, so it is not followed like another holder's.
        if is_rolled_back && names_this_node {
            self.step_down(Loss::RolledBack);
            let free_at = self.own_lease_free_at(now);
            self.view = View::Theirs { record, free_at, provenance: Provenance::RolledBack };
            return;
        }

        if is_rolled_back {
            self.step_down(Loss::RolledBack);
        } else if self.accepts_own_offer(&record, term) {
            self.begin_overlap(now, &record, term);
        } else if names_this_node && self.relation(&record) != Some(Relation::OtherHost) {
            self.step_down(Loss::DuplicateIdentity);
        } else {
            self.step_down(Loss::Taken { by: self.holder_of(&record) });
        }
        self.follow_record(now, record, is_rolled_back);
    }

    /// Drops the unconfirmed writes that a newer, different record has made impossible. During release, any consistent
    /// read drops them, because the elector would otherwise keep reading.
    fn forget_impossible_writes(&mut self, version: Option<&Version>, record: Option<&Record>, freshness: Freshness) {
        let has_changed = self.view.record().map(|previous| &previous.spec) != record.map(|record| &record.spec);
        let is_newer = version.is_some_and(|version| self.view.version().is_older_than(version));
        let is_final_read = self.shutdown.has_withdrawn() && freshness == Freshness::Consistent;
        if (is_newer && has_changed) || is_final_read {
            self.requests.forget_unconfirmed();
        }
    }
}

/// Applies a write of this process once a response, a read or a watch event shows that it was stored.
///
/// This is the only place where a node becomes the leader.
impl Elector {
    /// Applies a write that is known to be stored as `record`.
    fn confirm_write(&mut self, now: Instant, write: &Write, record: Record) {
        self.requests.confirm(now);
        self.needs_read = false;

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
            self.outbox.last_holder = None;
            self.outbox.report(Event::Yielded);
        }
    }

    /// Records that the stored holder is this process, after a write of this kind.
    fn record_own_term(&mut self, now: Instant, term: u64, kind: &WriteKind) {
        self.highest_term = self.highest_term.max(term);
        self.outbox.last_holder = Some(self.author.identity.clone());
        self.damping.record_holder(now, &self.author.identity);
        self.outbox.forget_duplicate();

        match kind {
            WriteKind::Renewal { offer: Some(to), .. } => self.record_offer(now, to),
            // The lease may have returned to this node before its handover finished.
            WriteKind::Claim { .. } => self.end_overlap(),
            WriteKind::Renewal { offer: None, .. } | WriteKind::Release => {}
        }
    }

    fn become_leader(&mut self, term: u64, kind: &WriteKind) {
        self.is_leader = true;
        self.outbox.report(Event::BecameHolder { term });
        if let WriteKind::Claim { origin: Origin::Offer { instance, .. }, .. } = kind {
            self.outbox.report(Event::TookOver { from: instance.clone() });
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
                holding.is_last_resort = *is_last_resort && self.situation.health == NodeHealth::Unhealthy;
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
                // With a slow store the next renewal is due at once, and would race with the successor's claim.
                if offer.is_some() {
                    let time_to_accept = self.config.retry_period / ACCEPTANCE_DIVISOR;
                    holding.renew_at = holding.renew_at.max(now + time_to_accept);
                }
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

    /// Passes a confirmed write to the session.
    fn confirm_in_session(&mut self, now: Instant, write: &Write) {
        let notice = FailoverNotice::of(&write.record);
        if self.session.is_fenced() {
            self.damping.record_fenced_renewal(now, self.session.evidence().interval);
        }
        let waited = self.session.confirm(now, write.sent, notice.group);
        // If the watch has confirmed this write already, its response says nothing about the store's speed.
        let is_repeated = matches!(&self.view, View::Ours(holding) if holding.record.is_result_of(&write.record));
        if !is_repeated {
            self.damping.record_write(now, waited);
        }

        if write.kind.term().is_some() {
            self.session.renew(now, write.sent);
        }
        // Followers allow for holdover only if the record announces it.
        if !notice.holdover {
            self.session.forgo_holdover();
        }

        if matches!(write.kind, WriteKind::Claim { .. }) {
            self.failover.finish_takeover();
        }
    }

    /// Updates the fence after a confirmed write.
    fn confirm_in_fence(&mut self, now: Instant, term: u64, record: &Record) {
        for notice in self.fence.confirm(now, term, record) {
            self.outbox.report(Event::Fence(notice));
        }
    }
}

/// Interprets records written by other candidates: their holder and their expiry.
///
/// Timestamps in a record come from another clock, so its expiry counts from when this node first sees it.
impl Elector {
    /// Applies a changed record that this process does not hold: restarts the timers that depend on it, and reports a
    /// new holder or a duplicate process. `is_rolled_back` is whether an etcd restore has brought the record back.
    fn follow_record(&mut self, now: Instant, record: Record, is_rolled_back: bool) {
        self.fence.observe(now, &record);
        let lifetime = self.lifetime_of(&record);
        self.failover.watch_leader(now, &record, &self.author.identity, lifetime, &self.situation);
        if let Some(patience) = FailoverNotice::of(&record).patience {
            self.session.adopt_patience(now, patience);
        }
        // The record has replaced this process's writes, and proves that the store accepts writes.
        self.session.forget_writes();
        self.session.store_answered(now);

        let holder = record.spec.holder();
        if let Some(holder) = holder {
            self.damping.record_holder(now, holder);
        }

        let provenance = self.classify(&record, is_rolled_back);
        let expires_at = now + lifetime;
        let free_at = self.free_at(now, &record, provenance);
        self.sibling_serves_until = if provenance == Provenance::Sibling { Some(expires_at) } else { None };

        // Standby routes must last until a claim sent at expiry has completed. A release or deletion keeps the
        // deadline.
        let names_this_node = holder == Some(&self.author.identity);
        if names_this_node {
            self.standby_until = None;
        } else if holder.is_some() {
            self.standby_until = Some(expires_at + self.config.retry_period);
        }

        // A record with this node's name reveals a duplicate process, with exceptions: the first record may be a
        // previous process's, a rolled-back one may be this process's own, and siblings are legitimate.
        if !names_this_node {
            self.outbox.forget_duplicate();
            self.outbox.report_holder(&record, self.author.duration_seconds);
        } else if self.view != View::Unknown && provenance == Provenance::Regular {
            self.outbox.report_duplicate(record.instance().map(str::to_owned));
        }

        self.outbox.last_holder = holder.map(str::to_owned);
        self.requests.reset_retries();
        self.view = View::Theirs { record, free_at, provenance };
    }

    /// Determines who wrote a record that this process does not hold.
    fn classify(&self, record: &Record, is_rolled_back: bool) -> Provenance {
        if is_rolled_back {
            return Provenance::RolledBack;
        }

        // At startup, a record with this node's name was left by a crashed process. Its lease is resumed, unless that
        // process had only just resumed it too, because a crash loop must not retain the lease.
        let is_leftover = self.view == View::Unknown && record.spec.holder() == Some(&self.author.identity);
        match self.relation(record) {
            Some(Relation::Sibling) => Provenance::Sibling,
            None if is_leftover && !record.is_resumed() => Provenance::Predecessor,
            // Another host with this node's name counts as another node.
            Some(Relation::OtherHost) | None => Provenance::Regular,
        }
    }

    /// From when a record that is first seen at `now` may be replaced.
    fn free_at(&self, now: Instant, record: &Record, provenance: Provenance) -> Instant {
        if record.spec.holder().is_none() {
            // A released lease is free at once. One that was recreated or restored may still have a leader.
            let is_rolled_back = provenance == Provenance::RolledBack;
            let previous_expiry = self.view.previous_expiry(record, is_rolled_back);
            return previous_expiry.map_or(now, |expiry| expiry.max(now));
        }
        match provenance {
            Provenance::Predecessor => now,
            Provenance::Sibling => self.writable_at(now, record),
            Provenance::Regular | Provenance::RolledBack => now + self.lifetime_of(record),
        }
    }

    /// The holder to report. Another host with this node's name is qualified, so that it counts as another node and the
    /// VIPs are unbound here.
    pub(super) fn holder_of(&self, record: &Record) -> Option<String> {
        let suffix = if self.relation(record) == Some(Relation::OtherHost) { " (another host)" } else { "" };
        record.spec.holder().map(|holder| format!("{holder}{suffix}"))
    }
}

/// Several processes that run for one lease under one node name.
///
/// The instance ID, `node/nonce.host.workload`, tells them apart. Processes on one host that serve different VIPs are
/// siblings and hold the lease together, as kube-vip pods do. Each renews it and serves on the strength of its own
/// writes only, so each stops by itself when it loses the API.
impl Elector {
    /// How the holder in `record` is related to this process.
    fn relation(&self, record: &Record) -> Option<Relation> {
        // kube-vip leaves the previous holder's instance ID in the record.
        if !record.is_of_vipcast() {
            return None;
        }
        Relation::between(&self.author.instance, record.instance()?)
    }

    /// Adopts a sibling's renewal of the lease that this process holds. Returns whether `record` was one.
    fn adopt_sibling_renewal(&mut self, now: Instant, record: &Record) -> bool {
        if self.relation(record) != Some(Relation::Sibling) {
            return false;
        }
        let writable_at = self.writable_at(now, record);
        let expires_at = now + self.lifetime_of(record);
        let View::Ours(holding) = &mut self.view else { return false };

        // If the Lease was recreated or has changed its holder, another node may have held it in between.
        let is_continuous =
            record.uid == holding.record.uid && record.spec.transitions == holding.record.spec.transitions;
        if !is_continuous {
            return false;
        }

        holding.record = record.clone();
        // A sibling that restarts begins a new term.
        holding.term = holding.term.max(record.term().unwrap_or_default());
        holding.renew_at = holding.renew_at.max(writable_at);
        self.sibling_serves_until = Some(expires_at);
        self.fence.observe_sibling(now, record);
        true
    }

    /// When a sibling's record may be overwritten. A write cancels a handover offer, so the successor gets time first.
    fn writable_at(&self, now: Instant, record: &Record) -> Instant {
        let time_to_accept = self.config.retry_period / 2;
        if record.offered_to().is_some() { now + time_to_accept } else { now }
    }

    /// Whether a sibling may still be serving under the lease, which must then not be released.
    pub(super) fn is_shared(&self, now: Instant) -> bool {
        self.sibling_serves_until.is_some_and(|until| now < until)
    }

    /// Yields a shared lease without releasing it. It expires unless a sibling renews it, and this process joins again
    /// when it recovers.
    pub(super) fn leave_to_sibling(&mut self, now: Instant) {
        if let View::Ours(Holding { record, .. }) = &self.view {
            let free_at = self.writable_at(now, record);
            self.view = View::Theirs { record: record.clone(), free_at, provenance: Provenance::Sibling };
        }
    }
}
