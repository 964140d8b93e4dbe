//! Renders `exabgp.conf`.

use std::fmt::Write as _;
use std::net::IpAddr;

use anyhow::{Context, Result};
use serde_json::Value;

use super::{command_file, event_log};
use crate::host::Host;
use crate::parts::router::{Neighbor, RouterConfig};
use crate::paths::current_exe;

/// Renders the whole file: the two child processes, and a block for each neighbor.
pub(super) fn render(host: &Host, conf: &RouterConfig) -> Result<String> {
    let mut text = format!(
        "process events {{ run {current_exe} exabgp-log {event_log}; encoder json; }}\n\
         process commands {{ run /usr/bin/tail -n +1 -f {commands}; encoder text; }}\n",
        current_exe = current_exe()?.display(),
        event_log = event_log(host).display(),
        commands = command_file(host).display(),
    );
    for neighbor in &conf.neighbors {
        // ExaBGP requires the local address of each session.
        let local_address = source_address(host, neighbor.address)?;
        text += &render_neighbor(conf, neighbor, &local_address);
    }
    Ok(text)
}

/// The address from which the host's kernel would connect to `peer`.
fn source_address(host: &Host, peer: IpAddr) -> Result<String> {
    let output = host.ip(&format!("-j route get {peer}"))?;
    let routes: Value = serde_json::from_str(&output)?;
    let address = routes.pointer("/0/prefsrc").and_then(Value::as_str);
    let address = address.with_context(|| format!("no route from {} to {peer}", host.name()))?;
    Ok(address.to_owned())
}

/// The `neighbor` block of one neighbor, whose `api` sections connect it to both child processes.
fn render_neighbor(conf: &RouterConfig, neighbor: &Neighbor, local_address: &str) -> String {
    let mut text = format!(
        "\
neighbor {address} {{
 router-id {router_id}; local-address {local_address}; local-as {local_as}; peer-as {peer_as}; hold-time {hold};
 capability {{ route-refresh enable; {extended_next_hop} }}
 api events-{api_suffix} {{ processes [ events ]; neighbor-changes; receive {{ parsed; open; update; }} }}
 api commands-{api_suffix} {{ processes [ commands ]; }}
",
        address = neighbor.address,
        router_id = conf.router_id,
        local_as = conf.asn,
        peer_as = neighbor.asn,
        hold = conf.hold,
        extended_next_hop = if neighbor.extended_next_hop { "nexthop enable;" } else { "" },
        api_suffix = neighbor.address.to_string().replace(['.', ':'], "-"),
    );

    let families: String = neighbor.families.iter().map(|family| format!(" {} unicast;", family.keyword())).collect();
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
    text + "}\n"
}
