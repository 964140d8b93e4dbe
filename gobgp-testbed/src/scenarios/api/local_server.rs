//! The leader's API server fails with health checks off, and the lease is renewed through another. Scenarios 40 cover
//! the handover with health checks on.

use std::time::Duration;

use anyhow::{Result, ensure};

use super::fixture::{FOLLOWER, LEADER, LEADER_NAME, MAX_GAP, expect_same_leader, fixture};
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::print_timing;
use crate::lab::node_address;
use crate::outcome::timing;
use crate::parts::apiserver::ApiServer;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// Covers several renew deadlines, the stale-watch check and two retries of the first endpoint.
const OBSERVATION: Duration = Duration::from_secs(22);

/// The leader's API server is killed, so connections to it are refused.
pub(super) fn own_killed(cluster: &mut Cluster) -> Result<()> {
    fail_local_server(cluster, |server| {
        server.kill();
        Ok(())
    })
}

/// The leader's API server is frozen, so it accepts connections and never responds.
pub(super) fn own_frozen(cluster: &mut Cluster) -> Result<()> {
    fail_local_server(cluster, |server| server.process()?.freeze())
}

/// Applies `stop` to the leader's API server. gobgpd must receive no UPDATE after the first.
fn fail_local_server(cluster: &mut Cluster, stop: fn(&mut ApiServer) -> Result<()>) -> Result<()> {
    let fixture = fixture(cluster, LEADER)?;
    let med = fixture.wait_only_route_via(LEADER)?;
    let before = cluster.wait_holder(LEADER_NAME, TIMEOUT)?;

    let start = clock::now();
    stop(cluster.server(LEADER)?)?;
    let other_api = cluster.api(FOLLOWER)?;
    wait::holds("n1 to keep the VIP and the lease", OBSERVATION, || {
        let paths = fixture.gobgpd.paths(PREFIX)?;
        ensure!(
            paths.len() == 1 && paths.iter().all(|path| path.next_hop == node_address(LEADER)),
            "the paths are {paths:?}"
        );
        expect_same_leader(other_api.lease()?, &before)
    })?;

    let outage = fixture.probe.longest_gap(start, clock::now())?;
    print_timing("longest outage", outage);
    timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
    fixture.expect_route_untouched(med)?;
    fixture.expect_same_sessions()
}
