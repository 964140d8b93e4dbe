//! vipcast peers over loopback with a routing daemon on the node, which advertises the VIPs to the router.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use anyhow::{Context, Result, ensure};

use super::NODE;
use crate::host::Host;
use crate::lab::{VIP, VIP6, node_address, node_address6};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::PREFIX6;
use crate::scenarios::preflight::{Finding, Verdict, inspect};
use crate::scenarios::readme::blocks;
use crate::site::{PREFIX, Site};

/// The daemon's AS in docs/routers.md.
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

/// BIRD with the documented configuration, over IPv4 and over IPv6. Each session carries both families.
pub(super) fn over_loopback(site: &mut Site) -> Result<()> {
    let config_blocks = blocks("docs/routers.md", "A routing daemon on the node", "bird")?;
    let ipv4_session = config_blocks.first().context("docs/routers.md has no configuration for a local BIRD")?;

    // The router peers with the daemon, not with vipcast.
    let mut conf = RouterConfig::new(RouterKind::Frr);
    for neighbor in &mut conf.neighbors {
        neighbor.asn = DAEMON_AS;
    }
    let router = site.router(RouterKind::Frr, conf)?;

    let node = site.node(NODE)?.clone();

    // The guide shows only IPv4, so derive a second session for IPv6.
    let ipv6_session =
        ipv4_session.replace("vipcast", "vipcast6").replace("127.0.0.1", "::1").replace("127.0.0.2", "::1");
    let text = format!("{}{ipv4_session}{ipv6_session}", uplink_config());
    site.router_on(&node, RouterKind::Bird, RouterConfig { text: Some(text), ..RouterConfig::new(RouterKind::Bird) })?;

    for Loopback { peer, source } in [OVER_IPV4, OVER_IPV6] {
        let spec = site.spec(NODE, &[]).flag("address", format!("{VIP},{VIP6}"));
        let spec = spec.plain_peer(peer, DAEMON_AS).flag("sourceIP", source);

        // Before vipcast starts, `check` connects to the daemon.
        let finding = peer_finding(&node, &spec)?;
        let text = format!("is reachable from {source}, and is in AS {DAEMON_AS}");
        ensure!(finding == Finding::new(Verdict::Good, text), "before the start, check reported {finding:?}");

        let vipcast = site.vipcast(NODE, &spec)?;
        router.wait_best(PREFIX, node_address(NODE), TIMEOUT)?;
        router.wait_best(PREFIX6, node_address6(NODE), TIMEOUT)?;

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
    let export = "import none; export where source = RTS_BGP;";
    format!(
        "log stderr all;\nrouter id {node_ip};\nprotocol device {{}}\n\
         protocol bgp uplink {{ local as {DAEMON_AS}; neighbor {router} as {asn}; connect delay time 1;\n\
         ipv4 {{ {export} }}; ipv6 {{ {export} }}; }}\n"
    )
}
