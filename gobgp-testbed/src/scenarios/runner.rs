//! The test runner: selects scenarios, schedules them on worker processes and prints the results.

mod options;
mod report;

use std::collections::BTreeMap;
use std::fmt;
use std::path::Path;
use std::process::ExitCode;
use std::sync::{Mutex, PoisonError};
use std::thread::{self, available_parallelism};
use std::time::Duration;

use anyhow::{Result, ensure};

use self::options::Options;
use self::report::{Attempt, Report, cause};
use super::worker::{Worker, log_path};
use super::{Run, Scenario, all, bad_input};
use crate::outcome::{Outcome, SKIP_PREFIX};
use crate::process::Log;
use crate::site::{Site, check_tools};
use crate::{clock, paths, run};

/// Scenarios mostly wait, so there are more workers than CPUs.
const WORKERS_PER_TWO_CPUS: usize = 5;

/// Name prefixes of the scenarios that need a CPU each, because they measure time or run BFD with short timers.
const ONE_PER_CPU: &[&str] = &[
    "03-restart",
    "22-full-table",
    "30-bfd-multihop",
    "38-drain-ebgp",
    "38-drain-ibgp",
    "40-start",
    "42-control",
    "43-members",
    "42-unfit",
    "44-status-last-words",
    "46-standby-bird",
    "46-standby-fabric",
    "46-standby-frr",
    "52-reload-peers",
    "70-lan",
    "72-fast",
    "73-holdover",
    "74-priority",
    "75-fabric",
    "76-steady",
    "80-services-egress",
    "80-services-graceful-restart",
    "80-services-networks",
    "80-services-upgrade",
    "81-balancer-streams",
    "82-metallb-features",
];

/// Name prefixes of the scenarios that run alone, mostly because they count lost packets or measure milliseconds.
const EXCLUSIVE: &[&str] = &[
    // With 2 s of API latency, a renewal has a margin of only 0.5 s.
    "06-api-slow",
    // BFD treats any 150 ms stall as a path failure.
    "30-bfd-pace",
    "31-bfd",
    "42-drain",
    "42-sigterm",
    "46-standby-handover",
    "52-reload-lan",
    // Several control-plane nodes need all CPUs, and `kubeadm join` does not retry every request that times out.
    "56-kubeadm",
    // Each of its nodes has a control group, and so takes as much CPU time as another worker.
    "56-ordinary-cluster",
    "70-lan-stopped",
    "80-services-crowd",
    "80-services-leaving",
    // Ten thousand addresses keep a CPU busy for a minute.
    "60-many",
    // Blocks address changes in all network namespaces.
    "60-rtnl-held",
    // The virtual machine uses all CPUs.
    "71-lan-vlan-on-bond",
    "80-services-ipvs",
    "80-services-vlan",
    "82-metallb-vrf",
    // Dual ownership is measured in milliseconds.
    "72-fast-arp",
    "72-fast-services",
    // Saturates all CPUs.
    "72-fast-steady",
    // Starts kubectl and helm many times while it measures outages.
    "82-metallb-migration",
];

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
/// A scenario that failed in set-up or only missed a timing bound is retried once, alone. Any other failure is final,
/// and so is every failure with `--repeat`.
///
/// # Errors
/// If an argument is invalid, no scenario matches or a required tool is missing.
pub fn run_tests(arguments: &[&str]) -> Result<ExitCode> {
    let Options { filters, workers, repeat } = Options::parse(arguments)?;
    let selected = Job::list(all().filter(|scenario| is_selected(scenario.name, &filters)), repeat);
    ensure!(!selected.is_empty(), "no scenario matches {filters:?}; see `testbed list`");
    check_tools()?;

    let cpus = available_parallelism().map_or(1, usize::from);
    let workers = workers.unwrap_or((WORKERS_PER_TWO_CPUS * cpus).div_ceil(2));
    let mut run = run::Run::begin()?;
    let retry_dir = run.dir().join("retry");
    std::fs::create_dir(&retry_dir)?;

    let mut durations = load_durations();
    let matches_prefix = |names: &[&str], job: &Job| names.iter().any(|name| job.scenario.name.starts_with(name));
    let (exclusive, others): (Vec<Job>, Vec<_>) = selected.iter().partition(|job| matches_prefix(EXCLUSIVE, job));
    let (timed, ordinary) = others.into_iter().partition(|job| matches_prefix(ONE_PER_CPU, job));
    let run_phase =
        |dir: &Path, jobs, workers| run_parallel(dir, Plan::new(jobs, &durations), workers, !filters.is_empty());

    let mut attempts = Vec::new();
    for (jobs, workers) in [(ordinary, workers), (timed, workers.min(cpus)), (exclusive, 1)] {
        attempts.extend(run_phase(run.dir(), jobs, workers));
    }

    ensure!(attempts.len() == selected.len(), "only {} of {} scenarios ran", attempts.len(), selected.len());

    let retry = |names: &[&'static str]| {
        if !names.is_empty() {
            println!("Retrying one at a time: {}", names.join(" "));
        }
        run_phase(&retry_dir, Job::list(all().filter(|scenario| names.contains(&scenario.name)), None), 1)
    };
    let report =
        if repeat.is_some() { Report::without_retries(attempts) } else { Report::with_retries(attempts, retry) };
    if report.needs_logs() {
        run.keep_logs();
        println!("`gobgp-testbed/run test NAME` runs one scenario; `gobgp-testbed/run clean` removes the logs.");
    }

    // Tear down first, so that the totals are the last line of output.
    drop(run);
    println!("\n{report}");

    let passed = report.results().filter(|attempt| attempt.outcome == Outcome::Passed);
    durations.extend(passed.map(|attempt| (attempt.name.to_owned(), attempt.duration)));
    save_durations(&durations)?;
    Ok(if report.is_success() { ExitCode::SUCCESS } else { ExitCode::FAILURE })
}

/// A filter that is a complete name selects only that scenario. Any other filter matches as a substring.
fn is_selected(name: &str, filters: &[&str]) -> bool {
    let matches =
        |filter: &&str| if all().any(|other| other.name == *filter) { name == *filter } else { name.contains(*filter) };
    filters.is_empty() || filters.iter().any(matches)
}

/// Prints the result line, preceded by the scenario's log if it failed or `verbose` is set.
fn print_attempt(job: Job, attempt: &Attempt, log: &str, verbose: bool) {
    let Attempt { outcome, duration, .. } = attempt;
    let is_shown = |line: &&str| verbose || outcome.is_failure() || line.contains(SKIP_PREFIX);
    let output: String = log.split_inclusive('\n').filter(is_shown).collect();
    println!("{output}{job}: {outcome}, {:.1} s", duration.as_secs_f64());
}

/// One run of a scenario.
#[derive(Debug, Clone, Copy)]
struct Job {
    scenario: &'static Scenario,
    /// Counts from 1, with `--repeat`.
    repetition: Option<usize>,
}

impl Job {
    fn list(scenarios: impl Iterator<Item = &'static Scenario>, repeat: Option<usize>) -> Vec<Self> {
        let repetitions: Vec<Option<usize>> = match repeat {
            // Jobs are taken from the end.
            Some(count) => (1..=count).rev().map(Some).collect(),
            None => vec![None],
        };
        scenarios
            .flat_map(|scenario| repetitions.iter().map(move |&repetition| Self { scenario, repetition }))
            .collect()
    }
}

impl fmt::Display for Job {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self.repetition {
            Some(repetition) => write!(f, "{}.{repetition}", self.scenario.name),
            None => f.write_str(self.scenario.name),
        }
    }
}

/// The pending jobs, as stacks with the slowest on top.
struct Plan {
    on_site: Vec<Job>,
    on_cluster: Vec<Job>,
    /// The number of workers that run a cluster.
    clusters: usize,
}

impl Plan {
    fn new(mut jobs: Vec<Job>, durations: &BTreeMap<String, Duration>) -> Self {
        // Assume that a scenario without a recorded duration is slow.
        jobs.sort_by_key(|job| durations.get(job.scenario.name).copied().unwrap_or(Duration::MAX));
        let (on_site, on_cluster) = jobs.iter().partition(|job| matches!(job.scenario.run, Run::Site(_)));
        Self { on_site, on_cluster, clusters: 0 }
    }

    fn len(&self) -> usize {
        self.on_site.len() + self.on_cluster.len()
    }

    /// Returns a worker's next scenario. Half of the workers start a cluster right away. The others start one when only
    /// cluster scenarios remain, unless the existing clusters are about to finish them.
    fn next(&mut self, has_cluster: &mut bool, workers: usize) -> Option<Job> {
        let is_wanted = self.clusters < workers / 2 || self.on_site.is_empty();
        if !*has_cluster && is_wanted && self.on_cluster.len() > self.clusters {
            *has_cluster = true;
            self.clusters += 1;
        }
        if *has_cluster { self.on_cluster.pop() } else { self.on_site.pop() }
    }
}

/// Runs a plan on parallel workers, writing the scenario logs to `dir`.
fn run_parallel(dir: &Path, plan: Plan, workers: usize, verbose: bool) -> Vec<Attempt> {
    let workers = workers.min(plan.len());
    let plan = Mutex::new(plan);
    thread::scope(|scope| {
        let serve = |_| scope.spawn(|| serve(dir, &plan, workers, verbose));
        let threads: Vec<_> = (0..workers).map(serve).collect();
        threads.into_iter().flat_map(|thread| thread.join().unwrap_or_default()).collect()
    })
}

/// Feeds scenarios to one worker until none is left for it.
fn serve(dir: &Path, plan: &Mutex<Plan>, workers: usize, verbose: bool) -> Vec<Attempt> {
    let mut attempts = Vec::new();
    let mut idle = None;
    let mut has_cluster = false;
    loop {
        let next = plan.lock().unwrap_or_else(PoisonError::into_inner).next(&mut has_cluster, workers);
        let Some(job) = next else { break };

        let label = job.to_string();
        let start = clock::now();
        let result = idle.take().map_or_else(|| Worker::start(dir), Ok).and_then(|mut worker| {
            let outcome = worker.run(&label)?;
            match outcome {
                // A scenario that was aborted has not cleaned up, and must not fail the next one.
                Outcome::Failed | Outcome::SetupFailed => worker.stop(),
                Outcome::Passed | Outcome::Skipped | Outcome::TimingFailed => idle = Some(worker),
            }
            Ok(outcome)
        });

        let outcome = result.as_ref().copied().unwrap_or(Outcome::Failed);
        let duration = clock::since(start);
        let log = log_path(dir, &label);
        let worker_error = result.err().map(|error| format!("  {error:#}\n")).unwrap_or_default();
        let output = Log::at(log.clone()).text() + &worker_error;
        let attempt = Attempt { name: job.scenario.name, outcome, duration, log, cause: cause(outcome, &output) };
        print_attempt(job, &attempt, &output, verbose);
        attempts.push(attempt);
    }

    if let Some(worker) = idle {
        worker.stop();
    }

    attempts
}

/// Reads how long each scenario took when it last passed.
fn load_durations() -> BTreeMap<String, Duration> {
    let text = paths::durations().and_then(|file| Ok(std::fs::read_to_string(file)?)).unwrap_or_default();
    let parse_line = |line: &str| {
        let (name, secs) = line.split_once(' ')?;
        Some((name.to_owned(), Duration::try_from_secs_f64(secs.parse().ok()?).ok()?))
    };
    text.lines().filter_map(parse_line).collect()
}

fn save_durations(durations: &BTreeMap<String, Duration>) -> Result<()> {
    let lines = durations.iter().map(|(name, duration)| format!("{name} {:.1}\n", duration.as_secs_f64()));
    Ok(std::fs::write(paths::durations()?, lines.collect::<String>())?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn every_scenario_is_scheduled_for_any_worker_count() {
        for workers in 1..9 {
            let mut plan = Plan::new(Job::list(all(), None), &BTreeMap::new());
            let mut has_cluster = vec![false; workers];
            let mut scheduled = Vec::new();
            while let Some(next) = has_cluster.iter_mut().rev().find_map(|has| plan.next(has, workers)) {
                scheduled.push(next.scenario.name);
            }
            assert_eq!(scheduled.len(), all().count(), "{workers} workers");
        }
    }

    #[test]
    fn every_repetition_has_its_own_log() {
        let jobs = Job::list(all().filter(|scenario| scenario.name == "03-kill"), Some(2));
        assert_eq!(jobs.iter().map(Job::to_string).collect::<Vec<_>>(), ["03-kill.2", "03-kill.1"]);
        assert!(all().all(|scenario| !scenario.name.contains('.')), "a dot in a name would read as a repetition");
    }

    #[test]
    fn every_scheduling_prefix_matches_a_scenario() {
        let prefixes = ONE_PER_CPU.iter().chain(EXCLUSIVE);
        let unknown: Vec<&&str> =
            prefixes.filter(|start| !all().any(|scenario| scenario.name.starts_with(**start))).collect();
        assert_eq!(unknown, Vec::<&&str>::new());
    }
}
