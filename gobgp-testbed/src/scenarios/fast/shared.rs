//! Faults that all nodes share, and that must not move an elected Service.

use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use super::setups;
use crate::clock;
use crate::cluster::Cluster;
use crate::lab::node_address;
use crate::parts::router::{Conf, Kind};
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::Undo;

/// Longer than a lost session is tolerated, and than a planned move takes.
const DETECTION_TIME: Duration = Duration::from_secs(2);
/// Longer than an owner's grant lasts, so that the owner enters holdover.
const API_OUTAGE: Duration = Duration::from_secs(5);

pub(super) fn run(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let (fixture, client) = setups::bgp_service(cluster, &bird)?;
    let owner = fixture.wait_ready(&cluster.site, &client)?;

    // The owner's session returns last.
    let from = clock::now();
    bird.kill();
    let rule = format!("ip saddr {} tcp dport 179 reject with tcp reset", node_address(owner));
    let filter = Undo::table(bird.host(), &format!("chain input {{ type filter hook input priority 0; {rule}; }}"))?;
    sleep(DETECTION_TIME);
    bird.restart()?;

    let other = owner % 3 + 1;
    bird.wait_established(node_address(other), TIMEOUT)?;
    sleep(DETECTION_TIME);
    drop(filter);

    bird.wait_established(node_address(owner), TIMEOUT)?;
    fixture.wait_ready(&cluster.site, &client)?;
    client.expect_only("the router restarts", owner, from)?;

    for server in &mut cluster.servers {
        server.kill();
    }
    sleep(API_OUTAGE);
    for server in &mut cluster.servers {
        server.restart()?;
    }
    for server in &cluster.servers {
        server.wait_ready(TIMEOUT * 4)?;
    }
    sleep(API_OUTAGE);
    fixture.wait_ready(&cluster.site, &client)?;
    client.expect_only("the API servers restart", owner, from)
}
