//! Builds configurations for the tests of all areas.

#![expect(clippy::unwrap_used, reason = "a panic fails the test")]

use super::options::{OPTIONS, Spec};
use super::{Checked, Command, Config, ConfigErrors, HostFacts, RawConfig, check};

/// A minimal valid configuration.
pub(super) const BASE: &[(&str, &str)] =
    &[("bgp", "true"), ("controlplane", "true"), ("address", "10.88.0.40"), ("bgppeers", "10.0.0.1:65001")];

pub(super) fn spec(flag: &str) -> &'static Spec {
    OPTIONS.iter().find(|spec| spec.flag == flag).unwrap()
}

pub(super) fn raw(flags: &[(&str, &str)], variables: &[(&str, &str)]) -> RawConfig {
    let flags = flags.iter().map(|(flag, text)| (spec(flag), (*text).to_owned()));
    RawConfig::new(flags, variables.iter().map(|(name, text)| ((*name).to_owned(), (*text).to_owned())))
}

pub fn facts() -> HostFacts {
    HostFacts { host_name: Some("Node-1".to_owned()), ..HostFacts::default() }
}

/// Checks `BASE`, with the flags of the same name replaced. A list is replaced too, not added to.
pub fn checked(flags: &[(&str, &str)], variables: &[(&str, &str)], facts: &HostFacts) -> Result<Checked, ConfigErrors> {
    let kept = BASE.iter().filter(|(flag, _)| !flags.iter().any(|(other, _)| other == flag));
    let all: Vec<_> = kept.chain(flags).copied().collect();
    check(&raw(&all, variables), Command::Manager, facts)
}

pub fn config(flags: &[(&str, &str)], variables: &[(&str, &str)]) -> Config {
    checked(flags, variables, &facts()).unwrap().config
}
