//! Measures convergence, restart time and idle cost of 1,000 Services on three nodes with four routers, and the API
//! load of 100 elected Services.

use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::idle::{RequestCounts, watch};
use super::metrics::{
    LEASES_CALLS, Measurements, Program, SERVICE_ROUTE, SERVICES_CALLS, SERVICES_CPU, SERVICES_MEMORY,
    SERVICES_RESTART, SERVICES_ROUTES,
};
use super::{RUNS, TIMEOUT, millis};
use crate::cluster::Cluster;
use crate::lab::{Net, node_address};
use crate::parts::api::Api;
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::parts::service::{Service, ready_on};
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::{clock, wait};

/// Number of Services.
const SERVICES: usize = 1000;
/// The number of Services that are measured with `--servicesElection`.
const ELECTED_SERVICES: usize = 100;
/// The number of nodes that announce them.
const NODES: usize = 3;
/// The host number of the first router.
const FIRST_ROUTER: u8 = 201;
/// The number of routers.
const ROUTERS: u8 = 4;
/// Window for counting API requests.
const IDLE_WINDOW: Duration = Duration::from_secs(30);

pub(super) fn measure(cluster: &mut Cluster, results: &mut Measurements) -> Result<()> {
    let routers = start_routers(cluster)?;
    let api = cluster.api(1)?;
    let baseline = measure_idle(cluster)?;
    let mut vipcasts = start(cluster, &[])?;

    println!("  {SERVICES} Services");
    let services = (0..SERVICES).map(|number| service(&api, number)).collect::<Result<Vec<_>>>()?;
    let created = clock::now();
    let converged = wait_route_count(&routers, SERVICES * NODES)?;
    results.add(&SERVICES_ROUTES, Program::Vipcast, millis(created, converged));

    for run in 1..=RUNS {
        println!("  one more Service and a restart: run {run} of {RUNS}");
        measure_new_service(&api, &routers, results)?;

        let first = vipcasts.first_mut().context("vipcast is not running")?;
        first.term()?;
        first.wait_exit(TIMEOUT)?;
        wait_route_count(&routers, SERVICES * (NODES - 1))?;
        let from = clock::now();
        let spec = spec(cluster, 1, &[])?;
        *first = cluster.site.vipcast(1, &spec)?;
        let converged = wait_route_count(&routers, SERVICES * NODES)?;
        results.add(&SERVICES_RESTART, Program::Vipcast, millis(from, converged));
    }

    let calls = measure_idle(cluster)?;
    results.add(&SERVICES_CALLS, Program::Vipcast, calls - baseline);
    measure_resources(&vipcasts, results)?;

    for service in services.iter().skip(ELECTED_SERVICES) {
        service.delete()?;
    }
    for vipcast in &vipcasts {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }

    println!("  {ELECTED_SERVICES} elected Services");
    start(cluster, &["servicesElection"])?;
    wait_route_count(&routers, ELECTED_SERVICES)?;
    // Wait for the Services to be rebalanced across the nodes.
    sleep(IDLE_WINDOW);
    let calls = measure_idle(cluster)?;
    results.add(&LEASES_CALLS, Program::Vipcast, calls - baseline);
    Ok(())
}

/// Measures the time until all routers have the routes of one more Service, and deletes it again.
fn measure_new_service(api: &Api, routers: &[Router], results: &mut Measurements) -> Result<()> {
    let extra = service(api, SERVICES)?;
    let created = clock::now();
    let converged = wait_route_count(routers, (SERVICES + 1) * NODES)?;
    results.add(&SERVICE_ROUTE, Program::Vipcast, millis(created, converged));

    extra.delete()?;
    wait_route_count(routers, SERVICES * NODES)?;
    Ok(())
}

/// Measures the CPU and memory use of idle processes.
fn measure_resources(vipcasts: &[Rc<Process>], results: &mut Measurements) -> Result<()> {
    let processes: Vec<&Process> = vipcasts.iter().map(Rc::as_ref).collect();
    let cpu_percents = watch(&processes)?;
    for (process, cpu_percent) in processes.iter().zip(cpu_percents) {
        results.add(&SERVICES_CPU, Program::Vipcast, cpu_percent);
        let kib = u32::try_from(process.resident_kib()?)?;
        results.add(&SERVICES_MEMORY, Program::Vipcast, f64::from(kib));
    }
    Ok(())
}

fn start_routers(cluster: &Cluster) -> Result<Vec<Router>> {
    let neighbors: Vec<Neighbor> = (1..=3).map(|number| Neighbor::new(node_address(number))).collect();
    let router = |index: u8| {
        let host = cluster.site.lab.host(&format!("s{index}"), &[(Net::Data, FIRST_ROUTER + index)])?;
        let router_id = Net::Data.v4(FIRST_ROUTER + index);
        let conf =
            Conf { router_id, hold: 90, no_kernel_routes: true, neighbors: neighbors.clone(), ..Conf::new(Kind::Bird) };
        Router::start(Kind::Bird, &host, conf)
    };
    (0..ROUTERS).map(router).collect()
}

fn service(api: &Api, number: usize) -> Result<Service> {
    let name = format!("web-{number}");
    let service = Service::at(api, &name, &format!("10.90.{}.{}", number / 250, number % 250 + 1))?;
    service.set_endpoints("a", &[ready_on("n1")])?;
    Ok(service)
}

fn spec(cluster: &Cluster, number: u8, switches: &[&'static str]) -> Result<Spec> {
    let mut spec = cluster
        .site
        .spec(number, &[])
        .without("controlplane")
        .without("address")
        .without("controlPlaneHealthCheckAddress")
        .without("leaderElection=false")
        .switch("services")
        .flag("k8sConfigPath", cluster.kubeconfig(number)?.display())
        .flag("bgpHoldTimer", 90);
    for name in switches {
        spec = spec.switch(name);
    }
    for index in 0..ROUTERS {
        spec = spec.plain_peer(Net::Data.v4(FIRST_ROUTER + index).into(), Kind::Bird.asn());
    }
    Ok(spec)
}

fn start(cluster: &mut Cluster, switches: &[&'static str]) -> Result<Vec<Rc<Process>>> {
    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let spec = spec(cluster, number, switches)?;
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }
    Ok(vipcasts)
}

/// API requests per second.
fn measure_idle(cluster: &Cluster) -> Result<f64> {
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
