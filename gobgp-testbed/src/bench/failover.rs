//! Measures the client outage for each kind of leader failure in a three-node BGP cluster.
//!
//! What is on the nodes is a program that takes kube-vip's environment, and nothing of it is read but what it does: the
//! Lease says who leads, the routers' tables and the clients' pings say the rest.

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
use crate::parts::outages::Outages;
use crate::site::{Site, check_tools};
use case::Case;
use fixture::FailoverFixture;
use routers::Topology;
use subject::Subject;

/// Default number of runs per case.
const RUNS: u32 = 10;
/// Maximum time to wait for recovery.
const LIMIT: Duration = Duration::from_secs(30);

/// The selected programs and cases.
#[derive(Debug, PartialEq, Eq)]
struct Plan {
    topology: Topology,
    speaker: Option<PathBuf>,
    runs: u32,
    cases: Vec<Case>,
    /// The contestant's name, where it is one only.
    only: Option<String>,
}

impl Plan {
    fn read(args: &[&str]) -> Result<Self> {
        let (switches, pairs): (Vec<&str>, Vec<&str>) = args.iter().partition(|word| **word == "--fabric");
        let topology = if switches.is_empty() { Topology::Lan } else { Topology::Fabric };
        let mut plan = Self { topology, speaker: None, runs: RUNS, cases: Vec::new(), only: None };
        for pair in pairs.chunks(2) {
            match pair {
                ["--speaker", path] => plan.speaker = Some(PathBuf::from(path)),
                ["--runs", number] => plan.runs = number.parse().context("--runs takes a number")?,
                ["--case", name] => {
                    let case = Case::ALL.into_iter().find(|case| case.to_string() == *name);
                    let known = Case::ALL.map(|case| case.to_string()).join(", ");
                    plan.cases.push(case.with_context(|| format!("unknown case {name:?}; expected one of {known}"))?);
                }
                ["--only", name] => plan.only = Some((*name).to_owned()),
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

    fn wants(&self, subject: &str) -> bool {
        self.only.as_ref().is_none_or(|only| only == subject)
    }

    /// Whether the run is complete enough to write a report.
    fn is_whole(&self) -> bool {
        let Self { topology, speaker, runs, cases, only } = self;
        let has_all_cases = *topology == Topology::Lan && *cases == cases_in(Topology::Lan);
        has_all_cases && speaker.is_none() && *runs >= RUNS && only.is_none()
    }

    fn subjects(&self) -> Result<Vec<Subject>> {
        let mut all = Subject::vipcasts()?;
        if let Some(speaker) = &self.speaker {
            let program = speaker.canonicalize().with_context(|| format!("failed to find {}", speaker.display()))?;
            let name = program.file_name().map(|name| name.to_string_lossy().into_owned()).unwrap_or_default();
            all.push(Subject { name, program, standby: false, heartbeats: false });
        }
        let mut names: Vec<&str> = all.iter().map(|one| one.name.as_str()).collect();
        if self.topology == Topology::Lan {
            names.push(keepalived::NAME);
        }
        ensure!(
            names.iter().any(|name| self.wants(name)),
            "unknown program {:?}; expected one of {names:?}",
            self.only
        );
        all.retain(|one| self.wants(&one.name));
        Ok(all)
    }
}

fn cases_in(topology: Topology) -> Vec<Case> {
    Case::ALL.into_iter().filter(|case| case.exists_in(topology)).collect()
}

/// The predicted outages for each program.
fn predicted() -> Result<Vec<(String, Outages)>> {
    Subject::vipcasts()?.into_iter().map(|one| Ok((one.name.clone(), one.outages()?))).collect()
}

/// Runs the cases and prints tables and CSV. A full run writes `target/bench/failover.*`; `--redraw` only
/// regenerates the report and chart from the stored CSV.
///
/// # Errors
/// If the arguments are invalid or the cluster does not converge.
pub fn run(args: &[&str]) -> Result<()> {
    if args == ["--redraw"] {
        return document::redraw(&predicted()?);
    }
    let plan = Plan::read(args)?;
    let subjects = plan.subjects()?;
    check_tools()?;
    let description = super::description()?;
    println!("{description}");
    let mut cluster = Cluster::start(Site::build()?)?;
    let mut samples = Vec::new();
    let predicted = predicted()?;
    if plan.topology == Topology::Lan && plan.wants(keepalived::NAME) && plan.cases.contains(&Case::CutOff) {
        println!("{}:", keepalived::NAME);
        samples.extend(keepalived::measure(&mut cluster.site, plan.runs).context("failed to measure keepalived")?);
    }
    for subject in &subjects {
        println!("{}:", subject.name);
        cluster.reset()?;
        let mut fixture = FailoverFixture::start(&mut cluster, subject, plan.topology)?;
        // Case after case, again and again: what a machine does meanwhile is spread over all of them.
        for run in 1..=plan.runs {
            for case in &plan.cases {
                let taken = fixture.run(*case, run);
                if taken.is_err() {
                    println!("{}", fixture.report());
                }
                samples.extend(taken.with_context(|| format!("failed to measure {case}, run {run}"))?);
            }
            if plan.is_whole() {
                document::write(&description, &samples, &predicted)?;
            }
        }
    }
    println!("\n{}\n{}", document::tables(&samples, &predicted), samples::csv(&samples));
    Ok(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_select_cases() {
        let whole =
            Plan { topology: Topology::Lan, speaker: None, runs: RUNS, cases: cases_in(Topology::Lan), only: None };
        assert!(whole.is_whole());
        assert_eq!(Plan::read(&[]).unwrap(), whole);
        let args = ["--speaker", "/x", "--runs", "3", "--case", "killed", "--case", "cut-off", "--only", "x"];
        let some = Plan {
            topology: Topology::Lan,
            speaker: Some(PathBuf::from("/x")),
            runs: 3,
            cases: vec![Case::Killed, Case::CutOff],
            only: Some("x".to_owned()),
        };
        assert_eq!(Plan::read(&args).unwrap(), some);
        assert!(!some.is_whole());
        let on_fabric = Plan::read(&["--runs", "10", "--fabric"]).unwrap();
        assert_eq!((on_fabric.is_whole(), on_fabric.cases), (false, Case::ALL.to_vec()));
        assert!(Plan::read(&["--case", "leaf-uplink"]).is_err());
        for wrong in [&["--runs", "0"][..], &["--runs"], &["--runs", "x"], &["--case", "x"], &["x", "y"]] {
            assert!(Plan::read(wrong).is_err(), "{wrong:?}");
        }
    }
}
