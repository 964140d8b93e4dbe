//! Scenario 91: `vipcast status --cluster` on a workstation, as a kubectl plugin with the generated permissions.

mod workstation;

use std::io::{BufRead as _, BufReader};
use std::net::TcpListener;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use self::workstation::{Workstation, api_server};
use crate::cluster::Cluster;
use crate::expect::{MAIN_SLICE, NetworkChange, STATUS_PORT, print_timing};
use crate::lab::{VIP, management_address, node_numbers};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{POOL, Service, ready_on};
use crate::support::services::pool::make_pool;
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

const PODS: &str = "/api/v1/namespaces/kube-system/pods";
const SERVICE_ACCOUNTS: &str = "/api/v1/namespaces/kube-system/serviceaccounts";

/// The address of a Service that has no endpoints and is therefore down.
const UNSERVED_IP: &str = "10.90.2.1";

/// Starts three nodes, with n1 as the leader. They serve the control-plane VIP, a Service from a pool, and a Service
/// without endpoints.
fn start_nodes(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let api = cluster.api(1)?;
    api.grant_events()?;
    make_pool(&api)?;
    api.merge(&format!("{POOL}/kubevip"), &json!({"data": {"allow-addresses-default": UNSERVED_IP}}))?;
    Service::create(&api, "web", &[], &json!({}))?.set_endpoints(MAIN_SLICE, &[ready_on("n3")])?;
    Service::at(&api, "empty", UNSERVED_IP)?;
    for number in node_numbers() {
        let spec = cluster
            .spec(number, &[&bird])?
            .switch("services")
            .switch("servicesElection")
            .switch("bgpStandby")
            .flag("prometheusHTTPServer", format!("{}:{STATUS_PORT}", management_address(number)))
            .flag("servicesPool", "kubevip");
        cluster.site.vipcast(number, &spec)?;
        cluster.wait_holder("n1", TIMEOUT)?;
    }
    Ok(())
}

/// Queries the cluster without and with the viewer's permissions, and cleans up even if that fails.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let workstation = Workstation::new(cluster)?;
    start_nodes(cluster)?;

    // Without permissions, the error says how to get them.
    let output = workstation.run(&[])?;
    let is_explained = String::from_utf8_lossy(&output.stderr).contains("forbidden; `vipcast manifest viewer");
    ensure!(output.status.code() == Some(1) && is_explained, "without permissions: {output:?}");

    workstation.kubectl_viewer_manifest("apply", &["--proxy"])?;
    let result = expect_direct_access(&workstation).and_then(|()| expect_proxy_fallback(cluster, &workstation));

    // A reset of the cluster would keep these objects for later scenarios.
    workstation.kubectl_viewer_manifest("delete", &[])?;
    api.delete(&format!("{PODS}/kube-vip-n1?gracePeriodSeconds=0"))?;
    result
}

/// The plugin reaches the status port of every node.
fn expect_direct_access(workstation: &Workstation) -> Result<()> {
    expect_overview(workstation)?;
    expect_not_ready(workstation)?;
    expect_watch(workstation)?;
    expect_https_proxy(workstation)?;
    expect_discovery_without_api(workstation)
}

/// The JSON document lists the three VIPs, the nodes and the pool.
fn expect_overview(workstation: &Workstation) -> Result<()> {
    let pool = json!({
        "config_map": "kube-system/kubevip",
        "key": "range-global",
        "family": "IPv4",
        "size": 40,
        "used": 1,
        "error": null,
    });
    let control_plane_vip = json!({
        "address": VIP,
        "control_plane": true,
        "services": [],
        "state": "up",
        "owners": ["n1"],
        "standby": ["n2", "n3"],
        "reasons": [],
    });
    // The VIPs are the control plane's, that of `web` and that of `empty`, in this order. n3 stands for all nodes.
    let expected = [
        ("/vips/0", control_plane_vip),
        ("/vips/1/services", json!(["default/web"])),
        ("/vips/1/state", json!("up")),
        ("/vips/2/address", json!(UNSERVED_IP)),
        ("/vips/2/state", json!("down")),
        ("/nodes/2/state", json!("fit")),
        ("/nodes/2/vipcast", json!(env!("CARGO_PKG_VERSION"))),
        ("/nodes/2/peers/0/state", json!("Established")),
        ("/pools", json!([pool])),
        ("/warnings", json!([])),
    ];
    let document = workstation.wait_overview(&[], &expected)?;
    for (pointer, length) in [("/vips", 3), ("/vips/1/owners", 1), ("/nodes", 3)] {
        let items = document.pointer(pointer).and_then(Value::as_array);
        ensure!(items.map(Vec::len) == Some(length), "{pointer} does not have {length} items in {document:#}");
    }
    Ok(())
}

/// `--ready` fails because of the Service without endpoints, and the table says so.
fn expect_not_ready(workstation: &Workstation) -> Result<()> {
    let started = clock::now();
    let output = workstation.run(&["status", "--ready"])?;
    print_timing("kubectl vipcast status with three nodes", clock::since(started));
    let table = String::from_utf8_lossy(&output.stdout);
    println!("{table}");
    let reason_prefix = format!("  {UNSERVED_IP}: ");
    let is_explained = table.lines().any(|line| line.starts_with(&reason_prefix) && line.contains("endpoint"));
    ensure!(output.status.code() == Some(1) && is_explained, "the output is {output:?}");
    Ok(())
}

/// Without the API, the plugin suggests `--node`, and discovers the other nodes through that seed node.
fn expect_discovery_without_api(workstation: &Workstation) -> Result<()> {
    // Nothing listens on port 1.
    let output = workstation.run(&["--server", &format!("https://{}:1", management_address(1))])?;
    ensure!(
        String::from_utf8_lossy(&output.stderr).contains("or --node NODE without the API"),
        "the error does not suggest --node: {output:?}"
    );
    let seed = management_address(2).to_string();
    let expected = [("/vips/0/owners", json!(["n1"])), ("/nodes/2/reachable", json!(true))];
    workstation.wait_overview(&["--node", &seed], &expected).map(drop)
}

/// `--watch` prints the overview repeatedly.
fn expect_watch(workstation: &Workstation) -> Result<()> {
    let watch = workstation.host.spawn("watch", &paths::vipcast()?, |command| {
        command.env("KUBECONFIG", &workstation.kubeconfig).args(["status", "--cluster", "--watch", "-o", "json"]);
    })?;
    wait::until("the second view", TIMEOUT, || {
        let output = watch.output();

        // The last document may still be incomplete.
        let documents = serde_json::Deserializer::from_str(&output).into_iter::<Value>().map_while(Result::ok);
        let view_count = documents.filter(|document| document.get("vips").is_some()).count();
        ensure!(view_count >= 2, "the output is {output}");
        Ok(())
    })
}

/// The command asks the proxy in `HTTPS_PROXY` for a tunnel to the API server.
fn expect_https_proxy(workstation: &Workstation) -> Result<()> {
    let proxy = workstation.host.in_namespace(|| Ok(TcpListener::bind("127.0.0.1:0")?))?;
    proxy.set_nonblocking(true)?;
    let url = format!("http://{}", proxy.local_addr()?);
    let _status = workstation.host.spawn("proxied", &paths::vipcast()?, |command| {
        command.env("KUBECONFIG", &workstation.kubeconfig).args(["status", "--cluster"]);
        command.env("HTTPS_PROXY", url).env_remove("NO_PROXY").env_remove("no_proxy");
    })?;

    let (connection, _) = wait::until("a connection to the proxy", TIMEOUT, || Ok(proxy.accept()?))?;
    connection.set_read_timeout(Some(TIMEOUT))?;
    let mut request = String::new();
    BufReader::new(connection).read_line(&mut request)?;
    ensure!(request == format!("CONNECT {} HTTP/1.1\r\n", api_server()), "the proxy got {request:?}");
    Ok(())
}

/// A firewall blocks the leader's status port. Once the leader has a Pod object, the plugin uses the API server's
/// proxy.
fn expect_proxy_fallback(cluster: &Cluster, workstation: &Workstation) -> Result<()> {
    let api = cluster.api(1)?;
    let address = management_address(1);
    let rule = format!("ip daddr {address} tcp dport {STATUS_PORT} drop");
    let chain = format!("chain output {{ type filter hook output priority 0; {rule}; }}");
    let _firewall = NetworkChange::table(&workstation.host, &chain)?;

    // n1 and its VIP are the first in their lists. The Lease still names the owner, but the VIP's state is unknown.
    let expected = [
        ("/leases/0/holder", json!("n1")),
        ("/nodes/0/reachable", json!(false)),
        ("/nodes/0/reason", json!(format!("{address}:{STATUS_PORT}: timed out after 2 s"))),
        ("/nodes/0/last_report/state", json!("fit")),
        ("/vips/0/state", json!("unknown")),
        ("/vips/0/owners", json!(["n1"])),
    ];
    workstation.wait_overview(&[], &expected)?;

    // These nodes have no kubelet, which would create the mirror pod and its status.
    api.create(SERVICE_ACCOUNTS, &json!({"metadata": {"name": "default"}}))?;
    let spec = json!({"hostNetwork": true, "nodeName": "n1", "containers": [{"name": "kube-vip", "image": "vipcast"}]});
    api.create(PODS, &json!({"metadata": {"name": "kube-vip-n1"}, "spec": spec}))?;
    api.merge(
        &format!("{PODS}/kube-vip-n1/status"),
        &json!({"status": {"podIP": address, "podIPs": [{"ip": address}]}}),
    )?;

    let started = clock::now();
    workstation.wait_overview(&[], &[("/nodes/0/reachable", json!(true)), ("/vips/0/state", json!("up"))])?;
    print_timing("through the API server's proxy", clock::since(started));
    Ok(())
}
