//! Compares the README's samples of `status` and `status --cluster` with the output of its static pod for BGP.

use anyhow::{Context, Result, bail, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::lab::node_numbers;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::process::Process;
use crate::support::manifests::kubelet;
use crate::support::markdown::blocks;
use crate::wait::{self, TIMEOUT};

/// The leader in the samples.
const LEADER: u8 = 1;
/// The line of a sample that stands for omitted lines.
const OMISSION: &str = "…";

/// Starts `pod` on three nodes, and returns the processes once the leader prints both samples.
pub(super) fn start_and_compare(cluster: &mut Cluster, pod: &Value) -> Result<Vec<Process>> {
    let [node_sample, cluster_sample] = &blocks("README.md", "Quick start", "text")?[..] else {
        bail!("expected two samples in the README's quick start")
    };
    // The README's router has the address and the AS of the lab's GoBGP, and BFD.
    let host = cluster.site.router_host(RouterKind::Gobgpd)?;
    let conf = RouterConfig { asn: RouterKind::Gobgpd.asn(), ..RouterConfig::new(RouterKind::Bird).with_bfd() };
    let router = cluster.site.router_on(&host, RouterKind::Bird, conf)?;
    let leader_kubelet = kubelet(cluster, LEADER)?;
    let leader = leader_kubelet.start(pod)?;
    cluster.wait_leader(TIMEOUT)?;
    let followers = node_numbers().filter(|number| *number != LEADER);
    let mut pods: Vec<_> = followers.map(|number| kubelet(cluster, number)?.start(pod)).collect::<Result<_>>()?;

    for (sample, command) in
        [(node_sample, &["/vipcast", "status"][..]), (cluster_sample, &["/vipcast", "status", "--cluster"])]
    {
        wait::until(&format!("{command:?} to print the README's sample"), TIMEOUT, || {
            let output = leader_kubelet.exec(&leader, command)?;
            compare(sample, &output).with_context(|| format!("the output is\n{output}"))
        })?;
    }
    router.stop()?;
    pods.push(leader);
    Ok(pods)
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
        for sample in ["lease n1, 2.5 s ago\n…", "…\nlease n2, 2.5 s ago\n…", "…\n0 of 1 up", "time now"] {
            assert!(compare(sample, output).is_err(), "{sample}");
        }
    }
}
