//! The rules and routes that the option installs, and their restoration after another program removes them.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::network::LAN;
use crate::clock;
use crate::events::event;
use crate::expect::print_timing;
use crate::host::Host;
use crate::process::Process;
use crate::wait::{self, TIMEOUT};

/// The routing protocol number with which vipcast marks its rules and routes.
const PROTOCOL: u8 = 118;
/// The routing table of the first interface, which has the route through the gateway.
const FIRST_TABLE: u32 = 1180;
/// The bound for removed state to return.
const RESTORE_BOUND: Duration = Duration::from_secs(2);
/// How long the rate of restorations is measured.
const RATE_OBSERVATION: Duration = Duration::from_secs(2);

/// Everything that the option may change: vipcast's nftables tables, the policy rules, its default routes and one
/// sysctl.
pub(super) fn kernel_state(node: &Host) -> Result<String> {
    let tables = node.exec("nft", &["list", "tables"])?;
    // The port filter's guard stays with an address that outlasts the process, with or without the option.
    let own_tables = tables.lines().filter(|line| line.contains("vipcast") && !line.contains("vipcast-ports-"));
    let mut state: Vec<String> = own_tables.map(str::to_owned).collect();
    for version in ["-4", "-6"] {
        state.push(node.ip(&format!("{version} rule show"))?);
        state.push(node.ip(&format!("{version} route show table all proto {PROTOCOL} default"))?);
    }

    state.push(node.exec("sysctl", &["-n", &format!("net.ipv4.conf.{LAN}.src_valid_mark")])?);
    Ok(state.concat())
}

/// Removes the rules and routes as systemd-networkd does. They return long before the periodic check.
pub(super) fn expect_removed_state_restored(node: &Host) -> Result<()> {
    let expected = kernel_state(node)?;
    let removals = [
        format!("-4 rule flush protocol {PROTOCOL}"),
        format!("-6 rule flush protocol {PROTOCOL}"),
        format!("-4 route flush table {FIRST_TABLE}"),
    ];
    for removal in &removals {
        let removed_at = clock::now();
        node.ip(removal)?;
        wait_state(node, &expected)?;
        print_timing(&format!("restored after ip {removal}"), clock::since(removed_at));
    }
    Ok(())
}

/// A program that removes a rule whenever it appears gets it back only once a second, after a burst.
pub(super) fn expect_restoration_rate_limited(node: &Host, vipcast: &Process) -> Result<()> {
    /// How often vipcast restores its state without delay.
    const BURST: u64 = 8;
    /// Deletes one of vipcast's policy rules, and fails if it has not been restored.
    const DELETE_RULE: &str = "-4 rule delete priority 1182";

    let expected = kernel_state(node)?;
    let started = clock::now();
    let mut removals = 0;

    // In both phases, each poll acts as the other program and deletes the rule.
    wait::until("vipcast to report the contest", TIMEOUT, || {
        if node.ip(DELETE_RULE).is_ok() {
            removals += 1;
        }
        vipcast.wait_log(&event("kernel_state_contested"), Duration::ZERO)
    })?;
    wait::holds("the restorations to be rate limited", RATE_OBSERVATION, || {
        if node.ip(DELETE_RULE).is_ok() {
            removals += 1;
        }
        // The first removal needs no restoration.
        let limit = 1 + BURST + clock::since(started).as_secs();
        ensure!(removals <= limit, "the rule was removed {removals} times");
        Ok(())
    })?;
    wait_state(node, &expected)
}

/// Waits briefly until [`kernel_state`] is `expected` again.
fn wait_state(node: &Host, expected: &str) -> Result<()> {
    wait::promptly("the kernel state to return", RESTORE_BOUND, || {
        let actual = kernel_state(node)?;
        ensure!(actual == expected, "expected\n{expected}\nfound\n{actual}");
        Ok(())
    })
}
