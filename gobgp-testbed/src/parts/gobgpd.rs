//! Drives gobgpd 3 or 4 with a TOML configuration, and parses the JSON output of `gobgp`.

use std::fmt::Write;
use std::net::IpAddr;

use anyhow::{Context, Result};
use serde_json::Value;

use super::communities;
use super::router::{BgpPath, Family, Neighbor, Origin, RouterConfig, Session};
use crate::host::Host;
use crate::json::Lookup as _;
use crate::paths::cached;
use crate::process::Process;

/// The port of gobgpd's gRPC API.
pub(super) const API_PORT: &str = "50051";

// The type codes of path attributes (RFC 4271 §4.3, RFC 4760 §3).
const ORIGIN: u64 = 1;
const AS_PATH: u64 = 2;
pub(super) const NEXT_HOP: u64 = 3;
pub(super) const MULTI_EXIT_DISC: u64 = 4;
const LOCAL_PREF: u64 = 5;
const MP_REACH_NLRI: u64 = 14;

// The values of ORIGIN.
const ORIGIN_IGP: u32 = 0;
const ORIGIN_EGP: u32 = 1;

pub(super) fn start(host: &Host, conf: &RouterConfig) -> Result<Process> {
    let file = host.file("gobgpd.toml");
    std::fs::write(&file, render_config(conf))?;
    host.spawn("gobgpd", &cached("gobgpd")?, |command| {
        command
            .args(["-t", "toml", "--log-level", "debug", "--api-hosts", &format!("127.0.0.1:{API_PORT}"), "-f"])
            .arg(file);
    })
}

fn render_config(conf: &RouterConfig) -> String {
    if let Some(text) = &conf.text {
        return text.clone();
    }

    let mut text = format!(
        r#"[global.config]
as = {asn}
router-id = "{router_id}"
port = {port}
local-address-list = ["0.0.0.0", "::"]
[global.use-multiple-paths.config]
enabled = {multipath}
"#,
        asn = conf.asn,
        router_id = conf.router_id,
        port = conf.port,
        multipath = conf.multipath,
    );
    for neighbor in &conf.neighbors {
        text += &render_neighbor(conf, neighbor);
    }
    text
}

/// The `[[neighbors]]` entry of one neighbor.
fn render_neighbor(conf: &RouterConfig, neighbor: &Neighbor) -> String {
    let mut text = format!(
        r#"[[neighbors]]
[neighbors.config]
neighbor-address = "{address}"
peer-as = {asn}
auth-password = "{password}"
[neighbors.transport.config]
passive-mode = {is_passive}
remote-port = {port}
[neighbors.timers.config]
hold-time = {hold}
keepalive-interval = {keepalive}
connect-retry = 1
idle-hold-time-after-reset = 1
"#,
        address = neighbor.address,
        asn = neighbor.asn,
        password = neighbor.password.as_deref().unwrap_or(""),
        is_passive = !neighbor.dial,
        port = neighbor.port,
        hold = conf.hold,
        keepalive = conf.keepalive(),
    );
    if let Some(hops) = conf.ebgp_multihop(neighbor) {
        let _ = write!(text, "[neighbors.ebgp-multihop.config]\nenabled = true\nmultihop-ttl = {hops}\n");
    }
    // A minimum TTL of 255 admits only a directly connected peer (RFC 5082).
    if neighbor.ttl_security.is_some() {
        text.push_str("[neighbors.ttl-security.config]\nenabled = true\nttl-min = 255\n");
    }

    for family in neighbor.families.iter().copied().map(Family::keyword) {
        let _ = write!(
            text,
            "[[neighbors.afi-safis]]\n[neighbors.afi-safis.config]\nafi-safi-name = \"{family}-unicast\"\n"
        );
    }
    text
}

/// Runs `gobgp` against the gobgpd on this host, and returns its output.
pub(super) fn run_cli(host: &Host, args: &[&str]) -> Result<String> {
    host.exec(cached("gobgp")?, args)
}

/// Runs `gobgp` and parses its JSON output.
fn query(host: &Host, args: &[&str]) -> Result<Value> {
    let text = run_cli(host, &[&["-j"], args].concat())?;
    serde_json::from_str(&text).with_context(|| format!("gobgp printed {text:?}"))
}

/// Adds a route to the global RIB, from which gobgpd advertises it.
pub(super) fn originate(host: &Host, prefix: &str, next_hop: IpAddr, med: u32) -> Result<()> {
    let family = Family::of_prefix(prefix).keyword();
    let next_hop = next_hop.to_string();
    let med = med.to_string();
    let args = ["global", "rib", "add", "-a", family, prefix, "origin", "igp", "nexthop", &next_hop, "med", &med];
    run_cli(host, &args).map(drop)
}

/// Originates all routes of an MRT file.
pub(super) fn originate_all(host: &Host, table: &[u8]) -> Result<()> {
    let file = host.file("table.mrt");
    std::fs::write(&file, table)?;
    run_cli(host, &["mrt", "inject", "global", &file.display().to_string()]).map(drop)
}

/// Deletes all routes that gobgpd originates.
pub(super) fn delete_all(host: &Host) -> Result<()> {
    for family in Family::BOTH.map(Family::keyword) {
        run_cli(host, &["global", "rib", "del", "all", "-a", family])?;
    }
    Ok(())
}

pub(super) fn paths(host: &Host, prefix: &str) -> Result<Vec<BgpPath>> {
    let family = Family::of_prefix(prefix).keyword();
    parse_paths(&query(host, &["global", "rib", "-a", family])?, prefix)
}

fn parse_paths(table: &Value, prefix: &str) -> Result<Vec<BgpPath>> {
    let entries = table.get(prefix).and_then(Value::as_array);
    entries.into_iter().flatten().map(|entry| parse_path(prefix, entry)).collect()
}

fn parse_path(prefix: &str, entry: &Value) -> Result<BgpPath> {
    // A multiprotocol route has its next hop in MP_REACH_NLRI instead of NEXT_HOP (RFC 4760 §3).
    let plain_next_hop = attribute(entry, NEXT_HOP).get("nexthop");
    let multiprotocol_next_hop = attribute(entry, MP_REACH_NLRI).get("nexthop");
    let next_hop = plain_next_hop.or(multiprotocol_next_hop).and_then(Value::as_str);
    let segments = attribute(entry, AS_PATH).items_at("/as_paths");
    let asns = segments.iter().flat_map(|segment| segment.items_at("/asns"));
    let origin = match attribute(entry, ORIGIN).u32_at("/value") {
        None | Some(ORIGIN_IGP) => Origin::Igp,
        Some(ORIGIN_EGP) => Origin::Egp,
        Some(_) => Origin::Incomplete,
    };

    Ok(BgpPath {
        prefix: prefix.to_owned(),
        next_hop: next_hop.with_context(|| format!("a path without next hop: {entry}"))?.parse()?,
        as_path: asns.filter_map(|asn| u32::try_from(asn.as_u64()?).ok()).collect(),
        origin,
        med: attribute(entry, MULTI_EXIT_DISC).u32_at("/metric"),
        local_pref: attribute(entry, LOCAL_PREF).u32_at("/value"),
        communities: communities::from_gobgp(entry)?,
        best: entry.is_true_at("/best"),
    })
}

/// The path attribute with this type code, or `null`.
pub(super) fn attribute(entry: &Value, code: u64) -> &Value {
    let mut attributes = entry.items_at("/attrs").iter();
    let attribute = attributes.find(|attribute| attribute.get("type").and_then(Value::as_u64) == Some(code));
    attribute.unwrap_or(&Value::Null)
}

pub(super) fn sessions(host: &Host) -> Result<Vec<Session>> {
    let peers = query(host, &["neighbor"])?;
    peers.as_array().into_iter().flatten().map(parse_session).collect()
}

/// The time at which the session was established.
pub(super) fn session_marker(host: &Host, peer: IpAddr) -> Result<String> {
    let peers = query(host, &["neighbor"])?;
    let address = peer.to_string();
    let neighbor = peers.items_at("").iter().find(|entry| entry.text_at("/conf/neighbor_address") == address);
    let neighbor = neighbor.with_context(|| format!("gobgpd has no neighbor {peer}"))?;
    let uptime = neighbor.pointer("/timers/state/uptime").with_context(|| format!("no uptime in {neighbor:#}"))?;
    Ok(uptime.to_string())
}

fn parse_session(peer: &Value) -> Result<Session> {
    /// `SessionState` of gobgp's API: unknown, idle, connect, active, opensent, openconfirm, established.
    const ESTABLISHED: u64 = 6;
    let address: IpAddr = peer.text_at("/conf/neighbor_address").parse()?;
    let state = peer.pointer("/state/session_state").and_then(Value::as_u64).unwrap_or(0);
    Ok(Session {
        peer: address,
        established: state == ESTABLISHED,
        state: format!("session_state {state}"),
        last_error: String::new(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_gobgp_4_8_path() {
        let table = serde_json::json!({"10.88.0.40/32":[{"Family":0,"nlri":{"prefix":"10.88.0.40/32"},"age":1,"best":true,
            "attrs":[{"type":1,"value":2},{"type":2,"as_paths":[{"segment_type":2,"num":1,"asns":[65000]}]},
            {"type":4,"metric":100},{"type":3,"nexthop":"10.77.0.11"},{"type":8,"communities":[4_259_840_001_u32]},
            {"type":16,"value":[{"type":0,"subtype":2,"value":"65000:1"}]},
            {"type":32,"value":[{"ASN":65000,"LocalData1":1,"LocalData2":2}]}],"stale":false}]});
        let expected = BgpPath {
            prefix: "10.88.0.40/32".to_owned(),
            next_hop: IpAddr::from([10, 77, 0, 11]),
            as_path: vec![65000],
            origin: Origin::Incomplete,
            med: Some(100),
            local_pref: None,
            communities: ["65000:1", "65000:1:2", "rt:65000:1"].map(str::to_owned).into(),
            best: true,
        };
        assert_eq!(parse_paths(&table, "10.88.0.40/32").unwrap(), vec![expected]);
        assert_eq!(parse_paths(&table, "10.88.0.41/32").unwrap(), vec![]);
    }
}
