//! Measures one node that owns all Service addresses in ARP mode, and their failover to a second node.
//!
//! An [`Observer`] on the LAN records the gratuitous ARP, and sends requests to find out which node answers.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::api_meter::{ApiMeter, describe_idle};
use super::{Options, Program, START_LIMIT, fleet, print_row};
use crate::bench::TIMEOUT;
use crate::bench::statistics::millis_between;
use crate::bench::usage::{CpuMeter, cpu_percent, resident_megabytes};
use crate::cluster::Cluster;
use crate::heartbeats::{self, Role};
use crate::json::Lookup as _;
use crate::lab::Net;
use crate::parts::api::LEASES;
use crate::parts::arp::{self, Observer};
use crate::parts::router::RouterKind;
use crate::parts::service::SERVICES;
use crate::parts::{kubevip, metallb};
use crate::process::Process;
use crate::{clock, lan, wait};

/// The default numbers of Services.
const SIZES: [u32; 2] = [10, 2000];
/// The node that owns all addresses at the start.
const FIRST_OWNER: u8 = 1;
/// The node that takes them over. In further failovers, the two take turns.
const SECOND_OWNER: u8 = 2;
/// The window for CPU time: one period of vipcast's address verification.
const WINDOW: Duration = Duration::from_secs(15);
/// The observer's number on the data network.
const OBSERVER_HOST: u8 = 70;
/// The number of *sweeps* while idle. A sweep sends one ARP request for each address.
const SWEEPS: usize = 5;
/// The default number of failovers of vipcast. Those of the other programs take too long to repeat.
const FAILOVERS: usize = 3;
/// How long kube-vip or MetalLB gets to start on the second node.
const JOIN_TIME: Duration = Duration::from_secs(5);
/// How long a failover may take.
const FAILOVER_LIMIT: Duration = Duration::from_secs(30);

pub(super) fn measure(cluster: &mut Cluster, options: &Options) -> Result<()> {
    // A successor takes over early only if a neighbor shows that its own link works. Here that is the gateway.
    cluster.site.router_host(RouterKind::Bird)?;
    let host = cluster.site.host("neighbour", OBSERVER_HOST)?;
    let observer = Observer::start(&host, OBSERVER_HOST)?;
    fleet::prepare_metallb(cluster)?;
    // Each Service outside the nodes' subnets would have a finding and a Warning Event.
    for number in [FIRST_OWNER, SECOND_OWNER] {
        let [first, second, ..] = Net::Data.v4(0).octets();
        let address = Ipv4Addr::new(first, second, u8::MAX, number);
        cluster.site.node(number)?.ip(&format!("address add {address}/16 dev {}", Net::Data.device()))?;
    }

    let mut created_count = 0;
    for size in options.sizes_or(&SIZES) {
        // vipcast writes the statuses, which MetalLB's speaker needs.
        fleet::create(cluster, created_count..size)?;
        created_count = size;

        let addresses: Vec<Ipv4Addr> = (0..size).map(arp::address).collect();
        for program in options.programs() {
            let trial = Trial { cluster, observer: &observer, program, addresses: &addresses };
            let result = trial.measure(options.failovers.unwrap_or(FAILOVERS));
            trial.clean_up()?;
            print_row(cluster, program, size, result)?;
        }
    }
    Ok(())
}

/// The measurement of one program with one number of Services. Each step returns its part of the printed result.
struct Trial<'a> {
    cluster: &'a Cluster,
    observer: &'a Observer,
    program: Program,
    addresses: &'a [Ipv4Addr],
}

/// A program on a node.
struct Speaker {
    node: u8,
    process: Process,
}

impl Trial<'_> {
    /// Runs all steps, and returns the line to print.
    fn measure(&self, vipcast_failovers: usize) -> Result<String> {
        let (mut owner, mut start_result) = self.measure_start()?;
        let idle_result = self.measure_idle(&owner)?;
        if self.program.is_vipcast() {
            let restart_result;
            (owner, restart_result) = self.measure_restart(owner)?;
            start_result = format!("{start_result}; {restart_result}");
        }

        let mut failovers = Vec::new();
        let failover_count = if self.program.is_vipcast() { vipcast_failovers } else { 1 };
        for _ in 0..failover_count {
            let other_node = if owner.node == FIRST_OWNER { SECOND_OWNER } else { FIRST_OWNER };
            let successor = self.start(other_node)?;
            let failover = self.measure_failover(&owner, &successor);
            failovers.push(failover.with_context(|| format!("{start_result}; {idle_result}; the failover failed"))?);
            owner = successor;
        }
        Ok(format!("{start_result}; {idle_result}; power loss: {}", failovers.join(", ")))
    }

    /// Starts the program on [`FIRST_OWNER`], and measures the time and CPU that it takes to announce all addresses.
    fn measure_start(&self) -> Result<(Speaker, String)> {
        let mut api_meter = ApiMeter::new(&self.cluster.servers)?;
        // Discard earlier packets.
        self.observer.take_packets()?;
        let started_at = clock::now();
        let owner = self.start(FIRST_OWNER)?;
        let mut meter = CpuMeter::new(&owner.process)?;

        let announce_seconds = match self.observer.wait_announced(owner.node, self.addresses, START_LIMIT) {
            Ok((_, last_announced_at)) => last_announced_at.saturating_sub(started_at).as_secs_f64(),
            Err(error) => {
                owner.process.alive()?;
                let megabytes = resident_megabytes(&owner.process)?;
                bail!("did not converge in {} s: {error:#}; {megabytes:.1} MB", START_LIMIT.as_secs());
            }
        };
        let idle_at = api_meter.wait_idle(started_at + START_LIMIT)?;
        let api_idle = describe_idle(started_at, idle_at);
        let api_cpu = api_meter.total()?.as_secs_f64();
        let cpu = meter.read()?.as_secs_f64();
        self.wait_statuses()?;

        let text = format!(
            "announced after {announce_seconds:.2} s, {api_idle}, CPU {cpu:.2} s, API servers' CPU {api_cpu:.1} s"
        );
        Ok((owner, text))
    }

    /// Stops the owner, and starts it again when its addresses are gone. It finds the statuses written, as MetalLB does.
    fn measure_restart(&self, owner: Speaker) -> Result<(Speaker, String)> {
        owner.process.term()?;
        owner.process.wait_exit(TIMEOUT)?;
        self.wait_unanswered()?;
        let (owner, start_result) = self.measure_start()?;
        self.wait_announcements_end()?;
        let megabytes = resident_megabytes(&owner.process)?;
        Ok((owner, format!("restart: {start_result}, {megabytes:.1} MB")))
    }

    /// Waits until every Service has its address in its status.
    fn wait_statuses(&self) -> Result<()> {
        let api = self.cluster.api(1)?;
        wait::until("the status of all Services", TIMEOUT, || {
            let (_, list) = api.request("GET", SERVICES, None)?;
            let services = list.items_at("/items").iter();
            let count = services.filter(|service| service.pointer("/status/loadBalancer/ingress").is_some()).count();
            ensure!(count == self.addresses.len(), "{count} have one");
            Ok(())
        })
    }

    /// Measures the owner's CPU, memory and ARP traffic, and the most requests that it left unanswered in one sweep.
    fn measure_idle(&self, owner: &Speaker) -> Result<String> {
        self.wait_announcements_end()?;
        let (rate, cpu) = self.observer.rate_during(|| cpu_percent(&owner.process, WINDOW))?;
        let megabytes = resident_megabytes(&owner.process)?;

        let mut most_unanswered = 0;
        for _ in 0..SWEEPS {
            let answered_addresses = self.answered_by(owner)?;
            most_unanswered = most_unanswered.max(self.addresses.len() - answered_addresses.len());
        }
        Ok(format!("idle CPU {cpu:.2} %, {megabytes:.1} MB, {rate:.1} packets/s, {most_unanswered} unanswered"))
    }

    /// Waits until the first announcements have been repeated. kube-vip repeats them forever.
    fn wait_announcements_end(&self) -> Result<()> {
        /// The packets per second from which a speaker counts as still announcing.
        const MAX_IDLE_RATE: f64 = 15.0;
        /// How long the packets are counted for each check.
        const RATE_WINDOW: Duration = Duration::from_millis(1200);

        if self.program == Program::KubeVip {
            return Ok(());
        }
        wait::until("the repeated announcements to end", TIMEOUT, || {
            let (rate, ()) = self.observer.rate_during(|| {
                sleep(RATE_WINDOW);
                Ok(())
            })?;
            ensure!(rate < MAX_IDLE_RATE, "{rate:.0} packets per second");
            Ok(())
        })
    }

    /// Requests all addresses, and returns those for which this speaker replied.
    fn answered_by(&self, speaker: &Speaker) -> Result<Vec<Ipv4Addr>> {
        let mut replies = self.observer.sweep(self.addresses)?;
        Ok(Vec::from_iter(replies.remove(&speaker.node).unwrap_or_default()))
    }

    /// Silences the owner as a power loss would. Its links stay, because the kernel would take seconds to delete their
    /// addresses, and block address changes on all nodes meanwhile. The owner's process is killed at the end.
    fn measure_failover(&self, owner: &Speaker, successor: &Speaker) -> Result<String> {
        self.wait_joined(owner)?;
        // Only the addresses that the owner still answers for will move. MetalLB has already given half of them to
        // the node that has joined.
        let moved_addresses = self.answered_by(owner)?;

        let node = self.cluster.site.node(owner.node)?.clone();
        let failed_at = clock::now();
        owner.process.freeze()?;
        self.cluster.site.lab.cut_all(&[node], &[Net::Data])?;
        let (first_announced, last_announced) =
            self.observer.wait_announced(successor.node, &moved_addresses, FAILOVER_LIMIT)?;
        self.observer.wait_owner(successor.node, self.addresses, FAILOVER_LIMIT)?;

        owner.process.kill();
        // Only vipcast fails over again, for which it needs the old owner's node back.
        if self.program.is_vipcast() {
            self.cluster.site.lab.heal_all()?;
            self.observer.wait_owner(successor.node, self.addresses, TIMEOUT)?;
        }
        let first_ms = millis_between(failed_at, first_announced);
        let last_ms = millis_between(failed_at, last_announced);
        Ok(format!("{} moved in {first_ms:.0} to {last_ms:.0} ms", moved_addresses.len()))
    }

    /// Waits until the second node is ready to take over, and the cluster is idle.
    fn wait_joined(&self, owner: &Speaker) -> Result<()> {
        if self.program.is_vipcast() {
            // Only two nodes run, so the owner can name only one successor.
            let successor_count = 1;
            heartbeats::wait_ready(&owner.process, Role::ServiceOwner, successor_count, TIMEOUT)?;
        } else {
            // The other programs report nothing comparable to vipcast's successors.
            sleep(JOIN_TIME);
        }
        let mut api_meter = ApiMeter::new(&self.cluster.servers)?;
        api_meter.wait_idle(clock::now() + FAILOVER_LIMIT)?;
        self.wait_announcements_end()
    }

    /// Starts the program on a node, for Services only.
    fn start(&self, number: u8) -> Result<Speaker> {
        let cluster = self.cluster;
        let node = cluster.site.node(number)?;
        let process = match self.program {
            Program::Vipcast => {
                let spec = cluster.lan_spec(number, Net::Data.device())?;
                spec.without("address").without("controlplane").switch("services").start(node)?
            }
            Program::VipcastWithObjects => fleet::start_with_objects(cluster, number)?,
            Program::KubeVip => super::start_kube_vip(cluster, number, kubevip::arp_environment(cluster, number)?)?,
            Program::Metallb => {
                let process = metallb::start(cluster, number, lan::vip())?;
                // The speaker answers ARP by itself, and the others are measured with the kernel's defaults.
                node.sysctl(&["net.ipv4.conf.all.arp_ignore=0", "net.ipv4.conf.all.arp_announce=0"])?;
                process
            }
        };
        Ok(Speaker { node: number, process })
    }

    /// Removes what the killed processes have left, so that the next trial starts without an owner.
    fn clean_up(&self) -> Result<()> {
        self.cluster.site.lab.heal_all()?;
        self.cluster.delete_all(LEASES)?;
        if self.program == Program::KubeVip {
            self.remove_addresses(FIRST_OWNER)?;
            self.remove_addresses(SECOND_OWNER)?;
        }
        self.wait_unanswered()
    }

    /// Waits until the addresses of a process that has ended have expired in the kernel. One of them stands for all.
    fn wait_unanswered(&self) -> Result<()> {
        let first_address = Vec::from_iter(self.addresses.first().copied());
        wait::until("the addresses to expire", TIMEOUT, || {
            let replies = self.observer.sweep(&first_address)?;
            ensure!(replies.is_empty(), "replies by node: {replies:?}");
            Ok(())
        })
    }

    /// Unbinds the Service addresses, which a killed kube-vip leaves bound.
    fn remove_addresses(&self, number: u8) -> Result<()> {
        let node = self.cluster.site.node(number)?;
        let netmask = Ipv4Addr::new(255, 255, 255, 0);
        let subnets: BTreeSet<Ipv4Addr> = self.addresses.iter().map(|address| address & netmask).collect();
        for subnet in subnets {
            node.ip(&format!("address flush dev {} to {subnet}/24", Net::Data.device()))?;
        }
        Ok(())
    }
}
