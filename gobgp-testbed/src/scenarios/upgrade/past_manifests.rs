//! Runs manifests from past kube-vip versions.

use std::fs;

use anyhow::{Context, Result};

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{MAIN_SLICE, start_md5_router};
use crate::lab::{Net, VIP, node_address};
use crate::lan;
use crate::parts::api::LEASES;
use crate::parts::kubelet::Kubelet;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::service::{Service, ready_on};
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::manifests::{account, first_document, golden, kubelet};
use crate::wait::TIMEOUT;

/// The BGP password of the manifests that also peer with BIRD.
const PASSWORD: &str = "Sesame";

/// The manifests in tests/golden/inputs.
const PAST_VERSIONS: [&str; 8] = [
    "0.1-start-config",
    "0.3-start",
    "0.3.7-manager",
    "0.3.7-daemonset",
    "1.2.3-pod",
    "1.2.3-daemonset",
    "1.2.3-services",
    "kubespray-arp",
];

/// Each manifest starts on a node, announces the VIP and shuts down cleanly.
pub(super) fn past_versions(cluster: &mut Cluster) -> Result<()> {
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = start_md5_router(&mut cluster.site, RouterKind::Bird, PASSWORD)?;

    // Only the Services manifest announces this Service.
    let service = Service::at(&cluster.api(1)?, "web", &VIP.to_string())?;
    service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
    for file in PAST_VERSIONS {
        // Each stands for another cluster, in which no control plane has reserved the address.
        cluster.delete_all(LEASES)?;
        let text = fs::read_to_string(golden(&format!("inputs/{file}.yaml")))?;
        let object = first_document(&text)?;
        let kubelet = prepare_node(cluster, &text)?;
        let process = kubelet.start(&object).with_context(|| file.to_owned())?;
        let outcome = expect_announced_until_exit(cluster, &text, &process, &gobgpd, &bird);
        outcome.with_context(|| format!("{file}:\n{}", process.output()))?;
    }

    println!(
        "    figure: {} manifests of kube-vip, from 0.1 to 1.2.3, run with only the image changed",
        PAST_VERSIONS.len()
    );
    Ok(())
}

/// Waits for the announcements that `manifest` configures, stops the process, and checks that it cleaned up.
fn expect_announced_until_exit(
    cluster: &Cluster,
    manifest: &str,
    process: &Process,
    gobgpd: &Router,
    bird: &Router,
) -> Result<()> {
    // The golden inputs use the LAN's VIP only with ARP, and the password only for their session with BIRD.
    let uses_arp = manifest.contains(&lan::vip().to_string());
    if uses_arp {
        process.wait_log(&event("garp_sent"), TIMEOUT)?;
    } else {
        gobgpd.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    }
    if manifest.contains(PASSWORD) {
        bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    }

    process.terminate(TIMEOUT)?;
    cluster.site.node(1)?.expect_unbound(Net::Data.device(), lan::vip())?;
    gobgpd.wait_gone(PREFIX, None, TIMEOUT)
}

/// Prepares node 1 with the files that the manifest mounts, or with a service account if it mounts no kubeconfig.
fn prepare_node(cluster: &Cluster, manifest: &str) -> Result<Kubelet> {
    let kubelet = kubelet(cluster, 1)?;
    kubelet.write("/etc/kube-vip/config.yaml", &fs::read_to_string(golden("inputs/0.1-config.yaml"))?)?;
    if manifest.contains("admin.conf") {
        return Ok(kubelet);
    }

    // Early static pods mounted no kubeconfig either, so they get the service account too.
    cluster.api(1)?.grant_kube_vip_role_to("kube-vip")?;
    Ok(kubelet.account(account(cluster, "kube-vip", 1)?))
}
