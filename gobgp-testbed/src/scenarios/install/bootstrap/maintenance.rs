//! The manual's commands for Services on a kubeadm cluster: from ARP to BGP, a drain and a new password.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::json;

use super::guides::{self, SERVICES_ROLLOUT, UNINSTALL};
use super::machines::blocks;
use super::procedures::{self, CHANGES, EXAMPLE_ROUTER, PasswordBlocks, SERVICES, typing};
use super::{FIRST_NODE, SECOND_NODE};
use crate::expect::print_timing;
use crate::host::Host;
use crate::lab::{NODE_AS, Net, node_address};
use crate::parts::kubeadm::{Kubeadm, POD_TIMEOUT, Stack};
use crate::parts::node::BUSYBOX;
use crate::parts::readme::{FIRST_POOL_HOST, ROUTER, manifest_command, repository_file};
use crate::parts::router::{Neighbor, Router, RouterConfig};
use crate::site::{Site, step};
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

const OPERATIONS: &str = "docs/operate/operations.md";
/// The first address of the documented range.
const ADDRESS: &str = "10.88.0.200";
const PREFIX: &str = "10.88.0.200/32";
/// The address of the Service with the policy `Cluster`.
const SHARED_ADDRESS: &str = "10.88.0.201";
const RANGE: &str = "10.88.0.200-10.88.0.220";
/// How long a Service must keep answering beside a pod that cannot serve.
const OBSERVATION: Duration = Duration::from_secs(3);
const OLD_PASSWORD: &str = "old-secret";
const NEW_PASSWORD: &str = "new secret%s$1";
const RESTART_PASSWORD: &str = "secret of a restart";
const CHART_PASSWORD: &str = "third secret";

pub(crate) fn run(site: &mut Site) -> Result<()> {
    let neighbor = |address| Neighbor { password: Some(OLD_PASSWORD.to_owned()), ..Neighbor::new(address) };
    let neighbors = nodes().map(neighbor).to_vec();
    let router = site.router(ROUTER, RouterConfig { neighbors, ..RouterConfig::new(ROUTER) })?;
    let vip = lan::vip();
    let cluster = Kubeadm::start(site, Stack::Ipv4, vip, &manifest_command(&["pod", "--arp"], vip)?)?;
    let client = &site.lab.client;

    step("from ARP to BGP", || move_from_arp(&cluster, client))?;
    step("a Local Service", || expose_on_worker(&cluster, &router))?;
    step("vipcast drain alone", || drain_without_eviction(&cluster, &router))?;
    step("the documented drain", || drain_as_documented(&cluster, &router))?;
    step("faulty changes", || stop_at_first_pod(&cluster, client))?;
    step("a new password", || rotate_password(&cluster, &router, client))?;
    step("a pod that starts after the Secret's change", || rotate_with_restart(&cluster, &router, client))?;
    step("a new password with the chart", || rotate_with_chart(&cluster, &router, client))
}

fn nodes() -> [IpAddr; 2] {
    [FIRST_NODE, SECOND_NODE].map(node_address)
}

fn bgp_options(peers: &str) -> String {
    format!("--addressRange {RANGE} --bgp --localAS {NODE_AS} --bgppeers {peers}")
}

fn peer() -> String {
    format!("{}:{}:x", ROUTER.address(), ROUTER.asn())
}

/// Requests a file from the web server behind `address`.
fn request(client: &Host, address: &str) -> Result<()> {
    client.exec("curl", &["-fsS", "--max-time", "2", &format!("http://{address}/etc/hostname")]).map(drop)
}

fn wait_for_answer(client: &Host, address: &str) -> Result<()> {
    wait::until(&format!("{address} to answer"), TIMEOUT, || request(client, address))
}

fn services_pod(cluster: &Kubeadm, node: &str) -> Result<String> {
    let selectors = format!("-l app.kubernetes.io/name=vipcast-services --field-selector spec.nodeName={node}");
    Ok(cluster.kubectl(&format!("-n kube-system get pods {selectors} -o name"))?.trim().to_owned())
}

/// A Service of an installation with ARP must answer at its old address until it gets a routed one.
fn move_from_arp(cluster: &Kubeadm, client: &Host) -> Result<()> {
    // Both nodes become workers, so that a pod has somewhere to go.
    cluster.kubectl("taint node n1 node-role.kubernetes.io/control-plane-")?;
    let labels = "node-role.kubernetes.io/control-plane- node.kubernetes.io/exclude-from-external-load-balancers-";
    cluster.kubectl(&format!("label node n1 {labels}"))?;

    cluster.control_plane.run(&manifest_command(&["services"], lan::vip())?)?;
    cluster.wait(SERVICES_ROLLOUT)?;
    cluster.wait("wait serviceaccount/default --for=create")?;
    cluster.kubectl(&format!("run first --image {BUSYBOX} -- httpd -f"))?;
    cluster.kubectl("expose pod first --name web --port 80 --type LoadBalancer")?;
    cluster.wait("wait pod/first --for=condition=Ready")?;
    let lan_address = Net::Data.v4(FIRST_POOL_HOST).to_string();
    wait_for_answer(client, &lan_address)?;

    install_with_password(cluster, &format!("--arp {}", bgp_options(&peer())))?;
    wait::holds("the old address answering", OBSERVATION, || request(client, &lan_address))?;
    guides::follow(&cluster.control_plane, CHANGES, "Replacing a range")?;
    wait_for_answer(client, ADDRESS)?;
    procedures::follow(&cluster.control_plane, SERVICES, &bgp_options(&peer()))?;
    request(client, ADDRESS)?;
    cluster.wait("delete service/web pod/first --now")
}

/// Stores the password with the commands that the generator prints. Its newline must be no finding.
fn install_with_password(cluster: &Kubeadm, options: &str) -> Result<()> {
    let generate = format!("vipcast manifest services {options}");
    let notes = cluster.control_plane.run(&format!("{generate} 2>&1 >/dev/null"))?;
    let commands: Vec<&str> = notes.lines().filter_map(|line| line.strip_prefix("#   ")).collect();
    ensure!(!commands.is_empty(), "the generator has printed no commands: {notes}");
    cluster.control_plane.run(&typing(OLD_PASSWORD, &commands.join("\n")))?;
    procedures::follow(&cluster.control_plane, SERVICES, options)?;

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

/// A second router without its password and a wrong AS each take one pod down. The other keeps serving.
fn stop_at_first_pod(cluster: &Kubeadm, client: &Host) -> Result<()> {
    let without_password = format!("{},{EXAMPLE_ROUTER}:65001:x", peer());
    let wrong_as = format!("{}:65099:x", ROUTER.address());
    for peers in [without_password, wrong_as] {
        let commands = procedures::commands(SERVICES, &bgp_options(&peers))?.replace("--timeout 5m", "--timeout 30s");
        let error = cluster.control_plane.run(&commands).err().with_context(|| format!("{peers} has rolled out"))?;
        ensure!(error.to_string().contains("1 out of 2 new pods"), "the rollout has not stopped at one pod: {error}");
        wait::holds("the Service answering", OBSERVATION, || request(client, SHARED_ADDRESS))?;
        procedures::follow(&cluster.control_plane, SERVICES, &bgp_options(&peer()))?;
    }
    Ok(())
}

/// Stores a password under this key of the Secret.
fn store_password(cluster: &Kubeadm, key: &str, password: &str) -> Result<()> {
    let store = PasswordBlocks::read()?.store_in_secret.replace(&format!("bgp-{EXAMPLE_ROUTER}"), key);
    cluster.control_plane.run(&typing(password, &store)).map(drop)
}

fn rotate_password(cluster: &Kubeadm, router: &Router, client: &Host) -> Result<()> {
    let key = format!("bgp-{}", ROUTER.address());
    let read_secret = || cluster.kubectl("-n kube-system get secret vipcast -o jsonpath={.data}");
    let before = read_secret()?;
    ensure!(store_password(cluster, &key, "").is_err() && read_secret()? == before, "an empty password was stored");
    rotate(cluster, router, client, &key, NEW_PASSWORD)
}

/// The new pod never logs a change, and has no session until the router changes. The wait must end nevertheless.
fn rotate_with_restart(cluster: &Kubeadm, router: &Router, client: &Host) -> Result<()> {
    store_password(cluster, &format!("bgp-{}", ROUTER.address()), RESTART_PASSWORD)?;
    cluster.wait(&format!("-n kube-system delete {}", services_pod(cluster, "n2")?))?;
    let output = cluster.control_plane.run(&PasswordBlocks::read()?.wait_for_pods)?;
    ensure!(output.contains("2 of 2 pods"), "the block has printed {output}");

    nodes().into_iter().try_for_each(|node| router.set_password(node, RESTART_PASSWORD))?;
    cluster.wait(SERVICES_ROLLOUT)?;
    nodes().into_iter().try_for_each(|node| router.wait_established(node, TIMEOUT))?;
    wait_for_answer(client, SHARED_ADDRESS)
}

/// Replaces the generated DaemonSet with the example of the chart's README, whose pods read another key.
fn rotate_with_chart(cluster: &Kubeadm, router: &Router, client: &Host) -> Result<()> {
    let node = &cluster.control_plane;
    let readme = repository_file("docs/chart/README.md")?;
    let mut examples = readme.split("```yaml\n").skip(1).filter_map(|rest| rest.split("```").next());
    let values = examples.find(|block| block.contains("passwordFile")).context("no example for BGP")?;
    let values = values.replace(EXAMPLE_ROUTER, &ROUTER.address().to_string());
    node.write("values.yaml", &values.replace("65001", &ROUTER.asn().to_string()))?;
    guides::prepare(node)?;
    guides::follow(node, UNINSTALL, "Generated Services")?;
    store_password(cluster, "router", RESTART_PASSWORD)?;
    let settings = format!("--values values.yaml --set servicesOnly=true,addressRange={RANGE}");
    node.run(&format!("helm install vipcast docs/chart -n kube-system {settings}"))?;
    cluster.wait(SERVICES_ROLLOUT)?;

    // No pod reads this key, so the wait must give up. Without its pauses, it does so sooner.
    store_password(cluster, &format!("bgp-{}", ROUTER.address()), CHART_PASSWORD)?;
    let wait = procedures::with_stand_in("sleep", ":", &PasswordBlocks::read()?.wait_for_pods);
    let error = node.run(&wait).err().context("the wait has succeeded for a key that no pod reads")?;
    ensure!(error.to_string().contains("0 of 2 pods"), "the wait has failed for another reason: {error}");
    rotate(cluster, router, client, "router", CHART_PASSWORD)
}

/// The blocks must also end if they are pasted again. The router can then change its password.
fn rotate(cluster: &Kubeadm, router: &Router, client: &Host, key: &str, password: &str) -> Result<()> {
    let markers = || nodes().into_iter().map(|node| router.session_marker(node)).collect::<Result<Vec<_>>>();
    let old_sessions = markers()?;
    for _ in 0..2 {
        store_password(cluster, key, password)?;
        let output = cluster.control_plane.run(&PasswordBlocks::read()?.wait_for_pods)?;
        ensure!(output.contains("2 of 2 pods"), "the block has printed {output}");
    }
    ensure!(markers()? == old_sessions, "a session has ended before the router's change");
    request(client, SHARED_ADDRESS)?;

    let changed = clock::now();
    nodes().into_iter().try_for_each(|node| router.set_password(node, password))?;
    wait::until("new sessions", TIMEOUT, || {
        ensure!(markers()?.iter().all(|marker| !old_sessions.contains(marker)), "an old session remains");
        nodes().into_iter().try_for_each(|node| router.wait_established(node, TIMEOUT))
    })?;
    wait_for_answer(client, SHARED_ADDRESS)?;
    print_timing("from the router's change to the client's answer", clock::since(changed));
    Ok(())
}
