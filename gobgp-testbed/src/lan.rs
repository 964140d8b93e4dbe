//! A three-node ARP cluster with clients. Injects one fault at a time and waits for recovery.
//!
//! What is on the nodes is a program that takes kube-vip's environment. Who has the address is read from the kernels: while
//! one has it, it answers ARP for it.

mod kernels;

use std::collections::BTreeMap;
use std::fmt;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{Cut, Net};
use crate::parts::probe::Probe;
use crate::parts::router::Kind;
use crate::parts::{keepalived, kubevip, metallb};
use crate::process::Process;
use crate::{clock, wait};

pub use kernels::Kernels;

/// The number of the virtual IP in the nodes' network.
const NUMBER: u8 = 75;
/// The neighbour who asks.
const NEIGHBOUR: u8 = 70;
/// How often it is asked.
const PING: Duration = Duration::from_millis(2);
/// What anything may take that is waited for.
const PATIENCE: Duration = Duration::from_secs(60);
/// How long all are heard after the move.
const AFTERWARDS: Duration = Duration::from_secs(1);
/// A holder that is not fit gives the lease away no sooner than it led for 10 s.
const LED: Duration = Duration::from_secs(11);

/// The virtual IP, an address of the nodes' own network.
#[must_use]
pub fn vip() -> IpAddr {
    IpAddr::V4(Net::Data.v4(NUMBER))
}

/// What happens to the holder.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// SIGTERM.
    Stopped,
    /// SIGKILL.
    Killed,
    /// SIGSTOP for twelve seconds.
    Frozen,
    /// The API is out of the holder's reach.
    ApiLost,
    /// Its link to the LAN has no carrier.
    NoCarrier,
    /// Its own API server hangs.
    ServerDead,
    /// The API server on its node is killed.
    ServerKilled,
    /// All of the node is gone at once.
    PowerLoss,
}

impl Failure {
    /// The failures that the benchmark measures.
    pub const ALL: [Self; 7] =
        [Self::Stopped, Self::Killed, Self::Frozen, Self::ApiLost, Self::NoCarrier, Self::ServerDead, Self::PowerLoss];

    fn needs_a_settled_holder(self) -> bool {
        matches!(self, Self::NoCarrier | Self::ServerDead | Self::ServerKilled)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Stopped => "stopped",
            Self::Killed => "killed",
            Self::Frozen => "frozen",
            Self::ApiLost => "api-lost",
            Self::NoCarrier => "no-carrier",
            Self::ServerDead => "server-dead",
            Self::ServerKilled => "server-killed",
            Self::PowerLoss => "power-loss",
        })
    }
}

/// What is on the nodes.
#[derive(Debug, Clone)]
pub enum Speaker {
    /// vipcast.
    Vipcast(PathBuf),
    /// Another program that takes kube-vip's environment.
    Other(PathBuf),
    /// VRRP, with an advertisement a second.
    Keepalived,
    /// MetalLB, for a Service.
    Metallb,
}

impl Speaker {
    /// Whether it goes by a Lease of the API.
    fn has_lease(&self) -> bool {
        matches!(self, Self::Vipcast(_) | Self::Other(_))
    }

    /// Whether the node that tells the LAN has the address bound, and no other.
    #[must_use]
    pub fn binds(&self) -> bool {
        !matches!(self, Self::Metallb)
    }

    /// Whether it can know of this failure.
    #[must_use]
    pub fn feels(&self, failure: Failure) -> bool {
        !matches!(
            (self, failure),
            (Self::Keepalived | Self::Metallb, Failure::ApiLost | Failure::ServerDead | Failure::ServerKilled)
                | (Self::Other(_), Failure::NoCarrier)
        )
    }
}

impl fmt::Display for Speaker {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Vipcast(_) => f.write_str("vipcast"),
            Self::Other(path) => write!(f, "{}", path.file_name().unwrap_or(path.as_os_str()).display()),
            Self::Keepalived => f.write_str("keepalived"),
            Self::Metallb => f.write_str("MetalLB"),
        }
    }
}

/// What a failure cost.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Toll {
    /// The longest silence for a neighbour.
    pub near: Duration,
    /// And for a client behind a router.
    pub far: Duration,
    /// How many questions of both got no answer.
    pub lost: usize,
    /// For how long two nodes had the address.
    pub doubled: Duration,
    /// How many questions the old holder answered after another node's first answer.
    pub strays: usize,
}

impl fmt::Display for Toll {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { near, far, lost, doubled, strays } = self;
        write!(
            f,
            "outage {near:.1?} on the LAN, {far:.1?} behind the router; lost {lost}; dual ownership {doubled:.1?}; \
             strays {strays}"
        )
    }
}

/// The nodes, and who asks.
#[derive(Debug)]
pub struct Lan<'a> {
    cluster: &'a mut Cluster,
    speaker: Speaker,
    more: Vec<(&'static str, String)>,
    speakers: BTreeMap<u8, Process>,
    neighbour: Host,
    kernels: Kernels,
    _asks_anew: Option<Process>,
}

impl<'a> Lan<'a> {
    /// `speaker` on each node, n1 first, with some variables more than the usual.
    ///
    /// # Errors
    /// When something does not start.
    pub fn start(cluster: &'a mut Cluster, speaker: Speaker, more: Vec<(&'static str, String)>) -> Result<Self> {
        cluster.site.router_host(Kind::Bird)?;
        let neighbour = cluster.site.host("neighbour", NEIGHBOUR)?;
        let _asks_anew = if speaker.binds() {
            None
        } else {
            metallb::prepare(cluster, vip())?;
            Some(forget(&neighbour)?)
        };
        let kernels = Kernels::watch(&cluster.site.lab)?;
        let mut lan = Self { cluster, speaker, more, speakers: BTreeMap::new(), neighbour, kernels, _asks_anew };
        for number in 1..=3 {
            lan.speak(number)?;
            if lan.speaker.has_lease() {
                lan.cluster.wait_leader(PATIENCE)?;
            }
        }
        Ok(lan)
    }

    /// The cluster they are in.
    #[must_use]
    pub fn cluster(&mut self) -> &mut Cluster {
        self.cluster
    }

    /// What its program is told on a node.
    ///
    /// # Errors
    /// When there is no such node.
    pub fn environment(&self, number: u8) -> Result<Vec<(&'static str, String)>> {
        let mut all = kubevip::in_the_lan(self.cluster, number)?;
        let socket = self.cluster.site.node(number)?.file("vipcast.sock");
        all.push(("control_socket", socket.display().to_string()));
        all.extend(self.more.iter().cloned());
        Ok(all)
    }

    /// What the nodes' kernels say of their addresses.
    #[must_use]
    pub const fn kernels(&self) -> &Kernels {
        &self.kernels
    }

    /// Starts the program on a node.
    ///
    /// # Errors
    /// When it is missing.
    pub fn speak(&mut self, number: u8) -> Result<()> {
        let (environment, node) = (self.environment(number)?, self.cluster.site.node(number)?);
        let process = match &self.speaker {
            Speaker::Vipcast(program) | Speaker::Other(program) => kubevip::start(node, program, environment)?,
            Speaker::Keepalived => keepalived::start(node, number, vip(), "1")?,
            Speaker::Metallb => metallb::start(self.cluster, number, vip())?,
        };
        let _ = process.hurry();
        self.speakers.insert(number, process);
        Ok(())
    }

    /// The program on a node.
    ///
    /// # Errors
    /// When none runs there.
    pub fn speaker(&self, number: u8) -> Result<&Process> {
        self.speakers.get(&number).with_context(|| format!("nothing runs on n{number}"))
    }

    /// A ping from the LAN.
    ///
    /// # Errors
    /// When it cannot be started.
    pub fn ask(&self, address: IpAddr) -> Result<Probe> {
        Probe::start(&self.neighbour, address, PING)
    }

    /// From the start of a program to its first answer, where nobody has the address.
    ///
    /// # Errors
    /// When a program does not end, or does not start.
    pub fn start_anew(&mut self) -> Result<Duration> {
        let probe = self.ask(vip())?;
        for process in self.speakers.values() {
            process.term()?;
            process.wait_exit(PATIENCE)?;
        }
        self.speakers.clear();
        let from = clock::now();
        self.speak(1)?;
        let answer = wait::until("an answer", PATIENCE, || {
            let answers = probe.answers()?;
            answers.iter().find(|answer| answer.sent >= from).copied().context("none yet")
        })?;
        (2..=3).try_for_each(|number| self.speak(number))?;
        self.settle(Duration::ZERO)?;
        Ok(answer.received.saturating_sub(from))
    }

    /// Waits until one node alone has the address, the lease's holder where there is one; who that is.
    ///
    /// # Errors
    /// When that does not come about.
    pub fn settle(&self, led: Duration) -> Result<u8> {
        if !self.speaker.binds() {
            return self.wait_one_answering();
        }
        wait::until("one node alone to have the address", PATIENCE, || {
            let has = |number: &u8| -> Result<bool> {
                let addresses = self.cluster.site.node(*number)?.addresses(Net::Data.device());
                Ok(addresses.is_ok_and(|all| all.contains(&vip())))
            };
            let owners = (1..=3).map(|number| Ok((number, has(&number)?))).collect::<Result<Vec<_>>>()?;
            let owners: Vec<u8> = owners.into_iter().filter_map(|(number, has)| has.then_some(number)).collect();
            let [owner] = owners[..] else { bail!("{owners:?} have the address") };
            if !self.speaker.has_lease() {
                return Ok(owner);
            }
            let lease = self.cluster.lease()?.context("there is no Lease")?;
            let holder = self.cluster.wait_leader(Duration::ZERO)?;
            ensure!(owner == holder, "n{holder} holds the lease, n{owner} has the address");
            let since = clock::wall().saturating_sub(lease.time("acquireTime")?);
            ensure!(since >= led, "n{holder} has held the lease for {since:?}");
            Ok(holder)
        })
    }

    /// Waits until the same node has answered for longer than a speaker that came back needs to take the address.
    fn wait_one_answering(&self) -> Result<u8> {
        const CALM: Duration = Duration::from_secs(10);
        let probe = self.ask(vip())?;
        wait::until("one node alone to answer", PATIENCE, || {
            let since = clock::now().saturating_sub(CALM);
            let first = probe.answers()?.first().context("no reply")?.sent;
            let nodes = probe.answered_by(since)?;
            match nodes.keys().collect::<Vec<_>>()[..] {
                [Some(node)] if first < since => Ok(*node),
                _ => bail!("{nodes:?} answer"),
            }
        })
    }

    /// Waits until the holder knows both others as fit, where the program is vipcast.
    fn wait_others(&self, holder: u8) -> Result<()> {
        let speaker = self.speaker(holder)?;
        wait::until("the leader to see two healthy candidates", PATIENCE, || {
            let nodes = speaker.candidates();
            ensure!(nodes.len() >= 2, "it knows {nodes:?}");
            Ok(())
        })
    }

    /// From rest to rest: what happens to the holder, and what that costs.
    ///
    /// # Errors
    /// When the nodes do not come to rest.
    pub fn fail(&mut self, failure: Failure) -> Result<Toll> {
        let holder = self.settle(if failure.needs_a_settled_holder() { LED } else { Duration::ZERO })?;
        if matches!(self.speaker, Speaker::Vipcast(_)) {
            self.wait_others(holder)?;
        }
        let (near, far) = (self.ask(vip())?, Probe::start(&self.cluster.site.lab.client, vip(), PING)?);
        for probe in [&near, &far] {
            probe.wait_answer(holder, Duration::ZERO, PATIENCE)?;
        }
        let from = clock::now();
        self.deal(failure, holder)?;
        let next = wait::until("another node to answer", PATIENCE, || {
            let answers = near.answers()?;
            let next = answers.iter().find(|one| one.sent >= from && one.node.is_some_and(|node| node != holder));
            next.copied().context("none does yet")
        })?;
        if failure == Failure::Frozen {
            sleep(Duration::from_secs(12).saturating_sub(clock::since(from)));
        }
        sleep(AFTERWARDS);
        self.undo(failure, holder)?;
        if matches!(self.speaker, Speaker::Other(_)) {
            self.tidy(holder)?;
        }
        self.settle(Duration::ZERO)?;
        sleep(AFTERWARDS);
        let end = clock::now();
        let strays = |probe: &Probe| -> Result<usize> {
            let answers = probe.answers()?;
            let next = answers.iter().find(|one| one.sent >= from && one.node.is_some_and(|node| node != holder));
            let next = next.context("no other node answered")?.received;
            Ok(answers.iter().filter(|one| one.received > next && one.node == Some(holder)).count())
        };
        Ok(Toll {
            near: near.silence(from, end)?,
            far: far.silence(from, end)?,
            lost: near.lost(from)? + far.lost(from)?,
            doubled: self.kernels.doubled(from.min(next.received))?,
            strays: strays(&near)? + strays(&far)?,
        })
    }

    fn deal(&mut self, failure: Failure, holder: u8) -> Result<()> {
        let node = self.cluster.site.node(holder)?.clone();
        match failure {
            Failure::Stopped => self.speaker(holder)?.term(),
            Failure::Killed => {
                self.speaker(holder)?.kill();
                Ok(())
            }
            Failure::Frozen => self.speaker(holder)?.freeze(),
            Failure::ApiLost => self.cluster.site.lab.cut(&node, Net::Management, Cut::Both),
            Failure::NoCarrier => self.cluster.site.lab.carrier(&node, Net::Data, false),
            Failure::ServerDead => self.server(holder)?.process()?.freeze(),
            Failure::ServerKilled => self.server(holder).map(|server| server.kill()),
            Failure::PowerLoss => {
                self.speaker(holder)?.freeze()?;
                self.cluster.site.lab.power_off(&node)?;
                self.speaker(holder)?.kill();
                self.server(holder)?.kill();
                Ok(())
            }
        }
    }

    fn undo(&mut self, failure: Failure, holder: u8) -> Result<()> {
        let node = self.cluster.site.node(holder)?.clone();
        match failure {
            Failure::Stopped => {
                self.speaker(holder)?.wait_exit(PATIENCE)?;
                self.speak(holder)
            }
            Failure::Killed => self.speak(holder),
            Failure::Frozen => self.speaker(holder)?.thaw(),
            Failure::ApiLost => self.cluster.site.lab.heal_all(),
            Failure::NoCarrier => self.cluster.site.lab.carrier(&node, Net::Data, true),
            Failure::ServerDead => self.server(holder)?.process()?.thaw(),
            Failure::ServerKilled => self.server(holder)?.restart(),
            Failure::PowerLoss => {
                self.cluster.site.lab.power_on(&node, holder)?;
                let server = self.server(holder)?;
                server.restart()?;
                server.wait_ready(PATIENCE)?;
                self.speak(holder)
            }
        }
    }

    /// What kubelet and an operator do for kube-vip: it ends when it has lost the lease, and leaves the address where it was
    /// killed.
    fn tidy(&mut self, holder: u8) -> Result<()> {
        sleep(AFTERWARDS);
        for number in 1..=3 {
            if self.speaker(number)?.exited()?.is_some() {
                self.speak(number)?;
            }
        }
        if self.cluster.wait_leader(PATIENCE)? != holder {
            let address = format!("{}/32 dev {}", vip(), Net::Data.device());
            // Mostly it is gone.
            let _ = self.cluster.site.node(holder)?.ip(&format!("address del {address}"));
        }
        Ok(())
    }

    fn server(&mut self, number: u8) -> Result<&mut crate::parts::apiserver::ApiServer> {
        let index = usize::from(number).saturating_sub(1);
        self.cluster.servers.get_mut(index).with_context(|| format!("no API server on n{number}"))
    }
}

/// Has a neighbour ask for the address anew, again and again: when nobody tells who has it a kernel still answers those who
/// know it.
fn forget(neighbour: &Host) -> Result<Process> {
    let script = format!("while :; do ip neigh del {} dev {}; sleep 0.02; done 2>/dev/null", vip(), Net::Data.device());
    neighbour.spawn("asks-anew", Path::new("/bin/sh"), |command| {
        command.args(["-c", &script]);
    })
}
