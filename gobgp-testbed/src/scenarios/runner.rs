//! The test runner: selects scenarios, schedules them on worker processes and prints the results.

mod durations;
mod headroom;
mod options;
mod phase;
mod plan;
mod pool;
mod report;

use std::path::Path;
use std::process::ExitCode;
use std::thread::available_parallelism;

use anyhow::{Result, ensure};

use self::durations::Durations;
use self::options::Options;
use self::phase::Phase;
use self::plan::{Job, Plan};
use self::pool::{Pool, Verbosity};
use self::report::{Attempt, Report};
use super::{all, bad_input};
use crate::clock;
use crate::outcome::Outcome;
use crate::run::Run;
use crate::site::{Site, check_tools};

/// Scenarios mostly wait, so there are more workers than CPUs. They all run only while CPU time is spare.
const WORKERS_PER_TWO_CPUS: usize = 5;

/// Prints the name and description of every scenario.
pub fn list() {
    for scenario in all() {
        println!("{:24} {}", scenario.name, scenario.description);
    }
}

/// Runs the scenario `21-churn` with `count` connections. This may take minutes.
///
/// # Errors
/// If the scenario fails or the site does not come up.
pub fn churn(count: u32) -> Result<()> {
    check_tools()?;
    let mut site = Site::build()?;
    bad_input::churn(&mut site, count)
}

/// Runs `test [--workers N] [--repeat N] [NAME...]`.
///
/// A scenario that failed in set-up, only missed a timing bound or was starved is retried once, alone. Any other
/// failure is final, and so is every failure with `--repeat`.
///
/// # Errors
/// If an argument is invalid, no scenario matches or a required tool is missing.
pub fn run_tests(arguments: &[&str]) -> Result<ExitCode> {
    let Options { filters, workers, repeat } = Options::parse(arguments)?;
    let selected = Job::list(all().filter(|scenario| is_selected(scenario.name, &filters)), repeat);
    ensure!(!selected.is_empty(), "no scenario matches {filters:?}; see `testbed list`");
    check_tools()?;

    let mut run = Run::begin()?;
    let retry_dir = run.dir().join("retry");
    std::fs::create_dir(&retry_dir)?;

    let verbosity = if filters.is_empty() { Verbosity::Failures } else { Verbosity::All };
    let mut scheduler = Scheduler::new(workers, verbosity);
    let attempts = scheduler.run_phases(run.dir(), &selected);
    ensure!(attempts.len() == selected.len(), "only {} of {} scenarios ran", attempts.len(), selected.len());

    let report = match repeat {
        Some(_) => Report::without_retries(attempts),
        None => Report::with_retries(attempts, |names| scheduler.retry(&retry_dir, names)),
    };
    if report.needs_logs() {
        run.keep_logs();
        println!("`gobgp-testbed/run test NAME` runs one scenario; `gobgp-testbed/run clean` removes the logs.");
    }

    // Tear down first, so that the totals are the last line of output.
    drop(run);
    println!("\n{report}");

    for attempt in report.results().filter(|attempt| attempt.outcome == Outcome::Passed) {
        scheduler.durations.record(attempt.name, attempt.duration);
    }
    scheduler.durations.save()?;
    Ok(if report.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Without filters, every scenario is selected.
fn is_selected(name: &str, filters: &[&str]) -> bool {
    filters.is_empty() || filters.iter().any(|filter| matches_filter(name, filter))
}

/// A filter that is a complete name selects only that scenario. Any other filter matches as a substring.
fn matches_filter(name: &str, filter: &str) -> bool {
    let is_complete_name = all().any(|scenario| scenario.name == filter);
    if is_complete_name { name == filter } else { name.contains(filter) }
}

/// Decides how many scenarios run at once, and in which order.
struct Scheduler {
    cpus: usize,
    max_workers: usize,
    verbosity: Verbosity,
    durations: Durations,
}

impl Scheduler {
    fn new(max_workers: Option<usize>, verbosity: Verbosity) -> Self {
        let cpus = available_parallelism().map_or(1, usize::from);
        let max_workers = max_workers.unwrap_or((WORKERS_PER_TWO_CPUS * cpus).div_ceil(2));
        Self { cpus, max_workers, verbosity, durations: Durations::load() }
    }

    /// Runs the jobs one phase after the other, and writes their logs to `dir`.
    fn run_phases(&self, dir: &Path, selected: &[Job]) -> Vec<Attempt> {
        let mut attempts = Vec::new();
        for phase in Phase::ALL {
            let jobs: Vec<Job> = selected.iter().copied().filter(|job| Phase::of(job.scenario.name) == phase).collect();
            if jobs.is_empty() {
                continue;
            }
            let start = clock::now();
            let results = self.run_jobs(dir, jobs, phase.workers(self.max_workers, self.cpus));
            let seconds = clock::since(start).as_secs();
            let stalled = results.iter().filter(|attempt| attempt.stall.is_some()).count();
            println!("==> {phase} phase: {seconds} s, stalls in {stalled} of {} scenarios", results.len());
            attempts.extend(results);
        }
        attempts
    }

    /// Runs the named scenarios again, one at a time.
    fn retry(&self, dir: &Path, names: &[&str]) -> Vec<Attempt> {
        if !names.is_empty() {
            println!("Retrying one at a time: {}", names.join(" "));
        }
        let scenarios = all().filter(|scenario| names.contains(&scenario.name));
        self.run_jobs(dir, Job::list(scenarios, None), 1)
    }

    fn run_jobs(&self, dir: &Path, jobs: Vec<Job>, workers: usize) -> Vec<Attempt> {
        let plan = Plan::new(jobs, &self.durations, workers);
        Pool::new(dir, plan, self.cpus, self.verbosity).run()
    }
}
