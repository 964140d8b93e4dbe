//! Scenario 4: network partitions without carrier loss.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::TIMEOUT;
use super::expect::{LO, VIP_ADDRESS, peer_name};
use super::offset::{Offset, Tolerance};
use super::pair::{Pair, Takeover};
use crate::cluster::Cluster;
use crate::events::{Pattern, event, field, log_time};
use crate::lab::{Cut, Net};
use crate::outcome::timing;
use crate::parts::router::{DEFAULT_HOLD, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::{clock, wait};

/// The first leader of a [`Pair`], which every scenario partitions.
const LEADER: u8 = 1;
/// A hold time long enough for a stale route to outlast any of these scenarios.
const LONG_HOLD: u16 = 60;
/// The minimum hold time, so that a one-way link closes the sessions soon.
const SHORT_HOLD: u16 = 3;
/// Timing tolerance for a loaded machine.
const SLACK: Duration = Duration::from_secs(1);
/// How much earlier than the stored lease the holder's own deadline may be. A renewal whose response is lost extends
/// only the former.
const RETRY_PERIOD: Duration = Duration::from_secs(1);

/// For events whose time is taken from n1's log.
const LOG_TOLERANCE: Tolerance = Tolerance { early: RETRY_PERIOD, late: SLACK };
/// For withdrawals, which are observed by polling the routers.
const WITHDRAWAL_TOLERANCE: Tolerance = Tolerance { early: RETRY_PERIOD.saturating_add(SLACK), late: SLACK };

/// A session was reset at the lease deadline, by its own task or by the watchdog.
fn session_reset() -> Pattern {
    event("session_state").field("to", "Idle").field_has("reason", "the lease expired")
}

/// Checks that the session's own task made the reset in this log line. The watchdog does so if the task is 100 ms late,
/// which is safe, and happens on a busy machine.
pub(super) fn expect_reset_by_session(line: &str) -> Result<()> {
    const BY_SESSION: &str = "the lease expired before the withdrawal was delivered: connection reset";
    const BY_WATCHDOG: &str = "the lease expired while vipcast was unresponsive: connection reset by the watchdog";
    let reason = field(line, "reason").unwrap_or_default();
    ensure!(reason.ends_with(BY_SESSION) || reason.ends_with(BY_WATCHDOG), "the log line is {line}");
    timing!(reason.ends_with(BY_SESSION), "the watchdog had to reset the session: {line}");
    Ok(())
}

/// Ends the partition, and checks that n1 learns of its successor and stays a follower.
fn heal_and_expect_follower(cluster: &Cluster, pair: &Pair, takeover: &Takeover) -> Result<()> {
    let mark = pair.n1.log().mark();
    cluster.site.lab.heal_all()?;
    pair.n1.wait_log_since(mark, &event("leader_changed").field("holder", "n2"), TIMEOUT)?;
    pair.expect_settled(cluster, takeover)
}

/// Partitions the leader from both networks. It cannot withdraw, so the stale route remains until the hold timer
/// expires.
pub(super) fn cut_off(cluster: &mut Cluster) -> Result<()> {
    cut_off_with(cluster, |spec| spec.lease_timer_only().flag("controlPlaneHealthCheckFailureThreshold", 8))
}

/// The default health check outlasts the grant too.
pub(super) fn cut_off_with_default_check(cluster: &mut Cluster) -> Result<()> {
    cut_off_with(cluster, VipcastSpec::lease_timer_only)
}

fn cut_off_with(cluster: &mut Cluster, configure: fn(VipcastSpec) -> VipcastSpec) -> Result<()> {
    let pair = Pair::start_with(cluster, &RouterKind::ALL, LONG_HOLD, configure)?;
    let node = cluster.site.node(LEADER)?.clone();

    let mark = pair.n1.log().mark();
    let cut_at = clock::now();
    cluster.site.lab.cut(&node, Net::Data, Cut::Both)?;
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let deadline = Pair::wait_grant_deadline(cluster)?;

    // At its deadline, n1 resets every session, and gives up the lease. It retains the VIP for its stale routes.
    for kind in RouterKind::ALL {
        let peer = peer_name(kind.address());
        let line = pair.n1.wait_log_since(mark, &session_reset().field("peer", peer), TIMEOUT)?;
        Offset::of(log_time(&line)?, deadline).expect_within(LOG_TOLERANCE, "a connection was reset")?;
        expect_reset_by_session(&line)?;
    }

    for (pattern, step) in [(event("lease_lost"), "lease lost"), (event("address_retained"), "address retained")] {
        let line = pair.n1.wait_log_since(mark, &pattern, TIMEOUT)?;
        let offset = Offset::of(log_time(&line)?, deadline);
        println!("    figure: {step} {offset} the grant deadline");
        offset.expect_within(LOG_TOLERANCE, step)?;
    }

    // Its API server has lost etcd, and an unhealthy node retains nothing.
    wait::until("n1 to unbind the VIP", TIMEOUT, || node.expect_unbound(LO, VIP_ADDRESS))?;

    let takeover = pair.wait_takeover(cluster)?;
    println!("    figure: outage {:.2?}", pair.probe.longest_gap(cut_at, takeover.first_reply)?);

    // All four routers still have the former leader's route, but the MED fence makes it lose.
    pair.wait_tables(&[pair.stale_route(), takeover.route()])?;

    heal_and_expect_follower(cluster, &pair, &takeover)
}

/// Partitions the leader from the API only. It withdraws its routes and keeps its sessions.
pub(super) fn management_cut(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start(cluster, &[RouterKind::Gobgpd, RouterKind::Bird], DEFAULT_HOLD)?;
    let node = cluster.site.node(LEADER)?.clone();
    // The watchdog resets a session whose withdrawal is 100 ms late.
    pair.n1.prefer_realtime();

    let mark = pair.n1.log().mark();
    let cut_at = clock::now();
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let deadline = Pair::wait_grant_deadline(cluster)?;

    for offset in pair.wait_withdrawn(deadline)? {
        offset.expect_within(WITHDRAWAL_TOLERANCE, "a route was gone")?;
    }

    wait::until("n1 to unbind the VIP", TIMEOUT, || node.expect_unbound(LO, VIP_ADDRESS))?;

    let takeover = pair.wait_takeover(cluster)?;
    println!("    figure: outage {:.2?}", pair.probe.longest_gap(cut_at, takeover.first_reply)?);

    heal_and_expect_follower(cluster, &pair, &takeover)?;
    pair.n1.never_logged_since(mark, &event("session_state"))
}

/// Partitions the leader from the API and drops traffic from the routers. They receive the withdrawal but cannot
/// acknowledge it.
pub(super) fn inbound_dropped(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start_without_heartbeats(cluster, &[RouterKind::Gobgpd, RouterKind::Bird], LONG_HOLD)?;
    let node = cluster.site.node(LEADER)?.clone();

    let mark = pair.n1.log().mark();
    cluster.site.lab.cut(&node, Net::Data, Cut::ToHost)?;
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let deadline = Pair::wait_grant_deadline(cluster)?;

    for offset in pair.wait_withdrawn(deadline)? {
        offset.expect_within(WITHDRAWAL_TOLERANCE, "a route was gone")?;
    }

    // An unacknowledged withdrawal does not count, so the address stays bound until the connections are reset.
    let reset_line = pair.n1.wait_log_since(mark, &session_reset(), TIMEOUT)?;
    expect_reset_by_session(&reset_line)?;
    let unbound_line = pair.n1.wait_log_since(mark, &event("address_unbound"), TIMEOUT)?;
    ensure!(
        log_time(&unbound_line)? >= log_time(&reset_line)?,
        "unbound before the reset: {unbound_line}\n{reset_line}"
    );

    let takeover = pair.wait_takeover(cluster)?;
    heal_and_expect_follower(cluster, &pair, &takeover)
}

/// Drops the leader's outbound data traffic while it keeps renewing the lease.
pub(super) fn one_way_out(cluster: &mut Cluster) -> Result<()> {
    one_way(cluster, Cut::FromHost)
}

/// Drops the leader's inbound data traffic while it keeps renewing the lease.
pub(super) fn one_way_in(cluster: &mut Cluster) -> Result<()> {
    one_way(cluster, Cut::ToHost)
}

/// A hold timer closes the sessions, and the leader then hands over to the node that still has sessions.
fn one_way(cluster: &mut Cluster, cut: Cut) -> Result<()> {
    let pair = Pair::start_without_heartbeats(cluster, &[RouterKind::Gobgpd, RouterKind::Bird], SHORT_HOLD)?;
    let node = cluster.site.node(LEADER)?.clone();

    let mark = pair.n1.log().mark();
    let start = clock::now();
    cluster.site.lab.cut(&node, Net::Data, cut)?;

    pair.n1.wait_log_since(mark, &event("serving_degraded").field_has("reason", "no BGP session"), TIMEOUT)?;
    let takeover = pair.wait_takeover(cluster)?;
    println!("    figure: {cut:?}: outage {:.2?}", pair.probe.longest_gap(start, takeover.first_reply)?);

    cluster.site.lab.heal_all()?;
    pair.n1.wait_log_since(mark, &event("serving_recovered"), TIMEOUT * 2)?;
    pair.expect_settled(cluster, &takeover)
}
