//! The arguments of `testbed test`.

use anyhow::{Context, Result, bail};

use crate::scenarios::Area;
use crate::scenarios::tags::Tier;

/// The parsed command line.
#[derive(Debug, Default, PartialEq, Eq)]
pub(super) struct Options<'a> {
    /// The last tier that runs if there are no filters or areas.
    pub(super) tier: Tier,
    /// Scenario names or parts of them, which select from all tiers.
    pub(super) filters: Vec<&'a str>,
    /// Areas, which select from all tiers too.
    pub(super) areas: Vec<Area>,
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
                "--all" => options.tier = Tier::Full,
                "--quick" => options.tier = Tier::Quick,
                "--area" => options.areas.push(arguments.next().unwrap_or_default().parse()?),
                "--workers" => options.workers = Some(parse_count(argument, arguments.next())?),
                "--repeat" => options.repeat = Some(parse_count(argument, arguments.next())?),
                _ if argument.starts_with("--") => {
                    bail!("test accepts --all, --quick, --area NAME, --workers N and --repeat N, got {argument:?}")
                }
                _ => options.filters.push(argument),
            }
        }
        Ok(options)
    }

    pub(super) const fn is_whole_tier(&self) -> bool {
        self.filters.is_empty() && self.areas.is_empty()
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
        let parsed =
            Options::parse(&["72", "--repeat", "10", "bfd", "--all", "--area", "ARP", "--workers", "1"]).unwrap();
        assert_eq!(
            parsed,
            Options {
                tier: Tier::Full,
                areas: vec![Area { name: "arp", scenarios: &[] }],
                filters: vec!["72", "bfd"],
                workers: Some(1),
                repeat: Some(10)
            }
        );
        for invalid in [
            &["--repeat"][..],
            &["--repeat", "0"],
            &["--workers", "bfd"],
            &["--often"],
            &["--area"],
            &["--area", "bpg"],
        ] {
            assert!(Options::parse(invalid).is_err(), "{invalid:?}");
        }
    }
}
