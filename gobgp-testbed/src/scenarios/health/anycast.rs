//! In anycast mode, the health check controls route advertisement.

use std::rc::Rc;

use anyhow::{Result, ensure};

use super::{CHECK_ADDRESS, with_mock_check};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{NODE_AS, node_address};
use crate::parts::apiserver::PORT;
use crate::parts::healthz::{Healthz, Response};
use crate::parts::pki::Pki;
use crate::parts::router::{BgpPath, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{
    LO, NetworkChange, SessionWatch, VIP_ADDRESS, counted_packets, external, print_timing, timed, wait_equal,
    wait_paths,
};
use crate::site::{PREFIX, Site};
use crate::{clock, wait};

/// How many health checks show that their connection is reused.
const OBSERVED_CHECKS: u64 = 4;

/// The connections that the checks of [`responses`] may open: the first, and replacements for those that time out.
const MAX_CHECK_CONNECTIONS: usize = 6;
/// So many more responses than [`MAX_CHECK_CONNECTIONS`] that they must have shared connections.
const MIN_CHECK_RESPONSES: usize = 11;

/// The AS path of an unhealthy node that fails open has its own AS and six prepends.
const FAIL_OPEN_PATH_LENGTH: usize = 7;

/// One node, with BIRD and a mock health endpoint whose response the scenario controls.
pub(in crate::scenarios) fn responses(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = site.node(1)?.clone();
    let server = Healthz::start(&node, Response::Unhealthy)?;
    let vipcast = site.vipcast(1, &with_mock_check(site.spec(1, &[&bird])))?;
    bird.wait_established(node_address(1), TIMEOUT)?;
    vipcast.wait_log(
        &event("unhealthy").field_has("reason", "500 Internal Server Error: etcd failed: reason withheld"),
        TIMEOUT,
    )?;
    ensure!(bird.paths(PREFIX)?.is_empty(), "an unhealthy node advertises");

    // Each kind of failure removes the route and the address, and a successful check restores them.
    let session = SessionWatch::new(&vipcast, bird.kind().address());
    timed("first successful check to route", || server.set(Response::Healthy), || wait_equal(&bird, &[1]))?;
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
            || wait_equal(&bird, &[1]),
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

/// The link that carries the session's address is deleted and recreated under the same name.
pub(in crate::scenarios) fn uplink_recreated(site: &mut Site) -> Result<()> {
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = site.node(1)?.clone();
    let vipcast = site.vipcast(1, &site.spec(1, &[&bird]))?;
    wait_equal(&bird, &[1])?;

    let session = SessionWatch::new(&vipcast, bird.kind().address());
    let mark = vipcast.log().mark();
    site.lab.renew_uplink(&node, 1)?;
    vipcast.wait_log_since(mark, &event("serving_degraded"), TIMEOUT)?;
    vipcast.wait_log_since(mark, &event("serving_recovered"), TIMEOUT)?;
    wait_equal(&bird, &[1])?;
    session.expect_unchanged()
}

/// Two nodes become unhealthy. Only n2 fails open.
pub(in crate::scenarios) fn all_unhealthy(site: &mut Site) -> Result<()> {
    let gobgpd = site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let frr = site.router(RouterKind::Frr, RouterConfig::new(RouterKind::Frr))?;
    let routers = [gobgpd.as_ref(), frr.as_ref()];
    let servers =
        [Healthz::start(site.node(1)?, Response::Healthy)?, Healthz::start(site.node(2)?, Response::Healthy)?];
    let [n1_health, n2_health] = &servers;

    let n1 = site.vipcast(1, &with_mock_check(site.spec(1, &routers)))?;
    let n2 = site.vipcast(2, &with_mock_check(site.spec(2, &routers)).switch("controlPlaneHealthCheckFailOpen"))?;
    for router in routers {
        wait_equal(router, &[1, 2])?;
    }

    // The fail-open node is unhealthy: its route stays, but is less preferred.
    n2_health.set(Response::Unhealthy)?;
    for router in routers {
        let healthy = BgpPath { best: true, ..external(node_address(1), None) };
        wait_paths(router, PREFIX, &[healthy, BgpPath { best: false, ..fail_open_path(2) }])?;
    }

    // Both nodes are unhealthy: n1 withdraws its route, and only the fail-open route remains.
    n1_health.set(Response::Unhealthy)?;
    for router in routers {
        wait_paths(router, PREFIX, &[BgpPath { best: true, ..fail_open_path(2) }])?;
    }
    site.node(1)?.expect_unbound(LO, VIP_ADDRESS)?;
    site.node(2)?.expect_bound(LO, VIP_ADDRESS)?;

    // Without the fail-open node, there is no route.
    n2.term()?;
    for router in routers {
        router.wait_gone(PREFIX, None, TIMEOUT)?;
    }
    n1_health.set(Response::Healthy)?;
    for router in routers {
        wait_equal(router, &[1])?;
    }
    n1.alive()
}

/// The route of an unhealthy node that fails open, with a longer AS path and the highest MED.
fn fail_open_path(number: u8) -> BgpPath {
    let as_path = vec![NODE_AS; FAIL_OPEN_PATH_LENGTH];
    BgpPath { as_path, ..external(node_address(number), Some(u32::MAX)) }
}

/// A configuration with the default health check, which takes its CA from the kubeconfig.
pub(super) fn spec_with_default_check(cluster: &Cluster, number: u8, routers: &[&Router]) -> Result<VipcastSpec> {
    let spec = cluster.site.spec(number, routers).without(CHECK_ADDRESS);
    Ok(spec.flag("k8sConfigPath", cluster.kubeconfig(number)?.display()))
}

/// n1's API server is killed and restarted, and n2's is frozen and thawed. Each node's route follows its own server.
pub(in crate::scenarios) fn local_api_failure(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster
        .site
        .router(RouterKind::Bird, RouterConfig { multipath: true, ..RouterConfig::new(RouterKind::Bird) })?;
    let mut vipcasts: Vec<Rc<Process>> = Vec::new();
    for number in [1, 2] {
        let spec = spec_with_default_check(cluster, number, &[&bird])?;
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }
    wait_equal(&bird, &[1, 2])?;

    let sessions: Vec<SessionWatch<'_>> =
        vipcasts.iter().map(|vipcast| SessionWatch::new(vipcast, bird.kind().address())).collect();
    expect_connection_reuse(cluster)?;

    // A killed server refuses the checks.
    let killed = clock::now();
    cluster.server(1)?.kill();
    wait_equal(&bird, &[2])?;
    print_timing("API server killed to no route", clock::since(killed));
    let node = cluster.site.node(1)?.clone();
    wait::until("the address to be unbound", TIMEOUT, || node.expect_unbound(LO, VIP_ADDRESS))?;

    cluster.server(1)?.restart()?;
    cluster.server(1)?.wait_ready(TIMEOUT * 4)?;
    let ready = clock::now();
    wait_equal(&bird, &[1, 2])?;
    print_timing("API server ready to the route", clock::since(ready));

    // A frozen server lets them time out.
    let server = cluster.server(2)?;
    timed("API server frozen to no route", || server.process()?.freeze(), || wait_equal(&bird, &[1]))?;
    timed("API server thawed to the route", || server.process()?.thaw(), || wait_equal(&bird, &[1, 2]))?;
    sessions.iter().try_for_each(SessionWatch::expect_unchanged)
}

/// Checks that successful health checks open no new connections.
fn expect_connection_reuse(cluster: &Cluster) -> Result<()> {
    let node = cluster.site.node(1)?;
    // The counter `made` counts new connections to the API server, and `used` the segments that carry a request.
    let _rules = NetworkChange::table(
        node,
        &format!(
            "counter made {{ }}; counter used {{ }}; chain out {{ type filter hook output priority 0; \
             ip daddr 127.0.0.1 tcp dport {PORT} tcp flags & (syn|ack) == syn counter name made; \
             ip daddr 127.0.0.1 tcp dport {PORT} tcp flags & psh == psh counter name used; }}"
        ),
    )?;

    let requests = wait::until("several health checks", TIMEOUT, || {
        let requests = counted_packets(node, "scenario", "used")?;
        ensure!(requests >= OBSERVED_CHECKS, "{requests} requests");
        Ok(requests)
    })?;

    let new_connections = counted_packets(node, "scenario", "made")?;
    println!("    figure: {requests} requests on {new_connections} new connections");
    ensure!(new_connections == 0, "{new_connections} connections were made for {requests} checks");
    Ok(())
}

/// A certificate that cannot be verified is logged as an error, and the node advertises nothing.
pub(in crate::scenarios) fn certificate(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let unrelated_pki = Pki::create(&cluster.site.lab.run.dir().join("stranger"))?;
    let valid = spec_with_default_check(cluster, 1, &[&bird])?;
    let without_kubeconfig = valid.clone().flag("k8sConfigPath", "/nowhere/admin.conf");
    let wrong_ca = valid.clone().flag("controlPlaneHealthCheckCAPath", unrelated_pki.ca.display());
    let wrong_name = valid.flag("controlPlaneHealthCheckServerName", "other.example");
    // Each configuration, and the fragments of its error: the cause, and the flags or files that would fix it.
    let cases = [
        (wrong_ca, vec!["invalid peer certificate: ", "CAPath"]),
        (wrong_name, vec!["not valid for name", "other"]),
        (
            without_kubeconfig.clone(),
            vec!["there is no kubeconfig /nowhere/admin.conf", "CAPath", "pki/ca.crt", "Address off"],
        ),
    ];

    for (spec, fragments) in cases {
        let vipcast = cluster.site.vipcast(1, &spec)?;
        bird.wait_established(node_address(1), TIMEOUT)?;
        let mut error = event("health_check_invalid").level("ERROR");
        for fragment in fragments {
            error = error.mentions(fragment);
        }
        vipcast.wait_log(&error, TIMEOUT)?;
        ensure!(bird.paths(PREFIX)?.is_empty(), "the VIP is advertised although the certificate is not verified");
        vipcast.kill();
    }

    // Without a kubeconfig, the check works with an explicit CA, or can be turned off.
    let explicit_ca = without_kubeconfig.clone().flag("controlPlaneHealthCheckCAPath", cluster.pki.ca.display());
    let turned_off = without_kubeconfig.flag(CHECK_ADDRESS, "off");
    for spec in [explicit_ca, turned_off] {
        let vipcast = cluster.site.vipcast(1, &spec)?;
        wait_equal(&bird, &[1])?;
        vipcast.kill();
        bird.wait_gone(PREFIX, None, TIMEOUT)?;
    }
    Ok(())
}
