//! Members that run from the output of `vipcast manifest` and `vipcast sample`.

use anyhow::{Context, Result};

use super::{MEMBER_PORT, PING_INTERVAL, PREFERRED, SECRET, wait_other_responder};
use crate::clock;
use crate::events::event;
use crate::host::Host;
use crate::lab::Net;
use crate::lan::vip;
use crate::parts::kubelet::Kubelet;
use crate::parts::probe::Probe;
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::{NEIGHBOR, management_address, neighbor_host};
use crate::scenarios::manifests::{documents, run};
use crate::site::Site;

/// Runs the members from generated configuration files and manifests only.
pub(super) fn generated_manifests(site: &mut Site) -> Result<()> {
    const KEY: &str = "/etc/kube-vip/members.key";
    let neighbor = neighbor_host(site)?;
    let probe = Probe::start(&neighbor, vip(), PING_INTERVAL)?;
    let started = clock::now();
    let member = |number: u8| format!("n{number}:{}:{MEMBER_PORT}", management_address(number));
    let mut pods = Vec::new();
    for number in 1..=3 {
        let node = site.node(number)?.clone();
        let others: Vec<String> = (1..=3).filter(|other| *other != number).map(member).collect();
        let args = format!(
            "--arp --interface {} --vip {} --localPeer {} --remotePeers {} --startAsLeader={} --memberKeyFile {KEY}",
            Net::Data.device(),
            vip(),
            member(number),
            others.join(","),
            number == PREFERRED,
        );
        let kubelet = Kubelet::new(&node)?;
        kubelet.write(KEY, SECRET)?;

        // n1 gets its settings from the manifest, and the others from a generated file.
        let manifest = if number == 1 {
            stdout_of(&node, &format!("manifest pod {args}"))?
        } else {
            let file = stdout_of(
                &node,
                &format!("sample config {args} --lbPort 443 --lbBackends {}:80", Net::Data.v4(NEIGHBOR)),
            )?;
            kubelet.write("/etc/kube-vip/config.yaml", &file)?;
            stdout_of(&node, "sample manifest")?
        };
        pods.push(kubelet.start(documents(&manifest)?.first().context("no manifest is printed")?)?);
    }

    // The preferred member leads, and another takes over when it is killed.
    probe.wait_reply(PREFERRED, started, TIMEOUT)?;
    let preferred = pods.get(1).context("no second pod")?;
    preferred.wait_log(&event("balancer_listening"), TIMEOUT)?;
    let killed = clock::now();
    preferred.kill();
    wait_other_responder(&probe, PREFERRED, killed).map(drop)
}

/// Runs vipcast with space-separated arguments, and returns its standard output.
fn stdout_of(node: &Host, command_line: &str) -> Result<String> {
    let args: Vec<&str> = command_line.split(' ').collect();
    let (stdout, _) = run(node, &args)?;
    Ok(stdout)
}
