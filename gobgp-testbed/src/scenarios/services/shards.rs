//! A placement plan that is too large for one Lease: an upgrade, deleted Leases and the rollback.
//!
//! The plan says which node serves which address. A large one is *sharded*, which means split over several Leases.
//! 79f0222 is the commit of a release that reads only a whole plan.

use std::path::Path;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use crate::cluster::Cluster;
use crate::events::event;
use crate::parts::api::{Api, LEASES};
use crate::parts::arp;
use crate::parts::release::Release;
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

/// Two nodes are upgraded from `release`, and rolled back. Each address keeps one owner.
pub(super) fn shards(cluster: &mut Cluster, release: Release) -> Result<()> {
    let previous_release = release.program()?;
    let mixed_form = if release == Release::Format3 { PlanForm::Whole } else { PlanForm::Sharded };
    let api = cluster.api(1)?;
    for number in 0..SERVICE_COUNT {
        arp::service(&api, number)?;
    }
    let previous_release = previous_release.as_path();
    let current_release = paths::vipcast()?;

    let mut n1 = start_node(cluster, 1, previous_release)?;
    let mut n2 = start_node(cluster, 2, previous_release)?;
    wait_single_owners(cluster)?;

    // The plan is sharded only once every node can read that form.
    restart_with(cluster, &mut n1, 1, &current_release)?;
    wait_form(&api, mixed_form)?;
    restart_with(cluster, &mut n2, 2, &current_release)?;
    wait_form(&api, PlanForm::Sharded)?;

    // The Services' leader writes deleted Leases again, and a new process reads the plan from them.
    for name in [SHARD_LEASE, PLAN_LEASE] {
        wait_lease(&api, name)?;
        api.delete(&format!("{LEASES}/{name}"))?;
        wait_lease(&api, name)?;
    }
    restart_with(cluster, &mut n1, 1, &current_release)?;
    wait_form(&api, PlanForm::Sharded)?;

    // It is joined again as soon as one node cannot read shards.
    restart_with(cluster, &mut n1, 1, previous_release)?;
    wait_form(&api, mixed_form)?;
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

/// How the plan is stored.
#[derive(Clone, Copy, PartialEq, Eq)]
enum PlanForm {
    Whole,
    Sharded,
}

fn wait_lease(api: &Api, name: &str) -> Result<()> {
    wait::until(name, TIMEOUT, || api.lease_at(&format!("{LEASES}/{name}"))?.context("there is no Lease").map(drop))
}

fn wait_form(api: &Api, form: PlanForm) -> Result<()> {
    let is_sharded = form == PlanForm::Sharded;
    let description = if is_sharded { "a sharded plan" } else { "a whole plan" };
    wait::until(description, TIMEOUT, || {
        let lease = api.lease_at(&format!("{LEASES}/{PLAN_LEASE}"))?.context("there is no plan")?;
        let annotation = lease.annotation("vipcast.io/plan").context("there is no annotation")?;
        let plan: Value = serde_json::from_str(annotation)?;
        ensure!(plan.get("sharded").is_some() == is_sharded, "the plan has the other form");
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
