//! Scenario 43-members: member election in ARP mode without Kubernetes, using early kube-vip's `start -c /vip.yaml`.

use std::collections::BTreeMap;
use std::io::Read as _;
use std::net::TcpStream;
use std::path::Path;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Error, Result, bail, ensure};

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
        description: "member election with load balancers: the preferred node leads; no dual ownership after stop, kill, \
             partition or quorum loss",
        run: Run::Site(three_members),
    },
    Scenario {
        name: "43-members-manifest",
        description: "member election from `sample config`, `sample manifest` and `manifest pod`: the preferred node leads \
             and fails over",
        run: Run::Site(by_kubelets),
    },
    Scenario {
        name: "43-members-five",
        description: "five members by host name over IPv6: an unknown host is refused; two failures are tolerated, three are \
             not",
        run: Run::Site(five),
    },
    Scenario {
        name: "43-members-replaced",
        description: "the VIP stays up through the documented member replacement with two rolling restarts",
        run: Run::Site(replaced),
    },
];

/// How often the address is asked.
const PING: Duration = Duration::from_millis(2);
/// How often a client comes through the virtual IP and the load balancer there.
const CONNECT_INTERVAL: Duration = Duration::from_millis(20);
/// Whom it meets.
const SERVER: &str = "neighbour";
/// What a busy machine adds to each of the following, in milliseconds.
const BUSY: u64 = 550;
/// The longest silence from the start of all members.
const STARTED: Duration = Duration::from_millis(1200 + BUSY);
/// When the holder is stopped.
const STOPPED: Duration = Duration::from_millis(50 + BUSY);
/// When the holder is cut off from the others, and when it is killed and started again.
const KILLED: Duration = Duration::from_millis(950 + BUSY);
/// When it is dead: until the lease is over.
const DEAD: Duration = Duration::from_millis(2100 + BUSY);
/// How soon the service of docs/examples starts a process again.
const RESTART: Duration = Duration::from_millis(500);
/// When a majority is killed and restarted. It abstains for one lease duration. If the leader died between the two phases
/// of a renewal, the surviving member learns of that renewal only then, and waits for it to expire.
const MAJORITY_RESTARTED: Duration = Duration::from_millis(500 + 2 * 2100 + 500 + BUSY);
/// For how long two have the address while it moves: 30 ms, and what the machine takes for the rest.
const HANDOVER: Duration = Duration::from_millis(300);
/// So many pings may be lost while it moves several times: a tenth of a second.
const MAX_LOST_PINGS: usize = 50;

const SECRET: &str = "a secret that three nodes know, and nobody else\n";

/// The documents' file for one of these members, each of which is `at` its place.
fn file(number: u8, members: &[u8], at: impl Fn(u8) -> String) -> String {
    let member = |number: u8| format!("{{id: n{number}, address: \"{}\", port: 10000}}", at(number));
    let others: Vec<String> = members.iter().filter(|other| **other != number).map(|other| member(*other)).collect();
    format!(
        "localPeer: {}\nremotePeers: [{}]\nvip: {}\ngratuitousARP: true\nsingleNode: false\nstartAsLeader: {}\ninterface: {}\n",
        member(number),
        others.join(", "),
        vip(),
        number == 2,
        Net::Data.device(),
    )
}

/// They talk over another network than the virtual IP's.
fn start(site: &mut Site, number: u8) -> Result<Rc<Process>> {
    let node = site.node(number)?.clone();
    let (path, secret) = (node.file("vip.yaml"), node.file("members.key"));
    std::fs::write(&secret, SECRET)?;
    let text = file(number, &[1, 2, 3], |number| Net::Management.v4(10 + number).to_string());
    let balancer = format!(
        "{{name: Servers, type: tcp, port: {PORT}, bindToVip: no, backends: [{{port: {PORT}, address: servers.example}}]}}"
    );
    node.names(&format!("{} servers.example\n", Net::Data.v4(70)))?;
    std::fs::write(&path, format!("{text}memberKeyFile: {}\nloadBalancers: [{balancer}]\n", secret.display()))?;
    site.vipcast(number, &Spec::start_command().flag("config", path.display()))
}

fn three_members(site: &mut Site) -> Result<()> {
    let neighbor = site.host("neighbour", 70)?;
    let (monitor, probe) = (AddressMonitor::watch(&site.lab)?, Probe::start(&neighbor, vip(), PING)?);
    // The client's host is the server's too.
    let (_server, tcp_probe) = (serve(&neighbor, SERVER)?, TcpProbe::start(&neighbor, vip(), CONNECT_INTERVAL)?);
    // Where this is refused it may come late.
    let _ = tcp_probe.set_realtime();
    let began = clock::now();
    let mut nodes = (1..=3).map(|number| start(site, number)).collect::<Result<Vec<_>>>()?;
    // Whichever was started first, the one that is to lead does.
    print_timing("started and answering after", probe.wait_reply(2, began, TIMEOUT)?.saturating_sub(began));
    wait_others(site, &nodes, 2)?;
    served(&tcp_probe, "started", began, STARTED)?;
    check_secrets(site.node(3)?)?;
    // What the server's name led to last stays.
    let nameless = clock::now();
    site.lab.nodes.iter().try_for_each(|node| node.names(""))?;
    wait::holds("clients to come", Duration::from_secs(2), || Ok(()))?;
    served(&tcp_probe, "without names", nameless, STOPPED)?;

    let stopped = clock::now();
    let second = node(&nodes, 2)?;
    second.term()?;
    ensure!(second.wait_exit(TIMEOUT)?.code() == Some(0), "{}", second.output());
    let holder = other_than(&probe, 2, stopped)?;
    print_timing("outage after SIGTERM", probe.longest_gap(stopped, clock::now())?);
    ensure!(probe.lost(stopped)? == 0, "{} pings were lost", probe.lost(stopped)?);
    replace(site, &mut nodes, 2)?;
    wait_others(site, &nodes, holder)?;
    served(&tcp_probe, "stopped", stopped, STOPPED)?;

    let killed = clock::now();
    node(&nodes, holder)?.kill();
    let next = other_than(&probe, holder, killed)?;
    let outage = probe.longest_gap(killed, clock::now())?;
    print_timing("outage after SIGKILL", outage);
    timing!(outage < DEAD, "the outage lasted {outage:?}");
    replace(site, &mut nodes, holder)?;
    wait_others(site, &nodes, next)?;
    served(&tcp_probe, "killed", killed, DEAD)?;
    let next = without_power(site, &probe, &tcp_probe, next)?;
    wait_others(site, &nodes, next)?;
    let last = cut_off(site, &probe, &tcp_probe, next)?;
    start_again(site, &mut nodes, (&probe, &tcp_probe), last)?;

    let dual_owned = monitor.dual_owned(began)?;
    print_timing("dual ownership", dual_owned);
    // The handover at SIGTERM is one.
    ensure!(dual_owned <= HANDOVER, "two owners for {dual_owned:?}");
    nodes.iter().try_for_each(|process| {
        ensure!(!process.output().contains("a secret that"), "the secret is in the log");
        Ok(())
    })
}

/// `vipcast check` says who has another secret than the other members.
fn check_secrets(node: &Host) -> Result<()> {
    let inspect_file = |path: &Path| -> Result<(String, String)> {
        let (_, mut findings) = inspect(node, &Spec::start_command().flag("config", path.display()), false)?;
        findings.remove("members").context("the status has no members")
    };
    let (path, other) = (node.file("vip.yaml"), node.file("other.yaml"));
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
        format!("n{number} ({}:10000): the member uses a different key or none", Net::Management.v4(10 + number))
    };
    let expected = ("wrong".to_owned(), format!("{}; {}", member(1), member(2)));
    ensure!(inspect_file(&other)? == expected, "{:?}", inspect_file(&other)?);
    Ok(())
}

/// Fails where nobody who came since then was served for longer than this.
fn served(tcp_probe: &TcpProbe, what: &str, from: Duration, limit: Duration) -> Result<()> {
    tcp_probe.wait_server(SERVER, clock::now(), TIMEOUT)?;
    let (failed, outage) = tcp_probe.failures_and_outage(from, clock::now())?;
    print_timing(&format!("{what}: {failed} load balancer connections failed; outage"), outage);
    timing!(outage < limit, "{what}: no client was served for {outage:?}");
    Ok(())
}

/// The holder is killed and started again, as services are; then all of them.
fn start_again(
    site: &mut Site,
    nodes: &mut [Rc<Process>],
    (probe, tcp_probe): (&Probe, &TcpProbe),
    holder: u8,
) -> Result<()> {
    let killed = clock::now();
    node(nodes, holder)?.kill();
    sleep(RESTART);
    replace(site, nodes, holder)?;
    wait_others(site, nodes, holder)?;
    served(tcp_probe, "killed and started again", killed, KILLED)?;

    // The majority has forgotten who holds the lease, and does not vote for as long as that may last.
    let (killed, other) = (clock::now(), holder % 3 + 1);
    [holder, other].into_iter().try_for_each(|number| node(nodes, number).map(|process| process.kill()))?;
    sleep(RESTART);
    [holder, other].into_iter().try_for_each(|number| replace(site, nodes, number))?;
    wait::holds("the lease to be held again", Duration::from_secs(4), || Ok(()))?;
    served(tcp_probe, "two killed and started again", killed, MAJORITY_RESTARTED)?;

    // The address is still there, so somebody may have held the lease: nobody votes for as long as that may last.
    let killed = clock::now();
    nodes.iter().for_each(|process| process.kill());
    sleep(RESTART);
    (1..=3).try_for_each(|number| replace(site, nodes, number))?;
    wait::holds("the lease to be held again", Duration::from_secs(4), || Ok(()))?;
    served(tcp_probe, "all killed and started again", killed, DEAD + RESTART)?;

    // The kernel lets go by itself. Where all are new nothing hangs on what they forgot.
    nodes.iter().for_each(|process| process.kill());
    wait_no_owner(&site.lab.nodes)?;
    let again = clock::now();
    (1..=3).try_for_each(|number| replace(site, nodes, number))?;
    print_timing("all restarted: answering after", probe.wait_reply(2, again, TIMEOUT)?.saturating_sub(again));
    served(tcp_probe, "all restarted", again, STARTED)
}

/// Nobody hears the holder any more. Who has the address then.
fn without_power(site: &Site, probe: &Probe, tcp_probe: &TcpProbe, holder: u8) -> Result<u8> {
    let (gone, node) = (clock::now(), site.node(holder)?);
    [Net::Management, Net::Data].into_iter().try_for_each(|net| site.lab.cut(node, net, Cut::Both))?;
    let next = other_than(probe, holder, gone)?;
    served(tcp_probe, "without power", gone, DEAD)?;
    site.lab.heal_all().map(|()| next)
}

/// First the holder is cut off from the others, then each from each. Who has the address in the end.
fn cut_off(site: &Site, probe: &Probe, tcp_probe: &TcpProbe, holder: u8) -> Result<u8> {
    // It is no majority, although its neighbours hear it.
    let cut = clock::now();
    site.lab.cut(site.node(holder)?, Net::Management, Cut::Both)?;
    let next = other_than(probe, holder, cut)?;
    let outage = probe.longest_gap(cut, clock::now())?;
    print_timing("outage after partition", outage);
    timing!(outage < KILLED, "the outage after the partition lasted {outage:?}");
    let stays = || -> Result<()> {
        let by = probe.replies_by_node(clock::now().saturating_sub(Duration::from_millis(200)))?;
        ensure!(by.keys().copied().eq([Some(next)]), "it is answered by {by:?}");
        Ok(())
    };
    wait::holds("the address to stay while a follower is cut off", Duration::from_secs(5), stays)?;
    served(tcp_probe, "cut off", cut, KILLED)?;
    site.lab.heal_all()?;
    wait::holds("the address to stay when it is back", Duration::from_secs(2), stays)?;

    site.lab.nodes.iter().try_for_each(|node| site.lab.cut(node, Net::Management, Cut::Both))?;
    wait_no_owner(&site.lab.nodes)?;
    site.lab.heal_all()?;
    other_than(probe, 0, clock::now())
}

/// Members on hosts of the LAN, each started with one list of them all, and anew with another.
struct Members {
    hosts: Vec<Host>,
    /// Where each is.
    at: fn(u8) -> String,
    running: BTreeMap<u8, Process>,
}

impl Members {
    /// Hosts for so many.
    fn new(site: &mut Site, count: u8, at: fn(u8) -> String) -> Result<Self> {
        let mut hosts = site.lab.nodes.clone();
        for number in 4..=count {
            hosts.push(site.host(&format!("n{number}"), 10 + number)?);
        }
        Ok(Self { hosts, at, running: BTreeMap::new() })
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
        std::fs::write(&path, file(number, all, self.at))?;
        let process = Spec::start_command().flag("config", path.display()).start(host)?;
        self.running.insert(number, process);
        Ok(())
    }

    /// The same one after the other, as the page says.
    fn restart(&mut self, order: &[u8], all: &[u8]) -> Result<()> {
        order.iter().try_for_each(|number| {
            self.start(*number, all)?;
            wait_ready(self.host(*number)?)
        })
    }

    /// Waits until one that runs has the address, and nobody else.
    fn wait_owner(&self) -> Result<u8> {
        wait::until("one member to have the address", TIMEOUT * 2, || match owners(&self.hosts)?[..] {
            [owner] if self.running.contains_key(&owner) => Ok(owner),
            ref owners => bail!("{owners:?} have it"),
        })
    }
}

fn five(site: &mut Site) -> Result<()> {
    let mut members = Members::new(site, 5, |number| format!("n{number}.example"))?;
    let name = members.at;
    let names: String = (1..=5).map(|number| format!("{} {}\n", Net::Data.v6(10 + number), name(number))).collect();
    members.hosts.iter().try_for_each(|host| host.names(&names))?;
    (1..=5).try_for_each(|number| members.start(number, &[1, 2, 3, 4, 5]))?;
    members.wait_owner()?;

    let read = site.host("neighbour", 70)?.in_namespace(|| {
        let mut stream = TcpStream::connect((Net::Data.v6(11), 10000))?;
        stream.set_read_timeout(Some(TIMEOUT))?;
        Ok(stream.read(&mut [0])?)
    })?;
    ensure!(read == 0, "an unknown host got a response");
    let asked = members.running.get(&1).context("n1 does not run")?;
    asked.wait_log(&event("member_unknown").field_has("address", Net::Data.v6(70)), TIMEOUT)?;

    for _ in 0..2 {
        let holder = members.wait_owner()?;
        members.running.remove(&holder);
    }
    members.wait_owner()?;
    members.running.pop_first();
    wait_no_owner(&members.hosts)?;
    wait::holds("all nodes to unbind the VIP", Duration::from_secs(3), || expect_no_owner(&members.hosts))
}

fn replaced(site: &mut Site) -> Result<()> {
    let neighbor = site.host("neighbour", 70)?;
    let mut members = Members::new(site, 4, |number| Net::Data.v4(10 + number).to_string())?;
    let (monitor, probe) = (AddressMonitor::watch(&site.lab)?, Probe::start(&neighbor, vip(), PING)?);
    (1..=3).try_for_each(|number| members.start(number, &[1, 2, 3]))?;
    let began = probe.wait_reply(2, Duration::ZERO, TIMEOUT)?;
    members.restart(&[4, 1, 2, 3], &[1, 2, 3, 4])?;
    Control::of(members.host(3)?).drain()?;
    members.restart(&[1, 2, 4], &[1, 2, 4])?;
    members.stop(3)?;
    members.wait_owner()?;
    let (lost, dual_owned) = (probe.lost(began)?, monitor.dual_owned(began)?);
    print_timing("outage during member replacement", probe.longest_gap(began, clock::now())?);
    // There are some handovers.
    ensure!(dual_owned <= HANDOVER * 3, "dual ownership for {dual_owned:?}");
    timing!(lost <= MAX_LOST_PINGS, "{lost} pings were lost");
    // The next scenario is not to find the address there.
    members.stop(4)
}

/// Which of these hosts have the address, by their numbers.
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
    ensure!(owners.is_empty(), "{owners:?} have it");
    Ok(())
}

fn wait_no_owner(hosts: &[Host]) -> Result<()> {
    wait::until("all nodes to unbind the VIP", TIMEOUT, || expect_no_owner(hosts))
}

/// Waits until the member there votes.
fn wait_ready(host: &Host) -> Result<()> {
    let socket = socket("vipcast", host).display().to_string();
    let args = ["status", "--ready", "--controlSocket", &socket];
    wait::until(&format!("{} to be ready", host.name()), TIMEOUT, || host.exec(paths::vipcast()?, &args).map(drop))
}

/// Nobody writes a word by hand.
fn by_kubelets(site: &mut Site) -> Result<()> {
    const KEY: &str = "/etc/kube-vip/members.key";
    let neighbor = site.host("neighbour", 70)?;
    let (probe, began) = (Probe::start(&neighbor, vip(), PING)?, clock::now());
    let member = |number: u8| format!("n{number}:{}:10000", Net::Management.v4(10 + number));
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
            number == 2,
        );
        let print = |line: &str| Ok::<_, Error>(run(&node, &line.split(' ').collect::<Vec<_>>())?.0);
        let kubelet = Kubelet::new(&node)?;
        kubelet.write(KEY, SECRET)?;
        let manifest = if number == 1 {
            print(&format!("manifest pod {args}"))?
        } else {
            let file = print(&format!("sample config {args} --lbPort 443 --lbBackends {}:80", Net::Data.v4(70)))?;
            kubelet.write("/etc/kube-vip/config.yaml", &file)?;
            print("sample manifest")?
        };
        pods.push(kubelet.start(documents(&manifest)?.first().context("no manifest is printed")?)?);
    }
    probe.wait_reply(2, began, TIMEOUT)?;
    let second = pods.get(1).context("no second pod")?;
    second.wait_log(&event("balancer_listening"), TIMEOUT)?;
    let killed = clock::now();
    second.kill();
    other_than(&probe, 2, killed).map(drop)
}

fn node(nodes: &[Rc<Process>], number: u8) -> Result<&Rc<Process>> {
    nodes.get(usize::from(number) - 1).with_context(|| format!("no vipcast on n{number}"))
}

fn replace(site: &mut Site, nodes: &mut [Rc<Process>], number: u8) -> Result<()> {
    let restarted = start(site, number)?;
    let place = nodes.get_mut(usize::from(number) - 1).context("no such node")?;
    *place = restarted;
    Ok(())
}

/// Waits until all members vote, and the holder knows both others as fit.
fn wait_others(site: &Site, nodes: &[Rc<Process>], holder: u8) -> Result<()> {
    site.lab.nodes.iter().try_for_each(wait_ready)?;
    let process = node(nodes, holder)?;
    wait::until("the leader to see two healthy candidates", TIMEOUT * 4, || {
        let known = process.candidates();
        ensure!((1..=3).all(|number| number == holder || known.contains(&format!("n{number}"))), "it knows {known:?}");
        Ok(())
    })
}

/// Who answers instead.
fn other_than(probe: &Probe, holder: u8, from: Duration) -> Result<u8> {
    wait::until("another node to answer", TIMEOUT, || {
        let answers = probe.replies()?;
        let next =
            answers.iter().filter(|one| one.sent >= from).filter_map(|one| one.node).find(|node| *node != holder);
        next.context("none does yet")
    })
}
