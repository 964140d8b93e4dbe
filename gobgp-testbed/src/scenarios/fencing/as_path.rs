//! Scenario 45: the AS-path fence.
//!
//! Routers compare MED only between routes from the same neighbor AS, so in a leaf-spine fabric a lower MED does not
//! displace the stale route of a dead leader. With the fence, each leader prepends fewer ASes than its predecessor
//! (docs/design/bgp.md).

pub(super) mod holders;
pub(super) mod other_announcers;
pub(super) mod other_as;
pub(super) mod reach;

use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::clock;
use crate::expect::print_timing;
use crate::fabric::{Fabric, PathRank};
use crate::lab::{Cut, Net, node_address};
use crate::parts::router::RouterKind;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

/// A hold time that keeps a stale route installed for the whole scenario.
const LONG_HOLD: u16 = 60;
/// Long enough for any router to switch its best path, if it is going to.
const CONVERGENCE: Duration = Duration::from_secs(2);
/// The node that is cut off, and the one that replaces it. Each is in the rack with its number.
const DEAD_NODE: u8 = 1;
const SUCCESSOR: u8 = 2;

/// Shows the effect of the fence on routers without an election. Configured metrics stand in for those of lease terms.
pub(super) fn compare_paths(site: &mut Site, kind: RouterKind) -> Result<()> {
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
