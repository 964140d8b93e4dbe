//! Scenario 42-alone: the only vipcast among client-go candidates loses its local API server.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::last_resort::wait_until_alone;
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::{LO, VIP_ADDRESS, print_timing};
use crate::lab::node_address;
use crate::outcome::timing;
use crate::parts::api::Api;
use crate::parts::client_go::{Candidate, CandidateConfig, Timing, Version};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

/// Bound from the API server's death to the takeover: a health check, a withdrawal, two writes and client-go's next
/// poll.
const TAKEOVER_BOUND: Duration = Duration::from_secs(6);
/// The contender's name.
const CONTENDER: &str = "go";

/// kube-vip publishes no candidate Lease, so an unhealthy leader that has seen no candidate releases the lease for
/// whoever may be there.
pub(super) fn yields_to_client_go(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let spec = cluster.spec(1, &[&bird])?;
    let started = clock::now();
    let vipcast = cluster.site.vipcast(1, &spec)?;
    cluster.wait_holder("n1", TIMEOUT)?;

    let config = CandidateConfig {
        lease: "plndr-cp-lock",
        identity: CONTENDER,
        version: Version::Current,
        timing: Timing::FAST,
    };
    let contender = Candidate::start(cluster.site.node(2)?, &cluster.kubeconfig(2)?, config)?;
    contender.wait_event("new leader n1", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    wait_until_alone(started);
    let api = cluster.api(2)?;
    let first_holder = read_holder(&api)?;
    ensure!(first_holder == "n1", "{first_holder} holds the lease before any fault");

    // n1's health check starts to fail.
    let killed = clock::now();
    cluster.server(1)?.kill();
    wait::until("n1 to release the lease", TIMEOUT, || {
        let holder = read_holder(&api)?;
        ensure!(holder != "n1", "n1 still holds the lease");
        Ok(())
    })?;

    // The withdrawal must precede the release.
    let paths = bird.paths(PREFIX)?;
    ensure!(paths.is_empty(), "the lease was released, but BIRD still has {paths:?}");
    cluster.site.node(1)?.expect_unbound(LO, VIP_ADDRESS)?;
    print_timing("local API server killed to lease release", clock::since(killed));

    wait::until("client-go to hold the lease", TIMEOUT, || {
        let holder = read_holder(&api)?;
        ensure!(holder == CONTENDER, "the holder is {holder:?}");
        Ok(())
    })?;
    let elapsed = clock::since(killed);
    print_timing("local API server killed to takeover by client-go", elapsed);
    timing!(elapsed < TAKEOVER_BOUND, "client-go acquired the lease after {elapsed:?}");

    // n1 remains a candidate and takes the lease back once it is healthy.
    cluster.server(1)?.restart()?;
    cluster.server(1)?.wait_ready(TIMEOUT * 4)?;
    contender.process().term()?;
    cluster.wait_holder("n1", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    vipcast.alive()
}

fn read_holder(api: &Api) -> Result<String> {
    let lease = api.lease()?.context("there is no Lease")?;
    Ok(lease.holder().to_owned())
}
