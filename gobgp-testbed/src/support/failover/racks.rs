//! Nodes on a routed fabric, and the client that pings their VIP.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::client::Client;
use super::fixture::FailoverFixture;
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::fabric::{Fabric, Layout};
use crate::heartbeats::Role;
use crate::nodes::Fault;
use crate::outcome::SetupFailed;
use crate::parts::vipcast::VipcastSpec;
use crate::wait::{self, TIMEOUT};

/// The longest outage when a node or a rack loses power.
pub(crate) const MAX_POWER_LOSS_OUTAGE: Duration = Duration::from_secs(1);

/// How long the client watches the new leader, for traffic that returns to a stale route.
const OBSERVATION: Duration = Duration::from_secs(1);

/// The node that starts first, and so leads.
pub(crate) const FIRST_LEADER: u8 = 1;

/// A control-plane VIP on a fabric.
pub(crate) struct Racks {
    pub(crate) fixture: FailoverFixture,
    pub(crate) client: Client,
    pub(crate) fabric: Fabric,
}

impl Racks {
    /// Starts a new cluster that n1 leads. Routers prefer n1's route to an equal one, because its leaf has the lowest
    /// router ID, so only a fence displaces it.
    pub(crate) fn start(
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
    pub(crate) fn wait_ready(&self, cluster: &Cluster) -> Result<u8> {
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
    pub(crate) fn fail_over(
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
    pub(crate) fn lose_power(&self, cluster: &Cluster, label: &str, leader: u8) -> Result<()> {
        let label = format!("{label}, n{leader} loses power");
        let inject = || self.fixture.nodes.inject(&cluster.site, leader, Fault::PowerLoss);
        let successor = self.fail_over(&label, leader, MAX_POWER_LOSS_OUTAGE, inject)?;
        self.expect_early_takeover(&label, successor)
    }

    pub(crate) fn expect_early_takeover(&self, label: &str, successor: u8) -> Result<()> {
        let takeovers = self.fixture.nodes.vipcast(successor)?.logged(&event("early_takeover"));
        ensure!(!takeovers.is_empty(), "{label}: n{successor} took over only by the lease timer");
        Ok(())
    }

    /// Checks that the routes which the nodes' own BIRD advertises still work beside vipcast's.
    pub(crate) fn expect_pods(&self, cluster: &Cluster) -> Result<()> {
        self.fabric.layout.nodes().try_for_each(|node| Fabric::expect_pods(&cluster.site.lab, node))
    }

    /// Stops everything, so that the next layout starts with a cluster that has never failed over.
    pub(crate) fn remove(self, cluster: &mut Cluster) -> Result<()> {
        drop(self);
        cluster.reset().context(SetupFailed)
    }
}
