//! The arguments of `testbed bench lan`, which select the programs to measure and the cases.

use std::path::PathBuf;

use anyhow::{Context, Result, bail, ensure};

use crate::lan::{Failure, Speaker};
use crate::parts::kubevip::Environment;
use crate::{heartbeats, paths};

/// Default number of runs.
const RUNS: usize = 10;

/// One measurement of a program: its idle cost, or the impact of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Case {
    Idle,
    Failure(Failure),
}

/// A program and its settings.
#[derive(Debug, Clone)]
pub(super) struct Subject {
    pub name: String,
    pub speaker: Speaker,
    /// Environment variables in addition to the defaults of [`crate::lan::Lan`].
    pub environment: Environment,
    /// Whether it has a shorter detection interval than the default. That affects only [`INTERVAL_DEPENDENT_FAILURES`].
    pub is_tuned: bool,
}

/// The failures that heartbeats or VRRP advertisements detect.
const INTERVAL_DEPENDENT_FAILURES: [Failure; 3] = [Failure::SilentLink, Failure::AddressLost, Failure::PowerLoss];
/// The programs that are measured without `--speaker`. A suffix gives a shorter heartbeat or VRRP interval.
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
            "kube-vip" => Ok(Self::with_defaults(Speaker::KubeVipCompatible(paths::cached("kube-vip")?))),
            "metallb" => Ok(Self::with_defaults(Speaker::Metallb)),
            path => {
                let program = PathBuf::from(path)
                    .canonicalize()
                    .with_context(|| format!("{path:?} is neither a program nor one of {DEFAULT_SPEAKERS:?}"))?;
                Ok(Self::with_defaults(Speaker::KubeVipCompatible(program)))
            }
        }
    }

    fn with_defaults(speaker: Speaker) -> Self {
        Self { name: speaker.to_string(), speaker, environment: Vec::new(), is_tuned: false }
    }

    fn tuned(name: &str, speaker: Speaker, environment: Environment) -> Self {
        Self { name: name.to_owned(), speaker, environment, is_tuned: true }
    }

    pub(super) fn is_measured_with(&self, failure: Failure) -> bool {
        self.speaker.fails_over_on(failure) && (!self.is_tuned || INTERVAL_DEPENDENT_FAILURES.contains(&failure))
    }
}

/// The arguments of `bench lan`.
pub(super) struct Options {
    pub runs: usize,
    pub subjects: Vec<Subject>,
    /// The cases from `--case`. Without any, all cases are measured, and the start-up time too.
    pub cases: Vec<Case>,
}

impl Options {
    pub(super) fn parse(args: &[&str]) -> Result<Self> {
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

    pub(super) fn includes(&self, case: Case) -> bool {
        self.cases.is_empty() || self.cases.contains(&case)
    }
}

fn parse_case(name: &str) -> Result<Case> {
    if name == "idle" {
        return Ok(Case::Idle);
    }
    let case_names = Failure::ALL.map(|failure| failure.to_string()).join(", ");
    let case = Failure::ALL.into_iter().find(|failure| failure.to_string() == name);
    case.map(Case::Failure).with_context(|| format!("unknown case {name:?}; expected idle or one of {case_names}"))
}
