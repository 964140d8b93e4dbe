//! Interprets records written by other candidates: their holder and their expiry.

use super::{BURST, Elector, Past, View};
use crate::base::time::Instant;
use crate::ownership::election::elector::types::Event;
use crate::ownership::election::record::Record;
use crate::ownership::session::Relation;

impl Elector {
    /// Applies a changed record that this process does not hold. A rolled-back record with this node's name results
    /// from an etcd restore, not from a duplicate identity.
    pub(super) fn observe(&mut self, now: Instant, record: Record, went_back: bool) {
        self.fence.observe(now, &record);
        self.watch_leader(now, &record);
        record.spec.holder().inspect(|holder| self.damping.see_holder(now, holder));
        let first = matches!(self.view, View::Unknown);
        let holder = record.spec.holder();
        let ours_by_name = holder == Some(&self.author.identity);
        let wait = record.spec.duration().unwrap_or_default().max(self.config.duration);
        // At startup, a record with this node's name was left by a crashed process. Resume its lease, unless that
        // process had itself resumed it less than a minute before.
        let relation = self.relation(&record);
        let past = match went_back {
            true => Past::WentBack,
            false if relation == Some(Relation::Sibling) => Past::Sibling,
            false if relation == Some(Relation::OtherHost) => Past::Plain,
            false if first && ours_by_name && !record.is_resumed() => Past::Predecessor,
            false => Past::Plain,
        };
        self.shared_until = (past == Past::Sibling).then(|| now + wait);
        let free_at = match holder {
            None => self.outlived(&record, went_back).map_or(now, |free_at| free_at.max(now)),
            Some(_) if past == Past::Predecessor => now,
            Some(_) if past == Past::Sibling => self.writable_at(now, &record),
            Some(_) => now + wait,
        };
        // Standby routes must last until a claim sent at expiry has completed. A release or deletion keeps the
        // deadline.
        self.standby_until = match holder {
            None => self.standby_until,
            Some(_) if ours_by_name => None,
            Some(_) => Some(now + wait + self.config.retry_period),
        };
        let holder = holder.map(str::to_owned);
        // A rolled-back record is not a duplicate: this node wrote it before the restore.
        if ours_by_name && !first && past == Past::Plain {
            self.report_twin(record.instance().map(str::to_owned));
        } else if !ours_by_name {
            self.last_twin = None;
            self.report_other(holder.clone(), record.spec.duration_seconds);
        }
        self.last_holder = holder;
        self.burst = BURST;
        self.view = View::Theirs { record, free_at, past };
    }

    /// The previous holder's expiry, if the vacant `record` results from recreation or rollback rather than a release.
    fn outlived(&self, record: &Record, went_back: bool) -> Option<Instant> {
        match &self.view {
            View::Gone { free_at, .. } => Some(*free_at),
            View::Theirs { record: known, free_at, .. } if went_back || known.uid != record.uid => Some(*free_at),
            View::Unknown | View::Theirs { .. } | View::Ours(_) => None,
        }
    }

    /// The holder to report. Another host with this node's name is qualified, so that it counts as another node and the
    /// VIPs are unbound here.
    pub(super) fn holder_of(&self, record: &Record) -> Option<String> {
        let suffix = if self.relation(record) == Some(Relation::OtherHost) { " (another host)" } else { "" };
        record.spec.holder().map(|holder| format!("{holder}{suffix}"))
    }

    fn report_twin(&mut self, instance: Option<String>) {
        if self.last_twin.as_ref() != Some(&instance) {
            self.report(Event::Twin { instance: instance.clone() });
            self.last_twin = Some(instance);
        }
    }

    fn report_other(&mut self, holder: Option<String>, seconds: Option<i32>) {
        let ours = self.author.duration_seconds;
        if self.last_holder != holder {
            self.report(Event::NewHolder { holder: holder.clone() });
        }
        let differs = seconds.filter(|&seconds| holder.is_some() && seconds != ours);
        if let Some(record) = differs.filter(|_| self.warned_of != differs) {
            self.warned_of = differs;
            self.report(Event::ConfigDiffers { record, ours });
        }
    }
}
