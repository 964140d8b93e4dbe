//! A full API outage: the VIP is withdrawn at the renew deadline and returns promptly.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::fixture::{API_START, FOLLOWER, Fixture, LEADER, PING_INTERVAL, fixture};
use crate::clock;
use crate::cluster::{ADVERTISE_WINDOW, Cluster};
use crate::events::event;
use crate::expect::print_timing;
use crate::lab::{Cut, Net};
use crate::outcome::timing;
use crate::parts::apiserver::{ApiServer, ReadyWatch};
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// How long the API is unavailable.
const OUTAGE: Duration = Duration::from_secs(12);
/// The lease renewal interval.
const RETRY_PERIOD: Duration = Duration::from_secs(1);
/// The timing tolerance for a busy machine.
const TOLERANCE: Duration = Duration::from_millis(700);
/// The longest time from the first successful `/readyz` to the VIP's first reply.
const RECOVERY_BOUND: Duration = Duration::from_secs(2);

type Action = fn(&mut Cluster) -> Result<()>;

/// How to cause an API outage and how to end it.
struct Outage {
    /// Makes all API servers unavailable.
    inject: Action,
    /// Ends the outage. If one API server can recover alone, only one does, and not the old leader's.
    heal: Action,
    /// Restores the remaining API servers.
    heal_rest: Action,
}

/// The API servers are killed, so connections are refused.
pub(super) fn refused(cluster: &mut Cluster) -> Result<()> {
    let outage = Outage {
        inject: |cluster| {
            cluster.kill_servers();
            Ok(())
        },
        heal: |cluster| cluster.server(FOLLOWER)?.restart(),
        heal_rest: |cluster| cluster.servers.iter_mut().try_for_each(ApiServer::restart),
    };
    outage.run(cluster)
}

/// All packets on the nodes' management links are dropped.
pub(super) fn dropped(cluster: &mut Cluster) -> Result<()> {
    let outage = Outage {
        inject: |cluster| {
            let nodes = &cluster.site.lab.nodes;
            nodes.iter().try_for_each(|node| cluster.site.lab.cut(node, Net::Management, Cut::Both))
        },
        heal: |cluster| cluster.site.lab.heal_all(),
        heal_rest: |_| Ok(()),
    };
    outage.run(cluster)
}

/// The API servers are frozen, so they accept connections and never respond.
pub(super) fn frozen(cluster: &mut Cluster) -> Result<()> {
    let outage = Outage {
        inject: |cluster| cluster.servers.iter().try_for_each(|server| server.process()?.freeze()),
        heal: |cluster| cluster.server(FOLLOWER)?.process()?.thaw(),
        heal_rest: |cluster| cluster.servers.iter().try_for_each(|server| server.process()?.thaw()),
    };
    outage.run(cluster)
}

/// The API servers run, but their etcd is frozen.
pub(super) fn etcd_frozen(cluster: &mut Cluster) -> Result<()> {
    let outage =
        Outage { inject: |cluster| cluster.etcd.freeze(), heal: |cluster| cluster.etcd.thaw(), heal_rest: |_| Ok(()) };
    outage.run(cluster)
}

impl Outage {
    /// Causes the outage while [`LEADER`] leads, and checks both the withdrawal and the recovery.
    fn run(&self, cluster: &mut Cluster) -> Result<()> {
        let fixture = fixture(cluster, LEADER)?;
        let med = fixture.wait_only_route_via(LEADER)?;

        // The leader withdraws at its deadline, and no node advertises during the outage.
        let start = clock::now();
        (self.inject)(cluster)?;
        let injection_time = clock::since(start);
        expect_withdrawal_at_deadline(&fixture, start, injection_time)?;
        expect_stays_withdrawn(&fixture, OUTAGE.saturating_sub(clock::since(start)))?;
        fixture.expect_same_sessions()?;

        // The VIP returns as soon as one API server works.
        let last_before_outage = fixture.last_reply()?;
        (self.heal)(cluster)?;
        let ready_at = wait_first_ready(cluster)?;
        let reply = fixture.first_reply(last_before_outage + PING_INTERVAL)?;

        // Negative if the server accepts a lease write before it reports ready.
        let delay = reply.received.as_secs_f64() - ready_at.as_secs_f64();
        println!("    from the first /readyz 200 to the VIP's first answer: {delay:.2} s");
        timing!(reply.received <= ready_at + RECOVERY_BOUND, "the VIP was back only after {delay} s");

        // Either the old leader has resumed its term, or the new term has a lower MED.
        (self.heal_rest)(cluster)?;
        for server in &cluster.servers {
            server.wait_ready(API_START)?;
        }
        let holder = cluster.wait_leader(TIMEOUT)?;
        let new_med = fixture.wait_only_route_via(holder)?;
        let is_same_term = holder == LEADER && new_med == med;
        ensure!(new_med < med || is_same_term, "MED {new_med} of n{holder} does not win against {med}");
        fixture.monitor.expect_one_at_a_time()?;
        fixture.expect_same_sessions()
    }
}

/// Waits until any API server is ready, and returns when it was.
fn wait_first_ready(cluster: &Cluster) -> Result<Duration> {
    let watches: Vec<ReadyWatch> = cluster.servers.iter().map(ApiServer::watch_ready).collect::<Result<_>>()?;
    wait::until("the first API server to be ready", API_START, || {
        watches.iter().filter_map(ReadyWatch::ready_at).min().context("none is ready")
    })
}

/// Checks that both routers lose the route at the renew deadline, neither earlier nor later.
///
/// The servers fail one after another, so a renewal can succeed until `injection_time` after `start`.
fn expect_withdrawal_at_deadline(fixture: &Fixture, start: Duration, injection_time: Duration) -> Result<()> {
    for router in [&fixture.gobgpd, &fixture.bird] {
        router.wait_gone(PREFIX, None, ADVERTISE_WINDOW + TIMEOUT)?;
    }

    let served_for = fixture.last_reply()?.saturating_sub(start);
    print_timing("from the outage to the VIP's last answer", served_for);
    fixture.vipcast(fixture.leader)?.wait_log(&event("lease_lost").field_has("reason", "renew"), TIMEOUT)?;
    ensure!(
        served_for <= injection_time + ADVERTISE_WINDOW + TOLERANCE,
        "the VIP answered for {served_for:?} of the outage, past the lease deadline"
    );
    // The last successful renewal may be up to one retry period older than the outage.
    timing!(
        served_for >= ADVERTISE_WINDOW.saturating_sub(RETRY_PERIOD + TOLERANCE),
        "the VIP answered for only {served_for:?} of the outage"
    );
    Ok(())
}

/// Checks that no router gets a route and no process exits for `duration`.
fn expect_stays_withdrawn(fixture: &Fixture, duration: Duration) -> Result<()> {
    wait::holds("the VIP to stay withdrawn", duration, || {
        for router in [&fixture.gobgpd, &fixture.bird] {
            let paths = router.paths(PREFIX)?;
            ensure!(paths.is_empty(), "{} has {paths:?}", router.kind());
        }
        fixture.vipcasts.iter().try_for_each(|vipcast| vipcast.alive())
    })
}
