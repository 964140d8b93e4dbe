//! Unhealthy candidates acquire the lease last.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::events::event;
use crate::lab::node_address;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::scenarios::TIMEOUT;
use crate::scenarios::expect::print_timing;
use crate::site::PREFIX;
use crate::{clock, wait};

/// How long an unhealthy node leaves a free lease to others, less the time it needs to notice that it is free.
const CLAIM_DELAY: Duration = Duration::from_secs(28);

/// The node's own API server is down, but it could write the lease through the others at any time.
pub(in crate::scenarios) fn unhealthy_last(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    cluster.server(1)?.kill();

    // The kubeconfig names another node's API server.
    let spec = cluster.spec(1, &[&bird])?.flag("k8sConfigPath", cluster.kubeconfig(2)?.display());
    let started = clock::now();
    let unhealthy = cluster.site.vipcast(1, &spec)?;
    bird.wait_established(node_address(1), TIMEOUT)?;
    unhealthy.wait_log(&event("unhealthy").field_has("reason", "Connection refused"), TIMEOUT)?;

    // It leaves the free lease to others at first, then serves as a last resort.
    wait::holds("the lease to have no holder", CLAIM_DELAY.saturating_sub(clock::since(started)), || {
        let lease = cluster.lease()?;
        ensure!(lease.is_none(), "the Lease is {lease:?}");
        let paths = bird.paths(PREFIX)?;
        ensure!(paths.is_empty(), "the paths are {paths:?}");
        Ok(())
    })?;

    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    print_timing("start to route with no healthier candidate", clock::since(started));

    // A healthy node takes over.
    let healthy = cluster.site.vipcast(2, &cluster.spec(2, &[&bird])?)?;
    cluster.wait_holder("n2", TIMEOUT * 2)?;
    bird.wait_best(PREFIX, node_address(2), TIMEOUT)?;
    unhealthy.alive()?;
    healthy.alive()
}
