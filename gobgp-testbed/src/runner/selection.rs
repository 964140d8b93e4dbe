//! The scenarios that a command line selects, and the rules by which they are judged.

use std::collections::BTreeSet;

use anyhow::{Result, ensure};

use super::options::Options;
use crate::outcome::Outcome;
use crate::scenarios::tags::{Prerequisite, Tier};
use crate::scenarios::{Scenario, all};

/// What fails a scenario, and what earns it a second attempt.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Rules {
    /// The verdict does not depend on the machine's speed.
    Gate,
    /// Timing bounds count too.
    Full,
}

impl Rules {
    /// The outcome that counts.
    pub(super) fn judge(self, outcome: Outcome) -> Outcome {
        if self == Self::Gate && outcome == Outcome::TimingFailed { Outcome::Passed } else { outcome }
    }

    pub(super) fn may_retry(self, outcome: Outcome) -> bool {
        match outcome {
            Outcome::Starved => true,
            Outcome::SetupFailed | Outcome::TimingFailed => self == Self::Full,
            Outcome::Passed | Outcome::Skipped | Outcome::Failed => false,
        }
    }
}

/// The scenarios of one test run.
#[derive(Debug)]
pub(super) struct Selection {
    pub(super) scenarios: Vec<&'static Scenario>,
    pub(super) rules: Rules,
}

impl Selection {
    /// The scenarios that match a name or an area or, without either, those of the tier. Scenarios of the gate keep
    /// its rules and programs when they are named, so that a failure can be repeated.
    pub(super) fn new(options: &Options<'_>) -> Result<Self> {
        for filter in &options.filters {
            let is_known = all().any(|scenario| matches_filter(scenario.name, filter));
            ensure!(is_known, "no scenario matches {filter:?}; see `gobgp-testbed/run list`");
        }
        let scenarios: Vec<&Scenario> = all().filter(|scenario| is_selected(scenario, options)).collect();
        let exceeds_gate = scenarios.iter().any(|scenario| scenario.tags.tier == Tier::Full);
        let rules = if exceeds_gate || options.tier == Tier::Full { Rules::Full } else { Rules::Gate };
        Ok(Self { scenarios, rules })
    }

    /// What must be built, in that order.
    pub(super) fn prerequisites(&self) -> BTreeSet<Prerequisite> {
        let mut needed: BTreeSet<_> = self.scenarios.iter().filter_map(|scenario| scenario.tags.prerequisite).collect();
        if self.rules == Rules::Full {
            needed.insert(Prerequisite::FullSuite);
        }
        needed
    }
}

fn is_selected(scenario: &Scenario, options: &Options<'_>) -> bool {
    if options.is_whole_tier() {
        return scenario.tags.tier <= options.tier;
    }
    let is_named = options.filters.iter().any(|filter| matches_filter(scenario.name, filter));
    is_named || options.areas.iter().any(|area| area.contains(scenario))
}

/// A filter that is a complete name selects only that scenario. Any other filter matches as a substring.
fn matches_filter(name: &str, filter: &str) -> bool {
    let is_complete_name = all().any(|scenario| scenario.name == filter);
    if is_complete_name { name == filter } else { name.contains(filter) }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::readme::repository_file;
    use crate::scenarios::AREAS;

    fn select(arguments: &[&str]) -> Result<Selection> {
        Selection::new(&Options::parse(arguments)?)
    }

    fn names(arguments: &[&str]) -> Vec<&'static str> {
        select(arguments).unwrap().scenarios.iter().map(|scenario| scenario.name).collect()
    }

    #[test]
    fn the_full_suite_runs_with_all_or_by_name() {
        let gate = names(&[]);
        assert!(gate.contains(&"75-fabric-upgrade-latest"));
        assert!(!gate.contains(&"82-metallb-vrf"));
        assert_eq!(names(&["--all"]).len(), all().count());
        assert_eq!(names(&["82-metallb-vrf"]), ["82-metallb-vrf"]);
    }

    #[test]
    fn a_mistyped_name_is_an_error_beside_a_correct_one() {
        assert!(select(&["03-kill", "03-kil1"]).is_err());
    }

    #[test]
    fn an_area_adds_its_scenarios_of_all_tiers_to_the_named_ones() {
        let selected = names(&["--area", "bfd", "03-kill"]);
        let mut expected = names(&["-bfd-"]);
        expected.push("03-kill");
        assert_eq!(selected, expected);
    }

    #[test]
    fn timing_bounds_count_with_all_and_beyond_the_gate() {
        let rules = |arguments| select(arguments).unwrap().rules;
        for arguments in [&[][..], &["--quick"], &["03-kill"]] {
            assert_eq!(rules(arguments), Rules::Gate, "{arguments:?}");
        }
        for arguments in [&["--all"][..], &["--all", "03-kill"], &["03-kill", "60-many"], &["--area", "bfd"]] {
            assert_eq!(rules(arguments), Rules::Full, "{arguments:?}");
        }
    }

    #[test]
    fn the_gate_ignores_only_timing_and_retries_only_after_a_stall() {
        for outcome in Outcome::ALL {
            assert_eq!(Rules::Full.judge(outcome), outcome);
            assert_eq!(Rules::Gate.judge(outcome) != outcome, outcome == Outcome::TimingFailed, "{outcome}");
            assert_eq!(Rules::Gate.may_retry(outcome), outcome == Outcome::Starved, "{outcome}");
        }
    }

    #[test]
    fn the_gate_builds_only_the_release() {
        assert_eq!(select(&[]).unwrap().prerequisites(), [Prerequisite::Release].into());
        assert_eq!(select(&["--quick"]).unwrap().prerequisites(), BTreeSet::new());
    }

    #[test]
    fn every_area_is_documented_and_has_a_scenario_in_the_gate() {
        let guide = repository_file("docs/CONTRIBUTING.md").unwrap();
        let gate = select(&[]).unwrap().scenarios;
        for area in AREAS {
            let name = area.name;
            assert!(guide.contains(&format!("`{name}`")), "{name}");
            assert!(gate.iter().any(|scenario| area.contains(scenario)), "{name}");
        }
    }

    #[test]
    fn the_gate_has_the_guards_that_its_design_names() {
        let page = repository_file("docs/design/testing.md").unwrap();
        let section = page.split("\n## ").find(|section| section.starts_with("Gate\n")).unwrap();
        let code_spans = section.split('`').skip(1).step_by(2);
        let guards: Vec<&str> = code_spans.filter(|span| span.starts_with(|c: char| c.is_ascii_digit())).collect();
        assert!(!guards.is_empty());

        let gate = names(&[]);
        for guard in guards {
            assert!(gate.contains(&guard), "{guard}");
        }
    }
}
