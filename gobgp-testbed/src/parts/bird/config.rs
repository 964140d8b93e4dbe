//! Renders `bird.conf`.

use std::fmt::Write;

use crate::parts::bfd::Bfd;
use crate::parts::router::{Family, Neighbor, RouterConfig};
use crate::parts::router_commands::{MED, PREFIX4, PREFIX6};

/// The RFC 8326 filter from BIRD's manual, which gives routes with GRACEFUL_SHUTDOWN the lowest preference.
const GRACEFUL_SHUTDOWN_FILTER: &str =
    "filter last_choice { if (65535, 0) ~ bgp_community then bgp_local_pref = 0; accept; }";

/// Renders the whole file, unless the configuration has a literal text.
pub(super) fn render(conf: &RouterConfig) -> String {
    if let Some(text) = &conf.text {
        return text.clone();
    }
    let merge_paths = if conf.multipath { "merge paths on;" } else { "" };
    let kernel_export = if conf.no_kernel_routes { "none" } else { "where source = RTS_BGP" };
    let mut text = format!(
        "log stderr all;\nrouter id {};\nprotocol device {{ scan time 1; }}\nprotocol direct {{ ipv4; ipv6; }}\n\
         protocol kernel {{ {merge_paths} ipv4 {{ import none; export {kernel_export}; }}; }}\n\
         protocol kernel {{ {merge_paths} ipv6 {{ import none; export {kernel_export}; }}; }}\n\
         {GRACEFUL_SHUTDOWN_FILTER}\n",
        conf.router_id
    );
    text += &render_flood_routes(conf.flood);
    text += &render_documentation_routes(conf);
    if conf.uses_bfd() {
        text += "protocol bfd bfd1 { }\n";
    }

    for (index, neighbor) in conf.neighbors.iter().enumerate() {
        text += &render_bgp_protocol(conf, index, neighbor);
    }
    text
}

/// The static protocol `flood`, with this many consecutive /24 routes from 100.0.0.0; see [`RouterConfig::flood`].
fn render_flood_routes(count: u32) -> String {
    let mut text = "protocol static flood { ipv4;\n".to_owned();
    for number in 0..count {
        let [_, high, middle, low] = number.to_be_bytes();
        let _ = writeln!(text, "route {}.{middle}.{low}.0/24 blackhole;", 100 + high);
    }
    text + "}\n"
}

/// The `protocol bgp` block of one neighbor.
fn render_bgp_protocol(conf: &RouterConfig, index: usize, neighbor: &Neighbor) -> String {
    let error_wait = if conf.default_error_wait { "" } else { "error wait time 1, 2; error forget time 1;" };
    let password = neighbor.password.as_ref().map(|password| format!("password \"{password}\";")).unwrap_or_default();
    // TTL security for more than one hop makes the session multihop.
    let ttl_security_hops = neighbor.ttl_security.filter(|hops| *hops > 1);
    let hops = match neighbor.multihop.or(ttl_security_hops) {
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
        bfd = render_bfd_options(neighbor),
        port = conf.port,
        asn = conf.asn,
        address = neighbor.address,
        peer = neighbor.asn,
        remote = neighbor.port,
        dial = if neighbor.dial { "connect retry time 1;" } else { "passive yes;" },
        hold = conf.hold,
        keepalive = conf.keepalive(),
        channels = render_channels(neighbor),
    )
}

/// A neighbor's BFD settings, and the source address that multihop BFD needs.
fn render_bfd_options(neighbor: &Neighbor) -> String {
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
fn render_documentation_routes(conf: &RouterConfig) -> String {
    [render_documentation_route(conf, 4, PREFIX4), render_documentation_route(conf, 6, PREFIX6)].concat()
}

fn render_documentation_route(conf: &RouterConfig, version: u8, prefix: &str) -> String {
    // A standard community has room for 16 bits.
    let asn = conf.asn & 0xffff;
    format!(
        "protocol static documentation{version} {{ disabled; ipv{version}; route {prefix} blackhole {{ \
         bgp_med = {MED}; bgp_community.add(({asn}, 1)); bgp_large_community.add(({asn}, 1, 2)); }}; }}\n"
    )
}

fn render_channels(neighbor: &Neighbor) -> String {
    neighbor.families.iter().map(|family| render_channel(neighbor, *family)).collect()
}

/// The import and export policy for one address family.
fn render_channel(neighbor: &Neighbor, family: Family) -> String {
    match family {
        Family::V4 => {
            let extended_next_hop = if neighbor.extended_next_hop { "extended next hop on;" } else { "" };
            let learned_routes = if neighbor.transit { "source = RTS_BGP || " } else { "" };
            let exported = format!("{learned_routes}proto = \"flood\" || proto = \"documentation4\"");
            format!("ipv4 {{ import filter last_choice; export where {exported}; {extended_next_hop} }};\n")
        }
        Family::V6 => "ipv6 { import filter last_choice; export where proto = \"documentation6\"; };\n".to_owned(),
    }
}
