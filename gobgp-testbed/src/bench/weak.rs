//! Compares the availability of vipcast and kube-vip on a weak cluster: slow API servers, a slow etcd, a leader that
//! pauses and a congested link. Both programs get the same variables and the same faults, one after the other.

mod case;
mod client;
mod rig;
mod trial;

use std::fmt::Write as _;

use anyhow::{Context, Result, bail};

use self::case::{CASES, Case};
use self::rig::Rig;
use self::trial::{Mode, Program, Trial};
use super::{description, report};
use crate::site::check_tools;

const HEADER: &str = "\
| Case | Mode | Program | Outage (s) | Moves | Resets | Requests/s | Requests/s at rest | New connections/s |
|---|---|---|---|---|---|---|---|---|";

/// What the command line selects. An option that is not given selects everything.
struct Options {
    programs: Vec<Program>,
    modes: Vec<Mode>,
    cases: Vec<&'static Case>,
}

impl Options {
    fn parse(arguments: &[&str]) -> Result<Self> {
        for pair in arguments.chunks(2) {
            if !matches!(pair, ["--program" | "--mode" | "--case", _]) {
                bail!("bench weak accepts --program NAME, --mode NAME and --case NAME, got {:?}", pair.join(" "));
            }
        }
        Ok(Self {
            programs: choose(arguments, "--program", &Program::ALL, Program::name)?,
            modes: choose(arguments, "--mode", &Mode::ALL, Mode::name)?,
            cases: choose(arguments, "--case", &Vec::from_iter(CASES), |case| case.name)?,
        })
    }
}

/// The choices that `option` names, or all of them.
fn choose<T: Copy>(arguments: &[&str], option: &str, choices: &[T], name: fn(T) -> &'static str) -> Result<Vec<T>> {
    let names: Vec<&str> = choices.iter().copied().map(name).collect();
    let mut chosen = Vec::new();
    for pair in arguments.chunks(2) {
        if let [key, value] = pair
            && *key == option
        {
            let choice = choices.iter().copied().find(|choice| name(*choice) == *value);
            chosen.push(choice.with_context(|| format!("{option} takes one of {}, got {value:?}", names.join(", ")))?);
        }
    }
    Ok(if chosen.is_empty() { choices.to_vec() } else { chosen })
}

/// Runs the benchmark, and writes `weak.md`.
///
/// # Errors
/// If an option is invalid, or a program is missing or does not serve on the calm cluster.
pub fn run(arguments: &[&str]) -> Result<()> {
    let options = Options::parse(arguments)?;
    check_tools()?;
    let description = description()?;
    let mut rig = Rig::start()?;
    // Only the logs can explain a bad row.
    rig.cluster.site.lab.run.keep_logs();

    let mut text = format!("{description}\n\n{HEADER}\n");
    println!("logs: {}\n{HEADER}", rig.cluster.site.lab.run.dir().display());
    for case in &options.cases {
        for mode in options.modes.iter().filter(|mode| case.setup.applies_to(**mode)) {
            for program in options.programs.iter().filter(|program| case.setup.runs_with(**program)) {
                let label = format!("{} | {} | {}", case.name, mode.name(), program.name());
                let figures = Trial::run(&mut rig, case, *mode, *program).context(label.clone())?;
                println!("| {label} | {figures} |");
                writeln!(text, "| {label} | {figures} |")?;
            }
        }
    }
    for case in &options.cases {
        write!(text, "\n- `{}`: {}", case.name, case.description)?;
    }
    report::write("weak.md", &(text + "\n"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_option_narrows_only_its_own_choice() {
        let options = Options::parse(&["--mode", "bgp", "--mode", "arp"]).unwrap();
        assert_eq!(options.modes, [Mode::Bgp, Mode::Arp]);
        assert_eq!(options.programs, Program::ALL);
        assert_eq!(options.cases.len(), CASES.len());
        for invalid in [&["--mode"][..], &["--mode", "ndp"], &["boot"], &["--runs", "2"]] {
            assert!(Options::parse(invalid).is_err(), "{invalid:?}");
        }
    }
}
