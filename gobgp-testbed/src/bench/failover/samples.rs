//! Failover samples, their summary statistics and their CSV form.

use std::fmt::Write as _;
use std::time::Duration;

use anyhow::{Context, Result};

use super::case::Case;
use crate::clock::as_millis;

/// The impact of one failure on the client behind one router.
#[derive(Debug, Clone, PartialEq)]
pub(super) struct Sample {
    /// The program under test.
    pub program: String,
    pub case: Case,
    /// The name of the router in front of the client, which is a column of the report.
    pub router: String,
    pub run: u32,
    /// The client outage or, for a router that forwards no traffic, the time until its best path changed. `None` if no
    /// node took over within [`super::LIMIT`].
    pub outage: Option<Duration>,
    /// Replies from the old leader after the first reply from the new one.
    pub stale_replies: usize,
    /// Number of leader changes.
    pub moves: u64,
}

/// Statistics over several runs of one case.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Summary {
    pub runs: usize,
    /// The upper median; `None` if traffic did not recover.
    pub median: Option<Duration>,
    /// The longest outage; `None` if traffic did not recover in some run.
    pub worst: Option<Duration>,
}

/// Summarizes the selected samples, if any.
pub(super) fn summary(samples: &[Sample], is_selected: impl Fn(&Sample) -> bool) -> Option<Summary> {
    let selected_samples = samples.iter().filter(|sample| is_selected(sample));
    let mut outages: Vec<Option<Duration>> = selected_samples.map(|sample| sample.outage).collect();
    // A run that did not recover sorts after all others.
    outages.sort_unstable_by_key(|outage| (outage.is_none(), *outage));

    let runs = outages.len();
    let median = *outages.get(runs / 2)?;
    let worst = *outages.last()?;
    Some(Summary { runs, median, worst })
}

/// Removes duplicates, preserving order.
pub(super) fn distinct<T: PartialEq>(items: impl Iterator<Item = T>) -> Vec<T> {
    let mut unique = Vec::new();
    for item in items {
        if !unique.contains(&item) {
            unique.push(item);
        }
    }
    unique
}

/// Formats milliseconds, with one decimal below 10.
pub(super) fn format_millis(time: Duration) -> String {
    let millis = as_millis(time);
    if millis < 10.0 { format!("{millis:.1}") } else { format!("{millis:.0}") }
}

/// Formats the samples as CSV, one per line. `silence_ms` is the outage, which is empty if traffic did not recover, and
/// `strays` is the number of stale replies.
pub(super) fn csv(samples: &[Sample]) -> String {
    let mut text = "program,case,router,run,silence_ms,strays,moves\n".to_owned();
    for Sample { program, case, router, run, outage, stale_replies, moves } in samples {
        let outage = outage.map(|time| format!("{:.1}", as_millis(time))).unwrap_or_default();
        let _ = writeln!(text, "\"{program}\",{case},{router},{run},{outage},{stale_replies},{moves}");
    }
    text
}

/// Parses the output of [`csv`].
pub(super) fn parse(text: &str) -> Result<Vec<Sample>> {
    let lines_after_header = text.lines().skip(1);
    lines_after_header.map(|line| parse_line(line).with_context(|| format!("invalid sample: {line:?}"))).collect()
}

fn parse_line(line: &str) -> Option<Sample> {
    // The program's name may have commas in it.
    let (program, rest) = line.strip_prefix('"')?.split_once("\",")?;
    let columns: Vec<&str> = rest.split(',').collect();
    let [case, router, run, outage, stale_replies, moves] = columns.try_into().ok()?;
    let outage = match outage {
        "" => None,
        millis => Some(Duration::from_secs_f64(millis.parse::<f64>().ok()? / 1000.0)),
    };
    Some(Sample {
        program: program.to_owned(),
        case: Case::ALL.into_iter().find(|candidate| candidate.to_string() == case)?,
        router: router.to_owned(),
        run: run.parse().ok()?,
        outage,
        stale_replies: stale_replies.parse().ok()?,
        moves: moves.parse().ok()?,
    })
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    /// A sample for vipcast behind BIRD.
    pub(in crate::bench::failover) fn sample(case: Case, run: u32, outage: Option<u64>) -> Sample {
        Sample {
            program: "vipcast".to_owned(),
            case,
            router: "bird".to_owned(),
            run,
            outage: outage.map(Duration::from_millis),
            stale_replies: 0,
            moves: 1,
        }
    }

    #[test]
    fn unbounded_outage_sorts_last() {
        let runs = [Some(5), None, Some(1), Some(3)];
        let samples: Vec<Sample> = (1..).zip(runs).map(|(run, time)| sample(Case::Killed, run, time)).collect();
        let millis = Duration::from_millis;
        let all = summary(&samples, |_| true);
        assert_eq!(all, Some(Summary { runs: 4, median: Some(millis(5)), worst: None }));
        let single = summary(&samples, |sample| sample.run == 4);
        assert_eq!(single, Some(Summary { runs: 1, median: Some(millis(3)), worst: Some(millis(3)) }));
        assert_eq!(summary(&samples, |sample| sample.case == Case::Frozen), None);
    }

    #[test]
    fn csv_omits_unbounded_outages() {
        let samples = [sample(Case::Killed, 1, Some(5021)), sample(Case::UplinkSilent, 2, None)];
        let expected = "\
program,case,router,run,silence_ms,strays,moves
\"vipcast\",killed,bird,1,5021.0,0,1
\"vipcast\",uplink-silent,bird,2,,0,1
";
        assert_eq!(csv(&samples), expected);
        assert_eq!(parse(expected).unwrap(), samples);
        assert!(parse("heading\n\"vipcast\",unknown,bird,1,5021.0,0,1\n").is_err());
    }

    #[test]
    fn distinct_removes_duplicates() {
        assert_eq!(distinct([2, 1, 2, 3, 1].into_iter()), [2, 1, 3]);
    }
}
