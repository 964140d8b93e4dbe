//! Measures startup and shutdown latency with one node and one router, with gobgpd as a baseline.

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::metrics::{
    ESTABLISHED, FIRST_UPDATE, LEASE_ROUTE, LEASE_WIRE, Measurements, Program, ROUTE_ALONE, ROUTE_LEASE, TERM_GONE,
    TERM_WIRE,
};
use super::{RUNS, TIMEOUT, millis};
use crate::cluster::Cluster;
use crate::events::event;
use crate::host::Host;
use crate::lab::{NODE_AS, Net, node_address};
use crate::parts::capture::{Capture, CapturedEvent, EventKind};
use crate::parts::rib::{Change, Rib};
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::parts::vipcast::Spec;
use crate::site::PREFIX;
use crate::{clock, wait};

/// Node 1, the router, and what is seen of both.
struct Fixture {
    node: Host,
    address: IpAddr,
    router: Rc<Router>,
    wire: Capture,
    rib: Rib,
}

pub(super) fn measure(cluster: &mut Cluster, results: &mut Measurements) -> Result<()> {
    let router = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let node = cluster.site.node(1)?.clone();
    let wire = Capture::start(&node, Net::Data)?;
    let rib = Rib::watch(&router)?;
    let leased = cluster.spec(1, &[&router])?;
    let alone = leased.clone().without("leaderElection");
    let fixture = Fixture { node, address: node_address(1), router, wire, rib };
    for run in 1..=RUNS {
        println!("  run {run} of {RUNS}");
        fixture.without_lease(&alone, results)?;
        fixture.with_lease(&leased, results)?;
        fixture.gobgpd(results)?;
    }
    Ok(())
}

impl Fixture {
    /// Measures startup without leader election, so only session setup delays the route.
    fn without_lease(&self, spec: &Spec, results: &mut Measurements) -> Result<()> {
        self.wait_ready()?;
        let start = clock::now();
        let vipcast = spec.start(&self.node)?;
        self.session(start, Program::Vipcast, results)?;
        vipcast.term()?;
        self.gone(start)?;
        vipcast.wait_exit(TIMEOUT).map(drop)
    }

    /// Measures startup with an uncontested Lease.
    fn with_lease(&self, spec: &Spec, results: &mut Measurements) -> Result<()> {
        self.wait_ready()?;
        let start = clock::now();
        let vipcast = spec.start(&self.node)?;
        let route = self.route(start)?;
        let announced = self.announced(start)?;
        let line = vipcast.wait_log(&event("lease_acquired"), TIMEOUT)?;
        let held = line.split_whitespace().next().and_then(|text| clock::from_text(text).ok());
        let held = held.with_context(|| format!("no time stamp in {line:?}"))?;
        results.add(&ROUTE_LEASE, Program::Vipcast, millis(start, route));
        results.add(&LEASE_WIRE, Program::Vipcast, millis(held, announced));
        results.add(&LEASE_ROUTE, Program::Vipcast, millis(held, route));
        let term = clock::now();
        vipcast.term()?;
        let withdrawn = self.sent("the withdrawal", term, |what| what == EventKind::Withdraw)?;
        results.add(&TERM_WIRE, Program::Vipcast, millis(term, withdrawn));
        results.add(&TERM_GONE, Program::Vipcast, millis(term, self.gone(term)?));
        let status = vipcast.wait_exit(TIMEOUT)?;
        ensure!(status.success(), "vipcast exited with {status}");
        Ok(())
    }

    /// The same from gobgpd. Leaving, it sends no withdrawal: its NOTIFICATION or the end of the connection is one.
    fn gobgpd(&self, results: &mut Measurements) -> Result<()> {
        self.wait_ready()?;
        let kind = self.router.kind();
        let neighbors = vec![Neighbor { asn: kind.asn(), dial: true, ..Neighbor::new(kind.address()) }];
        let conf = Conf { asn: NODE_AS, router_id: Net::Data.v4(11), neighbors, ..Conf::new(Kind::Gobgpd) };
        let start = clock::now();
        let speaker = Router::start(Kind::Gobgpd, &self.node, conf)?;
        speaker.originate(PREFIX, self.address, 7)?;
        self.session(start, Program::Gobgpd, results)?;
        let term = clock::now();
        speaker.stop()?;
        let ends = |what| {
            matches!(what, EventKind::Withdraw | EventKind::Notification(..) | EventKind::Fin | EventKind::Reset)
        };
        let withdrawn = self.sent("the process to exit", term, ends)?;
        results.add(&TERM_WIRE, Program::Gobgpd, millis(term, withdrawn));
        results.add(&TERM_GONE, Program::Gobgpd, millis(term, self.gone(term)?));
        Ok(())
    }

    fn session(&self, start: Duration, program: Program, results: &mut Measurements) -> Result<()> {
        let route = self.route(start)?;
        let announced = self.announced(start)?;
        let established = established(&self.wire.seen()?, start, self.address)?;
        results.add(&ESTABLISHED, program, millis(start, established));
        results.add(&FIRST_UPDATE, program, millis(established, announced));
        results.add(&ROUTE_ALONE, program, millis(start, route));
        Ok(())
    }

    /// After each session's end gobgpd refuses connections for a while.
    fn wait_ready(&self) -> Result<()> {
        /// `SessionState` of gobgp's API: waiting to be dialled.
        const ACTIVE: &str = "session_state 3";
        wait::until("the router to wait for the node", TIMEOUT, || {
            let session = self.router.session(self.address)?;
            ensure!(session.state == ACTIVE, "{session:?}");
            Ok(())
        })
    }

    fn route(&self, from: Duration) -> Result<Duration> {
        let there = |change: &Change| change.prefix == PREFIX && !change.gone;
        Ok(self.rib.wait("the route", from, TIMEOUT, there)?.at)
    }

    fn gone(&self, from: Duration) -> Result<Duration> {
        let gone = |change: &Change| change.prefix == PREFIX && change.gone;
        Ok(self.rib.wait("the route to be removed", from, TIMEOUT, gone)?.at)
    }

    fn announced(&self, from: Duration) -> Result<Duration> {
        self.sent("the announcement", from, |what| what == EventKind::Announce)
    }

    fn sent(&self, name: &str, from: Duration, wanted: impl Fn(EventKind) -> bool) -> Result<Duration> {
        Ok(self.wire.wait(name, from, TIMEOUT, |seen| seen.from == self.address && wanted(seen.what))?.at)
    }
}

/// When both KEEPALIVEs that open the session had passed.
fn established(seen: &[CapturedEvent], from: Duration, node: IpAddr) -> Result<Duration> {
    let keepalives = seen.iter().filter(|seen| seen.at >= from && seen.what == EventKind::Keepalive);
    let first = |ours: bool| keepalives.clone().find(|seen| (seen.from == node) == ours).map(|seen| seen.at);
    let both = first(true).zip(first(false)).with_context(|| format!("no session in {seen:?}"))?;
    Ok(both.0.max(both.1))
}
