//! kube-vip's procedure in kubeadm's guide to high availability: the members of the election are static pods, so only
//! the first one runs during `kubeadm init`.

use anyhow::{Context, Result, bail, ensure};

use super::FIRST_NODE;
use super::machines::{CONTROL_PLANE_SIZE, blocks, init_with, probe_vip, start_machines};
use super::members::{BALANCER_PORT, adapt_members};
use super::migration::PAGE;
use crate::expect::print_timing;
use crate::lab::{node_ipv4, node_numbers};
use crate::parts::node::{self, Node, PREFLIGHT, Terminal};
use crate::parts::router::RouterKind;
use crate::site::Site;
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

const SECTION: &str = "kube-vip 0.1";

/// Prepares three nodes, runs `kubeadm init` on the first, and joins the second.
pub(crate) fn as_documented(site: &mut Site) -> Result<()> {
    // BIRD's host is the default gateway of the nodes and the client. BIRD itself is not needed.
    site.router_host(RouterKind::Bird)?;
    let machines = start_machines(site, CONTROL_PLANE_SIZE)?;
    node::import(site.lab.run.dir(), &[node::kube_vip_image], &machines.iter().collect::<Vec<_>>())?;
    let [first, second, _] = &machines[..] else { bail!("there are no machines") };
    let [config] = &blocks(PAGE, SECTION, "yaml")?[..] else { bail!("expected one configuration in {PAGE}") };
    let [install, init] = &blocks(PAGE, SECTION, "sh")?[..] else { bail!("expected two commands in {PAGE}") };

    for (number, machine) in node_numbers().zip(&machines) {
        prepare(machine, &config_of(number, config), install)?;
    }

    let (_, init_args) = init.split_once("sudo kubeadm init").context("the page has no kubeadm init")?;
    let join = init_with(first, init_args)?;
    let probe = probe_vip(site)?;
    let join_started = probe.wait_reply(FIRST_NODE, clock::now(), TIMEOUT)?;
    second.run(&format!("{join} {PREFLIGHT}"))?;

    wait::until("the first node to hold the lease", TIMEOUT, || {
        // The node's API server serves the pod's log.
        let log = first.run("kubectl -n kube-system logs kube-vip-n1")?;
        ensure!(log.contains("lease_acquired"), "the log is {log}");
        Ok(())
    })?;
    let replies = probe.replies_by_node(join_started)?;
    ensure!(replies.keys().copied().eq([Some(FIRST_NODE)]), "the VIP has moved: {replies:?}");
    print_timing("longest gap during the join", probe.longest_gap(join_started, clock::now())?);

    let url = format!("https://{}:{BALANCER_PORT}/readyz", lan::vip());
    wait::until("an API server behind the load balancer", TIMEOUT, || site.lab.client.exec("curl", &["-fsSk", &url]))?;
    Ok(())
}

/// The documented file, which is the first node's, as the guide has the reader edit it for node `number`.
fn config_of(number: u8, documented: &str) -> String {
    let config = adapt_members(documented);
    if number == FIRST_NODE {
        return config;
    }
    // The two nodes change places between `localPeer` and `remotePeers`.
    let peer = |number| format!("{{id: server{number}, address: {}", node_ipv4(number));
    let config = config.replace(&format!("- {}", peer(number)), &format!("- {}", peer(FIRST_NODE)));
    let config = config.replace(&format!("localPeer: {}", peer(FIRST_NODE)), &format!("localPeer: {}", peer(number)));
    config.replace("startAsLeader: true", "startAsLeader: false")
}

/// Writes the configuration file and the key, and runs the `install` command with containerd in place of Docker.
fn prepare(machine: &Node, config: &str, install: &str) -> Result<()> {
    machine.run("mkdir -p /etc/kube-vip")?;
    machine.write("/etc/kube-vip/config.yaml", config)?;
    machine.write("/etc/kube-vip/member.key", &"0123456789abcdef".repeat(4))?;

    let (before, docker) = install.split_once("docker run -it --rm ").context("the page has no docker run")?;
    let (_image, docker) = docker.split_once(' ').context("the image has no arguments")?;
    let (arguments, pipeline) = docker.split_once(" |").context("the output is not installed")?;
    let generate = node::run_kube_vip_image(Terminal::Attached, arguments)?;
    machine.run(&format!("{before}{generate} |{pipeline}")).map(drop)
}
