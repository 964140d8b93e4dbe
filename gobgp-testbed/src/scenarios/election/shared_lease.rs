//! Several vipcast processes with the same node name on one lease.
//!
//! Processes on one host share the lease, as a pod for each address family does. A process on another host must not.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use crate::cluster::Cluster;
use crate::process::Process;
use crate::support::control::Control;
use crate::wait::{self, TIMEOUT};
use crate::{clock, lan};

/// A host, and the name that its pods use in the election.
#[derive(Clone, Copy)]
struct Candidate {
    node: u8,
    name: &'static str,
}

const LEADER: Candidate = Candidate { node: 1, name: "n1" };
const FOLLOWER: Candidate = Candidate { node: 2, name: "n2" };
/// Another host that is misconfigured with the leader's name.
const DUPLICATE: Candidate = Candidate { node: 3, name: LEADER.name };

/// The process names of the two pods on a host. [`Control`] talks to the IPv4 pod.
const IPV4_POD: &str = "vipcast";
const IPV6_POD: &str = "ipv6";
/// Longer than the lifetime of an address that is no longer renewed.
const OBSERVATION: Duration = Duration::from_secs(5);

/// The IPv4 and the IPv6 VIP of the pods that share a lease.
fn shared_vips() -> [IpAddr; 2] {
    [lan::vip(), lan::vip6()]
}

/// Starts the process `pod`, which serves `vip` by ARP or NDP.
fn start_pod(cluster: &Cluster, candidate: Candidate, pod: &str, vip: IpAddr) -> Result<Process> {
    let spec = cluster.lan_spec(candidate.node, "data0")?.flag("address", vip).flag("nodeName", candidate.name);
    spec.start_as(pod, cluster.site.node(candidate.node)?)
}

fn expect_both_bound(cluster: &Cluster, candidate: Candidate) -> Result<()> {
    let node = cluster.site.node(candidate.node)?;
    shared_vips().into_iter().try_for_each(|vip| node.expect_bound("data0", vip))
}

fn expect_both_unbound(cluster: &Cluster, candidate: Candidate) -> Result<()> {
    let node = cluster.site.node(candidate.node)?;
    shared_vips().into_iter().try_for_each(|vip| node.expect_unbound("data0", vip))
}

/// Each of two nodes runs an IPv4 pod and an IPv6 pod on the same lease. A third host claims the leader's name.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let started = clock::now();
    let [v4, v6] = shared_vips();
    let leader_control = Control::of(cluster.site.node(LEADER.node)?);
    let duplicate_control = Control::of(cluster.site.node(DUPLICATE.node)?);

    // The leader's second pod joins the lease that its first pod holds.
    let leader_ipv4 = start_pod(cluster, LEADER, IPV4_POD, v4)?;
    cluster.wait_holder(LEADER.name, TIMEOUT)?;
    let leader_ipv6 = start_pod(cluster, LEADER, IPV6_POD, v6)?;
    wait::until("both VIPs on n1", TIMEOUT, || expect_both_bound(cluster, LEADER))?;

    let followers = [start_pod(cluster, FOLLOWER, IPV4_POD, v4)?, start_pod(cluster, FOLLOWER, IPV6_POD, v6)?];
    let duplicate = start_pod(cluster, DUPLICATE, IPV4_POD, v4)?;

    // The duplicate sees its own name in the Lease, but must not serve.
    wait::holds("only n1 to have the VIPs", OBSERVATION, || {
        expect_both_bound(cluster, LEADER)?;
        expect_both_unbound(cluster, FOLLOWER)?;
        expect_both_unbound(cluster, DUPLICATE)
    })?;
    duplicate_control.wait(started, "/leadership/holder", &json!("n1 (another host)"))?;
    leader_control.wait(started, "/leadership/role", &json!("holder"))?;

    // When one of the leader's pods stops, the lease moves and takes the other pod's VIP along.
    duplicate.terminate(TIMEOUT)?;
    leader_control.wait(started, "/leadership/fit_others", &json!([FOLLOWER.name]))?;
    leader_ipv4.terminate(TIMEOUT)?;
    wait::until("both VIPs to move to n2", TIMEOUT, || {
        expect_both_bound(cluster, FOLLOWER)?;
        expect_both_unbound(cluster, LEADER)
    })?;

    leader_ipv6.terminate(TIMEOUT)?;
    for follower in &followers {
        follower.terminate(TIMEOUT)?;
    }
    expect_both_unbound(cluster, FOLLOWER)
}
