//! The page and the status name a tenant's objects only to loopback and to a viewer.

use std::path::PathBuf;

use anyhow::{Context, Result, ensure};
use serde_json::{Value, json};

use super::{SERVICES_PORT, expect_no_names, get, tenant_spec, urls, wait_page, with_tenant};
use crate::cluster::Cluster;
use crate::expect::{NetworkChange, neighbor_host};
use crate::host::Host;
use crate::lab::{management_address, node_address};
use crate::parts::api::{Api, LEASES, object_path};
use crate::parts::release;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::paths;
use crate::support::manifests::{documents, make_account, run};
use crate::support::services::spec;
use crate::wait::{self, TIMEOUT};

const PODS: &str = "/api/v1/namespaces/kube-system/pods";
/// A namespace for the Leases that is not the pods'.
const LEASE_NAMESPACE: &str = "kube-public";
/// What the whole page and the whole status have.
const NAMES: [&str; 3] = ["default/private-a", "default/private-refused", "range-default"];

pub(crate) fn hidden_names(cluster: &mut Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    let viewer = Viewer::new(cluster)?;
    let roles = viewer.roles(&["--proxy"])?;
    let lease_roles = viewer.roles(&["-n", LEASE_NAMESPACE])?;
    roles.iter().try_for_each(|object| api.apply(object))?;

    let result = with_tenant(cluster, |cluster| {
        let stranger = neighbor_host(&mut cluster.site)?;
        with_election(cluster, &stranger, &viewer)?;
        without_election(cluster, &stranger, &viewer, &lease_roles)
    });

    // A reset of the cluster would keep these objects for later scenarios.
    for object in roles.iter().chain(&lease_roles) {
        api.delete(&object_path(object)?)?;
    }
    api.delete(&format!("{PODS}/vipcast-n1?gracePeriodSeconds=0"))?;
    cluster.delete_all(&LEASES.replace("kube-system", LEASE_NAMESPACE))?;
    result
}

/// n1 is upgraded, restarted and rolled back, while n2 runs the latest release.
fn with_election(cluster: &mut Cluster, stranger: &Host, viewer: &Viewer) -> Result<()> {
    let released = release::program()?;
    let spec = tenant_spec(cluster, 1)?;
    let vipcast = cluster.site.vipcast(1, &spec)?;
    let other = cluster.site.vipcast(2, &tenant_spec(cluster, 2)?.program(released.clone()))?;
    expect_hidden(cluster.site.node(1)?, stranger)?;

    let link = viewer.wait_link(2)?;
    wait_page(stranger, &link, &NAMES)?;
    wait_page(stranger, &link.replace("/?", "/status?"), &NAMES)?;
    let (_, key) = link.split_once("/?key=").context("the link has no key")?;
    let outputs = [vipcast.output(), viewer.status(&["--json"])?, get(stranger, &link)?];
    ensure!(outputs.iter().all(|output| !output.contains(key)), "the key is in {outputs:#?}");

    // Without the API there is no key, but the states remain.
    let table = viewer.run(&["status", "--cluster", "--node", &format!("{}:{SERVICES_PORT}", node_address(1))])?;
    let is_useful = table.contains("2 of 2 processes reachable") && table.contains("from n1 are hidden");
    ensure!(is_useful, "the table is {table}");

    // A key ends with its process.
    vipcast.kill();
    let vipcast = cluster.site.vipcast(1, &spec)?;
    expect_hidden(cluster.site.node(1)?, stranger)?;
    expect_no_names(stranger, &format!("/?key={key}"))?;
    wait_page(stranger, &viewer.wait_link(2)?, &NAMES)?;

    vipcast.terminate(TIMEOUT)?;
    let vipcast = cluster.site.vipcast(1, &spec.program(released))?;
    wait_page(stranger, &viewer.wait_link(2)?, &NAMES)?;
    vipcast.kill();
    other.kill();
    cluster.delete_all(LEASES)
}

/// With BGP and no pool, a process has no candidate Lease, and is found by its pod.
fn without_election(cluster: &mut Cluster, stranger: &Host, viewer: &Viewer, lease_roles: &[Value]) -> Result<()> {
    let api = cluster.api(1)?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    create_pod(&api)?;
    let spec = spec(cluster, 1, &[&bird])?.flag("prometheusHTTPServer", format!(":{SERVICES_PORT}"));
    let vipcast = cluster.site.vipcast(1, &spec)?;
    wait_page(&viewer.host, &viewer.wait_link(1)?, &["default/private-refused"])?;
    expect_no_names(stranger, "/status")?;

    // The key also passes the API server's proxy.
    let chain = format!("chain output {{ type filter hook output priority 0; tcp dport {SERVICES_PORT} drop; }}");
    let firewall = NetworkChange::table(&viewer.host, &chain)?;
    let link = viewer.wait_link(1)?;
    ensure!(link.contains("?key="), "the link is {link}");
    firewall.revert()?;

    // The command follows the key to another namespace, if the viewer may read that.
    vipcast.terminate(TIMEOUT)?;
    let spec = spec.flag("servicesLeaseName", format!("{LEASE_NAMESPACE}/services"));
    cluster.site.vipcast(1, &spec)?;
    wait::until("a warning about the other namespace", TIMEOUT, || {
        let table = viewer.status(&[])?;
        ensure!(table.contains(&format!("list leases in {LEASE_NAMESPACE}: forbidden")), "the table is {table}");
        Ok(())
    })?;
    let in_namespace = |object: &&Value| object.pointer("/metadata/namespace") == Some(&json!(LEASE_NAMESPACE));
    lease_roles.iter().filter(in_namespace).try_for_each(|object| api.apply(object))?;
    viewer.wait_link(1).map(drop)
}

/// These nodes have no kubelet, which would write the pod's status.
fn create_pod(api: &Api) -> Result<()> {
    make_account(api, "default")?;
    let args = [format!("--prometheusHTTPServer=:{SERVICES_PORT}")];
    let container = json!({"name": "kube-vip", "image": "vipcast", "args": args});
    let spec = json!({"hostNetwork": true, "nodeName": "n1", "containers": [container]});
    api.create(PODS, &json!({"metadata": {"name": "vipcast-n1"}, "spec": spec}))?;
    let address = management_address(1);
    api.merge(&format!("{PODS}/vipcast-n1/status"), &json!({"status": {"podIP": address, "podIPs": [{"ip": address}]}}))
}

/// Loopback gets the names. A stranger does not, and nor does a pod, which arrives with its node's address.
fn expect_hidden(node: &Host, stranger: &Host) -> Result<()> {
    for path in ["/", "/status"] {
        for loopback in ["127.0.0.1", "[::1]"] {
            wait_page(node, &format!("http://{loopback}:{SERVICES_PORT}{path}"), &NAMES)?;
        }
        expect_no_names(stranger, path)?;
        expect_no_names(node, path)?;
    }
    let [url, _] = urls("/readyz");
    wait_page(stranger, &url, &["OK"])
}

/// A user on n3 who has only the permissions of `manifest viewer`.
struct Viewer {
    host: Host,
    kubeconfig: PathBuf,
}

impl Viewer {
    fn new(cluster: &Cluster) -> Result<Self> {
        let host = cluster.site.node(3)?.clone();
        let kubeconfig = host.file("viewer.conf");
        let user = cluster.pki.client("viewer", Some("vipcast-viewer"))?;
        cluster.pki.kubeconfig(&kubeconfig, &cluster.api(1)?.server, &user)?;
        Ok(Self { host, kubeconfig })
    }

    fn run(&self, args: &[&str]) -> Result<String> {
        self.host.exec(paths::vipcast()?, args)
    }

    fn roles(&self, flags: &[&str]) -> Result<Vec<Value>> {
        let (manifest, _) = run(&self.host, &[&["manifest", "viewer"], flags].concat())?;
        documents(&manifest)
    }

    fn status(&self, flags: &[&str]) -> Result<String> {
        let kubeconfig = self.kubeconfig.display().to_string();
        self.run(&[&["status", "--cluster", "--kubeconfig", &kubeconfig], flags].concat())
    }

    /// Waits until the table has all processes, a link for each and no hidden name. Returns the link to n1.
    fn wait_link(&self, process_count: usize) -> Result<String> {
        wait::until("the viewer to see everything", TIMEOUT, || {
            let table = self.status(&[])?;
            let links: Vec<&str> = table.lines().filter_map(|line| line.strip_prefix("page    ")).collect();
            let is_complete = table.contains("default/private-refused") && !table.contains("hidden");
            ensure!(is_complete && links.len() == process_count, "the table is {table}");
            let link = links.iter().find_map(|link| link.strip_prefix("n1: "));
            Ok(link.with_context(|| format!("the table is {table}"))?.to_owned())
        })
    }
}
