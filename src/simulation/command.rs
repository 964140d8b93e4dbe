//! The commands of `gobgp-testbed/run simulate`.

use std::collections::BTreeSet;
use std::ops::Range;
use std::panic::catch_unwind;

use super::checker::Exception;
use super::defect::Defect;
use super::scenario::Scenario;
use super::trace::Level;
use super::{outages, parallel_map, run, shrink, summary};

const USAGE: &str = "usage: simulate N | [churn] FIRST..END | trace N | defects [FIRST..END] | all FIRST..END | \
    outages [update | TIMERS STATE EVENT COLUMN]";
/// The seeds among which each defect must show.
const DEFECT_SEEDS: Range<u64> = 0..20_000;

#[derive(PartialEq)]
enum Verdict {
    Passed { seed: u64, exceptions: BTreeSet<Exception> },
    Failed,
}

impl Verdict {
    fn is_excused(&self) -> bool {
        matches!(self, Self::Passed { exceptions, .. } if !exceptions.is_empty())
    }
}

/// Runs the command with these arguments.
pub fn execute(args: &[&str]) -> Result<(), String> {
    match args {
        ["defects"] => find_defects(),
        ["defects", seeds] => find_defects().and(execute(&[seeds])),
        ["all", seeds] => execute(&["defects", seeds]).and(outages::check()),
        ["outages"] => outages::check(),
        ["outages", "update"] => outages::update(),
        ["outages", timers, state, event, column] => outages::trace([timers, state, event], column),
        ["trace", seed] => {
            let seed = parse_seed(seed)?;
            let run = shrink(seed, run(seed, None, Level::Details), Level::Details);
            print!("{}{}", run.trace, summary(seed, &run));
            Ok(())
        }
        ["churn", seeds] => check_seeds(parse_seeds(seeds)?, |seed| Scenario::new(*seed).topology.has_churn),
        [seeds] => check_seeds(parse_seeds(seeds)?, |_| true),
        _ => Err(USAGE.to_owned()),
    }
}

fn parse_seed(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| format!("invalid seed '{text}'; {USAGE}"))
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    match text.split_once("..") {
        Some((first, end)) => Ok(parse_seed(first)?..parse_seed(end)?),
        None => Ok(parse_seed(text)?..parse_seed(text)?.saturating_add(1)),
    }
}

/// Runs the selected seeds on all CPUs.
fn check_seeds(seeds: Range<u64>, is_selected: fn(&u64) -> bool) -> Result<(), String> {
    let selected: Vec<u64> = seeds.clone().filter(is_selected).collect();
    if selected.is_empty() {
        return Err(format!("the range {seeds:?} has no seed to run"));
    }
    let verdicts = parallel_map(&selected, |seed| check_seed(*seed));

    let failed = verdicts.iter().filter(|verdict| **verdict == Verdict::Failed).count();
    let excused = verdicts.iter().filter(|verdict| verdict.is_excused()).count();
    println!("seeds {seeds:?}: {} passed, {failed} failed, {excused} needed an exception", verdicts.len() - failed);
    print_exceptions(&verdicts);
    if failed == 0 { Ok(()) } else { Err("`gobgp-testbed/run simulate trace N` explains a failure".to_owned()) }
}

/// Prints how many seeds have passed only because of each exception, and the first of them.
fn print_exceptions(verdicts: &[Verdict]) {
    println!("{:<22}{:>7}  first seed", "exception", "seeds");
    for exception in Exception::ALL {
        let excused_seeds = verdicts.iter().filter_map(|verdict| match verdict {
            Verdict::Passed { seed, exceptions } if exceptions.contains(&exception) => Some(*seed),
            Verdict::Passed { .. } | Verdict::Failed => None,
        });
        let first = excused_seeds.clone().min().map_or_else(|| "-".to_owned(), |seed| seed.to_string());
        println!("{:<22}{:>7}  {first}", format!("{exception:?}"), excused_seeds.count());
    }
}

fn check_seed(seed: u64) -> Verdict {
    let Ok(run) = catch_unwind(|| run(seed, None, Level::Off)) else {
        println!("seed {seed}: panicked");
        return Verdict::Failed;
    };
    if run.violation.is_none() {
        return Verdict::Passed { seed, exceptions: run.exceptions };
    }
    print!("{}", summary(seed, &shrink(seed, run, Level::Off)));
    Verdict::Failed
}

/// Finds for each defect a seed that breaks the expected property, and passes without the defect.
fn find_defects() -> Result<(), String> {
    let mut missed = Vec::new();
    for (defect, property) in Defect::ALL {
        let mut seeds = DEFECT_SEEDS.filter(|seed| defect.can_show_in(&Scenario::new(*seed).topology));
        let outcome = |seed, defect| run(seed, defect, Level::Off).property();
        match seeds.find(|seed| outcome(*seed, Some(defect)) == Some(property) && outcome(*seed, None).is_none()) {
            Some(seed) => println!("injected defect {defect:?} breaks {property:?} in seed {seed}"),
            None => missed.push(defect),
        }
    }
    if missed.is_empty() { Ok(()) } else { Err(format!("no seed finds the injected defects {missed:?}")) }
}
