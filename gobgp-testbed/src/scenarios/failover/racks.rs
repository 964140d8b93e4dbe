//! Failures on a routed fabric, with the ORIGIN fence, BIRD routers and no BFD.

use std::net::IpAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{no_failover, power_losses};
use crate::clock;
use crate::cluster::Cluster;
use crate::fabric::{Attachment, Fabric, HostPeer, HostRouter, Layout, Leaf, LeafAs, Links, NodeAs};
use crate::support::failover::racks::{FIRST_LEADER, MAX_POWER_LOSS_OUTAGE, Racks};
use crate::support::failover::setups::with_origin_fence;
use crate::support::failover::status::{status_field, wait_failover_field};

/// The longest outage when the leader's leaf loses its uplink.
const MAX_UPLINK_LOSS_OUTAGE: Duration = Duration::from_secs(5);

/// How long the nodes run with one leaf before the leader fails.
const DEGRADED_PERIOD: Duration = Duration::from_secs(4);
/// The leader needs a renewal or two to name the nodes that joined last as its successors.
const SUCCESSOR_UPDATE_TIME: Duration = Duration::from_secs(2);

// The rack of each node, from n1 on.
const ONE_RACK: &[u8] = &[1, 1, 1];
const RACK_PER_NODE: &[u8] = &[1, 2, 3];
const TWO_NODES_IN_FIRST_RACK: &[u8] = &[1, 1, 2, 3];

/// Routers do not compare MED between different neighbouring ASes, so each layout needs the ORIGIN fence from its
/// first failover on.
pub(super) fn power_loss(cluster: &mut Cluster) -> Result<()> {
    power_losses::repeated_power_loss(cluster)?;
    power_losses::as_per_rack(cluster)?;

    let one_as_per_node = Layout { racks: ONE_RACK, node_as: NodeAs::PerNode, ..Layout::THREE_RACKS };
    let racks = Racks::start(cluster, one_as_per_node, with_origin_fence)?;
    let leader = racks.wait_ready(cluster)?;
    racks.lose_power(cluster, "one AS per node", leader)
}

/// Nodes with two leaves and a BIRD of their own. `racks` has the rack of each node, from n1 on.
fn dual_homed(racks: &'static [u8], links: Links) -> Layout {
    let host_router = Some(HostRouter::BesideVipcast);
    Layout { racks, attachment: Attachment::DualHomed(links), host_router, ..Layout::THREE_RACKS }
}

/// All nodes are in one rack, so losing a leaf gives no node an advantage.
pub(super) fn leaf_down(cluster: &mut Cluster) -> Result<()> {
    let racks = Racks::start(cluster, dual_homed(ONE_RACK, Links::Routed), with_origin_fence)?;
    let leader = racks.wait_ready(cluster)?;
    racks.expect_pods(cluster)?;

    // The leaf that carries the leader's heartbeats fails, so they must move to the other link.
    let leaf = heartbeat_leaf(cluster, &racks.fabric.layout, leader)?;
    let label = "one of two leaves loses power";
    let from = clock::now();
    racks.fabric.power_off(&cluster.site.lab, leaf)?;
    sleep(DEGRADED_PERIOD);

    racks.client.expect_outage_below(label, from, MAX_POWER_LOSS_OUTAGE)?;
    racks.client.expect_only(label, leader, from)?;
    racks.lose_power(cluster, "one of two leaves is down", leader)
}

/// The leaf whose link has a node's heartbeat address. If that is on `lo`, the leaf of the first peer.
fn heartbeat_leaf(cluster: &Cluster, layout: &Layout, node: u8) -> Result<Leaf> {
    let status_value = status_field(cluster.site.node(node)?, "/failover/address")?;
    let endpoint = status_value.as_str().context("the status has no heartbeat address")?;
    let host = endpoint.split(':').next().unwrap_or_default();
    let address: IpAddr = host.parse()?;

    let rack = layout.rack_of(node);
    let leaf = layout.leaves_in(rack).into_iter().find(|leaf| layout.link(node, *leaf).address == address);
    Ok(leaf.unwrap_or(Leaf::first(rack)))
}

/// Heartbeats must use the nodes' own addresses, because the addresses of their links are unreachable.
pub(super) fn unrouted_links(cluster: &mut Cluster) -> Result<()> {
    let racks = Racks::start(cluster, dual_homed(RACK_PER_NODE, Links::Unrouted), with_origin_fence)?;
    let leader = racks.wait_ready(cluster)?;
    racks.expect_pods(cluster)?;
    racks.lose_power(cluster, "the /31 links are not routed", leader)
}

/// n2 shares the leader's rack, and would be its first successor by name. etcd runs outside the racks.
pub(super) fn rack_loss(cluster: &mut Cluster) -> Result<()> {
    let layout = Layout { racks: TWO_NODES_IN_FIRST_RACK, ..Layout::THREE_RACKS };
    let racks = Racks::start(cluster, layout, with_origin_fence)?;
    let leader = racks.wait_ready(cluster)?;
    ensure!(leader == FIRST_LEADER, "the VIP moved to n{leader} while the other nodes joined");

    sleep(SUCCESSOR_UPDATE_TIME);
    racks.wait_ready(cluster)?;

    let rack = layout.rack_of(leader);
    let label = "the rack of n1 and n2 loses power";
    let successor = racks.fail_over(label, leader, MAX_POWER_LOSS_OUTAGE, || {
        // The nodes and their leaf lose power at once.
        let rack_nodes: Vec<u8> = layout.nodes_in(rack).collect();
        racks.fixture.nodes.power_off_together(&cluster.site, &rack_nodes)?;
        racks.fabric.power_off(&cluster.site.lab, Leaf::first(rack))
    })?;
    racks.expect_early_takeover(label, successor)
}

/// The leaf keeps its session with the leader and answers ARP, and the leader keeps renewing its lease.
pub(super) fn uplink_loss(cluster: &mut Cluster) -> Result<()> {
    let mut racks = Racks::start(cluster, Layout::THREE_RACKS, with_origin_fence)?;
    no_failover::firewall_on_leader(cluster, &mut racks)?;

    let lab = &cluster.site.lab;
    let layout = &racks.fabric.layout;

    // An uplink loses carrier.
    let leader = racks.wait_ready(cluster)?;
    let leaf = Leaf::first(layout.rack_of(leader));
    let label = format!("the uplink of n{leader}'s leaf loses carrier");
    let successor =
        racks.fail_over(&label, leader, MAX_UPLINK_LOSS_OUTAGE, || Fabric::drop_uplink_carrier(lab, leaf))?;

    // There is no failback when it returns.
    let healed_at = clock::now();
    Fabric::restore_uplink_carrier(lab, leaf)?;
    racks.fabric.wait_uplinks()?;
    racks.wait_ready(cluster)?;
    racks.client.expect_only("the uplink returns", successor, healed_at)?;

    // An uplink keeps its carrier, so its leaf does not notice the failure.
    let leaf = Leaf::first(layout.rack_of(successor));
    let label = format!("the uplink of n{successor}'s leaf drops all frames");
    racks.fail_over(&label, successor, MAX_UPLINK_LOSS_OUTAGE, || Fabric::cut_uplinks(lab, &[leaf])).map(drop)
}

/// vipcast sees the same two AS numbers on every node, and the host's BIRD does not pass a MED on to the leaves.
/// `75-fabric-stale-bird` has such nodes with one uplink.
pub(super) fn host_router(cluster: &mut Cluster) -> Result<()> {
    let attachment = Attachment::DualHomed(Links::Unrouted);
    let layout = Layout { attachment, host_router: Some(HostRouter::OnlyPeer), ..Layout::THREE_RACKS };
    let racks = Racks::start(cluster, layout, with_origin_fence)?;
    let leader = racks.wait_ready(cluster)?;
    wait_failover_field(cluster.site.node(leader)?, "mode", "heartbeat")?;

    racks.expect_pods(cluster)?;
    racks.lose_power(cluster, "a BIRD on the host with two uplinks", leader)
}

/// Fabrics that look like one router to the nodes.
pub(super) fn hidden_topologies(cluster: &mut Cluster) -> Result<()> {
    let own_address =
        Layout { host_router: Some(HostRouter::OnlyPeer), host_peer: HostPeer::NodeAddress, ..Layout::THREE_RACKS };
    let one_leaf_as = Layout { leaf_as: LeafAs::Shared, ..Layout::THREE_RACKS };
    for (label, layout) in [("a BIRD at the node's own address", own_address), ("leaves with one AS", one_leaf_as)] {
        let racks = Racks::start(cluster, layout, with_origin_fence)?;
        let leader = racks.wait_ready(cluster)?;
        racks.lose_power(cluster, label, leader)?;
        racks.remove(cluster)?;
    }
    Ok(())
}
