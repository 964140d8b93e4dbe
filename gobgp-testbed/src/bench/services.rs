//! Measures convergence, restart time and idle cost of 1,000 Services on three nodes with four routers, and the API
//! load of 100 elected Services.

use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::figures::{
    Figures, LEASES_CALLS, SERVICE_ROUTE, SERVICES_CALLS, SERVICES_CPU, SERVICES_MEMORY, SERVICES_RESTART,
    SERVICES_ROUTES, Who,
};
use super::idle::{Calls, watch};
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
const REST: Duration = Duration::from_secs(30);

pub(super) fn measure(cluster: &mut Cluster, figures: &mut Figures) -> Result<()> {
    let routers = routers(cluster)?;
    let api = cluster.api(1)?;
    let alone = at_rest(cluster)?;
    let mut vipcasts = start(cluster, &[])?;
    println!("  {SERVICES} Services");
    let services = (0..SERVICES).map(|number| service(&api, number)).collect::<Result<Vec<_>>>()?;
    let made = clock::now();
    figures.add(&SERVICES_ROUTES, Who::Vipcast, millis(made, until_count(&routers, SERVICES * NODES)?));
    for run in 1..=RUNS {
        println!("  one more, and a restart: run {run} of {RUNS}");
        let more = service(&api, SERVICES)?;
        let made = clock::now();
        figures.add(&SERVICE_ROUTE, Who::Vipcast, millis(made, until_count(&routers, (SERVICES + 1) * NODES)?));
        more.delete()?;
        until_count(&routers, SERVICES * NODES)?;
        let first = vipcasts.first_mut().context("no vipcast")?;
        first.term()?;
        first.wait_exit(TIMEOUT)?;
        until_count(&routers, SERVICES * (NODES - 1))?;
        let from = clock::now();
        let spec = spec(cluster, 1, &[])?;
        *first = cluster.site.vipcast(1, &spec)?;
        figures.add(&SERVICES_RESTART, Who::Vipcast, millis(from, until_count(&routers, SERVICES * NODES)?));
    }
    figures.add(&SERVICES_CALLS, Who::Vipcast, at_rest(cluster)? - alone);
    let processes: Vec<&Process> = vipcasts.iter().map(Rc::as_ref).collect();
    for (process, used) in processes.iter().zip(watch(&processes)?) {
        figures.add(&SERVICES_CPU, Who::Vipcast, used);
        figures.add(&SERVICES_MEMORY, Who::Vipcast, f64::from(u32::try_from(process.resident_kib()?)?));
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
    sleep(REST);
    figures.add(&LEASES_CALLS, Who::Vipcast, at_rest(cluster)? - alone);
    Ok(())
}

fn routers(cluster: &Cluster) -> Result<Vec<Router>> {
    let neighbors: Vec<Neighbor> = (1..=3).map(|number| Neighbor::new(node_address(number))).collect();
    let router = |index: u8| {
        let host = cluster.site.lab.host(&format!("s{index}"), &[(Net::Data, ROUTERS + index)])?;
        let router_id = Net::Data.v4(ROUTERS + index);
        let conf = Conf { router_id, hold: 90, bare: true, neighbors: neighbors.clone(), ..Conf::new(Kind::Bird) };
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
fn at_rest(cluster: &Cluster) -> Result<f64> {
    let before = Calls::now(cluster)?;
    sleep(REST);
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
