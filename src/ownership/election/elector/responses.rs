//! Applies responses and watch events to the elector's view of the Lease.
//!
//! A record that matches one of this process's unconfirmed writes goes to `confirmation`, and another process's record
//! to `following`. This module tells the two apart, discards stale versions, and recognizes an etcd restore.

use super::types::{Attempt, Freshness, Holding, Loss, ReadFailed, WriteError};
use super::{Elector, InFlight, Provenance, View};
use crate::base::time::Instant;
use crate::ownership::election::record::{Record, Version};
use crate::ownership::session::Relation;

impl Elector {
    /// Applies the response to a read. `Ok(None)` means that the Lease does not exist.
    pub(super) fn handle_read(&mut self, now: Instant, attempt: Attempt, result: Result<Option<Record>, ReadFailed>) {
        let Some(request) = self.complete_request(attempt) else { return };
        let Ok(record) = result else {
            self.needs_read = true;
            self.record_store_failure();
            self.retry_later(now, request.sent);
            return;
        };
        self.record_read(now, request.sent);

        // If a watch event has overtaken this response, an older version does not indicate a rollback.
        let version = record.as_ref().map(|record| record.version.clone());
        let is_outdated = version.as_ref().is_some_and(|version| self.is_outdated(version));
        if is_outdated && self.known_version() != request.known_version {
            self.needs_read = true;
            self.retry_immediately(now, request.sent);
            return;
        }

        self.apply_stored_state(now, version, record, Freshness::Consistent);
    }

    /// Applies the response to a write. A write whose outcome the response leaves open stays unconfirmed.
    pub(super) fn handle_write(&mut self, now: Instant, attempt: Attempt, result: Result<Record, WriteError>) {
        let Some(InFlight { sent, known_version, .. }) = self.complete_request(attempt) else { return };
        match result {
            Ok(record) => {
                let write = self.unconfirmed.iter().find(|write| write.attempt == attempt).cloned();
                match write {
                    Some(write) if !self.is_outdated(&record.version) => self.confirm_write(now, &write, record),
                    // The write succeeded, but a newer version is already known. Read the current one.
                    Some(_) | None => self.needs_read = true,
                }
            }
            // The write was not applied, because another one came first.
            Err(WriteError::Conflict | WriteError::AlreadyExists) => {
                self.unconfirmed.retain(|write| write.attempt != attempt);
                // The watch may have shown that it was an earlier renewal, which had timed out. With a store that slow,
                // a read would cost the lease.
                let is_explained = self.is_holder() && self.known_version() != known_version;
                if !is_explained {
                    self.needs_read = true;
                }
                self.retry_immediately(now, sent);
            }
            // The conflict may be with a copy of this write, so it stays unconfirmed until a read shows the outcome.
            Err(WriteError::HedgedConflict) => {
                self.needs_read = true;
                self.retry_immediately(now, sent);
            }
            // The response is as good as a consistent read that finds no Lease.
            Err(WriteError::NotFound) => {
                self.unconfirmed.retain(|write| write.attempt != attempt);
                self.retry_immediately(now, sent);
                self.apply_stored_state(now, None, None, Freshness::Consistent);
            }
            // The write may still be applied, so it stays unconfirmed.
            Err(WriteError::Failed(_)) => {
                self.record_store_failure();
                self.retry_later(now, sent);
            }
        }
    }

    /// Takes the request in flight. Returns `None` for any other attempt.
    fn complete_request(&mut self, attempt: Attempt) -> Option<InFlight> {
        self.in_flight.take_if(|request| request.attempt == attempt)
    }

    /// Delays the next request after the one that was sent at `sent` has failed.
    fn retry_later(&mut self, now: Instant, sent: Instant) {
        self.not_before = now.max(self.session.retry_at(sent));
    }

    /// Retries immediately after a rejection, until the allowance is used up.
    fn retry_immediately(&mut self, now: Instant, sent: Instant) {
        match self.retries_left.checked_sub(1) {
            Some(left) => self.retries_left = left,
            None => self.retry_later(now, sent),
        }
    }

    /// Whether `version` is older than the known state. A deleted object's version counts as older than the deletion.
    fn is_outdated(&self, version: &Version) -> bool {
        match &self.view {
            View::Unknown => false,
            View::Absent { version: deletion, .. } => version == deletion || version.is_older_than(deletion),
            View::Theirs { record, .. } | View::Ours(Holding { record, .. }) => version.is_older_than(&record.version),
        }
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
        let is_outdated = version.as_ref().is_some_and(|version| self.is_outdated(version));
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
            self.pre_restore_version = Some(self.known_version());
        }

        if let Some(record) = &record {
            self.highest_term = self.highest_term.max(record.term().unwrap_or(0));
            // The record may be the result of a write whose response was lost, or has yet to arrive.
            let own_write = self.unconfirmed.iter().find(|write| record.is_result_of(&write.record)).cloned();
            if let Some(write) = own_write {
                self.confirm_write(now, &write, record.clone());
                return;
            }
        }

        self.forget_impossible_writes(version.as_ref(), record.as_ref(), freshness);
        let version = version.unwrap_or_else(|| self.known_version());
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
        let has_changed = self.known_record().map(|previous| &previous.spec) != record.map(|record| &record.spec);
        let is_newer = version.is_some_and(|version| self.known_version().is_older_than(version));
        let is_final_read = self.shutdown.has_withdrawn() && freshness == Freshness::Consistent;
        if (is_newer && has_changed) || is_final_read {
            self.forget_unconfirmed();
        }
    }

    /// Keeps only the write in flight, whose response is still to come.
    pub(super) fn forget_unconfirmed(&mut self) {
        let in_flight = self.in_flight.as_ref().map(|request| request.attempt);
        self.unconfirmed.retain(|write| Some(write.attempt) == in_flight);
    }
}
