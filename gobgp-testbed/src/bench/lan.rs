//! Measures client outage and dual ownership for each kind of leader failure in ARP mode.

mod document;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::usage::{CPU_WINDOW, cpu_percents};
use crate::cluster::Cluster;
use crate::lab::next_node;
use crate::lan::{Failure, Lan, Speaker};
use crate::parts::kubevip::Environment;
use crate::site::{Site, check_tools};
use crate::{heartbeats, paths};
use document::{INTRODUCTION, IdleCost, Measurements};

/// Default number of runs.
const RUNS: usize = 10;
const REPORT: &str = "lan.md";

/// One measurement of a program: its idle cost, or the impact of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Case {
    Idle,
    Failure(Failure),
}

/// A program and its settings.
#[derive(Debug, Clone)]
struct Subject {
    name: String,
    speaker: Speaker,
    /// Environment variables in addition to the defaults of [`Lan`].
    environment: Environment,
    /// Whether it has a shorter detection interval than the default. That affects only [`INTERVAL_DEPENDENT_FAILURES`].
    is_tuned: bool,
}

/// The failures that heartbeats or VRRP advertisements detect.
const INTERVAL_DEPENDENT_FAILURES: [Failure; 3] = [Failure::SilentLink, Failure::AddressLost, Failure::PowerLoss];
const DEFAULT_SPEAKERS: [&str; 6] =
    ["vipcast", "vipcast-40ms", "keepalived", "keepalived-100ms", "kube-vip", "metallb"];

impl Subject {
    /// The subject for a value of `--speaker`: one of [`DEFAULT_SPEAKERS`], or the path of a program.
    fn from_name(name: &str) -> Result<Self> {
        match name {
            "vipcast" => Ok(Self::with_defaults(Speaker::Vipcast(paths::vipcast()?))),
            "vipcast-40ms" => {
                let environment = vec![(heartbeats::INTERVAL, "40".to_owned())];
                Ok(Self::tuned(name, Speaker::Vipcast(paths::vipcast()?), environment))
            }
            "keepalived" => Ok(Self::with_defaults(Speaker::Keepalived { interval_secs: "1" })),
            "keepalived-100ms" => Ok(Self::tuned(name, Speaker::Keepalived { interval_secs: "0.1" }, Vec::new())),
            "kube-vip" => Ok(Self::with_defaults(Speaker::Other(paths::cached("kube-vip")?))),
            "metallb" => Ok(Self::with_defaults(Speaker::Metallb)),
            path => {
                let program = PathBuf::from(path)
                    .canonicalize()
                    .with_context(|| format!("{path:?} is neither a program nor one of {DEFAULT_SPEAKERS:?}"))?;
                Ok(Self::with_defaults(Speaker::Other(program)))
            }
        }
    }

    fn with_defaults(speaker: Speaker) -> Self {
        Self { name: speaker.to_string(), speaker, environment: Vec::new(), is_tuned: false }
    }

    fn tuned(name: &str, speaker: Speaker, environment: Environment) -> Self {
        Self { name: name.to_owned(), speaker, environment, is_tuned: true }
    }

    fn is_measured_with(&self, failure: Failure) -> bool {
        self.speaker.fails_over_on(failure) && (!self.is_tuned || INTERVAL_DEPENDENT_FAILURES.contains(&failure))
    }
}

/// The arguments of `bench lan`.
struct Options {
    runs: usize,
    subjects: Vec<Subject>,
    /// The cases from `--case`. Without any, all cases are measured, and the start-up time too.
    cases: Vec<Case>,
}

impl Options {
    fn parse(args: &[&str]) -> Result<Self> {
        let mut options = Self { runs: RUNS, subjects: Vec::new(), cases: Vec::new() };
        for pair in args.chunks(2) {
            match pair {
                ["--speaker", name] => options.subjects.push(Subject::from_name(name)?),
                ["--case", name] => options.cases.push(parse_case(name)?),
                ["--runs", number] => options.runs = number.parse().context("--runs requires a number")?,
                other => bail!("invalid arguments {other:?}; expected --speaker, --case or --runs, each with a value"),
            }
        }

        ensure!(options.runs > 0, "--runs must be at least 1");
        if options.subjects.is_empty() {
            options.subjects = DEFAULT_SPEAKERS.into_iter().map(Subject::from_name).collect::<Result<_>>()?;
        }
        Ok(options)
    }

    fn includes(&self, case: Case) -> bool {
        self.cases.is_empty() || self.cases.contains(&case)
    }
}

/// Runs `bench lan [--speaker NAME].. [--case NAME].. [--runs N]`. Only a run without arguments writes the report.
///
/// # Errors
/// If the arguments are invalid or the cluster does not converge.
pub fn run(args: &[&str]) -> Result<()> {
    let options = Options::parse(args)?;
    check_tools()?;
    let description = super::description()?;
    println!("{description}");
    let mut cluster = Cluster::start(Site::build()?)?;
    let mut text = format!("{INTRODUCTION}Measured with {description}.\n");
    for subject in &options.subjects {
        let Subject { name, speaker, .. } = subject;
        println!("{name}:");
        let mut results = Measurements::default();
        if let Err(error) = measure(&mut cluster, subject, &options, &mut results) {
            println!("{}", cluster.report());
            // Keep partial results if another program fails to recover.
            let is_vipcast = matches!(speaker, Speaker::Vipcast(_));
            ensure!(!is_vipcast && !results.impacts.is_empty(), "{name}: {error:#}");
            println!("stopped measuring {name}: {error:#}");
        }
        text += &document::section(subject, &results);
    }

    println!("\n{text}");
    if args.is_empty() {
        super::report::write(REPORT, &text)?;
    }
    Ok(())
}

fn parse_case(name: &str) -> Result<Case> {
    if name == "idle" {
        return Ok(Case::Idle);
    }
    let case_names = Failure::ALL.map(|failure| failure.to_string()).join(", ");
    let case = Failure::ALL.into_iter().find(|failure| failure.to_string() == name);
    case.map(Case::Failure).with_context(|| format!("unknown case {name:?}; expected idle or one of {case_names}"))
}

/// Measures the selected cases for one program.
fn measure(cluster: &mut Cluster, subject: &Subject, options: &Options, results: &mut Measurements) -> Result<()> {
    let runs = options.runs;
    let mut failures = Failure::ALL.to_vec();
    failures.retain(|failure| subject.is_measured_with(*failure) && options.includes(Case::Failure(*failure)));
    // Only a stacked etcd can lose its leader together with a node.
    let (stacked_etcd_failures, external_etcd_failures): (Vec<Failure>, Vec<Failure>) =
        failures.into_iter().partition(|failure| *failure == Failure::EtcdLeaderLost);

    let Subject { speaker, environment, .. } = subject;
    if !external_etcd_failures.is_empty() || options.includes(Case::Idle) {
        cluster.reset()?;
        let mut lan = Lan::start(cluster, speaker.clone(), environment.clone())?;
        if options.includes(Case::Idle) {
            results.idle = measure_idle(&lan)?;
        }
        inject_failures(&mut lan, speaker, &external_etcd_failures, runs, results)?;
        // `--case` cannot select the start-up time, and a tuned program is measured only with failures.
        if options.cases.is_empty() && !subject.is_tuned {
            measure_starts(&mut lan, runs, results)?;
        }
    }

    if !stacked_etcd_failures.is_empty() {
        cluster.reset()?;
        cluster.stack_etcd()?;
        let mut lan = Lan::start(cluster, speaker.clone(), environment.clone())?;
        inject_failures(&mut lan, speaker, &stacked_etcd_failures, runs, results)?;
    }
    Ok(())
}

/// Starts the program `runs` times while no node has the VIP, and prints and records the time to its first reply.
fn measure_starts(lan: &mut Lan<'_>, runs: usize, results: &mut Measurements) -> Result<()> {
    for run in 1..=runs {
        let elapsed = lan.cold_start()?;
        println!("  start, run {run}: {elapsed:.1?}");
        results.starts.push(elapsed);
    }
    Ok(())
}

/// Measures the CPU and memory use of the leader and of one follower.
fn measure_idle(lan: &Lan<'_>) -> Result<Vec<IdleCost>> {
    let holder = lan.settle(Duration::ZERO)?;
    lan.wait_others(holder)?;
    let follower = next_node(holder);
    let processes = [lan.speaker(holder)?, lan.speaker(follower)?];
    let cpu = cpu_percents(&processes, CPU_WINDOW)?;

    let mut costs = Vec::new();
    for ((role, process), cpu_percent) in ["leader", "follower"].into_iter().zip(processes).zip(cpu) {
        costs.push(IdleCost { role, resident_kib: process.resident_kib()?, cpu_percent });
    }
    Ok(costs)
}

/// Injects each failure `runs` times, and prints and records its impact.
fn inject_failures(
    lan: &mut Lan<'_>,
    speaker: &Speaker,
    failures: &[Failure],
    runs: usize,
    results: &mut Measurements,
) -> Result<()> {
    // Interleave the faults so that background noise affects them equally.
    for run in 1..=runs {
        for &failure in failures {
            let impact = lan.fail(failure).with_context(|| format!("failed at {failure}, run {run}"))?;
            if speaker.binds() {
                println!("  {failure}, run {run}: {impact}");
            } else {
                println!("  {failure}, run {run}: outage {:.1?} on the LAN, {:.1?} routed", impact.near, impact.far);
            }
            results.impacts.push((failure, impact));
        }
    }
    Ok(())
}
