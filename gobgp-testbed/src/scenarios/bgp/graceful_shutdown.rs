//! Scenario 38: peer descriptions, shutdown messages and graceful shutdown.

pub(super) mod drain;
pub(super) mod messages;

use std::rc::Rc;

use anyhow::{Result, ensure};

use crate::expect::{Peering, wait_paths};
use crate::lab::node_address;
use crate::parts::router::{BgpPath, Neighbor, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::wait::TIMEOUT;

/// Starts all four routers with `nodes` as their peers.
fn start_routers(site: &mut Site, peering: Peering, nodes: &[u8]) -> Result<Vec<Rc<Router>>> {
    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        let neighbors = nodes.iter().map(|number| Neighbor::new(node_address(*number))).collect();
        let conf = RouterConfig { asn: peering.router_asn(kind), neighbors, ..RouterConfig::new(kind) };
        routers.push(site.router(kind, conf)?);
    }
    Ok(routers)
}

/// The configuration of a node that peers with all four routers, with per-peer `options`.
fn spec(site: &Site, number: u8, peering: Peering, options: impl Fn(RouterKind) -> String) -> VipcastSpec {
    let items = RouterKind::ALL.map(|kind| format!("{};{}", kind.address(), options(kind)));
    let mut spec = site.spec(number, &[]).flag("bgpPeerOptions", items.join(","));
    for kind in RouterKind::ALL {
        spec = spec.plain_peer(kind.address(), peering.router_asn(kind));
    }
    spec
}

/// Waits for exit code 0. Unlike [`Process::terminate`], it leaves room for checks between the signal and the exit.
fn wait_clean_exit(vipcast: &Process) -> Result<()> {
    let status = vipcast.wait_exit(TIMEOUT)?;
    ensure!(status.code() == Some(0), "vipcast exited with {status}");
    Ok(())
}

/// The line that a router logs for a Cease with this shutdown message from node 1.
fn cease_log_line(kind: RouterKind, text: &str) -> String {
    match kind {
        RouterKind::Gobgpd => format!("\"Communicated-Reason\":\"{text}\""),
        RouterKind::Bird => format!("Received: Administrative shutdown: \"{text}\""),
        RouterKind::Frr => format!("received from neighbor 10.77.0.11 6/2 (Cease/Administrative Shutdown) \"{text}\""),
        RouterKind::Openbgpd => format!("neighbor 10.77.0.11: received shutdown reason: \"{text}\""),
        RouterKind::Exabgp => text.to_owned(),
    }
}

/// The current end of each router's log.
fn log_marks(routers: &[Rc<Router>]) -> Result<Vec<u64>> {
    routers.iter().map(|router| Ok(router.log()?.mark())).collect()
}

/// Waits until every router has exactly these paths.
fn wait_paths_on_all(routers: &[Rc<Router>], paths: &[BgpPath]) -> Result<()> {
    routers.iter().try_for_each(|router| wait_paths(router, PREFIX, paths))
}
