//! Shared set-up and final checks for scenarios 4 and 5: a leader, a follower and a pinging client.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::TIMEOUT;
use super::expect::external;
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
    pub(super) one: Rc<Process>,
    two: Rc<Process>,
    /// The MED of n1's route.
    med: u32,
    pub(super) probe: Probe,
}

/// The state after the VIP has moved to n2.
pub(super) struct Moved {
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
        heartbeats::wait_ready(&pair.one, Role::Leader, 1, TIMEOUT)?;
        Ok(pair)
    }

    /// Like [`Self::start`], without heartbeats, for scenarios that test the lease deadline or the hold timer.
    pub(super) fn with_lease_timer(cluster: &mut Cluster, kinds: &[Kind], hold: u16) -> Result<Self> {
        Self::start_with(cluster, kinds, hold, Spec::lease_timer_only)
    }

    fn start_with(cluster: &mut Cluster, kinds: &[Kind], hold: u16, configure: fn(Spec) -> Spec) -> Result<Self> {
        let conf = |kind| Conf { hold, ..Conf::new(kind) };
        let routers: Vec<_> = kinds.iter().map(|&kind| cluster.site.router(kind, conf(kind))).collect::<Result<_>>()?;
        let start = |cluster: &mut Cluster, number| {
            let spec = configure(spec(cluster, number, &routers, hold)?);
            cluster.site.vipcast(number, &spec)
        };

        let one = start(cluster, 1)?;
        wait_holder(cluster, "n1", TIMEOUT)?;
        let two = start(cluster, 2)?;
        for router in &routers {
            router.wait_established(node_address(1), TIMEOUT)?;
            router.wait_established(node_address(2), TIMEOUT)?;
        }

        let first = routers.first().context("a router is needed")?;
        let med = first.wait_best(PREFIX, node_address(1), TIMEOUT)?.med.context("the leader's route has no MED")?;
        let probe = Probe::start(&cluster.site.lab.client, VIP_ADDRESS, PING_INTERVAL)?;
        let pair = Self { routers, one, two, med, probe };
        pair.expect_tables(&[pair.before(true)])?;
        pair.probe.wait_reply(1, Duration::ZERO, TIMEOUT)?;
        Ok(pair)
    }

    /// n1's route, in use or stale.
    pub(super) fn before(&self, best: bool) -> Route {
        Route { node: 1, med: self.med, best }
    }

    /// Waits until each router has these routes and no others.
    pub(super) fn expect_tables(&self, routes: &[Route]) -> Result<()> {
        self.routers.iter().try_for_each(|router| expect_table(router, routes))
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
    pub(super) fn wait_moved(&self, cluster: &Cluster) -> Result<Moved> {
        let lease = wait_holder(cluster, "n2", TIMEOUT)?;
        let first = self.routers.first().context("a router is needed")?;
        let med = first.wait_best(PREFIX, node_address(2), TIMEOUT)?.med.context("the leader's route has no MED")?;
        ensure!(med < self.med, "the later term's MED {med} is not below {}", self.med);
        let first_answer = self.probe.wait_reply(2, Duration::ZERO, TIMEOUT)?;
        Ok(Moved { med, lease, first_answer })
    }

    /// Checks that n1 is a follower with its sessions up and the address unbound, and that n2 has served alone, in a
    /// single term, since the move.
    pub(super) fn expect_settled(&self, cluster: &Cluster, moved: &Moved) -> Result<()> {
        let node = cluster.site.node(1)?;
        wait::until("n1 to unbind the VIP", TIMEOUT, || node.expect_address(LO, VIP_ADDRESS, false))?;
        for router in &self.routers {
            router.wait_established(node_address(1), RECONNECT_TIMEOUT)?;
        }

        self.expect_tables(&[moved.route()])?;
        self.expect_no_return(moved)?;
        node.expect_address(LO, VIP_ADDRESS, false)?;
        self.expect_tables(&[moved.route()])?;

        let now = lease(cluster)?;
        let before = moved.lease.transitions();
        let after = now.transitions();
        ensure!(now.holder() == "n2" && after == before, "the Lease moved again: {before} -> {:#}", now.0);
        self.one.alive()?;
        self.two.alive()
    }

    /// Checks that only n2 answers the client, from its first reply until [`OBSERVATION`] from now.
    pub(super) fn expect_no_return(&self, moved: &Moved) -> Result<()> {
        self.probe.wait_reply(2, clock::now() + OBSERVATION, TIMEOUT)?;
        let replies = self.probe.replies_by_node(moved.first_answer)?;
        let responders: Vec<_> = replies.keys().copied().collect();
        ensure!(responders == [Some(2)], "after n2's first reply, replies came from: {replies:?}");
        Ok(())
    }
}

impl Moved {
    /// n2's route, in use.
    pub(super) fn route(&self) -> Route {
        Route { node: 2, med: self.med, best: true }
    }
}

/// A node's route as expected in a router's table.
#[derive(Debug, Clone, Copy)]
pub(super) struct Route {
    node: u8,
    med: u32,
    best: bool,
}

fn expect_table(router: &Router, routes: &[Route]) -> Result<()> {
    let path = |route: &Route| Path {
        local_pref: router.kind().shows_local_pref().then_some(100),
        best: route.best,
        ..external(node_address(route.node), Some(route.med))
    };
    let expected: Vec<Path> = routes.iter().map(path).collect();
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

fn wait_holder(cluster: &Cluster, holder: &str, within: Duration) -> Result<Lease> {
    wait::until(&format!("the Lease to be held by {holder}"), within, || {
        let lease = lease(cluster)?;
        ensure!(lease.holder() == holder, "the Lease is held by {:?}", lease.holder());
        Ok(lease)
    })
}

/// Parses the timestamp of a vipcast log line.
pub(super) fn log_time(line: &str) -> Result<Duration> {
    clock::from_text(line.split_whitespace().next().unwrap_or_default())
}

/// The signed distance between two points in time.
#[derive(Debug, Clone, Copy)]
pub(super) enum Offset {
    Before(Duration),
    After(Duration),
}

impl Offset {
    pub(super) fn of(moment: Duration, from: Duration) -> Self {
        match moment.checked_sub(from) {
            Some(after) => Self::After(after),
            None => Self::Before(from.saturating_sub(moment)),
        }
    }

    /// Checks that the offset is at most `before` early and at most `after` late.
    pub(super) fn expect(self, what: &str, before: Duration, after: Duration) -> Result<()> {
        let is_within_bounds = match self {
            Self::Before(amount) => amount <= before,
            Self::After(amount) => amount <= after,
        };
        ensure!(is_within_bounds, "{what} {self} the grant deadline");
        Ok(())
    }
}

impl std::fmt::Display for Offset {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        match self {
            Self::Before(amount) => write!(f, "{:.0} ms before", amount.as_secs_f64() * 1000.0),
            Self::After(amount) => write!(f, "{:.0} ms after", amount.as_secs_f64() * 1000.0),
        }
    }
}
