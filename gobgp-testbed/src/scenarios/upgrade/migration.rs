//! Scenarios 58: rolling migration from kube-vip to vipcast, and rollback.
//!
//! Both programs compete for the same Lease, each with its default timers. The descriptions give these in seconds, as
//! lease duration / renew deadline / retry period.

pub(super) mod leftovers;
pub(super) mod subnets;

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{hosts_with, neighbor_host, print_timing};
use crate::host::Host;
use crate::lab::{Net, VIP, node_address, node_numbers};
use crate::lan::{self, AddressMonitor};
use crate::outcome::timing;
use crate::parts::kubevip;
use crate::parts::probe::Probe;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::paths::cached;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// Both programs release the lease, so the outage is bounded by client-go's retry period of two to four seconds.
const MAX_OUTAGE: Duration = Duration::from_secs(6);
/// Total dual ownership over six moves. Each handover between vipcast nodes overlaps briefly.
const MAX_OVERLAP: Duration = Duration::from_secs(1);
const PING_INTERVAL: Duration = Duration::from_millis(10);

/// Starts kube-vip on a node, and waits until it is a candidate. Before that, SIGTERM can kill it.
fn start_kube_vip(cluster: &Cluster, number: u8, environment: kubevip::Environment) -> Result<Rc<Process>> {
    let process = kubevip::start(cluster.site.node(number)?, &cached("kube-vip")?, environment)?;
    process.log().wait_line(process.start_offset(), &["Attempting to acquire leader lease"], TIMEOUT)?;
    Ok(Rc::new(process))
}

/// The program that a rolling replacement installs.
#[derive(Clone, Copy)]
enum Program {
    KubeVip,
    Vipcast,
}

/// How both programs announce the VIP.
#[derive(Clone, Copy)]
enum Mode<'a> {
    Arp,
    Bgp { bird: &'a Router },
}

impl Mode<'_> {
    fn start(self, cluster: &mut Cluster, number: u8, program: Program) -> Result<Rc<Process>> {
        match (program, self) {
            (Program::KubeVip, Self::Arp) => {
                start_kube_vip(cluster, number, kubevip::arp_environment(cluster, number)?)
            }
            (Program::KubeVip, Self::Bgp { bird }) => {
                start_kube_vip(cluster, number, kubevip::bgp_environment(cluster, number, bird)?)
            }
            (Program::Vipcast, Self::Arp) => start_vipcast_arp(cluster, number),
            (Program::Vipcast, Self::Bgp { bird }) => start_vipcast_bgp(cluster, number, bird),
        }
    }

    /// The addresses of the nodes that currently serve the VIP.
    fn owners(self, cluster: &Cluster) -> Result<Vec<IpAddr>> {
        match self {
            Self::Arp => bound_nodes(cluster),
            Self::Bgp { bird } => Ok(bird.paths(PREFIX)?.iter().map(|path| path.next_hop).collect()),
        }
    }
}

/// The addresses of the nodes that have the ARP VIP bound.
fn bound_nodes(cluster: &Cluster) -> Result<Vec<IpAddr>> {
    Ok(hosts_with(&cluster.site.lab.nodes, lan::vip())?.into_iter().map(node_address).collect())
}

fn start_vipcast_arp(cluster: &mut Cluster, number: u8) -> Result<Rc<Process>> {
    let spec = cluster.lan_spec(number, Net::Data.device())?.flag("address", lan::vip());
    cluster.site.vipcast(number, &spec)
}

fn start_vipcast_bgp(cluster: &mut Cluster, number: u8, bird: &Router) -> Result<Rc<Process>> {
    let spec = cluster.spec(number, &[bird])?;
    let process = cluster.site.vipcast(number, &spec)?;
    bird.wait_established(node_address(number), TIMEOUT)?;
    Ok(process)
}

/// BIRD's route must follow the leader in both directions.
pub(super) fn rolling_bgp(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let client = cluster.site.lab.client.clone();
    migrate_and_roll_back(cluster, &client, VIP.into(), Mode::Bgp { bird: &bird })
}

/// Only the leader may have the address, apart from the overlap of a handover.
pub(super) fn rolling_arp(cluster: &mut Cluster) -> Result<()> {
    let neighbor = neighbor_host(&mut cluster.site)?;
    let monitor = AddressMonitor::watch(&cluster.site.lab)?;
    let start = clock::now();
    migrate_and_roll_back(cluster, &neighbor, lan::vip(), Mode::Arp)?;

    let overlap = monitor.dual_owned(start)?;
    print_timing("dual ownership", overlap);
    ensure!(overlap < MAX_OVERLAP, "dual ownership for {overlap:?}");
    Ok(())
}

/// Replaces kube-vip with vipcast node by node, then rolls back, while `client` pings the VIP.
fn migrate_and_roll_back(cluster: &mut Cluster, client: &Host, vip: IpAddr, mode: Mode<'_>) -> Result<()> {
    let mut processes = Vec::new();
    for number in node_numbers() {
        processes.push(mode.start(cluster, number, Program::KubeVip)?);
    }
    wait_settled(cluster, mode)?;

    let probe = Probe::start(client, vip, PING_INTERVAL)?;
    for (direction, program) in [("migration", Program::Vipcast), ("rollback", Program::KubeVip)] {
        let mut longest_outage = Duration::ZERO;
        for (process, number) in processes.iter_mut().zip(node_numbers()) {
            let started = clock::now();
            process.terminate(TIMEOUT)?;
            *process = mode.start(cluster, number, program)?;
            wait_settled(cluster, mode)?;
            longest_outage = longest_outage.max(probe.longest_gap(started, clock::now())?);
        }
        print_timing(&format!("longest outage during {direction}"), longest_outage);
        timing!(longest_outage < MAX_OUTAGE, "the outage lasted {longest_outage:?}");
    }

    processes.iter().try_for_each(|process| process.alive())
}

/// Waits until the holder of the Lease is the only node that serves the VIP.
fn wait_settled(cluster: &Cluster, mode: Mode<'_>) -> Result<()> {
    wait::until("only the leader to have the address", TIMEOUT, || {
        let holder = cluster.wait_leader(Duration::ZERO)?;
        let owners = mode.owners(cluster)?;
        ensure!(owners == [node_address(holder)], "n{holder} holds the Lease, {owners:?} have the address");
        Ok(())
    })
}
