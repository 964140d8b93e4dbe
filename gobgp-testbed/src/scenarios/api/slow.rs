//! With slow API servers the leader keeps the lease, as client-go does.

use std::time::Duration;

use anyhow::Result;

use super::fixture::{LEADER, LEADER_NAME, MAX_GAP, expect_same_leader, fixture, fixture_with};
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::print_timing;
use crate::lab::node_address;
use crate::outcome::timing;
use crate::parts::delay_proxy::DelayProxy;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// The API latencies to test, in order.
const LATENCIES: [Duration; 3] = [Duration::from_millis(500), Duration::from_secs(1), Duration::from_secs(2)];
/// The latency of an API that is slow from the start.
const STARTUP_LATENCY: Duration = Duration::from_secs(1);
/// Long enough for several lease durations.
const OBSERVATION: Duration = Duration::from_secs(11);

/// Puts a proxy in front of each API server, and returns them in node order.
fn start_proxies(cluster: &Cluster) -> Result<Vec<DelayProxy>> {
    cluster.wait_all_servers_listed()?;
    cluster.site.lab.nodes.iter().map(DelayProxy::start).collect()
}

/// Raises the latency of all API servers in steps. n1 must keep the lease and its route throughout.
pub(super) fn slow(cluster: &mut Cluster) -> Result<()> {
    let proxies = start_proxies(cluster)?;
    // Unlike in most of these scenarios, the health checks stay on.
    let fixture = fixture_with(cluster, LEADER, |spec| spec)?;
    let med = fixture.wait_only_route_via(LEADER)?;
    let before = cluster.wait_holder(LEADER_NAME, TIMEOUT)?;

    for latency in LATENCIES {
        for proxy in &proxies {
            proxy.set_delay(latency)?;
        }

        let start = clock::now();
        wait::holds(&format!("n1 to keep the lease with a latency of {latency:?}"), OBSERVATION, || {
            expect_same_leader(cluster.lease()?, &before)
        })?;
        let outage = fixture.probe.longest_gap(start, clock::now())?;
        print_timing(&format!("longest outage with an API latency of {latency:?}"), outage);
        timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
    }

    fixture.expect_route_untouched(med)?;
    fixture.expect_same_sessions()
}

/// The API is already slow at startup, so connection setup is delayed too.
pub(super) fn slow_from_the_start(cluster: &mut Cluster) -> Result<()> {
    let proxies = start_proxies(cluster)?;
    for proxy in &proxies {
        proxy.set_delay(STARTUP_LATENCY)?;
    }
    let fixture = fixture(cluster, LEADER)?;
    fixture.wait_only_route_via(LEADER)?;

    let killed_at = clock::now();
    fixture.vipcast(LEADER)?.kill();
    let successor = cluster.wait_holder_other_than(LEADER, TIMEOUT)?;
    fixture.gobgpd.wait_best(PREFIX, node_address(successor), TIMEOUT)?;
    print_timing("leader killed to the successor's route", clock::since(killed_at));
    Ok(())
}
