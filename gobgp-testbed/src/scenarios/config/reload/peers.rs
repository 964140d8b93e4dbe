//! A reload that changes one peer leaves the others alone.

use anyhow::{Result, ensure};
use serde_json::json;

use super::node::{NO_OPTIONS, NODE, Node, config_file};
use super::{FIRST_VIP, WITH_BFD, start_frr_with_bfd};
use crate::expect::{peer_name, timed};
use crate::lab::node_address;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

/// The peer that every configuration has.
const FRR: (RouterKind, &str) = (RouterKind::Frr, WITH_BFD);

/// BIRD is added, changed and removed as a peer. The BGP and BFD sessions with FRR must not notice.
pub(crate) fn run(site: &mut Site) -> Result<()> {
    let frr = start_frr_with_bfd(site)?;
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = Node::start(site, &config_file(&[FIRST_VIP], &[FRR]))?;
    wait_advertised(&frr)?;

    let frr_peer = peer_name(RouterKind::Frr.address());
    wait::until("BFD with FRR to be Up", TIMEOUT, || {
        ensure!(node.peer_status(&frr_peer)?.pointer("/bfd/state") == Some(&json!("Up")), "BFD is not Up");
        Ok(())
    })?;

    // Neither the router, the status nor the log may show a change of FRR's session.
    let marker_before = frr.session_marker(node_address(NODE))?;
    let status_before = node.peer_status(&frr_peer)?;
    let watch = node.watch(RouterKind::Frr);

    add_bird(&node, &bird)?;
    change_families(&node, &bird)?;
    remove_bird(&node, &bird)?;

    let status_after = node.peer_status(&frr_peer)?;
    ensure!(status_after == status_before, "{status_after:#} instead of {status_before:#}");
    ensure!(frr.session_marker(node_address(NODE))? == marker_before, "FRR's session was re-established");
    watch.expect_unchanged()
}

fn wait_advertised(router: &Router) -> Result<()> {
    router.wait_best(PREFIX, node_address(NODE), TIMEOUT).map(drop)
}

fn add_bird(node: &Node, bird: &Router) -> Result<()> {
    let content = config_file(&[FIRST_VIP], &[FRR, (RouterKind::Bird, NO_OPTIONS)]);
    timed("peer added to route", || node.config.write(&content), || wait_advertised(bird)).map(drop)
}

/// Address families are negotiated in the OPEN, so changing them needs a new session.
fn change_families(node: &Node, bird: &Router) -> Result<()> {
    let watch = node.watch(RouterKind::Bird);
    let content = config_file(&[FIRST_VIP], &[FRR, (RouterKind::Bird, "families: [ipv4]")]);
    timed(
        "a changed peer to its new session",
        || node.write_and_sighup(&content),
        || {
            watch.wait_change(&["Other Configuration Change"])?;
            watch.wait_change(&["to=Established"])?;
            wait_advertised(bird)
        },
    )?;
    Ok(())
}

/// The removed peer loses the route, receives the reason, and disappears from the status.
fn remove_bird(node: &Node, bird: &Router) -> Result<()> {
    let content = config_file(&[FIRST_VIP], &[FRR]);
    timed("peer removed to withdrawal", || node.config.write(&content), || bird.wait_gone(PREFIX, None, TIMEOUT))?;

    wait::until("BIRD to receive the reason", TIMEOUT, || {
        let last_error = bird.session(node_address(NODE))?.last_error;
        ensure!(last_error.contains("Peer de-configured"), "BIRD's last error is {last_error:?}");
        Ok(())
    })?;
    wait::until("the removed peer to disappear from the status", TIMEOUT, || {
        let peers = node.status_field("/peers")?;
        ensure!(peers.as_array().map(Vec::len) == Some(1), "the peers are {peers:#}");
        Ok(())
    })
}
