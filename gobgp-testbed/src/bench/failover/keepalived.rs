//! Measures keepalived with 50 ms VRRP advertisements under the same network partition.

use std::net::{IpAddr, Ipv4Addr};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::LIMIT;
use super::case::Case;
use super::samples::Sample;
use crate::bench::TIMEOUT;
use crate::lab::{Cut, Net};
use crate::parts::keepalived;
use crate::parts::probe::{Probe, Reply};
use crate::parts::router::Kind;
use crate::site::Site;
use crate::{clock, wait};

pub(super) const NAME: &str = "keepalived, VRRP every 50 ms";
/// The VIP. VRRP requires it to be on the nodes' own network.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 200);
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// Observation time after a failover.
const OBSERVATION: Duration = Duration::from_secs(1);
/// Each run injects its fault this much later, to spread the faults over the advertisement interval.
const PHASE: Duration = Duration::from_millis(130);

/// Partitions the VRRP master once per run.
pub(super) fn measure(site: &mut Site, runs: u32) -> Result<Vec<Sample>> {
    let bird = site.router_host(Kind::Bird)?;
    let mut processes = Vec::new();
    for number in 1..=3 {
        processes.push(keepalived::start(site.node(number)?, number, ADDRESS.into(), "0.05")?);
    }

    let mut samples = Vec::new();
    for run in 1..=runs {
        let master = settle(site)?;
        sleep(PHASE * run);
        let probe = Probe::start(&site.lab.client, IpAddr::V4(ADDRESS), PING_INTERVAL)?;
        probe.set_realtime()?;
        probe.wait_reply(master, Duration::ZERO, TIMEOUT)?;

        let from = clock::now();
        let node = site.node(master)?.clone();
        for net in [Net::Data, Net::Management] {
            site.lab.cut(&node, net, Cut::Both)?;
        }
        let takeover = wait::until("a reply from another node", LIMIT, || {
            probe.first_takeover_reply(master, from)?.context("no other node replied")
        });
        let takeover = takeover.ok().map(|reply| reply.received);
        sleep(OBSERVATION);
        let outage = if takeover.is_some() { Some(probe.longest_gap(from, clock::now())?) } else { None };

        site.lab.heal_all()?;
        let final_master = settle(site)?;
        sleep(OBSERVATION);

        let is_stale = |reply: &&Reply| reply.node == Some(master) && takeover.is_some_and(|at| reply.received > at);
        let stale_replies = probe.replies()?.iter().filter(is_stale).count();
        let moves = if final_master == master { 2 } else { 1 };
        println!("  cut-off, run {run}: n{master}; {outage:?}; stale replies {stale_replies}");
        let router = bird.name().to_owned();
        samples.push(Sample {
            program: NAME.to_owned(),
            case: Case::CutOff,
            router,
            run,
            outage,
            stale_replies,
            moves,
        });
    }
    Ok(samples)
}

/// Waits until exactly one node has the address, and returns it.
fn settle(site: &Site) -> Result<u8> {
    wait::until("one master", TIMEOUT, || {
        let mut masters = Vec::new();
        for number in 1..=3 {
            if site.node(number)?.addresses(Net::Data.device())?.contains(&IpAddr::V4(ADDRESS)) {
                masters.push(number);
            }
        }
        ensure!(masters.len() == 1, "the address is on {masters:?}");
        masters.first().copied().context("no master")
    })
}
