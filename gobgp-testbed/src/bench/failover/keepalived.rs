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
use crate::parts::probe::Probe;
use crate::parts::router::Kind;
use crate::process::Process;
use crate::site::Site;
use crate::{clock, wait};

pub(super) const NAME: &str = "keepalived, VRRP every 50 ms";
/// Its address: in the data network, where VRRP is spoken.
const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 200);
const PING: Duration = Duration::from_millis(2);
/// Observation time after a failover.
const OBSERVATION: Duration = Duration::from_secs(1);
const PHASE: Duration = Duration::from_millis(130);

/// Partitions the VRRP master once per run.
pub(super) fn measure(site: &mut Site, runs: u32) -> Result<Vec<Sample>> {
    let bird = site.router_host(Kind::Bird)?;
    let _all: Vec<Process> = (1..=3)
        .map(|number| keepalived::start(site.node(number)?, number, ADDRESS.into(), "0.05"))
        .collect::<Result<_>>()?;
    let mut samples = Vec::new();
    for run in 1..=runs {
        let master = settle(site)?;
        sleep(PHASE * run);
        let probe = Probe::start(&site.lab.client, IpAddr::V4(ADDRESS), PING)?;
        probe.set_realtime()?;
        probe.wait_answer(master, Duration::ZERO, TIMEOUT)?;
        let from = clock::now();
        let node = site.node(master)?.clone();
        for net in [Net::Data, Net::Management] {
            site.lab.cut(&node, net, Cut::Both)?;
        }
        let next = wait::until("a reply from another node", LIMIT, || {
            let answers = probe.answers()?;
            let next = answers.iter().find(|one| one.sent >= from && one.node.is_some_and(|node| node != master));
            next.map(|answer| answer.received).context("none yet")
        });
        sleep(OBSERVATION);
        let outage = next.as_ref().ok().map(|_| probe.longest_gap(from, clock::now())).transpose()?;
        site.lab.heal_all()?;
        let then = settle(site)?;
        sleep(OBSERVATION);
        let stale_replies = probe
            .answers()?
            .into_iter()
            .filter(|one| one.node == Some(master) && next.as_ref().is_ok_and(|next| one.received > *next));
        let (stale_replies, moves) = (stale_replies.count(), if then == master { 2 } else { 1 });
        println!("  cut-off, run {run}: n{master}; {outage:?}; strays {stale_replies}");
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

/// Waits until one node alone has the address, and says which.
fn settle(site: &Site) -> Result<u8> {
    wait::until("one master", TIMEOUT, || {
        let owns = |number: &u8| -> Result<bool> {
            Ok(site.node(*number)?.addresses(Net::Data.device())?.contains(&IpAddr::V4(ADDRESS)))
        };
        let mut masters = Vec::new();
        for number in 1..=3 {
            if owns(&number)? {
                masters.push(number);
            }
        }
        ensure!(masters.len() == 1, "the address is on {masters:?}");
        masters.first().copied().context("no master")
    })
}
