//! Applies the result of a kernel job to the announcer's state.

use std::collections::{BTreeMap, BTreeSet};

use super::{ANCHOR, Announcer, RETRY_INTERVAL};
use crate::announcer::binder::Binder;
use crate::announcer::change_log::{ChangeLog, log_failures};
use crate::announcer::job::{FinishedJob, JobError, Operation};
use crate::base::clock::now;
use crate::base::observed::BindFailure;
use crate::base::publish;
use crate::base::time::lifetime;
use crate::base::vip::Vip;

impl<B: Binder, M, R> Announcer<B, M, R> {
    /// Handles a finished job. Returns whether the plan is outdated.
    pub(super) fn finish(&mut self, job: FinishedJob) -> bool {
        if self.is_plain_renewal(&job) {
            return self.facts.has_changed().unwrap_or(true);
        }

        let has_unbound = job.operation == Operation::Unbind;
        self.record_outcomes(job);
        if has_unbound {
            self.forget_released();
        }
        true
    }

    /// Whether a job only extended lifetimes, so that the state is unchanged.
    fn is_plain_renewal(&self, job: &FinishedJob) -> bool {
        job.operation == Operation::Renew
            && job.outcomes.iter().all(|outcome| *outcome == Ok(false))
            && job.vips.iter().all(|vip| *vip == ANCHOR || self.is_settled(vip))
    }

    /// Whether this process has bound the VIP, and its last job succeeded.
    fn is_settled(&self, vip: &Vip) -> bool {
        self.is_bound(vip) && !self.leftover.contains(vip) && !self.has_failed(vip)
    }

    fn record_outcomes(&mut self, job: FinishedJob) {
        let FinishedJob { operation, vips, outcomes } = job;
        // Each request of a long job sets the lifetime again, rounded down, so the last one counts.
        if let Operation::Share(until) = operation
            && lifetime(until, now()).is_some()
        {
            self.lifetimes.tell(ANCHOR, until, now());
        }

        let mut bound = self.state.borrow().bound.clone();
        let mut failures = BTreeMap::new();
        let mut log = ChangeLog::new(operation);
        for (&vip, outcome) in vips.iter().zip(outcomes) {
            if operation != Operation::Check && !self.binder.is_shared(vip.address()) {
                // The binder falls back to a separate address if the kernel cannot give it the shared lifetime.
                let is_refused = matches!(operation, Operation::Share(_)) && outcome.is_ok();
                self.sharing.leave(vip, is_refused);
            }

            match outcome {
                Ok(_) if vip == ANCHOR => {}
                // Verification restores the anchor, or reports the failure for each VIP.
                Err(_) if vip == ANCHOR => self.schedule_verification(None),
                Ok(is_changed) => {
                    log.record(is_changed, vip);
                    self.record_success(operation, vip, is_changed, &mut bound);
                }
                // A failed check says nothing about the VIP, so it is repeated and not reported.
                Err(_) if operation == Operation::Check => {
                    self.checked.remove(&vip);
                    self.missing.insert(vip);
                    self.retry_at = now() + RETRY_INTERVAL;
                }
                Err(error) => {
                    let failure = self.record_failure(operation, vip, error, &mut bound);
                    failures.insert(vip, failure);
                }
            }
        }
        log.finish();

        if !failures.is_empty() {
            self.retry_at = now() + RETRY_INTERVAL;
        }
        publish::change(&self.state, |state| {
            state.bound = bound;
            let before = state.failures.clone();
            for vip in &vips {
                state.failures.remove(vip);
            }
            state.failures.extend(failures);
            log_failures(operation, &before, &state.failures);
        });
    }

    fn record_success(&mut self, operation: Operation, vip: Vip, is_changed: bool, bound: &mut BTreeSet<Vip>) {
        match operation {
            Operation::Bind | Operation::Share(_) | Operation::Renew => {
                self.leftover.remove(&vip);
                self.ever_bound.insert(vip);
                bound.insert(vip);
            }
            // The check found the address. Unless that was known, a previous run left it.
            Operation::Check if is_changed => {
                if bound.insert(vip) {
                    self.leftover.insert(vip);
                }
            }
            Operation::Unbind | Operation::Check => {
                self.leftover.remove(&vip);
                self.lifetimes.forget(&vip);
                self.sharing.forget(&vip);
                bound.remove(&vip);
            }
        }
    }

    fn record_failure(
        &mut self,
        operation: Operation,
        vip: Vip,
        error: JobError,
        bound: &mut BTreeSet<Vip>,
    ) -> BindFailure {
        match error {
            JobError::Refused(failure) => {
                self.lifetimes.forget(&vip);
                // An address that could not be removed is still bound.
                if operation != Operation::Unbind {
                    bound.remove(&vip);
                }
                failure
            }
            // The state is unknown. After an attempted unbind, bind again before advertising.
            JobError::Unknown(failure) => {
                if operation == Operation::Unbind {
                    self.leftover.insert(vip);
                }
                self.verify_at = now() + RETRY_INTERVAL;
                failure
            }
        }
    }
}
