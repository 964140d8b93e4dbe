//! The arguments of `testbed test`.

use anyhow::{Context, Result, bail};

use super::tier::Tier;

/// The parsed command line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Options<'a> {
    /// The last tier that runs if there are no filters.
    pub(super) tier: Tier,
    /// Scenario names or parts of them, which select from both tiers.
    pub(super) filters: Vec<&'a str>,
    /// The default depends on the number of CPUs.
    pub(super) workers: Option<usize>,
    /// How often each scenario runs, without retries.
    pub(super) repeat: Option<usize>,
}

impl<'a> Options<'a> {
    pub(super) fn parse(arguments: &[&'a str]) -> Result<Self> {
        let mut options = Self::default();
        let mut arguments = arguments.iter().copied();
        while let Some(argument) = arguments.next() {
            match argument {
                "--all" => options.tier = Tier::Second,
                "--workers" => options.workers = Some(parse_count(argument, arguments.next())?),
                "--repeat" => options.repeat = Some(parse_count(argument, arguments.next())?),
                _ if argument.starts_with("--") => {
                    bail!("test accepts --all, --workers N and --repeat N, got {argument:?}")
                }
                _ => options.filters.push(argument),
            }
        }
        Ok(options)
    }
}

/// Parses the value of `option`, which must be a positive number.
fn parse_count(option: &str, value: Option<&str>) -> Result<usize> {
    let value = value.unwrap_or_default();
    let count = value.parse().ok().filter(|count| *count > 0);
    count.with_context(|| format!("{option} takes a number of at least 1, got {value:?}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn options_and_names_come_in_any_order() {
        let parsed = Options::parse(&["72", "--repeat", "10", "bfd", "--all", "--workers", "1"]).unwrap();
        assert_eq!(
            parsed,
            Options { tier: Tier::Second, filters: vec!["72", "bfd"], workers: Some(1), repeat: Some(10) }
        );
        for invalid in [&["--repeat"][..], &["--repeat", "0"], &["--workers", "bfd"], &["--often"]] {
            assert!(Options::parse(invalid).is_err(), "{invalid:?}");
        }
    }
}
