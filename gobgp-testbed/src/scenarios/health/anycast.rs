//! In anycast mode, the health check controls route advertisement. These scenarios need no API server.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::fixture::with_mock_check;
use crate::events::event;
use crate::expect::{LO, SessionWatch, VIP_ADDRESS, external, timed, wait_equal, wait_paths};
use crate::lab::{NODE_AS, node_address};
use crate::parts::healthz::{Healthz, Response};
use crate::parts::router::{BgpPath, RouterConfig, RouterKind};
use crate::site::{PREFIX, Site};
use crate::wait::{self, TIMEOUT};

/// The node with the default behavior, which withdraws its route while it is unhealthy.
const NODE: u8 = 1;
/// The node with `--controlPlaneHealthCheckFailOpen`.
const FAIL_OPEN_NODE: u8 = 2;

/// The connections that the checks of [`responses`] may open: the first, and replacements for those that time out.
const MAX_CHECK_CONNECTIONS: usize = 6;
/// So many more responses than [`MAX_CHECK_CONNECTIONS`] that they must have shared connections.
const MIN_CHECK_RESPONSES: usize = 11;

/// The AS path of an unhealthy node that fails open has its own AS and six prepends.
const FAIL_OPEN_PATH_LENGTH: usize = 7;

/// One node, with BIRD and a mock health endpoint whose response the scenario controls.
pub(super) fn responses(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = site.node(NODE)?.clone();
    let server = Healthz::start(&node, Response::Unhealthy)?;
    let vipcast = site.vipcast(NODE, &with_mock_check(site.spec(NODE, &[&bird])))?;
    bird.wait_established(node_address(NODE), TIMEOUT)?;
    let reason = "500 Internal Server Error: etcd failed: reason withheld";
    vipcast.wait_log(&event("unhealthy").field_has("reason", reason), TIMEOUT)?;
    ensure!(bird.paths(PREFIX)?.is_empty(), "an unhealthy node advertises");

    // Each kind of failure removes the route and the address, and a successful check restores them.
    let session = SessionWatch::new(&vipcast, bird.kind().address());
    timed("first successful check to route", || server.set(Response::Healthy), || wait_equal(&bird, &[NODE]))?;
    let failures = [
        (Response::Unhealthy, "500 Internal Server Error"),
        (Response::Redirect, "302 Found: redirects are not followed"),
        (Response::Hang, "timed out after 1s"),
    ];
    for (response, reason) in failures {
        let mark = vipcast.log().mark();
        timed(&format!("{response:?} to no route"), || server.set(response), || bird.wait_gone(PREFIX, None, TIMEOUT))?;
        vipcast.wait_log_since(mark, &event("unhealthy").field_has("reason", reason), TIMEOUT)?;
        wait::until("the address to be unbound", TIMEOUT, || node.expect_unbound(LO, VIP_ADDRESS))?;
        timed(
            &format!("recovery from {response:?} to route"),
            || server.set(Response::Healthy),
            || wait_equal(&bird, &[NODE]),
        )?;
        node.expect_bound(LO, VIP_ADDRESS)?;
    }
    session.expect_unchanged()?;

    // One connection serves all checks, plus a new one after each check that timed out.
    let (connections, responses) = server.counts();
    println!("    figure: {responses} responses on {connections} connections");
    ensure!(
        connections <= MAX_CHECK_CONNECTIONS && responses >= MIN_CHECK_RESPONSES,
        "{responses} responses on {connections} connections"
    );
    vipcast.alive()
}

/// A period of 5 s and a timeout of 10 s, which kube-vip honours too.
pub(super) fn long_timeout(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let server = Healthz::start(site.node(NODE)?, Response::Healthy)?;
    let spec = with_mock_check(site.spec(NODE, &[&bird]))
        .flag("controlPlaneHealthCheckPeriodSeconds", 5)
        .flag("controlPlaneHealthCheckTimeoutSeconds", 10);
    let vipcast = site.vipcast(NODE, &spec)?;
    wait_equal(&bird, &[NODE])?;

    // More checks than the failure threshold.
    server.set(Response::Slow)?;
    wait::holds("the route", Duration::from_secs(25), || {
        ensure!(!bird.paths(PREFIX)?.is_empty(), "the route was withdrawn");
        Ok(())
    })?;

    let detection_time = Duration::from_secs(36);
    timed(
        "Hang to no route",
        || server.set(Response::Hang),
        || bird.wait_gone(PREFIX, None, detection_time + TIMEOUT),
    )?;
    vipcast.wait_log(&event("unhealthy").field_has("reason", "timed out after 10s"), TIMEOUT)?;
    Ok(())
}

/// The link that carries the session's address is deleted and recreated under the same name.
pub(super) fn uplink_recreated(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = site.node(NODE)?.clone();
    let vipcast = site.vipcast(NODE, &site.spec(NODE, &[&bird]))?;
    wait_equal(&bird, &[NODE])?;

    let session = SessionWatch::new(&vipcast, bird.kind().address());
    let mark = vipcast.log().mark();
    site.lab.renew_uplink(&node, NODE)?;
    vipcast.wait_log_since(mark, &event("serving_degraded"), TIMEOUT)?;
    vipcast.wait_log_since(mark, &event("serving_recovered"), TIMEOUT)?;
    wait_equal(&bird, &[NODE])?;
    session.expect_unchanged()
}

/// Two nodes become unhealthy. Only n2 fails open.
pub(super) fn all_unhealthy(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let frr = site.router(RouterKind::Frr, RouterConfig::new(RouterKind::Frr))?;
    let routers = [gobgpd.as_ref(), frr.as_ref()];
    let servers = [
        Healthz::start(site.node(NODE)?, Response::Healthy)?,
        Healthz::start(site.node(FAIL_OPEN_NODE)?, Response::Healthy)?,
    ];
    let [n1_health, n2_health] = &servers;

    let n1 = site.vipcast(NODE, &with_mock_check(site.spec(NODE, &routers)))?;
    let n2 = site.vipcast(
        FAIL_OPEN_NODE,
        &with_mock_check(site.spec(FAIL_OPEN_NODE, &routers)).switch("controlPlaneHealthCheckFailOpen"),
    )?;
    for router in routers {
        wait_equal(router, &[NODE, FAIL_OPEN_NODE])?;
    }

    // The fail-open node is unhealthy: its route stays, but is less preferred.
    n2_health.set(Response::Unhealthy)?;
    for router in routers {
        let healthy_path = external(node_address(NODE), None);
        wait_paths(router, PREFIX, &[healthy_path, BgpPath { best: false, ..fail_open_path() }])?;
    }

    // Both nodes are unhealthy: n1 withdraws its route, and only the fail-open route remains.
    n1_health.set(Response::Unhealthy)?;
    for router in routers {
        wait_paths(router, PREFIX, &[fail_open_path()])?;
    }
    site.node(NODE)?.expect_unbound(LO, VIP_ADDRESS)?;
    site.node(FAIL_OPEN_NODE)?.expect_bound(LO, VIP_ADDRESS)?;

    // Without the fail-open node, there is no route.
    n2.term()?;
    for router in routers {
        router.wait_gone(PREFIX, None, TIMEOUT)?;
    }
    n1_health.set(Response::Healthy)?;
    for router in routers {
        wait_equal(router, &[NODE])?;
    }
    n1.alive()
}

/// The route of [`FAIL_OPEN_NODE`] while it is unhealthy, with a longer AS path and the highest MED.
fn fail_open_path() -> BgpPath {
    let as_path = vec![NODE_AS; FAIL_OPEN_PATH_LENGTH];
    BgpPath { as_path, ..external(node_address(FAIL_OPEN_NODE), Some(u32::MAX)) }
}
