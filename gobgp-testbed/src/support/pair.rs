//! The fixture of the scenarios that fail a leader: n1 leads, n2 follows, and a client pings the VIP through BGP.
//!
//! A scenario starts a [`Pair`], injects its fault on n1, waits for the [`Takeover`] by n2, heals the fault and ends
//! with [`Pair::expect_settled`].
//!
//! n1 may advertise until its *grant deadline*, a fixed time after its last renewal. If it cannot withdraw by then,
//! routers keep its *stale route* until their hold timer expires, and must prefer n2's route for its lower MED.

use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::offset::{Offset, Tolerance};
use crate::clock;
use crate::cluster::{ADVERTISE_WINDOW, Cluster};
use crate::expect::{LO, VIP_ADDRESS, external, wait_paths};
use crate::heartbeats::{self, Role};
use crate::lab::{Net, node_address};
use crate::parts::api::Lease;
use crate::parts::capture::{Capture, EventKind};
use crate::parts::probe::Probe;
use crate::parts::router::{BgpPath, Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// A Lease that is not renewed for two retry periods is considered abandoned.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long a route may outlive the leader's grant: the watchdog's 100 ms, and a stall of up to 400 ms, which does not
/// starve a scenario.
const ROUTE_OVERRUN: Duration = Duration::from_millis(500);
/// How long to watch for traffic returning to the former leader.
const OBSERVATION: Duration = Duration::from_secs(3);
/// Interval between the client's pings.
const PING_INTERVAL: Duration = Duration::from_millis(5);
/// How long n1 may take to get its sessions back. A router refuses a new connection until a KEEPALIVE reveals that the
/// old one is dead.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A leader on n1 and a follower on n2.
pub(crate) struct Pair {
    /// The routers, which peer with both nodes.
    pub(crate) routers: Vec<Rc<Router>>,
    /// The first leader.
    pub(crate) n1: Rc<Process>,
    /// Its successor.
    n2: Rc<Process>,
    /// The MED of n1's route.
    n1_med: u32,
    /// The client's pings to the VIP.
    pub(crate) probe: Probe,
}

/// The state after the VIP has moved to n2.
pub(crate) struct Takeover {
    /// The MED of n2's route.
    med: u32,
    /// The Lease as n2 first held it.
    lease: Lease,
    /// When the client received n2's first reply.
    pub(crate) first_reply: Duration,
}

impl Takeover {
    /// n2's route, in use.
    pub(crate) fn route(&self) -> ExpectedRoute {
        ExpectedRoute { node: 2, med: self.med, is_best: true }
    }
}

/// A node's route as expected in a router's table.
#[derive(Debug, Clone, Copy)]
pub(crate) struct ExpectedRoute {
    node: u8,
    med: u32,
    is_best: bool,
}

impl ExpectedRoute {
    fn to_path(self) -> BgpPath {
        BgpPath { best: self.is_best, ..external(node_address(self.node), Some(self.med)) }
    }
}

impl Pair {
    /// Starts both nodes with this hold time, in seconds, on all sessions. Returns when every router has only n1's
    /// route and n2 is ready for an early takeover.
    pub(crate) fn start(cluster: &mut Cluster, kinds: &[RouterKind], hold_time: u16) -> Result<Self> {
        let pair = Self::start_with(cluster, kinds, hold_time, |spec| spec)?;
        let successor_count = 1;
        heartbeats::wait_ready(&pair.n1, Role::Leader, successor_count, TIMEOUT)?;
        Ok(pair)
    }

    /// Like [`Self::start`], without heartbeats, for scenarios that test the lease deadline or the hold timer.
    pub(crate) fn start_without_heartbeats(
        cluster: &mut Cluster,
        kinds: &[RouterKind],
        hold_time: u16,
    ) -> Result<Self> {
        Self::start_with(cluster, kinds, hold_time, VipcastSpec::lease_timer_only)
    }

    /// Like [`Self::start`], with changed flags on both nodes. It does not wait for heartbeats.
    pub(crate) fn start_with(
        cluster: &mut Cluster,
        kinds: &[RouterKind],
        hold_time: u16,
        configure: fn(VipcastSpec) -> VipcastSpec,
    ) -> Result<Self> {
        let mut routers = Vec::new();
        for &kind in kinds {
            routers.push(cluster.site.router(kind, RouterConfig { hold: hold_time, ..RouterConfig::new(kind) })?);
        }

        // n2 starts later, so that n1 is the leader.
        let n1_spec = configure(node_spec(cluster, 1, &routers, hold_time)?);
        let n1 = cluster.site.vipcast(1, &n1_spec)?;
        wait_holder(cluster, "n1")?;
        let n2_spec = configure(node_spec(cluster, 2, &routers, hold_time)?);
        let n2 = cluster.site.vipcast(2, &n2_spec)?;
        for router in &routers {
            router.wait_established(node_address(1), TIMEOUT)?;
            router.wait_established(node_address(2), TIMEOUT)?;
        }

        // Only n1 advertises, and it answers the client.
        let n1_med = wait_best_med(&routers, 1)?;
        let probe = Probe::start(&cluster.site.lab.client, VIP_ADDRESS, PING_INTERVAL)?;
        let pair = Self { routers, n1, n2, n1_med, probe };
        pair.wait_tables(&[pair.initial_route()])?;
        pair.probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;
        Ok(pair)
    }

    /// n1's route while it is in use.
    fn initial_route(&self) -> ExpectedRoute {
        ExpectedRoute { node: 1, med: self.n1_med, is_best: true }
    }

    /// n1's route after n2's has displaced it.
    pub(crate) fn stale_route(&self) -> ExpectedRoute {
        ExpectedRoute { is_best: false, ..self.initial_route() }
    }

    /// Waits until each router has these routes and no others.
    pub(crate) fn wait_tables(&self, routes: &[ExpectedRoute]) -> Result<()> {
        let paths: Vec<BgpPath> = routes.iter().copied().map(ExpectedRoute::to_path).collect();
        self.routers.iter().try_for_each(|router| wait_paths(router, PREFIX, &paths))
    }

    /// Waits until n1 stops renewing and returns the end of its grant according to the stored Lease. If n1 missed the
    /// last response, its own deadline is one retry period earlier.
    pub(crate) fn wait_grant_deadline(cluster: &Cluster) -> Result<Duration> {
        wait::until("n1 to stop renewing the Lease", TIMEOUT, || {
            let lease = read_lease(cluster)?;
            ensure!(lease.holder() == "n1", "the Lease is held by {:?}", lease.holder());
            let age = clock::since(lease.renewed()?);
            ensure!(age > RENEWAL_TIMEOUT, "the Lease was renewed {age:?} ago");
            Ok(lease.renewed()? + ADVERTISE_WINDOW)
        })
    }

    /// Starts to capture the BGP traffic of each router, for [`Self::expect_withdrawn`].
    pub(crate) fn capture_at_routers(&self) -> Result<Vec<Capture>> {
        self.routers.iter().map(|router| Capture::start(router.host(), Net::Data)).collect()
    }

    /// Checks that n1 ends its route at every router near `deadline`, at most `early` before it.
    ///
    /// The times are those of packets, because polling the routers can add more than 500 ms on a busy machine.
    pub(crate) fn expect_withdrawn(&self, captures: &[Capture], deadline: Duration, early: Duration) -> Result<()> {
        for (router, capture) in self.routers.iter().zip(captures) {
            let ending = capture.wait("n1's withdrawal or reset", Duration::ZERO, TIMEOUT, |event| {
                event.from == node_address(1) && matches!(event.kind, EventKind::Withdraw | EventKind::Reset)
            })?;
            let offset = Offset::of(ending.at, deadline);
            println!("    figure: {:?} reaches {} {offset} the grant deadline", ending.kind, router.kind());
            offset.expect_within(Tolerance { early, late: ROUTE_OVERRUN }, "a route was withdrawn")?;
        }

        // The packets must have had their effect by then, so each table is read only once.
        sleep((deadline + ROUTE_OVERRUN).saturating_sub(clock::now()));
        self.routers.iter().try_for_each(|router| router.wait_gone(PREFIX, Some(node_address(1)), Duration::ZERO))
    }

    /// Waits until n2 holds the Lease, announces with a lower MED and answers the client.
    pub(crate) fn wait_takeover(&self, cluster: &Cluster) -> Result<Takeover> {
        let lease = wait_holder(cluster, "n2")?;
        let med = wait_best_med(&self.routers, 2)?;
        ensure!(med < self.n1_med, "the later term's MED {med} is not below {}", self.n1_med);
        let first_reply = self.probe.wait_reply(2, Duration::ZERO, TIMEOUT)?;
        Ok(Takeover { med, lease, first_reply })
    }

    /// Checks that n1 is a follower with its sessions up and the address unbound, and that n2 has served alone, in a
    /// single term, since the move.
    pub(crate) fn expect_settled(&self, cluster: &Cluster, takeover: &Takeover) -> Result<()> {
        // n1 steps down and rejoins the routers.
        let node = cluster.site.node(1)?;
        wait::until("n1 to unbind the VIP", TIMEOUT, || node.expect_unbound(LO, VIP_ADDRESS))?;
        for router in &self.routers {
            router.wait_established(node_address(1), RECONNECT_TIMEOUT)?;
        }

        // The same state must hold before and after the observation.
        self.wait_tables(&[takeover.route()])?;
        self.expect_no_failback(takeover)?;
        node.expect_unbound(LO, VIP_ADDRESS)?;
        self.wait_tables(&[takeover.route()])?;

        expect_same_term(cluster, takeover)?;
        self.n1.alive()?;
        self.n2.alive()
    }

    /// Checks that only n2 answers the client, from its first reply until [`OBSERVATION`] from now.
    pub(crate) fn expect_no_failback(&self, takeover: &Takeover) -> Result<()> {
        self.probe.wait_reply(2, clock::now() + OBSERVATION, TIMEOUT)?;
        let replies = self.probe.replies_by_node(takeover.first_reply)?;
        let responders: Vec<_> = replies.keys().copied().collect();
        ensure!(responders == [Some(2)], "after n2's first reply, replies came from: {replies:?}");
        Ok(())
    }
}

/// Configures a node with these routers and this hold time. The keepalive interval is the usual third of it.
pub(crate) fn node_spec(cluster: &Cluster, number: u8, routers: &[Rc<Router>], hold_time: u16) -> Result<VipcastSpec> {
    let routers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    Ok(cluster.spec(number, &routers)?.flag("bgpHoldTimer", hold_time).flag("bgpKeepAliveInterval", hold_time / 3))
}

/// Reads the Lease from n2's API server, because n1's may be unreachable.
fn read_lease(cluster: &Cluster) -> Result<Lease> {
    cluster.api(2)?.lease()?.context("there is no Lease")
}

/// Fails if the Lease has changed hands since the takeover.
fn expect_same_term(cluster: &Cluster, takeover: &Takeover) -> Result<()> {
    let current = read_lease(cluster)?;
    let transitions = takeover.lease.transitions();
    let is_same_term = current.holder() == "n2" && current.transitions() == transitions;
    ensure!(is_same_term, "the Lease moved again after {transitions} transitions: {:#}", current.0);
    Ok(())
}

/// Waits until the first router prefers this node's route, and returns its MED.
fn wait_best_med(routers: &[Rc<Router>], node: u8) -> Result<u32> {
    let router = routers.first().context("a router is needed")?;
    let path = router.wait_best(PREFIX, node_address(node), TIMEOUT)?;
    path.med.context("the leader's route has no MED")
}

/// Like [`Cluster::wait_holder`], but never queries n1's API server.
fn wait_holder(cluster: &Cluster, holder: &str) -> Result<Lease> {
    wait::until(&format!("the Lease to be held by {holder}"), TIMEOUT, || {
        let lease = read_lease(cluster)?;
        ensure!(lease.holder() == holder, "the Lease is held by {:?}", lease.holder());
        Ok(lease)
    })
}
