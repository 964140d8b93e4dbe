//! Scenario 57: `vipcast check` against real routers and a real API server.

use std::collections::BTreeMap;
use std::fs;
use std::net::IpAddr;
use std::process::Command;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::services::pool::{POOL, make_pool};
use super::{Run, Scenario};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::lab::{NODE_AS, Net, node_address};
use crate::parts::router::{Conf, Kind, Neighbor};
use crate::parts::vipcast::Spec;
use crate::paths;
use crate::site::Site;

/// Scenarios for `vipcast check`.
pub(super) const PREFLIGHT: &[Scenario] = &[
    Scenario {
        name: "57-valid",
        description: "`vipcast check` passes on a healthy node and changes nothing; it also runs unprivileged and \
             checks the Services lease and pool",
        run: Run::Cluster(valid_configuration),
    },
    Scenario {
        name: "57-invalid",
        description: "`check` reports remedies for refusing, silent and unreachable peers, missing permissions and a \
             VIP in a local subnet",
        run: Run::Cluster(invalid_configuration),
    },
    Scenario {
        name: "57-other-speaker",
        description: "`check` names another local BGP speaker and does not connect to that speaker's router",
        run: Run::Cluster(other_speaker),
    },
    Scenario {
        name: "57-routers",
        description: "`check` reports the AS of four routers, and that this node is not configured on them",
        run: Run::Site(routers),
    },
];

/// gobgpd takes up to 14 s to connect.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(40);

/// The result of `vipcast check`.
#[derive(Debug)]
pub(super) struct Findings {
    exit_code: i32,
    /// The verdict and text of each check by name.
    pub(super) checks: BTreeMap<String, (String, String)>,
}

/// Runs `vipcast check` on `node` with the testbed's privileges.
pub(super) fn inspect(node: &Host, spec: &Spec) -> Result<Findings> {
    run_check(node.command(paths::vipcast()?), spec)
}

/// Runs `vipcast check` on `node` as the user nobody, without capabilities.
fn inspect_unprivileged(node: &Host, spec: &Spec) -> Result<Findings> {
    let program = paths::vipcast()?;
    let mut command = node.command("/usr/bin/setpriv");
    command.args(["--reuid=65534", "--regid=65534", "--clear-groups", "--inh-caps=-all", "--bounding-set=-all"]);
    command.arg(&program);
    run_check(command, spec)
}

fn run_check(mut command: Command, spec: &Spec) -> Result<Findings> {
    let output = command.args(spec.clone().check().switch("json").args()).output()?;
    let text = String::from_utf8(output.stdout)?;
    let code = output.status.code().context("vipcast check was killed by a signal")?;
    let document: Value = serde_json::from_str(&text).with_context(|| text.clone())?;
    ensure!(document.get("exit_code").and_then(Value::as_i64) == Some(code.into()), "exit code {code}: {text}");

    let mut checks = BTreeMap::new();
    for check in document.get("checks").and_then(Value::as_array).context("no checks")? {
        let verdict = check.text_at("/verdict").to_owned();
        let finding = check.text_at("/finding").to_owned();
        checks.insert(check.text_at("/check").to_owned(), (verdict, finding));
    }
    Ok(Findings { exit_code: code, checks })
}

fn expect_exit_code(findings: &Findings, expected: i32) -> Result<()> {
    ensure!(findings.exit_code == expected, "expected exit code {expected}: {findings:#?}");
    Ok(())
}

/// Checks the exit code, and that exactly the `expected` checks ran with these verdicts.
fn expect_verdicts(findings: &Findings, exit_code: i32, expected: &BTreeMap<&str, &str>) -> Result<()> {
    expect_exit_code(findings, exit_code)?;

    let checks = &findings.checks;
    let verdicts: BTreeMap<&str, &str> =
        checks.iter().map(|(check, (verdict, _))| (check.as_str(), verdict.as_str())).collect();
    ensure!(verdicts == *expected, "{findings:#?}");
    Ok(())
}

/// The verdicts for a default configuration on a healthy node.
const ALL_GOOD: [(&str, &str); 13] = [
    ("API servers", "good"),
    ("VIP 10.88.0.40", "good"),
    ("capabilities", "good"),
    ("configuration", "good"),
    ("control socket", "good"),
    ("credentials", "good"),
    ("health check", "good"),
    ("interface lo", "good"),
    ("kernel", "good"),
    ("lease kube-system/plndr-cp-lock", "good"),
    ("peer 10.77.0.1:179", "good"),
    ("permissions", "good"),
    ("router ID", "good"),
];

fn valid_configuration(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let socket = cluster.site.node(1)?.file("nobody.sock");
    let spec = cluster.spec(1, &[&gobgpd])?.flag("controlSocket", socket.display());
    let findings = inspect(cluster.site.node(1)?, &spec)?;
    expect_verdicts(&findings, 0, &ALL_GOOD.into())?;
    ensure!(cluster.lease()?.is_none(), "a Lease was written");
    ensure!(gobgpd.sessions()?.iter().all(|session| !session.established), "the check established a session");

    // Without privileges, checks that cannot run are reported as unknown, not as errors.
    let findings = inspect_unprivileged(cluster.site.node(1)?, &spec)?;
    let mut expected: BTreeMap<&str, &str> = ALL_GOOD.into();
    expected.extend([("user", "unknown"), ("capabilities", "unknown"), ("credentials", "unknown")]);

    // The checks that query the API are omitted without credentials.
    for check in ["API servers", "permissions", "lease kube-system/plndr-cp-lock"] {
        expected.remove(check);
    }

    expected.insert("health check", "unknown");
    expect_verdicts(&findings, 2, &expected)?;
    with_pool(cluster, spec)
}

/// Repeats the check with Services, before and after their pool's ConfigMap is created.
fn with_pool(cluster: &Cluster, spec: Spec) -> Result<()> {
    let api = cluster.api(1)?;
    let spec = spec.switch("services").flag("servicesPool", "kubevip");
    api.grant_events()?;

    expect_pool_verdict(cluster, &spec, "warning", 2)?;
    make_pool(&api)?;
    expect_pool_verdict(cluster, &spec, "good", 0)?;
    api.delete(&format!("{POOL}/kubevip"))
}

/// Checks the pool's verdict and the exit code. All other checks must pass.
fn expect_pool_verdict(cluster: &Cluster, spec: &Spec, verdict: &str, code: i32) -> Result<()> {
    let findings = inspect(cluster.site.node(1)?, spec)?;
    let mut expected: BTreeMap<&str, &str> = ALL_GOOD.into();
    expected.extend([("lease kube-system/plndr-svcs-lock", "good"), ("pool kube-system/kubevip", verdict)]);
    expect_verdicts(&findings, code, &expected)
}

/// Checks that the findings include each expected (check, verdict, text).
fn expect_findings(findings: &Findings, expected: &[(&str, &str, &str)]) -> Result<()> {
    let checks = &findings.checks;
    for (check, verdict, text) in expected {
        let (actual_verdict, actual_text) =
            checks.get(*check).with_context(|| format!("no {check:?} in {findings:#?}"))?;
        ensure!(actual_verdict == verdict && actual_text == text, "{check}: {actual_verdict}: {actual_text:?}");
    }
    Ok(())
}

/// The finding for a control-plane node whose account has no permissions.
const NO_ELECTION: &str = "cannot get/list/watch/create/update leases in kube-system: leader election fails; cannot \
     list endpointslices in default: other API servers are not discovered";

fn invalid_configuration(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let user = cluster.pki.client("nobody", None)?;
    let file = cluster.site.node(1)?.file("nobody.conf");
    cluster.pki.kubeconfig(&file, &format!("https://{}:6443", Net::Management.v4(11)), &user)?;
    let socket = cluster.site.node(1)?.file("nobody.sock");

    let spec = cluster
        .spec(1, &[])?
        .flag("controlSocket", socket.display())
        .flag("k8sConfigPath", file.display())
        .flag("address", "10.77.0.200")
        // A closed port, a router without the password, and a router that needs multihop.
        .peer_text("10.77.0.1:65001:::1179".to_owned())
        .peer_text(format!("{}:65001:secret:false", gobgpd.kind().address()))
        .peer_text("10.80.0.2:65001".to_owned());

    let findings = inspect(cluster.site.node(1)?, &spec)?;
    let expected = [
        ("VIP 10.77.0.200", "warning", "is in a directly connected subnet, where hosts resolve it by ARP or NDP"),
        ("permissions", "wrong", NO_ELECTION),
        ("peer 10.77.0.1:1179", "wrong", "connection refused"),
        ("peer 10.77.0.1:179", "wrong", "connection timed out after 3 s"),
        ("peer 10.80.0.2:179", "wrong", "is not directly connected, and multihop is off (TTL 1)"),
    ];
    expect_exit_code(&findings, 1)?;
    expect_findings(&findings, &expected)?;

    let peer = gobgpd.kind();
    without_permissions(cluster, spec.clone().without_peers().plain_peer(peer.address(), peer.asn()))?;

    let node = cluster.site.node(1)?;
    let output = node.command(paths::vipcast()?).args(spec.check().switch("fix-hints").args()).output()?;
    let log_text = String::from_utf8(output.stdout)?;
    for fragment in ["\nvipcast manifest rbac | kubectl apply -f -\n", "max outage", "→ set --multihop"] {
        ensure!(log_text.contains(fragment), "without {fragment:?}:\n{log_text}");
    }

    ensure!(!log_text.contains("secret"), "the password is shown:\n{log_text}");
    let _ = fs::remove_file(file);
    Ok(())
}

/// Repeats the check with the same account, for Services with a pool.
fn without_permissions(cluster: &Cluster, spec: Spec) -> Result<()> {
    let findings = inspect(cluster.site.node(1)?, &spec.switch("services").flag("servicesPool", "kubevip"))?;
    let missing_permissions = format!(
        "cannot get/list/watch services: Services are not reconciled; cannot update services: Services get no \
         annotations and no pool or DHCP addresses; cannot list/watch endpointslices: only externalTrafficPolicy \
         Cluster works; cannot update services/status: external IPs stay pending; {NO_ELECTION}; cannot list/watch \
         nodes: Service addresses are not checked against the addresses of other nodes"
    );
    let pool = ("pool kube-system/kubevip", "wrong", "the account cannot read the ConfigMap");
    expect_findings(&findings, &[("permissions", "wrong", &missing_permissions), pool])
}

/// n1 is configured correctly, n2 expects the wrong AS, and no router has n3 as a neighbor.
fn routers(site: &mut Site) -> Result<()> {
    let neighbors = [1, 2].map(|number| Neighbor::new(node_address(number))).to_vec();
    for kind in Kind::ALL {
        site.router(kind, Conf { neighbors: neighbors.clone(), ..Conf::new(kind) })?;
    }

    for number in 1..=3 {
        let asn = |kind: Kind| if number == 2 { kind.asn() + 1 } else { kind.asn() };
        let spec = site.spec(number, &[]);
        let spec = Kind::ALL.into_iter().fold(spec, |spec, kind| spec.plain_peer(kind.address(), asn(kind)));
        let findings = inspect(site.node(number)?, &spec)?;
        for kind in Kind::ALL {
            let (verdict, text) = match number {
                1 => ("good", format!("is reachable from {}, and is in AS {}", node_address(1), kind.asn())),
                2 => ("wrong", format!("is in AS {}, not {}", kind.asn(), asn(kind))),
                _ => ("wrong", "accepted the connection and closed it immediately".to_owned()),
            };
            expect_findings(&findings, &[(&format!("peer {}:179", kind.address()), verdict, &text)])?;
        }
    }
    Ok(())
}

fn other_speaker(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let node = cluster.site.node(1)?.clone();
    let neighbor = Neighbor { asn: Kind::Bird.asn(), dial: true, ..Neighbor::new(Kind::Bird.address()) };
    let conf = Conf { asn: NODE_AS, router_id: Net::Data.v4(11), neighbors: vec![neighbor], ..Conf::new(Kind::Gobgpd) };
    let other = cluster.site.router_on(&node, Kind::Gobgpd, conf)?;
    bird.wait_established(node_address(1), CONNECT_TIMEOUT)?;

    let findings = inspect(cluster.site.node(1)?, &cluster.spec(1, &[&bird])?)?;
    let check = format!("peer {}:179", IpAddr::from(Net::Data.v4(Kind::Bird.number())));
    expect_findings(&findings, &[(&check, "wrong", "already has a session with gobgpd on this host; not probed")])?;
    expect_exit_code(&findings, 1)?;
    ensure!(bird.session(node_address(1))?.established, "the session was disturbed");
    drop(other);
    Ok(())
}
