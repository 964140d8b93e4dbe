//! Applies the result of a kernel job. Pure.
//!
//! The result for each VIP is `Ok(true)` if the job added, removed or found the address, and `Ok(false)` otherwise.

use super::pending::Step;
use super::{ANCHOR, RETRY_INTERVAL, Reconciler};
use crate::operation::{FinishedJob, JobError, Operation};
use vipcast_base::observed::{BindCause, BindFailure};
use vipcast_base::time::{Instant, lifetime};
use vipcast_base::vip::Vip;

impl Reconciler {
    /// Handles the result of [`Self::next_job`]. `is_shared` tells whether the kernel has given a VIP the shared
    /// lifetime.
    pub fn finish(&mut self, now: Instant, job: FinishedJob, is_shared: impl Fn(Vip) -> bool) {
        let FinishedJob { operation, vips, outcomes } = job;
        self.job = None;
        // Each request of a long job sets the lifetime again, rounded down, so the last one counts.
        if let Operation::Share(until) = operation
            && lifetime(until, now).is_some()
        {
            self.lifetimes.record(ANCHOR, until, now);
        }

        for (&vip, outcome) in vips.iter().zip(outcomes) {
            if vip == ANCHOR {
                self.record_anchor(&outcome);
                continue;
            }
            if operation == Operation::Refresh {
                self.record_refresh(now, vip, outcome == Ok(true));
                continue;
            }
            // A removal that was reported during the job may have followed its request.
            if outcome.is_ok() && !self.missing.contains(&vip) {
                self.absent.remove(&vip);
            }
            // The VIP has ceased to need its probe, and is answered for already.
            if operation == Operation::Probe && self.answered.contains(&vip) {
                continue;
            }

            if operation == Operation::Retain {
                self.record_lifetime(vip, outcome.is_ok());
                continue;
            }

            // A renewal or verification that changed nothing must not make every VIP be evaluated again.
            let is_shared = is_shared(vip);
            let is_refresh = !matches!(operation, Operation::Unbind | Operation::Check) && outcome == Ok(false);
            if is_refresh && self.is_settled(&vip) && is_shared == self.sharing.contains(&vip) {
                continue;
            }

            // A check changes nothing. After any other job, a VIP is a member only if it has the shared lifetime.
            if operation != Operation::Check && !is_shared {
                self.sharing.leave(&vip);
                // The binder falls back to a separate address if the kernel cannot give it the shared lifetime.
                if matches!(operation, Operation::Share(_)) && outcome.is_ok() {
                    self.sharing.refuse(vip);
                }
            }
            self.record_outcome(now, operation, vip, outcome);
            self.dirty.insert(vip);
        }

        if operation == Operation::Unbind {
            self.record_blocked_routes(now, &vips);
        }
    }

    /// Passes on the failure of an overdue member that is among the VIPs of an unbind. No route can be added while it
    /// stays, so no job would report the routes that are gone or new.
    fn record_blocked_routes(&mut self, now: Instant, vips: &[Vip]) {
        let mut blockers = vips.iter().filter(|vip| self.overdue.contains(vip) && self.sharing.contains(vip));
        let Some(failure) = blockers.find_map(|vip| self.state.failures.get(vip)).cloned() else { return };

        let is_served = |vip: &Vip| self.state.bound.contains(vip) && self.to_be_bound(vip).is_some();
        let absent_members = self.absent.iter().copied().filter(|vip| self.sharing.contains(vip));
        let lost_vips: Vec<Vip> = absent_members.filter(is_served).collect();
        for vip in lost_vips {
            let failure = self.record_failure(now, Operation::Renew, vip, JobError::Unknown(failure.clone()));
            self.state.failures.insert(vip, failure);
            self.dirty.insert(vip);
        }

        // The kernel has had no request for these, so their state is as it was.
        let new_vips = self.pending.ready(Step::Share, false).filter(|vip| !self.state.bound.contains(vip));
        for vip in new_vips {
            self.state.failures.insert(vip, failure.clone());
            self.dirty.insert(vip);
        }
    }

    /// Handles the result of [`Self::next_anchor_job`].
    pub(crate) fn finish_anchor_job(&mut self, job: &FinishedJob) {
        self.is_renewing_anchor = false;
        for outcome in &job.outcomes {
            self.record_anchor(outcome);
        }
    }

    fn record_anchor(&mut self, outcome: &Result<bool, JobError>) {
        // A failed renewal may have cost any address. A verification of all of them restores the anchor, or reports the
        // failure for each VIP.
        if outcome.is_err() {
            self.verify_all();
        }
    }

    /// An address that has got no lifetime could stay forever, so it is unbound.
    fn record_lifetime(&mut self, vip: Vip, is_set: bool) {
        if !is_set {
            self.retained.end(vip);
        }
        self.dirty.insert(vip);
    }

    /// Whether this process has bound the VIP, its last job succeeded, and it waits for no other.
    fn is_settled(&self, vip: &Vip) -> bool {
        self.address_state(vip).is_ours() && !self.state.failures.contains_key(vip) && !self.pending.contains(vip)
    }

    /// Updates the state and the reported failure of one VIP.
    fn record_outcome(&mut self, now: Instant, operation: Operation, vip: Vip, outcome: Result<bool, JobError>) {
        let mut failure = None;
        match outcome {
            Ok(is_changed) => {
                self.record_success(operation, vip, is_changed);
                if operation == Operation::Unbind {
                    failure = self.retry_yielded(now, vip);
                }
            }
            // A failed check says nothing about the VIP, so it is repeated and not reported.
            Err(JobError::Refused(cause) | JobError::Unknown(cause)) if operation == Operation::Check => {
                if self.has_expired(vip, &cause) {
                    self.record_unbound(vip);
                }
                self.checked.remove(&vip);
                self.missing.insert(vip);
                if !self.is_claimed(vip) {
                    self.unclaimed_unchecked.insert(vip);
                }
                self.delay_retry(now, operation);
            }
            Err(error) => {
                failure = Some(self.record_failure(now, operation, vip, error));
                self.delay_retry(now, operation);
            }
        }
        self.state.failures.put(vip, failure);
    }

    /// Lets the VIPs for which this operation has failed wait before their next attempt.
    fn delay_retry(&mut self, now: Instant, operation: Operation) {
        let step = match operation {
            Operation::Bind | Operation::Renew | Operation::Refresh => Step::Bind,
            Operation::Share(_) => Step::Share,
            Operation::Probe => Step::Probe,
            Operation::Retain => Step::Retain,
            Operation::Unbind => Step::Unbind,
            Operation::Check => Step::Check,
        };
        self.retry_at.insert(step, now + RETRY_INTERVAL);
    }

    fn record_success(&mut self, operation: Operation, vip: Vip, is_changed: bool) {
        self.unconfirmed.remove(&vip);
        match operation {
            // The address was retained while its verification was running.
            Operation::Bind if self.state.retained.contains(&vip) && self.to_be_bound(&vip).is_none() => {}
            Operation::Bind | Operation::Share(_) | Operation::Renew => {
                self.forget_retention(vip);
                self.leftover.remove(&vip);
                // The first leader still has to probe for an address that was lost in the initial holdover.
                if !self.is_in_initial_holdover(&vip) {
                    self.ever_bound.insert(vip);
                }
                self.state.bound.insert(vip);
            }
            Operation::Probe | Operation::Refresh | Operation::Retain => {
                self.ever_bound.insert(vip);
            }
            // The check found the address. Unless that was known, a previous run left it.
            Operation::Check if is_changed => {
                let was_unknown = self.state.bound.insert(vip);
                if was_unknown {
                    self.leftover.insert(vip);
                }
            }
            // The address was removed, or the check did not find it.
            Operation::Unbind | Operation::Check => self.record_unbound(vip),
        }
    }

    /// Whether an unwanted address counts as gone although its job has failed.
    ///
    /// Whatever a failed bind has added expires by itself. That does not hold if the kernel does not answer, or for a
    /// route whose anchor may be renewed again.
    fn has_expired(&self, vip: Vip, failure: &BindFailure) -> bool {
        let has_own_lifetime = self.policy.expires && !self.sharing.contains(&vip);
        self.absent.contains(&vip) && has_own_lifetime && failure.cause != BindCause::Timeout
    }

    fn record_unbound(&mut self, vip: Vip) {
        self.forget_retention(vip);
        self.leftover.remove(&vip);
        self.lifetimes.forget(&vip);
        self.sharing.forget_refusal(&vip);
        self.state.bound.remove(&vip);
    }

    /// Treats a VIP that was yielded in the initial holdover like one whose probe was answered. No successor is
    /// expected, so the other host may give the address up again.
    fn retry_yielded(&mut self, now: Instant, vip: Vip) -> Option<BindFailure> {
        if !self.is_in_initial_holdover(&vip) || !self.taken_over.contains(&vip) {
            return None;
        }
        self.taken_over.remove(&vip);
        // That delays a bind too.
        self.delay_retry(now, Operation::Probe);
        let text = format!("keep {vip}: another host has announced the address, or the link has failed");
        Some(BindFailure::everywhere(text))
    }

    /// Updates the state of a VIP whose bind or unbind has failed, and returns the failure to report.
    fn record_failure(&mut self, now: Instant, operation: Operation, vip: Vip, error: JobError) -> BindFailure {
        match error {
            JobError::Refused(failure) => {
                self.lifetimes.forget(&vip);
                self.unconfirmed.remove(&vip);
                // An address that could not be removed is still bound.
                if operation != Operation::Unbind {
                    self.state.bound.remove(&vip);
                }
                failure
            }
            // The state is unknown, so the last observation stands.
            JobError::Unknown(failure) => {
                let is_absent = self.absent.contains(&vip);
                if operation == Operation::Unbind {
                    if self.has_expired(vip, &failure) {
                        self.record_unbound(vip);
                    } else {
                        // Bind again before advertising.
                        self.leftover.insert(vip);
                    }
                } else if operation != Operation::Probe && (is_absent || !self.address_state(&vip).is_ours()) {
                    // The failure counts against this node only while the VIP is not bound.
                    self.state.bound.remove(&vip);
                    self.unconfirmed.insert(vip);
                }
                self.verification.request_all_by(now + RETRY_INTERVAL);
                failure
            }
        }
    }
}
