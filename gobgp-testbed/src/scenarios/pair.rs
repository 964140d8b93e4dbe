//! A leader, a follower and a pinging client: the set-up and the final checks of the scenarios that fail a leader.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::TIMEOUT;
use super::expect::external;
use super::offset::Offset;
use crate::cluster::{ADVERTISE_WINDOW, Cluster};
use crate::heartbeats::{self, Role};
use crate::lab::{VIP, node_address};
use crate::parts::api::Lease;
use crate::parts::probe::Probe;
use crate::parts::router::{Conf, Kind, Path, Router};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

pub(super) const LO: &str = "lo";
pub(super) const VIP_ADDRESS: IpAddr = IpAddr::V4(VIP);
/// A Lease that is not renewed for two retry periods is considered abandoned.
const RENEWAL_TIMEOUT: Duration = Duration::from_secs(2);
/// How long to watch for traffic returning to the former leader.
const OBSERVATION: Duration = Duration::from_secs(3);
/// Interval between the client's pings.
const PING_INTERVAL: Duration = Duration::from_millis(5);
/// Routers refuse a new connection until a KEEPALIVE reveals that the old one is dead.
const RECONNECT_TIMEOUT: Duration = Duration::from_secs(60);

/// A leader on n1 and a follower on n2.
pub(super) struct Pair {
    pub(super) routers: Vec<Rc<Router>>,
    /// The first leader.
    pub(super) n1: Rc<Process>,
    /// Its successor.
    n2: Rc<Process>,
    /// The MED of n1's route.
    first_med: u32,
    pub(super) probe: Probe,
}

/// The state after the VIP has moved to n2.
pub(super) struct Takeover {
    /// The MED of n2's route.
    pub(super) med: u32,
    lease: Lease,
    /// n2's first answer to the client.
    pub(super) first_answer: Duration,
}

impl Pair {
    /// Starts both nodes with `hold` as the hold time on all sessions. Returns when every router has only n1's route
    /// and n2 is ready for an early takeover.
    pub(super) fn start(cluster: &mut Cluster, kinds: &[Kind], hold: u16) -> Result<Self> {
        let pair = Self::start_with(cluster, kinds, hold, |spec| spec)?;
        heartbeats::wait_ready(&pair.n1, Role::Leader, 1, TIMEOUT)?;
        Ok(pair)
    }

    /// Like [`Self::start`], without heartbeats, for scenarios that test the lease deadline or the hold timer.
    pub(super) fn with_lease_timer(cluster: &mut Cluster, kinds: &[Kind], hold: u16) -> Result<Self> {
        Self::start_with(cluster, kinds, hold, Spec::lease_timer_only)
    }

    fn start_with(cluster: &mut Cluster, kinds: &[Kind], hold: u16, configure: fn(Spec) -> Spec) -> Result<Self> {
        let mut routers = Vec::new();
        for &kind in kinds {
            routers.push(cluster.site.router(kind, Conf { hold, ..Conf::new(kind) })?);
        }

        // n2 starts later, so that n1 is the leader.
        let n1_spec = configure(spec(cluster, 1, &routers, hold)?);
        let n1 = cluster.site.vipcast(1, &n1_spec)?;
        wait_holder(cluster, "n1")?;
        let n2_spec = configure(spec(cluster, 2, &routers, hold)?);
        let n2 = cluster.site.vipcast(2, &n2_spec)?;
        for router in &routers {
            router.wait_established(node_address(1), TIMEOUT)?;
            router.wait_established(node_address(2), TIMEOUT)?;
        }

        let first_med = wait_best_med(&routers, 1)?;
        let probe = Probe::start(&cluster.site.lab.client, VIP_ADDRESS, PING_INTERVAL)?;
        let pair = Self { routers, n1, n2, first_med, probe };
        pair.expect_tables(&[pair.first_route()])?;
        pair.probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;
        Ok(pair)
    }

    /// n1's route while it is in use.
    fn first_route(&self) -> Route {
        Route { node: 1, med: self.first_med, is_best: true }
    }

    /// n1's route after n2's has displaced it.
    pub(super) fn stale_route(&self) -> Route {
        Route { is_best: false, ..self.first_route() }
    }

    /// Waits until each router has these routes and no others.
    pub(super) fn expect_tables(&self, routes: &[Route]) -> Result<()> {
        for router in &self.routers {
            expect_table(router, routes)?;
        }
        Ok(())
    }

    /// Waits until n1 stops renewing and returns the end of its grant according to the stored Lease. If n1 missed the
    /// last response, its own deadline is one retry period earlier.
    pub(super) fn grant_deadline(cluster: &Cluster) -> Result<Duration> {
        wait::until("n1 to stop renewing the Lease", TIMEOUT, || {
            let lease = lease(cluster)?;
            ensure!(lease.holder() == "n1", "the Lease is held by {:?}", lease.holder());
            let age = clock::since(lease.renewed()?);
            ensure!(age > RENEWAL_TIMEOUT, "the Lease was renewed {age:?} ago");
            Ok(lease.renewed()? + ADVERTISE_WINDOW)
        })
    }

    /// Waits until every router has lost n1's route, and returns the time of each withdrawal relative to `deadline`.
    pub(super) fn wait_withdrawn(&self, deadline: Duration) -> Result<Vec<Offset>> {
        let mut offsets = Vec::new();
        for router in &self.routers {
            router.wait_gone(PREFIX, Some(node_address(1)), TIMEOUT)?;
            let offset = Offset::of(clock::now(), deadline);
            println!("    figure: route gone from {} {offset} the grant deadline", router.kind());
            offsets.push(offset);
        }
        Ok(offsets)
    }

    /// Waits until n2 holds the Lease, announces with a lower MED and answers the client.
    pub(super) fn wait_takeover(&self, cluster: &Cluster) -> Result<Takeover> {
        let lease = wait_holder(cluster, "n2")?;
        let med = wait_best_med(&self.routers, 2)?;
        ensure!(med < self.first_med, "the later term's MED {med} is not below {}", self.first_med);
        let first_answer = self.probe.wait_reply(2, Duration::ZERO, TIMEOUT)?;
        Ok(Takeover { med, lease, first_answer })
    }

    /// Checks that n1 is a follower with its sessions up and the address unbound, and that n2 has served alone, in a
    /// single term, since the move.
    pub(super) fn expect_settled(&self, cluster: &Cluster, takeover: &Takeover) -> Result<()> {
        let node = cluster.site.node(1)?;
        wait::until("n1 to unbind the VIP", TIMEOUT, || node.expect_unbound(LO, VIP_ADDRESS))?;
        for router in &self.routers {
            router.wait_established(node_address(1), RECONNECT_TIMEOUT)?;
        }

        self.expect_tables(&[takeover.route()])?;
        self.expect_no_return(takeover)?;
        node.expect_unbound(LO, VIP_ADDRESS)?;
        self.expect_tables(&[takeover.route()])?;

        let current = lease(cluster)?;
        let transitions = takeover.lease.transitions();
        let is_same_term = current.holder() == "n2" && current.transitions() == transitions;
        ensure!(is_same_term, "the Lease moved again after {transitions} transitions: {:#}", current.0);
        self.n1.alive()?;
        self.n2.alive()
    }

    /// Checks that only n2 answers the client, from its first reply until [`OBSERVATION`] from now.
    pub(super) fn expect_no_return(&self, takeover: &Takeover) -> Result<()> {
        self.probe.wait_reply(2, clock::now() + OBSERVATION, TIMEOUT)?;
        let replies = self.probe.replies_by_node(takeover.first_answer)?;
        let responders: Vec<_> = replies.keys().copied().collect();
        ensure!(responders == [Some(2)], "after n2's first reply, replies came from: {replies:?}");
        Ok(())
    }
}

impl Takeover {
    /// n2's route, in use.
    pub(super) fn route(&self) -> Route {
        Route { node: 2, med: self.med, is_best: true }
    }
}

/// A node's route as expected in a router's table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    node: u8,
    med: u32,
    is_best: bool,
}

fn expect_table(router: &Router, routes: &[Route]) -> Result<()> {
    let expected = routes.iter().map(|route| Path {
        local_pref: router.kind().shows_local_pref().then_some(100),
        best: route.is_best,
        ..external(node_address(route.node), Some(route.med))
    });
    let expected: Vec<Path> = expected.collect();
    wait::until(&format!("{} to have {routes:?}", router.kind()), TIMEOUT, || {
        let mut paths = router.paths(PREFIX)?;
        paths.sort_by_key(|path| path.next_hop);
        ensure!(paths == expected, "{paths:?}");
        Ok(())
    })
}

/// Configures a node with the given routers and hold time.
pub(super) fn spec(cluster: &Cluster, number: u8, routers: &[Rc<Router>], hold: u16) -> Result<Spec> {
    let routers: Vec<&Router> = routers.iter().map(Rc::as_ref).collect();
    Ok(cluster.spec(number, &routers)?.flag("bgpHoldTimer", hold).flag("bgpKeepAliveInterval", hold / 3))
}

/// Reads the Lease from n2's API server, because n1's may be unreachable.
pub(super) fn lease(cluster: &Cluster) -> Result<Lease> {
    cluster.api(2)?.lease()?.context("there is no Lease")
}

/// Waits until the first router prefers this node's route, and returns its MED.
fn wait_best_med(routers: &[Rc<Router>], node: u8) -> Result<u32> {
    let router = routers.first().context("a router is needed")?;
    let path = router.wait_best(PREFIX, node_address(node), TIMEOUT)?;
    path.med.context("the leader's route has no MED")
}

fn wait_holder(cluster: &Cluster, holder: &str) -> Result<Lease> {
    wait::until(&format!("the Lease to be held by {holder}"), TIMEOUT, || {
        let lease = lease(cluster)?;
        ensure!(lease.holder() == holder, "the Lease is held by {:?}", lease.holder());
        Ok(lease)
    })
}
