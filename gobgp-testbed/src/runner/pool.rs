//! Runs the jobs of a plan on parallel worker processes, and prints each result as it arrives.

use std::path::Path;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::Duration;

use anyhow::Result;

use super::headroom::Headroom;
use super::plan::{Job, Plan, WorkerKind};
use super::report::{Attempt, cause, stall};
use super::selection::Rules;
use super::worker::{Worker, log_path};
use crate::clock;
use crate::outcome::{Outcome, SKIP_PREFIX, TIMING_PREFIX};
use crate::process::Log;

/// Which scenario logs are printed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Verbosity {
    /// Those of failed scenarios, the reason for each skip, and missed timing bounds.
    Failures,
    All,
}

/// The workers of one phase. Each is driven by a thread.
pub(super) struct Pool<'a> {
    /// The directory for the scenario logs.
    dir: &'a Path,
    workers: usize,
    plan: Mutex<Plan>,
    headroom: Headroom,
    verbosity: Verbosity,
    rules: Rules,
}

impl<'a> Pool<'a> {
    pub(super) const fn new(dir: &'a Path, plan: Plan, cpus: usize, verbosity: Verbosity, rules: Rules) -> Self {
        Self { dir, workers: plan.workers(), plan: Mutex::new(plan), headroom: Headroom::new(cpus), verbosity, rules }
    }

    /// Runs all jobs. The attempts of a thread that panicked are missing from the result.
    pub(super) fn run(&self) -> Vec<Attempt> {
        thread::scope(|scope| {
            let threads: Vec<_> = (0..self.workers).map(|_| scope.spawn(|| self.drive_worker())).collect();
            threads.into_iter().flat_map(|thread| thread.join().unwrap_or_default()).collect()
        })
    }

    /// Feeds jobs to one worker until none is left for it.
    fn drive_worker(&self) -> Vec<Attempt> {
        let mut attempts = Vec::new();
        let mut idle_worker = None;
        let mut kind = WorkerKind::Site;
        while let Some(job) = self.next_job(&mut kind) {
            attempts.push(self.attempt(job, &mut idle_worker));
        }
        if let Some(worker) = idle_worker {
            worker.stop();
        }
        attempts
    }

    fn next_job(&self, kind: &mut WorkerKind) -> Option<Job> {
        self.plan.lock().unwrap_or_else(PoisonError::into_inner).next(kind)
    }

    /// Runs a job and prints its result. A worker that crashes or does not start fails the job.
    fn attempt(&self, job: Job, idle_worker: &mut Option<Worker>) -> Attempt {
        let label = job.to_string();
        let mut duration = Duration::ZERO;
        let result = self.headroom.run(|| {
            let start = clock::now();
            let result = self.run_on_worker(&label, idle_worker);
            duration = clock::since(start);
            result
        });

        let log = log_path(self.dir, &label);
        let mut output = Log::at(log.clone()).text();
        let outcome = match result {
            Ok(outcome) => self.rules.judge(outcome),
            Err(error) => {
                output += &format!("  {error:#}\n");
                Outcome::Failed
            }
        };

        let shown = self.shown_output(outcome, &output);
        println!("{shown}{label}: {outcome}, {:.1} s", duration.as_secs_f64());
        Attempt {
            name: job.scenario.name,
            outcome,
            duration,
            log,
            stall: stall(&output),
            cause: cause(outcome, &output),
        }
    }

    /// Runs a job on the idle worker, or on a new one if there is none.
    fn run_on_worker(&self, label: &str, idle_worker: &mut Option<Worker>) -> Result<Outcome> {
        let mut worker = match idle_worker.take() {
            Some(worker) => worker,
            None => Worker::start(self.dir)?,
        };
        let outcome = worker.run(label)?;
        match outcome {
            // A scenario that was aborted has not cleaned up, and must not fail the next one.
            Outcome::Failed | Outcome::SetupFailed | Outcome::Starved => worker.stop(),
            Outcome::Passed | Outcome::Skipped | Outcome::TimingFailed => *idle_worker = Some(worker),
        }
        Ok(outcome)
    }

    fn shown_output(&self, outcome: Outcome, output: &str) -> String {
        if self.verbosity == Verbosity::All || outcome.is_failure() {
            return output.to_owned();
        }
        output.split_inclusive('\n').filter(|line| line.contains(SKIP_PREFIX) || line.contains(TIMING_PREFIX)).collect()
    }
}
