//! Scenario 4: network partitions without carrier loss.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::{event, log_time};
use crate::expect::{LO, VIP_ADDRESS};
use crate::lab::{Cut, Net};
use crate::parts::router::{DEFAULT_HOLD, RouterKind};
use crate::support::isolation::{
    LEADER, LONG_HOLD, RETRY_PERIOD, SLACK, expect_reset_by_session, heal_and_expect_follower, session_reset,
};
use crate::support::pair::Pair;
use crate::wait::{self, TIMEOUT};

/// The minimum hold time, so that a one-way link closes the sessions soon.
const SHORT_HOLD: u16 = 3;

/// How long before the grant deadline a withdrawal may arrive.
const WITHDRAWAL_LEAD: Duration = RETRY_PERIOD.saturating_add(SLACK);

/// Partitions the leader from the API only. It withdraws its routes and keeps its sessions.
pub(super) fn management_cut(cluster: &mut Cluster) -> Result<()> {
    let pair = Pair::start(cluster, &[RouterKind::Gobgpd, RouterKind::Bird], DEFAULT_HOLD)?;
    let node = cluster.site.node(LEADER)?.clone();
    // The watchdog resets a session whose withdrawal is 100 ms late.
    pair.n1.prefer_realtime();
    let captures = pair.capture_at_routers()?;

    let mark = pair.n1.log().mark();
    let cut_at = clock::now();
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let deadline = Pair::wait_grant_deadline(cluster)?;
    pair.expect_withdrawn(&captures, deadline, WITHDRAWAL_LEAD)?;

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
    let captures = pair.capture_at_routers()?;

    let mark = pair.n1.log().mark();
    cluster.site.lab.cut(&node, Net::Data, Cut::ToHost)?;
    cluster.site.lab.cut(&node, Net::Management, Cut::Both)?;
    let deadline = Pair::wait_grant_deadline(cluster)?;
    pair.expect_withdrawn(&captures, deadline, WITHDRAWAL_LEAD)?;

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
