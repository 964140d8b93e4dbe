//! Measures keepalived with 50 ms VRRP advertisements under the same network partition.

use std::net::{IpAddr, Ipv4Addr};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::case::Case;
use super::samples::Sample;
use super::{LIMIT, OBSERVATION, PHASE, PING_INTERVAL};
use crate::bench::TIMEOUT;
use crate::lab::{Cut, Net, node_numbers};
use crate::parts::keepalived;
use crate::parts::probe::{Probe, count_stale};
use crate::parts::router::RouterKind;
use crate::site::Site;
use crate::{clock, wait};

pub(super) const NAME: &str = "keepalived, VRRP every 50 ms";
/// The VIP. VRRP requires it to be on the nodes' own network.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 200);
/// The VRRP advertisement interval in seconds.
const ADVERTISEMENT_INTERVAL: &str = "0.05";

/// Starts keepalived on three nodes, and partitions the VRRP master once per run.
pub(super) fn measure(site: &mut Site, runs: u32) -> Result<Vec<Sample>> {
    // The client's router only forwards, so BIRD itself does not run.
    let gateway = site.router_host(RouterKind::Bird)?;
    // Dropping a process would kill it, so all are kept until the last run has ended.
    let mut processes = Vec::new();
    for number in node_numbers() {
        processes.push(keepalived::start(site.node(number)?, number, ADDRESS.into(), ADVERTISEMENT_INTERVAL)?);
    }
    (1..=runs).map(|run| partition_master(site, gateway.name(), run)).collect()
}

/// Cuts off the master and reconnects it, while the client behind `router` pings the address.
fn partition_master(site: &Site, router: &str, run: u32) -> Result<Sample> {
    let master = wait_one_master(site)?;
    sleep(PHASE * run);
    let probe = Probe::start(&site.lab.client, IpAddr::V4(ADDRESS), PING_INTERVAL)?;
    probe.set_realtime()?;
    probe.wait_reply(master, Duration::ZERO, TIMEOUT)?;

    let from = clock::now();
    let node = site.node(master)?;
    for net in [Net::Data, Net::Management] {
        site.lab.cut(node, net, Cut::Both)?;
    }
    let takeover_reply = wait::until("a reply from another node", LIMIT, || {
        probe.first_takeover_reply(master, from)?.context("no other node replied")
    });
    // A timeout is a result, not an error: the sample records that traffic did not recover.
    let takeover_at = takeover_reply.ok().map(|reply| reply.received);
    sleep(OBSERVATION);
    let outage = if takeover_at.is_some() { Some(probe.longest_gap(from, clock::now())?) } else { None };

    site.lab.heal_all()?;
    let final_master = wait_one_master(site)?;
    // The old master can send stale replies after it is reconnected.
    sleep(OBSERVATION);

    let replies = probe.replies()?;
    let stale_replies = takeover_at.map_or(0, |at| count_stale(&replies, master, at));
    // VRRP has no counter of transitions. If the old master has the address again, it has moved away and back.
    let moves = if final_master == master { 2 } else { 1 };
    println!("  cut-off, run {run}: n{master}; {outage:?}; stale replies {stale_replies}");
    Ok(Sample {
        program: NAME.to_owned(),
        case: Case::CutOff,
        router: router.to_owned(),
        run,
        outage,
        stale_replies,
        moves,
    })
}

/// Waits until exactly one node has the address, and returns that node.
fn wait_one_master(site: &Site) -> Result<u8> {
    wait::until("one master", TIMEOUT, || {
        let mut masters = Vec::new();
        for number in node_numbers() {
            if site.node(number)?.addresses(Net::Data.device())?.contains(&IpAddr::V4(ADDRESS)) {
                masters.push(number);
            }
        }
        let [master] = masters[..] else { bail!("the address is on {masters:?}") };
        Ok(master)
    })
}
