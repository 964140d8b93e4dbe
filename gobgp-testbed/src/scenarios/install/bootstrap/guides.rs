//! Runs the commands of the guides for Helm, monitoring, upgrades and uninstalling on a kubeadm node.

use std::path::Path;

use anyhow::{Context, Result, bail, ensure};

use super::machines::blocks;
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::Node;
use crate::support::markdown;
use crate::wait;

pub(super) const CONTROL_PLANE: &str = "docs/install/control-plane.md";
pub(super) const LAN: &str = "docs/install/lan.md";
pub(super) const HELM: &str = "docs/install/helm.md";
pub(super) const UPGRADE: &str = "docs/operate/upgrading.md#upgrading";
pub(super) const UNINSTALL: &str = "docs/operate/upgrading.md#uninstalling";
const MONITORING: &str = "docs/operate/monitoring.md";
/// How the names of the control plane's pods start. The manifests keep kube-vip's names.
pub(super) const CONTROL_PLANE_PODS: &str = "kube-vip";
/// How the names of the pods start that serve only Services.
pub(super) const SERVICES_PODS: &str = "vipcast-services";
/// Waits until those pods are ready.
pub(super) const SERVICES_ROLLOUT: &str = "-n kube-system rollout status daemonset vipcast-services";
/// The image that the nodes start with.
pub(super) const CURRENT_IMAGE: &str = "docker.io/library/vipcast:0.1.0";
/// The same image, as the chart and `manifest` name it.
pub(super) const DEFAULT_IMAGE: &str = "vipcast:0.1.0";
/// The image to upgrade to. The guides write `NEW` for the next version, which happens to be a valid tag.
pub(super) const NEW_IMAGE: &str = "docker.io/library/vipcast:NEW";
/// Debian builds Prometheus without this mechanism, so a file of targets takes its place.
const POD_DISCOVERY: &str = "kubernetes_sd_configs: [{role: pod, namespaces: {names: [kube-system]}}]";
/// A jq filter that gives a list of pods the labels of that mechanism.
const POD_TARGETS: &str = r#"[.items[] | select(.status.podIP) | {targets: [.status.podIP], labels: {
    __meta_kubernetes_pod_container_name: .spec.containers[0].name,
    __meta_kubernetes_pod_label_app_kubernetes_io_name: (.metadata.labels["app.kubernetes.io/name"] // ""),
    __meta_kubernetes_pod_ip: .status.podIP,
    __meta_kubernetes_pod_node_name: .spec.nodeName}}]"#;

/// Gives the node the repository's `docs/` and the image to upgrade to.
pub(super) fn prepare(node: &Node) -> Result<()> {
    let docs = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs");
    node.run(&format!("cp -r {} .", docs.display()))?;
    node.run(&format!("ctr -n k8s.io images tag {CURRENT_IMAGE} {NEW_IMAGE}")).map(drop)
}

/// Runs the only shell block of a section, and returns its output.
pub(super) fn follow(node: &Node, page: &str, section: &str) -> Result<String> {
    let [commands] = &blocks(page, section, "sh")?[..] else { bail!("expected one block in {section:?} of {page}") };
    // The guides' `kubectl` commands may block without a timeout, so a shell function of the same name adds one.
    let limit = POD_TIMEOUT.as_secs();
    let script = format!("kubectl() {{ timeout {limit} kubectl \"$@\"; }}\n{commands}");
    node.run(&script).with_context(|| format!("{section:?} of {page}"))
}

/// Pastes the shell block of a section, which must print `symptom` and fail.
pub(super) fn expect_stop(node: &Node, page: &str, section: &str, symptom: &str) -> Result<()> {
    let commands = blocks(page, section, "sh")?.concat();
    // The negation also turns `set -e` off, as in an interactive shell.
    let output = node.run(&format!("! {{\n{commands}\n}} 2>&1"))?;
    ensure!(output.contains(symptom), "{section:?} of {page} has failed for another reason: {output}");
    Ok(())
}

/// Runs the command that undoes a section.
pub(super) fn undo(node: &Node, page: &str, section: &str) -> Result<()> {
    node.run(&markdown::way_back(page, section)?).map(drop)
}

/// Follows a section of the upgrade guide, and waits until the only pod of `workload` is ready with the new image.
pub(super) fn upgrade(node: &Node, section: &str, workload: &str) -> Result<()> {
    follow(node, UPGRADE, section)?;
    wait_for_image(node, workload, NEW_IMAGE)
}

/// Undoes [`upgrade`] as the guide does, and waits until the pod is ready with `image`.
pub(super) fn roll_back(node: &Node, section: &str, workload: &str, image: &str) -> Result<()> {
    undo(node, UPGRADE, section)?;
    wait_for_image(node, workload, image)
}

fn wait_for_image(node: &Node, workload: &str, image: &str) -> Result<()> {
    // One line for each pod, with its name, image and readiness.
    let format = concat!(
        "{range .items[*]}",
        "{.metadata.name} {.spec.containers[0].image} {.status.containerStatuses[0].ready}",
        r#"{"\n"}{end}"#,
    );
    wait::until(&format!("the pod to be ready with {image}"), POD_TIMEOUT, || {
        let pods = node.run(&format!("kubectl -n kube-system get pods --request-timeout 5s -o jsonpath='{format}'"))?;
        let vipcast_pods: Vec<&str> = pods.lines().filter(|line| line.starts_with(workload)).collect();
        let is_ready = matches!(vipcast_pods[..], [pod] if pod.ends_with(&format!(" {image} true")));
        ensure!(is_ready, "the pods are {vipcast_pods:?}");
        Ok(())
    })
}

/// The Prometheus job of the monitoring guide must find exactly these ports, and each must serve vipcast's metrics.
pub(super) fn expect_scrape_targets(node: &Node, expected_ports: &[&str]) -> Result<()> {
    let configs = blocks(MONITORING, "Prometheus", "yaml")?;
    let config = configs.first().with_context(|| format!("{MONITORING} has no Prometheus job"))?;
    let config = config.replace(POD_DISCOVERY, "file_sd_configs: [{files: [pods.json]}]");
    node.write("prometheus.yaml", &config)?;
    wait::until("Prometheus to discover the pods", POD_TIMEOUT, || {
        node.run(&format!("kubectl -n kube-system get pods -o json | jq '{POD_TARGETS}' >pods.json"))?;
        node.run("promtool check service-discovery --timeout=3s prometheus.yaml vipcast >targets.json")?;
        let addresses = node.run("jq -r '.[].labels.__address__ // empty' targets.json | sort")?;
        let ports: Vec<&str> = addresses.lines().filter_map(|address| address.rsplit(':').next()).collect();
        ensure!(ports == expected_ports, "the targets are {addresses}");
        for address in addresses.lines() {
            let metrics = node.run(&format!("curl -fsS http://{address}/metrics"))?;
            ensure!(metrics.contains("kube_vip_build_info"), "{address} serves {metrics}");
        }
        Ok(())
    })
}

/// Checks the first node's static pod as the upgrade guide does.
pub(super) fn check_build(node: &Node) -> Result<()> {
    let commands = blocks(UPGRADE, "Checking the build", "sh")?.concat();
    let output = node.run(&commands.replace("NODE", "n1"))?;
    let version = node.run("vipcast version")?;
    ensure!(output.starts_with(&version), "the output does not start with the build: {output}");
    Ok(())
}

/// Removes the Leases as documented, and checks that no object of vipcast remains.
pub(super) fn remove_leases(node: &Node) -> Result<()> {
    follow(node, UNINSTALL, "Leases")?;
    let kinds = "daemonsets,pods,configmaps,leases,serviceaccounts,roles,rolebindings,clusterroles,clusterrolebindings";
    let objects = node.run(&format!("kubectl get {kinds} --all-namespaces -o name"))?;
    // The objects are named after vipcast or kube-vip, except for the Leases with kube-vip's prefix "plndr".
    let leftovers: Vec<&str> = objects.lines().filter(|name| name.contains("vip") || name.contains("plndr")).collect();
    ensure!(leftovers.is_empty(), "these objects remain: {leftovers:?}");
    Ok(())
}

/// Cleans a node as documented, and checks that it has no kernel state of vipcast.
pub(super) fn clean_node(node: &Node) -> Result<()> {
    follow(node, UNINSTALL, "Nodes")?;
    // vipcast's tables, links and files have its name, and its routes and rules have protocol 118.
    let state = node.run("nft list tables; ip link; ip rule; ip route show table all; ls /run")?;
    let leftovers: Vec<&str> =
        state.lines().filter(|line| line.contains("vipcast") || line.contains("proto 118")).collect();
    ensure!(leftovers.is_empty(), "this state remains: {leftovers:?}");
    Ok(())
}
