//! Renders the configuration files of FRR's daemons.

use std::fmt::Write;

use crate::parts::bfd::Bfd;
use crate::parts::router::{Family, Generation, MAX_PATH_LENGTH, Neighbor, RouterConfig};

/// The number of paths for ECMP.
const MAX_PATHS: u8 = 8;

/// Renders `zebra.conf`, in which next hops may resolve through the default route.
pub(super) fn zebra(conf: &RouterConfig) -> String {
    let no_batching = if conf.no_zebra_batching { "zebra work-queue 0\n" } else { "" };
    let via_default = match conf.generation {
        Generation::Installed => "ip nht resolve-via-default\nipv6 nht resolve-via-default\n",
        // It is FRR 10's default.
        Generation::Current => "",
    };
    format!("log stdout\n{via_default}{no_batching}")
}

/// Renders `bfdd.conf`. Each neighbor with BFD has its own profile, which is named after its index: `n0`, `n1` and so
/// on.
pub(super) fn bfdd(conf: &RouterConfig) -> String {
    let mut text = "log stdout\nlog timestamp precision 3\ndebug bfd peer\nbfd\n".to_owned();
    for (index, neighbor) in conf.neighbors.iter().enumerate() {
        let Some(Bfd { tx, rx, multiplier }) = neighbor.bfd else { continue };
        let _ = writeln!(text, " profile n{index}");
        let _ = writeln!(text, "  transmit-interval {tx}");
        let _ = writeln!(text, "  receive-interval {rx}");
        let _ = writeln!(text, "  detect-multiplier {multiplier}");
        text.push_str(" exit\n");
    }
    text + "exit\n"
}

/// Renders `bgpd.conf`, or adds logging to the configuration's literal text.
pub(super) fn bgpd(conf: &RouterConfig) -> String {
    if let Some(text) = &conf.text {
        return format!("log stdout\n{text}");
    }
    // The router exchanges routes without a policy, but only in the families that are activated for each neighbor.
    let mut text = format!(
        "\
log stdout
log timestamp precision 3
debug bgp updates in
router bgp {asn}
 bgp router-id {router_id}
 no bgp ebgp-requires-policy
 no bgp default ipv4-unicast
 bgp log-neighbor-changes
",
        asn = conf.asn,
        router_id = conf.router_id,
    );

    if conf.restarts_gracefully {
        text += " bgp graceful-restart\n bgp graceful-restart preserve-fw-state\n";
    }
    for (index, neighbor) in conf.neighbors.iter().enumerate() {
        text += &render_neighbor(conf, index, neighbor);
    }

    for family in Family::BOTH {
        text += &render_address_family(conf, family);
    }
    if conf.has_ordinary_policy {
        text += &render_ordinary_policy(conf);
    }
    text
}

/// The damping and the filters of [`RouterConfig::has_ordinary_policy`]. A node's path may have only its own AS.
fn render_ordinary_policy(conf: &RouterConfig) -> String {
    let mut text = " address-family ipv4 unicast\n  bgp dampening\n".to_owned();
    for neighbor in &conf.neighbors {
        let list = if neighbor.transit { "FROM-ROUTER" } else { "FROM-NODE" };
        let _ = writeln!(text, "  neighbor {} filter-list {list} in", neighbor_name(neighbor));
    }
    text += " exit-address-family\nexit\n";
    let _ = writeln!(text, "bgp as-path access-list FROM-ROUTER deny ^([0-9]+_){{{}}}", MAX_PATH_LENGTH + 1);
    text + "bgp as-path access-list FROM-ROUTER permit .*\nbgp as-path access-list FROM-NODE permit ^[0-9]*$\n"
}

/// The `address-family` section, which sets up ECMP and activates the neighbors that carry this family.
fn render_address_family(conf: &RouterConfig, family: Family) -> String {
    let max_paths = if conf.multipath { MAX_PATHS } else { 1 };
    let mut text = format!(" address-family {} unicast\n", family.keyword());
    let _ = writeln!(text, "  maximum-paths {max_paths}");
    let _ = writeln!(text, "  maximum-paths ibgp {max_paths}");
    for neighbor in conf.neighbors.iter().filter(|neighbor| neighbor.carries(family)) {
        let _ = writeln!(text, "  neighbor {} activate", neighbor_name(neighbor));
    }
    text + " exit-address-family\n"
}

/// A neighbor's lines in the `router bgp` section.
fn render_neighbor(conf: &RouterConfig, index: usize, neighbor: &Neighbor) -> String {
    let peer = format!(" neighbor {}", neighbor_name(neighbor));
    let mut text = String::new();
    if neighbor.interface.is_some() {
        // FRR does not support a custom port for an unnumbered neighbor.
        let _ = writeln!(text, "{peer} interface remote-as {}", neighbor.asn);
    } else {
        let _ = writeln!(text, "{peer} remote-as {}", neighbor.asn);
        let _ = writeln!(text, "{peer} port {}", neighbor.port);
    }
    let _ = writeln!(text, "{peer} {}", if neighbor.dial { "timers connect 1" } else { "passive" });
    if !conf.has_ordinary_policy {
        let _ = writeln!(text, "{peer} timers {} {}", conf.keepalive(), conf.hold);
    }

    if let Some(hops) = conf.ebgp_multihop(neighbor) {
        let _ = writeln!(text, "{peer} ebgp-multihop {hops}");
    }
    if let Some(hops) = neighbor.ttl_security {
        let _ = writeln!(text, "{peer} ttl-security hops {hops}");
    }
    if let Some(password) = &neighbor.password {
        let _ = writeln!(text, "{peer} password {password}");
    }
    if neighbor.bfd.is_some() {
        let _ = writeln!(text, "{peer} bfd");
        let _ = writeln!(text, "{peer} bfd profile n{index}");
    }
    if neighbor.has_strict_capabilities {
        let _ = writeln!(text, "{peer} strict-capability-match");
    }
    if neighbor.extended_next_hop {
        let _ = writeln!(text, "{peer} capability extended-nexthop");
    }
    text
}

/// The name of a neighbor in FRR's configuration: its interface or its address.
fn neighbor_name(neighbor: &Neighbor) -> String {
    neighbor.interface.clone().unwrap_or_else(|| neighbor.address.to_string())
}
