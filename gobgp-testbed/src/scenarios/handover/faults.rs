//! Faults during a handover: a dead or late successor, and a stale offer.

use std::time::Duration;

use anyhow::{Context, Result, ensure};
use rustix::process::Signal;

use super::moves::Stage;
use crate::cluster::Cluster;
use crate::events::event;
use crate::heartbeats::{self, Role};
use crate::lab::{Cut, Net, node_address};
use crate::outcome::timing;
use crate::parts::api::{LEASES, Lease};
use crate::parts::contend::{Candidacy, Contender, Timing, Version};
use crate::parts::router::{Conf, Kind};
use crate::process::Process;
use crate::scenarios::SOON;
use crate::scenarios::expect::{Undo, figure};
use crate::{clock, wait};

/// The lease duration in [`Cluster::spec`], and what a busy machine adds.
const LEASE: Duration = Duration::from_secs(5);
const SLACK: Duration = Duration::from_secs(2);
const OFFER: &str = "vipcast.io/offer";

fn leave(vipcast: &Process) -> Result<()> {
    let asked = clock::now();
    vipcast.leave(SOON)?;
    figure("SIGTERM to exit", clock::since(asked));
    Ok(())
}

/// The first candidate was killed a moment ago, and still counts as fit: the second one takes the lease.
pub(super) fn dead_candidate(cluster: &mut Cluster) -> Result<()> {
    let mut stage = Stage::build(cluster, Kind::Bird)?;
    heartbeats::wait_ready(stage.vipcast(1)?, Role::Leader, 2, SOON)?;
    stage.vipcast(2)?.kill();
    let tolls = stage.move_by("SIGTERM with a dead candidate", |stage| leave(stage.vipcast(1)?))?;
    let said = stage.vipcast(1)?.said();
    ensure!(stage.leader == 3 && said.contains("n2"), "n{} leads; n1 logged {said}", stage.leader);
    tolls.iter().try_for_each(|toll| toll.expect_none(Kind::Bird))
}

/// One of two routers does not hear the node that has been fit for longest: the other one takes the lease.
pub(super) fn half_heard(cluster: &mut Cluster) -> Result<()> {
    let routers = [Kind::Bird, Kind::Frr].map(|kind| cluster.site.router(kind, Conf::new(kind)));
    let [bird, frr] = routers;
    let (bird, frr) = (bird?, frr?);
    let deaf = format!("chain input {{ type filter hook input priority 0; ip saddr {} drop; }}", Kind::Bird.address());
    let _deaf = Undo::table(cluster.site.node(2)?, &deaf)?;
    let mut first = None;
    for number in 1..=3 {
        let spec = cluster.spec(number, &[&bird, &frr])?;
        let vipcast = cluster.site.vipcast(number, &spec)?;
        frr.wait_established(node_address(number), SOON)?;
        if number != 2 {
            bird.wait_established(node_address(number), SOON)?;
        }
        wait::until("the node to be reported healthy", SOON, || {
            let lease = cluster.api(1)?.lease_at(&format!("{LEASES}/plndr-cp-lock.n{number}"))?.context("no Lease")?;
            let heard_by = lease.annotation("vipcast.io/heard-by").map(str::to_owned);
            let expected = if number == 2 { "1" } else { "2" };
            ensure!(heard_by.as_deref() == Some(expected), "its session count is {heard_by:?}");
            ensure!(lease.annotation("vipcast.io/fitness") == Some("fit"), "the node is unhealthy");
            Ok(())
        })?;
        first.get_or_insert(vipcast);
    }
    let first = first.context("none was started")?;
    first.wait_log(&event("candidates_changed").field("nodes", "n3,n2"), SOON)?;
    first.leave(SOON)?;
    cluster.wait_holder("n3", SOON).map(drop)
}

/// The first candidate stands still, and wakes up when the second one has the lease: it takes nothing.
pub(super) fn two_offers(cluster: &mut Cluster) -> Result<()> {
    let mut stage = Stage::build(cluster, Kind::Bird)?;
    heartbeats::wait_ready(stage.vipcast(1)?, Role::Leader, 2, SOON)?;
    stage.vipcast(2)?.freeze()?;
    let tolls = stage.move_by("SIGTERM with a frozen candidate", |stage| leave(stage.vipcast(1)?))?;
    ensure!(stage.leader == 3, "n{} leads", stage.leader);
    tolls.iter().try_for_each(|toll| toll.expect_none(Kind::Bird))?;
    let transitions = lease(stage.cluster)?.transitions();
    stage.vipcast(2)?.thaw()?;
    wait::holds("n3's leadership", Duration::from_secs(3), || {
        let lease = lease(stage.cluster)?;
        ensure!(lease.holder() == "n3" && lease.transitions() == transitions, "{:#}", lease.0);
        Ok(())
    })
}

/// The successor dies the moment it holds the lease: the old leader speaks for as long as it may, then the lease runs out
/// and the third node takes it.
pub(super) fn successor_dies(cluster: &mut Cluster) -> Result<()> {
    let stage = Stage::build(cluster, Kind::Bird)?;
    let doomed = stage.vipcast(2)?;
    doomed.signal(Signal::ALARM)?;
    let line = doomed.wait_log(&event("fault_exit"), SOON);
    line.context("is VIPCAST_BIN built with the feature test-faults?")?;
    let from = clock::now();
    leave(stage.vipcast(1)?)?;
    stage.cluster.wait_holder("n3", LEASE + SOON)?;
    stage.crowd.wait_served(3, from)?;
    doomed.wait_exit(SOON)?;
    let toll = stage.crowd.toll(from, clock::now())?;
    for toll in &toll {
        println!("    figure: the successor dies: {}, outage {} ms", toll.family, toll.silence.as_millis());
        timing!(toll.silence < LEASE + SLACK, "{}: the outage lasted {:?}", toll.family, toll.silence);
    }
    Ok(())
}

/// An offer that nobody took survives its holder: client-go keeps annotations. Whom it named takes nothing by it.
pub(super) fn old_offer(cluster: &mut Cluster) -> Result<()> {
    let stage = Stage::build(cluster, Kind::Bird)?;
    // n3 is gone, and n2 can take nothing; nobody knows yet.
    stage.vipcast(3)?.kill();
    let node = stage.cluster.site.node(2)?.clone();
    stage.cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let leader = stage.vipcast(1)?;
    leader.term()?;
    wait::until("the offer to n2", SOON, || {
        let lease = lease(stage.cluster)?;
        let offer = lease.annotation(OFFER).unwrap_or_default().to_owned();
        ensure!(offer.contains(" n2/"), "the offer is {offer:?}");
        leader.kill();
        Ok(())
    })?;
    let offered = lease(stage.cluster)?;
    let offer = offered.annotation(OFFER).context("the offer is gone: it was taken back before the kill")?.to_owned();
    ensure!(offered.holder() == "n1" && offer.contains(" n2/"), "{:#}", offered.0);
    let kubeconfig = stage.cluster.kubeconfig(3)?;
    let candidacy =
        Candidacy { lease: "plndr-cp-lock", identity: "go", version: Version::Current, timing: Timing::FAST };
    let contender = Contender::start(stage.cluster.site.node(3)?, &kubeconfig, candidacy)?;
    stage.cluster.wait_holder("go", LEASE + SOON)?;
    let taken = lease(stage.cluster)?;
    ensure!(taken.annotation(OFFER) == Some(&offer), "client-go did not keep the offer: {:#}", taken.0);
    stage.cluster.site.lab.heal(&node, Net::Management, Cut::Both)?;
    stage.vipcast(2)?.wait_log(&event("leader_changed").field("holder", "go"), SOON)?;
    wait::holds("client-go's leadership", Duration::from_secs(3), || {
        let lease = lease(stage.cluster)?;
        ensure!(lease.holder() == "go" && lease.transitions() == taken.transitions(), "{:#}", lease.0);
        contender.process().alive()
    })?;
    contender.process().kill();
    stage.cluster.wait_holder("n2", LEASE + SOON).map(drop)
}

/// Asked of n3's API server: n2's may be out of reach.
fn lease(cluster: &Cluster) -> Result<Lease> {
    cluster.api(3)?.lease()?.context("there is no Lease")
}
