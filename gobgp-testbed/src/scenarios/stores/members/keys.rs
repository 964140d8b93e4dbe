//! `vipcast check` contacts the other members, and reports those whose key differs from the local one.

use std::fs;
use std::path::Path;

use anyhow::{Context, Result, ensure};

use super::SECRET;
use crate::host::Host;
use crate::lab::management_address;
use crate::parts::vipcast::{MEMBER_PORT, VipcastSpec};
use crate::site::Site;
use crate::support::preflight::{Finding, Verdict, inspect};

/// The member on which the check runs, and the members that it contacts.
const LOCAL_MEMBER: u8 = 3;
const REMOTE_MEMBERS: [u8; 2] = [1, 2];

/// Runs the check beside three running members: with the local member's configuration, and with a copy of it that
/// names another key.
pub(super) fn expect_key_mismatch_reported(site: &Site) -> Result<()> {
    let node = site.node(LOCAL_MEMBER)?;
    let config = node.file("vip.yaml");
    expect_members_finding(node, &config, &Finding::new(Verdict::Good, "all 3 members are reachable"))?;

    let other_config = node.file("other.yaml");
    fs::write(node.file("other.key"), SECRET.to_uppercase())?;
    let other_text = fs::read_to_string(&config)?.replace("members.key", "other.key");
    fs::write(&other_config, other_text)?;
    let problems = REMOTE_MEMBERS.map(|number| {
        format!("n{number} ({}:{MEMBER_PORT}): the member uses a different key or none", management_address(number))
    });
    expect_members_finding(node, &other_config, &Finding::new(Verdict::Wrong, problems.join("; ")))
}

fn expect_members_finding(node: &Host, config: &Path, expected: &Finding) -> Result<()> {
    let findings = inspect(node, &VipcastSpec::start_command().flag("config", config.display()))?.checks;
    let finding = findings.get("members").context("the status has no members")?;
    ensure!(finding == expected, "check reported {finding:?} instead of {expected:?}");
    Ok(())
}
