//! Measures what many nodes cost each node in BGP mode without an election, if addresses come from a pool.
//!
//! Three processes run. The other nodes are imitated by their Node objects and candidate Leases, and watch nothing.

use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use jiff::Timestamp;
use serde_json::{Value, json};

use super::Options;
use super::api_load::lease_watch_events;
use super::fleet::{self, Operation, Request};
use super::nodes::create_node;
use super::specs::{services_only, with_bgp, with_pool};
use crate::bench::usage::CpuMeter;
use crate::bench::{TIMEOUT, service_address};
use crate::cluster::Cluster;
use crate::lab::{node_address, node_numbers};
use crate::parts::api::{Api, LEASES};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::{Service, ready_on};
use crate::process::Process;
use crate::{clock, wait};

/// The default numbers of nodes, including the real ones.
const SIZES: [u32; 2] = [30, 300];
const SERVICES_LEASE: &str = "plndr-svcs-lock";
/// The number of rounds in which all imitated nodes renew once. vipcast renews every 11 to 12 s.
const ROUNDS: u32 = 11;
const ROUND_INTERVAL: Duration = Duration::from_secs(1);
/// The length of a measurement, in renewals of each imitated node.
const MEASURED_PERIODS: u32 = 3;
const POOL_SIZE: usize = 10;

pub(super) fn pool_range() -> String {
    format!("{}-{}", service_address(0), service_address(POOL_SIZE - 1))
}

/// Creates a Service, and waits until it has the address of the pool with this `number`.
pub(super) fn allocate(api: &Api, number: usize) -> Result<()> {
    let service = Service::create(api, &format!("web-{number}"), &[], &json!({}))?;
    service.set_endpoints("a", &[ready_on("n1")])?;
    service.wait_status(&[&service_address(number)], TIMEOUT)
}

pub(super) fn measure(cluster: &mut Cluster, options: &Options) -> Result<()> {
    let api = cluster.api(1)?;
    let router = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let mut processes = Vec::new();
    for number in node_numbers() {
        create_node(&api, &format!("n{number}"))?;
        let spec = with_pool(cluster, number, with_bgp(services_only(cluster, number)?), &pool_range())?;
        processes.push((number, cluster.site.vipcast(number, &spec)?));
        router.wait_established(node_address(number), TIMEOUT)?;
    }
    allocate(&api, 0)?;

    let real_count = u32::try_from(processes.len())?;
    let mut imitated = 0;
    for size in options.sizes_or(&SIZES) {
        let wanted = size.saturating_sub(real_count);
        fleet::create_objects(cluster, (imitated..wanted).flat_map(imitated_node))?;
        imitated = wanted;
        renew_all(cluster, imitated)?;
        println!("{size} nodes with anycast and a pool: {}", measure_idle(cluster, &processes, imitated)?);
    }

    let holder = holder(&api)?;
    let stopped_at = clock::now();
    process_of(&processes, holder)?.term()?;
    let successor = wait_successor(&api, holder)?;
    println!("n{holder} stops: n{successor} holds the Lease after {} ms", clock::since(stopped_at).as_millis());
    allocate(&api, 1)?;

    renew_all(cluster, imitated)?;
    let killed_at = clock::now();
    process_of(&processes, successor)?.kill();
    let last = wait_successor(&api, successor)?;
    println!("n{successor} is killed: n{last} holds the Lease after {} ms", clock::since(killed_at).as_millis());
    allocate(&api, 2)
}

/// Describes the CPU use of each process and the watch events, while the imitated nodes renew their Leases.
fn measure_idle(cluster: &Cluster, processes: &[(u8, Rc<Process>)], imitated: u32) -> Result<String> {
    let api = cluster.api(1)?;
    let first_holder = holder(&api)?;
    let events_before = lease_watch_events(cluster)?;
    let started_at = clock::now();
    let mut meters = processes.iter().map(|(_, process)| CpuMeter::new(process)).collect::<Result<Vec<_>>>()?;
    for _ in 0..MEASURED_PERIODS {
        renew_all(cluster, imitated)?;
        // A thread that exits takes its CPU time along.
        meters.iter_mut().try_for_each(|meter| meter.read().map(drop))?;
    }

    let seconds = clock::since(started_at).as_secs_f64();
    let mut shares = Vec::new();
    for ((number, _), meter) in processes.iter().zip(&mut meters) {
        let role = if *number == first_holder { "holder" } else { "follower" };
        shares.push(format!("n{number} ({role}) {:.2} %", meter.read()?.as_secs_f64() / seconds * 100.0));
    }
    let events = (lease_watch_events(cluster)? - events_before) / seconds;
    ensure!(holder(&api)? == first_holder, "the holder has changed during the measurement");
    let renewals = f64::from(imitated * MEASURED_PERIODS) / seconds;
    Ok(format!("CPU {}; {events:.1} watch events/s for {renewals:.1} imitated renewals/s", shares.join(", ")))
}

fn process_of(processes: &[(u8, Rc<Process>)], node: u8) -> Result<&Process> {
    let (_, process) = processes.iter().find(|(number, _)| *number == node).context("the holder has no process")?;
    Ok(process)
}

fn holder(api: &Api) -> Result<u8> {
    api.lease_at(&format!("{LEASES}/{SERVICES_LEASE}"))?.context("there is no Services lease")?.holder_node()
}

fn wait_successor(api: &Api, former: u8) -> Result<u8> {
    wait::until(&format!("another node than n{former} to hold the Services lease"), TIMEOUT, || {
        let current = holder(api)?;
        ensure!(current != former, "it still does");
        Ok(current)
    })
}

/// A Node and its candidate Lease. It reports no BGP session, so a handover prefers the real nodes.
fn imitated_node(number: u32) -> [Value; 2] {
    let node = json!({"apiVersion": "v1", "kind": "Node", "metadata": {"name": format!("w{number}")}});
    let lease = json!({
        "apiVersion": "coordination.k8s.io/v1", "kind": "Lease",
        "metadata": {
            "name": format!("{SERVICES_LEASE}.w{number}"), "namespace": "kube-system",
            "labels": {"vipcast.io/lease": SERVICES_LEASE},
            "annotations": {"vipcast.io/instance": format!("w{number}/1"), "vipcast.io/fitness": "fit"},
        },
        "spec": renewed_spec(),
    });
    [node, lease]
}

fn renewed_spec() -> Value {
    json!({"renewTime": format!("{:.6}", Timestamp::now())})
}

/// Renews the Lease of each imitated node once, spread over one period.
fn renew_all(cluster: &Cluster, imitated: u32) -> Result<()> {
    for round in 0..ROUNDS {
        let started_at = clock::now();
        let renewals = (0..imitated).filter(|number| number % ROUNDS == round).map(|number| Request {
            operation: Operation::Merge,
            path: format!("{LEASES}/{SERVICES_LEASE}.w{number}"),
            body: json!({"spec": renewed_spec()}),
        });
        fleet::send_all(cluster, renewals)?;
        sleep(ROUND_INTERVAL.saturating_sub(clock::since(started_at)));
    }
    Ok(())
}
