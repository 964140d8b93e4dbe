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

use std::str::FromStr;

use anyhow::{Context, Error, Result};

pub(crate) use bgp::churn;
pub use election::handovers;

use self::tags::Tags;
use crate::cluster::Cluster;
use crate::site::Site;

pub(crate) const AREAS: &[Area] = &[
    Area { name: "addresses", scenarios: addresses::SCENARIOS },
    Area { name: "api", scenarios: api::SCENARIOS },
    Area { name: "arp", scenarios: arp::SCENARIOS },
    Area { name: "balancer", scenarios: balancer::SCENARIOS },
    Area { name: "bfd", scenarios: bfd::SCENARIOS },
    Area { name: "bgp", scenarios: bgp::SCENARIOS },
    Area { name: "config", scenarios: config::SCENARIOS },
    Area { name: "connections", scenarios: connections::SCENARIOS },
    Area { name: "egress", scenarios: egress::SCENARIOS },
    Area { name: "election", scenarios: election::SCENARIOS },
    Area { name: "failover", scenarios: failover::SCENARIOS },
    Area { name: "fencing", scenarios: fencing::SCENARIOS },
    Area { name: "health", scenarios: health::SCENARIOS },
    Area { name: "install", scenarios: install::SCENARIOS },
    Area { name: "metallb", scenarios: metallb::SCENARIOS },
    Area { name: "providers", scenarios: providers::SCENARIOS },
    Area { name: "services", scenarios: services::SCENARIOS },
    Area { name: "status", scenarios: status::SCENARIOS },
    Area { name: "stores", scenarios: stores::SCENARIOS },
    Area { name: "upgrade", scenarios: upgrade::SCENARIOS },
];

/// A part of vipcast, and the scenarios that guard it. `docs/CONTRIBUTING.md` maps source directories to areas.
#[derive(Debug, Clone, Copy)]
pub(crate) struct Area {
    pub(crate) name: &'static str,
    pub(crate) scenarios: &'static [Scenario],
}

impl Area {
    pub(crate) fn contains(&self, scenario: &Scenario) -> bool {
        self.scenarios.iter().any(|listed| listed.name == scenario.name)
    }
}

impl PartialEq for Area {
    fn eq(&self, other: &Self) -> bool {
        self.name == other.name
    }
}

impl Eq for Area {}

impl FromStr for Area {
    type Err = Error;

    fn from_str(name: &str) -> Result<Self> {
        let names: Vec<&str> = AREAS.iter().map(|area| area.name).collect();
        let area = AREAS.iter().find(|area| area.name.eq_ignore_ascii_case(name));
        area.copied().with_context(|| format!("--area takes one of {}, got {name:?}", names.join(", ")))
    }
}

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
    AREAS.iter().flat_map(|area| area.scenarios)
}

/// Runs another scenario under the tags of the calling one.
fn repeat(cluster: &mut Cluster, name: &str) -> Result<()> {
    let scenario = all().find(|scenario| scenario.name == name);
    match scenario.with_context(|| format!("there is no scenario {name}"))?.run {
        Run::Site(run) => run(&mut cluster.site),
        Run::Cluster(run) => run(cluster),
    }
}
