//! Drives FRR's daemons, and parses their JSON output.

mod config;

use std::net::{IpAddr, Ipv6Addr};
use std::os::unix::fs::chown;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::bfd;
use super::communities;
use super::router::{BgpPath, Family, Generation, Origin, RouterConfig, Session};
use super::vty;
use crate::host::{Host, capture};
use crate::json::Lookup as _;
use crate::paths::{current_router, debian};
use crate::process::Process;
use crate::wait;

/// Where Debian installs the daemons.
const PROGRAMS: &str = "/usr/lib/frr";
/// Runs a command with `$0` in place of FRR 10's fixed directories for sockets and state, which routers must not share.
/// `ip netns exec` keeps the mounts private.
const WITH_OWN_DIRECTORIES: &str =
    r#"for fixed in /run/frr /var/lib/frr; do mkdir -p $fixed; mount --bind "$0" $fixed; done; exec "$@""#;
/// How long a daemon may take to create its socket.
const START_TIMEOUT: Duration = Duration::from_secs(10);

/// The directory for sockets, configuration and PID files. FRR's user owns it, because the daemons drop privileges.
pub(super) fn directory(host: &Host) -> PathBuf {
    host.file("frr")
}

/// Starts the daemons that `conf` needs. bgpd is the last of the returned processes.
pub(super) fn start(host: &Host, conf: &RouterConfig) -> Result<Vec<Process>> {
    let dir = directory(host);
    std::fs::create_dir_all(&dir)?;
    chown(&dir, Some(frr_id("-u")?), Some(frr_id("-g")?))?;

    std::fs::write(dir.join("zebra.conf"), config::zebra(conf))?;
    std::fs::write(dir.join("bfdd.conf"), config::bfdd(conf))?;
    // bgpd does not know static routes, so they go to staticd.
    let text = config::bgpd(conf);
    let (static_routes, bgpd): (Vec<&str>, Vec<&str>) =
        text.split_inclusive('\n').partition(|line| line.starts_with("ip route "));
    std::fs::write(dir.join("bgpd.conf"), bgpd.concat())?;
    std::fs::write(dir.join("staticd.conf"), static_routes.concat())?;

    let mut processes = Vec::new();
    if conf.generation == Generation::Current {
        // Without it, zebra logs errors in a tight loop.
        processes.push(start_daemon(host, conf, "mgmtd", "mgmtd.vty")?);
    }
    // A bgpd that cannot connect to zebra retries only after 10 s.
    processes.push(start_daemon(host, conf, "zebra", "zebra.sock")?);
    if !static_routes.is_empty() {
        processes.push(start_daemon(host, conf, "staticd", "staticd.vty")?);
    }
    if conf.uses_bfd() {
        processes.push(start_daemon(host, conf, "bfdd", "bfdd.vty")?);
    }
    processes.push(spawn_daemon(host, conf, "bgpd")?);
    Ok(processes)
}

/// Starts bgpd beside a running zebra. It waits for its peers for at most `deferral` before it selects routes.
pub(super) fn recover(host: &Host, conf: &RouterConfig, deferral: Duration) -> Result<Process> {
    let seconds = deferral.as_secs();
    let text = format!("bgp update-delay {seconds} {seconds}\n{}", config::bgpd(conf));
    std::fs::write(directory(host).join("bgpd.conf"), text)?;
    spawn_daemon(host, conf, "bgpd")
}

/// The user or group ID of FRR's account, as `id` prints it with this flag.
pub(crate) fn frr_id(flag: &str) -> Result<u32> {
    let output = capture(Command::new("id").args([flag, "frr"]))?;
    Ok(output.trim().parse()?)
}

fn spawn_daemon(host: &Host, conf: &RouterConfig, name: &str) -> Result<Process> {
    let dir = directory(host);
    let (script, program) = match conf.generation {
        Generation::Installed => (r#"exec "$@""#, debian(&format!("{PROGRAMS}/{name}"), "frr")?),
        Generation::Current => (WITH_OWN_DIRECTORIES, current_router(name)?),
    };
    host.spawn(name, Path::new("/bin/sh"), |command| {
        command.args(["-ec", script]).arg(&dir).arg(program);
        if name != "mgmtd" {
            command.arg("-f").arg(dir.join(format!("{name}.conf")));
        }
        command.arg("-i").arg(dir.join(format!("{name}.pid")));
        command.arg("-z").arg(dir.join("zebra.sock"));
        // Port 0 turns the vty's TCP listener off, which leaves its Unix socket.
        command.arg("--vty_socket").arg(&dir).args(["-P", "0"]);
        if name == "bgpd" {
            command.args(["-p", &conf.port.to_string()]);
        }
        if name == "bfdd" && conf.generation == Generation::Installed {
            command.arg("--bfdctl").arg(dir.join("bfdd.sock"));
        }
    })
}

/// Starts a daemon, and waits until it has created `socket`.
fn start_daemon(host: &Host, conf: &RouterConfig, name: &str, socket: &str) -> Result<Process> {
    let socket = directory(host).join(socket);
    // The socket of an earlier daemon would end the wait too soon.
    let _ = std::fs::remove_file(&socket);
    let daemon = spawn_daemon(host, conf, name)?;
    wait::until("a daemon's socket", START_TIMEOUT, || {
        daemon.alive()?;
        ensure!(socket.exists(), "{} does not exist", socket.display());
        Ok(())
    })?;
    Ok(daemon)
}

pub(super) fn set_password(host: &Host, conf: &RouterConfig, neighbor: IpAddr, password: &str) -> Result<()> {
    let router = format!("router bgp {}", conf.asn);
    let neighbor = format!("neighbor {neighbor} password {password}");
    vty::execute(host, "bgpd", &["configure terminal", &router, &neighbor]).map(drop)
}

/// The neighbors whose sessions are up and have negotiated IPv6.
pub(crate) fn ipv6_neighbors(host: &Host) -> Result<Vec<String>> {
    let neighbors = query_neighbors(host)?;
    let capability = "/neighborCapabilities/multiprotocolExtensions/ipv6Unicast/advertisedAndReceived";
    let mut addresses = Vec::new();
    for (address, neighbor) in neighbors.as_object().into_iter().flatten() {
        let is_up = neighbor.get("bgpState").is_some_and(|state| state == "Established");
        if is_up && neighbor.pointer(capability).is_some() {
            addresses.push(address.clone());
        }
    }
    Ok(addresses)
}

/// Stops offering the Graceful Restart capability to a neighbour.
pub(crate) fn disable_graceful_restart(host: &Host, asn: u32, neighbor: IpAddr) -> Result<()> {
    let router = format!("router bgp {asn}");
    let neighbor = format!("neighbor {neighbor} graceful-restart-disable");
    vty::execute(host, "bgpd", &["configure terminal", &router, &neighbor]).map(drop)
}

/// Turns on route flap damping (RFC 2439) for IPv4, with FRR's default parameters.
pub(crate) fn enable_dampening(host: &Host, asn: u32) -> Result<()> {
    let router = format!("router bgp {asn}");
    vty::execute(host, "bgpd", &["configure terminal", &router, "address-family ipv4 unicast", "bgp dampening"])
        .map(drop)
}

/// How often the paths to an IPv4 prefix have flapped since [`enable_dampening`].
pub(crate) fn count_flaps(host: &Host, prefix: &str) -> Result<u64> {
    let output = vty::query(host, "bgpd", &format!("show bgp ipv4 unicast {prefix} json"))?;
    let paths = output.items_at("/paths");
    Ok(paths.iter().filter_map(|path| path.get("dampeningFlapCount")?.as_u64()).sum())
}

/// The prefixes of both families that have a path.
pub(crate) fn prefixes(host: &Host) -> Result<Vec<String>> {
    let mut prefixes = Vec::new();
    for family in Family::BOTH {
        let output = vty::query(host, "bgpd", &format!("show bgp {} unicast json", family.keyword()))?;
        let routes = output.get("routes").and_then(Value::as_object).into_iter().flatten();
        prefixes.extend(routes.map(|(prefix, _)| prefix.clone()));
    }
    Ok(prefixes)
}

pub(super) fn paths(host: &Host, prefix: &str) -> Result<Vec<BgpPath>> {
    let family = Family::of_prefix(prefix).keyword();
    let output = vty::query(host, "bgpd", &format!("show bgp {family} unicast {prefix} json"))?;
    output.items_at("/paths").iter().map(|entry| parse_path(prefix, entry)).collect()
}

fn parse_path(prefix: &str, entry: &Value) -> Result<BgpPath> {
    let next_hop = entry.text_at("/nexthops/0/ip");
    let asns = entry.text_at("/aspath/string").split_whitespace();
    Ok(BgpPath {
        prefix: prefix.to_owned(),
        next_hop: next_hop.parse().with_context(|| format!("a path without next hop: {entry}"))?,
        // FRR prints an empty path as "Local".
        as_path: asns.filter_map(|asn| asn.parse().ok()).collect(),
        origin: Origin::from_name(entry.text_at("/origin"))?,
        med: entry.u32_at("/metric"),
        local_pref: entry.u32_at("/locPrf"),
        communities: communities::from_frr(entry)?,
        best: entry.is_true_at("/bestpath/overall"),
    })
}

/// The state of each neighbor, by its address or interface.
fn query_neighbors(host: &Host) -> Result<Value> {
    vty::query(host, "bgpd", "show bgp neighbors json")
}

pub(super) fn sessions(host: &Host) -> Result<Vec<Session>> {
    let output = query_neighbors(host)?;
    let mut sessions = Vec::new();
    for (name, entry) in output.as_object().into_iter().flatten() {
        // Only the objects describe neighbors.
        if entry.is_object() {
            sessions.push(parse_session(name, entry)?);
        }
    }
    Ok(sessions)
}

/// The number of times that the session was established and dropped.
pub(super) fn session_marker(host: &Host, peer: IpAddr) -> Result<String> {
    let output = query_neighbors(host)?;
    let up = output.u32_at(&format!("/{peer}/connectionsEstablished"));
    let down = output.u32_at(&format!("/{peer}/connectionsDropped"));
    let (up, down) = up.zip(down).with_context(|| format!("FRR reports no connection counts for {peer}"))?;
    Ok(format!("up {up} times, down {down}"))
}

/// The address of the neighbor that FRR lists under `name`.
///
/// An unnumbered neighbor is named after its interface, and has a `discovered_address`. Until FRR has discovered one,
/// this returns the unspecified address, which matches no peer.
fn parse_peer_address(name: &str, discovered_address: &str) -> Result<IpAddr> {
    if let Ok(address) = name.parse() {
        return Ok(address);
    }
    if discovered_address == "none" {
        return Ok(Ipv6Addr::UNSPECIFIED.into());
    }
    Ok(discovered_address.parse()?)
}

fn parse_session(name: &str, peer: &Value) -> Result<Session> {
    let peer_address = parse_peer_address(name, peer.text_at("/bgpNeighborAddr"));
    let state = peer.text_at("/bgpState");
    let mut reasons = vec![
        peer.text_at("/lastResetDueTo"),
        peer.text_at("/lastNotificationReason"),
        peer.text_at("/lastErrorCodeSubcode"),
    ];
    reasons.retain(|reason| !reason.is_empty());
    Ok(Session {
        peer: peer_address.with_context(|| format!("vtysh printed the peer {name:?}"))?,
        established: state == "Established",
        state: state.to_owned(),
        last_error: reasons.join(", "),
    })
}

pub(super) fn bfd_sessions(host: &Host) -> Result<Vec<bfd::Session>> {
    let output = vty::query(host, "bfdd", "show bfd peers json")?;
    output.as_array().into_iter().flatten().map(parse_bfd_session).collect()
}

fn parse_bfd_session(entry: &Value) -> Result<bfd::Session> {
    // RFC 5880 §6.8.4 and §6.8.7: the slower side determines each interval.
    let transmit_millis = bfd_field(entry, "transmit-interval")?.max(bfd_field(entry, "remote-receive-interval")?);
    let receive_millis = bfd_field(entry, "receive-interval")?.max(bfd_field(entry, "remote-transmit-interval")?);
    let peer_multiplier = bfd_field(entry, "remote-detect-multiplier")?;
    Ok(bfd::Session {
        peer: entry.text_at("/peer").parse().with_context(|| format!("a BFD session without peer: {entry}"))?,
        state: entry.text_at("/status").to_owned(),
        interval: Duration::from_millis(transmit_millis),
        detection_time: Duration::from_millis(receive_millis * peer_multiplier),
    })
}

fn bfd_field(entry: &Value, field: &str) -> Result<u64> {
    let number = entry.get(field).and_then(Value::as_u64);
    number.with_context(|| format!("a BFD session without {field}: {entry}"))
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
        let expected = BgpPath {
            prefix: "10.88.0.40/32".to_owned(),
            next_hop: [10, 77, 0, 11].into(),
            as_path: vec![65000],
            origin: Origin::Incomplete,
            med: Some(100),
            local_pref: None,
            communities: ["65000:1", "65000:1:2", "65535:65281", "rt:65000:1"].map(str::to_owned).into(),
            best: true,
        };
        assert_eq!(parse_path("10.88.0.40/32", &entry).unwrap(), expected);
    }

    #[test]
    fn parses_frr_8_4_bfd_session() {
        let entry = serde_json::json!({"multihop":false,"peer":"10.77.0.11","status":"up","receive-interval":50,
            "transmit-interval":50,"remote-receive-interval":100,"remote-transmit-interval":60,
            "remote-detect-multiplier":4});
        let expected = bfd::Session {
            peer: IpAddr::from([10, 77, 0, 11]),
            state: "up".to_owned(),
            interval: Duration::from_millis(100),
            detection_time: Duration::from_millis(240),
        };
        assert_eq!(parse_bfd_session(&entry).unwrap(), expected);
    }
}
