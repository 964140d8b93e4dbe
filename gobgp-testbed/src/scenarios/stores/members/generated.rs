//! Members that run from the output of `vipcast manifest` and `vipcast sample`.

use std::collections::BTreeMap;

use anyhow::{Context, Result};
use serde_json::Value;

use super::{PING_INTERVAL, PREFERRED, SECRET, wait_other_responder};
use crate::clock;
use crate::events::event;
use crate::expect::{NEIGHBOR, neighbor_host};
use crate::host::Host;
use crate::lab::{Net, node_numbers};
use crate::lan::vip;
use crate::parts::kubelet::Kubelet;
use crate::parts::probe::Probe;
use crate::parts::vipcast::member_peer;
use crate::site::Site;
use crate::support::manifests::{first_document, run};
use crate::wait::TIMEOUT;

/// The path of the key file on each node, as `sample config` has it by default.
const KEY_FILE: &str = "/etc/kube-vip/member.key";
/// The member whose settings are all in its manifest.
const MANIFEST_NODE: u8 = 1;

/// Runs the members from generated configuration files and manifests only.
pub(crate) fn generated_manifests(site: &mut Site) -> Result<()> {
    let neighbor = neighbor_host(site)?;
    let probe = Probe::start(&neighbor, vip(), PING_INTERVAL)?;
    let mut prepared = Vec::new();
    for number in node_numbers() {
        prepared.push((number, prepare_pod(site.node(number)?, number)?));
    }

    // The preference applies only if all members start within a lease duration.
    let started = clock::now();
    let mut pods = BTreeMap::new();
    for (number, (kubelet, pod)) in &prepared {
        pods.insert(*number, kubelet.start(pod)?);
    }

    // The preferred member leads, and another takes over when it is killed. That needs a quorum of a member with a
    // sample file and one with a manifest, and so the same key on both.
    probe.wait_reply(PREFERRED, started, TIMEOUT)?;
    let preferred_pod = pods.get(&PREFERRED).context("the preferred member has no pod")?;
    preferred_pod.wait_log(&event("balancer_listening"), TIMEOUT)?;
    let killed_at = clock::now();
    preferred_pod.kill();
    wait_other_responder(&probe, PREFERRED, killed_at).map(drop)
}

/// Generates a member's pod. Except on [`MANIFEST_NODE`], its settings come from a generated file, which also configures a
/// load balancer.
fn prepare_pod(node: &Host, number: u8) -> Result<(Kubelet, Value)> {
    let args = member_args(number);
    let kubelet = Kubelet::new(node)?;
    kubelet.write(KEY_FILE, SECRET)?;

    let manifest = if number == MANIFEST_NODE {
        stdout_of(node, &format!("manifest pod {args} --memberKeyFile {KEY_FILE}"))?
    } else {
        let backend = Net::Data.v4(NEIGHBOR);
        let file = stdout_of(node, &format!("sample config {args} --lbPort 443 --lbBackends {backend}:80"))?;
        kubelet.write("/etc/kube-vip/config.yaml", &file)?;
        stdout_of(node, "sample manifest")?
    };
    Ok((kubelet, first_document(&manifest)?))
}

/// The flags that make node `number` a member in ARP mode.
fn member_args(number: u8) -> String {
    let remote_peers: Vec<String> = node_numbers().filter(|other| *other != number).map(member_peer).collect();
    format!(
        "--arp --interface {} --vip {} --localPeer {} --remotePeers {} --startAsLeader={}",
        Net::Data.device(),
        vip(),
        member_peer(number),
        remote_peers.join(","),
        number == PREFERRED,
    )
}

/// Runs vipcast with space-separated arguments, and returns its standard output.
fn stdout_of(node: &Host, command_line: &str) -> Result<String> {
    let args: Vec<&str> = command_line.split(' ').collect();
    let (stdout, _) = run(node, &args)?;
    Ok(stdout)
}
