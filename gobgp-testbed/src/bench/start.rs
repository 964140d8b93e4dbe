//! Measures startup and shutdown latency with one node and one router, with gobgpd as a baseline.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::measurements::{Measurements, Program};
use super::metrics::{
    ESTABLISHED_TO_UPDATE, LEASE_TO_ROUTE, LEASE_TO_UPDATE, SIGTERM_TO_ROUTE_REMOVED, SIGTERM_TO_WITHDRAWAL,
    START_TO_ESTABLISHED, START_TO_ROUTE, START_TO_ROUTE_WITH_LEASE,
};
use super::statistics::millis_between;
use super::{RUNS, TIMEOUT, baseline};
use crate::cluster::Cluster;
use crate::events::{event, log_time};
use crate::host::Host;
use crate::lab::{Net, node_address};
use crate::parts::capture::{Capture, CapturedEvent, EventKind};
use crate::parts::rib::{Change, Rib};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::site::PREFIX;
use crate::{clock, wait};

/// The node that runs vipcast or gobgpd.
const NODE: u8 = 1;

/// One node and its router, with a packet capture on the node and a monitor of the router's table.
struct Fixture {
    node: Host,
    /// The node's address in the session.
    address: IpAddr,
    router: Rc<Router>,
    capture: Capture,
    rib: Rib,
}

pub(super) fn measure(cluster: &mut Cluster, results: &mut Measurements) -> Result<()> {
    let router = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let node = cluster.site.node(NODE)?.clone();
    let capture = Capture::start(&node, Net::Data)?;
    let rib = Rib::watch(&router)?;
    let with_election = cluster.spec(NODE, &[&router])?;
    let without_election = with_election.clone().without("leaderElection");
    let fixture = Fixture { node, address: node_address(NODE), router, capture, rib };
    for run in 1..=RUNS {
        println!("  run {run} of {RUNS}");
        fixture.measure_without_lease(&without_election, results)?;
        fixture.measure_with_lease(&with_election, results)?;
        fixture.measure_gobgpd(results)?;
    }
    Ok(())
}

impl Fixture {
    /// Measures startup without leader election, so only session setup delays the route.
    fn measure_without_lease(&self, spec: &VipcastSpec, results: &mut Measurements) -> Result<()> {
        self.wait_router_listening()?;
        let start = clock::now();
        let vipcast = spec.start(&self.node)?;
        self.measure_session(start, Program::Vipcast, results)?;

        // The shutdown is measured only with a Lease.
        vipcast.term()?;
        self.wait_route_removed(start)?;
        vipcast.wait_exit(TIMEOUT).map(drop)
    }

    /// Measures startup with an uncontested Lease.
    fn measure_with_lease(&self, spec: &VipcastSpec, results: &mut Measurements) -> Result<()> {
        self.wait_router_listening()?;
        let start = clock::now();
        let vipcast = spec.start(&self.node)?;
        let route_added_at = self.wait_route_added(start)?;
        let announced_at = self.wait_announced(start)?;

        let line = vipcast.wait_log(&event("lease_acquired"), TIMEOUT)?;
        let acquired_at = log_time(&line).ok().with_context(|| format!("no timestamp in {line:?}"))?;
        results.add(&START_TO_ROUTE_WITH_LEASE, Program::Vipcast, millis_between(start, route_added_at));
        results.add(&LEASE_TO_UPDATE, Program::Vipcast, millis_between(acquired_at, announced_at));
        results.add(&LEASE_TO_ROUTE, Program::Vipcast, millis_between(acquired_at, route_added_at));

        let signalled_at = clock::now();
        vipcast.term()?;
        let withdrawn_at = self.wait_sent("the withdrawal", signalled_at, |kind| kind == EventKind::Withdraw)?;
        results.add(&SIGTERM_TO_WITHDRAWAL, Program::Vipcast, millis_between(signalled_at, withdrawn_at));
        let removed_at = self.wait_route_removed(signalled_at)?;
        results.add(&SIGTERM_TO_ROUTE_REMOVED, Program::Vipcast, millis_between(signalled_at, removed_at));

        let status = vipcast.wait_exit(TIMEOUT)?;
        ensure!(status.success(), "vipcast exited with {status}");
        Ok(())
    }

    /// Measures gobgpd in place of vipcast. It sends no withdrawal on shutdown, so a NOTIFICATION or disconnect counts.
    fn measure_gobgpd(&self, results: &mut Measurements) -> Result<()> {
        self.wait_router_listening()?;
        let kind = self.router.kind();
        let conf = baseline::conf(NODE, &[kind.address()], kind.asn());

        let start = clock::now();
        let speaker = Router::start(RouterKind::Gobgpd, &self.node, conf)?;
        speaker.originate(PREFIX, self.address, baseline::MED)?;
        self.measure_session(start, Program::Gobgpd, results)?;

        let signalled_at = clock::now();
        speaker.stop()?;
        let is_withdrawal = |kind| {
            matches!(kind, EventKind::Withdraw | EventKind::Notification(..) | EventKind::Fin | EventKind::Reset)
        };
        let withdrawn_at = self.wait_sent("the process to exit", signalled_at, is_withdrawal)?;
        results.add(&SIGTERM_TO_WITHDRAWAL, Program::Gobgpd, millis_between(signalled_at, withdrawn_at));
        let removed_at = self.wait_route_removed(signalled_at)?;
        results.add(&SIGTERM_TO_ROUTE_REMOVED, Program::Gobgpd, millis_between(signalled_at, removed_at));
        Ok(())
    }

    /// Records the times from `start` to the established session, the first UPDATE and the route in the router.
    fn measure_session(&self, start: Duration, program: Program, results: &mut Measurements) -> Result<()> {
        let route_added_at = self.wait_route_added(start)?;
        let announced_at = self.wait_announced(start)?;
        let established_at = find_established_time(&self.capture.events()?, start, self.address)?;
        results.add(&START_TO_ESTABLISHED, program, millis_between(start, established_at));
        results.add(&ESTABLISHED_TO_UPDATE, program, millis_between(established_at, announced_at));
        results.add(&START_TO_ROUTE, program, millis_between(start, route_added_at));
        Ok(())
    }

    /// Waits until gobgpd accepts connections, which it refuses for a while after a session ends.
    fn wait_router_listening(&self) -> Result<()> {
        /// The `SessionState` of gobgp's API in which it accepts connections.
        const ACTIVE: &str = "session_state 3";
        wait::until("the router to accept connections", TIMEOUT, || {
            let session = self.router.session(self.address)?;
            ensure!(session.state == ACTIVE, "{session:?}");
            Ok(())
        })
    }

    /// Returns when the router added the route. Like the other waits, it ignores everything before `from`.
    fn wait_route_added(&self, from: Duration) -> Result<Duration> {
        let is_added = |change: &Change| change.prefix == PREFIX && !change.is_withdrawal;
        Ok(self.rib.wait("the route", from, TIMEOUT, is_added)?.at)
    }

    fn wait_route_removed(&self, from: Duration) -> Result<Duration> {
        let is_removed = |change: &Change| change.prefix == PREFIX && change.is_withdrawal;
        Ok(self.rib.wait("the route to be removed", from, TIMEOUT, is_removed)?.at)
    }

    fn wait_announced(&self, from: Duration) -> Result<Duration> {
        self.wait_sent("the announcement", from, |kind| kind == EventKind::Announce)
    }

    /// Returns when the node sent its first matching message.
    fn wait_sent(&self, name: &str, from: Duration, matches: impl Fn(EventKind) -> bool) -> Result<Duration> {
        Ok(self.capture.wait(name, from, TIMEOUT, |event| event.from == self.address && matches(event.kind))?.at)
    }
}

/// The time at which the session was established: both ends had sent their first KEEPALIVE after `from`.
fn find_established_time(events: &[CapturedEvent], from: Duration, node: IpAddr) -> Result<Duration> {
    let keepalives: Vec<_> =
        events.iter().filter(|event| event.at >= from && event.kind == EventKind::Keepalive).collect();
    let first_sent = keepalives.iter().find(|event| event.from == node);
    let first_received = keepalives.iter().find(|event| event.from != node);
    let (Some(first_sent), Some(first_received)) = (first_sent, first_received) else {
        bail!("no session in {events:?}");
    };
    Ok(first_sent.at.max(first_received.at))
}
