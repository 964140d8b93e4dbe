//! Scenario 57: `vipcast check` against real routers and a real API server.

use std::collections::BTreeMap;
use std::fs;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::peer_name;
use crate::host::Host;
use crate::lab::{NODE_AS, management_address, node_address, node_ipv4};
use crate::parts::apiserver;
use crate::parts::router::{Neighbor, RouterConfig, RouterKind};
use crate::parts::service::POOL;
use crate::parts::vipcast::VipcastSpec;
use crate::paths;
use crate::site::Site;
use crate::support::preflight::{
    EXIT_ERRORS, EXIT_PASSED, EXIT_WARNINGS, Finding, Findings, Verdict, inspect, inspect_unprivileged,
};
use crate::support::services::pool::make_pool;
use crate::wait::TIMEOUT;

/// gobgpd takes up to 14 s to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(40);
/// A BGP password that no router has.
const PASSWORD: &str = "secret";
/// A VIP inside the subnet of the data network, where hosts would not use the BGP route.
const VIP_IN_SUBNET: &str = "10.77.0.200";

fn expect_exit_code(findings: &Findings, expected: i32) -> Result<()> {
    ensure!(findings.exit_code == expected, "expected exit code {expected}: {findings:#?}");
    Ok(())
}

/// Checks the exit code, and that exactly the `expected` checks ran with these verdicts.
fn expect_verdicts(findings: &Findings, exit_code: i32, expected: &BTreeMap<&str, Verdict>) -> Result<()> {
    expect_exit_code(findings, exit_code)?;

    let verdicts: BTreeMap<&str, Verdict> =
        findings.checks.iter().map(|(check, finding)| (check.as_str(), finding.verdict)).collect();
    ensure!(verdicts == *expected, "expected the verdicts {expected:?}: {findings:#?}");
    Ok(())
}

/// The checks that run for a default configuration.
const DEFAULT_CHECKS: [&str; 13] = [
    "API servers",
    "VIP 10.88.0.40",
    "capabilities",
    "configuration",
    "control socket",
    "credentials",
    "health check",
    "interface lo",
    "kernel",
    "lease kube-system/plndr-cp-lock",
    "peer 10.77.0.1:179",
    "permissions",
    "router ID",
];

/// The verdicts for a default configuration on a healthy node.
fn all_good() -> BTreeMap<&'static str, Verdict> {
    DEFAULT_CHECKS.map(|check| (check, Verdict::Good)).into()
}

/// All checks pass, without writing a Lease or establishing a session.
pub(super) fn valid_configuration(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let socket = cluster.site.node(1)?.file("nobody.sock");
    let spec = cluster.spec(1, &[&gobgpd])?.flag("controlSocket", socket.display());
    let findings = inspect(cluster.site.node(1)?, &spec)?;
    expect_verdicts(&findings, EXIT_PASSED, &all_good())?;
    ensure!(cluster.lease()?.is_none(), "a Lease was written");
    ensure!(gobgpd.sessions()?.iter().all(|session| !session.established), "the check established a session");

    // Without privileges, checks that cannot run are reported as unknown, not as errors.
    let findings = inspect_unprivileged(cluster.site.node(1)?, &spec)?;
    let mut expected = all_good();
    expected.extend([
        ("user", Verdict::Unknown),
        ("capabilities", Verdict::Unknown),
        ("credentials", Verdict::Unknown),
        ("health check", Verdict::Unknown),
    ]);

    // The checks that query the API are omitted without credentials.
    for check in ["API servers", "permissions", "lease kube-system/plndr-cp-lock"] {
        expected.remove(check);
    }

    expect_verdicts(&findings, EXIT_WARNINGS, &expected)?;
    check_with_pool(cluster, spec)
}

/// Repeats the check with Services, before and after their pool's ConfigMap is created.
fn check_with_pool(cluster: &Cluster, spec: VipcastSpec) -> Result<()> {
    let api = cluster.api(1)?;
    let spec = spec.switch("services").flag("servicesPool", "kubevip");
    api.grant_events()?;

    expect_pool_verdict(cluster, &spec, Verdict::Warning, EXIT_WARNINGS)?;
    make_pool(&api)?;
    expect_pool_verdict(cluster, &spec, Verdict::Good, EXIT_PASSED)?;
    api.delete(&format!("{POOL}/kubevip"))
}

/// Checks the pool's verdict and the exit code. All other checks must pass.
fn expect_pool_verdict(cluster: &Cluster, spec: &VipcastSpec, verdict: Verdict, code: i32) -> Result<()> {
    let findings = inspect(cluster.site.node(1)?, spec)?;
    let mut expected = all_good();
    expected.extend([("lease kube-system/plndr-svcs-lock", Verdict::Good), ("pool kube-system/kubevip", verdict)]);
    expect_verdicts(&findings, code, &expected)
}

/// Checks that `check` has exactly this verdict and text.
fn expect_finding(findings: &Findings, check: &str, verdict: Verdict, text: &str) -> Result<()> {
    let finding = findings.checks.get(check).with_context(|| format!("no {check:?} in {findings:#?}"))?;
    ensure!(*finding == Finding::new(verdict, text), "unexpected finding for {check}: {finding:?}");
    Ok(())
}

/// The finding for a control-plane node whose account has no permissions.
const MISSING_ELECTION_PERMISSIONS: &str = "cannot get/list/watch/create/update leases in kube-system: \
     leader election fails; cannot list endpointslices in default: other API servers are not discovered";

/// An account without permissions, a VIP in a local subnet and three unusable peers each get their own finding.
pub(super) fn invalid_configuration(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    // No role is bound to this user.
    let user = cluster.pki.client("nobody", None)?;
    let kubeconfig = cluster.site.node(1)?.file("nobody.conf");
    cluster.pki.kubeconfig(&kubeconfig, &format!("https://{}:{}", management_address(1), apiserver::PORT), &user)?;
    let socket = cluster.site.node(1)?.file("nobody.sock");

    let spec = cluster
        .spec(1, &[])?
        .flag("controlSocket", socket.display())
        .flag("k8sConfigPath", kubeconfig.display())
        .flag("address", VIP_IN_SUBNET)
        // A peer is `address:AS:password:multihop:port`. Nothing listens on this port.
        .peer_text("10.77.0.1:65001:::1179".to_owned())
        // The router has no password, and drops signed segments.
        .peer_text(format!("{}:65001:{PASSWORD}:false", gobgpd.kind().address()))
        // This address lies behind a router.
        .peer_text("10.80.0.2:65001".to_owned());

    let findings = inspect(cluster.site.node(1)?, &spec)?;
    expect_exit_code(&findings, EXIT_ERRORS)?;
    let subnet_warning = "is in a directly connected subnet, where hosts resolve it by ARP or NDP";
    expect_finding(&findings, &format!("VIP {VIP_IN_SUBNET}"), Verdict::Warning, subnet_warning)?;
    expect_finding(&findings, "permissions", Verdict::Wrong, MISSING_ELECTION_PERMISSIONS)?;
    expect_finding(&findings, "peer 10.77.0.1:1179", Verdict::Wrong, "connection refused")?;
    expect_finding(&findings, "peer 10.77.0.1:179", Verdict::Wrong, "connection timed out after 3 s")?;
    let multihop_error = "is not directly connected, and multihop is off (TTL 1)";
    expect_finding(&findings, "peer 10.80.0.2:179", Verdict::Wrong, multihop_error)?;

    let peer = gobgpd.kind();
    let with_valid_peer = spec.clone().without_peers().plain_peer(peer.address(), peer.asn());
    check_services_without_permissions(cluster, with_valid_peer)?;

    expect_remedies(cluster.site.node(1)?, spec)?;
    let _ = fs::remove_file(kubeconfig);
    Ok(())
}

/// The text output has the remedies, and not the peer's password.
fn expect_remedies(node: &Host, spec: VipcastSpec) -> Result<()> {
    let output = node.command(paths::vipcast()?).args(spec.check().switch("fix-hints").args()).output()?;
    let report = String::from_utf8(output.stdout)?;
    let verdict = report.lines().last().unwrap_or_default();
    ensure!(verdict.starts_with("preflight failed") && !report.contains("max outage"), "the report is\n{report}");
    for fragment in ["\nvipcast manifest rbac | kubectl apply -f -\n", "→ set --bgpPeerOptions '*;multihop'"] {
        ensure!(report.contains(fragment), "without {fragment:?}:\n{report}");
    }

    ensure!(!report.contains(PASSWORD), "the password is shown:\n{report}");
    Ok(())
}

/// Repeats the check with the same account, for Services with a pool.
fn check_services_without_permissions(cluster: &Cluster, spec: VipcastSpec) -> Result<()> {
    let findings = inspect(cluster.site.node(1)?, &spec.switch("services").flag("servicesPool", "kubevip"))?;
    let missing_permissions = format!(
        "cannot get/list/watch services: Services are not reconciled; cannot update services: Services get no \
         annotations and no pool or DHCP addresses; cannot list/watch endpointslices: only externalTrafficPolicy \
         Cluster works; cannot update services/status: external IPs stay pending; {MISSING_ELECTION_PERMISSIONS}; \
         cannot list/watch nodes: Service addresses are not checked against the addresses of other nodes"
    );
    expect_finding(&findings, "permissions", Verdict::Wrong, &missing_permissions)?;
    expect_finding(&findings, "pool kube-system/kubevip", Verdict::Wrong, "the account cannot read the ConfigMap")
}

/// n1 is configured correctly, n2 expects the wrong AS, and no router has n3 as a neighbor.
pub(super) fn routers(site: &mut Site) -> Result<()> {
    let neighbors = [1, 2].map(|number| Neighbor::new(node_address(number))).to_vec();
    let mut routers = Vec::new();
    for kind in RouterKind::ALL {
        routers.push(site.router(kind, RouterConfig { neighbors: neighbors.clone(), ..RouterConfig::new(kind) })?);
    }

    let findings = inspect_with_all_routers(site, 1, RouterKind::asn)?;
    for kind in RouterKind::ALL {
        let text = format!("is reachable from {}, and is in AS {}", node_address(1), kind.asn());
        expect_finding(&findings, &peer_check_name(kind), Verdict::Good, &text)?;
    }

    let findings = inspect_with_all_routers(site, 2, wrong_asn)?;
    for kind in RouterKind::ALL {
        let text = format!("is in AS {}, not {}", kind.asn(), wrong_asn(kind));
        expect_finding(&findings, &peer_check_name(kind), Verdict::Wrong, &text)?;
    }

    let findings = inspect_with_all_routers(site, 3, RouterKind::asn)?;
    for kind in RouterKind::ALL {
        let text = "accepted the connection and closed it immediately";
        expect_finding(&findings, &peer_check_name(kind), Verdict::Wrong, text)?;
    }

    // The OPEN of a check that passed does not make a router hold the session down.
    site.vipcast(1, &spec_with_all_routers(site, 1, RouterKind::asn))?;
    for router in routers {
        router.wait_established(node_address(1), TIMEOUT)?;
    }
    wrong_local_as(site)
}

/// `check` and the daemon both name the AS that the routers reject.
fn wrong_local_as(site: &mut Site) -> Result<()> {
    let spec = spec_with_all_routers(site, 2, RouterKind::asn).flag("localAS", 65009);
    let cause = "does not expect this node in AS 65009";
    let findings = inspect(site.node(2)?, &spec)?;
    for kind in RouterKind::ALL {
        expect_finding(&findings, &peer_check_name(kind), Verdict::Wrong, cause)?;
    }

    // Some routers now hold the neighbor down, but not all.
    let vipcast = site.vipcast(2, &spec)?;
    vipcast.wait_log(&event("finding").field("code", "wrong_local_as").mentions(cause), TIMEOUT).map(drop)
}

fn wrong_asn(kind: RouterKind) -> u32 {
    kind.asn() + 1
}

/// Runs `vipcast check` on a node that expects each router in the AS that `peer_asn` returns.
fn inspect_with_all_routers(site: &Site, number: u8, peer_asn: fn(RouterKind) -> u32) -> Result<Findings> {
    inspect(site.node(number)?, &spec_with_all_routers(site, number, peer_asn))
}

fn spec_with_all_routers(site: &Site, number: u8, peer_asn: fn(RouterKind) -> u32) -> VipcastSpec {
    let mut spec = site.spec(number, &[]);
    for kind in RouterKind::ALL {
        spec = spec.plain_peer(kind.address(), peer_asn(kind));
    }
    spec
}

/// The name of the check that probes a router.
fn peer_check_name(kind: RouterKind) -> String {
    format!("peer {}", peer_name(kind.address()))
}

/// gobgpd on the node has a session with the router. A probe from the same address could disturb it, so `check` sends
/// none.
pub(super) fn other_speaker(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = cluster.site.node(1)?.clone();
    let neighbor = Neighbor { asn: RouterKind::Bird.asn(), dial: true, ..Neighbor::new(RouterKind::Bird.address()) };
    let conf = RouterConfig {
        asn: NODE_AS,
        router_id: node_ipv4(1),
        neighbors: vec![neighbor],
        ..RouterConfig::new(RouterKind::Gobgpd)
    };
    let other_speaker = cluster.site.router_on(&node, RouterKind::Gobgpd, conf)?;
    bird.wait_established(node_address(1), CONNECT_TIMEOUT)?;

    let findings = inspect(cluster.site.node(1)?, &cluster.spec(1, &[&bird])?)?;
    let check = peer_check_name(RouterKind::Bird);
    expect_finding(&findings, &check, Verdict::Wrong, "already has a session with gobgpd on this host; not probed")?;
    expect_exit_code(&findings, EXIT_ERRORS)?;
    ensure!(bird.session(node_address(1))?.established, "the session was disturbed");
    drop(other_speaker);
    Ok(())
}
