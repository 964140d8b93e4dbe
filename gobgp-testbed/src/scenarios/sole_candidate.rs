//! Scenario 42-alone: the only vipcast among client-go candidates loses its local API server.

use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::{Run, Scenario, TIMEOUT};
use crate::cluster::Cluster;
use crate::lab::{VIP, node_address};
use crate::outcome::timing;
use crate::parts::client_go::{CandidateConfig, Contender, Timing, Version};
use crate::parts::router::{Conf, Kind};
use crate::scenarios::expect::print_timing;
use crate::site::PREFIX;
use crate::{clock, wait};

pub(super) const SOLE_CANDIDATE: Scenario = Scenario {
    name: "42-alone",
    description: "the leader's API server dies and only client-go candidates remain: it withdraws, releases the lease and \
         rejoins later",
    run: Run::Cluster(yields_to_client_go),
};

/// Who was not heard of for that long is gone; with what a busy machine adds.
const ALONE_AFTER: Duration = Duration::from_secs(27);
/// From the death of the API server until client-go has the lease: a check, a withdrawal, two writes, client-go's look.
const WITHIN: Duration = Duration::from_secs(6);
/// The contender's name.
const GO: &str = "go";

fn yields_to_client_go(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let spec = cluster.spec(1, &[&bird])?;
    let started = clock::now();
    let vipcast = cluster.site.vipcast(1, &spec)?;
    cluster.wait_holder("n1", TIMEOUT)?;
    let candidacy =
        CandidateConfig { lease: "plndr-cp-lock", identity: GO, version: Version::Current, timing: Timing::FAST };
    let go = Contender::start(cluster.site.node(2)?, &cluster.kubeconfig(2)?, candidacy)?;
    go.wait_event("new leader n1", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    wait::until("n1 to know that it is alone", ALONE_AFTER * 2, || {
        ensure!(clock::since(started) > ALONE_AFTER, "{:?}", clock::since(started));
        Ok(())
    })?;
    let other = cluster.api(2)?;
    let holder = || Ok::<_, anyhow::Error>(other.lease()?.context("there is no Lease")?.holder().to_owned());
    ensure!(holder()? == "n1", "{} holds it while all is well", holder()?);

    let killed = clock::now();
    cluster.servers.get_mut(0).context("no API server")?.kill();
    wait::until("n1 to release the lease", TIMEOUT, || {
        let holder = holder()?;
        ensure!(holder != "n1", "it holds it");
        Ok(())
    })?;
    // Withdraw, then release: the route went before.
    let paths = bird.paths(PREFIX)?;
    ensure!(paths.is_empty(), "the lease is given back, and BIRD has {paths:?}");
    cluster.site.node(1)?.expect_address("lo", IpAddr::V4(VIP), false)?;
    print_timing("local API server killed to lease release", clock::since(killed));
    wait::until("client-go to hold the lease", TIMEOUT, || {
        let holder = holder()?;
        ensure!(holder == GO, "{holder:?} holds it");
        Ok(())
    })?;
    let took = clock::since(killed);
    print_timing("local API server killed to takeover by client-go", took);
    timing!(took < WITHIN, "client-go acquired the lease after {took:?}");

    // It is a candidate still, and fit again.
    cluster.servers.get_mut(0).context("no API server")?.restart()?;
    cluster.servers.first().context("no API server")?.wait_ready(TIMEOUT * 4)?;
    go.process().term()?;
    cluster.wait_holder("n1", TIMEOUT)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    vipcast.alive()
}
