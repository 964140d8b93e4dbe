//! Scenario 43-members: member election in ARP mode, configured like early kube-vip with `start -c /vip.yaml`.
//!
//! Without Kubernetes or etcd, the nodes (*members*) hold the lease by a majority vote among themselves.

mod faults;
mod first_member;
mod generated;
mod keys;
mod membership;

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::control::Control;
use super::expect::hosts_with;
use super::{Area, Run, Scenario, TIMEOUT, Tags};
use crate::host::Host;
use crate::lab::Net;
use crate::lan::vip;
use crate::parts::probe::Probe;
use crate::parts::vipcast::MEMBER_PORT;
use crate::wait;

pub(super) const MEMBERS: &[Scenario] = &[
    Scenario {
        name: "43-members",
        description: "member election with load balancers: the preferred node leads; no dual ownership after stop, \
             kill, partition or quorum loss",
        tags: Tags::full(Area::Stores).one_per_cpu(),
        run: Run::Site(faults::three_members),
    },
    Scenario {
        name: "43-members-manifest",
        description: "member election from `sample config`, `sample manifest` and `manifest pod`: the preferred node \
             leads and fails over",
        tags: Tags::full(Area::Stores).one_per_cpu(),
        run: Run::Site(generated::generated_manifests),
    },
    Scenario {
        name: "43-members-alone",
        description: "the member with startAsLeader serves alone once the other hosts refuse and the VIP is free, and \
             keeps its connections while the others join",
        tags: Tags::full(Area::Stores).one_per_cpu(),
        run: Run::Site(first_member::serves_alone),
    },
    Scenario {
        name: "43-members-five",
        description: "five members by host name over IPv6: an unknown host is refused; two failures are tolerated, \
             three are not",
        tags: Tags::full(Area::Stores).one_per_cpu(),
        run: Run::Site(membership::five_members),
    },
    Scenario {
        name: "43-members-replaced",
        description: "the VIP stays up through the documented member replacement with two rolling restarts",
        tags: Tags::full(Area::Stores).one_per_cpu(),
        run: Run::Site(membership::member_replacement),
    },
];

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
