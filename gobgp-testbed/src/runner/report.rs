//! The retries and the summary of a test run.

use std::collections::BTreeMap;
use std::fmt;
use std::path::PathBuf;
use std::time::Duration;

use super::selection::Rules;
use crate::outcome::{ERROR_PREFIX, Outcome, STALL_PREFIX, TIMING_PREFIX};

/// The summary quotes this many lines from each end of an error. The first name the step that failed, and the last are
/// a failed command's own error message.
const QUOTED_LINES: usize = 5;

/// One attempt at a scenario.
#[derive(Debug)]
pub(super) struct Attempt {
    pub(super) name: &'static str,
    pub(super) outcome: Outcome,
    pub(super) duration: Duration,
    pub(super) log: PathBuf,
    /// The line that reports a stall of the machine, if there was one.
    pub(super) stall: Option<String>,
    /// The lines that the summary quotes; see [`cause`].
    pub(super) cause: Vec<String>,
}

impl Attempt {
    fn describe(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        writeln!(f, "{}, log: {}", self.outcome, self.log.display())?;
        self.stall.iter().chain(&self.cause).try_for_each(|line| writeln!(f, "    {line}"))
    }
}

/// Selects the line of a scenario's output that reports a stall.
pub(super) fn stall(output: &str) -> Option<String> {
    output.lines().map(str::trim).find(|line| line.starts_with(STALL_PREFIX)).map(str::to_owned)
}

/// Selects the lines of a scenario's output that explain its failure.
pub(super) fn cause(outcome: Outcome, output: &str) -> Vec<String> {
    let lines = output.lines().map(str::trim);
    let mut quote: Vec<&str> = match outcome {
        Outcome::Passed | Outcome::Skipped => Vec::new(),
        Outcome::TimingFailed => lines.filter(|line| line.starts_with(TIMING_PREFIX)).collect(),
        Outcome::Failed | Outcome::SetupFailed | Outcome::Starved => error_lines(output),
    };

    // Omit the middle of a long quote.
    let tail_start = tail_start(&quote);
    if tail_start > QUOTED_LINES {
        quote.splice(QUOTED_LINES..tail_start, ["[...]"]);
    }
    quote.into_iter().map(str::to_owned).collect()
}

/// The error that the worker printed last. A worker that crashed printed none, and its output ends with the panic.
fn error_lines(output: &str) -> Vec<&str> {
    if let Some((_, error)) = output.rsplit_once(ERROR_PREFIX) {
        return error.lines().collect();
    }
    let mut lines: Vec<&str> = output.lines().map(str::trim).collect();
    lines.split_off(tail_start(&lines))
}

/// The index of the first line that is quoted from the end.
const fn tail_start(lines: &[&str]) -> usize {
    lines.len().saturating_sub(QUOTED_LINES)
}

/// All attempts of a test run.
#[derive(Debug)]
pub(super) struct Report {
    /// The first attempt at each job.
    first: Vec<Attempt>,
    /// The second attempts, at most one for each scenario.
    retries: Vec<Attempt>,
}

impl Report {
    /// Completes a run by calling `retry` once, with the scenarios whose outcome allows it.
    pub(super) fn with_retries(
        first: Vec<Attempt>,
        rules: Rules,
        retry: impl FnOnce(&[&'static str]) -> Vec<Attempt>,
    ) -> Self {
        let failures = first.iter().filter(|attempt| rules.may_retry(attempt.outcome));
        let names: Vec<&'static str> = failures.map(|attempt| attempt.name).collect();
        let retries = retry(&names);
        Self { first, retries }
    }

    /// Completes a run in which every attempt counts.
    pub(super) const fn without_retries(first: Vec<Attempt>) -> Self {
        Self { first, retries: Vec::new() }
    }

    /// Prints how often each scenario passed, if any ran more than once.
    fn describe_repetitions(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut outcomes: BTreeMap<&str, Vec<Outcome>> = BTreeMap::new();
        for attempt in &self.first {
            outcomes.entry(attempt.name).or_default().push(attempt.outcome);
        }
        let has_repetitions = outcomes.len() < self.first.len();
        if !has_repetitions {
            return Ok(());
        }
        for (name, outcomes) in outcomes {
            let passed = outcomes.iter().filter(|outcome| **outcome == Outcome::Passed).count();
            writeln!(f, "{name}: passed {passed} of {}", outcomes.len())?;
        }
        Ok(())
    }

    fn retry_of(&self, first: &Attempt) -> Option<&Attempt> {
        self.retries.iter().find(|retry| retry.name == first.name)
    }

    /// The attempt that counts for each scenario. A skipped retry does not clear a failure.
    pub(super) fn results(&self) -> impl Iterator<Item = &Attempt> {
        self.first.iter().map(|first| match self.retry_of(first) {
            Some(retry) if retry.outcome != Outcome::Skipped => retry,
            Some(_) | None => first,
        })
    }

    fn count_results(&self, outcome: Outcome) -> usize {
        self.results().filter(|attempt| attempt.outcome == outcome).count()
    }

    /// The number of scenarios that were retried after a first attempt with this outcome.
    fn count_retried_after(&self, outcome: Outcome) -> usize {
        self.first.iter().filter(|first| first.outcome == outcome && self.retry_of(first).is_some()).count()
    }

    pub(super) fn is_success(&self) -> bool {
        !self.results().any(|attempt| attempt.outcome.is_failure())
    }

    /// Whether any attempt failed, even if its retry passed.
    pub(super) fn needs_logs(&self) -> bool {
        self.first.iter().any(|attempt| attempt.outcome.is_failure())
    }
}

impl fmt::Display for Report {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for first in &self.first {
            match first.outcome {
                Outcome::Passed => {}
                Outcome::Skipped => writeln!(f, "{}: skipped", first.name)?,
                Outcome::Failed | Outcome::SetupFailed | Outcome::TimingFailed | Outcome::Starved => {
                    write!(f, "{}: ", first.name)?;
                    first.describe(f)?;
                }
            }
            if let Some(retry) = self.retry_of(first) {
                write!(f, "  retry: ")?;
                retry.describe(f)?;
            }
        }
        self.describe_repetitions(f)?;

        let setup = self.count_retried_after(Outcome::SetupFailed);
        let timing = self.count_retried_after(Outcome::TimingFailed);
        let starved = self.count_retried_after(Outcome::Starved);
        writeln!(f, "{} retried ({setup} set-up, {timing} timing, {starved} starved)", self.retries.len())?;

        let passed = self.count_results(Outcome::Passed);
        let skipped = self.count_results(Outcome::Skipped);
        write!(f, "{passed} passed, {} failed, {skipped} skipped", self.first.len() - passed - skipped)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::outcome::Outcome::{Failed, Passed, SetupFailed, Skipped, Starved, TimingFailed};

    /// A report on the scenarios `a`, `b` and so on with these first outcomes, whose retries all end in `on_retry`.
    fn run(first: &[Outcome], on_retry: Outcome) -> Report {
        let attempt = |name, outcome, dir| Attempt {
            name,
            outcome,
            duration: Duration::ZERO,
            log: format!("{dir}{name}.log").into(),
            stall: if outcome == Starved { stall(&format!("figure\n  {STALL_PREFIX}CPU 900 ms\n")) } else { None },
            cause: cause(outcome, &format!("    {TIMING_PREFIX}too slow\ndiagnostics\n  {ERROR_PREFIX}no route\n")),
        };
        let first =
            ["a", "b", "c", "d", "e", "f"].into_iter().zip(first).map(|(name, outcome)| attempt(name, *outcome, ""));
        Report::with_retries(first.collect(), Rules::Full, |names| {
            names.iter().map(|name| attempt(*name, on_retry, "retry/")).collect()
        })
    }

    #[test]
    fn a_correctness_failure_is_never_retried() {
        let report = run(&[Passed, Failed], Passed);
        assert!(!report.is_success());
        assert_eq!(report.retries.len(), 0);
    }

    #[test]
    fn only_a_passing_retry_clears_a_failure_and_its_logs_are_kept() {
        for first in [SetupFailed, TimingFailed, Starved] {
            for retry in Outcome::ALL {
                let report = run(&[first], retry);
                assert_eq!(report.is_success(), retry == Passed, "{report}");
                assert!(report.needs_logs(), "{report}");
            }
        }
    }

    #[test]
    fn every_repetition_counts() {
        let attempt = |(name, outcome): (&'static str, Outcome)| Attempt {
            name,
            outcome,
            duration: Duration::ZERO,
            log: "a.2.log".into(),
            stall: None,
            cause: Vec::new(),
        };
        let attempts = [("b", Passed), ("a", Passed), ("a", TimingFailed), ("b", Passed)];
        let report = Report::without_retries(attempts.map(attempt).into());
        let expected = "\
a: FAILED (timing), log: a.2.log
a: passed 1 of 2
b: passed 2 of 2
0 retried (0 set-up, 0 timing, 0 starved)
3 passed, 1 failed, 0 skipped";
        assert!(!report.is_success());
        assert_eq!(report.to_string(), expected);
    }

    #[test]
    fn a_skip_does_not_fail_the_run() {
        let report = run(&[Passed, Skipped], Failed);
        assert!(report.is_success());
        assert!(!report.needs_logs());
    }

    #[test]
    fn a_long_error_is_quoted_from_both_ends_and_a_crash_from_the_end() {
        let lines = |count: u8| (1..=count).map(|number| format!("{number}\n")).collect::<String>();
        let quoted = |output: &str| cause(Failed, output).join(" ");
        assert_eq!(quoted(&format!("diagnostics\n  {ERROR_PREFIX}{}", lines(10))), "1 2 3 4 5 6 7 8 9 10");
        assert_eq!(quoted(&format!("diagnostics\n  {ERROR_PREFIX}{}", lines(20))), "1 2 3 4 5 [...] 16 17 18 19 20");
        assert_eq!(quoted(&lines(20)), "16 17 18 19 20");
    }

    #[test]
    fn the_summary_counts_retries_and_skips_and_names_both_logs() {
        let expected = "\
b: skipped
c: FAILED, log: c.log
    no route
d: FAILED (set-up), log: d.log
    no route
  retry: passed, log: retry/d.log
e: FAILED (timing), log: e.log
    timing bound missed: too slow
  retry: passed, log: retry/e.log
f: FAILED (starved), log: f.log
    machine stalled: CPU 900 ms
    no route
  retry: passed, log: retry/f.log
3 retried (1 set-up, 1 timing, 1 starved)
4 passed, 1 failed, 1 skipped";
        assert_eq!(run(&Outcome::ALL, Passed).to_string(), expected);
    }
}
