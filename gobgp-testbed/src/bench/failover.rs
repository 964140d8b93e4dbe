//! Measures the client outage for each kind of leader failure in a three-node BGP cluster.
//!
//! The nodes run a program that accepts kube-vip's environment variables. It is treated as a black box: the Lease
//! identifies the leader, and the routers' tables and the clients' pings show the outage.
//!
//! A *subject* is one such program with its settings, and a *case* is a kind of failure. Each run of a case yields
//! one *sample* per router. keepalived is measured for comparison, with a single case.

mod case;
mod document;
mod fixture;
mod keepalived;
mod plot;
mod routers;
mod samples;
mod subject;

use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::Cluster;
use crate::site::{Site, check_tools};
use case::Case;
use document::Prediction;
use fixture::FailoverFixture;
use routers::Topology;
use samples::Sample;
use subject::Subject;

/// Default number of runs per case.
const RUNS: u32 = 10;
/// Maximum time to wait for recovery.
const LIMIT: Duration = Duration::from_secs(30);
/// The interval of the clients' pings, which is the resolution of an outage.
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// Observation time after a failover.
const OBSERVATION: Duration = Duration::from_secs(1);
/// Each run injects its fault this much later, to spread the faults over the period of lease renewals or VRRP
/// advertisements.
const PHASE: Duration = Duration::from_millis(130);

/// The selected programs and cases.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    topology: Topology,
    /// A program to measure in addition to vipcast.
    extra_speaker: Option<PathBuf>,
    /// The number of runs per case.
    runs: u32,
    cases: Vec<Case>,
    /// The name of the only subject to measure.
    only_subject: Option<String>,
}

impl Plan {
    fn parse(args: &[&str]) -> Result<Self> {
        let topology = if args.contains(&"--fabric") { Topology::Fabric } else { Topology::Lan };
        // All other flags take a value.
        let pairs: Vec<&str> = args.iter().copied().filter(|arg| *arg != "--fabric").collect();

        let mut plan = Self { topology, extra_speaker: None, runs: RUNS, cases: Vec::new(), only_subject: None };
        for pair in pairs.chunks(2) {
            match pair {
                ["--speaker", path] => plan.extra_speaker = Some(PathBuf::from(path)),
                ["--runs", number] => plan.runs = number.parse().context("--runs requires a number")?,
                ["--case", name] => {
                    let case = Case::ALL.into_iter().find(|case| case.to_string() == *name);
                    let case_names = Case::ALL.map(|case| case.to_string()).join(", ");
                    let case = case.with_context(|| format!("unknown case {name:?}; expected one of {case_names}"))?;
                    plan.cases.push(case);
                }
                ["--only", name] => plan.only_subject = Some((*name).to_owned()),
                other => {
                    bail!(
                        "invalid arguments {other:?}; expected --fabric, or --speaker, --runs, --case or --only with a value"
                    )
                }
            }
        }

        ensure!(plan.runs > 0, "--runs must be at least 1");
        if let Some(case) = plan.cases.iter().find(|case| !case.exists_in(topology)) {
            bail!("the case {case} needs --fabric");
        }
        if plan.cases.is_empty() {
            plan.cases = cases_in(topology);
        }
        Ok(plan)
    }

    fn selects(&self, subject: &str) -> bool {
        self.only_subject.as_ref().is_none_or(|only_subject| only_subject == subject)
    }

    /// VRRP needs a shared LAN, and is measured only with [`Case::CutOff`].
    fn includes_keepalived(&self) -> bool {
        self.topology == Topology::Lan && self.selects(keepalived::NAME) && self.cases.contains(&Case::CutOff)
    }

    /// Whether the run is complete enough to write a report.
    fn is_complete(&self) -> bool {
        let Self { topology, extra_speaker, runs, cases, only_subject } = self;
        let has_all_cases = *topology == Topology::Lan && *cases == cases_in(Topology::Lan);
        has_all_cases && extra_speaker.is_none() && *runs >= RUNS && only_subject.is_none()
    }

    fn subjects(&self) -> Result<Vec<Subject>> {
        let mut subjects = Subject::vipcasts()?;
        if let Some(extra_speaker) = &self.extra_speaker {
            let program =
                extra_speaker.canonicalize().with_context(|| format!("failed to find {}", extra_speaker.display()))?;
            let name = program.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            subjects.push(Subject { name, program, standby: false, heartbeats: false });
        }

        let mut names: Vec<&str> = subjects.iter().map(|subject| subject.name.as_str()).collect();
        if self.topology == Topology::Lan {
            names.push(keepalived::NAME);
        }
        ensure!(
            names.iter().any(|name| self.selects(name)),
            "unknown program {:?}; expected one of {names:?}",
            self.only_subject
        );
        subjects.retain(|subject| self.selects(&subject.name));
        Ok(subjects)
    }
}

fn cases_in(topology: Topology) -> Vec<Case> {
    Case::ALL.into_iter().filter(|case| case.exists_in(topology)).collect()
}

/// The predicted outages for each program.
fn predict_outages() -> Result<Vec<Prediction>> {
    let mut predictions = Vec::new();
    for subject in Subject::vipcasts()? {
        let outages = subject.outages()?;
        predictions.push(Prediction { program: subject.name, outages });
    }
    Ok(predictions)
}

/// Runs the cases and prints tables and CSV. A full run writes `target/bench/failover.*`; `--redraw` only
/// regenerates the report and chart from the stored CSV.
///
/// # Errors
/// If the arguments are invalid or the cluster does not converge.
pub fn run(args: &[&str]) -> Result<()> {
    if args == ["--redraw"] {
        return document::redraw(&predict_outages()?);
    }
    let plan = Plan::parse(args)?;
    let subjects = plan.subjects()?;
    check_tools()?;
    let description = super::description()?;
    println!("{description}");

    let mut cluster = Cluster::start(Site::build()?)?;
    let mut samples = Vec::new();
    let predictions = predict_outages()?;
    if plan.includes_keepalived() {
        println!("{}:", keepalived::NAME);
        samples.extend(keepalived::measure(&mut cluster.site, plan.runs).context("failed to measure keepalived")?);
    }

    for subject in &subjects {
        println!("{}:", subject.name);
        cluster.reset()?;
        let mut fixture = FailoverFixture::start(&mut cluster, subject, plan.topology)?;
        // Interleave the cases, so that background load on the machine affects them all equally.
        for run in 1..=plan.runs {
            for case in &plan.cases {
                samples.extend(measure_case(&mut fixture, *case, run)?);
            }
            if plan.is_complete() {
                document::write(&description, &samples, &predictions)?;
            }
        }
    }

    println!("\n{}\n{}", document::tables(&samples, &predictions), samples::csv(&samples));
    Ok(())
}

/// Runs a case once, and prints diagnostics if that fails.
fn measure_case(fixture: &mut FailoverFixture<'_>, case: Case, run: u32) -> Result<Vec<Sample>> {
    let result = fixture.run(case, run);
    if result.is_err() {
        println!("{}", fixture.report());
    }
    result.with_context(|| format!("failed to measure {case}, run {run}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_select_cases() {
        let complete = Plan {
            topology: Topology::Lan,
            extra_speaker: None,
            runs: RUNS,
            cases: cases_in(Topology::Lan),
            only_subject: None,
        };
        assert!(complete.is_complete());
        assert_eq!(Plan::parse(&[]).unwrap(), complete);

        let args = ["--speaker", "/x", "--runs", "3", "--case", "killed", "--case", "cut-off", "--only", "x"];
        let partial = Plan {
            topology: Topology::Lan,
            extra_speaker: Some(PathBuf::from("/x")),
            runs: 3,
            cases: vec![Case::Killed, Case::CutOff],
            only_subject: Some("x".to_owned()),
        };
        assert_eq!(Plan::parse(&args).unwrap(), partial);
        assert!(!partial.is_complete());

        let on_fabric = Plan::parse(&["--runs", "10", "--fabric"]).unwrap();
        assert!(!on_fabric.is_complete());
        assert_eq!(on_fabric.cases, Case::ALL.to_vec());
        assert!(Plan::parse(&["--case", "leaf-uplink"]).is_err());
        for invalid in [&["--runs", "0"][..], &["--runs"], &["--runs", "x"], &["--case", "x"], &["x", "y"]] {
            assert!(Plan::parse(invalid).is_err(), "{invalid:?}");
        }
    }
}
