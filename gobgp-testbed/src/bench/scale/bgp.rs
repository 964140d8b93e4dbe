//! Measures one node that advertises many Services to BIRD.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail, ensure};
use serde_json::json;

use super::api_meter::{ApiMeter, describe_idle};
use super::fleet::EndpointChange;
use super::{Options, Program, START_LIMIT, fleet, print_row, specs};
use crate::bench::usage::{CpuMeter, cpu_percent, resident_megabytes};
use crate::bench::{TIMEOUT, collector};
use crate::cluster::Cluster;
use crate::lab::NODE_AS;
use crate::parts::api::Api;
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::parts::{kubevip, metallb};
use crate::process::Process;
use crate::{clock, lan, wait};

/// The node that runs the program.
const NODE: u8 = 1;
/// The default numbers of Services.
const SIZES: [u32; 2] = [500, 5000];
/// The window for CPU time. No address is bound, so none is verified periodically.
const WINDOW: Duration = Duration::from_secs(10);
/// The minimum interval between route changes, so that a program cannot batch two of them.
const CHANGE_INTERVAL: Duration = Duration::from_millis(150);
/// The number of the Service whose route changes.
const CHANGING_SERVICE: u32 = 0;
/// How long a program gets to release the memory of its first lists.
const SETTLE_TIME: Duration = Duration::from_secs(3);

pub(super) fn measure(cluster: &mut Cluster, options: &Options) -> Result<()> {
    let api = cluster.api(NODE)?;
    // BIRD only counts the routes, as a route collector does.
    let config = RouterConfig { hold: collector::HOLD, no_kernel_routes: true, ..RouterConfig::new(RouterKind::Bird) };
    let bird = cluster.site.router(RouterKind::Bird, config)?;
    prepare_metallb(cluster, &bird)?;

    let mut created_count = 0;
    for size in options.sizes_or(&SIZES) {
        fleet::create(cluster, created_count..size)?;
        fleet::write_statuses(cluster, created_count..size)?;
        created_count = size;

        for program in options.programs() {
            let result = measure_program(cluster, &bird, program, size);
            print_row(cluster, program, size, result)?;
            // The program has been killed, and the next one must start with an empty table.
            wait_routes(&bird, 0, TIMEOUT)?;
            // A failed measurement may have left the endpoint removed.
            fleet::change_endpoint(&api, CHANGING_SERVICE, EndpointChange::Add)?;
        }
    }
    Ok(())
}

/// Creates MetalLB's objects, with a BGP session to BIRD in place of layer 2 mode.
fn prepare_metallb(cluster: &Cluster, bird: &Router) -> Result<()> {
    let api = cluster.api(NODE)?;
    fleet::prepare_metallb(cluster)?;
    // That has created an L2Advertisement called `lan`.
    api.delete(&format!("{}/lan", metallb::collection("l2advertisements")))?;

    let metadata = json!({"name": "bird"});
    let spec = json!({"myASN": NODE_AS, "peerASN": bird.asn(), "peerAddress": bird.kind().address()});
    let peer = json!({"apiVersion": "metallb.io/v1beta2", "kind": "BGPPeer", "metadata": metadata, "spec": spec});
    api.create(&format!("/apis/metallb.io/v1beta2/namespaces/{}/bgppeers", metallb::NAMESPACE), &peer)?;
    let advertisement = json!({"apiVersion": "metallb.io/v1beta1", "kind": "BGPAdvertisement", "metadata": metadata});
    api.create(&metallb::collection("bgpadvertisements"), &advertisement)
}

/// Measures the start, the idle cost and the cost of a route change, and returns the line to print.
fn measure_program(cluster: &Cluster, bird: &Router, program: Program, size: u32) -> Result<String> {
    let started_at = clock::now();
    let process = start(cluster, bird, program)?;
    if wait_routes(bird, size, START_LIMIT).is_err() {
        process.alive()?;
        let megabytes = resident_megabytes(&process)?;
        bail!("did not converge in {} s: {} routes, {megabytes:.1} MB", START_LIMIT.as_secs(), bird.count()?);
    }
    let start_seconds = clock::since(started_at).as_secs_f64();

    let mut api_meter = ApiMeter::new(&cluster.servers)?;
    let idle_at = api_meter.wait_idle(started_at + START_LIMIT)?;
    let api_idle = describe_idle(started_at, idle_at);
    sleep(SETTLE_TIME);

    let idle_percent = cpu_percent(&process, WINDOW)?;
    let changes = change_routes(&cluster.api(NODE)?, bird, &process, size)?;
    let per_change = changes.cpu_millis_each(idle_percent);
    let megabytes = resident_megabytes(&process)?;
    Ok(format!(
        "all routes after {start_seconds:.2} s, {api_idle}; idle CPU {idle_percent:.2} %; {per_change:.2} ms per route \
         ({} changes); {megabytes:.1} MB",
        changes.count
    ))
}

/// A series of route changes.
struct RouteChanges {
    count: u32,
    elapsed: Duration,
    /// The program's CPU time during the series.
    cpu: Duration,
}

impl RouteChanges {
    /// The CPU time of one change, without what the process would have used while idle.
    fn cpu_millis_each(&self, idle_percent: f64) -> f64 {
        let idle_seconds = self.elapsed.as_secs_f64() * idle_percent / 100.0;
        (self.cpu.as_secs_f64() - idle_seconds) * 1000.0 / f64::from(self.count)
    }
}

/// Withdraws and advertises one route for a [`WINDOW`]. Each change reaches BIRD before the next.
fn change_routes(api: &Api, bird: &Router, process: &Process, size: u32) -> Result<RouteChanges> {
    let start = clock::now();
    let mut meter = CpuMeter::new(process)?;
    let mut changes = RouteChanges { count: 0, elapsed: Duration::ZERO, cpu: Duration::ZERO };
    while changes.elapsed < WINDOW {
        // A Service without endpoints is not advertised.
        for (change, route_count) in [(EndpointChange::Remove, size - 1), (EndpointChange::Add, size)] {
            let from = clock::now();
            fleet::change_endpoint(api, CHANGING_SERVICE, change)?;
            sleep(CHANGE_INTERVAL.saturating_sub(clock::since(from)));
            wait_routes(bird, route_count, WINDOW)?;
            changes.count += 1;
        }
        changes.cpu = meter.read()?;
        changes.elapsed = clock::since(start);
    }
    Ok(changes)
}

fn wait_routes(bird: &Router, expected: u32, within: Duration) -> Result<()> {
    wait::until(&format!("{expected} routes"), within, || {
        let count = u32::try_from(bird.count()?)?;
        ensure!(count == expected, "BIRD has {count} routes");
        Ok(())
    })
}

/// Starts a program. None of them updates the Services, whose status is already written.
fn start(cluster: &Cluster, bird: &Router, program: Program) -> Result<Process> {
    match program {
        Program::Vipcast => {
            let spec = specs::with_bgp(specs::services_only(cluster, NODE)?);
            spec.switch("disableServiceUpdates").start(cluster.site.node(NODE)?)
        }
        Program::KubeVip => {
            let mut environment = kubevip::bgp_environment(cluster, NODE, bird)?;
            // Like the other two, it advertises without an election.
            environment.retain(|(name, _)| *name != "vip_leaderelection");
            environment.push(("disable_service_updates", "true".to_owned()));
            super::start_kube_vip(cluster, NODE, environment)
        }
        Program::VipcastWithObjects => fleet::start_with_objects(cluster, NODE),
        Program::Metallb => metallb::start(cluster, NODE, lan::vip()),
    }
}
