//! The test runner: selects scenarios, schedules them on worker processes and prints the results.

mod durations;
mod headroom;
mod options;
mod plan;
mod pool;
mod report;
mod selection;
mod worker;

use std::fs;
use std::path::Path;
use std::process::ExitCode;
use std::thread::available_parallelism;

use anyhow::{Result, ensure};

pub use worker::work;

use self::durations::Durations;
use self::options::Options;
use self::plan::{Job, Plan};
use self::pool::{Pool, Verbosity};
use self::report::{Attempt, Report};
use self::selection::{Rules, Selection};
use crate::outcome::Outcome;
use crate::run::Run;
use crate::scenarios::tags::Phase;
use crate::scenarios::{self, AREAS, all};
use crate::site::{Site, check_tools};
use crate::{clock, paths};

/// Scenarios mostly wait, so there are more workers than CPUs. They all run only while CPU time is spare.
const WORKERS_PER_CPU: usize = 2;

/// Prints the name, tier, area and description of every scenario.
pub fn list() {
    for area in AREAS {
        for scenario in area.scenarios {
            println!("{:28} {:6} {:12} {}", scenario.name, scenario.tags.tier, area.name, scenario.description);
        }
    }
}

/// Prints what `gobgp-testbed/run` must build before `test` can run with these arguments.
///
/// # Errors
/// If an argument is invalid or a name matches no scenario.
pub fn prerequisites(arguments: &[&str]) -> Result<()> {
    let selection = Selection::new(&Options::parse(arguments)?)?;
    for prerequisite in selection.prerequisites() {
        println!("{prerequisite}");
    }
    Ok(())
}

/// Runs the scenario `21-churn` with `count` connections. This may take minutes.
///
/// # Errors
/// If the scenario fails or the site does not come up.
pub fn churn(count: u32) -> Result<()> {
    check_tools()?;
    let mut site = Site::build()?;
    scenarios::churn(&mut site, count)
}

/// Runs `test [--all | --quick] [--area NAME]... [--workers N] [--repeat N] [NAME...]`.
///
/// A failure that the rules allow to be retried is retried once, alone. With `--repeat`, every failure is final.
///
/// # Errors
/// If an argument is invalid, no scenario matches or a required tool is missing.
pub fn run_tests(arguments: &[&str]) -> Result<ExitCode> {
    let options = Options::parse(arguments)?;
    let Selection { scenarios, rules } = Selection::new(&options)?;
    let left_out = all().count() - scenarios.len();
    let selected = Job::list(scenarios.into_iter(), options.repeat);
    check_tools()?;

    let mut run = Run::begin()?;
    let retry_dir = run.dir().join("retry");
    fs::create_dir(&retry_dir)?;

    let verbosity = if options.filters.is_empty() { Verbosity::Failures } else { Verbosity::All };
    let mut scheduler = Scheduler::new(options.workers, verbosity, rules);
    let attempts = scheduler.run_phases(run.dir(), &selected);
    ensure!(attempts.len() == selected.len(), "only {} of {} scenarios ran", attempts.len(), selected.len());

    let report = match options.repeat {
        Some(_) => Report::without_retries(attempts),
        None => Report::with_retries(attempts, rules, |names| scheduler.retry(&retry_dir, names)),
    };
    if report.needs_logs() {
        run.keep_logs();
        println!("`gobgp-testbed/run test NAME` runs one scenario; `gobgp-testbed/run clean` removes the logs.");
    }

    // Tear down first, so that the totals are the last line of output.
    drop(run);
    if options.is_whole_tier() && left_out > 0 {
        println!("{left_out} other scenarios did not run; `gobgp-testbed/run test --all` runs them.");
    }
    if rules == Rules::Gate {
        println!("Timing bounds were not enforced; --all enforces them.");
    }
    println!("\n{report}");

    for attempt in report.results().filter(|attempt| attempt.outcome == Outcome::Passed) {
        scheduler.durations.record(attempt.name, attempt.duration);
    }
    if let Some(file) = paths::durations() {
        fs::write(file, scheduler.durations.to_string())?;
    }
    Ok(if report.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// Decides how many scenarios run at once, and in which order.
struct Scheduler {
    cpus: usize,
    max_workers: usize,
    verbosity: Verbosity,
    rules: Rules,
    durations: Durations,
}

impl Scheduler {
    fn new(max_workers: Option<usize>, verbosity: Verbosity, rules: Rules) -> Self {
        let cpus = available_parallelism().map_or(1, usize::from);
        let max_workers = max_workers.unwrap_or(WORKERS_PER_CPU * cpus);
        Self { cpus, max_workers, verbosity, rules, durations: Durations::committed() }
    }

    /// Runs the jobs one phase after the other, and writes their logs to `dir`.
    fn run_phases(&self, dir: &Path, selected: &[Job]) -> Vec<Attempt> {
        let mut attempts = Vec::new();
        for phase in Phase::ALL {
            let jobs: Vec<Job> = selected.iter().copied().filter(|job| job.scenario.tags.phase == phase).collect();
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
        Pool::new(dir, plan, self.cpus, self.verbosity, self.rules).run()
    }
}
