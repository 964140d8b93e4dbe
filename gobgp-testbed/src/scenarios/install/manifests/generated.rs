//! Generates a static pod and runs it end to end.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{LO, VIP_ADDRESS, neighbor_host, start_md5_router};
use crate::lab::{Net, node_address, node_numbers};
use crate::parts::kubelet::Kubelet;
use crate::parts::probe::Probe;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::support::manifests::{first_document, kubelet, run};
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

const PASSWORD: &str = "Sesame: open, please";
/// A part of [`PASSWORD`] that no quoting or escaping changes.
const PASSWORD_FRAGMENT: &str = "Sesame";
/// The file from which the pod reads the password for BIRD.
const SECRET_FILE: &str = "/etc/kubernetes/vipcast/bgp-10.77.0.2";

/// The pod's readiness probe.
const READINESS_PROBE: [&str; 4] = ["/vipcast", "--log=8", "status", "--ready"];
/// The pod's liveness probe.
const LIVENESS_PROBE: [&str; 3] = ["/vipcast", "--log=8", "status"];
/// How long Kubernetes waits by default for a pod to stop.
const GRACE_PERIOD: Duration = Duration::from_secs(30);
const PING_INTERVAL: Duration = Duration::from_millis(10);

/// A running static pod, and the kubelet that started it.
struct Pod {
    kubelet: Kubelet,
    process: Process,
}

impl Pod {
    fn probe_readiness(&self) -> Result<()> {
        self.kubelet.exec(&self.process, &READINESS_PROBE).map(drop)
    }

    fn wait_ready(&self) -> Result<()> {
        wait::until("the readiness probe", TIMEOUT, || self.probe_readiness())
    }
}

/// The pod of a node, from a list that starts with n1's.
fn pod_on(pods: &[Pod], node: u8) -> Result<&Pod> {
    pods.get(usize::from(node) - 1).context("no such node")
}

/// Generates a static pod with a BGP password, and checks that the output names the secret file but not the password.
fn generate_pod(cluster: &Cluster) -> Result<Value> {
    // gobgpd is a peer with BFD, and BIRD is one with a password.
    let command = "manifest pod --interface lo --address 10.88.0.40 --controlplane --bgp --leaderElection \
        --localAS 65000 --bgppeers 10.77.0.1:65001::false --peerAddress 10.77.0.2 --peerAS 65002";
    let mut args: Vec<&str> = command.split_whitespace().collect();
    args.extend(["--peerPass", PASSWORD, "--bgpPeerOptions", "10.77.0.1;bfd"]);
    // This gives the daemon a finding, which `check` must quote.
    args.extend(["--bgpHoldTimer", "30"]);
    let (yaml, output) = run(&cluster.site.lab.ops, &args)?;

    let shows_password = yaml.contains(PASSWORD_FRAGMENT) || output.contains(PASSWORD_FRAGMENT);
    ensure!(!shows_password, "a password is printed:\n{yaml}\n{output}");
    ensure!(
        output.contains(&format!("sudo install -m 0600 /dev/stdin {SECRET_FILE} ")),
        "the output does not name the secret file:\n{output}"
    );
    first_document(&yaml)
}

/// Generates the manifest on a host outside the cluster and runs it on three nodes, with the secret file that stderr
/// describes. Probes and stops the pods as the kubelet would.
pub(crate) fn bgp_mode(cluster: &mut Cluster) -> Result<()> {
    let manifest = generate_pod(cluster)?;

    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = start_md5_router(&mut cluster.site, RouterKind::Bird, PASSWORD)?;

    let mut pods = Vec::new();
    for number in node_numbers() {
        pods.push(start_with_secret(cluster, number, &manifest)?);
    }

    // The leader advertises to both routers, and every pod is ready.
    let leader = cluster.wait_leader(TIMEOUT)?;
    gobgpd.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(leader), TIMEOUT)?;
    cluster.site.node(leader)?.expect_bound(LO, VIP_ADDRESS)?;
    for pod in &pods {
        pod.wait_ready()?;
        // The pod's capabilities must let the BFD thread use real-time scheduling.
        pod.process.wait_log(&event("bfd_realtime"), TIMEOUT).context("SYS_NICE is not enough")?;
        ensure!(!pod.process.output().contains(PASSWORD_FRAGMENT), "a password is in the log");
    }

    let leader_pod = pod_on(&pods, leader)?;
    check_inside_pod(leader_pod)?;
    stop_leader(cluster, leader, &leader_pod.process)?;
    expect_unready_without_api(cluster, &pods)
}

/// Checks that the pod does not start without its secret file. Then writes the file and starts the pod.
fn start_with_secret(cluster: &Cluster, number: u8, manifest: &Value) -> Result<Pod> {
    let kubelet = kubelet(cluster, number)?;
    let error = kubelet.start(manifest).err().context("the pod started without its secrets")?;
    // The directory that the pod mounts for its secrets does not exist yet.
    ensure!(error.to_string().contains("is not a directory"), "the pod failed for another reason: {error}");

    kubelet.write(SECRET_FILE, &format!("{PASSWORD}\n"))?;
    let process = kubelet.start(manifest)?;
    Ok(Pod { kubelet, process })
}

/// Runs the pod generated by the first command in kube-vip's documentation.
pub(crate) fn arp_mode(cluster: &mut Cluster) -> Result<()> {
    let vip = lan::vip().to_string();
    let device = Net::Data.device();
    let args = ["manifest", "pod", "--interface", device, "--vip", &vip, "--arp", "--leaderElection"];
    let (yaml, output) = run(&cluster.site.lab.ops, &args)?;
    ensure!(output.is_empty(), "unexpected output: {output}");
    let manifest = first_document(&yaml)?;

    let neighbor = neighbor_host(&mut cluster.site)?;
    let probe = Probe::start(&neighbor, lan::vip(), PING_INTERVAL)?;
    let mut pods = Vec::new();
    for number in node_numbers() {
        let kubelet = kubelet(cluster, number)?;
        let process = kubelet.start(&manifest)?;
        let pod = Pod { kubelet, process };
        pod.wait_ready()?;
        pods.push(pod);
    }

    let leader = cluster.wait_leader(TIMEOUT)?;
    probe.wait_reply(leader, Duration::ZERO, TIMEOUT)?;
    stop_leader(cluster, leader, &pod_on(&pods, leader)?.process)?;
    let successor = cluster.wait_leader(TIMEOUT)?;
    probe.wait_reply(successor, clock::now(), TIMEOUT).map(drop)
}

/// `vipcast check` inside a running pod recognises the daemon's session, although the daemon was started as
/// `/kube-vip`.
fn check_inside_pod(pod: &Pod) -> Result<()> {
    let args = ["--bgp", "--leaderElection", "--interface=lo", "--address=10.88.0.40", "--bgppeers=10.77.0.1:65001"];
    let command = [&["/vipcast", "check"][..], &args].concat();

    // The daemon warns about its long hold time. That makes the command fail, and the error carries its output.
    let output = wait::until("the check to quote the daemon's finding", TIMEOUT, || {
        let result = pod.kubelet.exec(&pod.process, &command);
        let output = result.err().context("the check has passed")?.to_string();
        ensure!(output.contains("and reports bgp_hold_time (--bgpHoldTimer)"), "the output is {output}");
        Ok(output)
    })?;
    ensure!(output.contains("has a session with the running vipcast"), "the output is {output}");
    Ok(())
}

/// Stops the leader within the pod's termination grace period and waits for a successor.
fn stop_leader(cluster: &Cluster, leader: u8, process: &Process) -> Result<()> {
    process.terminate(GRACE_PERIOD)?;
    cluster.wait_holder_other_than(leader, TIMEOUT).map(drop)
}

/// Without an API server, the readiness probe fails and the liveness probe still succeeds.
fn expect_unready_without_api(cluster: &mut Cluster, pods: &[Pod]) -> Result<()> {
    cluster.kill_servers();

    // The former leader has exited.
    let running_pods = pods.iter().filter(|pod| pod.process.alive().is_ok());
    for pod in running_pods {
        wait::until("the readiness probe to fail", TIMEOUT, || {
            let output = pod.probe_readiness().err().context("the node is still ready")?;
            ensure!(format!("{output:#}").contains("is not ready (state: unhealthy)"), "the output is {output:#}");
            Ok(())
        })?;
        pod.kubelet.exec(&pod.process, &LIVENESS_PROBE).context("the liveness probe")?;
    }
    Ok(())
}
