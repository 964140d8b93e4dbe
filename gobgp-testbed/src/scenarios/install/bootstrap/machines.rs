//! Bootstrap on full nodes, called machines, that run containerd, kubelet and kubeadm.

use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use super::guides::{CONTROL_PLANE, LAN};
use super::{FIRST_NODE, SECOND_NODE, THIRD_NODE};
use crate::expect::print_timing;
use crate::lab::{Net, node_ipv4, node_numbers};
use crate::outcome::{SetupFailed, timing};
use crate::parts::apiserver;
use crate::parts::kubeadm::POD_TIMEOUT;
use crate::parts::node::{self, Node, PREFLIGHT};
use crate::parts::probe::Probe;
use crate::parts::readme::{adapt_range, repository_file};
use crate::parts::router::RouterKind;
use crate::site::Site;
use crate::support::manifests::first_document;
use crate::support::markdown;
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

const FAILOVER: &str = "docs/concepts/failover.md";
/// How many control-plane nodes the guides set up.
pub(super) const CONTROL_PLANE_SIZE: u8 = 3;
pub(super) const PING_INTERVAL: Duration = Duration::from_millis(10);
/// The example address and interface in the documentation.
const ADDRESS: &str = "192.168.0.75";
const INTERFACE: &str = "ens192";
/// The longest outage: the lease duration and a margin. Heartbeats normally allow an earlier takeover, but that has to
/// wait if etcd loses its leader with the node.
const FAILOVER_BOUND: Duration = Duration::from_millis(5500);
/// The `--failbackDelay` of the failover page.
const FAILBACK_DELAY: Duration = Duration::from_secs(60);

/// Sets up three control-plane nodes with the commands of docs/install/lan.md, and powers the leader off.
pub(crate) fn as_documented(site: &mut Site) -> Result<()> {
    // BIRD's host is the default gateway of the nodes and the client. BIRD itself is not needed.
    site.router_host(RouterKind::Bird)?;
    let machines = start_machines(site, CONTROL_PLANE_SIZE)?;
    let [first, others @ ..] = &machines[..] else { bail!("there are no machines") };
    let [install, init] = &blocks(LAN, "Control-plane VIP", "sh")?[..] else { bail!("expected two steps in {LAN}") };
    let (_, init_args) = init.split_once("sudo kubeadm init").context("the page has no kubeadm init")?;
    let create_account = blocks(CONTROL_PLANE, "kubeadm", "sh")?.concat();
    let status_command = blocks(LAN, "Status", "sh")?.concat();

    // Each node gets the static pod before `kubeadm init` or `kubeadm join`. A unit test shows that the Cluster API
    // example has the same pod as the guide, apart from the interface, which is left to vipcast here.
    first.run(install)?;
    let join = init_with(first, init_args)?;
    first.run(&create_account)?;
    for machine in others {
        install_cluster_api_files(machine)?;
        machine.run(&format!("{join} {PREFLIGHT}"))?;
    }
    wait::until("the other nodes to be healthy", TIMEOUT, || {
        let status = first.run(&status_command)?;
        ensure!(
            status.contains("held by this node, n1") && status.contains("healthy candidates: n2, n3"),
            "the status is {status}"
        );
        Ok(())
    })?;

    expect_failover(site, first)?;
    let [second, third] = others else { bail!("expected two machines") };
    try_a_move(site, second, third)?;
    fail_back(second, third)
}

/// Drains the leader as the failover page does. The other machine must take over without a lost ping.
fn try_a_move(site: &Site, second: &Node, third: &Node) -> Result<()> {
    let [drain, undrain] = &blocks(FAILOVER, "Trying a move", "sh")?[..] else {
        bail!("expected a drain and its reversal")
    };
    let does_second_lead = second.run("vipcast status")?.contains("held by this node");
    let (leader, successor) = if does_second_lead { (second, THIRD_NODE) } else { (third, SECOND_NODE) };
    let has_successor = format!("vipcast status | grep 'failover by heartbeats; successors: .*n{successor}'");
    wait::until("the leader to have a successor", TIMEOUT, || leader.run(&has_successor))?;
    let probe = probe_vip(site)?;
    wait::until("a reply", TIMEOUT, || probe.replies()?.pop().context("there is none"))?;

    let drained = clock::now();
    let output = leader.run(drain)?;
    ensure!(output.contains(&format!("held by n{successor}")), "the commands have printed {output}");
    leader.run(undrain)?;
    probe.wait_reply(successor, clock::now(), TIMEOUT)?;
    let lost = probe.lost(drained)?;
    timing!(lost == 0, "the drain has lost {lost} pings");
    Ok(())
}

/// Sets the failover page's priorities. The second node must take the VIP back after the delay.
fn fail_back(second: &Node, third: &Node) -> Result<()> {
    let install = blocks(FAILOVER, "Node priority", "sh")?.concat();
    let install = install.replace("cp1", "n2").replace("cp2", "n3");
    let wait_for_status = |machine: &Node, pattern: &str, limit| {
        wait::until(&format!("{pattern:?} in the status"), limit, || {
            machine.run(&format!("vipcast status | grep '{pattern}'"))
        })
    };

    // The second node restarts last, which leaves the VIP on the third.
    for (machine, priority) in [(third, 150), (second, 200)] {
        machine.run(&format!("{} --yes", install.trim()))?;
        wait_for_status(machine, &format!("rank.*{priority}"), POD_TIMEOUT)?;
        wait::until("the new pod to be ready", TIMEOUT, || machine.run("vipcast status --ready"))?;
    }
    wait_for_status(third, "held by this node", TIMEOUT)?;
    wait_for_status(second, "held by this node", FAILBACK_DELAY + TIMEOUT).map(drop)
}

/// Writes the files of the Cluster API example, as clusterctl and cloud-init would.
fn install_cluster_api_files(machine: &Node) -> Result<()> {
    let template = repository_file("docs/examples/cluster-api.yaml")?
        .replace("${CONTROL_PLANE_ENDPOINT_IP}", &lan::vip().to_string())
        .replace("${VIP_NETWORK_INTERFACE:=\"\"}", "\"\"")
        .replace("${VIPCAST_IMAGE}", concat!("vipcast:", env!("CARGO_PKG_VERSION")));
    let control_plane = first_document(&template)?;
    let files = control_plane.pointer("/spec/kubeadmConfigSpec/files").and_then(Value::as_array);
    for file in files.context("the example has no files")? {
        let field = |name: &str| file.get(name).and_then(Value::as_str).with_context(|| format!("no {name} in {file}"));
        let path = field("path")?;
        machine.run(&format!("install -D -m {} /dev/null {path}", field("permissions")?))?;
        machine.write(path, field("content")?)?;
    }
    Ok(())
}

/// Powers off the first node, which leads. Another node must serve the API at the VIP.
fn expect_failover(site: &Site, leader: &Node) -> Result<()> {
    let probe = probe_vip(site)?;
    probe.wait_reply(FIRST_NODE, Duration::ZERO, TIMEOUT)?;

    let powered_off = clock::now();
    site.lab.power_off(site.node(FIRST_NODE)?)?;
    leader.power_off();
    wait::until("another machine to answer", TIMEOUT, || {
        let replies = probe.replies_by_node(powered_off)?;
        let has_successor = replies.keys().any(|node| matches!(node, Some(SECOND_NODE | THIRD_NODE)));
        ensure!(has_successor, "the replies are {replies:?}");
        Ok(())
    })?;
    let outage = probe.longest_gap(powered_off, clock::now())?;
    print_timing("outage after power loss on the first node", outage);
    timing!(outage < FAILOVER_BOUND, "the outage lasted {outage:?}");

    let url = format!("https://{}:{}/readyz", lan::vip(), apiserver::PORT);
    wait::until("the API server behind the address", TIMEOUT, || site.lab.client.exec("curl", &["-fsSk", &url]))?;
    Ok(())
}

/// Pings the VIP from the client.
pub(super) fn probe_vip(site: &Site) -> Result<Probe> {
    Probe::start(&site.lab.client, lan::vip(), PING_INTERVAL)
}

/// A document's text with this lab's address and interface.
fn adapt_to_lab(text: &str) -> String {
    adapt_range(text).replace(ADDRESS, &lan::vip().to_string()).replace(INTERFACE, Net::Data.device())
}

/// Runs `kubeadm init` with these arguments, and returns the join command for control-plane nodes.
pub(super) fn init_with(machine: &Node, args: &str) -> Result<String> {
    let output = machine.run(&format!("kubeadm init {PREFLIGHT} {args}"))?;
    // kubeadm prints each join command as a paragraph. Only the one for control-plane nodes has a certificate key.
    let join = output.split("\n\n").find(|part| part.contains("--certificate-key"));
    join.map(str::to_owned).with_context(|| format!("no join command in the output: {output}"))
}

/// Starts `count` nodes and imports the Kubernetes and vipcast images.
pub(super) fn start_machines(site: &mut Site, count: u8) -> Result<Vec<Node>> {
    let hosts_file: String = node_numbers().map(|number| format!("{} n{number}\n", node_ipv4(number))).collect();
    let machines = (1..=count)
        .map(|number| site.full_node(number, &hosts_file).context(SetupFailed))
        .collect::<Result<Vec<_>>>()?;
    let images = [node::kubernetes_images, node::vipcast_image];
    node::import(site.lab.run.dir(), &images, &machines.iter().collect::<Vec<_>>())?;
    Ok(machines)
}

/// A section's code blocks in this language, with this lab's address and interface.
pub(in crate::scenarios::install) fn blocks(page: &str, section: &str, language: &str) -> Result<Vec<String>> {
    Ok(markdown::blocks(page, section, language)?.iter().map(|block| adapt_to_lab(block)).collect())
}
