//! Renders `bird.conf`.

use std::fmt::Write;
use std::net::Ipv4Addr;

use super::{FLOOD_PROTOCOL, PREFIX4_PROTOCOL, PREFIX6_PROTOCOL};
use crate::parts::bfd::Bfd;
use crate::parts::router::{Family, MAX_PATH_LENGTH, Neighbor, RouterConfig};
use crate::parts::router_commands::{MED, PREFIX4, PREFIX6};

/// The import filter `last_choice` for RFC 8326 from BIRD's manual. It gives routes with the community
/// GRACEFUL_SHUTDOWN, (65535, 0), the lowest preference.
const GRACEFUL_SHUTDOWN_FILTER: &str =
    "filter last_choice { if (65535, 0) ~ bgp_community then bgp_local_pref = 0; accept; }";
/// Shortens the delay after a session error from minutes to between 1 and 2 s.
const SHORT_ERROR_WAIT: &str = "error wait time 1, 2; error forget time 1;";
const FIRST_FLOOD_NETWORK: Ipv4Addr = Ipv4Addr::new(100, 0, 0, 0);
/// The number of addresses in a /24.
const FLOOD_NETWORK_SIZE: u32 = 256;

/// Renders the whole file, unless the configuration has a literal text.
pub(super) fn render(conf: &RouterConfig) -> String {
    if let Some(text) = &conf.text {
        return text.clone();
    }
    let merge_paths = if conf.multipath { "merge paths on;" } else { "" };
    let recovery = if conf.restarts_gracefully { "graceful restart on; " } else { "" };
    let kernel_export = if conf.no_kernel_routes { "none" } else { "where source = RTS_BGP" };
    let mut text = format!(
        "\
log stderr all;
router id {router_id};
protocol device {{ scan time 1; }}
protocol direct {{ ipv4; ipv6; }}
protocol kernel {{ {recovery}{merge_paths} ipv4 {{ import none; export {kernel_export}; }}; }}
protocol kernel {{ {recovery}{merge_paths} ipv6 {{ import none; export {kernel_export}; }}; }}
{GRACEFUL_SHUTDOWN_FILTER}
",
        router_id = conf.router_id
    );
    if conf.has_ordinary_policy {
        text += &render_path_filters();
    }
    text += &render_flood_routes(conf.flood);
    text += &render_on_demand_route(conf, PREFIX4_PROTOCOL, PREFIX4);
    text += &render_on_demand_route(conf, PREFIX6_PROTOCOL, PREFIX6);
    if conf.uses_bfd() {
        text += "protocol bfd bfd1 { }\n";
    }

    for (index, neighbor) in conf.neighbors.iter().enumerate() {
        text += &render_bgp_protocol(conf, index, neighbor);
    }
    text
}

/// The import filters of [`RouterConfig::has_ordinary_policy`]. A node's path may have each AS only once.
fn render_path_filters() -> String {
    format!(
        "filter from_router {{ if bgp_path.len > {MAX_PATH_LENGTH} then reject; accept; }}\n\
         filter from_node {{ if bgp_path.len - delete(bgp_path, bgp_path.last).len > 1 then reject; \
         accept; }}\n"
    )
}

/// A static protocol with this many consecutive /24 routes; see [`RouterConfig::flood`].
fn render_flood_routes(count: u32) -> String {
    let mut text = format!("protocol static {FLOOD_PROTOCOL} {{ ipv4;\n");
    for number in 0..count {
        let network = Ipv4Addr::from_bits(FIRST_FLOOD_NETWORK.to_bits() + number * FLOOD_NETWORK_SIZE);
        let _ = writeln!(text, "route {network}/24 blackhole;");
    }
    text + "}\n"
}

/// The `protocol bgp` block of one neighbor.
fn render_bgp_protocol(conf: &RouterConfig, index: usize, neighbor: &Neighbor) -> String {
    // A link-local address needs its interface.
    let zone = match &neighbor.interface {
        Some(name) => format!("%{name}"),
        None => String::new(),
    };
    let password = match &neighbor.password {
        Some(password) => format!("password \"{password}\";"),
        None => String::new(),
    };
    let timers = if conf.has_ordinary_policy {
        String::new()
    } else {
        format!("hold time {}; keepalive time {};", conf.hold, conf.keepalive())
    };
    format!(
        "\
protocol bgp peer{index} {{
local port {local_port} as {local_as};
neighbor {address}{zone} port {peer_port} as {peer_as};
{connect_mode} {ttl_options}
{timers} connect delay time 1; {error_wait}
{password} {bfd}{graceful_restart}
{channels}}}
",
        local_port = conf.port,
        local_as = conf.asn,
        address = neighbor.address,
        peer_port = neighbor.port,
        peer_as = neighbor.asn,
        connect_mode = if neighbor.dial { "connect retry time 1;" } else { "passive yes;" },
        ttl_options = render_ttl_options(neighbor),
        error_wait = if conf.default_error_wait { "" } else { SHORT_ERROR_WAIT },
        bfd = render_bfd_options(neighbor),
        graceful_restart = if conf.restarts_gracefully { " graceful restart on;" } else { "" },
        channels = render_channels(conf, neighbor),
    )
}

/// A neighbor's distance, and whether TTL security enforces it.
fn render_ttl_options(neighbor: &Neighbor) -> String {
    // TTL security for more than one hop makes the session multihop.
    let ttl_security_hops = neighbor.ttl_security.filter(|hops| *hops > 1);
    let mut options = match neighbor.multihop.or(ttl_security_hops) {
        Some(hops) => format!("multihop {hops};"),
        None => "direct;".to_owned(),
    };
    if neighbor.ttl_security.is_some() {
        options += " ttl security on;";
    }
    options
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

/// A static protocol with a prefix of [`crate::parts::router_commands`]. It is disabled until a command enables it.
fn render_on_demand_route(conf: &RouterConfig, protocol: &str, prefix: &str) -> String {
    let family = Family::of_prefix(prefix).keyword();
    // A standard community has room for 16 bits.
    let asn = conf.asn & 0xffff;
    format!(
        "protocol static {protocol} {{ disabled; {family}; route {prefix} blackhole {{ \
         bgp_med = {MED}; bgp_community.add(({asn}, 1)); bgp_large_community.add(({asn}, 1, 2)); }}; }}\n"
    )
}

fn render_channels(conf: &RouterConfig, neighbor: &Neighbor) -> String {
    neighbor.families.iter().map(|family| render_channel(conf, neighbor, *family)).collect()
}

/// The import and export policy for one address family. The router exports its static routes, and learned IPv4 routes
/// only to a [`Neighbor::transit`] peer.
fn render_channel(conf: &RouterConfig, neighbor: &Neighbor, family: Family) -> String {
    match family {
        Family::V4 => {
            let extended_next_hop = if neighbor.extended_next_hop { "extended next hop on;" } else { "" };
            let learned_routes = if neighbor.transit { "source = RTS_BGP || " } else { "" };
            let exported = format!("{learned_routes}proto = \"{FLOOD_PROTOCOL}\" || proto = \"{PREFIX4_PROTOCOL}\"");
            let filter = match (conf.has_ordinary_policy, neighbor.transit) {
                (false, _) => "last_choice",
                (true, true) => "from_router",
                (true, false) => "from_node",
            };
            format!("ipv4 {{ import filter {filter}; export where {exported}; {extended_next_hop} }};\n")
        }
        Family::V6 => format!("ipv6 {{ import filter last_choice; export where proto = \"{PREFIX6_PROTOCOL}\"; }};\n"),
    }
}
