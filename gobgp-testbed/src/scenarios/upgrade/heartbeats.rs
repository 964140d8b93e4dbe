//! A rolling upgrade from the last release without heartbeats, and its rollback. The nodes share one router.

use std::path::PathBuf;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::{Cut, VIP, VIP6, next_node, node_address, node_numbers};
use crate::nodes::{Fault, Nodes};
use crate::parts::release::Release;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::support::candidate_lease::{Health, expect_health};
use crate::support::failover::client::{Client, MAX_GAP};
use crate::support::failover::fixture::expect_no_transition;
use crate::wait::{self, TIMEOUT};

/// Four times the delay of an early takeover, and shorter than the lease.
const LINK_FAILURE: Duration = Duration::from_secs(2);
/// How long the other nodes get to notice a new candidate.
const NOTICE_TIME: Duration = Duration::from_secs(1);

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Version {
    /// The last release without heartbeats.
    Previous,
    Current,
}

/// Upgrades the followers and then the leader, and rolls back in the same order. The client must notice no step.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let previous_binary = Release::Format2.program()?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let mut rollout = Rollout { cluster, nodes: Nodes::default(), bird, previous_binary };
    for node in node_numbers() {
        rollout.start(node, Version::Previous)?;
    }
    let client = Client::routed(&rollout.cluster.site)?.dual_stack()?;
    let leader = client.wait_owner()?;
    let first_follower = next_node(leader);
    let second_follower = next_node(first_follower);

    let from = clock::now();
    rollout.replace(first_follower, Version::Current)?;
    rollout.replace(second_follower, Version::Current)?;
    client.expect_outage_below("upgrade of the followers", from, MAX_GAP)?;
    rollout.expect_not_preempted(leader)?;
    // Wait for replies to resume, so that the link failure does not count as an outage of the next step.
    client.wait_owner()?;

    let from = clock::now();
    rollout.replace(leader, Version::Current)?;
    rollout.wait_heartbeats()?;
    client.expect_outage_below("upgrade of the leader", from, MAX_GAP)?;

    let from = clock::now();
    for node in [first_follower, second_follower, leader] {
        rollout.replace(node, Version::Previous)?;
    }
    client.expect_outage_below("rollback", from, MAX_GAP)
}

/// Three nodes, each of which runs either release.
struct Rollout<'a> {
    cluster: &'a mut Cluster,
    nodes: Nodes,
    bird: Rc<Router>,
    previous_binary: PathBuf,
}

impl Rollout<'_> {
    /// Starts a node, and waits until it could take over.
    fn start(&mut self, node: u8, version: Version) -> Result<()> {
        let mut spec = self.cluster.spec(node, &[&self.bird])?.flag("address", format!("{VIP},{VIP6}"));
        if version == Version::Previous {
            spec = spec.program(self.previous_binary.clone());
        }
        self.nodes.start(&mut self.cluster.site, node, spec)?;
        self.bird.wait_established(node_address(node), TIMEOUT)?;
        wait_candidate(self.cluster, node)
    }

    /// Stops a node gracefully, and starts it with this release.
    fn replace(&mut self, node: u8, version: Version) -> Result<()> {
        self.nodes.vipcast(node)?.terminate(TIMEOUT)?;
        self.start(node, version)
    }

    /// Waits until the leader has successors that acknowledge its heartbeats.
    fn wait_heartbeats(&self) -> Result<()> {
        let leader = self.cluster.wait_leader(TIMEOUT)?;
        self.nodes.vipcast(leader)?.wait_log(&event("fast_failover_ready"), TIMEOUT)?;
        Ok(())
    }

    /// A leader of the previous release does not fence itself, so it must keep its Lease when its data link fails.
    fn expect_not_preempted(&mut self, leader: u8) -> Result<()> {
        let transitions = self.cluster.wait_holder(&format!("n{leader}"), TIMEOUT)?.transitions();
        let fault = Fault::SilentLink(Cut::Both);
        self.nodes.inject(&self.cluster.site, leader, fault)?;
        sleep(LINK_FAILURE);
        self.nodes.heal(&mut self.cluster.site, leader, fault)?;
        expect_no_transition(self.cluster, "the data link of the previous release's leader fails", transitions)
    }
}

/// Waits until a node is a healthy candidate, and the others have had time to notice.
pub(super) fn wait_candidate(cluster: &Cluster, number: u8) -> Result<()> {
    let condition = format!("n{number} to be a healthy candidate");
    // If the node turns unhealthy meanwhile, the notice time starts again.
    wait::until(&condition, TIMEOUT, || {
        wait::holds(&condition, NOTICE_TIME, || expect_health(&cluster.api(1)?, number, Health::Healthy).map(drop))
    })
}
