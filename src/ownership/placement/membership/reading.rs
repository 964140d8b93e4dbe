//! Interprets a read of this node's member Lease, which comes before the first write and after every failed one.
//!
//! The Lease may have been written by this process, by its predecessor on this host, by another process with the same
//! node name, or by a node that has revoked it. That decides whether the *epoch*, the uninterrupted membership to which
//! the plan assigns addresses, continues or a new one starts.

use std::time::Duration;

use super::super::report::{MemberState, Report, Stored};
use super::super::succession::CellReport;
use super::{Membership, StoredLease};
use crate::base::time::Instant;
use crate::ownership::election::candidates::GONE_AFTER;
use crate::ownership::election::elector::Moment;
use crate::ownership::election::record::Version;
use crate::ownership::session::is_same_host;

/// Limits the lease duration that another process's report can make this one wait for.
const MAX_FOREIGN_DURATION: Duration = Duration::from_secs(3600);

impl Membership {
    /// Continues from the last report of the previous process on this node.
    fn inherit(&mut self, now: Instant, previous: &Report) {
        if let Some(group) = &previous.group {
            // Its successors may have taken its addresses, so this process may have to wait before it serves them.
            let was_revoked = previous.state == MemberState::Revoked;
            self.session.inherit_absence(now, group, was_revoked);
        }
        // The process stays in its predecessor's cell, because only those members can tell whether they have replaced
        // it.
        if let Some(cell) = previous.cell() {
            self.cell = Some(CellReport { id: Some(cell), ..CellReport::default() });
        }
    }

    /// Applies a consistent read, which decides whether the epoch continues. `stored` is `None` if the Lease does not
    /// exist, and its value is `None` if the report cannot be parsed.
    pub(super) fn handle_read(&mut self, at: Moment, stored: Option<Stored<Option<Box<Report>>>>) {
        let version = stored.as_ref().map(|stored| stored.version.clone());
        let report = stored.and_then(|stored| stored.value);
        let is_first_read = self.epoch.is_none() && !self.is_taken();
        if is_first_read && let Some(previous) = &report {
            self.inherit(at.now, previous);
        }

        let unrevoked_report = report.filter(|report| report.state != MemberState::Revoked);
        match unrevoked_report {
            // This process has written the Lease, so its epoch continues.
            Some(report) if report.instance == self.instance => {}
            // A restarted process continues its predecessor's epoch, whose addresses may still be bound on this host.
            Some(report) if is_first_read && is_same_host(&report.instance, &self.instance) => {
                self.epoch = Some(report.epoch);
                let was_active = report.state == MemberState::Active;
                self.inherited_until = if was_active { Some(at.now + self.config.duration) } else { None };
            }
            // Another process has this node's name. A Lease describes one process, so this one waits until it expires.
            Some(report) if !is_first_read || report.state == MemberState::Active => {
                if let Some(version) = &version {
                    let free_at = self.foreign_expiry(at.now, version, &report);
                    if at.now < free_at {
                        self.defer_to(at.now, version, &report, free_at);
                        return;
                    }
                }
                self.renew_epoch(at);
            }
            // The Lease is missing, revoked, or left idle by another host.
            Some(_) | None => self.renew_epoch(at),
        }
        self.stored = StoredLease::Writable { version, report: None };
    }

    /// When the Lease that another process has written expires, counted from when this version was first read.
    fn foreign_expiry(&self, now: Instant, version: &Version, report: &Report) -> Instant {
        if let StoredLease::Taken { version: taken_version, free_at, .. } = &self.stored
            && taken_version == version
        {
            return *free_at;
        }
        match report.state {
            MemberState::Active => now + report.duration().min(MAX_FOREIGN_DURATION),
            MemberState::Idle | MemberState::Revoked => now + GONE_AFTER,
        }
    }

    /// Leaves the Lease to the process that wrote `report`, and keeps reading it until `free_at`.
    fn defer_to(&mut self, now: Instant, version: &Version, report: &Report, free_at: Instant) {
        let is_same_host = is_same_host(&report.instance, &self.instance);
        self.stored = StoredLease::Taken { version: version.clone(), free_at, is_same_host };
        self.session.relinquish();
        self.session.store_answered(now);
        self.earliest_request_at = free_at.min(now + self.config.retry_period);
    }
}
