//! The registry of end-to-end scenarios.

mod addresses;
mod annotations;
mod anycast;
mod api;
mod attributes;
mod bad_input;
mod balancer;
mod basics;
pub(crate) mod bfd;
mod binding;
mod bootstrap;
mod capabilities;
mod coexistence;
mod commandline;
mod conformance;
mod connections;
mod contenders;
mod control;
mod crashes;
mod current_routers;
mod decoders;
mod dhcp;
mod dns_names;
mod encodings;
mod expect;
mod fabric;
mod fast;
mod files;
mod flags;
mod footprint;
mod frozen;
mod graceful_restart;
mod graceful_shutdown;
mod handover;
mod health;
mod hooks;
mod image;
mod incoming;
mod isolation;
mod lan;
mod last_resort;
mod lifecycle;
mod manifests;
mod md5;
mod md5_diagnosis;
mod members;
mod metal;
mod metallb;
mod migration;
mod monitoring;
mod neighbors;
mod nexthops;
mod node_failure;
mod offset;
mod outage_estimates;
mod overview;
mod pair;
mod parts;
mod preflight;
mod priority;
mod readme;
mod reload;
mod resolver;
mod restarts;
mod return_path;
mod rotation;
mod runner;
mod runtime;
mod services;
mod sessions;
mod slow_peer;
mod sole_candidate;
mod source;
mod standby;
mod tables;
mod tags;
mod ttl;
mod unnumbered;
mod without_kubernetes;
mod worker;

use anyhow::Result;

pub use handover::handovers;
pub use runner::{churn, list, prerequisites, run_tests};
pub use worker::work;

use self::tags::{Area, Tags};
use crate::cluster::Cluster;
use crate::parts::router::BGP_PORT;
use crate::site::Site;
pub(crate) use crate::wait::TIMEOUT;

/// One scenario.
#[derive(Debug, Clone, Copy)]
pub struct Scenario {
    /// What `testbed test <name>` selects by.
    pub name: &'static str,
    /// The behaviour that the scenario verifies.
    pub description: &'static str,
    tags: Tags,
    run: Run,
}

/// The environment that a scenario runs in.
#[derive(Debug, Clone, Copy)]
enum Run {
    /// Hosts and routers only. Starts in about a second.
    Site(fn(&mut Site) -> Result<()>),
    /// Hosts, routers and a Kubernetes control plane.
    Cluster(fn(&mut Cluster) -> Result<()>),
}

/// Returns every scenario.
fn all() -> impl Iterator<Item = &'static Scenario> {
    basics::BASICS
        .iter()
        .chain(incoming::INCOMING)
        .chain(conformance::ROWS)
        .chain(bad_input::BAD_INPUT)
        .chain(slow_peer::SLOW_PEER)
        .chain(frozen::FROZEN)
        .chain(runtime::RUNTIME)
        .chain(readme::DOCUMENTED)
        .chain(handover::HANDOVERS)
        .chain(crashes::CRASHES)
        .chain(node_failure::NODE_FAILURE)
        .chain(outage_estimates::OUTAGE_ESTIMATES)
        .chain(api::RECOVERY)
        .chain(health::HEALTH)
        .chain(decoders::DECODERS)
        .chain(fabric::FABRIC)
        .chain(current_routers::CURRENT_ROUTERS)
        .chain(control::ALL)
        .chain(files::ALL)
        .chain(standby::STANDBY)
        .chain(reload::ALL)
        .chain(annotations::ANNOTATIONS)
        .chain(bootstrap::BOOTSTRAP)
        .chain(manifests::MANIFESTS)
        .chain(flags::FLAGS)
        .chain(nexthops::NEXT_HOPS)
        .chain(capabilities::CAPABILITIES)
        .chain(preflight::PREFLIGHT)
        .chain(migration::MIGRATION)
        .chain(footprint::FOOTPRINT)
        .chain(image::IMAGE)
        .chain(last_resort::LAST_RESORT)
        .chain([&encodings::ENCODINGS, &sole_candidate::SOLE_CANDIDATE, &dns_names::NAMES, &resolver::RESOLVER])
        .chain(without_kubernetes::WITHOUT_KUBERNETES)
        .chain(balancer::BALANCERS)
        .chain(members::MEMBERS)
        .chain(dhcp::DHCP)
        .chain(metal::METAL)
        .chain(binding::BINDING)
        .chain(graceful_shutdown::SHUTDOWN)
        .chain(lan::LAN)
        .chain(neighbors::NEIGHBORS)
        .chain(fast::FAST)
        .chain([&priority::PRIORITY, &hooks::HOOKS, &overview::OVERVIEW])
        .chain(tables::TABLES)
        .chain(coexistence::COEXISTENCE)
        .chain(services::SERVICES)
        .chain(metallb::METALLB)
        .chain(connections::CONNECTIONS)
        .chain([&graceful_restart::GRACEFUL_RESTART, &return_path::RETURN_PATH])
        .chain(monitoring::MONITORING)
}
