//! Failures on a routed fabric, with the ORIGIN fence, BIRD routers and no BFD.

use std::net::IpAddr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::client::Client;
use super::fixture::FailoverFixture;
use super::setups::with_origin_fence;
use super::stale_routes;
use super::status::{status_field, wait_failover_field};
use crate::cluster::Cluster;
use crate::events::event;
use crate::fabric::{Attachment, Fabric, HostPeer, HostRouter, Layout, Leaf, LeafAs, Links, NodeAs};
use crate::heartbeats::Role;
use crate::nodes::Fault;
use crate::outcome::SetupFailed;
use crate::parts::vipcast::VipcastSpec;
use crate::scenarios::TIMEOUT;
use crate::{clock, wait};

/// The longest outage when a node or a rack loses power.
pub(super) const MAX_POWER_LOSS_OUTAGE: Duration = Duration::from_secs(1);
/// The longest outage when the leader's leaf loses its uplink.
const MAX_UPLINK_LOSS_OUTAGE: Duration = Duration::from_secs(5);
/// How long the client watches the new leader, for traffic that returns to a stale route.
const OBSERVATION: Duration = Duration::from_secs(1);
/// How long the nodes run with one leaf before the leader fails.
const DEGRADED_PERIOD: Duration = Duration::from_secs(4);
/// The leader needs a renewal or two to name the nodes that joined last as its successors.
const SUCCESSOR_UPDATE_TIME: Duration = Duration::from_secs(2);
/// The node that starts first, and so leads.
const FIRST_LEADER: u8 = 1;

// The rack of each node, from n1 on.
const ONE_RACK: &[u8] = &[1, 1, 1];
const RACK_PER_NODE: &[u8] = &[1, 2, 3];
const TWO_NODES_IN_FIRST_RACK: &[u8] = &[1, 1, 2, 3];

/// A control-plane VIP on a fabric.
pub(super) struct Racks {
    pub(super) fixture: FailoverFixture,
    pub(super) client: Client,
    pub(super) fabric: Fabric,
}

impl Racks {
    /// Starts a new cluster that n1 leads. Routers prefer n1's route to an equal one, because its leaf has the lowest
    /// router ID, so only a fence displaces it.
    pub(super) fn start(
        cluster: &mut Cluster,
        layout: Layout,
        configure: impl Fn(VipcastSpec) -> VipcastSpec,
    ) -> Result<Self> {
        cluster.wait_all_servers_listed()?;
        let fabric = Fabric::start(&mut cluster.site, layout)?;
        let leader_spec = configure(fabric.peered(cluster.spec(FIRST_LEADER, &[])?, FIRST_LEADER));
        let mut fixture = FailoverFixture::start(&mut cluster.site, Role::Leader, [leader_spec])?;
        let client = Client::routed(&cluster.site)?;
        client.wait_owner().context("the first node's route does not work")?;

        // The other nodes join only now, so that none of them can win the first election.
        for node in layout.nodes().skip(1) {
            let spec = configure(fabric.peered(cluster.spec(node, &[])?, node));
            fixture.nodes.start(&mut cluster.site, node, spec)?;
        }
        Ok(Self { fixture, client, fabric })
    }

    /// Waits until the leader has two successors and knows all other nodes as healthy candidates. Returns the leader.
    pub(super) fn wait_ready(&self, cluster: &Cluster) -> Result<u8> {
        let leader = self.fixture.wait_ready(&cluster.site, &self.client)?;
        let follower_count = self.fabric.layout.nodes().count() - 1;
        wait::until("the leader to know all candidates", TIMEOUT, || {
            let candidates = self.fixture.nodes.vipcast(leader)?.candidates();
            ensure!(candidates.len() >= follower_count, "the leader knows only {candidates:?}");
            Ok(leader)
        })
    }

    /// Measures the outage from a fault of the leader until another node alone has answered for a while. Returns that
    /// node.
    fn fail_over(
        &self,
        label: &str,
        old_leader: u8,
        bound: Duration,
        inject: impl FnOnce() -> Result<()>,
    ) -> Result<u8> {
        let from = clock::now();
        inject()?;
        let takeover = self.client.wait_takeover(old_leader, from).with_context(|| label.to_owned())?;
        sleep(OBSERVATION);

        self.client.expect_outage_below(label, from, bound)?;
        self.client.expect_only(label, takeover.node, takeover.at)?;
        Ok(takeover.node)
    }

    /// Powers the leader off, and checks that a successor replaced it before the lease expired.
    fn lose_power(&self, cluster: &Cluster, label: &str, leader: u8) -> Result<()> {
        let label = format!("{label}, n{leader} loses power");
        let inject = || self.fixture.nodes.inject(&cluster.site, leader, Fault::PowerLoss);
        let successor = self.fail_over(&label, leader, MAX_POWER_LOSS_OUTAGE, inject)?;
        self.expect_early_takeover(&label, successor)
    }

    fn expect_early_takeover(&self, label: &str, successor: u8) -> Result<()> {
        let takeovers = self.fixture.nodes.vipcast(successor)?.logged(&event("early_takeover"));
        ensure!(!takeovers.is_empty(), "{label}: n{successor} took over only by the lease timer");
        Ok(())
    }

    /// Checks that the routes which the nodes' own BIRD advertises still work beside vipcast's.
    pub(super) fn expect_pods(&self, cluster: &Cluster) -> Result<()> {
        self.fabric.layout.nodes().try_for_each(|node| Fabric::expect_pods(&cluster.site.lab, node))
    }

    /// Stops everything, so that the next layout starts with a cluster that has never failed over.
    pub(super) fn remove(self, cluster: &mut Cluster) -> Result<()> {
        drop(self);
        cluster.reset().context(SetupFailed)
    }
}

/// Routers do not compare MED between different neighbouring ASes, so each layout needs the ORIGIN fence from its
/// first failover on.
pub(super) fn power_loss(cluster: &mut Cluster) -> Result<()> {
    stale_routes::repeated_power_loss(cluster)?;
    stale_routes::as_per_rack(cluster)?;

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
    super::no_failover::firewall_on_leader(cluster, &mut racks)?;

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
