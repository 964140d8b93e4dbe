//! The start-up delay added by the health check.

use std::time::Duration;

use anyhow::{Context, Result};

use super::fixture::CHECK_ADDRESS;
use crate::clock;
use crate::cluster::Cluster;
use crate::expect::print_timing;
use crate::lab::node_address;
use crate::outcome::timing;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::site::PREFIX;
use crate::wait::TIMEOUT;

/// How often each variant is measured. The median discards one slow start.
const RUNS: usize = 3;
/// The time allowed for a TLS handshake over loopback on a busy machine.
const MAX_DELAY: Duration = Duration::from_millis(300);

/// Compares the time from start to route with and without a health check, when the lease is uncontested.
pub(super) fn startup_delay(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let spec_with_check = cluster.spec(1, &[&bird])?;
    let spec_without_check = spec_with_check.clone().flag(CHECK_ADDRESS, "off");
    let mut times_with_check = Vec::new();
    let mut times_without_check = Vec::new();
    for _ in 0..RUNS {
        times_without_check.push(time_to_route(cluster, &bird, &spec_without_check)?);
        times_with_check.push(time_to_route(cluster, &bird, &spec_with_check)?);
    }

    let with_check = median(times_with_check)?;
    let without_check = median(times_without_check)?;
    print_timing(&format!("start to route without a check, median of {RUNS}"), without_check);
    print_timing("start to route with a check", with_check);
    timing!(with_check <= without_check + MAX_DELAY, "the check costs {:?}", with_check.saturating_sub(without_check));
    Ok(())
}

/// Starts n1, measures how long its route takes to reach BIRD, and stops it again.
fn time_to_route(cluster: &mut Cluster, bird: &Router, spec: &VipcastSpec) -> Result<Duration> {
    let start = clock::now();
    let vipcast = cluster.site.vipcast(1, spec)?;
    bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;
    let took = clock::since(start);

    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    bird.wait_gone(PREFIX, None, TIMEOUT)?;
    Ok(took)
}

fn median(mut times: Vec<Duration>) -> Result<Duration> {
    times.sort_unstable();
    times.get(times.len() / 2).copied().context("nothing was measured")
}
