//! Generates a static pod and runs it end to end.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{documents, kubelet, run};
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{Net, VIP, node_address};
use crate::lan;
use crate::parts::kubelet::Kubelet;
use crate::parts::probe::Probe;
use crate::parts::router::{Conf, Kind};
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::site::PREFIX;
use crate::{clock, wait};

const PASSWORD: &str = "Sesame: open, please";
const FILE: &str = "/etc/kubernetes/vipcast/bgp-10.77.0.2";

/// Printed where nothing of it exists; started with its own capabilities on three nodes, its secrets where the standard
/// error says; probed, drained and ended as kubelet does.
pub(super) fn generated(cluster: &mut Cluster) -> Result<()> {
    let (yaml, output) = run(
        &cluster.site.lab.ops,
        &[
            "manifest",
            "pod",
            "--interface",
            "lo",
            "--address",
            "10.88.0.40",
            "--controlplane",
            "--bgp",
            "--leaderElection",
            "--localAS",
            "65000",
            "--bgppeers",
            "10.77.0.1:65001::false",
            "--peerAddress",
            "10.77.0.2",
            "--peerAS",
            "65002",
            "--peerPass",
            PASSWORD,
            "--bgpPeerOptions",
            "10.77.0.1;bfd",
        ],
    )?;
    ensure!(!(yaml.clone() + &output).contains("Sesame"), "a password is printed:\n{yaml}\n{output}");
    ensure!(
        output.contains(&format!("sudo install -m 0600 /dev/stdin {FILE} ")),
        "the output does not name the secret file:\n{output}"
    );
    let pod = documents(&yaml)?.into_iter().next().context("nothing printed")?;

    let gobgpd = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let mut conf = Conf::new(Kind::Bird);
    conf.neighbors.iter_mut().for_each(|neighbor| neighbor.password = Some(PASSWORD.to_owned()));
    let bird = cluster.site.router(Kind::Bird, conf)?;
    let mut nodes = Vec::new();
    for number in 1..=3 {
        let kubelet = kubelet(cluster, number)?;
        let refused = kubelet.start(&pod).err().map(|error| error.to_string()).unwrap_or_default();
        ensure!(refused.contains("is not a directory"), "it is started without its secrets: {refused:?}");
        kubelet.write(FILE, &format!("{PASSWORD}\n"))?;
        let process = kubelet.start(&pod)?;
        nodes.push((kubelet, process));
    }
    let leader = cluster.wait_leader(TIMEOUT)?;
    gobgpd.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    cluster.site.node(leader)?.expect_address("lo", IpAddr::V4(VIP), true)?;
    for (kubelet, process) in &nodes {
        let ready = || kubelet.exec(process, &["/vipcast", "status", "--ready"]);
        wait::until("the readiness probe", TIMEOUT, ready)?;
        process.wait_log(&event("bfd_realtime"), TIMEOUT).context("SYS_NICE is not enough")?;
        ensure!(!process.output().contains("Sesame"), "a password is in the log");
    }
    let (kubelet, process) = nodes.get(usize::from(leader) - 1).context("no such node")?;
    check_beside(kubelet, process)?;
    end_of_leader(cluster, leader, process)?;
    without_api(cluster, &nodes)
}

/// The first command of kube-vip's documents, and what it prints, started with its own capabilities.
pub(super) fn in_the_lan(cluster: &mut Cluster) -> Result<()> {
    let (vip, device) = (lan::vip().to_string(), Net::Data.device());
    let line = ["manifest", "pod", "--interface", device, "--vip", &vip, "--arp", "--leaderElection"];
    let (yaml, output) = run(&cluster.site.lab.ops, &line)?;
    ensure!(output.is_empty(), "unexpected output: {output}");
    let pod = documents(&yaml)?.into_iter().next().context("nothing printed")?;
    let neighbor = cluster.site.host("neighbour", 70)?;
    let probe = Probe::start(&neighbor, lan::vip(), Duration::from_millis(10))?;
    let mut nodes = Vec::new();
    for number in 1..=3 {
        let kubelet = kubelet(cluster, number)?;
        let process = kubelet.start(&pod)?;
        wait::until("the readiness probe", TIMEOUT, || kubelet.exec(&process, &["/vipcast", "status", "--ready"]))?;
        nodes.push((kubelet, process));
    }
    let leader = cluster.wait_leader(TIMEOUT)?;
    probe.wait_reply(leader, Duration::ZERO, TIMEOUT)?;
    let (_, process) = nodes.get(usize::from(leader) - 1).context("no such node")?;
    end_of_leader(cluster, leader, process)?;
    probe.wait_reply(cluster.wait_leader(TIMEOUT)?, clock::now(), TIMEOUT).map(drop)
}

/// `vipcast check` in the pod of one that runs: the session is vipcast's own, though it was started as `/kube-vip`.
fn check_beside(kubelet: &Kubelet, process: &Process) -> Result<()> {
    let args = ["--bgp", "--leaderElection", "--interface=lo", "--address=10.88.0.40", "--bgppeers=10.77.0.1:65001"];
    let output = kubelet.exec(process, &[&["/vipcast", "check"][..], &args].concat());
    let output = output.err().context("it has no warning that one runs already")?.to_string();
    ensure!(output.contains("has a session with the running vipcast"), "{output}");
    Ok(())
}

/// SIGTERM, within the time that the pod has for it.
fn end_of_leader(cluster: &Cluster, leader: u8, process: &Process) -> Result<()> {
    process.term()?;
    let status = process.wait_exit(Duration::from_secs(30))?;
    ensure!(status.code() == Some(0), "vipcast ended with {status}");
    cluster.wait_holder_other_than(leader, TIMEOUT).map(|_| ())
}

/// A node is unready while no API server answers, and its process is alive all the same.
fn without_api(cluster: &mut Cluster, nodes: &[(Kubelet, Process)]) -> Result<()> {
    cluster.servers.iter_mut().for_each(crate::parts::apiserver::ApiServer::kill);
    let running = nodes.iter().filter(|(_, process)| process.alive().is_ok());
    for (kubelet, process) in running {
        wait::until("the readiness probe to fail", TIMEOUT, || {
            let output = kubelet.exec(process, &["/vipcast", "status", "--ready"]).err().context("it is ready")?;
            ensure!(format!("{output:#}").contains("is not ready (state: unhealthy)"), "{output:#}");
            Ok(())
        })?;
        kubelet.exec(process, &["/vipcast", "status"]).context("the liveness probe")?;
    }
    Ok(())
}
