//! Renews and replaces `admin.conf` under a static pod that the kubelet runs.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::json;

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::print_timing;
use crate::lab::{VIP, node_address};
use crate::outcome::SetupFailed;
use crate::parts::api::VIPCAST_USER;
use crate::parts::apiserver;
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::{self, Node};
use crate::parts::pki::KeyPairFiles;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::{PREFIX, step};
use crate::wait::{self, TIMEOUT};

const NODE: u8 = 1;
/// The timeout for an API server to start.
const API_START: Duration = Duration::from_secs(120);
const ADMIN_CONF: &str = "/etc/kubernetes/admin.conf";
/// The validity of the certificate that expires during the scenario.
const LIFETIME: Duration = Duration::from_secs(45);
/// Longer than vipcast needs to decide on an exit.
const OBSERVATION: Duration = Duration::from_secs(16);

/// The pod restarts when the certificate of a replaced file expires, and at no other time.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    for server in cluster.servers.iter_mut().skip(1) {
        server.kill();
    }
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let wait_for_route = |limit| bird.wait_best(PREFIX, node_address(NODE), limit).map(drop);
    let hosts_line = format!("{} n{NODE}\n", node_address(NODE));
    let machine = &cluster.site.full_node(NODE, &hosts_line).context(SetupFailed)?;
    let images = [node::kubernetes_images, node::vipcast_image];
    step("node images", || node::import(cluster.site.lab.run.dir(), &images, &[machine]))?;

    // A restart would not help with an expired certificate in the node's current file.
    write_in_place(cluster, machine, &cluster.pki.expired_client(VIPCAST_USER)?)?;
    start_pod(machine)?;
    wait_for_finding(machine, "credentials_invalid", POD_TIMEOUT)?;
    let first = process_id(machine)?;
    wait::holds("the process to stay", OBSERVATION, || expect_process(machine, &first))?;

    let expiry = clock::now() + LIFETIME;
    write_in_place(cluster, machine, &cluster.pki.client_until(VIPCAST_USER, clock::wall() + LIFETIME)?)?;
    wait_for_route(TIMEOUT)?;
    expect_no_replacement(machine)?;

    // The pod does not see the next renewal, and works until its own certificate expires.
    machine.run(&format!("sed -i 's/^kind/kind/' {ADMIN_CONF}"))?;
    wait_for_finding(machine, "file_replaced", TIMEOUT)?;
    write_in_place(cluster, machine, &cluster.pki.client(VIPCAST_USER, None)?)?;
    let remaining = expiry.saturating_sub(clock::now() + Duration::from_secs(2));
    wait::holds("the process to stay", remaining, || expect_process(machine, &first))?;

    let second = wait::until("a new process", POD_TIMEOUT, || {
        let id = process_id(machine)?;
        ensure!(id != first, "the process is still {id}");
        Ok(id)
    })?;
    wait_for_route(TIMEOUT)?;
    print_timing("expiry to the new container's route", clock::since(expiry));
    expect_no_replacement(machine)?;

    // This tool keeps the mounted file as a backup. Neither an outage nor a starting server rejects its credentials.
    machine.run(&format!("sed -i.bak 's/^kind/kind/' {ADMIN_CONF}"))?;
    wait_for_finding(machine, "file_replaced", TIMEOUT)?;
    let server = cluster.server(NODE)?;
    server.kill();
    wait::holds("the process to stay", OBSERVATION, || expect_process(machine, &second))?;
    server.restart()?;
    server.wait_ready(API_START)?;
    wait_for_route(TIMEOUT)?;
    expect_process(machine, &second)
}

/// Installs the generated manifest, and starts a kubelet that runs only static pods.
fn start_pod(machine: &Node) -> Result<()> {
    let manifest = machine.run(&format!(
        "mkdir -p /etc/kubernetes/manifests /var/lib/kubelet
         vipcast manifest pod --interface lo --address {VIP} --controlplane --leaderElection --bgp --localAS 65000 \
         --bgppeers 10.77.0.2:65002 | tee /etc/kubernetes/manifests/kube-vip.yaml"
    ))?;
    let mut paths = manifest.lines().filter_map(|line| line.trim().strip_prefix("path: "));
    ensure!(paths.all(|path| [ADMIN_CONF, "/run/vipcast"].contains(&path)), "the pod mounts more: {manifest}");

    let config = json!({
        "apiVersion": "kubelet.config.k8s.io/v1beta1", "kind": "KubeletConfiguration", "enableServer": false,
        "staticPodPath": "/etc/kubernetes/manifests",
        "authentication": {"webhook": {"enabled": false}}, "authorization": {"mode": "AlwaysAllow"},
    });
    machine.write("/var/lib/kubelet/config.yaml", &config.to_string())?;
    machine.write("/var/lib/kubelet/kubeadm-flags.env", "KUBELET_KUBEADM_ARGS='--kubeconfig= --bootstrap-kubeconfig='")
}

/// Writes `admin.conf` as `kubeadm certs renew` does: in place, and with the certificates embedded.
fn write_in_place(cluster: &Cluster, machine: &Node, client: &KeyPairFiles) -> Result<()> {
    let [ca, certificate, key] =
        [&cluster.pki.ca, &client.certificate, &client.key].map(|file| format!("$(base64 -w 0 {})", file.display()));
    let server = format!("https://{VIP}:{}", apiserver::PORT);
    let text = format!(
        "apiVersion: v1\nkind: Config\ncurrent-context: a\ncontexts: [{{name: a, context: {{cluster: a, user: a}}}}]\n\
         clusters: [{{name: a, cluster: {{server: '{server}', certificate-authority-data: {ca}}}}}]\n\
         users: [{{name: a, user: {{client-certificate-data: {certificate}, client-key-data: {key}}}}}]"
    );
    machine.run(&format!("echo \"{text}\" >{ADMIN_CONF}")).map(drop)
}

fn process_id(machine: &Node) -> Result<String> {
    machine.run("pgrep --full '^/[a-z-]+ manager$'")
}

fn expect_process(machine: &Node, expected: &str) -> Result<()> {
    ensure!(process_id(machine)? == expected, "the container has restarted");
    Ok(())
}

/// The status of a node with an error has another exit code.
fn status(machine: &Node) -> Result<String> {
    let status = machine.run("vipcast status --json || true")?;
    ensure!(status.contains("\"node\""), "there is no status: {status}");
    Ok(status)
}

fn wait_for_finding(machine: &Node, code: &str, limit: Duration) -> Result<()> {
    wait::until(&format!("the finding {code}"), limit, || {
        let status = status(machine)?;
        ensure!(status.contains(code), "the status is {status}");
        Ok(())
    })
}

fn expect_no_replacement(machine: &Node) -> Result<()> {
    let status = status(machine)?;
    ensure!(!status.contains("file_replaced"), "the status is {status}");
    Ok(())
}
