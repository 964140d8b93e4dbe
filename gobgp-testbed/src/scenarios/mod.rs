//! The end-to-end scenarios. Each area has a folder, whose `mod.rs` lists its scenarios.

mod addresses;
mod api;
mod arp;
mod balancer;
mod bfd;
mod bgp;
mod config;
mod connections;
mod egress;
mod election;
mod failover;
mod fencing;
mod health;
mod install;
mod metallb;
mod providers;
mod services;
mod status;
mod stores;
pub(crate) mod tags;
mod upgrade;

use anyhow::{Context, Result};

pub(crate) use bgp::churn;
pub use election::handovers;

use self::tags::{Area, Tags};
use crate::cluster::Cluster;
use crate::site::Site;

/// One scenario.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// What `testbed test <name>` selects by.
    pub name: &'static str,
    /// The behaviour that the scenario verifies.
    pub description: &'static str,
    pub(crate) tags: Tags,
    pub(crate) run: Run,
}

/// The environment that a scenario runs in.
#[derive(Debug, Clone, Copy)]
pub(crate) enum Run {
    /// Hosts and routers only. Starts in about a second.
    Site(fn(&mut Site) -> Result<()>),
    /// Hosts, routers and a Kubernetes control plane.
    Cluster(fn(&mut Cluster) -> Result<()>),
}

/// Returns every scenario.
pub(crate) fn all() -> impl Iterator<Item = &'static Scenario> {
    [
        addresses::SCENARIOS,
        api::SCENARIOS,
        arp::SCENARIOS,
        balancer::SCENARIOS,
        bfd::SCENARIOS,
        bgp::SCENARIOS,
        config::SCENARIOS,
        connections::SCENARIOS,
        egress::SCENARIOS,
        election::SCENARIOS,
        failover::SCENARIOS,
        fencing::SCENARIOS,
        health::SCENARIOS,
        install::SCENARIOS,
        metallb::SCENARIOS,
        providers::SCENARIOS,
        services::SCENARIOS,
        status::SCENARIOS,
        stores::SCENARIOS,
        upgrade::SCENARIOS,
    ]
    .into_iter()
    .flatten()
}

/// Runs another scenario under the tags of the calling one.
fn repeat(cluster: &mut Cluster, name: &str) -> Result<()> {
    let scenario = all().find(|scenario| scenario.name == name);
    match scenario.with_context(|| format!("there is no scenario {name}"))?.run {
        Run::Site(run) => run(&mut cluster.site),
        Run::Cluster(run) => run(cluster),
    }
}
