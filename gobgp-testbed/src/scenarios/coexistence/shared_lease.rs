//! Several vipcast processes with the same node name on one lease.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::Result;
use serde_json::json;

use crate::cluster::Cluster;
use crate::process::Process;
use crate::scenarios::TIMEOUT;
use crate::scenarios::control::Control;
use crate::{clock, lan, wait};

/// The IPv4 and the IPv6 VIP of the pods that share a lease.
fn shared_vips() -> [IpAddr; 2] {
    [lan::vip(), lan::vip6()]
}

/// Starts the pod `name` on a node, with `node_name` as its identity in the election.
fn start_pod(cluster: &Cluster, name: &str, number: u8, node_name: &str, vip: IpAddr) -> Result<Process> {
    let spec = cluster.lan_spec(number, "data0")?.flag("address", vip).flag("nodeName", node_name);
    spec.start_as(name, cluster.site.node(number)?)
}

fn expect_both_bound(cluster: &Cluster, number: u8) -> Result<()> {
    let node = cluster.site.node(number)?;
    shared_vips().into_iter().try_for_each(|vip| node.expect_bound("data0", vip))
}

fn expect_both_unbound(cluster: &Cluster, number: u8) -> Result<()> {
    let node = cluster.site.node(number)?;
    shared_vips().into_iter().try_for_each(|vip| node.expect_unbound("data0", vip))
}

/// Each of two nodes runs an IPv4 pod and an IPv6 pod on the same lease. A third host claims the name n1.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let started = clock::now();
    let [v4, v6] = shared_vips();
    let leader_control = Control::of(cluster.site.node(1)?);
    let duplicate_control = Control::of(cluster.site.node(3)?);

    let n1_ipv4 = start_pod(cluster, "vipcast", 1, "n1", v4)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    let n1_ipv6 = start_pod(cluster, "ipv6", 1, "n1", v6)?;
    wait::until("both VIPs on n1", TIMEOUT, || expect_both_bound(cluster, 1))?;

    let followers = [start_pod(cluster, "vipcast", 2, "n2", v4)?, start_pod(cluster, "ipv6", 2, "n2", v6)?];
    let duplicate = start_pod(cluster, "vipcast", 3, "n1", v4)?;

    // Longer than the lifetime of an address that is no longer renewed.
    wait::holds("only n1 to have the VIPs", Duration::from_secs(5), || {
        expect_both_bound(cluster, 1)?;
        expect_both_unbound(cluster, 2)?;
        expect_both_unbound(cluster, 3)
    })?;
    duplicate_control.wait(started, "/leadership/holder", &json!("n1 (another host)"))?;
    leader_control.wait(started, "/leadership/role", &json!("holder"))?;

    // When one of n1's pods stops, the lease moves and takes the other pod's VIP along.
    duplicate.terminate(TIMEOUT)?;
    leader_control.wait(started, "/leadership/fit_others", &json!(["n2"]))?;
    n1_ipv4.terminate(TIMEOUT)?;
    wait::until("both VIPs to move to n2", TIMEOUT, || {
        expect_both_bound(cluster, 2)?;
        expect_both_unbound(cluster, 1)
    })?;

    n1_ipv6.terminate(TIMEOUT)?;
    for follower in &followers {
        follower.terminate(TIMEOUT)?;
    }
    expect_both_unbound(cluster, 2)
}
