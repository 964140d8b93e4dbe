//! A full API outage: the VIP is withdrawn at the renew deadline and returns promptly.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{EVERY, Fixture, fixture, print_timing};
use crate::cluster::{ADVERTISE_WINDOW, Cluster};
use crate::events::event;
use crate::lab::{Cut, Net};
use crate::outcome::timing;
use crate::parts::apiserver::{ApiServer, ReadyWatch};
use crate::scenarios::TIMEOUT;
use crate::site::PREFIX;
use crate::{clock, wait};

/// How long the API is gone.
const OUTAGE: Duration = Duration::from_secs(12);
/// How often a holder renews.
const RETRY: Duration = Duration::from_secs(1);
/// What a busy machine may add to a figure, or take from it.
const NOISE: Duration = Duration::from_millis(700);
/// From the first `/readyz` that says ok to the VIP's first answer.
const RECOVERY_BOUND: Duration = Duration::from_secs(2);
/// An API server's start.
const START: Duration = Duration::from_secs(240);

type Action = fn(&mut Cluster) -> Result<()>;

/// How the API goes, and how it comes back.
struct Outage {
    begin: Action,
    /// Where one API server can come back alone it does, and it is not the old leader's.
    heal: Action,
    heal_rest: Action,
}

pub(in crate::scenarios) fn refused(cluster: &mut Cluster) -> Result<()> {
    let outage = Outage {
        begin: |cluster| {
            cluster.servers.iter_mut().for_each(ApiServer::kill);
            Ok(())
        },
        heal: |cluster| cluster.servers.get_mut(1).context("no API server")?.restart(),
        heal_rest: |cluster| cluster.servers.iter_mut().try_for_each(ApiServer::restart),
    };
    outage.run(cluster)
}

pub(in crate::scenarios) fn dropped(cluster: &mut Cluster) -> Result<()> {
    let outage = Outage {
        begin: |cluster| {
            let nodes = &cluster.site.lab.nodes;
            nodes.iter().try_for_each(|node| cluster.site.lab.cut(node, Net::Management, Cut::Both))
        },
        heal: |cluster| cluster.site.lab.heal_all(),
        heal_rest: |_| Ok(()),
    };
    outage.run(cluster)
}

pub(in crate::scenarios) fn frozen(cluster: &mut Cluster) -> Result<()> {
    let outage = Outage {
        begin: |cluster| cluster.servers.iter().try_for_each(|server| server.process()?.freeze()),
        heal: |cluster| cluster.servers.get(1).context("no API server")?.process()?.thaw(),
        heal_rest: |cluster| cluster.servers.iter().try_for_each(|server| server.process()?.thaw()),
    };
    outage.run(cluster)
}

pub(in crate::scenarios) fn etcd_frozen(cluster: &mut Cluster) -> Result<()> {
    let outage =
        Outage { begin: |cluster| cluster.etcd.freeze(), heal: |cluster| cluster.etcd.thaw(), heal_rest: |_| Ok(()) };
    outage.run(cluster)
}

impl Outage {
    fn run(&self, cluster: &mut Cluster) -> Result<()> {
        let fixture = fixture(cluster, 1)?;
        let med = fixture.expect_only(1)?;
        let start = clock::now();
        (self.begin)(cluster)?;
        gone_at_the_deadline(&fixture, start, clock::since(start))?;
        stays_gone(&fixture, OUTAGE.saturating_sub(clock::since(start)))?;
        fixture.expect_same_sessions()?;
        let silent_since = fixture.last_answer()?;
        (self.heal)(cluster)?;
        let ready = first_ready(cluster)?;
        let back = fixture.first_answer(silent_since + EVERY)?;
        // Negative where a lease can be written before the server calls itself ready.
        let after = back.received.as_secs_f64() - ready.as_secs_f64();
        println!("    from the first /readyz 200 to the VIP's first answer: {after:.2} s");
        timing!(back.received <= ready + RECOVERY_BOUND, "the VIP was back only after {after} s");
        (self.heal_rest)(cluster)?;
        cluster.servers.iter().try_for_each(|server| server.wait_ready(START))?;
        let holder = cluster.wait_leader(TIMEOUT)?;
        let again = fixture.expect_only(holder)?;
        ensure!(again < med || (holder == 1 && again == med), "MED {again} of n{holder} does not win against {med}");
        fixture.monitor.expect_one_at_a_time()?;
        fixture.expect_same_sessions()
    }
}

fn first_ready(cluster: &Cluster) -> Result<Duration> {
    let alarms: Vec<ReadyWatch> = cluster.servers.iter().map(ApiServer::watch_ready).collect::<Result<_>>()?;
    wait::until("the first API server to be ready", START, || {
        alarms.iter().filter_map(ReadyWatch::ready_at).min().context("none is ready")
    })
}

/// The route leaves both routers when the last renewal is old enough: not earlier, not later. The servers fail one
/// after another, so a renewal can succeed until `onset` after `start`.
fn gone_at_the_deadline(fixture: &Fixture, start: Duration, onset: Duration) -> Result<()> {
    for router in [&fixture.gobgpd, &fixture.bird] {
        router.wait_gone(PREFIX, None, ADVERTISE_WINDOW + TIMEOUT)?;
    }
    let lasted = fixture.last_answer()?.saturating_sub(start);
    print_timing("from the outage to the VIP's last answer", lasted);
    fixture.vipcast(fixture.leader)?.wait_log(&event("lease_lost").field_has("reason", "renew"), TIMEOUT)?;
    ensure!(
        lasted <= onset + ADVERTISE_WINDOW + NOISE,
        "the VIP answered for {lasted:?} of the outage, past the lease deadline"
    );
    timing!(
        lasted >= ADVERTISE_WINDOW.saturating_sub(RETRY + NOISE),
        "the VIP answered for only {lasted:?} of the outage"
    );
    Ok(())
}

fn stays_gone(fixture: &Fixture, during: Duration) -> Result<()> {
    wait::holds("the VIP's absence", during, || {
        for router in [&fixture.gobgpd, &fixture.bird] {
            let paths = router.paths(PREFIX)?;
            ensure!(paths.is_empty(), "{} has {paths:?}", router.kind());
        }
        fixture.vipcasts.iter().try_for_each(|vipcast| vipcast.alive())
    })
}
