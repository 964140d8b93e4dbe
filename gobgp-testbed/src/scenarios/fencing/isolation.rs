//! Scenario 4: a leader that is cut off leaves a stale route, which must lose.

use anyhow::Result;

use crate::clock;
use crate::cluster::Cluster;
use crate::events::{event, log_time};
use crate::expect::{LO, VIP_ADDRESS, peer_name};
use crate::lab::{Cut, Net};
use crate::parts::router::RouterKind;
use crate::parts::vipcast::VipcastSpec;
use crate::support::isolation::{
    LEADER, LONG_HOLD, RETRY_PERIOD, SLACK, expect_reset_by_session, heal_and_expect_follower, session_reset,
};
use crate::support::offset::{Offset, Tolerance};
use crate::support::pair::Pair;
use crate::wait::{self, TIMEOUT};

/// For events whose time is taken from n1's log.
const LOG_TOLERANCE: Tolerance = Tolerance { early: RETRY_PERIOD, late: SLACK };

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
