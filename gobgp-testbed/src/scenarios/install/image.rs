//! Scenario 59: vipcast in a root file system with only its binary and the pod's mounts.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{VIP, management_address, node_address};
use crate::parts::apiserver::PORT;
use crate::parts::healthz::{Healthz, Response};
use crate::parts::kubelet::Kubelet;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::TIMEOUT;

/// A host name that resolves to the VIP.
const ENDPOINT: &str = "cp.example";
/// The path of the kubeconfig on the node and in the pod.
const KUBECONFIG: &str = "/etc/kubernetes/admin.conf";
const HEALTH_CHECK_FLAG: &str = "controlPlaneHealthCheckAddress";

/// How the mounted kubeconfig treats the API server's certificate.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum ServerTrust {
    ClusterCa,
    SkipVerification,
}

/// Starts a mock health endpoint and a pod that checks it. Dropping either stops it.
fn start_with_health_check(cluster: &Cluster, number: u8, router: &Router) -> Result<(Healthz, Process)> {
    let check = Healthz::start(cluster.site.node(number)?, Response::Healthy)?;

    // Use a host name that only the hosts file resolves.
    let url = Healthz::url().replace("127.0.0.1", "localhost");
    let spec = cluster.spec(number, &[router])?.flag(HEALTH_CHECK_FLAG, url);
    let vipcast = start_pod(cluster, number, spec, ServerTrust::SkipVerification)?;
    Ok((check, vipcast))
}

/// n1 leads and hands over to n2 on SIGTERM. Neither needs a file outside its mounts.
pub(super) fn lifecycle(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let (_n1_check, n1) = start_with_health_check(cluster, 1, &bird)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    let (_n2_check, n2) = start_with_health_check(cluster, 2, &bird)?;
    n1.wait_log(&event("candidates_changed").field_has("nodes", "n2"), TIMEOUT)?;

    n1.terminate(TIMEOUT)?;
    n1.wait_log(&event("handover_complete"), TIMEOUT)?;
    let last_line = n1.log().tail(1);
    ensure!(event("shutdown_complete").matches(&last_line), "the log does not end with the shutdown: {}", n1.output());
    cluster.wait_holder("n2", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(2), TIMEOUT)?;
    n2.alive()
}

/// A health check without a configured CA does not trust the API server, although the kubeconfig has the cluster's CA.
pub(super) fn https(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let local_url = format!("https://{}:{PORT}/readyz", management_address(1));
    let spec = cluster.spec(1, &[&bird])?.flag(HEALTH_CHECK_FLAG, local_url);
    let vipcast = start_pod(cluster, 1, spec, ServerTrust::ClusterCa)?;

    let line = vipcast.wait_log(&event("health_check_invalid"), TIMEOUT)?;
    ensure!(
        line.contains("UnknownIssuer") && line.contains("--controlPlaneHealthCheckCAPath"),
        "the log line is {line}"
    );
    Ok(())
}

/// A health check through the VIP would test the leader instead of this node, so vipcast reports it as invalid.
pub(super) fn name_resolves_to_vip(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;

    // Simulate an address left by a former leader, so that a request to the VIP would succeed.
    cluster.site.node(1)?.ip(&format!("address add {VIP}/32 dev lo"))?;
    let url = format!("https://{ENDPOINT}:{PORT}/readyz");
    let spec = cluster
        .spec(1, &[&bird])?
        .flag(HEALTH_CHECK_FLAG, url)
        .flag("controlPlaneHealthCheckCAPath", cluster.pki.ca.display())
        .flag("controlPlaneHealthCheckServerName", "kubernetes");
    let vipcast = start_pod(cluster, 1, spec, ServerTrust::ClusterCa)?;

    vipcast.wait_log(&event("health_check_invalid").field_has("reason", ENDPOINT).field_has("reason", VIP), TIMEOUT)?;
    vipcast.never_logged(&event("healthy"))
}

/// Starts a static pod with the arguments of `spec`.
fn start_pod(cluster: &Cluster, number: u8, spec: VipcastSpec, trust: ServerTrust) -> Result<Process> {
    let mut kubeconfig = fs::read_to_string(cluster.kubeconfig(number)?)?;
    if trust == ServerTrust::SkipVerification {
        let ca_line = format!("certificate-authority: {}", cluster.pki.ca.display());
        kubeconfig = kubeconfig.replace(&ca_line, "insecure-skip-tls-verify: true");
    }

    let kubelet = Kubelet::new(cluster.site.node(number)?)?;
    kubelet.write(KUBECONFIG, &kubeconfig)?;
    kubelet.start(&pod(&spec.flag("k8sConfigPath", KUBECONFIG)))
}

/// A static pod that mounts only the kubeconfig, and resolves [`ENDPOINT`] to the VIP.
fn pod(spec: &VipcastSpec) -> Value {
    json!({"spec": {
        "hostNetwork": true,
        "hostAliases": [{"ip": VIP, "hostnames": [ENDPOINT]}],
        "containers": [{
            "args": spec.args(),
            "securityContext": {"capabilities": {"add": ["NET_ADMIN", "NET_RAW"], "drop": ["ALL"]}},
            "volumeMounts": [{"name": "kubeconfig", "mountPath": KUBECONFIG, "readOnly": true}],
        }],
        "volumes": [{"name": "kubeconfig", "hostPath": {"path": KUBECONFIG, "type": "File"}}],
    }})
}
