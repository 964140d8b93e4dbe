//! Drives BIRD 2, which installs kernel routes so that clients can reach the VIP. Its CLI has no JSON output.

use std::collections::BTreeSet;
use std::fmt::Write;
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result, bail, ensure};

use super::bfd;
use super::communities;
use super::router::{Conf, Family, Neighbor, Origin, Path, Session};
use super::router_commands::{MED, PREFIX4, PREFIX6};
use crate::host::{Host, capture};
use crate::paths::debian;
use crate::process::Process;

/// The RFC 8326 filter from BIRD's manual, which gives routes with GRACEFUL_SHUTDOWN the lowest preference.
const GRACEFUL_SHUTDOWN_FILTER: &str =
    "filter last_choice { if (65535, 0) ~ bgp_community then bgp_local_pref = 0; accept; }";

fn socket(host: &Host) -> PathBuf {
    host.file("bird.ctl")
}

pub(super) fn start(host: &Host, conf: &Conf) -> Result<Process> {
    let file = host.file("bird.conf");
    std::fs::write(&file, config(conf))?;
    // A killed BIRD leaves its socket behind.
    let _ = std::fs::remove_file(socket(host));
    host.spawn("bird", &debian("/usr/sbin/bird", "bird2")?, |command| {
        command.arg("-f").arg("-c").arg(file).arg("-s").arg(socket(host));
    })
}

fn config(conf: &Conf) -> String {
    if let Some(text) = &conf.text {
        return text.clone();
    }
    let merge = if conf.multipath { "merge paths on;" } else { "" };
    let kernel = if conf.no_kernel_routes { "none" } else { "where source = RTS_BGP" };
    let mut text = format!(
        "log stderr all;\nrouter id {};\nprotocol device {{ scan time 1; }}\nprotocol direct {{ ipv4; ipv6; }}\n\
         protocol kernel {{ {merge} ipv4 {{ import none; export {kernel}; }}; }}\n\
         protocol kernel {{ {merge} ipv6 {{ import none; export {kernel}; }}; }}\n\
         {GRACEFUL_SHUTDOWN_FILTER}\n\
         protocol static flood {{ ipv4;\n",
        conf.router_id
    );

    for number in 0..conf.flood {
        let [_, high, middle, low] = number.to_be_bytes();
        let _ = writeln!(text, "route {}.{middle}.{low}.0/24 blackhole;", 100 + high);
    }
    text.push_str("}\n");
    text.push_str(&documentation_routes(conf));
    text += bfd::bird_protocol(conf);

    for (index, neighbor) in conf.neighbors.iter().enumerate() {
        text += &bgp_protocol(conf, index, neighbor);
    }
    text
}

/// The `protocol bgp` block of one neighbor.
fn bgp_protocol(conf: &Conf, index: usize, neighbor: &Neighbor) -> String {
    let error_wait = if conf.default_error_wait { "" } else { "error wait time 1, 2; error forget time 1;" };
    let password = neighbor.password.as_ref().map(|password| format!("password \"{password}\";")).unwrap_or_default();
    // TTL security for more than one hop makes the session multihop.
    let hops = match neighbor.multihop.or(neighbor.ttl_security.filter(|hops| *hops > 1)) {
        Some(hops) => format!("multihop {hops};"),
        None => "direct;".to_owned(),
    };
    let ttl_security = if neighbor.ttl_security.is_some() { "ttl security on;" } else { "" };
    let zone = neighbor.interface.as_ref().map(|name| format!("%{name}")).unwrap_or_default();
    format!(
        "protocol bgp peer{index} {{ local port {port} as {asn}; neighbor {address}{zone} port {remote} as {peer}; \
         {dial} {hops} {ttl_security}\n\
         hold time {hold}; keepalive time {keepalive}; connect delay time 1; {error_wait} {password} {bfd}\n\
         {channels}}}\n",
        bfd = bfd::bird_option(neighbor),
        port = conf.port,
        asn = conf.asn,
        address = neighbor.address,
        peer = neighbor.asn,
        remote = neighbor.port,
        dial = if neighbor.dial { "connect retry time 1;" } else { "passive yes;" },
        hold = conf.hold,
        keepalive = conf.keepalive(),
        channels = channels(neighbor),
    )
}

/// The routes of [`super::router_commands`], which are disabled until a command enables them.
fn documentation_routes(conf: &Conf) -> String {
    [documentation_route(conf, 4, PREFIX4), documentation_route(conf, 6, PREFIX6)].concat()
}

fn documentation_route(conf: &Conf, version: u8, prefix: &str) -> String {
    // A standard community has room for 16 bits.
    let asn = conf.asn & 0xffff;
    format!(
        "protocol static documentation{version} {{ disabled; ipv{version}; route {prefix} blackhole {{ \
         bgp_med = {MED}; bgp_community.add(({asn}, 1)); bgp_large_community.add(({asn}, 1, 2)); }}; }}\n"
    )
}

fn channels(neighbor: &Neighbor) -> String {
    neighbor.families.iter().map(|family| channel(neighbor, *family)).collect()
}

fn channel(neighbor: &Neighbor, family: Family) -> String {
    match family {
        Family::V4 => {
            let extended = if neighbor.extended_next_hop { "extended next hop on;" } else { "" };
            let learned = if neighbor.transit { "source = RTS_BGP || " } else { "" };
            let exported = format!("{learned}proto = \"flood\" || proto = \"documentation4\"");
            format!("ipv4 {{ import filter last_choice; export where {exported}; {extended} }};\n")
        }
        Family::V6 => "ipv6 { import filter last_choice; export where proto = \"documentation6\"; };\n".to_owned(),
    }
}

pub(crate) fn query(host: &Host, args: &[&str]) -> Result<String> {
    let mut command = Command::new(debian("/usr/sbin/birdc", "bird2")?);
    capture(command.arg("-s").arg(socket(host)).args(args))
}

/// Rewrites the configuration and reloads it.
pub(super) fn reload(host: &Host, conf: &Conf) -> Result<()> {
    std::fs::write(host.file("bird.conf"), config(conf))?;
    let output = query(host, &["configure"])?;
    ensure!(output.contains("Reconfigur"), "unexpected birdc output: {output:?}");
    Ok(())
}

pub(super) fn flap(host: &Host, announced: bool) -> Result<()> {
    let output = query(host, &[if announced { "enable" } else { "disable" }, "flood"])?;
    ensure!(output.contains("flood: "), "unexpected birdc output: {output:?}");
    Ok(())
}

pub(super) fn count(host: &Host) -> Result<usize> {
    parse_count(&query(host, &["show", "route", "count", "table", "master4", "where", "source = RTS_BGP"])?)
}

/// Parses `<shown> of <routes> routes for <networks> networks`.
fn parse_count(output: &str) -> Result<usize> {
    let summary = output.lines().find_map(|line| line.split_once(" of "));
    let (count, _) = summary.with_context(|| format!("birdc printed {output:?}"))?;
    Ok(count.trim().parse()?)
}

pub(super) fn paths(host: &Host, prefix: &str) -> Result<Vec<Path>> {
    match query(host, &["show", "route", "all", "for", prefix]) {
        // birdc treats an empty result as an error.
        Err(error) if error.to_string().contains("Network not found") => Ok(Vec::new()),
        output => parse(&output?, prefix),
    }
}

/// Each path has a heading, `<prefix> unicast [peer0 time] * (100) [AS65000i]`, followed by lines of
/// `BGP.<attribute>: <value>`. Only the first heading has the prefix. Routes from other protocols are skipped.
fn parse(output: &str, prefix: &str) -> Result<Vec<Path>> {
    let mut paths: Vec<Path> = Vec::new();
    let mut best = false;
    let mut current = "";
    for line in output.lines() {
        if let Some((heading, rest)) = line.split_once(" [")
            && let Some((_, flags)) = rest.split_once(']')
        {
            let network = heading.split_whitespace().next().filter(|token| token.contains('/'));
            current = network.unwrap_or(current);
            best = flags.trim_start().starts_with('*');
        }

        let Some((name, value)) = line.trim().split_once(':') else { continue };
        let value = value.trim();
        if name == "BGP.origin" && current == prefix {
            // The origin is the first attribute of every BGP route.
            paths.push(Path {
                prefix: prefix.to_owned(),
                next_hop: IpAddr::from([0, 0, 0, 0]),
                as_path: Vec::new(),
                origin: Origin::from_name(value)?,
                med: None,
                local_pref: None,
                communities: BTreeSet::new(),
                best,
            });
        }

        if current == prefix
            && let Some(path) = paths.last_mut()
        {
            apply_attribute(path, name, value).with_context(|| format!("birdc printed {line:?}"))?;
        }
    }
    Ok(paths)
}

fn apply_attribute(path: &mut Path, name: &str, value: &str) -> Result<()> {
    match name {
        "BGP.as_path" => path.as_path = value.split_whitespace().map(str::parse).collect::<Result<_, _>>()?,
        // BIRD prints the global address, then the link-local one. `::` means that one is absent.
        "BGP.next_hop" => {
            let next_hop = value.split_whitespace().find(|token| *token != "::");
            path.next_hop = next_hop.unwrap_or_default().parse()?;
        }
        "BGP.med" => path.med = Some(value.parse()?),
        "BGP.local_pref" => path.local_pref = Some(value.parse()?),
        "BGP.community" | "BGP.ext_community" | "BGP.large_community" => {
            path.communities.extend(communities::from_bird(value)?);
        }
        _ => {}
    }
    Ok(())
}

pub(super) fn bfd_sessions(host: &Host) -> Result<Vec<bfd::Session>> {
    bfd::parse_bird(&query(host, &["show", "bfd", "sessions"])?)
}

pub(super) fn sessions(host: &Host) -> Result<Vec<Session>> {
    parse_sessions(&query(host, &["show", "protocols", "all", "\"peer*\""])?)
}

/// The session's heading, which includes the time of its last state change.
pub(super) fn session_marker(host: &Host, peer: IpAddr) -> Result<String> {
    let output = query(host, &["show", "protocols", "all", "\"peer*\""])?;
    let mut heading = None;
    for line in output.lines() {
        if line.starts_with("peer") {
            heading = Some(line);
        }
        if line.trim() == format!("Neighbor address: {peer}") {
            // peer0 BGP --- up 16:04:12.345 Established
            let heading = heading.context("a neighbor without its protocol")?;
            // BIRD converts the time for each query, so its milliseconds vary. Only the tenths are kept.
            let (start, rest) = heading.split_once('.').context("a heading without a time")?;
            let (fraction, state) = rest.split_once(' ').unwrap_or((rest, ""));
            return Ok(format!("{start}.{fraction:.1} {state}"));
        }
    }
    bail!("BIRD has no neighbor {peer}: {output}")
}

fn parse_sessions(output: &str) -> Result<Vec<Session>> {
    let mut sessions: Vec<Session> = Vec::new();
    let mut state = String::new();
    for line in output.lines() {
        let Some((name, value)) = line.trim().split_once(':') else { continue };
        let value = value.trim();
        match name {
            "BGP state" => value.clone_into(&mut state),
            "Neighbor address" => {
                // A link-local address is followed by `%interface`.
                let address = value.split('%').next().unwrap_or_default();
                sessions.push(Session {
                    peer: address.parse().with_context(|| format!("birdc printed {line:?}"))?,
                    established: state == "Established",
                    state: state.clone(),
                    last_error: String::new(),
                });
            }
            "Last error" => {
                if let Some(session) = sessions.last_mut() {
                    value.clone_into(&mut session.last_error);
                }
            }
            _ => {}
        }
    }
    Ok(sessions)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_bird_2_0_12_paths() {
        let output = "BIRD 2.0.12 ready.\nTable master4:\n\
            10.88.0.40/32        unicast [peer1 10:11:21.543] * (100) [AS65000i]\n\tvia 10.77.0.12 on data0\n\
            \tType: BGP univ\n\tBGP.origin: IGP\n\tBGP.as_path: 65000\n\tBGP.next_hop: 10.77.0.12\n\tBGP.med: 7\n\
            \tBGP.local_pref: 100\n\tBGP.community: (65000,1) (65000,2)\n\tBGP.ext_community: (rt, 65000, 1)\n\
            \tBGP.large_community: (65000, 1, 2)\n\
            \x20                    unicast [peer0 10:11:20.1] (100) [AS65000i]\n\tvia 10.77.0.11 on data0\n\
            \tType: BGP univ\n\tBGP.origin: IGP\n\tBGP.as_path: 65000\n\tBGP.next_hop: 10.77.0.11\n\tBGP.local_pref: 100\n";
        let path = |last: u8, med, communities: &[&str], best| Path {
            prefix: "10.88.0.40/32".to_owned(),
            next_hop: IpAddr::from([10, 77, 0, last]),
            as_path: vec![65000],
            origin: Origin::Igp,
            med,
            local_pref: Some(100),
            communities: communities.iter().map(|&community| community.to_owned()).collect(),
            best,
        };
        let all = ["65000:1", "65000:1:2", "65000:2", "rt:65000:1"];
        let expected = vec![path(12, Some(7), &all, true), path(11, None, &[], false)];
        assert_eq!(parse(output, "10.88.0.40/32").unwrap(), expected);
    }

    #[test]
    fn parses_session_and_last_error() {
        let output = "Name       Proto      Table      State  Since         Info\n\
            peer0      BGP        ---        start  10:11:21.543  Passive       Received: Administrative shutdown\n\
            \x20 BGP state:          Passive\n    Neighbor address: 10.77.0.11\n    Neighbor AS:      65000\n\
            \x20   Last error:       Received: Administrative shutdown\n";
        let expected = Session {
            peer: IpAddr::from([10, 77, 0, 11]),
            established: false,
            state: "Passive".to_owned(),
            last_error: "Received: Administrative shutdown".to_owned(),
        };
        assert_eq!(parse_sessions(output).unwrap(), vec![expected]);
    }
}
