//! Parses the worst-case outage table printed by `vipcast check`.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result};

/// The heading of the table.
const HEADING: &str = "failure ";
/// The width of its first column.
const NAME_COLUMN_WIDTH: usize = 38;

/// The longest outage for each failure, or `None` if it is unbounded.
pub type Outages = BTreeMap<String, Option<Duration>>;

/// Parses the output of `check`.
///
/// # Errors
/// If the table is missing or has an invalid row.
pub fn parse(text: &str) -> Result<Outages> {
    let from_heading = text.lines().skip_while(|line| !line.starts_with(HEADING));
    let rows = from_heading.skip(1).take_while(|line| !line.is_empty());
    let outages: Outages = rows.map(parse_row).collect::<Result<_>>()?;
    anyhow::ensure!(!outages.is_empty(), "no table in {text:?}");
    Ok(outages)
}

fn parse_row(line: &str) -> Result<(String, Option<Duration>)> {
    let (name, rest) =
        line.split_at_checked(NAME_COLUMN_WIDTH).with_context(|| format!("the row is too short: {line:?}"))?;
    let mut columns = rest.split_whitespace();
    let worst = match columns.next() {
        Some("unbounded") => None,
        Some(number) => {
            let seconds = number.parse().with_context(|| format!("invalid number: {line:?}"))?;
            let outage = Duration::try_from_secs_f64(seconds).with_context(|| format!("invalid duration: {line:?}"))?;
            Some(outage)
        }
        None => anyhow::bail!("the row has no outage: {line:?}"),
    };
    Ok((name.trim().to_owned(), worst))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_the_table_after_warnings() {
        let text = "warning: example\n0 errors, 1 warning\n\n\
failure                                max outage  recovery
vipcast stopped (SIGTERM)                   0.1 s  a
uplink without carrier, API in reach        5.3 s  b c
uplink silently lost, API in reach      unbounded  c

One failure at a time.
";
        let row = |name: &str, worst| (name.to_owned(), worst);
        let expected = [
            row("vipcast stopped (SIGTERM)", Some(Duration::from_millis(100))),
            row("uplink without carrier, API in reach", Some(Duration::from_millis(5300))),
            row("uplink silently lost, API in reach", None),
        ];
        assert_eq!(parse(text).unwrap(), Outages::from(expected));
        assert!(parse("no table").is_err());
    }
}
