//! The manual's commands for a drain and a new BGP password, on a kubeadm cluster whose Services use BGP.

use std::net::IpAddr;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use super::guides::SERVICES_ROLLOUT;
use super::machines::blocks;
use super::{FIRST_NODE, SECOND_NODE};
use crate::expect::print_timing;
use crate::lab::node_address;
use crate::parts::kubeadm::{Kubeadm, POD_TIMEOUT, Stack};
use crate::parts::node::BUSYBOX;
use crate::parts::readme::{ROUTER, manifest_command};
use crate::parts::router::{Neighbor, Router, RouterConfig};
use crate::site::{Site, step};
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

pub(super) const OPERATIONS: &str = "docs/operate/operations.md";
/// The router of the manual's examples.
pub(super) const EXAMPLE_ROUTER: &str = "10.77.0.1";
/// The first address of the documented range.
const ADDRESS: &str = "10.88.0.200";
const PREFIX: &str = "10.88.0.200/32";
const OLD_PASSWORD: &str = "old-secret";
const NEW_PASSWORD: &str = "new secret%s$1";

pub(crate) fn run(site: &mut Site) -> Result<()> {
    let neighbor = |address| Neighbor { password: Some(OLD_PASSWORD.to_owned()), ..Neighbor::new(address) };
    let neighbors = nodes().map(neighbor).to_vec();
    let router = site.router(ROUTER, RouterConfig { neighbors, ..RouterConfig::new(ROUTER) })?;
    let vip = lan::vip();
    let cluster = Kubeadm::start(site, Stack::Ipv4, vip, &manifest_command(&["pod", "--arp"], vip)?)?;

    step("a stored password", || install_with_password(&cluster))?;
    step("a Local Service", || expose_on_worker(&cluster, &router))?;
    step("vipcast drain alone", || drain_without_eviction(&cluster, &router))?;
    step("the documented drain", || drain_as_documented(&cluster, &router))?;
    step("a new password", || rotate_password(&cluster, &router))
}

fn nodes() -> [IpAddr; 2] {
    [FIRST_NODE, SECOND_NODE].map(node_address)
}

/// Runs `commands` as if the user typed `line`, Enter and Ctrl-D.
pub(super) fn typing(line: &str, commands: &str) -> String {
    format!("printf '%s\\n' '{line}' | {{\n{commands}\n}}")
}

fn services_pod(cluster: &Kubeadm, node: &str) -> Result<String> {
    let selectors = format!("-l app.kubernetes.io/name=vipcast-services --field-selector spec.nodeName={node}");
    Ok(cluster.kubectl(&format!("-n kube-system get pods {selectors} -o name"))?.trim().to_owned())
}

/// Stores the password with the commands that the generator prints. Its newline must be no finding.
fn install_with_password(cluster: &Kubeadm) -> Result<()> {
    // Both nodes become workers, so that a pod has somewhere to go.
    cluster.kubectl("taint node n1 node-role.kubernetes.io/control-plane-")?;
    let labels = "node-role.kubernetes.io/control-plane- node.kubernetes.io/exclude-from-external-load-balancers-";
    cluster.kubectl(&format!("label node n1 {labels}"))?;

    let peer = format!("{}:{}", ROUTER.address(), ROUTER.asn());
    let install = manifest_command(&["services", "--bgp"], lan::vip())?.replace(&peer, &format!("{peer}:x"));
    let (generate, _apply) = install.split_once('|').context("the install command has no pipe")?;
    let notes = cluster.control_plane.run(&format!("{generate} 2>&1 >/dev/null"))?;
    let commands: Vec<&str> = notes.lines().filter_map(|line| line.strip_prefix("#   ")).collect();
    ensure!(!commands.is_empty(), "the generator has printed no commands: {notes}");
    cluster.control_plane.run(&typing(OLD_PASSWORD, &commands.join("\n")))?;
    cluster.control_plane.run(&install)?;
    cluster.wait(SERVICES_ROLLOUT)?;

    let pod = services_pod(cluster, "n2")?;
    let report = cluster.kubectl(&format!("-n kube-system exec {pod} -- /vipcast check || [ $? = 2 ]"))?;
    println!("{report}");
    let status = cluster.kubectl(&format!("-n kube-system exec {pod} -- /vipcast status --json"))?;
    ensure!(!status.contains("config_warning") && !report.contains("newline"), "the password is a finding: {status}");
    Ok(())
}

/// Starts a Service with the policy Local, whose only pod is on n2.
fn expose_on_worker(cluster: &Kubeadm, router: &Router) -> Result<()> {
    let labels = json!({"app": "web"});
    let container = json!({"name": "web", "image": BUSYBOX, "args": ["httpd", "-f"]});
    let pod = json!({"terminationGracePeriodSeconds": 1, "containers": [container]});
    cluster.kubectl("cordon n1")?;
    cluster.apply(&json!({
        "apiVersion": "apps/v1", "kind": "Deployment", "metadata": {"name": "web"},
        "spec": {"selector": {"matchLabels": labels}, "template": {"metadata": {"labels": labels}, "spec": pod}},
    }))?;
    cluster.wait("rollout status deployment/web")?;
    cluster.kubectl("uncordon n1")?;
    for (name, policy) in [("web", "Local"), ("shared", "Cluster")] {
        cluster.apply(&json!({
            "apiVersion": "v1", "kind": "Service", "metadata": {"name": name},
            "spec": {"type": "LoadBalancer", "externalTrafficPolicy": policy, "selector": labels, "ports": [{"port": 80}]},
        }))?;
        cluster.wait(&format!("wait service/{name} --for=jsonpath='{{.status.loadBalancer.ingress[0].ip}}'"))?;
    }
    router.wait_best(PREFIX, node_address(SECOND_NODE), TIMEOUT).map(drop)
}

/// The command succeeds as it always has, and names only the address that is down.
fn drain_without_eviction(cluster: &Kubeadm, router: &Router) -> Result<()> {
    let output = cluster.worker.run("vipcast drain")?;
    let warnings: Vec<&str> = output.lines().filter(|line| line.starts_with("warning")).collect();
    let is_named = matches!(warnings[..], [line] if line.contains("default/web") && line.contains(ADDRESS));
    ensure!(is_named, "the drain has printed {output}");
    router.wait_gone(PREFIX, None, TIMEOUT)?;

    let status = cluster.worker.run("vipcast status")?;
    println!("{output}{status}");
    ensure!(status.contains("[last_node_drained]"), "the status is\n{status}");
    cluster.worker.run("vipcast undrain")?;
    router.wait_best(PREFIX, node_address(SECOND_NODE), TIMEOUT).map(drop)
}

fn drain_as_documented(cluster: &Kubeadm, router: &Router) -> Result<()> {
    let [drain, undo] = &blocks(OPERATIONS, "Draining", "sh")?[..] else { bail!("expected two blocks") };
    let output = cluster.control_plane.run(&drain.replace("NODE", "n2"))?;
    ensure!(output.contains("n2 is drained") && !output.contains("warning"), "the drain has printed {output}");
    router.wait_best(PREFIX, node_address(FIRST_NODE), POD_TIMEOUT)?;

    let output = cluster.control_plane.run(&undo.replace("NODE", "n2"))?;
    ensure!(output.contains("n2 is not drained") && output.contains("uncordoned"), "the way back has printed {output}");
    Ok(())
}

/// Once the block has ended, the router can change its password.
fn rotate_password(cluster: &Kubeadm, router: &Router) -> Result<()> {
    let [secret, _] = &blocks(OPERATIONS, "Rotating", "sh")?[..] else { bail!("expected two blocks") };
    let markers = || nodes().into_iter().map(|node| router.session_marker(node)).collect::<Result<Vec<_>>>();
    let old_sessions = markers()?;
    cluster.control_plane.write("rotate.sh", &secret.replace(EXAMPLE_ROUTER, &ROUTER.address().to_string()))?;
    let rotate = format!("timeout {} sh rotate.sh", POD_TIMEOUT.as_secs());
    let output = cluster.control_plane.run(&typing(NEW_PASSWORD, &rotate))?;
    ensure!(output.matches("password_changed").count() == nodes().len(), "the block has printed {output}");
    ensure!(markers()? == old_sessions, "a session has ended before the router's change");

    let changed = clock::now();
    nodes().into_iter().try_for_each(|node| router.set_password(node, NEW_PASSWORD))?;
    wait::until("new sessions", TIMEOUT, || {
        ensure!(markers()?.iter().all(|marker| !old_sessions.contains(marker)), "an old session remains");
        nodes().into_iter().try_for_each(|node| router.wait_established(node, TIMEOUT))
    })?;
    router.wait_best(PREFIX, node_address(FIRST_NODE), TIMEOUT)?;
    print_timing("from the router's change to the route", clock::now().saturating_sub(changed));
    Ok(())
}
