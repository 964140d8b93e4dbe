//! A leader that still works, but less well than its followers, hands over without an outage.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{NetworkChange, SessionWatch, print_timing};
use crate::heartbeats::Role;
use crate::lab::{node_address, node_numbers};
use crate::outcome::timing;
use crate::parts::router::{BGP_PORT, RouterConfig, RouterKind};
use crate::site::PREFIX;
use crate::support::failover::client::{Client, MAX_GAP};
use crate::support::failover::fixture::FailoverFixture;
use crate::wait::TIMEOUT;

/// The bound for a handover after the leader has lost one of its sessions.
const SESSION_LOSS_BOUND: Duration = Duration::from_secs(8);
/// The bound for a handover after the leader's API server has died. A dwell time would exceed it.
const API_LOSS_BOUND: Duration = Duration::from_secs(5);
/// The minimum hold time in seconds, so that the blocked session fails soon.
const SHORT_HOLD: u16 = 3;

/// The first leader loses one of two sessions. Its successor then loses its API server.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let gobgpd = cluster
        .site
        .router(RouterKind::Gobgpd, RouterConfig { hold: SHORT_HOLD, ..RouterConfig::new(RouterKind::Gobgpd) })?;
    let specs = node_numbers().map(|number| cluster.spec(number, &[&bird, &gobgpd])).collect::<Result<Vec<_>>>()?;
    cluster.wait_all_servers_listed()?;
    let fixture = FailoverFixture::start(&mut cluster.site, Role::Leader, specs)?;
    let client = Client::routed(&cluster.site)?;
    let first_leader = fixture.wait_ready(&cluster.site, &client)?;

    // One router drops the leader's session.
    let session = SessionWatch::new(fixture.nodes.vipcast(first_leader)?, RouterKind::Gobgpd.address());
    let from = clock::now();
    let rule = format!("ip saddr {} tcp dport {BGP_PORT} drop", node_address(first_leader));
    let _filter = NetworkChange::input_filter(gobgpd.host(), &rule)?;
    session.wait_failure()?;
    let dropped_at = clock::now();

    let first_handover = client.wait_takeover(first_leader, from)?;
    let delay = first_handover.at.saturating_sub(dropped_at);
    print_timing("session dropped to the successor's first reply", delay);
    timing!(delay < SESSION_LOSS_BOUND, "the handover came {delay:?} after the session dropped");
    gobgpd.wait_best(PREFIX, node_address(first_handover.node), TIMEOUT)?;
    bird.wait_gone(PREFIX, Some(node_address(first_leader)), TIMEOUT)?;

    // The new leader's API server dies right after the first handover.
    let killed_at = clock::now();
    cluster.server(first_handover.node)?.kill();
    let second_handover = client.wait_takeover(first_handover.node, killed_at)?;
    let delay = second_handover.at.saturating_sub(killed_at);
    print_timing("the new leader's API server killed to its successor's first reply", delay);
    ensure!(second_handover.node != first_leader, "the VIP returned to n{first_leader}, which lacks a session");
    timing!(delay < API_LOSS_BOUND, "the handover came {delay:?} after the API server died");

    client.expect_outage_below("two handovers", from, MAX_GAP)?;
    client.expect_only("after the second handover", second_handover.node, second_handover.at)
}
