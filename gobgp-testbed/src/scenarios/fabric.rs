//! Scenario 45: the AS-path fence.
//!
//! Routers compare MED only between routes from the same neighbor AS, so in a leaf-spine fabric a lower MED does not
//! displace the stale route of a dead leader. With the fence, each leader prepends fewer ASes than its predecessor
//! (docs/design/bgp.md).

mod holders;
mod other_announcers;
mod other_as;
mod reach;

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::expect::print_timing;
use super::{Area, Run, Scenario, TIMEOUT, Tags};
use crate::fabric::{Fabric, PathRank};
use crate::lab::{Cut, Net, node_address};
use crate::parts::router::RouterKind;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

pub(super) const FABRIC: &[Scenario] = &[
    Scenario {
        name: "45-fabric-bird",
        description: "leaf-spine: a lower MED does not displace a dead node's route, but an AS path shorter by 3 does",
        tags: Tags::full(Area::Fencing),
        run: Run::Site(|site| compare_paths(site, RouterKind::Bird)),
    },
    Scenario {
        name: "45-fabric-frr",
        description: "as above, with FRR",
        tags: Tags::full(Area::Fencing),
        run: Run::Site(|site| compare_paths(site, RouterKind::Frr)),
    },
    Scenario {
        name: "45-reach",
        description: "best-path selection between a dead leader (vipcast or kube-vip) and its successor, over iBGP and \
             eBGP with ECMP",
        tags: Tags::full(Area::Fencing),
        run: Run::Site(reach::run),
    },
    Scenario {
        name: "45-path-fence-bird",
        description: "two leaders are partitioned within one hold time: the fabric converges each time, and the long AS \
             path returns with them",
        tags: Tags::full(Area::Fencing),
        run: Run::Cluster(|cluster| holders::successive_takeovers(cluster, RouterKind::Bird)),
    },
    Scenario {
        name: "45-path-fence-frr",
        description: "as above, with FRR",
        tags: Tags::gate(Area::Fencing),
        run: Run::Cluster(|cluster| holders::successive_takeovers(cluster, RouterKind::Frr)),
    },
    Scenario {
        name: "45-margin-restored",
        description: "the short AS path outlasts the hold time after a crash; a restart or a handover restores the long \
             one, first on the wire and then in the Lease",
        tags: Tags::full(Area::Fencing),
        run: Run::Cluster(holders::margin_restored),
    },
    Scenario {
        name: "45-other-as",
        description: "with nodes in different ASes, a router leaves the dead node's route only by ORIGIN or AS path",
        tags: Tags::full(Area::Fencing),
        run: Run::Cluster(other_as::run),
    },
    Scenario {
        name: "45-other-announcers",
        description: "a backup with MED 1000, a prepend or LOCAL_PREF 90 gets no clients; with --bgpFence none, a leader's route \
             equals that of an announcer without a MED",
        tags: Tags::full(Area::Fencing),
        run: Run::Cluster(other_announcers::run),
    },
];

/// A hold time that keeps a stale route installed for the whole scenario.
const LONG_HOLD: u16 = 60;
/// Long enough for any router to switch its best path, if it is going to.
const CONVERGENCE: Duration = Duration::from_secs(2);
/// The node that is cut off, and the one that replaces it. Each is in the rack with its number.
const DEAD_NODE: u8 = 1;
const SUCCESSOR: u8 = 2;

/// Shows the effect of the fence on routers without an election. Configured metrics stand in for those of lease terms.
fn compare_paths(site: &mut Site, kind: RouterKind) -> Result<()> {
    let fabric = Fabric::build(site, kind, LONG_HOLD, None)?;

    start_advertising(site, &fabric, DEAD_NODE, "med=20;prepend=12")?;
    fabric.wait_all_toward(DEAD_NODE, TIMEOUT)?;
    let node = site.node(DEAD_NODE)?.clone();
    site.lab.cut(&node, Net::Data, Cut::Both)?;

    // With an AS path of equal length and a lower MED, only the new node's own leaf switches.
    let successor = start_advertising(site, &fabric, SUCCESSOR, "med=10;prepend=12")?;
    fabric.leaf_of(SUCCESSOR).wait_best(PREFIX, node_address(SUCCESSOR), TIMEOUT)?;
    wait::holds("the spine on the dead path", CONVERGENCE, || {
        fabric.expect_leaf_route(DEAD_NODE, PathRank::Best)?;
        let rack = fabric.spine_toward()?;
        ensure!(rack == DEAD_NODE, "the spine forwards to rack {rack}");
        Ok(())
    })?;
    successor.term()?;
    successor.wait_exit(TIMEOUT)?;
    fabric.leaf_of(SUCCESSOR).wait_gone(PREFIX, Some(node_address(SUCCESSOR)), TIMEOUT)?;

    // The new route gains two ASes on its way to the dead node's leaf. With three fewer prepends, all routers switch.
    let started = clock::now();
    start_advertising(site, &fabric, SUCCESSOR, "med=10;prepend=9")?;
    let best_paths = fabric.wait_all_toward(SUCCESSOR, TIMEOUT)?;
    print_timing("from start to the last router", clock::since(started));

    // The dead node's route is still present, but no longer the best.
    fabric.expect_leaf_route(DEAD_NODE, PathRank::Backup)?;
    // n2's own AS and nine prepends, and one more AS for each hop.
    let lengths = best_paths.map(|path| path.as_path.len());
    ensure!(lengths == [10, 11, 12], "the paths at leaf, spine and other leaf have {lengths:?} ASes");
    Ok(())
}

/// Starts a node that advertises the VIP with these metrics.
fn start_advertising(site: &mut Site, fabric: &Fabric, node: u8, metrics: &str) -> Result<Rc<Process>> {
    let spec = fabric.peered(site.spec(node, &[]), node).flag("bgpHoldTimer", LONG_HOLD);
    site.vipcast(node, &spec.flag("vipOptions", format!("*;{metrics}")))
}
