//! Runs docs/install/without-kubernetes.md on full nodes: member election, then kubeadm through the load balancer.
//!
//! In a member election, a fixed list of vipcast processes elects the leader among themselves, without Kubernetes.

use std::fs;
use std::path::Path;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::machines::{CONTROL_PLANE_SIZE, blocks, init_with, probe_vip, start_machines};
use super::{FIRST_NODE, SECOND_NODE, THIRD_NODE};
use crate::lab::{node_ipv4, node_numbers};
use crate::lan;
use crate::parts::node::{Node, PREFLIGHT};
use crate::parts::probe::Probe;
use crate::parts::router::RouterKind;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};

pub(super) const PAGE: &str = "docs/install/without-kubernetes.md";
pub(super) const SECTION: &str = "Member election";
/// The addresses of the members in the guide.
const DOCUMENTED_MEMBERS: [&str; 3] = ["192.168.0.70", "192.168.0.71", "192.168.0.72"];
/// The port of the guide's load balancer.
pub(super) const BALANCER_PORT: u16 = 8443;

/// Elects a leader among three members, adds the load balancer, and runs `kubeadm init` and `kubeadm join` through it.
pub(crate) fn as_documented(site: &mut Site) -> Result<()> {
    // BIRD's host is the default gateway of the nodes and the client. BIRD itself is not needed.
    site.router_host(RouterKind::Bird)?;
    let probe = probe_vip(site)?;
    let machines = start_machines(site, CONTROL_PLANE_SIZE)?;
    let [first, second, _] = &machines[..] else { bail!("there are no machines") };
    start_members(site, &machines, &probe)?;

    let configs = blocks(PAGE, "Bootstrapping", "yaml")?;
    let commands = blocks(PAGE, "Bootstrapping", "sh")?;
    let [balancer] = &configs[..] else { bail!("expected one bootstrap configuration in {PAGE}") };
    let [init] = &commands[..] else { bail!("expected one bootstrap command in {PAGE}") };
    let [restart] = &blocks(PAGE, "Restarting members", "sh")?[..] else {
        bail!("expected one restart command in {PAGE}")
    };

    // Restart in reverse order, so that the first node does not become the leader.
    for machine in machines.iter().rev() {
        machine.run(&format!("cat >>/etc/vipcast.yaml <<'EOF'\n{balancer}EOF\n{restart}"))?;
    }

    // kubeadm reaches the API servers through the VIP.
    let (_, init_args) = init.split_once("sudo kubeadm init").context("the page has no kubeadm init")?;
    let join = init_with(first, init_args)?;
    second.run(&format!("{join} {PREFLIGHT}"))?;
    let url = format!("https://{}:{BALANCER_PORT}/readyz", lan::vip());
    wait::until("an API server behind the load balancer", TIMEOUT, || site.lab.client.exec("curl", &["-fsSk", &url]))?;
    Ok(())
}

/// Replaces the documented member addresses with those of the lab.
pub(super) fn adapt_members(config: &str) -> String {
    let mut config = config.to_owned();
    for (number, documented) in node_numbers().zip(DOCUMENTED_MEMBERS) {
        config = config.replace(documented, &node_ipv4(number).to_string());
    }
    config
}

/// The start of the `localPeer` line in a member's configuration.
pub(super) fn local_peer(number: u8) -> String {
    format!("localPeer: {{id: server{number}, address: {}", node_ipv4(number))
}

/// Runs the first section. The members start in reverse order, so that the node which later runs `kubeadm init` is not
/// the leader.
pub(super) fn start_members(site: &Site, machines: &[Node], probe: &Probe) -> Result<()> {
    let configs = blocks(PAGE, SECTION, "yaml")?;
    let commands = blocks(PAGE, SECTION, "sh")?;
    let [config] = &configs[..] else { bail!("expected one member configuration in {PAGE}") };
    let [create_key, install, start] = &commands[..] else { bail!("expected three blocks in {SECTION:?} of {PAGE}") };

    let examples = Path::new(env!("CARGO_MANIFEST_DIR")).join("../docs/examples");
    let shared_directory = site.lab.run.dir().join("copied");
    fs::create_dir_all(&shared_directory)?;

    let config = adapt_members(config);
    let directory = shared_directory.display();
    let examples = examples.display();
    let [first, second, third] = machines else { bail!("expected three machines") };
    // The nodes exchange the files through a shared directory.
    first.run(&format!(
        "cat >vipcast.yaml <<'EOF'\n{config}EOF\n{create_key}\ncp vipcast.yaml vipcast.key {directory}"
    ))?;

    let fetch_files = format!("cp {examples}/* {directory}/* .");
    start_member(third, THIRD_NODE, &fetch_files, install, start)?;

    // The second member to start completes the quorum.
    start_member(second, SECOND_NODE, &fetch_files, install, start)?;
    wait::until("one of the two members to own the VIP", TIMEOUT, || {
        ensure!(!probe.replies_by_node(Duration::ZERO)?.is_empty(), "no reply");
        Ok(())
    })?;

    // The last one finds a leader.
    let output = start_member(first, FIRST_NODE, &fetch_files, install, start)?;
    ensure!(output.contains("held by"), "the status names no leader: {output}");
    Ok(())
}

/// Runs `fetch_files` and the guide's blocks on the machine with this number, and returns the output of `start`.
fn start_member(machine: &Node, number: u8, fetch_files: &str, install: &str, start: &str) -> Result<String> {
    // The guide has the reader edit `localPeer` on each node.
    let set_local_peer = format!("sed -i 's/{}/{}/' vipcast.yaml", local_peer(FIRST_NODE), local_peer(number));
    machine.run(&format!("{fetch_files}\n{set_local_peer}\n{install}"))?;
    machine.run(start)
}
