//! Drives FRR's zebra, bfdd and bgpd, and parses their JSON output.

use std::fmt::Write;
use std::net::{IpAddr, Ipv6Addr};
use std::os::unix::fs::chown;
use std::path::{self, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::bfd;
use super::communities;
use super::router::{Conf, Family, Neighbor, Origin, Path, Session};
use super::vty;
use crate::host::{Host, capture};
use crate::json::Lookup as _;
use crate::paths::debian;
use crate::process::Process;
use crate::wait;

const ZEBRA: &str = "/usr/lib/frr/zebra";
const BFDD: &str = "/usr/lib/frr/bfdd";
const BGPD: &str = "/usr/lib/frr/bgpd";
const BGP: &str = "bgpd";

/// The directory for sockets, configuration and PID files. FRR's user owns it, because the daemons drop privileges.
fn directory(host: &Host) -> PathBuf {
    host.file("frr")
}

pub(super) fn start(host: &Host, conf: &Conf) -> Result<Vec<Process>> {
    let dir = directory(host);
    std::fs::create_dir_all(&dir)?;
    chown(&dir, Some(frr_id("-u")?), Some(frr_id("-g")?))?;

    let no_zebra_batching = if conf.no_zebra_batching { "zebra work-queue 0\n" } else { "" };
    let zebra = format!("log stdout\nip nht resolve-via-default\nipv6 nht resolve-via-default\n{no_zebra_batching}");
    std::fs::write(dir.join("zebra.conf"), zebra)?;
    std::fs::write(dir.join("bfdd.conf"), bfd::bfdd_config(conf))?;
    std::fs::write(dir.join("bgpd.conf"), config(conf))?;

    // Wait for zebra, because a bgpd that cannot connect to it retries only after 10 s.
    let socket = dir.join("zebra.sock");
    let _ = std::fs::remove_file(&socket);
    let zebra = spawn_daemon(host, "zebra", ZEBRA, &[])?;
    wait_for_socket(&zebra, &socket)?;
    let mut processes = vec![zebra];

    if conf.neighbors.iter().any(|neighbor| neighbor.bfd.is_some()) {
        let control = dir.join("bfdd.sock");
        let vty = dir.join("bfdd.vty");
        let _ = std::fs::remove_file(&vty);
        let bfdd = spawn_daemon(host, "bfdd", BFDD, &["--bfdctl", &control.to_string_lossy()])?;
        wait_for_socket(&bfdd, &vty)?;
        processes.push(bfdd);
    }
    processes.push(spawn_daemon(host, "bgpd", BGPD, &["-p", &conf.port.to_string()])?);
    Ok(processes)
}

/// The user or group ID of FRR's account, as `id` prints it with this flag.
pub(crate) fn frr_id(flag: &str) -> Result<u32> {
    let output = capture(Command::new("id").args([flag, "frr"]))?;
    Ok(output.trim().parse()?)
}

fn spawn_daemon(host: &Host, name: &str, program: &str, extra_args: &[&str]) -> Result<Process> {
    let dir = directory(host);
    host.spawn(name, &debian(program, "frr")?, |command| {
        command.arg("-f").arg(dir.join(format!("{name}.conf")));
        command.arg("-i").arg(dir.join(format!("{name}.pid")));
        command.arg("-z").arg(dir.join("zebra.sock"));
        command.arg("--vty_socket").arg(&dir).args(["-P", "0"]);
        command.args(extra_args);
    })
}

fn wait_for_socket(daemon: &Process, socket: &path::Path) -> Result<()> {
    wait::until("a daemon's socket", Duration::from_secs(10), || {
        daemon.alive()?;
        ensure!(socket.exists(), "{} does not exist", socket.display());
        Ok(())
    })
}

fn config(conf: &Conf) -> String {
    if let Some(text) = &conf.text {
        return format!("log stdout\n{text}");
    }
    let mut text = format!(
        "log stdout\nlog timestamp precision 3\ndebug bgp updates in\nrouter bgp {}\n bgp router-id {}\n\
         \x20no bgp ebgp-requires-policy\n no bgp default ipv4-unicast\n bgp log-neighbor-changes\n",
        conf.asn, conf.router_id
    );

    for (index, neighbor) in conf.neighbors.iter().enumerate() {
        let peer = format!(" neighbor {}", neighbor_name(neighbor));
        // FRR does not support a custom port for an unnumbered neighbor.
        let (interface, port) = match neighbor.interface {
            Some(_) => (" interface", String::new()),
            None => ("", format!("{peer} port {}\n", neighbor.port)),
        };
        let _ = write!(
            text,
            "{peer}{interface} remote-as {}\n{port}{peer} {}\n{peer} timers {} {}\n",
            neighbor.asn,
            if neighbor.dial { "timers connect 1" } else { "passive" },
            conf.keepalive(),
            conf.hold
        );
        if let Some(hops) = conf.ebgp_multihop(neighbor) {
            let _ = writeln!(text, "{peer} ebgp-multihop {hops}");
        }

        if let Some(hops) = neighbor.ttl_security {
            let _ = writeln!(text, "{peer} ttl-security hops {hops}");
        }
        if let Some(password) = &neighbor.password {
            let _ = writeln!(text, "{peer} password {password}");
        }
        text += &bfd::bgpd_lines(index, neighbor);
        if neighbor.extended_next_hop {
            let _ = writeln!(text, "{peer} capability extended-nexthop");
        }
    }

    let paths = if conf.multipath { 8 } else { 1 };
    for family in Family::BOTH {
        let name = family.keyword();
        let _ = writeln!(text, " address-family {name} unicast\n  maximum-paths {paths}\n  maximum-paths ibgp {paths}");
        for neighbor in conf.neighbors.iter().filter(|neighbor| neighbor.carries(family)) {
            let _ = writeln!(text, "  neighbor {} activate", neighbor_name(neighbor));
        }
        text.push_str(" exit-address-family\n");
    }
    text
}

/// The name of a neighbor in FRR's configuration: its interface or its address.
fn neighbor_name(neighbor: &Neighbor) -> String {
    neighbor.interface.clone().unwrap_or_else(|| neighbor.address.to_string())
}

pub(super) fn set_password(host: &Host, conf: &Conf, neighbor: IpAddr, password: &str) -> Result<()> {
    let router = format!("router bgp {}", conf.asn);
    let neighbor = format!("neighbor {neighbor} password {password}");
    vty::execute(host, BGP, &["configure terminal", &router, &neighbor]).map(drop)
}

pub(super) fn paths(host: &Host, prefix: &str) -> Result<Vec<Path>> {
    let family = Family::of_prefix(prefix).keyword();
    let output = vty::query(host, BGP, &format!("show bgp {family} unicast {prefix} json"))?;
    output.items_at("/paths").iter().map(|entry| path(prefix, entry)).collect()
}

fn path(prefix: &str, entry: &Value) -> Result<Path> {
    let next_hop = entry.text_at("/nexthops/0/ip");
    let asns = entry.text_at("/aspath/string").split_whitespace();
    Ok(Path {
        prefix: prefix.to_owned(),
        next_hop: next_hop.parse().with_context(|| format!("a path without next hop: {entry}"))?,
        as_path: asns.filter_map(|asn| asn.parse().ok()).collect(),
        origin: Origin::from_name(entry.text_at("/origin"))?,
        med: entry.u32_at("/metric"),
        local_pref: entry.u32_at("/locPrf"),
        communities: communities::from_frr(entry)?,
        best: entry.is_true_at("/bestpath/overall"),
    })
}

pub(super) fn sessions(host: &Host) -> Result<Vec<Session>> {
    let output = vty::query(host, BGP, "show bgp neighbors json")?;
    let peers = output.as_object().into_iter().flatten().filter(|(_, peer)| peer.is_object());
    peers.map(|(address, peer)| session(address, peer)).collect()
}

/// The number of times that the session was established and dropped.
pub(super) fn session_marker(host: &Host, peer: IpAddr) -> Result<String> {
    let output = vty::query(host, BGP, "show bgp neighbors json")?;
    let up = output.u32_at(&format!("/{peer}/connectionsEstablished"));
    let down = output.u32_at(&format!("/{peer}/connectionsDropped"));
    let (up, down) = up.zip(down).with_context(|| format!("FRR reports no connection counts for {peer}"))?;
    Ok(format!("up {up} times, down {down}"))
}

/// An unnumbered neighbor is named after its interface. It has no address until FRR discovers one.
fn peer_address(name: &str, discovered: &str) -> Result<IpAddr> {
    if let Ok(address) = name.parse() {
        return Ok(address);
    }
    if discovered == "none" {
        return Ok(Ipv6Addr::UNSPECIFIED.into());
    }
    Ok(discovered.parse()?)
}

fn session(address: &str, peer: &Value) -> Result<Session> {
    let parsed = peer_address(address, peer.text_at("/bgpNeighborAddr"));
    let state = peer.text_at("/bgpState");
    let mut reasons = vec![
        peer.text_at("/lastResetDueTo"),
        peer.text_at("/lastNotificationReason"),
        peer.text_at("/lastErrorCodeSubcode"),
    ];
    reasons.retain(|reason| !reason.is_empty());
    Ok(Session {
        peer: parsed.with_context(|| format!("vtysh printed the peer {address:?}"))?,
        established: state == "Established",
        state: state.to_owned(),
        last_error: reasons.join(", "),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_frr_8_4_path() {
        let entry = serde_json::json!({"aspath":{"string":"65000","length":1},"origin":"incomplete","metric":100,"valid":true,
            "bestpath":{"overall":true},"nexthops":[{"ip":"10.77.0.11","afi":"ipv4","used":true}],
            "community":{"string":"65000:1 no-export","list":["65000:1","noExport"]},
            "extendedCommunity":{"string":"RT:65000:1"},"largeCommunity":{"string":"65000:1:2","list":["65000:1:2"]}});
        let expected = Path {
            prefix: "10.88.0.40/32".to_owned(),
            next_hop: [10, 77, 0, 11].into(),
            as_path: vec![65000],
            origin: Origin::Incomplete,
            med: Some(100),
            local_pref: None,
            communities: ["65000:1", "65000:1:2", "65535:65281", "rt:65000:1"].map(str::to_owned).into(),
            best: true,
        };
        assert_eq!(path("10.88.0.40/32", &entry).unwrap(), expected);
    }
}
