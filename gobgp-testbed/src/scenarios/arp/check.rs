//! What `vipcast check` reports about the hosts that answer for the VIP on the LAN.

use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::fixture::start_nodes;
use crate::cluster::Cluster;
use crate::json::Lookup as _;
use crate::lab::{node_address, node_host_number, node_numbers};
use crate::lan::{self, Lan};
use crate::support::arp::lan_mac;
use crate::support::control::Control;
use crate::wait::TIMEOUT;
use crate::{clock, paths};

/// Draining the leader moves the VIP without loss. Afterwards `vipcast check` on each node reports its owner.
pub(super) fn drained(cluster: &mut Cluster) -> Result<()> {
    let mut lan = start_nodes(cluster, Vec::new())?;
    let holder = lan.settle(Duration::ZERO)?;
    let node = lan.cluster().site.node(holder)?.clone();
    let probe = lan.start_probe(lan::vip())?;
    probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;

    let from = clock::now();
    Control::of(&node).drain()?;
    let successor = lan.settle(Duration::ZERO)?;
    ensure!(successor != holder, "n{holder} is drained but still has the address");
    probe.wait_reply(successor, clock::now(), TIMEOUT)?;
    ensure!(probe.lost(from)? == 0, "{} pings were lost", probe.lost(from)?);

    expect_owner_reported(&mut lan, successor)
}

/// The owner sees no conflict. The other nodes name the owner, which they cannot tell from an unknown host by ARP.
fn expect_owner_reported(lan: &mut Lan<'_>, owner: u8) -> Result<()> {
    let owner_ip = node_address(owner);
    let owner_mac = lan_mac(node_host_number(owner));
    for number in node_numbers() {
        // Populate the neighbor table, so that the check can report the owner's IP address. Only the ARP exchange
        // matters, not the reply.
        let node = lan.cluster().site.node(number)?;
        let _ = node.exec("ping", &["-c", "1", "-W", "1", &owner_ip.to_string()]);

        let finding = conflict_finding(lan, number)?;
        let expected = if number == owner {
            "no address conflict".to_owned()
        } else {
            format!("{owner_mac} ({owner_ip}) answers: either the leader (see the lease below) or an unknown host")
        };
        ensure!(finding == expected, "n{number}: {finding:?} instead of {expected:?}");
    }
    Ok(())
}

/// Returns the finding of `vipcast check` about who answers for the VIP on the LAN.
fn conflict_finding(lan: &mut Lan<'_>, number: u8) -> Result<String> {
    let environment = lan.environment(number)?;
    let mut command = lan.cluster().site.node(number)?.command(paths::vipcast()?);
    command.args(["check", "--json"]).envs(environment);
    let check = find_conflict_check(command)?;
    check.get("finding").and_then(Value::as_str).map(str::to_owned).context("the check has no finding")
}

/// Runs a `vipcast check --json` command and returns the check for other hosts that answer for the VIP.
pub(super) fn find_conflict_check(command: Command) -> Result<Value> {
    let expected_name = format!("{} in the LAN", lan::vip());
    find_check(command, |name| name == expected_name)
}

/// Runs a `vipcast check --json` command and returns the first check whose name matches.
pub(super) fn find_check(mut command: Command, matches_name: impl Fn(&str) -> bool) -> Result<Value> {
    let output = command.output()?;
    let document: Value = serde_json::from_slice(&output.stdout).context("check prints no document")?;
    let check = document.items_at("/checks").iter().find(|check| matches_name(check.text_at("/check")));
    check.cloned().with_context(|| format!("not reported in {document:#}"))
}
