//! The fixture that most scenarios with a fault of the API share.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::wait_only_route;
use crate::lab::{VIP, management_address, next_node, node_address, node_numbers};
use crate::parts::api::Lease;
use crate::parts::probe::{Probe, Reply};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::update_monitor::{Update, UpdateMonitor};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The node that leads at the start of most scenarios.
pub(super) const LEADER: u8 = 1;
pub(super) const LEADER_NAME: &str = "n1";
/// A node whose API server is used if a fault may affect that of [`LEADER`].
pub(super) const FOLLOWER: u8 = 2;

/// The interval between pings.
pub(super) const PING_INTERVAL: Duration = Duration::from_millis(5);
/// The longest gap between replies that is no outage: longer than the ping jitter on a busy machine, and shorter than
/// any gap caused by a lost route.
pub(super) const MAX_GAP: Duration = Duration::from_millis(400);
/// The timeout for an API server to start.
pub(super) const API_START: Duration = Duration::from_secs(240);

/// Two routers, a vipcast on each node, a client that pings the VIP, and a monitor of gobgpd's UPDATEs.
pub(super) struct Fixture {
    pub(super) gobgpd: Rc<Router>,
    pub(super) bird: Rc<Router>,
    /// In node order.
    pub(super) vipcasts: Vec<Rc<Process>>,
    /// Pings the VIP from the client.
    pub(super) probe: Probe,
    /// Records the advertisements and withdrawals of the VIP that gobgpd receives.
    pub(super) monitor: UpdateMonitor,
    /// The initial leader.
    pub(super) leader: u8,
    /// The offset of each vipcast's log at the end of the setup.
    log_marks: Vec<u64>,
    /// When the VIP first replied.
    pub(super) serving_since: Duration,
}

/// Sets up a cluster led by `leader`. Health checks are off, so only the lease decides who owns the VIP.
pub(super) fn fixture(cluster: &mut Cluster, leader: u8) -> Result<Fixture> {
    fixture_with(cluster, leader, |spec| spec.flag("controlPlaneHealthCheckAddress", "off"))
}

/// Sets up a cluster led by `leader`, applying `configure` to each vipcast's configuration.
pub(super) fn fixture_with(
    cluster: &mut Cluster,
    leader: u8,
    configure: fn(VipcastSpec) -> VipcastSpec,
) -> Result<Fixture> {
    // After an earlier outage, a listed server can still be removed until it has registered again, within 10 s.
    // vipcast would then not see it for minutes.
    std::thread::sleep(Duration::from_secs(10));
    cluster.wait_all_servers_listed()?;
    let gobgpd = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let monitor = UpdateMonitor::start(&gobgpd, PREFIX)?;

    // The leader starts first, so that it acquires the lease.
    let mut vipcasts = Vec::new();
    for number in [leader, next_node(leader), next_node(next_node(leader))] {
        let spec = configure(cluster.spec(number, &[&gobgpd, &bird])?);
        vipcasts.push((number, cluster.site.vipcast(number, &spec)?));
        cluster.wait_holder(cluster.site.node(leader)?.name(), TIMEOUT)?;
        for router in [&gobgpd, &bird] {
            router.wait_established(node_address(number), TIMEOUT)?;
        }
    }
    vipcasts.sort_by_key(|(number, _)| *number);
    let vipcasts: Vec<Rc<Process>> = vipcasts.into_iter().map(|(_, vipcast)| vipcast).collect();

    let probe = Probe::start(&cluster.site.lab.client, IpAddr::V4(VIP), PING_INTERVAL)?;
    let serving_since = probe.wait_reply(leader, clock::now(), TIMEOUT)?;

    // A node can only switch to another API server once it has discovered that server.
    let mut knows_all_servers = event("api_endpoints");
    for number in node_numbers() {
        knows_all_servers = knows_all_servers.field_has("endpoints", management_address(number));
    }
    for vipcast in &vipcasts {
        vipcast.wait_log(&knows_all_servers, TIMEOUT)?;
    }

    let log_marks = vipcasts.iter().map(|vipcast| vipcast.log().mark()).collect();
    Ok(Fixture { gobgpd, bird, vipcasts, probe, monitor, leader, log_marks, serving_since })
}

impl Fixture {
    /// Fails if a process has exited or a session has changed state since the setup.
    pub(super) fn expect_same_sessions(&self) -> Result<()> {
        for (vipcast, mark) in self.vipcasts.iter().zip(&self.log_marks) {
            vipcast.alive()?;
            vipcast.never_logged_since(*mark, &event("session_state"))?;
        }
        for router in [&self.gobgpd, &self.bird] {
            for session in router.sessions()? {
                ensure!(session.established && session.last_error.is_empty(), "{}: {session:?}", router.kind());
            }
        }
        Ok(())
    }

    /// Replaces a node's vipcast with a new process, once its sessions are established.
    pub(super) fn replace_vipcast(&mut self, number: u8, vipcast: Rc<Process>) -> Result<()> {
        for router in [&self.gobgpd, &self.bird] {
            router.wait_established(node_address(number), TIMEOUT)?;
        }
        let index = node_index(number)?;
        *self.log_marks.get_mut(index).context("no such node")? = vipcast.log().mark();
        *self.vipcasts.get_mut(index).context("no such node")? = vipcast;
        Ok(())
    }

    /// Waits for the first reply, from any node, to a ping sent at or after `from`.
    pub(super) fn first_reply(&self, from: Duration) -> Result<Reply> {
        wait::until("a reply to the ping", TIMEOUT, || {
            let replies = self.probe.replies()?;
            replies.into_iter().find(|reply| reply.sent >= from).context("no reply")
        })
    }

    /// Returns the time of the latest reply.
    pub(super) fn last_reply(&self) -> Result<Duration> {
        Ok(self.probe.replies()?.last().context("no replies")?.received)
    }

    /// Waits until both routers have only this node's route, and returns its MED.
    pub(super) fn wait_only_route_via(&self, node: u8) -> Result<u32> {
        let gobgpd_med = wait_only_route(&self.gobgpd, node)?;
        let bird_med = wait_only_route(&self.bird, node)?;
        ensure!(gobgpd_med == bird_med, "gobgpd has MED {gobgpd_med}, BIRD {bird_med}");
        Ok(gobgpd_med)
    }

    /// Waits until gobgpd receives a route that beats `med`, as that of a later term does. Returns its sender.
    pub(super) fn wait_med_below(&self, med: u32, within: Duration) -> Result<u8> {
        let peer = wait::until("a route with a lower MED", within, || {
            let updates = self.monitor.updates()?;
            let better_route = updates.iter().find(|update| update.med.is_some_and(|new_med| new_med < med));
            better_route.map(|update| update.peer).with_context(|| format!("gobgpd received {updates:?}"))
        })?;
        node_numbers().find(|&number| node_address(number) == peer).context("an unknown host advertises the VIP")
    }

    /// Fails if gobgpd has received any UPDATE other than the initial leader's advertisement with `med`.
    pub(super) fn expect_route_untouched(&self, med: u32) -> Result<()> {
        let updates = self.monitor.updates()?;
        let advertisement = Update { peer: node_address(self.leader), med: Some(med) };
        ensure!(updates == [advertisement], "gobgpd received {updates:?}");
        Ok(())
    }

    pub(super) fn vipcast(&self, number: u8) -> Result<&Rc<Process>> {
        self.vipcasts.get(node_index(number)?).with_context(|| format!("there is no node {number}"))
    }
}

/// Fails unless [`LEADER`] holds the lease, and no other node has held it since `before` was read.
pub(super) fn expect_same_leader(lease: Option<Lease>, before: &Lease) -> Result<()> {
    let lease = lease.context("there is no Lease")?;
    ensure!(lease.holder() == LEADER_NAME && lease.transitions() == before.transitions(), "the Lease is {lease:?}");
    Ok(())
}

pub(super) fn node_index(number: u8) -> Result<usize> {
    usize::from(number).checked_sub(1).context("nodes count from 1")
}
