//! Scenario 33: checks the diagnoses of `bgp::md5` against the kernel's counters, with BIRD and FRR.

use std::net::IpAddr;

use anyhow::{Context, Result, ensure};

use super::expect::{Undo, Watch};
use crate::host::Host;
use crate::lab::Net;
use crate::parts::router::{Conf, Kind, Neighbor};
use crate::process::Process;
use crate::site::Site;

const PASSWORD: &str = "correct-horse";
const WRONG_PASSWORD: &str = "battery-staple";
/// Every case runs against both routers and expects the same diagnosis.
const ROUTERS: [Kind; 2] = [Kind::Bird, Kind::Frr];
const UNUSED_HOST: u8 = 250;
/// Host number of the first case. Later cases use consecutive numbers.
const FIRST_HOST: u8 = 101;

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
    /// Whether TCPMD5Failure, TCPMD5NotFound and TCPMD5Unexpected must increase on the node.
    counters_increase: [bool; 3],
}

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
    counters_increase: [false; 3],
};

const NO_ANSWER: &str = "connection timed out after # s; MD5: no SYN was answered, signed or not: password mismatch, or the peer is down \
     or filtered";
const CLOSED: &str = "connection timed out after # s; MD5: an unsigned SYN was refused: the port is closed, or a firewall rejects the \
     connection";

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
    Case { name: "port closed", wrong_target: Some(WrongTarget::Port(1790)), message: CLOSED, ..BASE_CASE },
    Case {
        name: "port closed, no passwords",
        local_password: "",
        router_password: None,
        wrong_target: Some(WrongTarget::Port(1790)),
        message: "connect: Connection refused (os error #)",
        ..BASE_CASE
    },
    Case { name: "firewall: drop", firewall: Some("drop"), message: NO_ANSWER, ..BASE_CASE },
    Case {
        name: "firewall: tcp reset",
        firewall: Some("reject with tcp reset"),
        message: "connection timed out after # s; MD5: # segments without a signature came from this peer or @; an \
             unsigned SYN was refused: the port is closed, or a firewall rejects the connection",
        counters_increase: [false, true, false],
        ..BASE_CASE
    },
    Case {
        name: "firewall: port unreachable",
        firewall: Some("reject with icmpx port-unreachable"),
        message: "connect: Connection refused (os error #)",
        ..BASE_CASE
    },
    Case {
        name: "firewall: prohibited",
        firewall: Some("reject with icmpx admin-prohibited"),
        message: "connect: No route to host (os error #)",
        ..BASE_CASE
    },
    Case {
        name: "router down",
        wrong_target: Some(WrongTarget::Host(UNUSED_HOST)),
        message: "connect: No route to host (os error #)",
        ..BASE_CASE
    },
];

/// A running case.
struct Trial<'a> {
    case: &'a Case,
    vipcast: Process,
    before: [u64; 3],
    host: Host,
}

pub(super) fn md5(site: &mut Site) -> Result<()> {
    let cases = || (FIRST_HOST..).zip(CASES);
    let address = |number| IpAddr::V4(Net::Data.v4(number));
    let neighbor = |(number, case): (u8, &Case)| Neighbor {
        password: case.router_password.map(str::to_owned),
        ..Neighbor::new(address(number))
    };
    let firewall_rules: Vec<String> = cases()
        .filter_map(|(number, case)| Some(format!("ip saddr {} tcp dport 179 {};", address(number), case.firewall?)))
        .collect();

    let mut undo = Vec::new();
    for kind in ROUTERS {
        site.router(kind, Conf { neighbors: cases().map(neighbor).collect(), ..Conf::new(kind) })?;
        let chain = format!("chain input {{ type filter hook input priority 0; {} }}", firewall_rules.join(" "));
        undo.push(Undo::table(&site.router_host(kind)?, &chain)?);
    }

    let trials: Vec<Trial<'_>> =
        cases().map(|(number, case)| start_trial(site, number, case)).collect::<Result<_>>()?;
    trials.iter().try_for_each(check_trial)
}

fn start_trial<'a>(site: &Site, number: u8, case: &'a Case) -> Result<Trial<'a>> {
    let host = site.lab.host(&format!("m{number}"), &[(Net::Data, number)])?;
    let mut spec = site.spec(number - 10, &[]);
    for kind in ROUTERS {
        spec = match case.wrong_target {
            None => spec.peer(kind.address(), kind.asn(), case.local_password, false),
            Some(WrongTarget::Port(port)) => {
                spec.peer_text(format!("{}:{}:{}:false:{port}", kind.address(), kind.asn(), case.local_password))
            }
            Some(WrongTarget::Host(unused)) if kind == ROUTERS[0] => {
                spec.peer(IpAddr::V4(Net::Data.v4(unused)), kind.asn(), case.local_password, false)
            }
            Some(WrongTarget::Host(_)) => spec,
        };
    }

    let before = counters(&host)?;
    let vipcast = spec.start(&host)?;
    Ok(Trial { case, vipcast, before, host })
}

fn check_trial(trial: &Trial<'_>) -> Result<()> {
    let Trial { case, vipcast, before, host } = trial;
    let port = if let Some(WrongTarget::Port(port)) = case.wrong_target { port } else { 179 };
    for (index, kind) in (0..).zip(ROUTERS) {
        let (peer, other) = match case.wrong_target {
            Some(WrongTarget::Host(_)) if index > 0 => continue,
            Some(WrongTarget::Host(unused)) => (IpAddr::V4(Net::Data.v4(unused)), None),
            Some(WrongTarget::Port(_)) | None => (kind.address(), ROUTERS.into_iter().find(|other| *other != kind)),
        };
        let output = Watch::from_start(vipcast, peer).on_port(port).wait_failure()?;
        let other = other.map(|other| format!("{}:{port}", other.address()));
        let output = without_numbers(&other.map_or(output.clone(), |other| output.replace(&other, "@")));
        ensure!(output == case.message, "{}, {kind}: {output:?} instead of {:?}", case.name, case.message);
    }

    let now = counters(host)?;
    let increases: Vec<u64> = now.iter().zip(before).map(|(now, before)| now - before).collect();
    println!("    {:26} [Failure, NotFound, Unexpected] {increases:?} {}", case.name, case.message);
    ensure!(
        increases.iter().map(|n| *n > 0).eq(case.counters_increase),
        "{}: the counters increased by {increases:?}",
        case.name
    );
    Ok(())
}

/// Replaces standalone numbers with `#`.
fn without_numbers(text: &str) -> String {
    let mask = |word: &str| {
        let digits = word.trim_end_matches(')');
        let is_number = !digits.is_empty() && digits.bytes().all(|b| b.is_ascii_digit());
        if is_number { word.replace(digits, "#") } else { word.to_owned() }
    };
    text.split(' ').map(mask).collect::<Vec<_>>().join(" ")
}

/// TCPMD5Failure, TCPMD5NotFound and TCPMD5Unexpected of a host.
pub(super) fn counters(host: &Host) -> Result<[u64; 3]> {
    let text = host.exec("cat", &["/proc/net/netstat"])?;
    let mut lines = text.lines().filter(|line| line.starts_with("TcpExt:"));
    let (names, values) = lines.next().zip(lines.next()).context("no TcpExt in /proc/net/netstat")?;
    let value = |wanted: &str| -> Result<u64> {
        let mut pairs = names.split_whitespace().zip(values.split_whitespace());
        let (_, value) = pairs.find(|(name, _)| *name == wanted).with_context(|| format!("no {wanted}"))?;
        Ok(value.parse()?)
    };
    Ok([value("TCPMD5Failure")?, value("TCPMD5NotFound")?, value("TCPMD5Unexpected")?])
}
