//! Unhealthy candidates acquire the lease last.

use std::time::Duration;

use anyhow::{Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::print_timing;
use crate::lab::node_address;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// How long an unhealthy node leaves a free lease to others, less the time it needs to notice that it is free.
const CLAIM_DELAY: Duration = Duration::from_secs(28);
/// The node whose API server is down, and the one that starts later with a working server.
const UNHEALTHY_NODE: u8 = 1;
const HEALTHY_NODE: u8 = 2;

/// The node's own API server is down, but it could write the lease through the others at any time.
pub(super) fn unhealthy_last(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    cluster.server(UNHEALTHY_NODE)?.kill();

    // The kubeconfig names another node's API server.
    let spec =
        cluster.spec(UNHEALTHY_NODE, &[&bird])?.flag("k8sConfigPath", cluster.kubeconfig(HEALTHY_NODE)?.display());
    let started = clock::now();
    let unhealthy_vipcast = cluster.site.vipcast(UNHEALTHY_NODE, &spec)?;
    bird.wait_established(node_address(UNHEALTHY_NODE), TIMEOUT)?;
    unhealthy_vipcast.wait_log(&event("unhealthy").field_has("reason", "Connection refused"), TIMEOUT)?;

    // It leaves the free lease to others at first, then serves as a last resort.
    let remaining_delay = CLAIM_DELAY.saturating_sub(clock::since(started));
    wait::holds("the lease to have no holder", remaining_delay, || {
        let lease = cluster.lease()?;
        ensure!(lease.is_none(), "the Lease is {lease:?}");
        let paths = bird.paths(PREFIX)?;
        ensure!(paths.is_empty(), "the paths are {paths:?}");
        Ok(())
    })?;

    bird.wait_best(PREFIX, node_address(UNHEALTHY_NODE), TIMEOUT)?;
    print_timing("start to route with no healthier candidate", clock::since(started));

    // A healthy node takes over.
    let healthy_vipcast = cluster.site.vipcast(HEALTHY_NODE, &cluster.spec(HEALTHY_NODE, &[&bird])?)?;
    cluster.wait_holder("n2", TIMEOUT * 2)?;
    bird.wait_best(PREFIX, node_address(HEALTHY_NODE), TIMEOUT)?;
    unhealthy_vipcast.alive()?;
    healthy_vipcast.alive()
}
