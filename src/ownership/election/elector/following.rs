//! Interprets records written by other candidates: their holder and their expiry.
//!
//! Timestamps in a record come from another clock, so its expiry counts from when this node first sees it.

use super::types::Event;
use super::{Duplicate, Elector, IMMEDIATE_RETRIES, Provenance, View};
use crate::base::time::Instant;
use crate::ownership::election::record::Record;
use crate::ownership::session::Relation;

impl Elector {
    /// Applies a changed record that this process does not hold: restarts the timers that depend on it, and reports a
    /// new holder or a duplicate process. `is_rolled_back` is whether an etcd restore has brought the record back.
    pub(super) fn follow_record(&mut self, now: Instant, record: Record, is_rolled_back: bool) {
        self.fence.observe(now, &record);
        self.watch_leader(now, &record);
        let holder = record.spec.holder();
        if let Some(holder) = holder {
            self.damping.record_holder(now, holder);
        }

        let provenance = self.classify(&record, is_rolled_back);
        let expires_at = now + self.lifetime_of(&record);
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
            self.last_duplicate = None;
            self.report_holder(&record);
        } else if self.view != View::Unknown && provenance == Provenance::Regular {
            self.report_duplicate(record.instance().map(str::to_owned));
        }

        self.last_holder = holder.map(str::to_owned);
        self.retries_left = IMMEDIATE_RETRIES;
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
            let previous_expiry = self.previous_expiry(record, is_rolled_back);
            return previous_expiry.map_or(now, |expiry| expiry.max(now));
        }
        match provenance {
            Provenance::Predecessor => now,
            Provenance::Sibling => self.writable_at(now, record),
            Provenance::Regular | Provenance::RolledBack => now + self.lifetime_of(record),
        }
    }

    /// The previous holder's expiry, if the vacant `record` results from recreation or rollback rather than a release.
    fn previous_expiry(&self, record: &Record, is_rolled_back: bool) -> Option<Instant> {
        match &self.view {
            View::Absent { free_at, .. } => Some(*free_at),
            View::Theirs { record: previous, free_at, .. } if is_rolled_back || previous.uid != record.uid => {
                Some(*free_at)
            }
            View::Unknown | View::Theirs { .. } | View::Ours(_) => None,
        }
    }

    /// The holder to report. Another host with this node's name is qualified, so that it counts as another node and the
    /// VIPs are unbound here.
    pub(super) fn holder_of(&self, record: &Record) -> Option<String> {
        let suffix = if self.relation(record) == Some(Relation::OtherHost) { " (another host)" } else { "" };
        record.spec.holder().map(|holder| format!("{holder}{suffix}"))
    }

    /// Reports another process with this node's name, once for each instance.
    fn report_duplicate(&mut self, instance: Option<String>) {
        let duplicate = Duplicate { instance };
        if self.last_duplicate.as_ref() != Some(&duplicate) {
            self.report(Event::DuplicateIdentity { instance: duplicate.instance.clone() });
            self.last_duplicate = Some(duplicate);
        }
    }

    /// Reports a new holder and a new mismatch of the lease duration.
    fn report_holder(&mut self, record: &Record) {
        let holder = record.spec.holder();
        if self.last_holder.as_deref() != holder {
            self.report(Event::NewHolder { holder: holder.map(str::to_owned) });
        }

        let ours = self.author.duration_seconds;
        let Some(theirs) = record.spec.duration_seconds else { return };
        // A released record has a nominal duration, which is no mismatch.
        if holder.is_some() && theirs != ours && self.reported_duration != Some(theirs) {
            self.reported_duration = Some(theirs);
            self.report(Event::DurationMismatch { theirs, ours });
        }
    }
}
