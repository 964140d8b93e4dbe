//! Measures convergence, restart time and idle cost of 1,000 Services on three nodes with four routers, and the API
//! load of 100 elected Services.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::collector::{self, Collector};
use super::measurements::{Measurements, Program};
use super::metrics::{
    ELECTED_SERVICES_API_CALLS, NEW_SERVICE_CONVERGENCE, SERVICES_API_CALLS, SERVICES_CONVERGENCE, SERVICES_CPU,
    SERVICES_MEMORY, SERVICES_RESTART,
};
use super::statistics::millis_between;
use super::usage::{self, CPU_WINDOW, RequestCounts};
use super::{RUNS, TIMEOUT, service_address};
use crate::cluster::Cluster;
use crate::lab::{node_address, node_numbers};
use crate::parts::api::Api;
use crate::parts::router::Router;
use crate::parts::service::{Service, ready_on};
use crate::parts::vipcast::{NO_ELECTION_SWITCH, VipcastSpec};
use crate::process::Process;
use crate::{clock, wait};

/// Number of Services.
const SERVICE_COUNT: usize = 1000;
/// The number of Services that are measured with `--servicesElection`.
const ELECTED_SERVICES: usize = 100;
/// The number of nodes that announce them.
const NODE_COUNT: usize = 3;
/// The number of routers.
const ROUTER_COUNT: u8 = 4;
/// The node whose vipcast is restarted.
const RESTARTED_NODE: u8 = 1;
/// The start of the routers' host names.
const ROUTER_NAME_PREFIX: &str = "s";
/// Window for counting API requests.
const IDLE_WINDOW: Duration = Duration::from_secs(30);

/// The vipcast processes, by node number.
type Vipcasts = BTreeMap<u8, Rc<Process>>;

/// Which nodes advertise a Service.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Advertisers {
    AllNodes,
    /// One node, with `--servicesElection`.
    Elected,
}

pub(super) fn measure(cluster: &mut Cluster, results: &mut Measurements) -> Result<()> {
    let routers = start_routers(cluster)?;
    let api = cluster.api(1)?;
    // The API servers' own requests are subtracted from the later rates.
    let background_rate = measure_request_rate(cluster)?;
    let mut vipcasts = start_vipcasts(cluster, Advertisers::AllNodes)?;

    println!("  {SERVICE_COUNT} Services");
    let services = (0..SERVICE_COUNT).map(|number| create_service(&api, number)).collect::<Result<Vec<_>>>()?;
    let created_at = clock::now();
    // Every node advertises every Service, and a router counts each node's route.
    let converged_at = wait_route_count(&routers, SERVICE_COUNT * NODE_COUNT)?;
    results.add(&SERVICES_CONVERGENCE, Program::Vipcast, millis_between(created_at, converged_at));

    for run in 1..=RUNS {
        println!("  one more Service and a restart: run {run} of {RUNS}");
        measure_new_service(&api, &routers, results)?;
        let vipcast = vipcasts.get_mut(&RESTARTED_NODE).context("vipcast is not running")?;
        measure_restart(cluster, vipcast, &routers, results)?;
    }

    let request_rate = measure_request_rate(cluster)?;
    results.add(&SERVICES_API_CALLS, Program::Vipcast, request_rate - background_rate);
    measure_resources(&vipcasts, results)?;

    let request_rate = measure_elected(cluster, &routers, &services, &vipcasts)?;
    results.add(&ELECTED_SERVICES_API_CALLS, Program::Vipcast, request_rate - background_rate);
    Ok(())
}

/// Restarts one vipcast, and measures the time from its start until all routers have its routes again.
fn measure_restart(
    cluster: &mut Cluster,
    vipcast: &mut Rc<Process>,
    routers: &[Router],
    results: &mut Measurements,
) -> Result<()> {
    vipcast.term()?;
    vipcast.wait_exit(TIMEOUT)?;
    wait_route_count(routers, SERVICE_COUNT * (NODE_COUNT - 1))?;

    let from = clock::now();
    let spec = services_spec(cluster, RESTARTED_NODE, Advertisers::AllNodes)?;
    *vipcast = cluster.site.vipcast(RESTARTED_NODE, &spec)?;
    let converged_at = wait_route_count(routers, SERVICE_COUNT * NODE_COUNT)?;
    results.add(&SERVICES_RESTART, Program::Vipcast, millis_between(from, converged_at));
    Ok(())
}

/// Deletes all but [`ELECTED_SERVICES`] of the Services, restarts vipcast with an election for them, and returns the
/// idle API requests per second.
fn measure_elected(
    cluster: &mut Cluster,
    routers: &[Router],
    services: &[Service],
    vipcasts: &Vipcasts,
) -> Result<f64> {
    for service in services.iter().skip(ELECTED_SERVICES) {
        service.delete()?;
    }
    for vipcast in vipcasts.values() {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }

    println!("  {ELECTED_SERVICES} elected Services");
    start_vipcasts(cluster, Advertisers::Elected)?;
    // Each Service now has one route instead of one per node.
    wait_route_count(routers, ELECTED_SERVICES)?;
    // Wait for the Services to be rebalanced across the nodes.
    sleep(IDLE_WINDOW);
    measure_request_rate(cluster)
}

/// Measures the time until all routers have the routes of one more Service, and deletes it again.
fn measure_new_service(api: &Api, routers: &[Router], results: &mut Measurements) -> Result<()> {
    let extra_service = create_service(api, SERVICE_COUNT)?;
    let created_at = clock::now();
    let converged_at = wait_route_count(routers, (SERVICE_COUNT + 1) * NODE_COUNT)?;
    results.add(&NEW_SERVICE_CONVERGENCE, Program::Vipcast, millis_between(created_at, converged_at));

    extra_service.delete()?;
    wait_route_count(routers, SERVICE_COUNT * NODE_COUNT)?;
    Ok(())
}

/// Measures the CPU and memory use of idle processes.
fn measure_resources(vipcasts: &Vipcasts, results: &mut Measurements) -> Result<()> {
    let processes: Vec<&Process> = vipcasts.values().map(Rc::as_ref).collect();
    let cpu_percents = usage::cpu_percents(&processes, CPU_WINDOW)?;
    for (process, cpu_percent) in processes.iter().zip(cpu_percents) {
        results.add(&SERVICES_CPU, Program::Vipcast, cpu_percent);
        results.add(&SERVICES_MEMORY, Program::Vipcast, usage::resident_kib(process)?);
    }
    Ok(())
}

fn start_routers(cluster: &Cluster) -> Result<Vec<Router>> {
    let nodes: Vec<IpAddr> = node_numbers().map(node_address).collect();
    let mut routers = Vec::new();
    for collector in Collector::first(ROUTER_COUNT) {
        let host = collector.create_host(&cluster.site.lab, ROUTER_NAME_PREFIX)?;
        routers.push(collector.start(&host, &nodes)?);
    }
    Ok(routers)
}

/// Creates a Service with one ready endpoint. Its traffic policy is `Cluster`, so the endpoint can be on any node.
fn create_service(api: &Api, number: usize) -> Result<Service> {
    let service = Service::at(api, &format!("web-{number}"), &service_address(number))?;
    service.set_endpoints("a", &[ready_on("n1")])?;
    Ok(service)
}

/// The flags of a node that advertises only Services.
fn services_spec(cluster: &Cluster, number: u8, advertisers: Advertisers) -> Result<VipcastSpec> {
    let mut spec = cluster
        .site
        .spec(number, &[])
        .without("controlplane")
        .without("address")
        .without("controlPlaneHealthCheckAddress")
        .without(NO_ELECTION_SWITCH)
        .switch("services")
        .flag("k8sConfigPath", cluster.kubeconfig(number)?.display());
    if advertisers == Advertisers::Elected {
        spec = spec.switch("servicesElection");
    }
    Ok(collector::add_peers(spec, ROUTER_COUNT))
}

fn start_vipcasts(cluster: &mut Cluster, advertisers: Advertisers) -> Result<Vipcasts> {
    let mut vipcasts = Vipcasts::new();
    for number in node_numbers() {
        let spec = services_spec(cluster, number, advertisers)?;
        vipcasts.insert(number, cluster.site.vipcast(number, &spec)?);
    }
    Ok(vipcasts)
}

/// The API requests per second during the next [`IDLE_WINDOW`].
fn measure_request_rate(cluster: &Cluster) -> Result<f64> {
    let before = RequestCounts::now(cluster)?;
    sleep(IDLE_WINDOW);
    before.per_second(cluster)
}

/// Waits until every router has this many routes, and returns the time.
fn wait_route_count(routers: &[Router], count: usize) -> Result<Duration> {
    wait::until(&format!("{count} routes in each router"), TIMEOUT, || {
        for router in routers {
            let routes = router.count()?;
            ensure!(routes == count, "a router has {routes} routes");
        }
        Ok(clock::now())
    })
}
