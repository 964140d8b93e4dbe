//! Checks which metrics make a router prefer the new leader over a dead one. Anycast routes stand in for kube-vip's,
//! since neither has a MED or prepends.

use std::rc::Rc;

use anyhow::{Context, Result, ensure};

use super::{CONVERGENCE, DEAD_NODE, LONG_HOLD, SUCCESSOR};
use crate::expect::Peering;
use crate::lab::{Cut, Net, VIP, node_address};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

/// The metrics of a leader that has taken one step.
const VIPCAST_METRICS: &str = "med=7;local-pref=101";
/// The metrics of its successor.
const SUCCESSOR_METRICS: &str = "med=6;local-pref=102";
/// kube-vip sets no metrics.
const NO_METRICS: &str = "";

/// A failover between two leaders, and whether the routers follow it.
struct Case {
    peering: Peering,
    /// The metrics of the leader that is partitioned.
    predecessor: &'static str,
    /// The metrics of its successor.
    successor: &'static str,
    /// Whether the routers switch to the successor.
    switches: bool,
}

const CASES: &[Case] = &[
    // Between two vipcast leaders, the later term has the lower MED and the higher LOCAL_PREF.
    Case { peering: Peering::Ebgp, predecessor: VIPCAST_METRICS, successor: SUCCESSOR_METRICS, switches: true },
    Case { peering: Peering::Ibgp, predecessor: VIPCAST_METRICS, successor: SUCCESSOR_METRICS, switches: true },
    // Over eBGP, kube-vip wins in either order, because a missing MED counts as 0.
    Case { peering: Peering::Ebgp, predecessor: NO_METRICS, successor: SUCCESSOR_METRICS, switches: false },
    Case { peering: Peering::Ebgp, predecessor: VIPCAST_METRICS, successor: NO_METRICS, switches: true },
    // Over iBGP, vipcast wins in either order, because its LOCAL_PREF is above the default and precedes the MED.
    Case { peering: Peering::Ibgp, predecessor: NO_METRICS, successor: SUCCESSOR_METRICS, switches: true },
    Case { peering: Peering::Ibgp, predecessor: VIPCAST_METRICS, successor: NO_METRICS, switches: false },
];

/// For each case, partitions n1 so that its route stays, starts n2, and checks which route BIRD and FRR use.
pub(crate) fn run(site: &mut Site) -> Result<()> {
    for &Case { peering, predecessor, successor, switches } in CASES {
        site.reset()?;
        let routers = start_routers(site, peering)?;
        start_node(site, DEAD_NODE, &routers, predecessor)?;
        for router in &routers {
            router.wait_best(PREFIX, node_address(DEAD_NODE), TIMEOUT)?;
        }

        let node = site.node(DEAD_NODE)?.clone();
        site.lab.cut(&node, Net::Data, Cut::Both)?;
        start_node(site, SUCCESSOR, &routers, successor)?;
        for router in &routers {
            wait::until(&format!("both paths in {}", router.kind()), TIMEOUT, || {
                let paths = router.paths(PREFIX)?;
                ensure!(paths.len() == 2, "the paths are {paths:?}");
                Ok(())
            })?;
        }

        let best_node = if switches { SUCCESSOR } else { DEAD_NODE };
        let condition = format!("{peering:?}, {successor:?} after {predecessor:?}: a single path through n{best_node}");
        wait::until(&condition, TIMEOUT, || expect_single_paths(&routers, best_node))?;
        if !switches {
            // The routers used n1 before, so only time shows that they stay with it.
            wait::holds(&condition, CONVERGENCE, || expect_single_paths(&routers, best_node))?;
        }
    }
    Ok(())
}

/// Starts BIRD and FRR with ECMP, so that equal paths would share the load.
pub(super) fn start_routers(site: &mut Site, peering: Peering) -> Result<Vec<Rc<Router>>> {
    let mut routers = Vec::new();
    for kind in [RouterKind::Bird, RouterKind::Frr] {
        let asn = peering.router_asn(kind);
        let config = RouterConfig { asn, hold: LONG_HOLD, multipath: true, ..RouterConfig::new(kind) };
        routers.push(site.router(kind, config)?);
    }
    Ok(routers)
}

fn start_node(site: &mut Site, node: u8, routers: &[Rc<Router>], metrics: &str) -> Result<()> {
    let mut spec = site.spec(node, &[]).flag("bgpHoldTimer", LONG_HOLD);
    for router in routers {
        spec = spec.plain_peer(router.kind().address(), router.asn());
    }
    if !metrics.is_empty() {
        spec = spec.flag("vipOptions", format!("*;{metrics}"));
    }
    site.vipcast(node, &spec).map(drop)
}

fn expect_single_paths(routers: &[Rc<Router>], node: u8) -> Result<()> {
    routers.iter().try_for_each(|router| expect_single_path(router, node))
}

/// Fails unless the router's best path and the only next hop in its kernel both lead to `node`.
fn expect_single_path(router: &Router, node: u8) -> Result<()> {
    let best = router.best(PREFIX)?.context("no best path")?;
    let kernel_route = router.host().ip(&format!("route show {VIP}"))?;
    let next_hop = node_address(node);
    ensure!(best.next_hop == next_hop, "{} has {best:?}", router.kind());

    let is_only_hop = kernel_route.matches("via ").count() == 1 && kernel_route.contains(&format!("via {next_hop} "));
    ensure!(is_only_hop, "the kernel of {} has {kernel_route:?}", router.kind());
    Ok(())
}
