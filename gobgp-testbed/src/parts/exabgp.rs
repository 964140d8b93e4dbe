//! Drives `ExaBGP` 4, which has no RIB. Routes and sessions are reconstructed from the JSON lines that [`helper`]
//! records. Commands are sent through a file followed by `tail`.

use std::fmt::Write as _;
use std::fs::{File, OpenOptions};
use std::io::{BufRead, Write as _};
use std::net::IpAddr;
use std::path::PathBuf;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::fs::{OFlags, fcntl_getfl, fcntl_setfl};
use serde_json::Value;

use super::communities;
use super::router::{BgpPath, Family, Neighbor, Origin, RouterConfig, Session};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::paths::{current_exe, debian};
use crate::process::Process;
use crate::wait;

/// `ExaBGP` takes its process settings from the environment.
const SETTINGS: [(&str, &str); 5] = [
    ("exabgp.daemon.user", "root"),
    ("exabgp.daemon.drop", "false"),
    ("exabgp.api.cli", "false"),
    ("exabgp.api.ack", "false"),
    ("exabgp.log.level", "DEBUG"),
];

fn event_log(host: &Host) -> PathBuf {
    host.file("exabgp.json")
}

fn command_file(host: &Host) -> PathBuf {
    host.file("exabgp.commands")
}

pub(super) fn start(host: &Host, conf: &RouterConfig) -> Result<Process> {
    let program = debian("/usr/sbin/exabgp", "exabgp")?;
    let file = host.file("exabgp.conf");
    std::fs::write(&file, render_config(host, conf)?)?;
    std::fs::write(command_file(host), "")?;

    // The helper recreates the file, which shows that ExaBGP is listening.
    let _ = std::fs::remove_file(event_log(host));
    let process = host.spawn("exabgp", &program, |command| {
        command.envs(SETTINGS).arg(file);
    })?;

    wait::until("exabgp's helper", Duration::from_secs(20), || {
        process.alive()?;
        ensure!(event_log(host).exists(), "{} does not exist", event_log(host).display());
        Ok(())
    })?;
    Ok(process)
}

fn render_config(host: &Host, conf: &RouterConfig) -> Result<String> {
    let mut text = format!(
        "process events {{ run {current_exe} exabgp-log {event_log}; encoder json; }}\n\
         process commands {{ run /usr/bin/tail -n +1 -f {commands}; encoder text; }}\n",
        current_exe = current_exe()?.display(),
        event_log = event_log(host).display(),
        commands = command_file(host).display(),
    );
    for neighbor in &conf.neighbors {
        // ExaBGP requires the local address of each session.
        let route: Value = serde_json::from_str(&host.ip(&format!("-j route get {}", neighbor.address))?)?;
        let local_address = route.pointer("/0/prefsrc").and_then(Value::as_str);
        let local_address =
            local_address.with_context(|| format!("no route from {} to {}", host.name(), neighbor.address))?;
        text.push_str(&render_neighbor(conf, neighbor, local_address));
    }
    Ok(text)
}

fn render_neighbor(conf: &RouterConfig, neighbor: &Neighbor, local_address: &str) -> String {
    let extended = if neighbor.extended_next_hop { "nexthop enable;" } else { "" };
    let name = neighbor.address.to_string().replace(['.', ':'], "-");
    let mut text = format!(
        "neighbor {} {{\n router-id {}; local-address {local_address}; local-as {}; peer-as {}; hold-time {};\n\
         \x20capability {{ route-refresh enable; {extended} }}\n\
         \x20api events-{name} {{ processes [ events ]; neighbor-changes; receive {{ parsed; open; update; }} }}\n\
         \x20api commands-{name} {{ processes [ commands ]; }}\n",
        neighbor.address, conf.router_id, conf.asn, neighbor.asn, conf.hold
    );

    let families = neighbor.families.iter().map(|family| match family {
        Family::V4 => " ipv4 unicast;",
        Family::V6 => " ipv6 unicast;",
    });
    let families: String = families.collect();
    let _ = writeln!(text, " family {{{families} }}");

    if neighbor.extended_next_hop {
        text.push_str(" nexthop { ipv4 unicast ipv6; }\n");
    }
    if neighbor.dial {
        let _ = writeln!(text, " connect {};", conf.port);
    } else {
        let _ = writeln!(text, " passive true; listen {};", conf.port);
    }
    if let Some(hops) = conf.ebgp_multihop(neighbor) {
        let _ = writeln!(text, " outgoing-ttl {hops};");
    }
    if let Some(password) = &neighbor.password {
        let _ = writeln!(text, " md5-password \"{password}\";");
    }
    text.push_str("}\n");
    text
}

/// Sends an API command, such as `announce route ...`.
pub(super) fn send_command(host: &Host, command: &str) -> Result<()> {
    let mut file = OpenOptions::new().append(true).open(command_file(host))?;
    Ok(writeln!(file, "{command}")?)
}

/// The main function of the helper process that `ExaBGP` runs. Writes each input line to `file` without buffering.
///
/// # Errors
/// If the file cannot be written.
pub fn helper(file: &str) -> Result<()> {
    let input = std::io::stdin().lock();
    // ExaBGP passes a non-blocking pipe.
    fcntl_setfl(&input, fcntl_getfl(&input)?.difference(OFlags::NONBLOCK))?;
    let mut output = File::create(file).with_context(|| format!("failed to create {file}"))?;
    for line in input.lines() {
        output.write_all(format!("{}\n", line?).as_bytes())?;
    }
    Ok(())
}

/// All events so far, except for an incomplete last line.
fn read_events(host: &Host) -> Result<Vec<Value>> {
    let text = std::fs::read_to_string(event_log(host))?;
    let complete_lines = text.rfind('\n').and_then(|end| text.get(..end)).unwrap_or_default();
    let mut events = Vec::new();
    for line in complete_lines.lines() {
        events.push(serde_json::from_str(line).with_context(|| format!("exabgp wrote {line:?}"))?);
    }
    Ok(events)
}

fn event_peer(event: &Value) -> Option<IpAddr> {
    event.pointer("/neighbor/address/peer")?.as_str()?.parse().ok()
}

pub(super) fn paths(host: &Host, prefix: &str) -> Result<Vec<BgpPath>> {
    replay_paths(&read_events(host)?, prefix)
}

/// Returns the latest path from each peer that is not withdrawn. `ExaBGP` selects no best path, so all count as best.
fn replay_paths(events: &[Value], prefix: &str) -> Result<Vec<BgpPath>> {
    let family = format!("{} unicast", Family::of_prefix(prefix).keyword());
    let mut table: Vec<(IpAddr, BgpPath)> = Vec::new();
    for event in events {
        let Some(peer) = event_peer(event) else { continue };
        let update = event.pointer("/neighbor/message/update").unwrap_or(&Value::Null);
        let withdrawals = update.pointer(&format!("/withdraw/{family}"));
        let is_withdrawn = withdrawals.is_some_and(|list| contains_prefix(list, prefix));
        let is_down = event.text_at("/neighbor/state") == "down";

        // The announced prefixes are grouped by their next hop.
        let announcements = update.pointer(&format!("/announce/{family}")).and_then(Value::as_object);
        let announcement = announcements.into_iter().flatten().find(|(_, list)| contains_prefix(list, prefix));
        let next_hop = announcement.map(|(next_hop, _)| next_hop);

        // A new announcement replaces the peer's earlier path, too.
        if is_withdrawn || is_down || next_hop.is_some() {
            table.retain(|(from, _)| *from != peer);
        }
        if let Some(next_hop) = next_hop {
            let attributes = update.get("attribute").unwrap_or(&Value::Null);
            table.push((peer, parse_path(prefix, next_hop, attributes)?));
        }
    }
    Ok(table.into_iter().map(|(_, path)| path).collect())
}

fn contains_prefix(list: &Value, prefix: &str) -> bool {
    list.items_at("").iter().any(|entry| entry.text_at("/nlri") == prefix)
}

fn parse_path(prefix: &str, next_hop: &str, attributes: &Value) -> Result<BgpPath> {
    let asns = attributes.items_at("/as-path").iter();
    Ok(BgpPath {
        prefix: prefix.to_owned(),
        next_hop: next_hop.parse().with_context(|| format!("exabgp wrote the next hop {next_hop:?}"))?,
        as_path: asns.filter_map(|asn| u32::try_from(asn.as_u64()?).ok()).collect(),
        origin: Origin::from_name(attributes.text_at("/origin"))?,
        med: attributes.u32_at("/med"),
        local_pref: attributes.u32_at("/local-preference"),
        communities: communities::from_exabgp(attributes)?,
        best: true,
    })
}

pub(super) fn sessions(host: &Host, neighbors: &[Neighbor]) -> Result<Vec<Session>> {
    let events = read_events(host)?;
    Ok(neighbors.iter().map(|neighbor| replay_session(&events, neighbor.address)).collect())
}

/// The session's state and last error after these events.
fn replay_session(events: &[Value], address: IpAddr) -> Session {
    let mut state = "";
    let mut last_error = "";
    for event in events {
        if event_peer(event) != Some(address) || event.text_at("/type") != "state" {
            continue;
        }
        state = event.text_at("/neighbor/state");
        if let Some(Value::String(reason)) = event.pointer("/neighbor/reason") {
            last_error = reason;
        }
    }
    Session { peer: address, established: state == "up", state: state.to_owned(), last_error: last_error.to_owned() }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn event(kind: &str, rest: &str) -> Value {
        let text = format!(
            r#"{{"exabgp":"4.0.1","type":"{kind}","neighbor":{{"address":{{"local":"10.77.0.5","peer":"10.77.0.11"}},
            "asn":{{"local":65005,"peer":65000}},{rest}}}}}"#
        );
        serde_json::from_str(&text).unwrap()
    }

    fn announced() -> Value {
        event(
            "update",
            r#""direction":"receive","message":{"update":{"attribute":{"origin":"igp","as-path":[65000],
            "confederation-path":[],"med":7,"community":[[65000,1]]},"announce":{"ipv4 unicast":{"10.77.0.11":[{"nlri":"10.88.0.40/32"}]}}}}"#,
        )
    }

    #[test]
    fn replays_exabgp_4_2_events() {
        let withdrawn =
            event("update", r#""message":{"update":{"withdraw":{"ipv4 unicast":[{"nlri":"10.88.0.40/32"}]}}}"#);
        let down = event("state", r#""state":"down","reason":"peer reset""#);
        let expected = BgpPath {
            prefix: "10.88.0.40/32".to_owned(),
            next_hop: [10, 77, 0, 11].into(),
            as_path: vec![65000],
            origin: Origin::Igp,
            med: Some(7),
            local_pref: None,
            communities: ["65000:1".to_owned()].into(),
            best: true,
        };
        assert_eq!(replay_paths(&[announced(), announced()], "10.88.0.40/32").unwrap(), [expected]);
        assert_eq!(replay_paths(&[announced()], "10.88.0.41/32").unwrap(), []);
        assert_eq!(replay_paths(&[announced(), withdrawn], "10.88.0.40/32").unwrap(), []);
        assert_eq!(replay_paths(&[announced(), down], "10.88.0.40/32").unwrap(), []);
    }

    #[test]
    fn parses_session_and_last_error() {
        let up = event("state", r#""state":"up""#);
        let down = event("state", r#""state":"down","reason":"peer reset""#);
        let peer = IpAddr::from([10, 77, 0, 11]);
        let session_of = |events: &[Value]| replay_session(events, peer);
        let expected = Session { peer, established: true, state: "up".to_owned(), last_error: "peer reset".to_owned() };
        assert_eq!(session_of(&[down.clone(), up, announced()]), expected);
        let expected = Session { established: false, state: "down".to_owned(), ..expected };
        assert_eq!(session_of(&[down]), expected);
    }
}
