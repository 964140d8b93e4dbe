//! Scenario 33: checks the diagnoses of `bgp::md5` against the kernel's counters, with BIRD and FRR.
//!
//! The kernel drops a segment with a wrong or missing signature silently, so every such error looks like a timeout.
//! vipcast adds a *diagnosis* of the likely cause to the reason in its log.

use std::fmt;
use std::net::IpAddr;

use anyhow::{Context, Result, ensure};

use crate::expect::{NetworkChange, SessionWatch};
use crate::host::Host;
use crate::lab::Net;
use crate::parts::router::{BGP_PORT, Neighbor, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::Site;

const PASSWORD: &str = "correct-horse";
const WRONG_PASSWORD: &str = "battery-staple";
/// Every case runs against both routers and expects the same diagnosis.
const ROUTERS: [RouterKind; 2] = [RouterKind::Bird, RouterKind::Frr];
/// A host number that no host has.
const UNUSED_HOST: u8 = 250;
/// A port on which no router listens.
const UNUSED_PORT: u16 = 1790;
/// Host number of the first case. Later cases use consecutive numbers.
const FIRST_HOST: u8 = 101;
/// `Site::spec` takes a node number, and node N has the router ID of host N + 10.
const NODE_HOST_OFFSET: u8 = 10;

/// One value for each of the kernel's TCP MD5 counters.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) struct Counters<T> {
    /// `TCPMD5Failure`: the signature was wrong.
    pub(super) failure: T,
    /// `TCPMD5NotFound`: a required signature was missing.
    pub(super) not_found: T,
    /// `TCPMD5Unexpected`: a segment was signed although no password is set.
    unexpected: T,
}

impl Counters<u64> {
    fn since(self, before: Self) -> Self {
        Self {
            failure: self.failure - before.failure,
            not_found: self.not_found - before.not_found,
            unexpected: self.unexpected - before.unexpected,
        }
    }

    /// Which of the counters are above zero.
    fn nonzero(self) -> Counters<bool> {
        Counters { failure: self.failure > 0, not_found: self.not_found > 0, unexpected: self.unexpected > 0 }
    }
}

impl fmt::Display for Counters<u64> {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "[{}, {}, {}]", self.failure, self.not_found, self.unexpected)
    }
}

const NO_INCREASE: Counters<bool> = Counters { failure: false, not_found: false, unexpected: false };

/// One misconfiguration. Each runs on its own host because the kernel's counters are per network namespace.
struct Case {
    name: &'static str,
    local_password: &'static str,
    router_password: Option<&'static str>,
    /// Overrides the host or port that the node connects to.
    wrong_target: Option<WrongTarget>,
    /// The nftables verdict that the routers apply to the node's packets.
    firewall: Option<&'static str>,
    /// The expected diagnosis. `#` stands for a number and `@` for the other router.
    message: &'static str,
    /// Which counters must increase on the node.
    counters_increase: Counters<bool>,
}

/// A port or a host number at which no router listens.
#[derive(Clone, Copy)]
enum WrongTarget {
    Port(u16),
    Host(u8),
}

/// A correct configuration, from which each case overrides some fields.
const BASE_CASE: Case = Case {
    name: "",
    local_password: PASSWORD,
    router_password: Some(PASSWORD),
    wrong_target: None,
    firewall: None,
    message: "",
    counters_increase: NO_INCREASE,
};

const NO_ANSWER: &str = "connection timed out after # s; MD5: no SYN was answered, signed or not: password mismatch, \
     or the peer is down or filtered";
const PORT_CLOSED: &str = "connection timed out after # s; MD5: an unsigned SYN was refused: the port is closed, or a \
     firewall rejects the connection";
const REFUSED: &str = "connect: Connection refused (os error #)";
const UNREACHABLE: &str = "connect: No route to host (os error #)";

const CASES: &[Case] = &[
    Case { name: "different router password", router_password: Some(WRONG_PASSWORD), message: NO_ANSWER, ..BASE_CASE },
    Case {
        name: "no router password",
        router_password: None,
        message: "connection timed out after # s; MD5: only an unsigned SYN was answered: the peer has no password for \
             this node",
        ..BASE_CASE
    },
    Case {
        name: "no local password",
        local_password: "",
        message: "connection timed out after # s; MD5: no password is configured: the peer requires one, or is down or \
             filtered",
        ..BASE_CASE
    },
    Case { name: "port closed", wrong_target: Some(WrongTarget::Port(UNUSED_PORT)), message: PORT_CLOSED, ..BASE_CASE },
    Case {
        name: "port closed, no passwords",
        local_password: "",
        router_password: None,
        wrong_target: Some(WrongTarget::Port(UNUSED_PORT)),
        message: REFUSED,
        ..BASE_CASE
    },
    Case { name: "firewall: drop", firewall: Some("drop"), message: NO_ANSWER, ..BASE_CASE },
    Case {
        name: "firewall: tcp reset",
        firewall: Some("reject with tcp reset"),
        message: "connection timed out after # s; MD5: # segments without a signature came from this peer or @; an \
             unsigned SYN was refused: the port is closed, or a firewall rejects the connection",
        counters_increase: Counters { not_found: true, ..NO_INCREASE },
        ..BASE_CASE
    },
    Case {
        name: "firewall: port unreachable",
        firewall: Some("reject with icmpx port-unreachable"),
        message: REFUSED,
        ..BASE_CASE
    },
    Case {
        name: "firewall: prohibited",
        firewall: Some("reject with icmpx admin-prohibited"),
        message: UNREACHABLE,
        ..BASE_CASE
    },
    Case { name: "router down", wrong_target: Some(WrongTarget::Host(UNUSED_HOST)), message: UNREACHABLE, ..BASE_CASE },
];

/// A running case.
struct Trial<'a> {
    case: &'a Case,
    vipcast: Process,
    /// The host's counters before vipcast started.
    initial_counters: Counters<u64>,
    host: Host,
}

/// Runs all [`CASES`] at once, each from its own host.
pub(super) fn md5(site: &mut Site) -> Result<()> {
    let mut neighbors = Vec::new();
    let mut firewall_rules = Vec::new();
    for (number, case) in (FIRST_HOST..).zip(CASES) {
        let address = IpAddr::V4(Net::Data.v4(number));
        let password = case.router_password.map(str::to_owned);
        neighbors.push(Neighbor { password, ..Neighbor::new(address) });
        if let Some(verdict) = case.firewall {
            firewall_rules.push(format!("ip saddr {address} tcp dport {BGP_PORT} {verdict}"));
        }
    }

    let mut firewalls = Vec::new();
    for kind in ROUTERS {
        site.router(kind, RouterConfig { neighbors: neighbors.clone(), ..RouterConfig::new(kind) })?;
        firewalls.push(NetworkChange::input_filter(&site.router_host(kind)?, &firewall_rules.join("; "))?);
    }

    let mut trials = Vec::new();
    for (number, case) in (FIRST_HOST..).zip(CASES) {
        trials.push(start_trial(site, number, case)?);
    }
    trials.iter().try_for_each(check_trial)
}

/// Starts the vipcast of a case on a new host with this number.
fn start_trial<'a>(site: &Site, number: u8, case: &'a Case) -> Result<Trial<'a>> {
    let host = site.lab.host(&format!("m{number}"), &[(Net::Data, number)])?;
    let spec = with_peers(site.spec(number - NODE_HOST_OFFSET, &[]), case);
    let initial_counters = counters(&host)?;
    let vipcast = spec.start(&host)?;
    Ok(Trial { case, vipcast, initial_counters, host })
}

/// Adds the peers of a case: both routers, or only the unused host, which then has the first router's AS.
fn with_peers(mut spec: VipcastSpec, case: &Case) -> VipcastSpec {
    let password = case.local_password;
    match case.wrong_target {
        None => {
            for kind in ROUTERS {
                spec = spec.md5_peer(kind.address(), kind.asn(), password);
            }
        }
        Some(WrongTarget::Port(port)) => {
            for kind in ROUTERS {
                spec = spec.peer_text(format!("{}:{}:{password}:false:{port}", kind.address(), kind.asn()));
            }
        }
        Some(WrongTarget::Host(host_number)) => {
            spec = spec.md5_peer(IpAddr::V4(Net::Data.v4(host_number)), ROUTERS[0].asn(), password);
        }
    }
    spec
}

/// Checks the logged diagnosis, and which counters have increased.
fn check_trial(trial: &Trial<'_>) -> Result<()> {
    let Trial { case, vipcast, initial_counters, host } = trial;
    match case.wrong_target {
        Some(WrongTarget::Host(host_number)) => {
            let diagnosis = wait_diagnosis(vipcast, IpAddr::V4(Net::Data.v4(host_number)), BGP_PORT)?;
            expect_message(case, ROUTERS[0], &diagnosis)?;
        }
        Some(WrongTarget::Port(port)) => check_routers(trial, port)?,
        None => check_routers(trial, BGP_PORT)?,
    }

    let increases = counters(host)?.since(*initial_counters);
    println!("    {:26} [Failure, NotFound, Unexpected] {increases} {}", case.name, case.message);
    ensure!(increases.nonzero() == case.counters_increase, "{}: the counters increased by {increases}", case.name);
    Ok(())
}

/// Checks the diagnosis for each router. It may name the other one, because the counters are not per peer.
fn check_routers(trial: &Trial<'_>, port: u16) -> Result<()> {
    let [first, second] = ROUTERS;
    for (kind, other) in [(first, second), (second, first)] {
        let diagnosis = wait_diagnosis(&trial.vipcast, kind.address(), port)?;
        let other_peer = format!("{}:{port}", other.address());
        expect_message(trial.case, kind, &diagnosis.replace(&other_peer, "@"))?;
    }
    Ok(())
}

fn wait_diagnosis(vipcast: &Process, peer: IpAddr, port: u16) -> Result<String> {
    SessionWatch::from_start(vipcast, peer).on_port(port).wait_failure()
}

fn expect_message(case: &Case, kind: RouterKind, diagnosis: &str) -> Result<()> {
    let message = without_numbers(diagnosis);
    ensure!(message == case.message, "{}, {kind}: {message:?} instead of {:?}", case.name, case.message);
    Ok(())
}

/// Replaces standalone numbers with `#`.
fn without_numbers(text: &str) -> String {
    let words = text.split(' ').map(|word| {
        // An error number is followed by a parenthesis.
        let digits = word.trim_end_matches(')');
        let is_number = !digits.is_empty() && digits.bytes().all(|byte| byte.is_ascii_digit());
        if is_number { word.replace(digits, "#") } else { word.to_owned() }
    });
    words.collect::<Vec<_>>().join(" ")
}

/// Reads the TCP MD5 counters of a host.
pub(super) fn counters(host: &Host) -> Result<Counters<u64>> {
    let text = host.exec("cat", &["/proc/net/netstat"])?;
    let mut lines = text.lines().filter(|line| line.starts_with("TcpExt:"));
    let (names, values) = lines.next().zip(lines.next()).context("no TcpExt in /proc/net/netstat")?;
    Ok(Counters {
        failure: counter(names, values, "TCPMD5Failure")?,
        not_found: counter(names, values, "TCPMD5NotFound")?,
        unexpected: counter(names, values, "TCPMD5Unexpected")?,
    })
}

/// Looks a counter up in a line of names and the line of values that follows it.
fn counter(names: &str, values: &str, counter_name: &str) -> Result<u64> {
    let mut pairs = names.split_whitespace().zip(values.split_whitespace());
    let (_, value) = pairs.find(|(name, _)| *name == counter_name).with_context(|| format!("no {counter_name}"))?;
    Ok(value.parse()?)
}
