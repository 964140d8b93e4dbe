//! Renders `bird.conf`.

use std::fmt::Write;

use crate::parts::bfd::Bfd;
use crate::parts::router::{Family, Neighbor, RouterConfig};
use crate::parts::router_commands::{MED, PREFIX4, PREFIX6};

/// The RFC 8326 filter from BIRD's manual, which gives routes with GRACEFUL_SHUTDOWN the lowest preference.
const GRACEFUL_SHUTDOWN_FILTER: &str =
    "filter last_choice { if (65535, 0) ~ bgp_community then bgp_local_pref = 0; accept; }";

pub(super) fn render(conf: &RouterConfig) -> String {
    if let Some(text) = &conf.text {
        return text.clone();
    }
    let merge = if conf.multipath { "merge paths on;" } else { "" };
    let kernel = if conf.no_kernel_routes { "none" } else { "where source = RTS_BGP" };
    let mut text = format!(
        "log stderr all;\nrouter id {};\nprotocol device {{ scan time 1; }}\nprotocol direct {{ ipv4; ipv6; }}\n\
         protocol kernel {{ {merge} ipv4 {{ import none; export {kernel}; }}; }}\n\
         protocol kernel {{ {merge} ipv6 {{ import none; export {kernel}; }}; }}\n\
         {GRACEFUL_SHUTDOWN_FILTER}\n",
        conf.router_id
    );
    text += &flood_routes(conf.flood);
    text += &documentation_routes(conf);
    if conf.uses_bfd() {
        text += "protocol bfd bfd1 { }\n";
    }

    for (index, neighbor) in conf.neighbors.iter().enumerate() {
        text += &bgp_protocol(conf, index, neighbor);
    }
    text
}

/// The static protocol `flood`, with this many consecutive /24 routes from 100.0.0.0.
fn flood_routes(count: u32) -> String {
    let mut text = "protocol static flood { ipv4;\n".to_owned();
    for number in 0..count {
        let [_, high, middle, low] = number.to_be_bytes();
        let _ = writeln!(text, "route {}.{middle}.{low}.0/24 blackhole;", 100 + high);
    }
    text + "}\n"
}

/// The `protocol bgp` block of one neighbor.
fn bgp_protocol(conf: &RouterConfig, index: usize, neighbor: &Neighbor) -> String {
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
        bfd = bfd_options(neighbor),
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

/// A neighbor's BFD settings, and the source address that multihop BFD needs.
fn bfd_options(neighbor: &Neighbor) -> String {
    let mut options = String::new();
    if let Some(source) = neighbor.source {
        options += &format!("source address {source}; ");
    }
    if let Some(Bfd { tx, rx, multiplier }) = neighbor.bfd {
        options += &format!("bfd {{ min tx interval {tx} ms; min rx interval {rx} ms; multiplier {multiplier}; }};");
    }
    options
}

/// The routes of [`crate::parts::router_commands`], which are disabled until a command enables them.
fn documentation_routes(conf: &RouterConfig) -> String {
    [documentation_route(conf, 4, PREFIX4), documentation_route(conf, 6, PREFIX6)].concat()
}

fn documentation_route(conf: &RouterConfig, version: u8, prefix: &str) -> String {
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

/// The import and export policy for one address family.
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
