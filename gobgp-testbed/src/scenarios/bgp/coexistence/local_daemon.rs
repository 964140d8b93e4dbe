//! vipcast peers over loopback with a routing daemon on the node, which advertises the VIPs to the router.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context, Result, ensure};

use super::NODE;
use crate::expect::PREFIX6;
use crate::host::Host;
use crate::lab::{VIP, VIP6, node_address, node_address6};
use crate::parts::path::Origin;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::site::{PREFIX, Site};
use crate::support::markdown::blocks;
use crate::support::preflight::{Finding, Verdict, inspect};
use crate::wait::{self, TIMEOUT};

/// The daemon's AS in docs/configure/routers.md.
const DAEMON_AS: u32 = 65001;

/// The two ends of the session between vipcast and the daemon.
struct Loopback {
    /// The daemon's address.
    peer: IpAddr,
    /// vipcast's address.
    source: IpAddr,
}

const OVER_IPV4: Loopback =
    Loopback { peer: IpAddr::V4(Ipv4Addr::LOCALHOST), source: IpAddr::V4(Ipv4Addr::new(127, 0, 0, 2)) };
/// IPv6 has only one loopback address.
const OVER_IPV6: Loopback = Loopback { peer: IpAddr::V6(Ipv6Addr::LOCALHOST), source: IpAddr::V6(Ipv6Addr::LOCALHOST) };

/// BIRD with the documented configuration, over IPv4 and over IPv6. Each session carries both families. BIRD has
/// default routes from the router, and direct routes to the bound VIPs.
pub(crate) fn over_loopback(site: &mut Site) -> Result<()> {
    let config_blocks = blocks("docs/configure/routers.md", "A routing daemon on the node", "bird")?;
    let example = config_blocks.first().context("docs/configure/routers.md has no configuration for a local BIRD")?;

    // The router peers with the daemon, not with vipcast.
    let mut conf = RouterConfig::new(RouterKind::Frr);
    for neighbor in &mut conf.neighbors {
        neighbor.asn = DAEMON_AS;
    }
    let router = site.router(RouterKind::Frr, conf)?;

    let node = site.node(NODE)?.clone();

    // The guide shows only IPv4, so derive a second session for IPv6.
    let (_tables, ipv4_session) = example.split_once("protocol bgp vipcast").context("the example has no session")?;
    let ipv6_session = ipv4_session.replace("127.0.0.1", "::1").replace("127.0.0.2", "::1");
    let text = format!("{}{example}protocol bgp vipcast6{ipv6_session}", uplink_config());
    let conf = RouterConfig { text: Some(text), ..RouterConfig::new(RouterKind::Bird) };
    let daemon = site.router_on(&node, RouterKind::Bird, conf)?;
    send_default_routes(&router, &daemon)?;

    for Loopback { peer, source } in [OVER_IPV4, OVER_IPV6] {
        let spec = site.spec(NODE, &[]).flag("address", format!("{VIP},{VIP6}"));
        let spec = spec.plain_peer(peer, DAEMON_AS).flag("sourceIP", source);
        // BIRD never chooses this value by itself.
        let spec = spec.flag("bgpOrigin", "egp");

        // Before vipcast starts, `check` connects to the daemon.
        let finding = peer_finding(&node, &spec)?;
        let text = format!("is reachable from {source}, and is in AS {DAEMON_AS}");
        ensure!(finding == Finding::new(Verdict::Good, text), "before the start, check reported {finding:?}");

        let vipcast = site.vipcast(NODE, &spec)?;
        for (prefix, next_hop) in [(PREFIX, node_address(NODE)), (PREFIX6, node_address6(NODE))] {
            let path = router.wait_best(prefix, next_hop, TIMEOUT)?;
            ensure!(path.origin == Origin::Egp, "the daemon changed ORIGIN: {path:?}");
        }

        // While the session is up, `check` leaves it alone.
        let finding = peer_finding(&node, &spec)?;
        let text = "has a session with the running vipcast; not probed";
        ensure!(finding == Finding::new(Verdict::Good, text), "while vipcast runs, check reported {finding:?}");

        vipcast.terminate(TIMEOUT)?;
        router.wait_gone(PREFIX, None, TIMEOUT)?;
        router.wait_gone(PREFIX6, None, TIMEOUT)?;
    }
    Ok(())
}

/// Makes FRR advertise a default route of each family, through which the daemon could resolve a loopback next hop.
fn send_default_routes(frr: &Router, daemon: &Router) -> Result<()> {
    let instance = format!("router bgp {}", frr.asn());
    let originate = format!("neighbor {} default-originate", node_address(NODE));
    for (family, prefix) in [("address-family ipv4 unicast", "0.0.0.0/0"), ("address-family ipv6 unicast", "::/0")] {
        frr.configure_bgpd(&["configure terminal", &instance, family, &originate])?;
        wait::until("the daemon to have a default route", TIMEOUT, || {
            daemon.best(prefix)?.with_context(|| format!("it has no {prefix}"))
        })?;
    }
    Ok(())
}

/// The finding of `vipcast check` about the only peer.
fn peer_finding(node: &Host, spec: &VipcastSpec) -> Result<Finding> {
    let findings = inspect(node, spec)?.checks;
    let peer_check = findings.iter().find(|(check, _)| check.starts_with("peer "));
    let (_, finding) = peer_check.with_context(|| format!("no peer in {findings:#?}"))?;
    Ok(finding.clone())
}

/// The daemon's own session with the router.
fn uplink_config() -> String {
    let node_ip = node_address(NODE);
    let router = RouterKind::Frr.address();
    let asn = RouterKind::Frr.asn();
    let policy = "import all; export where source = RTS_BGP;";
    format!(
        "log stderr all;\nrouter id {node_ip};\nprotocol device {{}}\nprotocol direct {{ ipv4; ipv6; }}\n\
         protocol bgp uplink {{ local as {DAEMON_AS}; neighbor {router} as {asn}; connect delay time 1;\n\
         ipv4 {{ {policy} }}; ipv6 {{ {policy} }}; }}\n"
    )
}
