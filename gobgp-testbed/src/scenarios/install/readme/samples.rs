//! Compares the samples of output in the README and the guides with what their commands print.

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::lab::node_numbers;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::process::Process;
use crate::scenarios::install::bootstrap::machines::blocks;
use crate::support::manifests::{first_document, kubelet, run};
use crate::support::markdown::leading_arguments;
use crate::wait::{self, TIMEOUT};

/// The leader in the samples.
const LEADER: u8 = 1;
/// The line of a sample that stands for omitted lines.
const OMISSION: &str = "…";
const LAN_GUIDE: &str = "docs/install/lan.md";

/// Starts the README's `pod` on three nodes, and returns the processes once the leader prints the README's sample.
pub(super) fn start_and_compare(cluster: &mut Cluster, pod: &Value) -> Result<Vec<Process>> {
    // The README's router has the address and the AS of the lab's GoBGP, and BFD.
    let host = cluster.site.router_host(RouterKind::Gobgpd)?;
    let conf = RouterConfig { asn: RouterKind::Gobgpd.asn(), ..RouterConfig::new(RouterKind::Bird).with_bfd() };
    let router = cluster.site.router_on(&host, RouterKind::Bird, conf)?;
    let sample = blocks("README.md", "Quick start", "text")?.concat();
    let pods = start_pods(cluster, pod, &["/vipcast", "status", "--cluster"], &sample)?;
    router.stop()?;
    Ok(pods)
}

/// The pod that `install` writes in the guide for one LAN must print that guide's sample.
pub(in crate::scenarios::install) fn one_lan(cluster: &mut Cluster) -> Result<()> {
    let steps = blocks(LAN_GUIDE, "Control-plane VIP", "sh")?;
    let install = steps.first().context("the guide has no commands")?;
    let args = leading_arguments(&install.replace("sudo vipcast install", "manifest pod"));
    let (yaml, _stderr) = run(&cluster.site.lab.ops, &Vec::from_iter(args.iter().map(String::as_str)))?;
    let sample = blocks(LAN_GUIDE, "Status", "text")?.concat();
    start_pods(cluster, &first_document(&yaml)?, &["/vipcast", "status"], &sample).map(drop)
}

/// Starts `pod` on three nodes, and waits until `command` prints `sample` on the leader.
fn start_pods(cluster: &mut Cluster, pod: &Value, command: &[&str], sample: &str) -> Result<Vec<Process>> {
    let leader_kubelet = kubelet(cluster, LEADER)?;
    let leader = leader_kubelet.start(pod)?;
    cluster.wait_leader(TIMEOUT)?;
    let followers = node_numbers().filter(|number| *number != LEADER);
    let mut pods: Vec<_> = followers.map(|number| kubelet(cluster, number)?.start(pod)).collect::<Result<_>>()?;
    wait_for(sample, || leader_kubelet.exec(&leader, command))?;
    pods.push(leader);
    Ok(pods)
}

/// Repeats a command until it prints `sample`.
pub(in crate::scenarios::install) fn wait_for(sample: &str, command: impl Fn() -> Result<String>) -> Result<()> {
    let mut output = String::new();
    let result = wait::until("the documented output", TIMEOUT, || {
        output = command()?;
        compare(sample, &output)
    });
    println!("{output}");
    result
}

/// The output must have the sample's lines in their order, and other lines only at an omission.
fn compare(sample: &str, output: &str) -> Result<()> {
    let mut lines = output.lines().map(stable_words);
    let mut may_skip = false;
    for line in sample.lines() {
        if line == OMISSION {
            may_skip = true;
            continue;
        }
        let expected = stable_words(line);
        let is_found = if may_skip { lines.any(|line| line == expected) } else { lines.next() == Some(expected) };
        ensure!(is_found, "it lacks {line:?} at that place");
        may_skip = false;
    }
    ensure!(may_skip || lines.next().is_none(), "it has further lines");
    Ok(())
}

/// The words of a line, without what differs between runs: the numbers of durations, and the order of a list of nodes.
fn stable_words(line: &str) -> Vec<&str> {
    let mut words = Vec::new();
    for word in line.split([' ', ',']).filter(|word| !word.is_empty()) {
        // A duration has minutes only on a slow machine.
        if word == "min" {
            words.pop();
            continue;
        }
        if word == "s" {
            words.pop();
        }
        words.push(word);
    }
    if let Some(label) = words.iter().position(|word| ["candidates:", "successors:"].contains(word)) {
        words.split_at_mut(label + 1).1.sort_unstable();
    }
    words
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_sample_may_differ_only_in_times_and_marked_omissions() {
        let output = "time now\nlease  n1, 2.5 s ago\n\n1 of 1 up\n";
        assert!(compare("…\nlease n1, 40 s ago\n…\n1 of 1 up\n", output).is_ok());
        assert!(compare("…\nlease n1, 1 min 5 s ago\n…", output).is_ok());
        for sample in ["lease n1, 2.5 s ago\n…", "…\nlease n2, 2.5 s ago\n…", "…\n0 of 1 up", "time now"] {
            assert!(compare(sample, output).is_err(), "{sample}");
        }
    }
}
