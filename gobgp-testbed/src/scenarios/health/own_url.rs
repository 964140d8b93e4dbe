//! A health check by URL with a long timeout notices a frozen API server of its own node, and tolerates a slow cluster.

use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::fixture::CHECK_ADDRESS;
use crate::clock;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::{print_timing, wait_candidates};
use crate::lab::{node_address, node_numbers};
use crate::outcome::timing;
use crate::parts::delay_proxy::DelayProxy;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::vipcast::VipcastSpec;
use crate::site::PREFIX;
use crate::wait::{self, TIMEOUT};

const PERIOD: &str = "controlPlaneHealthCheckPeriodSeconds";
const CHECK_TIMEOUT: &str = "controlPlaneHealthCheckTimeoutSeconds";
/// A flag, its value, and the bound of the handover: the longest period, the silence that counts, and 0.5 s.
const TIMERS: [(&str, u32, Duration); 3] = [
    (PERIOD, 1, Duration::from_millis(4600)),
    (CHECK_TIMEOUT, 10, Duration::from_secs(15)),
    (CHECK_TIMEOUT, 0, Duration::from_secs(15)),
];
const OBSERVATION: Duration = Duration::from_secs(50);
/// Longer than a server may be silent alone, and shorter than the timeout.
const SHARED_DELAY: Duration = Duration::from_millis(4200);

pub(super) fn frozen_server(cluster: &mut Cluster) -> Result<()> {
    for (flag, value, bound) in TIMERS {
        let delay = measure_handover(cluster, flag, value)?;
        print_timing(&format!("API server frozen to another node's route, with --{flag} {value}"), delay);
        timing!(delay < bound, "the handover took {delay:?} with --{flag} {value}");
        cluster.reset()?;
    }
    Ok(())
}

fn measure_handover(cluster: &mut Cluster, flag: &str, value: u32) -> Result<Duration> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    cluster.wait_all_servers_listed()?;
    let mut vipcasts = Vec::new();
    for number in node_numbers() {
        let spec = with_own_url(cluster, cluster.spec(number, &[&bird])?).flag(flag, value);
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
        cluster.wait_holder("n1", TIMEOUT)?;
    }
    vipcasts.iter().try_for_each(|vipcast| wait_candidates(vipcast, 2))?;
    let old_route = bird.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    let frozen_at = clock::now();
    cluster.server(1)?.process()?.freeze()?;
    wait::until("another node's route", OBSERVATION, || {
        let route = bird.best(PREFIX)?.context("there is no route")?;
        ensure!(route.next_hop != old_route.next_hop, "n1 still has the VIP");
        Ok(())
    })?;
    Ok(clock::since(frozen_at))
}

/// The member election has no client that could compare the servers.
pub(super) fn slow_servers_with_members(cluster: &mut Cluster) -> Result<()> {
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let proxies: Vec<DelayProxy> = cluster.site.lab.nodes.iter().map(DelayProxy::start).collect::<Result<_>>()?;
    let mut vipcasts = Vec::new();
    for number in node_numbers() {
        let spec = with_own_url(cluster, cluster.spec(number, &[&bird])?.member_election(number));
        vipcasts.push(cluster.site.vipcast(number, &spec.flag(PERIOD, 1).flag(CHECK_TIMEOUT, 10))?);
    }
    vipcasts.iter().try_for_each(|vipcast| wait_candidates(vipcast, 2))?;
    let route = wait::until("a route", TIMEOUT, || bird.best(PREFIX)?.context("there is no route"))?;

    proxies.iter().try_for_each(|proxy| proxy.set_delay(SHARED_DELAY))?;
    wait::holds("all nodes to stay healthy, and the VIP to stay", SHARED_DELAY * 4, || {
        vipcasts.iter().try_for_each(|vipcast| vipcast.never_logged(&event("unhealthy")))?;
        let best = bird.best(PREFIX)?.context("there is no route")?;
        ensure!(best.next_hop == route.next_hop, "the VIP has moved to {}", best.next_hop);
        Ok(())
    })
}

fn with_own_url(cluster: &Cluster, spec: VipcastSpec) -> VipcastSpec {
    spec.flag(CHECK_ADDRESS, "https://localhost:6443/livez")
        .flag("controlPlaneHealthCheckCAPath", cluster.pki.ca.display())
        .flag("controlPlaneHealthCheckServerName", "kubernetes")
}
