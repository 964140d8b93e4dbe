//! Scenario 43-members: member election in ARP mode, configured like early kube-vip with `start -c /vip.yaml`.
//!
//! Without Kubernetes or etcd, the nodes (*members*) hold the lease by a majority vote among themselves.

pub(super) mod faults;
pub(super) mod first_member;
pub(super) mod generated;
mod keys;
pub(super) mod membership;

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::expect::hosts_with;
use crate::host::Host;
use crate::lab::Net;
use crate::lan::vip;
use crate::parts::probe::Probe;
use crate::parts::vipcast::MEMBER_PORT;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};

/// Interval between pings to the VIP.
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// Dual ownership during a handover: 30 ms plus scheduling delays.
const MAX_HANDOVER_OVERLAP: Duration = Duration::from_millis(300);

/// The member that is configured with `startAsLeader`.
const PREFERRED: u8 = 2;

/// The content of the key file with which members authenticate each other.
const SECRET: &str = "a secret that three nodes know, and nobody else\n";

/// Returns the documented configuration file for member `number`.
fn config_file(number: u8, members: &[u8], address_of: impl Fn(u8) -> String) -> String {
    let other_members = members.iter().filter(|member| **member != number);
    let remote_peers: Vec<String> = other_members.map(|&member| peer_entry(member, &address_of(member))).collect();
    format!(
        "localPeer: {}\n\
         remotePeers: [{}]\n\
         vip: {}\n\
         gratuitousARP: true\n\
         singleNode: false\n\
         startAsLeader: {}\n\
         interface: {}\n",
        peer_entry(number, &address_of(number)),
        remote_peers.join(", "),
        vip(),
        number == PREFERRED,
        Net::Data.device(),
    )
}

/// A member as `localPeer` and `remotePeers` list it.
fn peer_entry(number: u8, address: &str) -> String {
    format!("{{id: n{number}, address: \"{address}\", port: {MEMBER_PORT}}}")
}

fn expect_no_owner(hosts: &[Host]) -> Result<()> {
    let owners = hosts_with(hosts, vip())?;
    ensure!(owners.is_empty(), "the VIP is bound on {owners:?}");
    Ok(())
}

fn wait_no_owner(hosts: &[Host]) -> Result<()> {
    wait::until("all nodes to unbind the VIP", TIMEOUT, || expect_no_owner(hosts))
}

/// Waits until the member on `host` takes part in votes.
fn wait_ready(host: &Host) -> Result<()> {
    let control = Control::of(host);
    wait::until(&format!("{} to be ready", host.name()), TIMEOUT, || control.expect_ready())
}

/// Waits for a node other than `leader` to answer a ping sent after `from`, and returns it.
fn wait_other_responder(probe: &Probe, leader: u8, from: Duration) -> Result<u8> {
    wait::until("another node to answer", TIMEOUT, || {
        let reply = probe.first_takeover_reply(leader, from)?;
        reply.and_then(|reply| reply.node).context("no other node has replied")
    })
}
