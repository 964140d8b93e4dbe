//! A three-node ARP cluster with clients. Injects one fault at a time and waits for recovery.
//!
//! The nodes run a program that accepts kube-vip's environment variables. Ownership is read from each node's kernel,
//! which answers ARP requests for as long as the address is bound.

mod address_monitor;
mod failover;
mod failure;
mod speaker;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::Cluster;
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::host::Host;
use crate::lab::{Net, node_numbers};
use crate::parts::kubevip::Environment;
use crate::parts::probe::Probe;
use crate::parts::router::RouterKind;
use crate::parts::{keepalived, kubevip, metallb};
use crate::process::Process;
use crate::{clock, wait};

pub use address_monitor::AddressMonitor;
pub use failover::Impact;
pub use failure::Failure;
pub use speaker::Speaker;

/// The node whose program starts first.
const FIRST_NODE: u8 = 1;
/// The host number of the VIP on the nodes' network.
const VIP_HOST: u8 = 75;
/// The host number of the neighbor that pings the VIP.
const NEIGHBOR_HOST: u8 = 70;
/// The ping interval.
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout for every wait.
const TIMEOUT: Duration = Duration::from_secs(60);

/// The VIP, an address in the nodes' subnet.
#[must_use]
pub fn vip() -> IpAddr {
    IpAddr::V4(Net::Data.v4(VIP_HOST))
}

/// The IPv6 VIP of a dual-stack cluster.
#[must_use]
pub fn vip6() -> IpAddr {
    IpAddr::V6(Net::Data.v6(VIP_HOST))
}

/// The nodes and the clients that ping the VIP.
#[derive(Debug)]
pub struct Lan<'a> {
    cluster: &'a mut Cluster,
    /// The program that all nodes run.
    speaker: Speaker,
    /// Environment variables that are added to, or override, the defaults of every node.
    extra_env: Environment,
    /// The speaker's process on each node.
    processes: BTreeMap<u8, Process>,
    /// The client on the nodes' own network.
    neighbor: Host,
    monitor: AddressMonitor,
    /// Runs only for a speaker that does not bind the address; see [`start_arp_flusher`].
    _arp_flusher: Option<Process>,
}

impl<'a> Lan<'a> {
    /// Starts `speaker` on each node, n1 first, with additional environment variables.
    ///
    /// # Errors
    /// If a program fails to start.
    pub fn start(cluster: &'a mut Cluster, speaker: Speaker, extra_env: Environment) -> Result<Self> {
        // The gateway for the routed client. It only forwards, so BIRD itself does not run.
        cluster.site.router_host(RouterKind::Bird)?;
        let neighbor = cluster.site.host("neighbour", NEIGHBOR_HOST)?;
        // MetalLB is the only speaker that does not bind the address.
        let _arp_flusher = if speaker.binds() {
            None
        } else {
            metallb::prepare(cluster, vip())?;
            Some(start_arp_flusher(&neighbor)?)
        };

        let monitor = AddressMonitor::watch(&cluster.site.lab)?;
        let mut lan = Self { cluster, speaker, extra_env, processes: BTreeMap::new(), neighbor, monitor, _arp_flusher };
        for number in node_numbers() {
            lan.start_speaker(number)?;
            // n1 has acquired the Lease before the others start.
            if lan.speaker.has_lease() {
                lan.cluster.wait_leader(TIMEOUT)?;
            }
        }
        Ok(lan)
    }

    /// The underlying cluster.
    #[must_use]
    pub fn cluster(&mut self) -> &mut Cluster {
        self.cluster
    }

    /// The environment of the program on a node.
    ///
    /// # Errors
    /// If there is no such node.
    pub fn environment(&self, number: u8) -> Result<Environment> {
        let mut environment = kubevip::arp_environment(self.cluster, number)?;
        let socket = self.cluster.site.node(number)?.file("vipcast.sock");
        environment.push(("control_socket", socket.display().to_string()));
        environment.extend(self.extra_env.iter().cloned());
        Ok(environment)
    }

    /// The address changes that the nodes' kernels have reported.
    #[must_use]
    pub const fn monitor(&self) -> &AddressMonitor {
        &self.monitor
    }

    /// Starts the program on a node.
    ///
    /// # Errors
    /// If the program is missing.
    pub fn start_speaker(&mut self, number: u8) -> Result<()> {
        let environment = self.environment(number)?;
        let node = self.cluster.site.node(number)?;
        let process = match &self.speaker {
            Speaker::Vipcast(program) | Speaker::KubeVipCompatible(program) => {
                kubevip::start(node, program, environment)?
            }
            Speaker::Keepalived { interval_secs } => keepalived::start(node, number, vip(), interval_secs)?,
            Speaker::Metallb => metallb::start(self.cluster, number, vip())?,
        };
        process.prefer_realtime();
        self.processes.insert(number, process);
        Ok(())
    }

    /// The program on a node.
    ///
    /// # Errors
    /// If it is not running on that node.
    pub fn speaker(&self, number: u8) -> Result<&Process> {
        self.processes.get(&number).with_context(|| format!("nothing runs on n{number}"))
    }

    /// Starts a ping from the LAN.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start_probe(&self, address: IpAddr) -> Result<Probe> {
        Probe::start(&self.neighbor, address, PING_INTERVAL)
    }

    /// Stops all programs, and measures the time from the start of n1's to the first reply. Then it starts the others.
    ///
    /// # Errors
    /// If a program fails to stop or start.
    pub fn cold_start(&mut self) -> Result<Duration> {
        let probe = self.start_probe(vip())?;
        for process in self.processes.values() {
            process.term()?;
            process.wait_exit(TIMEOUT)?;
        }
        self.processes.clear();

        let from = clock::now();
        self.start_speaker(FIRST_NODE)?;
        let reply = wait::until("the first reply", TIMEOUT, || {
            let replies = probe.replies()?;
            replies.iter().find(|reply| reply.sent >= from).copied().context("no reply")
        })?;

        for number in node_numbers().filter(|number| *number != FIRST_NODE) {
            self.start_speaker(number)?;
        }
        self.settle(Duration::ZERO)?;
        Ok(reply.received.saturating_sub(from))
    }

    /// Waits until exactly one node has the address, and returns it. With a Lease, that must be the holder,
    /// and for at least `min_tenure`.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn settle(&self, min_tenure: Duration) -> Result<u8> {
        // Without a bound address, only the replies show the owner.
        if !self.speaker.binds() {
            return self.wait_one_answering();
        }
        wait::until("exactly one node to have the address", TIMEOUT, || {
            let owners = self.nodes_with_vip()?;
            let [owner] = owners[..] else { bail!("nodes {owners:?} have the address") };
            if !self.speaker.has_lease() {
                return Ok(owner);
            }

            let lease = self.cluster.lease()?.context("there is no Lease")?;
            let holder = self.cluster.wait_leader(Duration::ZERO)?;
            ensure!(owner == holder, "n{holder} holds the lease, n{owner} has the address");
            let tenure = lease.tenure()?;
            ensure!(tenure >= min_tenure, "n{holder} has held the lease for {tenure:?}");
            Ok(holder)
        })
    }

    fn nodes_with_vip(&self) -> Result<Vec<u8>> {
        let mut nodes = Vec::new();
        for number in node_numbers() {
            // A node without power has no such device.
            let addresses = self.cluster.site.node(number)?.addresses(Net::Data.device());
            if addresses.is_ok_and(|addresses| addresses.contains(&vip())) {
                nodes.push(number);
            }
        }
        Ok(nodes)
    }

    /// Waits until one node has answered for longer than a restarted speaker needs to reclaim the address.
    fn wait_one_answering(&self) -> Result<u8> {
        const STABLE_FOR: Duration = Duration::from_secs(10);
        let probe = self.start_probe(vip())?;
        wait::until("replies from exactly one node", TIMEOUT, || {
            let window_start = clock::now().saturating_sub(STABLE_FOR);
            let first_sent_at = probe.replies()?.first().context("no reply")?.sent;
            let reply_counts = probe.replies_by_node(window_start)?;
            // `None` counts the replies whose TTL identifies no node.
            let responders: Vec<Option<u8>> = reply_counts.keys().copied().collect();
            let covers_window = first_sent_at < window_start;
            match responders[..] {
                [Some(node)] if covers_window => Ok(node),
                _ => bail!("replies by node: {reply_counts:?}"),
            }
        })
    }

    /// With vipcast, waits until the leader can fail over at once: both other nodes are its successors, which take
    /// over after a crash, and healthy candidates, to which it can hand over.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_others(&self, holder: u8) -> Result<()> {
        if !matches!(self.speaker, Speaker::Vipcast(_)) {
            return Ok(());
        }

        let speaker = self.speaker(holder)?;
        heartbeats::wait_ready(speaker, Role::Leader, MAX_SUCCESSORS, TIMEOUT)?;
        wait::until("the leader to see two healthy candidates", TIMEOUT, || {
            let nodes = speaker.candidates();
            ensure!(nodes.len() >= MAX_SUCCESSORS, "the candidates are {nodes:?}");
            Ok(())
        })
    }
}

/// Makes a neighbor resolve the address repeatedly. With a cached entry, a node would keep answering pings even if
/// nothing answered ARP requests.
fn start_arp_flusher(neighbor: &Host) -> Result<Process> {
    let script = format!("while :; do ip neigh del {} dev {}; sleep 0.02; done 2>/dev/null", vip(), Net::Data.device());
    neighbor.spawn("arp-flusher", Path::new("/bin/sh"), |command| {
        command.args(["-c", &script]);
    })
}
