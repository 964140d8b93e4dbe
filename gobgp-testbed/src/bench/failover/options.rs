//! The arguments of `testbed bench failover`, which select the topology, subjects and cases.

use std::path::{Path, PathBuf};

use anyhow::{Context, Result, bail, ensure};

use super::case::Case;
use super::keepalived;
use super::routers::Topology;
use super::subject::Subject;

/// Default number of runs per case.
const RUNS: u32 = 10;

/// The selected programs and cases.
#[derive(Debug, PartialEq, Eq)]
pub(super) struct Options {
    pub topology: Topology,
    /// A program to measure in addition to vipcast.
    extra_speaker: Option<PathBuf>,
    /// The number of runs per case.
    pub runs: u32,
    pub cases: Vec<Case>,
    /// The name of the only subject to measure.
    only_subject: Option<String>,
}

impl Options {
    pub(super) fn parse(args: &[&str]) -> Result<Self> {
        let topology = if args.contains(&"--fabric") { Topology::Fabric } else { Topology::Lan };
        // All other flags take a value.
        let pairs: Vec<&str> = args.iter().copied().filter(|arg| *arg != "--fabric").collect();

        let mut options = Self { topology, extra_speaker: None, runs: RUNS, cases: Vec::new(), only_subject: None };
        for pair in pairs.chunks(2) {
            match pair {
                ["--speaker", path] => options.extra_speaker = Some(PathBuf::from(path)),
                ["--runs", number] => options.runs = number.parse().context("--runs requires a number")?,
                ["--case", name] => options.cases.push(parse_case(name)?),
                ["--only", name] => options.only_subject = Some((*name).to_owned()),
                other => {
                    bail!(
                        "invalid arguments {other:?}; expected --fabric, or --speaker, --runs, --case or --only with a value"
                    )
                }
            }
        }

        ensure!(options.runs > 0, "--runs must be at least 1");
        if let Some(case) = options.cases.iter().find(|case| !case.exists_in(topology)) {
            bail!("the case {case} needs --fabric");
        }
        if options.cases.is_empty() {
            options.cases = cases_in(topology);
        }
        Ok(options)
    }

    fn selects(&self, subject: &str) -> bool {
        self.only_subject.as_ref().is_none_or(|only_subject| only_subject == subject)
    }

    /// VRRP needs a shared LAN, and is measured only with [`Case::CutOff`].
    pub(super) fn includes_keepalived(&self) -> bool {
        self.topology == Topology::Lan && self.selects(keepalived::NAME) && self.cases.contains(&Case::CutOff)
    }

    /// Whether the run measures all that the report shows, and nothing else. No other run may replace the report.
    pub(super) fn is_complete(&self) -> bool {
        let Self { topology, extra_speaker, runs, cases, only_subject } = self;
        let has_all_cases = *topology == Topology::Lan && *cases == cases_in(Topology::Lan);
        has_all_cases && extra_speaker.is_none() && *runs >= RUNS && only_subject.is_none()
    }

    /// The selected subjects. keepalived is not among them, because it is measured separately.
    pub(super) fn subjects(&self) -> Result<Vec<Subject>> {
        let mut subjects = Subject::vipcasts()?;
        if self.topology == Topology::Fabric {
            subjects.extend(subjects.first().map(Subject::with_path_fence));
        }
        if let Some(extra_speaker) = &self.extra_speaker {
            subjects.push(extra_subject(extra_speaker)?);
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

fn parse_case(name: &str) -> Result<Case> {
    let case = Case::ALL.into_iter().find(|case| case.to_string() == name);
    let case_names = Case::ALL.map(|case| case.to_string()).join(", ");
    case.with_context(|| format!("unknown case {name:?}; expected one of {case_names}"))
}

/// The subject for `--speaker`, named after its file.
fn extra_subject(path: &Path) -> Result<Subject> {
    let program = path.canonicalize().with_context(|| format!("failed to find {}", path.display()))?;
    let name = program.file_name().unwrap_or_default().to_string_lossy().into_owned();
    Ok(Subject { name, program, has_standby_routes: false, path_fence: None, has_heartbeats: false })
}

fn cases_in(topology: Topology) -> Vec<Case> {
    Case::ALL.into_iter().filter(|case| case.exists_in(topology)).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn arguments_select_cases() {
        let complete = Options {
            topology: Topology::Lan,
            extra_speaker: None,
            runs: RUNS,
            cases: cases_in(Topology::Lan),
            only_subject: None,
        };
        assert!(complete.is_complete());
        assert_eq!(Options::parse(&[]).unwrap(), complete);

        let args = ["--speaker", "/x", "--runs", "3", "--case", "killed", "--case", "cut-off", "--only", "x"];
        let partial = Options {
            topology: Topology::Lan,
            extra_speaker: Some(PathBuf::from("/x")),
            runs: 3,
            cases: vec![Case::Killed, Case::CutOff],
            only_subject: Some("x".to_owned()),
        };
        assert_eq!(Options::parse(&args).unwrap(), partial);
        assert!(!partial.is_complete());

        let on_fabric = Options::parse(&["--runs", "10", "--fabric"]).unwrap();
        assert!(!on_fabric.is_complete());
        assert_eq!(on_fabric.cases, Case::ALL.to_vec());
        assert!(Options::parse(&["--case", "leaf-uplink"]).is_err());
        for invalid in [&["--runs", "0"][..], &["--runs"], &["--runs", "x"], &["--case", "x"], &["x", "y"]] {
            assert!(Options::parse(invalid).is_err(), "{invalid:?}");
        }
    }
}
