//! The guide's table of outages, with three etcd members that have k3s's timers.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::guide::{self, Mode};
use super::pods::CONTROL_PLANE_PODS;
use super::rig::{FIRST_SERVER, Rig};
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{print_timing, wait_candidates};
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::lab::{next_node, node_numbers};
use crate::outcome::{SetupFailed, timing};
use crate::parts::etcd::Etcd;
use crate::parts::probe::Probe;
use crate::wait::{self, TIMEOUT};

const PING_INTERVAL: Duration = Duration::from_millis(5);
/// A shorter gap is no outage.
const MAX_PING_GAP: Duration = Duration::from_millis(200);
/// How often the healthy leader is tried, because etcd's election timeout is random.
const ROUNDS: usize = 3;
/// The longest election that the timers of the script outlast.
const TOLERATED_ELECTION: Duration = Duration::from_secs(9);
/// From a power loss until after the leader's deadline with those timers.
const OBSERVATION: Duration = Duration::from_secs(13);
const MAX_TAKEOVER: Duration = Duration::from_secs(1);
const MAX_DELAY_AFTER_ELECTION: Duration = Duration::from_millis(1500);
const MAX_TAKEOVER_AFTER_KILL: Duration = Duration::from_millis(4300);

/// Which role the node has that loses power.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Victim {
    EtcdLeader,
    VipOwner,
    Both,
}

struct Impact {
    /// Until etcd has a leader again.
    election: Duration,
    outage: Duration,
}

pub(crate) fn run(cluster: &mut Cluster) -> Result<()> {
    let mut rig = Rig::new(cluster)?;

    // With the default timers, the imitation must show the fault that the script's timers prevent.
    rig.install_servers(Mode::Arp, "--leaseDuration 5")?;
    let probe = Probe::start(&rig.cluster.site.lab.client, Mode::Arp.vip(), PING_INTERVAL)?;
    println!("  with the default timers");
    let Impact { outage, .. } = cut_power(&mut rig, &probe, Victim::EtcdLeader)?;
    ensure!(outage > MAX_PING_GAP, "the default timers have outlasted etcd's election");
    kill_owner(&mut rig, &probe)?;

    roll_out(&mut rig, &probe)?;
    println!("  with the script's timers");
    for _ in 0..ROUNDS {
        let Impact { election, outage } = cut_power(&mut rig, &probe, Victim::EtcdLeader)?;
        let limit = if election <= TOLERATED_ELECTION { MAX_PING_GAP } else { election };
        ensure!(outage <= limit, "an election of {election:?} has cost the healthy leader {outage:?}");
    }
    let Impact { outage, .. } = cut_power(&mut rig, &probe, Victim::VipOwner)?;
    timing!(outage <= MAX_TAKEOVER, "the power loss has cost {outage:?}");
    let Impact { election, outage } = cut_power(&mut rig, &probe, Victim::Both)?;
    timing!(outage <= election + MAX_DELAY_AFTER_ELECTION, "an election of {election:?} has cost {outage:?}");
    let outage = kill_owner(&mut rig, &probe)?;
    timing!(outage <= MAX_TAKEOVER_AFTER_KILL, "the killed process has cost {outage:?}");

    Ok(())
}

/// Changes the timers on the running cluster, as the manual does. No ping may be lost.
fn roll_out(rig: &mut Rig<'_>, probe: &Probe) -> Result<()> {
    let owner = wait_owner(rig, probe)?;
    println!("{}", rig.run(owner, "vipcast status")?);
    let change = guide::change_to_defaults()?;
    let start = clock::now();
    let output = rig.run(FIRST_SERVER, &change)?;
    ensure!(output.contains("name: vip_leaseduration"), "the difference does not name the variable: {output}");
    wait_owner(rig, probe)?;
    let lost = probe.lost(start)?;
    print_timing("longest gap in the rollout", probe.longest_gap(start, clock::now())?);
    ensure!(lost == 0, "the rollout has lost {lost} pings");
    Ok(())
}

/// Waits until the leader answers and has two successors, and returns it.
fn wait_owner(rig: &Rig<'_>, probe: &Probe) -> Result<u8> {
    for number in node_numbers() {
        let vipcast = rig.pods.process(number, CONTROL_PLANE_PODS)?;
        vipcast.wait_log(&event("api_endpoints"), TIMEOUT)?;
        wait_candidates(vipcast, MAX_SUCCESSORS)?;
    }
    let owner = rig.cluster.wait_leader(TIMEOUT)?;
    heartbeats::wait_ready(rig.pods.process(owner, CONTROL_PLANE_PODS)?, Role::Leader, MAX_SUCCESSORS, TIMEOUT)?;
    probe.wait_reply(owner, clock::now(), TIMEOUT)?;
    Ok(owner)
}

fn etcd<'a>(rig: &'a Rig<'_>) -> Result<&'a Etcd> {
    rig.cluster.stacked.as_ref().context("no etcd on the nodes")
}

fn member_index(number: u8) -> usize {
    usize::from(number - FIRST_SERVER)
}

/// Cuts a node's power, measures the effect, and restores the node.
fn cut_power(rig: &mut Rig<'_>, probe: &Probe, victim: Victim) -> Result<Impact> {
    let owner = wait_owner(rig, probe)?;
    let (number, etcd_leader) = match victim {
        Victim::EtcdLeader => (next_node(owner), next_node(owner)),
        Victim::VipOwner => (owner, next_node(owner)),
        Victim::Both => (owner, owner),
    };
    etcd(rig)?.move_leader(member_index(etcd_leader)).context(SetupFailed)?;

    let start = clock::now();
    rig.pods.process(number, CONTROL_PLANE_PODS)?.freeze()?;
    etcd(rig)?.members.get(member_index(number)).context("no such member")?.freeze()?;
    rig.cluster.site.lab.power_off(rig.host(number)?)?;
    rig.pods.kill(number);
    let survivors = [next_node(number), next_node(next_node(number))];
    wait::until("etcd to have a leader", TIMEOUT * 2, || {
        let [one, other] = survivors.map(member_index);
        ensure!(etcd(rig)?.is_leader(one)? || etcd(rig)?.is_leader(other)?, "it has none");
        Ok(())
    })?;
    let election = clock::since(start);

    sleep(OBSERVATION.saturating_sub(election));
    let outage = outage_until_reply(probe, number, start)?;
    println!("    figure: power loss of {victim:?}: election {election:.2?}, outage {outage:.2?}");
    restore(rig, number)?;
    Ok(Impact { election, outage })
}

fn restore(rig: &mut Rig<'_>, number: u8) -> Result<()> {
    rig.cluster.site.lab.power_on(rig.host(number)?, number)?;
    etcd(rig)?.thaw()?;
    etcd(rig)?.wait_healthy(TIMEOUT)?;
    rig.cluster.server(number)?.wait_ready(TIMEOUT)?;
    rig.cluster.wait_all_servers_listed()?;
    rig.sync()
}

/// Kills the leader's process, and starts it again once another node has the VIP. Returns the outage.
fn kill_owner(rig: &mut Rig<'_>, probe: &Probe) -> Result<Duration> {
    let owner = wait_owner(rig, probe)?;
    let start = clock::now();
    rig.pods.kill(owner);
    let outage = outage_until_reply(probe, owner, start)?;
    print_timing("outage after the process was killed", outage);
    rig.sync()?;
    Ok(outage)
}

/// Waits for a new reply from a node other than `failed`, and returns the longest gap since `start`.
fn outage_until_reply(probe: &Probe, failed: u8, start: Duration) -> Result<Duration> {
    let now = clock::now();
    let reply = wait::until("a reply", TIMEOUT, || probe.first_takeover_reply(failed, now)?.context("there is none"))?;
    probe.longest_gap(start, reply.received)
}
