//! A placement plan that is too large for one Lease: an upgrade, deleted Leases and the rollback.
//!
//! The plan says which node serves which address. A large one is *sharded*, which means split over several Leases.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::events::event;
use crate::parts::api::{Api, LEASES};
use crate::parts::arp;
use crate::parts::release;
use crate::paths;
use crate::process::Process;
use crate::support::services::lan_spec;
use crate::wait::{self, TIMEOUT};

/// More than the 256 addresses above which the plan is sharded (docs/design/placement.md).
const SERVICE_COUNT: u32 = 300;
/// The Lease with the whole plan, or with the note that it is sharded.
const PLAN_LEASE: &str = "plndr-svcs-lock-placement.plan";
/// The first of the Leases that hold the parts of a sharded plan.
const SHARD_LEASE: &str = "plndr-svcs-lock-placement.shard-0";

/// Two nodes are upgraded from the latest release, and rolled back. Each address keeps one owner.
pub(super) fn shards(cluster: &mut Cluster) -> Result<()> {
    let previous_release = release::program()?;
    let api = cluster.api(1)?;
    for number in 0..SERVICE_COUNT {
        arp::service(&api, number)?;
    }
    let previous_release = previous_release.as_path();
    let current_release = paths::vipcast()?;

    let mut n1 = start_node(cluster, 1, previous_release)?;
    let mut n2 = start_node(cluster, 2, previous_release)?;
    wait_single_owners(cluster)?;

    restart_with(cluster, &mut n1, 1, &current_release)?;
    wait_sharded(&api)?;
    restart_with(cluster, &mut n2, 2, &current_release)?;
    wait_sharded(&api)?;

    // The Services' leader writes deleted Leases again, and a new process reads the plan from them.
    for name in [SHARD_LEASE, PLAN_LEASE] {
        wait_lease(&api, name)?;
        api.delete(&format!("{LEASES}/{name}"))?;
        wait_lease(&api, name)?;
    }
    restart_with(cluster, &mut n1, 1, &current_release)?;
    wait_sharded(&api)?;

    restart_with(cluster, &mut n1, 1, previous_release)?;
    wait_sharded(&api)?;
    restart_with(cluster, &mut n2, 2, previous_release)
}

fn start_node(cluster: &mut Cluster, number: u8, program: &Path) -> Result<Rc<Process>> {
    let spec = lan_spec(cluster, number)?.switch("servicesElection");
    cluster.site.vipcast(number, &spec.program(program.to_owned()))
}

/// Restarts a node with `program`, and waits until the addresses have settled.
fn restart_with(cluster: &mut Cluster, vipcast: &mut Rc<Process>, number: u8, program: &Path) -> Result<()> {
    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    *vipcast = start_node(cluster, number, program)?;
    vipcast.wait_log(&event("placement_active"), TIMEOUT)?;
    wait_single_owners(cluster)
}

fn wait_lease(api: &Api, name: &str) -> Result<()> {
    wait::until(name, TIMEOUT, || api.lease_at(&format!("{LEASES}/{name}"))?.context("there is no Lease").map(drop))
}

fn wait_sharded(api: &Api) -> Result<()> {
    wait::until("a sharded plan", TIMEOUT, || {
        let lease = api.lease_at(&format!("{LEASES}/{PLAN_LEASE}"))?.context("there is no plan")?;
        let annotation = lease.annotation("vipcast.io/plan").context("there is no annotation")?;
        let plan: Value = serde_json::from_str(annotation)?;
        ensure!(plan.get("sharded").is_some(), "the plan is stored whole");
        Ok(())
    })
}

/// Waits until every address has had one owner for a second.
fn wait_single_owners(cluster: &Cluster) -> Result<()> {
    wait::until("one owner per address", TIMEOUT * 2, || {
        wait::holds("one owner per address", Duration::from_secs(1), || {
            let tables = [local_routes(cluster, 1)?, local_routes(cluster, 2)?];
            for address in (0..SERVICE_COUNT).map(arp::address) {
                let route = format!("local {address} ");
                let owners = tables.iter().filter(|table| table.contains(&route)).count();
                ensure!(owners == 1, "{address} has {owners} owners");
            }
            Ok(())
        })
    })
}

/// A node's local routing table, which lists a VIP whether it is bound as an address or as a route.
fn local_routes(cluster: &Cluster, number: u8) -> Result<String> {
    cluster.site.node(number)?.ip("-4 route show table local")
}
