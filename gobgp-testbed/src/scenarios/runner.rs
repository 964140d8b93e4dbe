//! The test runner: selects scenarios, schedules them on worker processes and prints the results.

mod durations;
mod headroom;
mod options;
mod phase;
mod plan;
mod pool;
mod report;
mod tier;

use std::collections::BTreeSet;
use std::fs;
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
use self::tier::{Prerequisite, Tier};
use super::{Scenario, all, bad_input};
use crate::outcome::Outcome;
use crate::run::Run;
use crate::site::{Site, check_tools};
use crate::{clock, paths};

/// Scenarios mostly wait, so there are more workers than CPUs. They all run only while CPU time is spare.
const WORKERS_PER_CPU: usize = 2;

/// Prints the name, tier and description of every scenario.
pub fn list() {
    for scenario in all() {
        let tier = match Tier::of(scenario.name) {
            Tier::First => 1,
            Tier::Second => 2,
        };
        println!("{:28} {tier}  {}", scenario.name, scenario.description);
    }
}

/// Prints what `gobgp-testbed/run` must build before `test` can run with these arguments.
///
/// # Errors
/// If an argument is invalid or a name matches no scenario.
pub fn prerequisites(arguments: &[&str]) -> Result<()> {
    let scenarios = select(&Options::parse(arguments)?)?;
    let needed: BTreeSet<_> = scenarios.iter().filter_map(|scenario| Prerequisite::of(scenario.name)).collect();
    for prerequisite in needed {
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
    bad_input::churn(&mut site, count)
}

/// Runs `test [--all] [--workers N] [--repeat N] [NAME...]`.
///
/// A scenario that failed in set-up, only missed a timing bound or was starved is retried once, alone. Any other
/// failure is final, and so is every failure with `--repeat`.
///
/// # Errors
/// If an argument is invalid, no scenario matches or a required tool is missing.
pub fn run_tests(arguments: &[&str]) -> Result<ExitCode> {
    let options = Options::parse(arguments)?;
    let scenarios = select(&options)?;
    let left_out = all().count() - scenarios.len();
    let Options { filters, workers, repeat, .. } = options;
    let selected = Job::list(scenarios.into_iter(), repeat);
    check_tools()?;

    let mut run = Run::begin()?;
    let retry_dir = run.dir().join("retry");
    fs::create_dir(&retry_dir)?;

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
    if filters.is_empty() && left_out > 0 {
        println!("The {left_out} scenarios of the second tier did not run; `gobgp-testbed/run test --all` runs them.");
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

/// The scenarios that match a filter or, without filters, those of the tiers.
fn select(options: &Options<'_>) -> Result<Vec<&'static Scenario>> {
    let Options { tier, filters, .. } = options;
    if filters.is_empty() {
        return Ok(all().filter(|scenario| Tier::of(scenario.name) <= *tier).collect());
    }
    for filter in filters {
        let is_known = all().any(|scenario| matches_filter(scenario.name, filter));
        ensure!(is_known, "no scenario matches {filter:?}; see `testbed list`");
    }
    Ok(all().filter(|scenario| filters.iter().any(|filter| matches_filter(scenario.name, filter))).collect())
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
        let max_workers = max_workers.unwrap_or(WORKERS_PER_CPU * cpus);
        Self { cpus, max_workers, verbosity, durations: Durations::committed() }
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

#[cfg(test)]
mod tests {
    use super::*;

    fn selected(arguments: &[&str]) -> Result<Vec<&'static str>> {
        let scenarios = select(&Options::parse(arguments)?)?;
        Ok(scenarios.iter().map(|scenario| scenario.name).collect())
    }

    #[test]
    fn the_second_tier_runs_with_all_or_by_name() {
        let first_tier = selected(&[]).unwrap();
        assert!(first_tier.contains(&"75-fabric-upgrade-latest"));
        assert!(!first_tier.contains(&"82-metallb-vrf"));
        assert_eq!(selected(&["--all"]).unwrap().len(), all().count());
        assert_eq!(selected(&["82-metallb-vrf"]).unwrap(), ["82-metallb-vrf"]);
    }

    #[test]
    fn a_mistyped_name_is_an_error_beside_a_correct_one() {
        assert!(selected(&["03-kill", "03-kil1"]).is_err());
    }
}
