//! Scenarios 52: configuration reload on file changes, volume updates and SIGHUP.

pub(super) mod invalid;
pub(super) mod leaks;
mod node;
pub(super) mod peers;
pub(super) mod vips;

use std::rc::Rc;

use anyhow::{Result, ensure};
use serde_json::json;

use self::node::{NO_OPTIONS, NODE, Node, config_file};
use crate::expect::{SessionWatch, external, timed, wait_paths};
use crate::lab::node_address;
use crate::parts::path::BgpPath;
use crate::parts::router::{Neighbor, Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::support::bfd::FAST;

/// The peer option for BFD with the timers of [`FAST`].
const WITH_BFD: &str = "bfd: {receiveMilliseconds: 50, transmitMilliseconds: 50}";

/// The routers that receive the changed attributes.
const ROUTERS: [RouterKind; 3] = [RouterKind::Frr, RouterKind::Bird, RouterKind::Gobgpd];

/// The initial VIP, whose route is [`PREFIX`], and one that reloads add.
const FIRST_VIP: &str = "10.88.0.40";
const SECOND_VIP: &str = "10.88.0.41";
const SECOND_PREFIX: &str = "10.88.0.41/32";

/// Starts FRR with the counterpart of [`WITH_BFD`].
fn start_frr_with_bfd(site: &mut Site) -> Result<Rc<Router>> {
    let neighbors = vec![Neighbor { bfd: Some(FAST), ..Neighbor::new(node_address(NODE)) }];
    site.router(RouterKind::Frr, RouterConfig { neighbors, ..RouterConfig::new(RouterKind::Frr) })
}

/// The node's route with these communities.
fn path_with(communities: &[&str], med: Option<u32>) -> BgpPath {
    let communities = communities.iter().map(|text| (*text).to_owned()).collect();
    BgpPath { communities, ..external(node_address(NODE), med) }
}

/// Returns a value from each router that changes when its session with the node is re-established.
fn session_markers(routers: &[Rc<Router>]) -> Result<Vec<String>> {
    routers.iter().map(|router| router.session_marker(node_address(NODE))).collect()
}

/// A configuration file in which all [`ROUTERS`] have these peer options.
fn config_with(options: &str) -> String {
    config_file(&[FIRST_VIP], &ROUTERS.map(|kind| (kind, options)))
}

/// New route attributes reach three routers over their existing sessions, after a file change and after SIGHUP.
pub(super) fn attributes(site: &mut Site) -> Result<()> {
    let mut routers = Vec::new();
    for kind in ROUTERS {
        routers.push(site.router(kind, RouterConfig::new(kind))?);
    }
    let node = Node::start(site, &config_with("communities: [\"65000:1\"]"))?;
    wait_route(&routers, path_with(&["65000:1"], None))?;

    let before = session_markers(&routers)?;
    let watches = ROUTERS.map(|kind| node.watch(kind));
    let with_attributes = config_with("communities: [\"65000:2\", \"65000:3\"], med: 7, description: leaf");
    timed(
        "file change to updated route on three routers",
        || node.config.write(&with_attributes),
        || wait_route(&routers, path_with(&["65000:2", "65000:3"], Some(7))),
    )?;
    node.wait_status_field("/peers/0/description", &json!("leaf"))?;

    let without_attributes = config_with(NO_OPTIONS);
    timed(
        "SIGHUP to updated route on three routers",
        || node.write_and_sighup(&without_attributes),
        || wait_route(&routers, path_with(&[], None)),
    )?;

    // Neither the routers, the log nor the status show a new session.
    let after = session_markers(&routers)?;
    ensure!(after == before, "{after:?} instead of {before:?}");
    watches.iter().try_for_each(SessionWatch::expect_unchanged)?;
    for index in 0..ROUTERS.len() {
        let times_up = node.status_field(&format!("/peers/{index}/times_up"))?;
        ensure!(times_up == json!(1), "the session was re-established");
    }
    Ok(())
}

/// Waits until `path` is every router's only path to the VIP.
fn wait_route(routers: &[Rc<Router>], path: BgpPath) -> Result<()> {
    let expected = [path];
    routers.iter().try_for_each(|router| wait_paths(router, PREFIX, &expected))
}
