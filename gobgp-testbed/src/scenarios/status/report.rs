//! `vipcast report` has the state of a node or a cluster, and none of its secrets.

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::MAIN_SLICE;
use crate::host::Host;
use crate::lab::{NODE_AS, management_address, node_address};
use crate::parts::api::{Api, LEASES};
use crate::parts::metallb::{Crds, Installation, NAMESPACE, object};
use crate::parts::release;
use crate::parts::router::{Neighbor, RouterConfig, RouterKind};
use crate::parts::service::{Service, ready_on};
use crate::paths;
use crate::support::control::Control;
use crate::support::manifests::make_account;
use crate::support::metallb::wait_routes;
use crate::wait::{self, TIMEOUT};

const PODS: &str = "/api/v1/namespaces/kube-system/pods";
const POD: &str = "vipcast-n1";
/// Every secret contains this.
const SECRET: &str = "s3cret";
const ADDRESS: [u8; 4] = [10, 90, 0, 1];
const LAST_APPLIED: &str = "kubectl.kubernetes.io/last-applied-configuration";

/// Runs `test` while n1's process has a pod with this container. No kubelet runs, which would write its status.
pub(super) fn with_pod(api: &Api, container: &Value, test: impl FnOnce() -> Result<()>) -> Result<()> {
    make_account(api, "default")?;
    let spec = json!({"hostNetwork": true, "nodeName": "n1", "containers": [container]});
    api.create(PODS, &json!({"metadata": {"name": POD, "annotations": {LAST_APPLIED: SECRET}}, "spec": spec}))?;
    let address = management_address(1);
    let status = json!({"status": {"podIP": address, "podIPs": [{"ip": address}]}});
    let result = api.merge(&format!("{PODS}/{POD}/status"), &status).and_then(|()| test());
    // A reset of the cluster would keep the pod for later scenarios.
    api.delete(&format!("{PODS}/{POD}?gracePeriodSeconds=0"))?;
    result
}

/// n1 and n2 serve a Service from MetalLB's objects. n2 runs the latest release.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let neighbor = |number| Neighbor { password: Some(SECRET.to_owned()), ..Neighbor::new(node_address(number)) };
    let config = RouterConfig { neighbors: vec![neighbor(1), neighbor(2)], ..RouterConfig::new(RouterKind::Frr) };
    let frr = cluster.site.router(RouterKind::Frr, config)?;
    let mut installation = Installation::new(cluster, Crds::Vipcast)?;
    let api = installation.api.clone();
    create_objects(&api)?;

    // The hook fails, so the debug log has its output.
    let hook = json!(["/bin/sh", "-c", format!("echo {SECRET}; exit 1")]);
    let spec = installation.spec(cluster, 1)?.flag("log", -4).flag("gainHookCommand", &hook);
    let vipcast =
        cluster.site.vipcast(1, &spec.flag("lossHookURL", format!("http://a:{SECRET}@127.0.0.1:1/{SECRET}")))?;
    let released = installation.spec(cluster, 2)?.program(release::program()?);
    cluster.site.vipcast(2, &released)?;
    wait_routes(&frr, ADDRESS.into(), &[1, 2])?;
    vipcast.wait_log(&event("hook_output"), TIMEOUT)?;

    let node = cluster.site.node(1)?;
    let secrets = wait_secrets(&api)?;
    expect_node_report(node, &secrets)?;
    let released = Control::of(cluster.site.node(2)?).run(&["report", "-o", "-"])?;
    expect_parts(&released.out, &["is an earlier build", "===== routes of n2"], &secrets)?;

    let workstation = cluster.site.node(3)?;
    let kubeconfig = cluster.admin_kubeconfig(3)?.display().to_string();
    let container = json!({
        "name": "kube-vip",
        "image": "vipcast",
        "args": ["manager", "--gainHookCommand", hook.to_string(), "--metallbNamespace", NAMESPACE],
        "env": [{"name": "bgp_peers", "value": format!("10.0.0.1:1:{SECRET}")}, {"name": "TOKEN", "value": SECRET}],
    });
    with_pod(&api, &container, || expect_cluster_report(workstation, &kubeconfig, &secrets))?;
    expect_routes_need_key(workstation, &kubeconfig)
}

fn create_objects(api: &Api) -> Result<()> {
    api.apply(&object("IPAddressPool", "pool", json!({"addresses": ["10.90.0.1/32"]})))?;
    api.apply(&object("BGPAdvertisement", "all", json!({"communities": ["65000:7"]})))?;
    let frr = RouterKind::Frr;
    let spec = json!({"myASN": NODE_AS, "peerASN": frr.asn(), "peerAddress": frr.address(), "password": SECRET});
    let mut peer = object("BGPPeer", "frr", spec);
    let annotations = json!({LAST_APPLIED: peer.to_string()});
    let metadata = peer.get_mut("metadata").and_then(Value::as_object_mut).context("no metadata")?;
    metadata.insert("annotations".to_owned(), annotations);
    api.apply(&peer)?;

    api.merge("/api/v1/nodes/n1", &json!({"metadata": {"annotations": {"metal.test/bgp-pass": SECRET}}}))?;
    Service::create(api, "web", &[("other.test/token", SECRET)], &json!({}))?
        .set_endpoints(MAIN_SLICE, &[ready_on("n1")])
}

/// Waits until n1 has published its status key. Returns the keys and [`SECRET`]. The latest release has no key.
fn wait_secrets(api: &Api) -> Result<Vec<String>> {
    wait::until("a status key", TIMEOUT, || {
        let key_of = |lease: &Value| {
            let record = lease.pointer("/metadata/annotations/vipcast.io~1reserved")?.as_str()?;
            let record: Value = serde_json::from_str(record).ok()?;
            Some(record.pointer("/statusKey/key")?.as_str()?.to_owned())
        };
        let mut secrets: Vec<String> = api.list(LEASES)?.iter().filter_map(key_of).collect();
        ensure!(!secrets.is_empty(), "no Lease has a key");
        secrets.push(SECRET.to_owned());
        Ok(secrets)
    })
}

fn expect_parts(report: &str, parts: &[&str], secrets: &[String]) -> Result<()> {
    let leak = report.lines().find(|line| secrets.iter().any(|secret| line.contains(secret)));
    ensure!(leak.is_none(), "the report has a secret in {leak:?}");
    let missing = parts.iter().find(|part| !report.contains(**part));
    ensure!(missing.is_none(), "the report lacks {missing:?}: {report}");
    Ok(())
}

fn expect_node_report(node: &Host, secrets: &[String]) -> Result<()> {
    let file = node.file("report.txt");
    Control::of(node).run_ok(&["report", "--output", &file.display().to_string()])?;
    let parts = [
        "/bin/sh (hidden)",
        "http://127.0.0.1:1/(hidden)",
        "declared-by=frr",
        "password=(hidden)",
        "route_advertised",
        "lines omitted",
        "default/web",
        "65000:7",
    ];
    expect_parts(&std::fs::read_to_string(file)?, &parts, secrets)
}

fn expect_cluster_report(workstation: &Host, kubeconfig: &str, secrets: &[String]) -> Result<()> {
    let file = workstation.file("cluster-report.txt").display().to_string();
    workstation.exec(paths::vipcast()?, &["report", "--cluster", "--kubeconfig", kubeconfig, "-o", &file])?;
    let parts = [
        "2 of 2 processes reachable",
        "===== routes of n1",
        "===== routes of n2",
        "gitVersion",
        r#""rack":"r1""#,
        "--gainHookCommand=/bin/sh (hidden)",
        "10.0.0.1:1:(hidden)",
        "vipcast.io/reserved",
        r#""metadata.name":"web""#,
        r#""password":"(hidden)""#,
        r#""involvedObject.kind":"Service""#,
        // The node has no kubelet.
        "failed to read the log of pod vipcast-n1",
    ];
    expect_parts(&std::fs::read_to_string(file)?, &parts, secrets)
}

/// The attributes of the routes need the status key, which is in the API.
fn expect_routes_need_key(workstation: &Host, kubeconfig: &str) -> Result<()> {
    let table = workstation.exec(paths::vipcast()?, &["routes", "--cluster", "--kubeconfig", kubeconfig])?;
    ensure!(table.matches("65000:7").count() == 2 && !table.contains("hidden"), "the table is {table}");

    let seed = management_address(1).to_string();
    let table = workstation.exec(paths::vipcast()?, &["routes", "--cluster", "--node", &seed])?;
    let has_prefix = table.lines().any(|line| line.starts_with("n1 ") && line.ends_with("10.90.0.1/32  (hidden)"));
    ensure!(has_prefix && table.contains("--node reads no keys"), "the table is {table}");
    Ok(())
}
