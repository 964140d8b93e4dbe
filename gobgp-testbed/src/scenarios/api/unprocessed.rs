//! An API server that turns requests away without processing them has not failed.

use anyhow::Result;

use super::fixture::API_START;
use crate::cluster::Cluster;
use crate::events::event;
use crate::expect::MAIN_SLICE;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{Service, ready_on};
use crate::support::services;
use crate::wait::TIMEOUT;

/// The node that runs vipcast, and whose API server has the flag.
const NODE: u8 = 1;
/// The node whose API server the scenario itself uses.
const OTHER_NODE: u8 = 2;
const SERVICE_COUNT: usize = 60;
/// Each start of vipcast opens its connections with a burst of lists, and then writes the status of every Service.
const STARTS: usize = 6;

pub(super) fn goaway(cluster: &mut Cluster) -> Result<()> {
    expect_no_failed_call(cluster, "--goaway-chance=0.02")
}

pub(super) fn two_streams(cluster: &mut Cluster) -> Result<()> {
    expect_no_failed_call(cluster, "--http2-max-streams-per-connection=2")
}

fn expect_no_failed_call(cluster: &mut Cluster, server_flag: &str) -> Result<()> {
    cluster.server(NODE)?.run_with(&[server_flag])?;
    cluster.server(NODE)?.wait_ready(API_START)?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let api = cluster.api(OTHER_NODE)?;
    api.grant_events()?;
    let spec = services::spec(cluster, NODE, &[&bird])?;

    let mut services = Vec::new();
    for index in 0..SERVICE_COUNT {
        let service = Service::at(&api, &format!("web-{index}"), &address(0, index))?;
        service.set_endpoints(MAIN_SLICE, &[ready_on("n1")])?;
        services.push(service);
    }

    for start in 0..STARTS {
        for (index, service) in services.iter().enumerate() {
            service.set_address(Some(&address(start, index)))?;
        }
        let vipcast = cluster.site.vipcast(NODE, &spec)?;
        for (index, service) in services.iter().enumerate() {
            service.wait_status(&[&address(start, index)], TIMEOUT)?;
        }
        vipcast.terminate(TIMEOUT)?;
        vipcast.never_logged(&event("api_call_failed"))?;
    }
    Ok(())
}

fn address(start: usize, index: usize) -> String {
    format!("10.90.{start}.{}", index + 1)
}
