//! Manual drain without an election. A drained node withdraws and unbinds its VIPs, and keeps its sessions.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use crate::clock;
use crate::expect::{GRACEFUL_SHUTDOWN, SessionWatch, external, print_timing, wait_paths};
use crate::lab::{VIP, node_address};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::parts::router::{BgpPath, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::{PREFIX, Site};
use crate::support::control::{Control, MASKED, NODE, OTHER_NODE};
use crate::support::status_document::{take_events, vip};
use crate::wait::{self, TIMEOUT};

/// How long routes to FRR carry the graceful-shutdown community before they are withdrawn.
const GRACE_PERIOD: Duration = Duration::from_secs(2);
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// The longest gap between replies that is no outage: a quarter of [`GRACE_PERIOD`].
const MAX_GAP: Duration = Duration::from_millis(500);

fn start_routers(site: &mut Site) -> Result<[Rc<Router>; 2]> {
    Ok([
        site.router(RouterKind::Frr, RouterConfig::new(RouterKind::Frr))?,
        site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?,
    ])
}

/// A node's route, if the router prefers it.
fn best_path(node: u8) -> BgpPath {
    external(node_address(node), None)
}

/// A node's route, if the router prefers another.
fn backup_path(node: u8) -> BgpPath {
    BgpPath { best: false, ..best_path(node) }
}

/// One of two advertising nodes is drained, then undrained. Graceful shutdown is configured for FRR but not for BIRD.
pub(super) fn manual(site: &mut Site) -> Result<()> {
    let [frr, bird] = start_routers(site)?;
    let peer_options = format!("{};graceful-shutdown={}", frr.kind().address(), GRACE_PERIOD.as_millis());

    // Both nodes advertise, and n1's route is the best.
    let started = clock::now();
    let n1 = start(site, NODE, &[&frr, &bird], &peer_options)?;
    for router in [&frr, &bird] {
        wait_paths(router, PREFIX, &[best_path(NODE)])?;
    }
    start(site, OTHER_NODE, &[&frr, &bird], &peer_options)?;
    for router in [&frr, &bird] {
        wait_paths(router, PREFIX, &[best_path(NODE), backup_path(OTHER_NODE)])?;
    }

    // The client uses FRR, which moves the traffic before the withdrawal.
    site.lab.client_via(RouterKind::Frr.number())?;
    let probe = Probe::start(&site.lab.client, IpAddr::V4(VIP), PING_INTERVAL)?;
    probe.wait_reply(NODE, clock::now(), TIMEOUT)?;
    let watches = [&frr, &bird].map(|router| SessionWatch::new(&n1, router.kind().address()));

    // The traffic moves during the grace period.
    let control = Control::of(site.node(NODE)?);
    let drain_start = clock::now();
    // With a timeout of 0, the command does not wait for the drain.
    control.run_ok(&["drain", "--timeout", "0"])?;
    wait_demoted_in_frr_only(&frr, &bird)?;
    let checked_after = clock::since(drain_start);
    timing!(checked_after < GRACE_PERIOD, "the routers were checked only after {checked_after:?}");
    probe.wait_reply(OTHER_NODE, drain_start, TIMEOUT)?;

    // A second drain command waits for the drain to finish.
    control.drain()?;
    let drain_duration = clock::since(drain_start);
    print_timing("drain duration, with a 2000 ms delay for one router", drain_duration);
    ensure!(drain_duration >= GRACE_PERIOD, "the drain finished after only {drain_duration:?}");
    for router in [&frr, &bird] {
        wait_paths(router, PREFIX, &[best_path(OTHER_NODE)])?;
    }
    site.node(NODE)?.expect_unbound("lo", IpAddr::V4(VIP))?;

    expect_drained_status(&control, started)?;

    // Undrain twice, to check that it is idempotent.
    let undrain_start = clock::now();
    control.undrain()?;
    control.undrain()?;
    for router in [&frr, &bird] {
        wait_restored(router)?;
    }
    print_timing("vipcast undrain to the route's return in both routers", clock::since(undrain_start));
    control.wait(started, "/vips/0", &vip(&VIP.to_string(), &[RouterKind::Bird, RouterKind::Frr]))?;

    // No session was reset, and no traffic was lost from the grace period on.
    for watch in &watches {
        watch.expect_unchanged()?;
    }
    let outage = probe.longest_gap(undrain_start - GRACE_PERIOD, clock::now())?;
    print_timing("longest outage", outage);
    timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
    Ok(())
}

/// Waits until FRR has the draining node's route with the graceful-shutdown community, and so prefers the other. BIRD
/// must see no change.
fn wait_demoted_in_frr_only(frr: &Router, bird: &Router) -> Result<()> {
    let demoted_path = BgpPath { communities: [GRACEFUL_SHUTDOWN.to_owned()].into(), ..backup_path(NODE) };
    wait_paths(frr, PREFIX, &[demoted_path, best_path(OTHER_NODE)])?;
    wait_paths(bird, PREFIX, &[best_path(NODE), backup_path(OTHER_NODE)])
}

/// Waits until the status reports a finished manual drain, and checks that the VIP is withdrawn.
fn expect_drained_status(control: &Control, started: Duration) -> Result<()> {
    let expected_drain = json!({
        "drained": true, "by_hand": true, "persistent": false, "cordoned": false, "since": MASKED, "done": true,
    });
    let document = control.wait(started, "/drain", &expected_drain)?;
    let expected_vip = json!({
        "address": VIP.to_string(), "wanted": false, "bound": false, "announced_to": [], "withdrawing_from": [],
        "why_not": "this node is drained",
    });
    ensure!(document.pointer("/vips/0") == Some(&expected_vip), "the document is {document:#}");
    Ok(())
}

/// Waits until the router has n1's route again, without the graceful-shutdown community.
fn wait_restored(router: &Router) -> Result<()> {
    wait::until("n1's route to return without the community", TIMEOUT, || {
        let paths = router.paths(PREFIX)?;
        let node_path = paths.iter().find(|path| path.next_hop == node_address(NODE));
        let is_restored = node_path.is_some_and(|path| path.communities.is_empty());
        // Both nodes advertise again.
        ensure!(is_restored && paths.len() == 2, "the paths are {paths:?}");
        Ok(())
    })
}

fn start(site: &mut Site, number: u8, routers: &[&Router], peer_options: &str) -> Result<Rc<Process>> {
    let spec = site.spec(number, routers).flag("bgpPeerOptions", peer_options);
    site.vipcast(number, &spec)
}

/// A drain ends with the process unless it is persistent.
pub(super) fn restart(site: &mut Site) -> Result<()> {
    let [frr, _] = start_routers(site)?;
    let control = Control::of(site.node(NODE)?);
    let spec = site.spec(NODE, &[&frr]);

    // After an ordinary drain, the next process advertises again.
    let started = clock::now();
    let vipcast = site.vipcast(NODE, &spec)?;
    wait_paths(&frr, PREFIX, &[best_path(NODE)])?;
    control.drain()?;
    wait_paths(&frr, PREFIX, &[])?;
    let vipcast = restart_vipcast(site, &vipcast, &spec)?;
    wait_paths(&frr, PREFIX, &[best_path(NODE)])?;

    // After a persistent drain, the next process binds and advertises nothing.
    control.run_ok(&["drain", "--persistent"])?;
    let vipcast = restart_vipcast(site, &vipcast, &spec)?;
    frr.wait_established(node_address(NODE), TIMEOUT)?;
    let persistent_drain = json!({
        "drained": true, "by_hand": true, "persistent": true, "cordoned": false, "since": MASKED, "done": true,
    });
    let mut document = control.wait(started, "/drain", &persistent_drain)?;
    let events = take_events(&mut document)?;
    let has_served = events.iter().any(|event| event.starts_with("address: ") || event.starts_with("route: "));
    ensure!(!has_served, "the Events are {events:#?}");
    wait_paths(&frr, PREFIX, &[])?;

    // An undrain also applies to the next process.
    control.undrain()?;
    wait_paths(&frr, PREFIX, &[best_path(NODE)])?;
    restart_vipcast(site, &vipcast, &spec)?;
    wait_paths(&frr, PREFIX, &[best_path(NODE)])
}

fn restart_vipcast(site: &mut Site, previous: &Process, spec: &VipcastSpec) -> Result<Rc<Process>> {
    previous.term()?;
    previous.wait_exit(TIMEOUT)?;
    site.vipcast(NODE, spec)
}
