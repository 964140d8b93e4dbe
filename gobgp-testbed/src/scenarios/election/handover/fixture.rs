//! The set-up of the handover scenarios, and the checks that every handover must pass.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::traffic::{Impact, Traffic};
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{LO, PREFIX6, wait_candidates};
use crate::lab::{VIP, VIP6, node_address, node_address6, node_numbers};
use crate::outcome::timing;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// An idle connection must be reset within this time.
const RESET_BOUND: Duration = Duration::from_secs(3);

/// The dwell time plus a margin: after three moves within 45 s, a leader keeps the lease for 10 s, healthy or not.
const DWELL: Duration = Duration::from_secs(11);

/// The node that starts first, and so leads.
pub(super) const FIRST_LEADER: u8 = 1;
/// The number of nodes beside the leader.
pub(super) const FOLLOWER_COUNT: usize = 2;

/// Three nodes behind one router, with client traffic.
pub(super) struct HandoverFixture<'a> {
    pub(super) cluster: &'a mut Cluster,
    pub(super) router: Rc<Router>,
    /// The latest process of each node, by node number.
    pub(super) vipcasts: BTreeMap<u8, Rc<Process>>,
    pub(super) traffic: Traffic,
    /// The node that currently holds the lease.
    pub(super) leader: u8,
    /// Whether the measured processes use real-time scheduling.
    is_realtime: bool,
}

impl<'a> HandoverFixture<'a> {
    /// Starts n1 as the leader and n2 and n3 as healthy candidates, and waits until the clients are served.
    pub(super) fn build(cluster: &'a mut Cluster, kind: RouterKind) -> Result<Self> {
        // Replies always return through BIRD's host, whichever router forwards the requests. See `Lab`.
        cluster.site.router_host(RouterKind::Bird)?;
        let router = cluster.site.router(kind, RouterConfig::new(kind))?;
        cluster.site.lab.client_via(kind.number())?;

        let mut vipcasts = BTreeMap::new();
        for number in node_numbers() {
            vipcasts.insert(number, start_vipcast(cluster, &router, number)?);
            cluster.wait_holder("n1", TIMEOUT)?;

            // Start the nodes in turn, because candidates are ordered by how long they have been healthy.
            let leader = vipcasts.get(&FIRST_LEADER).context("n1 runs no vipcast")?;
            wait_candidates(leader, vipcasts.len() - 1)?;
        }

        wait_best(&router, FIRST_LEADER)?;
        let traffic = Traffic::start(&cluster.site.lab, FIRST_LEADER)?;
        let fixture = Self { cluster, router, vipcasts, traffic, leader: FIRST_LEADER, is_realtime: false };
        fixture.settle()?;
        Ok(fixture)
    }

    pub(super) fn vipcast(&self, number: u8) -> Result<&Process> {
        self.vipcasts.get(&number).map(Rc::as_ref).with_context(|| format!("n{number} runs no vipcast"))
    }

    /// Enables real-time scheduling for all measured processes, including later ones. See [`Process::set_realtime`].
    pub(super) fn set_realtime(&mut self) -> Result<()> {
        self.is_realtime = true;
        self.router.set_realtime()?;
        self.traffic.set_realtime()?;
        self.vipcasts.values().try_for_each(|vipcast| vipcast.set_realtime())
    }

    /// Restarts vipcast on a node.
    pub(super) fn restart(&mut self, number: u8) -> Result<()> {
        let vipcast = start_vipcast(self.cluster, &self.router, number)?;
        if self.is_realtime {
            vipcast.set_realtime()?;
        }
        self.vipcasts.insert(number, vipcast);
        Ok(())
    }

    /// Waits until all sessions are up and the leader sees both other nodes as healthy.
    pub(super) fn settle(&self) -> Result<()> {
        for number in node_numbers() {
            self.router.wait_established(node_address(number), TIMEOUT)?;
        }
        wait_candidates(self.vipcast(self.leader)?, FOLLOWER_COUNT)
    }

    /// Waits until no dwell time can delay a handover by an unhealthy leader.
    pub(super) fn wait_dwell_time(&self) -> Result<()> {
        wait::until("the leader's dwell time to be over", 2 * DWELL, || {
            let lease = self.cluster.lease()?.context("no Lease")?;
            let tenure = lease.tenure()?;
            // The first holder of a Lease has no dwell time.
            ensure!(lease.transitions() == 0 || tenure > DWELL, "n{} has led for {tenure:?}", self.leader);
            Ok(())
        })
    }

    /// Calls `trigger`, waits until another node serves all clients, and records that node as the leader. Prints and
    /// returns the impact on the clients.
    pub(super) fn hand_over(
        &mut self,
        cause: &str,
        trigger: impl FnOnce(&mut Self) -> Result<()>,
    ) -> Result<Vec<Impact>> {
        let old_leader = self.leader;
        let transitions_before = self.cluster.lease()?.context("no Lease")?.transitions();
        let from = clock::now();
        trigger(self)?;

        // New traffic moves to the successor.
        let successor = self.cluster.wait_holder_other_than(old_leader, TIMEOUT)?;
        wait_best(&self.router, successor)?;
        self.traffic.wait_served(successor, from)?;

        // Unbinding the VIPs resets the established connections, which then reconnect to the successor.
        let node = self.cluster.site.node(old_leader)?;
        wait::until("the old leader to unbind the VIPs", TIMEOUT, || {
            node.expect_unbound(LO, VIP.into())?;
            node.expect_unbound(LO, VIP6.into())
        })?;

        let unbound_at = clock::now();
        self.traffic.wait_reconnected(successor, from, TIMEOUT)?;
        let took = clock::since(unbound_at);
        timing!(took < RESET_BOUND, "long-lived connections took {took:?} to reconnect");

        // The Lease must have gone straight to the successor.
        self.leader = successor;
        let transitions = self.cluster.lease()?.context("no Lease")?.transitions();
        ensure!(transitions == transitions_before + 1, "the Lease changed hands {transitions_before} -> {transitions}");

        let impacts = self.traffic.impact(from, clock::now())?;
        for impact in &impacts {
            println!("    figure: {} by {cause}, n{old_leader} to n{successor}: {impact}", self.router.kind());
        }
        Ok(impacts)
    }
}

/// Starts a node that serves a VIP in each family.
fn start_vipcast(cluster: &mut Cluster, router: &Router, number: u8) -> Result<Rc<Process>> {
    let spec = cluster.spec(number, &[router])?.flag("address", format!("{VIP},{VIP6}"));
    cluster.site.vipcast(number, &spec)
}

/// Waits until the router prefers this node's routes in both families.
pub(super) fn wait_best(router: &Router, number: u8) -> Result<()> {
    router.wait_best(PREFIX, node_address(number), TIMEOUT)?;
    router.wait_best(PREFIX6, node_address6(number), TIMEOUT).map(drop)
}
