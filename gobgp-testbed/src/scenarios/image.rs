//! Scenario 59: vipcast in a root file system with only its binary and the pod's mounts.

use std::fs;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{VIP, node_address};
use crate::parts::healthz::{Healthz, Response};
use crate::parts::kubelet::Kubelet;
use crate::parts::router::{Conf, Kind};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::PREFIX;

/// Scenarios that run vipcast as the container image does.
pub(super) const IMAGE: &[Scenario] = &[
    Scenario {
        name: "59-image-life",
        description: "empty root, insecure kubeconfig, HTTP check: vipcast leads, hands over and exits cleanly",
        run: Run::Cluster(lifecycle),
    },
    Scenario {
        name: "59-image-https",
        description: "empty root, HTTPS check without a CA: public CAs are trusted and the cluster CA is not",
        run: Run::Cluster(https),
    },
    Scenario {
        name: "59-image-name",
        description: "a health check whose host name resolves to the VIP is reported and never sent, even by the leader",
        run: Run::Cluster(name_resolves_to_vip),
    },
];

/// A host name that resolves to the VIP.
const ENDPOINT: &str = "cp.example";
const KUBECONFIG: &str = "/etc/kubernetes/admin.conf";
const HEALTH_CHECK_FLAG: &str = "controlPlaneHealthCheckAddress";

fn lifecycle(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let node = |cluster: &Cluster, number: u8| -> Result<(Healthz, Process)> {
        let check = Healthz::start(cluster.site.node(number)?, Response::Healthy)?;

        // Use a host name that only the hosts file resolves.
        let url = Healthz::url().replace("127.0.0.1", "localhost");
        let spec = cluster.spec(number, &[&bird])?.flag(HEALTH_CHECK_FLAG, url);
        let vipcast = start(cluster, number, spec, |text, ca| {
            text.replace(&format!("certificate-authority: {ca}"), "insecure-skip-tls-verify: true")
        })?;
        Ok((check, vipcast))
    };

    let (_first_check, first) = node(cluster, 1)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    let (_second_check, second) = node(cluster, 2)?;
    first.wait_log(&event("candidates_changed").field_has("nodes", "n2"), TIMEOUT)?;

    first.terminate(TIMEOUT)?;
    first.wait_log(&event("handover_complete"), TIMEOUT)?;
    ensure!(event("shutdown_complete").matches(&first.log().tail(1)), "{}", first.output());
    cluster.wait_holder("n2", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(2), TIMEOUT)?;
    second.alive()
}

fn https(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let local_url = format!("https://{}:6443/readyz", crate::lab::Net::Management.v4(11));
    let vipcast =
        start(cluster, 1, cluster.spec(1, &[&bird])?.flag(HEALTH_CHECK_FLAG, local_url), |text, _| text.to_owned())?;
    let line = vipcast.wait_log(&event("health_check_invalid"), TIMEOUT)?;
    ensure!(line.contains("UnknownIssuer") && line.contains("--controlPlaneHealthCheckCAPath"), "{line}");
    Ok(())
}

fn name_resolves_to_vip(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;

    // Simulate an address left by a former leader, so that a request to the VIP would succeed.
    cluster.site.node(1)?.ip(&format!("address add {VIP}/32 dev lo"))?;
    let url = format!("https://{ENDPOINT}:6443/readyz");
    let spec = cluster.spec(1, &[&bird])?.flag(HEALTH_CHECK_FLAG, url);
    let spec = spec.flag("controlPlaneHealthCheckCAPath", cluster.pki.ca.display());
    let spec = spec.flag("controlPlaneHealthCheckServerName", "kubernetes");
    let vipcast = start(cluster, 1, spec, |text, _| text.to_owned())?;
    vipcast.wait_log(&event("health_check_invalid").field_has("reason", ENDPOINT).field_has("reason", VIP), TIMEOUT)?;
    vipcast.never_logged(&event("healthy"))
}

/// Starts a static pod with the arguments of `spec`. `change` receives the kubeconfig and the CA path, and returns the
/// kubeconfig to mount.
fn start(cluster: &Cluster, number: u8, spec: Spec, change: fn(&str, &str) -> String) -> Result<Process> {
    let kubelet = Kubelet::new(cluster.site.node(number)?)?;
    let text = fs::read_to_string(cluster.kubeconfig(number)?)?;
    kubelet.write(KUBECONFIG, &change(&text, &cluster.pki.ca.display().to_string()))?;
    kubelet.start(&pod(&spec.flag("k8sConfigPath", KUBECONFIG)))
}

fn pod(spec: &Spec) -> Value {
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
