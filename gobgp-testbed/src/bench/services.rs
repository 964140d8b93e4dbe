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
use crate::parts::service::Service;
use crate::parts::vipcast::Spec;
use crate::process::Process;
use crate::{clock, wait};

/// Number of Services.
const SERVICES: usize = 1000;
/// The number of Services that are measured with `--servicesElection`.
const WITH_LEASES: usize = 100;
/// The nodes that announce them.
const NODES: usize = 3;
/// The first router's number in the lab.
const ROUTERS: u8 = 201;
/// Window for counting API requests.
const IDLE_WINDOW: Duration = Duration::from_secs(30);

pub(super) fn measure(cluster: &mut Cluster, results: &mut Measurements) -> Result<()> {
    let routers = routers(cluster)?;
    let api = cluster.api(1)?;
    let alone = measure_idle(cluster)?;
    let mut vipcasts = start(cluster, &[])?;
    println!("  {SERVICES} Services");
    let services = (0..SERVICES).map(|number| service(&api, number)).collect::<Result<Vec<_>>>()?;
    let made = clock::now();
    results.add(&SERVICES_ROUTES, Program::Vipcast, millis(made, until_count(&routers, SERVICES * NODES)?));
    for run in 1..=RUNS {
        println!("  one more, and a restart: run {run} of {RUNS}");
        let more = service(&api, SERVICES)?;
        let made = clock::now();
        results.add(&SERVICE_ROUTE, Program::Vipcast, millis(made, until_count(&routers, (SERVICES + 1) * NODES)?));
        more.delete()?;
        until_count(&routers, SERVICES * NODES)?;
        let first = vipcasts.first_mut().context("no vipcast")?;
        first.term()?;
        first.wait_exit(TIMEOUT)?;
        until_count(&routers, SERVICES * (NODES - 1))?;
        let from = clock::now();
        let spec = spec(cluster, 1, &[])?;
        *first = cluster.site.vipcast(1, &spec)?;
        results.add(&SERVICES_RESTART, Program::Vipcast, millis(from, until_count(&routers, SERVICES * NODES)?));
    }
    results.add(&SERVICES_CALLS, Program::Vipcast, measure_idle(cluster)? - alone);
    let processes: Vec<&Process> = vipcasts.iter().map(Rc::as_ref).collect();
    for (process, used) in processes.iter().zip(watch(&processes)?) {
        results.add(&SERVICES_CPU, Program::Vipcast, used);
        results.add(&SERVICES_MEMORY, Program::Vipcast, f64::from(u32::try_from(process.resident_kib()?)?));
    }
    services.iter().skip(WITH_LEASES).try_for_each(Service::delete)?;
    for vipcast in &vipcasts {
        vipcast.term()?;
        vipcast.wait_exit(TIMEOUT)?;
    }
    println!("  {WITH_LEASES} elected Services");
    start(cluster, &["servicesElection"])?;
    until_count(&routers, WITH_LEASES)?;
    // Until they are spread.
    sleep(IDLE_WINDOW);
    results.add(&LEASES_CALLS, Program::Vipcast, measure_idle(cluster)? - alone);
    Ok(())
}

fn routers(cluster: &Cluster) -> Result<Vec<Router>> {
    let neighbors: Vec<Neighbor> = (1..=3).map(|number| Neighbor::new(node_address(number))).collect();
    let router = |index: u8| {
        let host = cluster.site.lab.host(&format!("s{index}"), &[(Net::Data, ROUTERS + index)])?;
        let router_id = Net::Data.v4(ROUTERS + index);
        let conf =
            Conf { router_id, hold: 90, no_kernel_routes: true, neighbors: neighbors.clone(), ..Conf::new(Kind::Bird) };
        Router::start(Kind::Bird, &host, conf)
    };
    (0..4).map(router).collect()
}

fn service(api: &Api, number: usize) -> Result<Service> {
    let name = format!("web-{number}");
    let service = Service::at(api, &name, &format!("10.90.{}.{}", number / 250, number % 250 + 1))?;
    service.set_endpoints("a", &[("n1", true, true)])?;
    Ok(service)
}

fn spec(cluster: &Cluster, number: u8, switches: &[&'static str]) -> Result<Spec> {
    let spec = cluster.site.spec(number, &[]).without("controlplane").without("address").switch("services");
    let spec = spec.without("controlPlaneHealthCheckAddress").without("leaderElection=false");
    let spec = spec.flag("k8sConfigPath", cluster.kubeconfig(number)?.display()).flag("bgpHoldTimer", 90);
    let spec = switches.iter().fold(spec, |spec, name| spec.switch(name));
    let address = |index| Net::Data.v4(ROUTERS + index).into();
    Ok((0..4).fold(spec, |spec, index| spec.peer(address(index), Kind::Bird.asn(), "", false)))
}

fn start(cluster: &mut Cluster, switches: &[&'static str]) -> Result<Vec<Rc<Process>>> {
    (1..=3)
        .map(|number| {
            let spec = spec(cluster, number, switches)?;
            cluster.site.vipcast(number, &spec)
        })
        .collect()
}

/// API requests per second.
fn measure_idle(cluster: &Cluster) -> Result<f64> {
    let before = RequestCounts::now(cluster)?;
    sleep(IDLE_WINDOW);
    before.per_second(cluster)
}

/// When the last router's table had so many routes.
fn until_count(routers: &[Router], count: usize) -> Result<Duration> {
    wait::until(&format!("{count} routes in each router"), TIMEOUT, || {
        for router in routers {
            let there = router.count()?;
            ensure!(there == count, "{there}");
        }
        Ok(clock::now())
    })
}
