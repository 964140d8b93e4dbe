//! The README's commands on an ordinary cluster, first with ARP and then with BGP, and the guides that follow them.
//!
//! Both modes use the same control-plane VIP, because kubeadm writes it into certificates and kubeconfigs. In BGP mode
//! the client's router prefers the advertised host route to its LAN route.

use std::collections::BTreeSet;
use std::fs;
use std::io::ErrorKind;
use std::net::{IpAddr, Ipv4Addr, SocketAddr, TcpStream};
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::json;

use super::guides::{self, HELM, SERVICES_ROLLOUT, UNINSTALL};
use super::{egress, procedures, rollouts};
use crate::expect::STATUS_PORT;
use crate::host::Host;
use crate::lab::{Net, node_address};
use crate::lan;
use crate::parts::apiserver;
use crate::parts::kubeadm::{Kubeadm, POD_TIMEOUT, Stack};
use crate::parts::readme::{FIRST_POOL_HOST, ROUTER, manifest_command};
use crate::parts::router::{Router, RouterConfig};
use crate::site::{Site, step};
use crate::wait::{self, TIMEOUT};

/// The two nodes of the cluster.
const CONTROL_PLANE: u8 = 1;
const WORKER: u8 = 2;
/// How long a connection must stay unanswered to count as filtered.
const FILTER_TIMEOUT: Duration = Duration::from_millis(300);
/// Longer than the 10 s after which kubelet detects the node's address again.
const OBSERVATION: Duration = Duration::from_secs(12);
/// The status port of a DaemonSet that serves only Services.
const SERVICES_STATUS_PORT: u16 = 2113;
/// The web Service's address in BGP mode, outside the LAN.
const ROUTED_SERVICE: IpAddr = IpAddr::V4(Ipv4Addr::new(10, 88, 0, FIRST_POOL_HOST));
/// The vipcast pods that run: the static pod, and those of the DaemonSet.
const PODS_AT_BOOTSTRAP: usize = 1;
const PODS_WITH_SERVICES: usize = 3;

/// Bootstraps a cluster with the static pod in ARP mode, and runs one step for each guide on it.
pub(crate) fn run(site: &mut Site) -> Result<()> {
    let router = site.router(ROUTER, RouterConfig::new(ROUTER))?;
    let vip = lan::vip();
    let cluster = Kubeadm::start(site, Stack::Ipv4, vip, &manifest_command(&["pod", "--arp"], vip)?)?;

    // The static pod starts before the API server, and may warn about that.
    let bootstrap_warnings = cluster.vipcast_warnings(PODS_AT_BOOTSTRAP)?;
    expect_own_etcd_address(&cluster)?;
    expect_firewall(site)?;
    expect_way_through_pod(&cluster)?;
    cluster.start_web_pod("web")?;

    let lan_service = IpAddr::from(Net::Data.v4(FIRST_POOL_HOST));
    step("ARP", || {
        expose_web_pod(&cluster, &["services"], lan_service)?;
        egress::run(site, &cluster)?;
        expect_stable_service(site, &cluster, lan_service, &bootstrap_warnings)
    })?;
    step("rollouts", || rollouts::run(site, &cluster))?;
    step("Helm", || move_to_helm(site, &cluster, lan_service))?;
    step("BGP", || move_to_bgp(site, &cluster, &router))?;
    step("upgrade and uninstall", || upgrade_and_uninstall(site, &cluster, &router))
}

/// Replaces the static pod with one in BGP mode, and exposes the web pod at a routed address.
fn move_to_bgp(site: &Site, cluster: &Kubeadm, router: &Router) -> Result<()> {
    let vip = lan::vip();
    cluster.wait("delete service web")?;
    cluster.control_plane.run(&(manifest_command(&["pod", "--bgp"], vip)? + " --arp=false --yes"))?;
    router.wait_best(&format!("{vip}/32"), node_address(CONTROL_PLANE), POD_TIMEOUT)?;
    // The pod in ARP mode has not left the VIP on the uplink.
    site.node(CONTROL_PLANE)?.expect_unbound(Net::Data.device(), vip)?;

    expose_web_pod(cluster, &["services", "--bgp"], ROUTED_SERVICE)?;
    router.wait_best(&format!("{ROUTED_SERVICE}/32"), node_address(WORKER), TIMEOUT)?;
    // These pods have started after the API server, so no warning is tolerated.
    expect_stable_service(site, cluster, ROUTED_SERVICE, &BTreeSet::new())
}

/// Removes the DaemonSet, upgrades the static pod, and removes that too. Nothing may remain on the nodes.
fn upgrade_and_uninstall(site: &Site, cluster: &Kubeadm, router: &Router) -> Result<()> {
    let vip = lan::vip();
    let prefix = format!("{vip}/32");
    guides::follow(&cluster.control_plane, UNINSTALL, "Generated Services")?;
    let upgrade = procedures::command(guides::UPGRADE, "Static pods")?;
    cluster.control_plane.run(&format!("{upgrade} --yes"))?;
    procedures::expect_exit(&cluster.control_plane, &upgrade, 0, "nothing changes")?;
    router.wait_best(&prefix, node_address(CONTROL_PLANE), TIMEOUT)?;

    // The kubeconfigs still name the VIP.
    guides::expect_stop(&cluster.control_plane, UNINSTALL, "Static pods", "admin.conf")?;
    cluster.control_plane.run(&format!("sed -i s/{vip}/{}/ /etc/kubernetes/*.conf", node_address(CONTROL_PLANE)))?;
    guides::follow(&cluster.control_plane, UNINSTALL, "Static pods")?;
    router.wait_gone(&prefix, None, POD_TIMEOUT)?;
    wait::until("the VIP to be unbound", TIMEOUT, || site.node(CONTROL_PLANE)?.expect_unbound("lo", vip))?;
    cluster.nodes().into_iter().try_for_each(guides::clean_node)
}

/// The chart replaces the generated DaemonSet beside the static pod. Every `kubectl` command goes through that
/// pod's VIP.
fn move_to_helm(site: &Site, cluster: &Kubeadm, service: IpAddr) -> Result<()> {
    guides::prepare(&cluster.control_plane)?;
    guides::follow(&cluster.control_plane, HELM, "Replacing a generated DaemonSet")?;
    cluster.wait(SERVICES_ROLLOUT)?;
    // A variable of the generated DaemonSet would override the chart's configuration.
    let variables = cluster.kubectl("-n kube-system get daemonset vipcast-services -o jsonpath={..env[*].name}")?;
    ensure!(variables.contains("config_file") && !variables.contains("svc_pool"), "the variables are {variables}");

    // The chart's pod on the control-plane node has its own socket and port.
    let status = cluster.control_plane.run("vipcast status --json")?;
    ensure!(status.contains("\"other_processes\""), "the node has only one process: {status}");
    guides::check_build(&cluster.control_plane)?;
    cluster.control_plane.run(&format!("curl -fsS http://127.0.0.1:{SERVICES_STATUS_PORT}/readyz"))?;
    let url = format!("http://{service}/hostname");
    wait::until("the Service to answer", TIMEOUT, || site.lab.client.exec("curl", &["-fsS", "--max-time", "5", &url]))?;

    // A worker has only the socket for Services.
    wait::until("the worker's status", TIMEOUT, || cluster.worker.run("vipcast status"))?;
    guides::follow(&cluster.control_plane, UNINSTALL, "Helm").map(drop)
}

/// kubeadm signs etcd's peer certificate for the node's own address, even while the VIP is bound.
fn expect_own_etcd_address(cluster: &Kubeadm) -> Result<()> {
    let names = cluster.control_plane.run(
        "for certificate in etcd-ca etcd-peer; do
             kubeadm init phase certs $certificate --cert-dir ~/pki --kubernetes-version $(kubeadm version -o short) >&2
         done
         openssl x509 -noout -ext subjectAltName -in pki/etcd/peer.crt",
    )?;
    ensure!(
        names.contains(&format!("IP Address:{},", node_address(CONTROL_PLANE))),
        "etcd's peer certificate has {names}"
    );
    Ok(())
}

/// The worker has no control socket yet, like a host on which SELinux keeps it inside the pod.
fn expect_way_through_pod(cluster: &Kubeadm) -> Result<()> {
    let output = cluster.worker.run("! vipcast drain 2>&1")?;
    ensure!(output.contains("kubectl -n kube-system exec POD -- /vipcast"), "the drain has printed {output}");
    Ok(())
}

/// Both nodes drop connections to a port that the firewall does not list.
fn expect_firewall(site: &Site) -> Result<()> {
    for address in [CONTROL_PLANE, WORKER].map(|number| SocketAddr::new(node_address(number), STATUS_PORT)) {
        let result = site.lab.client.in_namespace(|| Ok(TcpStream::connect_timeout(&address, FILTER_TIMEOUT)))?;
        ensure!(result.is_err_and(|error| error.kind() == ErrorKind::TimedOut), "{address} is not filtered");
    }
    Ok(())
}

/// Runs the README's command with these arguments, and exposes the web pod, which must get `address` from the pool.
fn expose_web_pod(cluster: &Kubeadm, arguments: &[&str], address: IpAddr) -> Result<()> {
    cluster.control_plane.run(&manifest_command(arguments, lan::vip())?)?;
    cluster.wait(SERVICES_ROLLOUT)?;
    cluster.apply(&json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "web"},
        "spec": {"type": "LoadBalancer", "selector": {"app": "web"}, "ports": [{"port": 80, "targetPort": 8080}]},
    }))?;
    cluster.wait(&format!("wait service/web --for=jsonpath='{{.status.loadBalancer.ingress[0].ip}}'={address}"))
}

/// Both VIPs keep answering the client, no Node address changes, and vipcast logs only `tolerated_warnings`.
fn expect_stable_service(
    site: &Site,
    cluster: &Kubeadm,
    service: IpAddr,
    tolerated_warnings: &BTreeSet<String>,
) -> Result<()> {
    let client = &site.lab.client;
    let ca = client.file("ca.crt").display().to_string();
    fs::write(&ca, cluster.control_plane.run("cat /etc/kubernetes/pki/ca.crt")?)?;
    wait::until("both VIPs to answer", TIMEOUT, || expect_both_answer(client, &ca, service))?;
    wait::holds("both VIPs answering", OBSERVATION, || expect_both_answer(client, &ca, service))?;
    cluster.expect_own_node_addresses()?;
    let mut warnings = &cluster.vipcast_warnings(PODS_WITH_SERVICES)? - tolerated_warnings;
    // The cluster keeps its VIP on the LAN when it moves to BGP, which vipcast rightly reports.
    if service == ROUTED_SERVICE {
        warnings.retain(|line| !line.contains("code=\"vip_on_link\""));
    }
    ensure!(warnings.is_empty(), "vipcast logged warnings: {warnings:#?}");
    Ok(())
}

/// Sends one request to the API server at the control-plane VIP, and one to the web pod at `service`.
fn expect_both_answer(client: &Host, ca_path: &str, service: IpAddr) -> Result<()> {
    let get = |url: String| client.exec("curl", &["-fsS", "--max-time", "5", "--cacert", ca_path, &url]);
    let api_response = get(format!("https://{}:{}/version", lan::vip(), apiserver::PORT))?;
    let web_response = get(format!("http://{service}/hostname"))?;
    let is_expected = api_response.contains("gitVersion") && web_response.trim() == "web";
    ensure!(is_expected, "unexpected responses: {api_response:?} and {web_response:?}");
    Ok(())
}
