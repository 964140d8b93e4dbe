//! Keeps an ARP owner from serving again after a failure, until it knows that no successor serves its addresses.
//!
//! This applies only to placed Service addresses. During an API outage a successor takes them over without writing to
//! the lease store, so a renewal proves nothing to an owner that has stopped serving. If it simply resumed, its
//! addresses would move a second time. The owner is therefore *absent* until one of these happens:
//!
//! - All its successors acknowledge a heartbeat without reporting a takeover.
//! - The remaining ones do not answer in time.
//! - One has taken over, and the *coordinator*, the node that assigns addresses, has not moved them in time.

use std::time::Duration;

use super::Session;
use crate::liveness::{Evidence, Group, Key, Path};
use vipcast_base::time::Instant;

/// How many heartbeat intervals a successor gets to acknowledge, if the store has worked throughout.
const ACKNOWLEDGEMENT_INTERVALS: u32 = 3;
/// How many retry periods a successor gets after an API outage or a restart. It can answer a restarted owner only once
/// its watch has delivered the owner's new heartbeat key.
const OUTAGE_PERIODS: u32 = 2;
/// How many retry periods the coordinator gets to move the addresses. It waits two of them for reports.
const COORDINATOR_PERIODS: u32 = 6;

/// What an owner keeps track of if a successor can replace it without the lease store.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct AbsenceTracker {
    /// The heartbeat keys of the successors that this node has named last.
    successors: Vec<Key>,
    /// Whether a write of this process has been confirmed.
    has_written: bool,
    /// The current absence. `None` while the owner may serve.
    absence: Option<Absence>,
}

impl AbsenceTracker {
    pub(super) fn record_group(&mut self, group: &Group) {
        self.successors = group.successors.iter().map(|successor| successor.key).collect();
    }

    pub(super) const fn record_write(&mut self) {
        self.has_written = true;
    }

    /// When to call [`Session::update_absence`] again.
    pub(super) fn deadlines(&self) -> impl Iterator<Item = Instant> {
        self.absence.iter().flat_map(Absence::deadlines).flatten()
    }
}

impl Session {
    /// Whether the owner serves nothing, because a successor may have taken its addresses.
    pub(crate) const fn is_absent(&self) -> bool {
        matches!(self.absence_tracker, Some(AbsenceTracker { absence: Some(_), .. }))
    }

    /// Stops serving until it is known that no successor serves this node's addresses.
    pub(crate) fn begin_absence(&mut self) {
        let Some(tracker) = &mut self.absence_tracker else { return };
        if tracker.absence.is_none() {
            // Without successors, the absence lasts only as long as a member reports a takeover.
            tracker.absence = Some(Absence::new(tracker.successors.clone(), self.config.retry_period));
        }
    }

    /// Begins an absence if a successor in `group` may have replaced the previous process on this node. `is_in_doubt`
    /// is whether that process's hold on the Lease has been ended, or its renewal is long overdue.
    pub(crate) fn inherit_absence(&mut self, now: Instant, group: &Group, is_in_doubt: bool) {
        let Some(tracker) = &mut self.absence_tracker else { return };
        // A successor revokes that hold as soon as the API returns, but the addresses stay unassigned while the
        // coordinator waits for the other nodes' reports.
        let may_be_replaced = self.store.is_failing(now) || is_in_doubt;
        if !may_be_replaced {
            return;
        }
        tracker.record_group(group);
        let retry_period = self.config.retry_period;
        let absence = tracker.absence.get_or_insert_with(|| Absence::new(tracker.successors.clone(), retry_period));
        absence.expects_late_answers = true;
    }

    /// Begins an absence if the owner has had to stop serving, and ends it once no successor can have taken over.
    /// `is_reported_replaced` is whether a live member's Lease says that it serves this node's addresses.
    pub(crate) fn update_absence(&mut self, now: Instant, is_reported_replaced: bool) {
        let is_fenced = self.is_fenced();
        // A fenced owner keeps serving only in holdover.
        let has_stopped = is_fenced && self.extension_ignoring_absence(now).is_none();
        if has_stopped {
            self.begin_absence();
        }

        let Some(tracker) = &mut self.absence_tracker else { return };
        // Successors learn a new process's key from its first write, and cannot answer before.
        if !tracker.has_written {
            return;
        }

        let Some(absence) = &mut tracker.absence else { return };
        let observation = Observation {
            evidence: self.guard.evidence(),
            is_fenced,
            is_store_failing: self.store.is_failing(now),
            is_reported_replaced,
        };
        let is_over = absence.update(now, &observation);
        // An owner that still cannot serve stays absent, because a successor may yet take over.
        if is_over && !has_stopped {
            tracker.absence = None;
        }
    }
}

/// What the owner observes while it is absent.
struct Observation<'a> {
    evidence: &'a Evidence,
    is_fenced: bool,
    is_store_failing: bool,
    /// Whether a live member's Lease says that it serves this node's addresses.
    is_reported_replaced: bool,
}

impl Observation<'_> {
    const fn can_use_store(&self) -> bool {
        !self.is_fenced && !self.is_store_failing
    }
}

/// A period in which an owner does not serve, and may have been replaced.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Absence {
    /// The processes that may have taken over.
    successors: Vec<Key>,
    retry_period: Duration,
    /// Whether successors get [`OUTAGE_PERIODS`] to answer, because of an API outage or a restart.
    expects_late_answers: bool,
    /// When the owner stops waiting for successors that do not answer.
    answer_deadline: Option<Instant>,
    /// When the owner stops waiting for the coordinator, which may prefer it to the successor or be an older release.
    coordinator_deadline: Option<Instant>,
}

impl Absence {
    const fn new(successors: Vec<Key>, retry_period: Duration) -> Self {
        Self {
            successors,
            retry_period,
            expects_late_answers: false,
            answer_deadline: None,
            coordinator_deadline: None,
        }
    }

    /// Applies an observation, and returns whether the owner may serve again.
    fn update(&mut self, now: Instant, observation: &Observation<'_>) -> bool {
        if observation.is_store_failing {
            self.expects_late_answers = true;
        }

        let acknowledgements = &observation.evidence.promises;
        let is_replaced = acknowledgements.values().any(|promise| promise.is_replaced);
        // A successor reports a takeover in its acknowledgements or, once the API is back, in its Lease.
        if is_replaced || observation.is_reported_replaced {
            return self.wait_for_coordinator(now, observation);
        }

        let have_all_answered = self.successors.iter().all(|key| acknowledgements.contains_key(key));
        if have_all_answered {
            return true;
        }
        self.wait_for_answers(now, observation)
    }

    /// Waits for the coordinator to give the addresses to the successor that serves them, which then stops reporting
    /// the takeover. Returns whether the wait has timed out.
    fn wait_for_coordinator(&mut self, now: Instant, observation: &Observation<'_>) -> bool {
        self.answer_deadline = None;
        // A slow request does not restart the wait, or a slow API could prolong it forever.
        if observation.is_fenced {
            self.coordinator_deadline = None;
        }
        if !observation.can_use_store() {
            return false;
        }
        let deadline = *self.coordinator_deadline.get_or_insert(now + self.retry_period * COORDINATOR_PERIODS);
        now >= deadline
    }

    /// Waits for successors that have not acknowledged a heartbeat. Returns whether the wait has timed out.
    fn wait_for_answers(&mut self, now: Instant, observation: &Observation<'_>) -> bool {
        // Such a successor may be dead, or heartbeats may be blocked. Its time runs only while it could answer.
        let evidence = observation.evidence;
        if evidence.path != Path::Works && !observation.can_use_store() {
            self.answer_deadline = None;
            return false;
        }

        let timeout = if self.expects_late_answers {
            self.retry_period * OUTAGE_PERIODS
        } else {
            evidence.interval * ACKNOWLEDGEMENT_INTERVALS
        };
        let deadline = *self.answer_deadline.get_or_insert(now + timeout);
        now >= deadline
    }

    /// When to call [`Self::update`] again.
    const fn deadlines(&self) -> [Option<Instant>; 2] {
        [self.answer_deadline, self.coordinator_deadline]
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_replaced_owner_resumes_after_six_retry_periods_even_if_some_requests_are_slow() {
        let evidence = Evidence::default();
        let mut absence = Absence::new(Vec::new(), Duration::from_secs(1));
        let resumed_at = (0..20).find(|second| {
            let is_store_failing = second % 2 == 1;
            let observation =
                Observation { evidence: &evidence, is_fenced: false, is_store_failing, is_reported_replaced: true };
            absence.update(Instant::from_boot(Duration::from_secs(*second)), &observation)
        });
        assert_eq!(resumed_at, Some(6));
    }
}
