//! Scenario 43-members: member election in ARP mode without Kubernetes, using early kube-vip's `start -c /vip.yaml`.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::TcpStream;
use std::path::Path;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::{Run, Scenario, TIMEOUT};
use crate::events::event;
use crate::host::Host;
use crate::lab::{Cut, Net};
use crate::lan::{AddressMonitor, vip};
use crate::outcome::timing;
use crate::parts::kubelet::Kubelet;
use crate::parts::probe::Probe;
use crate::parts::tcp_traffic::{PORT, TcpProbe, serve};
use crate::parts::vipcast::{Spec, socket};
use crate::process::Process;
use crate::scenarios::control::Control;
use crate::scenarios::expect::print_timing;
use crate::scenarios::manifests::{documents, run};
use crate::scenarios::preflight::inspect;
use crate::site::Site;
use crate::{clock, paths, wait};

pub(super) const MEMBERS: &[Scenario] = &[
    Scenario {
        name: "43-members",
        description: "member election with load balancers: the preferred node leads; no dual ownership after stop, \
             kill, partition or quorum loss",
        run: Run::Site(three_members),
    },
    Scenario {
        name: "43-members-manifest",
        description: "member election from `sample config`, `sample manifest` and `manifest pod`: the preferred node \
             leads and fails over",
        run: Run::Site(generated_manifests),
    },
    Scenario {
        name: "43-members-five",
        description: "five members by host name over IPv6: an unknown host is refused; two failures are tolerated, \
             three are not",
        run: Run::Site(five_members),
    },
    Scenario {
        name: "43-members-replaced",
        description: "the VIP stays up through the documented member replacement with two rolling restarts",
        run: Run::Site(member_replacement),
    },
];

/// Interval between pings to the VIP.
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// Interval between TCP connections through the load balancer on the VIP.
const CONNECT_INTERVAL: Duration = Duration::from_millis(20);
/// The name that the backend server responds with.
const SERVER: &str = "neighbour";
/// Margin for a loaded machine, included in each of the following bounds.
const MARGIN_MS: u64 = 550;
/// Bound when all members start.
const MAX_STARTUP_OUTAGE: Duration = Duration::from_millis(1200 + MARGIN_MS);
/// Bound when the leader receives SIGTERM.
const MAX_STOP_OUTAGE: Duration = Duration::from_millis(50 + MARGIN_MS);
/// Bound when the leader is partitioned, or killed and restarted.
const MAX_FAILOVER_OUTAGE: Duration = Duration::from_millis(950 + MARGIN_MS);
/// Bound when the leader dies and its lease has to expire.
const MAX_EXPIRY_OUTAGE: Duration = Duration::from_millis(2100 + MARGIN_MS);
/// The restart delay of the systemd unit in docs/examples.
const RESTART_DELAY: Duration = Duration::from_millis(500);
/// Bound when a majority is killed and restarted. It abstains for one lease duration. If the leader died between the
/// two phases of a renewal, the surviving member learns of that renewal only then, and waits for it to expire.
const MAX_MAJORITY_RESTART_OUTAGE: Duration = Duration::from_millis(500 + 2 * 2100 + 500 + MARGIN_MS);
/// Dual ownership during a handover: 30 ms plus scheduling delays.
const MAX_HANDOVER_OVERLAP: Duration = Duration::from_millis(300);
/// Pings that may be lost over several handovers, equivalent to 100 ms.
const MAX_LOST_PINGS: usize = 50;

/// The host number of the client, which is also the backend server.
const NEIGHBOR: u8 = 70;
/// The port on which the members vote.
const MEMBER_PORT: u16 = 10000;
/// The member that is configured with `startAsLeader`.
const PREFERRED: u8 = 2;

const SECRET: &str = "a secret that three nodes know, and nobody else\n";

/// The host part of the addresses of member `number`.
fn host_number(number: u8) -> u8 {
    10 + number
}

/// Returns the documented configuration file for member `number`.
fn config_file(number: u8, members: &[u8], address_of: impl Fn(u8) -> String) -> String {
    let member = |number: u8| format!("{{id: n{number}, address: \"{}\", port: {MEMBER_PORT}}}", address_of(number));
    let others: Vec<String> = members.iter().filter(|other| **other != number).map(|other| member(*other)).collect();
    format!(
        "localPeer: {}\n\
         remotePeers: [{}]\n\
         vip: {}\n\
         gratuitousARP: true\n\
         singleNode: false\n\
         startAsLeader: {}\n\
         interface: {}\n",
        member(number),
        others.join(", "),
        vip(),
        number == PREFERRED,
        Net::Data.device(),
    )
}

/// Starts a member that uses the management network for the election and the data network for the VIP.
fn start(site: &mut Site, number: u8) -> Result<Rc<Process>> {
    let node = site.node(number)?.clone();
    let path = node.file("vip.yaml");
    let secret = node.file("members.key");
    std::fs::write(&secret, SECRET)?;

    let text = config_file(number, &[1, 2, 3], |number| Net::Management.v4(host_number(number)).to_string());
    let backend = format!("{{port: {PORT}, address: servers.example}}");
    let balancer = format!("{{name: Servers, type: tcp, port: {PORT}, bindToVip: no, backends: [{backend}]}}");
    node.names(&format!("{} servers.example\n", Net::Data.v4(NEIGHBOR)))?;
    std::fs::write(&path, format!("{text}memberKeyFile: {}\nloadBalancers: [{balancer}]\n", secret.display()))?;
    site.vipcast(number, &Spec::start_command().flag("config", path.display()))
}

fn three_members(site: &mut Site) -> Result<()> {
    let neighbor = site.host("neighbour", NEIGHBOR)?;
    let monitor = AddressMonitor::watch(&site.lab)?;
    let probe = Probe::start(&neighbor, vip(), PING_INTERVAL)?;

    // The same host runs the client and the backend server.
    let _server = serve(&neighbor, SERVER)?;
    let tcp_probe = TcpProbe::start(&neighbor, vip(), CONNECT_INTERVAL)?;

    // Best effort: without real-time priority the probe is only less punctual.
    let _ = tcp_probe.set_realtime();
    let started = clock::now();
    let mut nodes = (1..=3).map(|number| start(site, number)).collect::<Result<Vec<_>>>()?;

    // The preferred member leads regardless of the start order.
    let first_reply = probe.wait_reply(PREFERRED, started, TIMEOUT)?;
    print_timing("started and answering after", first_reply.saturating_sub(started));
    wait_candidates(site, &nodes, PREFERRED)?;
    expect_served(&tcp_probe, "started", started, MAX_STARTUP_OUTAGE)?;
    check_secrets(site.node(3)?)?;

    // The load balancer keeps the last resolved address when the backend's name stops resolving.
    let names_removed = clock::now();
    for node in &site.lab.nodes {
        node.names("")?;
    }

    wait::holds("clients to connect", Duration::from_secs(2), || Ok(()))?;
    expect_served(&tcp_probe, "without names", names_removed, MAX_STOP_OUTAGE)?;

    let stopped = clock::now();
    let second = node(&nodes, PREFERRED)?;
    second.term()?;
    let status = second.wait_exit(TIMEOUT)?;
    ensure!(status.code() == Some(0), "{}", second.output());
    let holder = wait_other_responder(&probe, PREFERRED, stopped)?;
    print_timing("outage after SIGTERM", probe.longest_gap(stopped, clock::now())?);
    ensure!(probe.lost(stopped)? == 0, "{} pings were lost", probe.lost(stopped)?);
    replace(site, &mut nodes, PREFERRED)?;
    wait_candidates(site, &nodes, holder)?;
    expect_served(&tcp_probe, "stopped", stopped, MAX_STOP_OUTAGE)?;

    let killed = clock::now();
    node(&nodes, holder)?.kill();
    let next = wait_other_responder(&probe, holder, killed)?;
    let outage = probe.longest_gap(killed, clock::now())?;
    print_timing("outage after SIGKILL", outage);
    timing!(outage < MAX_EXPIRY_OUTAGE, "the outage lasted {outage:?}");
    replace(site, &mut nodes, holder)?;
    wait_candidates(site, &nodes, next)?;
    expect_served(&tcp_probe, "killed", killed, MAX_EXPIRY_OUTAGE)?;

    let next = power_loss(site, &probe, &tcp_probe, next)?;
    wait_candidates(site, &nodes, next)?;
    let last = partition(site, &probe, &tcp_probe, next)?;
    kill_and_restart(site, &mut nodes, &probe, &tcp_probe, last)?;

    let dual_owned = monitor.dual_owned(started)?;
    print_timing("dual ownership", dual_owned);

    // The handover on SIGTERM causes a brief overlap.
    ensure!(dual_owned <= MAX_HANDOVER_OVERLAP, "two owners for {dual_owned:?}");
    for process in &nodes {
        ensure!(!process.output().contains("a secret that"), "the secret is in the log");
    }
    Ok(())
}

/// `vipcast check` reports the members whose key differs from the local one.
fn check_secrets(node: &Host) -> Result<()> {
    let inspect_file = |path: &Path| -> Result<(String, String)> {
        let mut findings = inspect(node, &Spec::start_command().flag("config", path.display()))?.checks;
        findings.remove("members").context("the status has no members")
    };
    let path = node.file("vip.yaml");
    let other = node.file("other.yaml");
    ensure!(
        inspect_file(&path)? == ("good".to_owned(), "all 3 members are reachable".to_owned()),
        "{:?}",
        inspect_file(&path)?
    );

    let key = node.file("other.key");
    std::fs::write(&key, SECRET.to_uppercase())?;
    let text = std::fs::read_to_string(&path)?;
    std::fs::write(&other, text.replace("members.key", "other.key"))?;
    let member = |number: u8| {
        format!(
            "n{number} ({}:{MEMBER_PORT}): the member uses a different key or none",
            Net::Management.v4(host_number(number))
        )
    };
    let expected = ("wrong".to_owned(), format!("{}; {}", member(1), member(2)));
    ensure!(inspect_file(&other)? == expected, "{:?}", inspect_file(&other)?);
    Ok(())
}

/// Checks that no gap in service since `from` reached `limit`.
fn expect_served(tcp_probe: &TcpProbe, what: &str, from: Duration, limit: Duration) -> Result<()> {
    tcp_probe.wait_server(SERVER, clock::now(), TIMEOUT)?;
    let (failed, outage) = tcp_probe.failures_and_outage(from, clock::now())?;
    print_timing(&format!("{what}: {failed} load balancer connections failed; outage"), outage);
    timing!(outage < limit, "{what}: no client was served for {outage:?}");
    Ok(())
}

/// Kills and restarts the leader, then a majority, then all members.
fn kill_and_restart(
    site: &mut Site,
    nodes: &mut [Rc<Process>],
    probe: &Probe,
    tcp_probe: &TcpProbe,
    holder: u8,
) -> Result<()> {
    let killed = clock::now();
    node(nodes, holder)?.kill();
    sleep(RESTART_DELAY);
    replace(site, nodes, holder)?;
    wait_candidates(site, nodes, holder)?;
    expect_served(tcp_probe, "killed and started again", killed, MAX_FAILOVER_OUTAGE)?;

    // The restarted majority has lost its state, so it abstains for one lease duration.
    let killed = clock::now();
    let other = holder % 3 + 1;
    node(nodes, holder)?.kill();
    node(nodes, other)?.kill();
    sleep(RESTART_DELAY);
    replace(site, nodes, holder)?;
    replace(site, nodes, other)?;
    wait::holds("the lease to be held again", Duration::from_secs(4), || Ok(()))?;
    expect_served(tcp_probe, "two killed and started again", killed, MAX_MAJORITY_RESTART_OUTAGE)?;

    // The address is still bound, so a lease may be valid and all members abstain for one lease duration.
    let killed = clock::now();
    for process in nodes.iter() {
        process.kill();
    }

    sleep(RESTART_DELAY);
    for number in 1..=3 {
        replace(site, nodes, number)?;
    }

    wait::holds("the lease to be held again", Duration::from_secs(4), || Ok(()))?;
    expect_served(tcp_probe, "all killed and started again", killed, MAX_EXPIRY_OUTAGE + RESTART_DELAY)?;

    // Once the kernel has expired the address, no lease can be valid and the members may vote immediately.
    for process in nodes.iter() {
        process.kill();
    }

    wait_no_owner(&site.lab.nodes)?;
    let restarted = clock::now();
    for number in 1..=3 {
        replace(site, nodes, number)?;
    }

    let first_reply = probe.wait_reply(PREFERRED, restarted, TIMEOUT)?;
    print_timing("all restarted: answering after", first_reply.saturating_sub(restarted));
    expect_served(tcp_probe, "all restarted", restarted, MAX_STARTUP_OUTAGE)
}

/// Simulates a power loss by cutting both of the leader's networks. Returns the new owner.
fn power_loss(site: &Site, probe: &Probe, tcp_probe: &TcpProbe, holder: u8) -> Result<u8> {
    let failed_at = clock::now();
    let node = site.node(holder)?;
    for net in [Net::Management, Net::Data] {
        site.lab.cut(node, net, Cut::Both)?;
    }

    let next = wait_other_responder(probe, holder, failed_at)?;
    expect_served(tcp_probe, "without power", failed_at, MAX_EXPIRY_OUTAGE)?;
    site.lab.heal_all()?;
    Ok(next)
}

/// Partitions the leader, then every member from every other. Returns the owner after healing.
fn partition(site: &Site, probe: &Probe, tcp_probe: &TcpProbe, holder: u8) -> Result<u8> {
    // The leader loses its quorum but stays reachable on the LAN.
    let cut = clock::now();
    site.lab.cut(site.node(holder)?, Net::Management, Cut::Both)?;
    let next = wait_other_responder(probe, holder, cut)?;
    let outage = probe.longest_gap(cut, clock::now())?;
    print_timing("outage after partition", outage);
    timing!(outage < MAX_FAILOVER_OUTAGE, "the outage after the partition lasted {outage:?}");
    let expect_stable = || -> Result<()> {
        let replies = probe.replies_by_node(clock::now().saturating_sub(Duration::from_millis(200)))?;
        ensure!(replies.keys().copied().eq([Some(next)]), "replies came from {replies:?}");
        Ok(())
    };
    wait::holds("the address to stay while a follower is cut off", Duration::from_secs(5), expect_stable)?;
    expect_served(tcp_probe, "cut off", cut, MAX_FAILOVER_OUTAGE)?;
    site.lab.heal_all()?;
    wait::holds("the address to stay when the follower rejoins", Duration::from_secs(2), expect_stable)?;

    for node in &site.lab.nodes {
        site.lab.cut(node, Net::Management, Cut::Both)?;
    }

    wait_no_owner(&site.lab.nodes)?;
    site.lab.heal_all()?;
    // No node has the number 0, so any responder counts.
    wait_other_responder(probe, 0, clock::now())
}

/// A set of members on the LAN that can be restarted with a different member list.
struct Members {
    hosts: Vec<Host>,
    /// Maps a member's number to its address or host name.
    address_of: fn(u8) -> String,
    running: BTreeMap<u8, Process>,
}

impl Members {
    /// Prepares `count` hosts without starting any member.
    fn new(site: &mut Site, count: u8, address_of: fn(u8) -> String) -> Result<Self> {
        let mut hosts = site.lab.nodes.clone();
        for number in 4..=count {
            hosts.push(site.host(&format!("n{number}"), host_number(number))?);
        }
        Ok(Self { hosts, address_of, running: BTreeMap::new() })
    }

    fn host(&self, number: u8) -> Result<&Host> {
        self.hosts.get(usize::from(number) - 1).with_context(|| format!("there is no n{number}"))
    }

    fn stop(&mut self, number: u8) -> Result<()> {
        let Some(former) = self.running.remove(&number) else { return Ok(()) };
        former.term()?;
        former.wait_exit(TIMEOUT).map(drop)
    }

    fn start(&mut self, number: u8, all: &[u8]) -> Result<()> {
        self.stop(number)?;
        let host = self.host(number)?;
        let path = host.file("vip.yaml");
        std::fs::write(&path, config_file(number, all, self.address_of))?;
        let process = Spec::start_command().flag("config", path.display()).start(host)?;
        self.running.insert(number, process);
        Ok(())
    }

    /// Performs the documented rolling restart, in `order`, with `all` as the new member list.
    fn restart(&mut self, order: &[u8], all: &[u8]) -> Result<()> {
        for &number in order {
            self.start(number, all)?;
            wait_ready(self.host(number)?)?;
        }
        Ok(())
    }

    /// Waits until exactly one host has the VIP and its member is running.
    fn wait_owner(&self) -> Result<u8> {
        wait::until("one member to have the address", TIMEOUT * 2, || match owners(&self.hosts)?[..] {
            [owner] if self.running.contains_key(&owner) => Ok(owner),
            ref owners => bail!("the VIP is bound on {owners:?}"),
        })
    }
}

fn five_members(site: &mut Site) -> Result<()> {
    let mut members = Members::new(site, 5, |number| format!("n{number}.example"))?;
    let name = members.address_of;
    let names: String =
        (1..=5).map(|number| format!("{} {}\n", Net::Data.v6(host_number(number)), name(number))).collect();
    for host in &members.hosts {
        host.names(&names)?;
    }

    for number in 1..=5 {
        members.start(number, &[1, 2, 3, 4, 5])?;
    }

    members.wait_owner()?;

    // A member closes the connection of a host that is not in its list.
    let read = site.host("neighbour", NEIGHBOR)?.in_namespace(|| {
        let mut stream = TcpStream::connect((Net::Data.v6(host_number(1)), MEMBER_PORT))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(stream.read(&mut [0])?)
    })?;
    ensure!(read == 0, "an unknown host got a response");
    let first_member = members.running.get(&1).context("n1 is not running")?;
    first_member.wait_log(&event("member_unknown").field_has("address", Net::Data.v6(NEIGHBOR)), TIMEOUT)?;

    // Three of five members are still a majority. Dropping a process kills it.
    for _ in 0..2 {
        let holder = members.wait_owner()?;
        members.running.remove(&holder);
    }

    members.wait_owner()?;

    // Two of five are not a majority.
    members.running.pop_first();
    wait_no_owner(&members.hosts)?;
    wait::holds("all nodes to unbind the VIP", Duration::from_secs(3), || expect_no_owner(&members.hosts))
}

fn member_replacement(site: &mut Site) -> Result<()> {
    let neighbor = site.host("neighbour", NEIGHBOR)?;
    let mut members = Members::new(site, 4, |number| Net::Data.v4(host_number(number)).to_string())?;
    let monitor = AddressMonitor::watch(&site.lab)?;
    let probe = Probe::start(&neighbor, vip(), PING_INTERVAL)?;
    for number in 1..=3 {
        members.start(number, &[1, 2, 3])?;
    }

    let started = probe.wait_reply(PREFERRED, Duration::ZERO, TIMEOUT)?;

    members.restart(&[4, 1, 2, 3], &[1, 2, 3, 4])?;
    Control::of(members.host(3)?).drain()?;
    members.restart(&[1, 2, 4], &[1, 2, 4])?;
    members.stop(3)?;
    members.wait_owner()?;

    let lost = probe.lost(started)?;
    let dual_owned = monitor.dual_owned(started)?;
    print_timing("outage during member replacement", probe.longest_gap(started, clock::now())?);

    // The rolling restarts cause several handovers.
    ensure!(dual_owned <= MAX_HANDOVER_OVERLAP * 3, "dual ownership for {dual_owned:?}");
    timing!(lost <= MAX_LOST_PINGS, "{lost} pings were lost");

    // Do not leave the address behind for the next scenario.
    members.stop(4)
}

/// Returns the numbers of the hosts that have the VIP.
fn owners(hosts: &[Host]) -> Result<Vec<u8>> {
    let mut owners = Vec::new();
    for (number, host) in (1..).zip(hosts) {
        if host.addresses(Net::Data.device())?.contains(&vip()) {
            owners.push(number);
        }
    }

    Ok(owners)
}

fn expect_no_owner(hosts: &[Host]) -> Result<()> {
    let owners = owners(hosts)?;
    ensure!(owners.is_empty(), "the VIP is bound on {owners:?}");
    Ok(())
}

fn wait_no_owner(hosts: &[Host]) -> Result<()> {
    wait::until("all nodes to unbind the VIP", TIMEOUT, || expect_no_owner(hosts))
}

/// Waits until the member on `host` takes part in votes.
fn wait_ready(host: &Host) -> Result<()> {
    let socket = socket("vipcast", host).display().to_string();
    let args = ["status", "--ready", "--controlSocket", &socket];
    wait::until(&format!("{} to be ready", host.name()), TIMEOUT, || host.exec(paths::vipcast()?, &args).map(drop))
}

/// Runs the members from generated configuration files and manifests only.
fn generated_manifests(site: &mut Site) -> Result<()> {
    const KEY: &str = "/etc/kube-vip/members.key";
    let neighbor = site.host("neighbour", NEIGHBOR)?;
    let probe = Probe::start(&neighbor, vip(), PING_INTERVAL)?;
    let started = clock::now();
    let member = |number: u8| format!("n{number}:{}:{MEMBER_PORT}", Net::Management.v4(host_number(number)));
    let mut pods = Vec::new();
    for number in 1..=3 {
        let node = site.node(number)?.clone();
        let others: Vec<String> = (1..=3).filter(|other| *other != number).map(member).collect();
        let args = format!(
            "--arp --interface {} --vip {} --localPeer {} --remotePeers {} --startAsLeader={} --memberKeyFile {KEY}",
            Net::Data.device(),
            vip(),
            member(number),
            others.join(","),
            number == PREFERRED,
        );
        let kubelet = Kubelet::new(&node)?;
        kubelet.write(KEY, SECRET)?;
        let manifest = if number == 1 {
            stdout_of(&node, &format!("manifest pod {args}"))?
        } else {
            let file = stdout_of(
                &node,
                &format!("sample config {args} --lbPort 443 --lbBackends {}:80", Net::Data.v4(NEIGHBOR)),
            )?;
            kubelet.write("/etc/kube-vip/config.yaml", &file)?;
            stdout_of(&node, "sample manifest")?
        };
        pods.push(kubelet.start(documents(&manifest)?.first().context("no manifest is printed")?)?);
    }

    probe.wait_reply(PREFERRED, started, TIMEOUT)?;
    let second = pods.get(1).context("no second pod")?;
    second.wait_log(&event("balancer_listening"), TIMEOUT)?;
    let killed = clock::now();
    second.kill();
    wait_other_responder(&probe, PREFERRED, killed).map(drop)
}

/// Runs vipcast with space-separated arguments, and returns its standard output.
fn stdout_of(node: &Host, command_line: &str) -> Result<String> {
    let args: Vec<&str> = command_line.split(' ').collect();
    let (stdout, _) = run(node, &args)?;
    Ok(stdout)
}

fn node(nodes: &[Rc<Process>], number: u8) -> Result<&Rc<Process>> {
    nodes.get(usize::from(number) - 1).with_context(|| format!("no vipcast on n{number}"))
}

fn replace(site: &mut Site, nodes: &mut [Rc<Process>], number: u8) -> Result<()> {
    let restarted = start(site, number)?;
    let slot = nodes.get_mut(usize::from(number) - 1).context("no such node")?;
    *slot = restarted;
    Ok(())
}

/// Waits until all members vote and the leader sees both others as healthy.
fn wait_candidates(site: &Site, nodes: &[Rc<Process>], holder: u8) -> Result<()> {
    site.lab.nodes.iter().try_for_each(wait_ready)?;
    let process = node(nodes, holder)?;
    wait::until("the leader to see two healthy candidates", TIMEOUT * 4, || {
        let known = process.candidates();
        ensure!(
            (1..=3).all(|number| number == holder || known.contains(&format!("n{number}"))),
            "the candidates are {known:?}"
        );
        Ok(())
    })
}

/// Waits for a node other than `holder` to answer a ping sent after `from`, and returns it.
fn wait_other_responder(probe: &Probe, holder: u8, from: Duration) -> Result<u8> {
    wait::until("another node to answer", TIMEOUT, || {
        let replies = probe.replies()?;
        let next = replies
            .iter()
            .filter(|reply| reply.sent >= from)
            .filter_map(|reply| reply.node)
            .find(|node| *node != holder);
        next.context("no other node has replied")
    })
}
