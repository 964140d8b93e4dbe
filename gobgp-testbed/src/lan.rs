//! A three-node ARP cluster with clients. Injects one fault at a time and waits for recovery.
//!
//! The nodes run a program that accepts kube-vip's environment variables. Ownership is read from each node's kernel,
//! which answers ARP requests for as long as the address is bound.

mod address_monitor;
mod failure;
mod speaker;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::Path;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::Cluster;
use crate::heartbeats::{self, Role};
use crate::host::Host;
use crate::lab::{Cut, Net};
use crate::parts::apiserver::ApiServer;
use crate::parts::etcd::Etcd;
use crate::parts::probe::Probe;
use crate::parts::router::Kind;
use crate::parts::{keepalived, kubevip, metallb};
use crate::process::Process;
use crate::{clock, wait};

pub use address_monitor::AddressMonitor;
pub use failure::Failure;
pub use speaker::Speaker;

/// The host number of the VIP on the nodes' network.
const VIP_HOST: u8 = 75;
/// The host number of the neighbor that pings the VIP.
const NEIGHBOR_HOST: u8 = 70;
/// The ping interval.
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// Timeout for every wait.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long the probes continue after a failover.
const OBSERVATION: Duration = Duration::from_secs(1);
/// After repeated moves, an unhealthy leader hands over only when it has led for 10 s.
const DWELL_MARGIN: Duration = Duration::from_secs(11);
/// How long a frozen leader stays frozen, at least.
const FREEZE_DURATION: Duration = Duration::from_secs(12);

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

/// The measured impact of a failure.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Impact {
    /// The longest outage for a neighbor on the LAN.
    pub near: Duration,
    /// The longest outage for a client behind a router.
    pub far: Duration,
    /// The number of lost pings, for both clients together.
    pub lost: usize,
    /// The duration of dual ownership.
    pub dual_owned: Duration,
    /// The number of pings that the old leader answered after another node's first reply.
    pub stale_replies: usize,
}

impl fmt::Display for Impact {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { near, far, lost, dual_owned, stale_replies } = self;
        write!(
            f,
            "outage {near:.1?} on the LAN, {far:.1?} behind the router; lost {lost}; dual ownership {dual_owned:.1?}; \
             stale replies {stale_replies}"
        )
    }
}

/// The nodes and the clients that ping the VIP.
#[derive(Debug)]
pub struct Lan<'a> {
    cluster: &'a mut Cluster,
    speaker: Speaker,
    extra_env: Vec<(&'static str, String)>,
    speakers: BTreeMap<u8, Process>,
    neighbor: Host,
    monitor: AddressMonitor,
    _arp_flusher: Option<Process>,
}

impl<'a> Lan<'a> {
    /// Starts `speaker` on each node, n1 first, with additional environment variables.
    ///
    /// # Errors
    /// If a program fails to start.
    pub fn start(cluster: &'a mut Cluster, speaker: Speaker, extra_env: Vec<(&'static str, String)>) -> Result<Self> {
        cluster.site.router_host(Kind::Bird)?;
        let neighbor = cluster.site.host("neighbour", NEIGHBOR_HOST)?;
        let _arp_flusher = if speaker.binds() {
            None
        } else {
            metallb::prepare(cluster, vip())?;
            Some(start_arp_flusher(&neighbor)?)
        };

        let monitor = AddressMonitor::watch(&cluster.site.lab)?;
        let mut lan = Self { cluster, speaker, extra_env, speakers: BTreeMap::new(), neighbor, monitor, _arp_flusher };
        for number in 1..=3 {
            lan.start_speaker(number)?;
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
    pub fn environment(&self, number: u8) -> Result<Vec<(&'static str, String)>> {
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
            Speaker::Vipcast(program) | Speaker::Other(program) => kubevip::start(node, program, environment)?,
            Speaker::Keepalived(interval) => keepalived::start(node, number, vip(), interval)?,
            Speaker::Metallb => metallb::start(self.cluster, number, vip())?,
        };
        let _ = process.set_realtime();
        self.speakers.insert(number, process);
        Ok(())
    }

    /// The program on a node.
    ///
    /// # Errors
    /// If it is not running on that node.
    pub fn speaker(&self, number: u8) -> Result<&Process> {
        self.speakers.get(&number).with_context(|| format!("nothing runs on n{number}"))
    }

    /// Starts a ping from the LAN.
    ///
    /// # Errors
    /// If it cannot be started.
    pub fn start_probe(&self, address: IpAddr) -> Result<Probe> {
        Probe::start(&self.neighbor, address, PING_INTERVAL)
    }

    /// Measures the time from program start to the first reply, while no node has the VIP.
    ///
    /// # Errors
    /// If a program fails to stop or start.
    pub fn cold_start(&mut self) -> Result<Duration> {
        let probe = self.start_probe(vip())?;
        for process in self.speakers.values() {
            process.term()?;
            process.wait_exit(TIMEOUT)?;
        }
        self.speakers.clear();

        let from = clock::now();
        self.start_speaker(1)?;
        let reply = wait::until("the first reply", TIMEOUT, || {
            let replies = probe.replies()?;
            replies.iter().find(|reply| reply.sent >= from).copied().context("no reply")
        })?;

        for number in 2..=3 {
            self.start_speaker(number)?;
        }
        self.settle(Duration::ZERO)?;
        Ok(reply.received.saturating_sub(from))
    }

    /// Waits until exactly one node has the address, and returns it. With a Lease, that must be the holder.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn settle(&self, min_tenure: Duration) -> Result<u8> {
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
            let tenure = clock::wall().saturating_sub(lease.time("acquireTime")?);
            ensure!(tenure >= min_tenure, "n{holder} has held the lease for {tenure:?}");
            Ok(holder)
        })
    }

    fn nodes_with_vip(&self) -> Result<Vec<u8>> {
        let mut nodes = Vec::new();
        for number in 1..=3 {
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
            let since = clock::now().saturating_sub(STABLE_FOR);
            let first = probe.replies()?.first().context("no reply")?.sent;
            let nodes = probe.replies_by_node(since)?;
            match nodes.keys().collect::<Vec<_>>()[..] {
                [Some(node)] if first < since => Ok(*node),
                _ => bail!("replies by node: {nodes:?}"),
            }
        })
    }

    /// With vipcast, waits until both other nodes are the leader's successors and healthy candidates.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_others(&self, holder: u8) -> Result<()> {
        if !matches!(self.speaker, Speaker::Vipcast(_)) {
            return Ok(());
        }

        let speaker = self.speaker(holder)?;
        heartbeats::wait_ready(speaker, Role::Leader, 2, TIMEOUT)?;
        wait::until("the leader to see two healthy candidates", TIMEOUT, || {
            let nodes = speaker.candidates();
            ensure!(nodes.len() >= 2, "the candidates are {nodes:?}");
            Ok(())
        })
    }

    /// Injects a fault on the leader, measures the impact and waits for recovery.
    ///
    /// # Errors
    /// If the cluster does not converge.
    pub fn fail(&mut self, failure: Failure) -> Result<Impact> {
        let holder = self.settle(if failure.needs_stable_holder() { DWELL_MARGIN } else { Duration::ZERO })?;
        if failure == Failure::EtcdLeaderLost {
            self.stacked_etcd()?.move_leader(usize::from(holder) - 1)?;
        }
        self.wait_others(holder)?;

        let near = self.start_probe(vip())?;
        let far = Probe::start(&self.cluster.site.lab.client, vip(), PING_INTERVAL)?;
        for probe in [&near, &far] {
            probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;
        }

        let from = clock::now();
        self.inject(failure, holder)?;
        let takeover = wait::until("a reply from another node", TIMEOUT, || {
            near.first_takeover_reply(holder, from)?.context("no other node replied")
        })?;
        if failure == Failure::Frozen {
            sleep(FREEZE_DURATION.saturating_sub(clock::since(from)));
        }
        sleep(OBSERVATION);

        self.heal(failure, holder)?;
        if matches!(self.speaker, Speaker::Other(_)) {
            self.clean_up_kube_vip(holder)?;
        }
        self.settle(Duration::ZERO)?;
        sleep(OBSERVATION);

        let end = clock::now();
        Ok(Impact {
            near: near.longest_gap(from, end)?,
            far: far.longest_gap(from, end)?,
            lost: near.lost(from)? + far.lost(from)?,
            dual_owned: self.monitor.dual_owned(from.min(takeover.received))?,
            stale_replies: count_stale_replies(&near, holder, from)? + count_stale_replies(&far, holder, from)?,
        })
    }

    fn inject(&mut self, failure: Failure, holder: u8) -> Result<()> {
        let node = self.cluster.site.node(holder)?.clone();
        match failure {
            Failure::Stopped => self.speaker(holder)?.term(),
            Failure::Killed => {
                self.speaker(holder)?.kill();
                Ok(())
            }
            Failure::Frozen => self.speaker(holder)?.freeze(),
            Failure::ApiLost => self.cluster.site.lab.cut(&node, Net::Management, Cut::Both),
            Failure::NoCarrier => self.cluster.site.lab.drop_carrier(&node, Net::Data),
            Failure::ServerDead => self.server(holder)?.process()?.freeze(),
            Failure::ServerKilled => self.server(holder).map(|server| server.kill()),
            Failure::SilentLink => self.cluster.site.lab.cut(&node, Net::Data, Cut::Both),
            Failure::AddressLost => self.cluster.site.lab.remove_address(&node, holder),
            // The etcd member keeps running without links, which its peers cannot distinguish from its death.
            Failure::PowerLoss | Failure::EtcdLeaderLost => {
                self.speaker(holder)?.freeze()?;
                self.cluster.site.lab.power_off(&node)?;
                self.speaker(holder)?.kill();
                self.server(holder)?.kill();
                Ok(())
            }
        }
    }

    fn heal(&mut self, failure: Failure, holder: u8) -> Result<()> {
        let node = self.cluster.site.node(holder)?.clone();
        match failure {
            Failure::Stopped => {
                self.speaker(holder)?.wait_exit(TIMEOUT)?;
                self.start_speaker(holder)
            }
            Failure::Killed => self.start_speaker(holder),
            Failure::Frozen => self.speaker(holder)?.thaw(),
            Failure::ApiLost | Failure::SilentLink => self.cluster.site.lab.heal_all(),
            Failure::AddressLost => self.cluster.site.lab.restore_address(&node, holder),
            Failure::NoCarrier => self.cluster.site.lab.restore_carrier(&node, Net::Data),
            Failure::ServerDead => self.server(holder)?.process()?.thaw(),
            Failure::ServerKilled => self.server(holder)?.restart(),
            Failure::PowerLoss | Failure::EtcdLeaderLost => {
                self.cluster.site.lab.power_on(&node, holder)?;
                if failure == Failure::EtcdLeaderLost {
                    self.stacked_etcd()?.wait_healthy(TIMEOUT)?;
                }
                let server = self.server(holder)?;
                server.restart()?;
                server.wait_ready(TIMEOUT)?;
                self.start_speaker(holder)
            }
        }
    }

    /// Acts as the kubelet and the operator for kube-vip, which exits when it loses the lease and leaves its address
    /// bound when it is killed.
    fn clean_up_kube_vip(&mut self, holder: u8) -> Result<()> {
        sleep(OBSERVATION);
        for number in 1..=3 {
            if self.speaker(number)?.exited()?.is_some() {
                self.start_speaker(number)?;
            }
        }

        if self.cluster.wait_leader(TIMEOUT)? != holder {
            let address = format!("{}/32 dev {}", vip(), Net::Data.device());
            // The address is usually already unbound.
            let _ = self.cluster.site.node(holder)?.ip(&format!("address del {address}"));
        }
        Ok(())
    }

    fn stacked_etcd(&self) -> Result<&Etcd> {
        self.cluster.stacked.as_ref().context("etcd does not run on the nodes")
    }

    fn server(&mut self, number: u8) -> Result<&mut ApiServer> {
        let index = usize::from(number).saturating_sub(1);
        self.cluster.servers.get_mut(index).with_context(|| format!("no API server on n{number}"))
    }
}

/// Counts the replies of the old leader that arrived after the takeover.
fn count_stale_replies(probe: &Probe, old_leader: u8, from: Duration) -> Result<usize> {
    let takeover = probe.first_takeover_reply(old_leader, from)?.context("no other node replied")?.received;
    let replies = probe.replies()?;
    Ok(replies.iter().filter(|reply| reply.received > takeover && reply.node == Some(old_leader)).count())
}

/// Makes a neighbor resolve the address repeatedly. With a cached entry, a node would keep answering pings even if
/// nothing answered ARP requests.
fn start_arp_flusher(neighbor: &Host) -> Result<Process> {
    let script = format!("while :; do ip neigh del {} dev {}; sleep 0.02; done 2>/dev/null", vip(), Net::Data.device());
    neighbor.spawn("arp-flusher", Path::new("/bin/sh"), |command| {
        command.args(["-c", &script]);
    })
}
