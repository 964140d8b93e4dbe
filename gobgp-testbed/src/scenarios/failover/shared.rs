//! Faults that all nodes share, and that must not move an elected Service.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use crate::clock;
use crate::cluster::Cluster;
use crate::expect::NetworkChange;
use crate::lab::{next_node, node_address};
use crate::parts::router::{BGP_PORT, Router, RouterConfig, RouterKind};
use crate::support::failover::setups;
use crate::wait::TIMEOUT;

/// Longer than a lost session is tolerated, and than a planned move takes.
const DETECTION_TIME: Duration = Duration::from_secs(2);
/// Longer than an owner's grant lasts, so that the owner enters holdover.
const API_OUTAGE: Duration = Duration::from_secs(5);
/// The timeout for three API servers to start on a busy machine.
const API_START: Duration = Duration::from_secs(120);

/// Restarts the only router and then all API servers. The Service must stay on its node through both.
pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let (fixture, client) = setups::bgp_service(cluster, &bird)?;
    let owner = fixture.wait_ready(&cluster.site, &client)?;

    let from = clock::now();
    restart_router(&bird, owner)?;
    fixture.wait_ready(&cluster.site, &client)?;
    client.expect_only("the router restarts", owner, from)?;

    restart_api_servers(cluster)?;
    // An owner that had lost its grant would be replaced within this time.
    sleep(API_OUTAGE);
    fixture.wait_ready(&cluster.site, &client)?;
    client.expect_only("the API servers restart", owner, from)
}

/// Restarts the router so that the owner's session returns last, which makes the other nodes look healthier.
fn restart_router(bird: &Router, owner: u8) -> Result<()> {
    bird.kill();
    let rule = format!("ip saddr {} tcp dport {BGP_PORT} reject with tcp reset", node_address(owner));
    let filter = NetworkChange::input_filter(bird.host(), &rule)?;
    sleep(DETECTION_TIME);
    bird.restart()?;

    bird.wait_established(node_address(next_node(owner)), TIMEOUT)?;
    sleep(DETECTION_TIME);
    drop(filter);

    bird.wait_established(node_address(owner), TIMEOUT)
}

/// Kills all API servers, and starts them again after [`API_OUTAGE`].
fn restart_api_servers(cluster: &mut Cluster) -> Result<()> {
    cluster.kill_servers();
    sleep(API_OUTAGE);
    for server in &mut cluster.servers {
        server.restart()?;
    }
    for server in &cluster.servers {
        server.wait_ready(API_START)?;
    }
    Ok(())
}
