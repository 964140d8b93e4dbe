//! Compares two footprints with the table of differences in a migration guide.

use anyhow::{Context, Result, ensure};

use super::{Footprint, Observation};
use crate::parts::readme::repository_file;

/// The heading of the section with the table.
const HEADING: &str = "## What routers and nodes notice";

/// What was observed of only one of two programs.
#[derive(Debug, Default, PartialEq, Eq)]
struct Differences {
    only_replaced: Footprint,
    only_vipcast: Footprint,
}

/// Fails unless the guide at this path lists exactly the differences between the footprints.
pub(super) fn expect_listed(path: &str, replaced: &Footprint, vipcast: &Footprint) -> Result<()> {
    println!("    {} observations are the same", (replaced & vipcast).len());
    let listed = parse(&repository_file(path)?).with_context(|| format!("failed to read the table in {path}"))?;
    let mut errors = mismatches("the replaced program", &(replaced - vipcast), &listed.only_replaced);
    errors.extend(mismatches("vipcast", &(vipcast - replaced), &listed.only_vipcast));
    ensure!(errors.is_empty(), "the table in {path} is wrong:\n{}", errors.join("\n"));
    Ok(())
}

fn mismatches(program: &str, observed: &Footprint, listed: &Footprint) -> Vec<String> {
    let describe = |verdict: &str, Observation { subject, value }: &Observation| {
        format!("      {verdict} of {program} alone: {subject}: `{value}`")
    };
    let unlisted = observed.difference(listed).map(|observation| describe("observed but not listed", observation));
    let unobserved = listed.difference(observed).map(|observation| describe("listed but not observed", observation));
    unlisted.chain(unobserved).collect()
}

/// Each row has subjects that semicolons separate, the two programs' values as code spans, and a reason.
fn parse(guide: &str) -> Result<Differences> {
    /// The header and the line below it.
    const HEADER_LINES: usize = 2;

    let (_, section) = guide.split_once(HEADING).with_context(|| format!("there is no section {HEADING:?}"))?;
    let is_row = |line: &&str| line.starts_with('|');
    let table = section.lines().skip_while(|line| !is_row(line)).take_while(is_row);

    let mut differences = Differences::default();
    for row in table.skip(HEADER_LINES) {
        let cells: Vec<&str> = row.trim_matches('|').split('|').map(str::trim).collect();
        let [subjects, replaced, vipcast, reason] =
            cells.as_slice().try_into().with_context(|| format!("{row:?} does not have four cells"))?;
        ensure!(!reason.is_empty(), "{row:?} gives no reason");
        for subject in subjects.split(';').map(str::trim) {
            differences.only_replaced.extend(code_spans(replaced).map(|value| Observation::new(subject, value)));
            differences.only_vipcast.extend(code_spans(vipcast).map(|value| Observation::new(subject, value)));
        }
    }
    Ok(differences)
}

fn code_spans(cell: &str) -> impl Iterator<Item = &str> {
    cell.split('`').skip(1).step_by(2)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn guide(row: &str) -> String {
        format!("| other |\n{HEADING}\nText.\n\n| a | b | c | d |\n|---|---|---|---|\n{row}\n\n| later |\n")
    }

    #[test]
    fn a_row_applies_to_each_of_its_subjects() {
        let listed = parse(&guide("| Links; Rules | | `a`, `b c` | A `reason`. |")).unwrap();
        let pairs = [("Links", "a"), ("Links", "b c"), ("Rules", "a"), ("Rules", "b c")];
        let only_vipcast = pairs.map(|(subject, value)| Observation::new(subject, value)).into();
        assert_eq!(listed, Differences { only_replaced: Footprint::new(), only_vipcast });
    }

    #[test]
    fn a_row_needs_a_reason() {
        assert!(parse(&guide("| Links | `a` | `b` | |")).is_err());
    }

    #[test]
    fn both_missing_and_obsolete_rows_are_reported() {
        let one = |value| Footprint::from([Observation::new("Links", value)]);
        assert_eq!(mismatches("vipcast", &one("a"), &one("b")).len(), 2);
        assert!(mismatches("vipcast", &one("a"), &one("a")).is_empty());
    }
}
