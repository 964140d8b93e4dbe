//! Drives `OpenBGPD` and parses the JSON output of `bgpctl`. It installs no kernel routes.

use std::fmt::Write;
use std::net::IpAddr;
use std::os::unix::fs::PermissionsExt;
use std::path::PathBuf;
use std::process::Command;

use anyhow::{Context, Result};
use serde_json::Value;

use super::communities;
use super::router::{BgpPath, Family, Neighbor, Origin, RouterConfig, Session};
use super::router_commands::{PREFIX4, PREFIX6};
use crate::host::{Host, capture};
use crate::json::Lookup as _;
use crate::paths::debian;
use crate::process::Process;

/// The chroot of the unprivileged child processes. Debian's systemd unit normally creates it.
const CHROOT: &str = "/run/openbgpd";

fn control_socket(host: &Host) -> PathBuf {
    host.file("bgpd.sock")
}

pub(super) fn start(host: &Host, conf: &RouterConfig) -> Result<Process> {
    let program = debian("/usr/sbin/bgpd", "openbgpd")?;
    let file = write_config(host, conf)?;
    std::fs::create_dir_all(CHROOT)?;
    host.spawn("bgpd", &program, |command| {
        command.args(["-d", "-v", "-f"]).arg(file);
    })
}

/// Writes the configuration. `OpenBGPD` rejects a world-readable file.
fn write_config(host: &Host, conf: &RouterConfig) -> Result<PathBuf> {
    let file = host.file("bgpd.conf");
    std::fs::write(&file, render_config(conf, &control_socket(host).display().to_string()))?;
    std::fs::set_permissions(&file, PermissionsExt::from_mode(0o600))?;
    Ok(file)
}

/// Rewrites the configuration and reloads it.
pub(super) fn reload(host: &Host, conf: &RouterConfig) -> Result<()> {
    write_config(host, conf)?;
    bgpctl(host, &["reload"]).map(drop)
}

fn render_config(conf: &RouterConfig, socket: &str) -> String {
    if let Some(text) = &conf.text {
        return format!("socket \"{socket}\"\n{text}");
    }

    // The router installs no kernel routes, and accepts next hops that it reaches only through the default route.
    let mut text = format!(
        r#"AS {asn}
router-id {id}
socket "{socket}"
listen on 0.0.0.0 port {port}
listen on :: port {port}
fib-update no
nexthop qualify via default
holdtime {hold}
"#,
        asn = conf.asn,
        id = conf.router_id,
        port = conf.port,
        hold = conf.hold,
    );
    if conf.multipath {
        text.push_str("rde evaluate all\n");
    }
    if conf.neighbors.iter().any(|neighbor| neighbor.dial) {
        text.push_str("connect-retry 1\n");
    }
    for neighbor in &conf.neighbors {
        text += &render_neighbor(conf, neighbor);
    }

    // The router accepts every route, and advertises only the prefixes of `router_commands`.
    let _ = writeln!(text, "allow from any\ndeny to any\nallow to any prefix {PREFIX4}\nallow to any prefix {PREFIX6}");
    // The RFC 8326 rule from OpenBGPD's example configuration.
    text.push_str("match from any community GRACEFUL_SHUTDOWN set { localpref 0 }\n");
    text
}

/// The `neighbor` block of one neighbor.
fn render_neighbor(conf: &RouterConfig, neighbor: &Neighbor) -> String {
    let mut text = format!("neighbor {} {{\n remote-as {}\n port {}\n", neighbor.address, neighbor.asn, neighbor.port);
    if !neighbor.dial {
        text.push_str(" passive\n");
    }
    for (family, name) in [(Family::V4, "IPv4"), (Family::V6, "IPv6")] {
        // A family is turned off explicitly, because OpenBGPD enables that of the session by default.
        let safi = if neighbor.carries(family) { "unicast" } else { "none" };
        let _ = writeln!(text, " announce {name} {safi}");
    }

    if let Some(hops) = conf.ebgp_multihop(neighbor) {
        let _ = writeln!(text, " multihop {hops}");
    }
    if neighbor.ttl_security.is_some() {
        text.push_str(" ttl-security yes\n");
    }
    if let Some(password) = &neighbor.password {
        let _ = writeln!(text, " tcp md5sig password \"{password}\"");
    }
    text + "}\n"
}

/// Runs `bgpctl` and returns its output.
pub(super) fn bgpctl(host: &Host, args: &[&str]) -> Result<String> {
    let mut command = Command::new(debian("/usr/sbin/bgpctl", "openbgpd")?);
    capture(command.arg("-s").arg(control_socket(host)).args(args))
}

fn query(host: &Host, args: &[&str]) -> Result<Value> {
    let text = bgpctl(host, &[&["-j"], args].concat())?;
    serde_json::from_str(&text).with_context(|| format!("bgpctl printed {text:?}"))
}

pub(super) fn paths(host: &Host, prefix: &str) -> Result<Vec<BgpPath>> {
    let output = query(host, &["show", "rib", "detail"])?;
    let entries = output.items_at("/rib").iter();
    entries.filter(|entry| entry.text_at("/prefix") == prefix).map(parse_path).collect()
}

fn parse_path(entry: &Value) -> Result<BgpPath> {
    let next_hop = entry.text_at("/exit_nexthop");
    let asns = entry.text_at("/aspath").split_whitespace();
    Ok(BgpPath {
        prefix: entry.text_at("/prefix").to_owned(),
        next_hop: next_hop.parse().with_context(|| format!("a path without next hop: {entry}"))?,
        as_path: asns.filter_map(|asn| asn.parse().ok()).collect(),
        origin: Origin::from_name(entry.text_at("/origin"))?,
        med: entry.u32_at("/metric"),
        local_pref: entry.u32_at("/localpref"),
        communities: communities::from_openbgpd(entry)?,
        best: entry.is_true_at("/best"),
    })
}

pub(super) fn sessions(host: &Host) -> Result<Vec<Session>> {
    let output = query(host, &["show", "neighbor"])?;
    output.items_at("/neighbors").iter().map(parse_session).collect()
}

fn parse_session(peer: &Value) -> Result<Session> {
    let state = peer.text_at("/state");
    let address: IpAddr = peer.text_at("/remote_addr").parse().with_context(|| format!("bgpctl printed {peer}"))?;
    Ok(Session {
        peer: address,
        established: state == "Established",
        state: state.to_owned(),
        last_error: [peer.text_at("/last_error_received"), peer.text_at("/last_error_sent")].concat(),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_openbgpd_7_7_path() {
        let entry = serde_json::json!({"prefix":"10.88.0.40/32","aspath":"65000","exit_nexthop":"10.77.0.11","valid":true,
            "best":true,"source":"external","origin":"incomplete","metric":100,"localpref":100,
            "communities":["65000:1"],"extended_communities":["rt 65000:1"],"large_communities":["65000:1:2"]});
        let expected = BgpPath {
            prefix: "10.88.0.40/32".to_owned(),
            next_hop: [10, 77, 0, 11].into(),
            as_path: vec![65000],
            origin: Origin::Incomplete,
            med: Some(100),
            local_pref: Some(100),
            communities: ["65000:1", "65000:1:2", "rt:65000:1"].map(str::to_owned).into(),
            best: true,
        };
        assert_eq!(parse_path(&entry).unwrap(), expected);
    }
}
