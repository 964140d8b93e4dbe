//! Measures whether an event costs more beside objects that it does not touch.

use std::fmt::Write as _;
use std::net::Ipv4Addr;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::{Options, START_LIMIT, fleet, specs};
use crate::bench::usage::{CpuMeter, cpu_percent};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::json::Lookup as _;
use crate::parts::metallb;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::POOL_NAME;
use crate::process::Process;
use crate::support::services::observe::status_document;
use crate::{clock, wait};

/// The node that runs vipcast.
const NODE: u8 = 1;
/// The default numbers of keys and of pools.
const SIZES: [u32; 2] = [50, 500];
const ROUTE_COUNTS: [u32; 3] = [0, 100_000, 1_000_000];
/// The number of events of which the mean is taken.
const EVENTS: u32 = 8;
/// The time between two events. vipcast reads the host at most once a second.
const EVENT_INTERVAL: Duration = Duration::from_millis(1200);
/// The window for the CPU time at rest.
const IDLE_WINDOW: Duration = Duration::from_secs(4);
/// Taking over the lease of a killed allocator, and waiting for its last write, takes up to this long.
const ALLOCATOR_DELAY: Duration = Duration::from_secs(12);

/// One pool for each namespace in the ConfigMap, and one Service in each namespace.
pub(super) fn measure_keys(cluster: &mut Cluster, options: &Options) -> Result<()> {
    let api = cluster.api(NODE)?;
    let bird = cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let spec = specs::with_bgp(specs::services_only(cluster, NODE)?).flag("servicesPool", POOL_NAME);
    let spec = spec.flag("k8sConfigPath", cluster.admin_kubeconfig(NODE)?.display());
    let mut first = 0;
    for size in options.sizes_or(&SIZES) {
        let numbers = first..first + size;
        first = numbers.end;
        fleet::create_objects(cluster, numbers.clone().map(namespace))?;
        let keys = numbers.clone().map(|number| (format!("range-team-{number}"), Value::from(range(number))));
        let data: Value = keys.collect();
        let metadata = json!({"name": POOL_NAME, "namespace": "kube-system"});
        api.apply(&json!({"apiVersion": "v1", "kind": "ConfigMap", "metadata": metadata, "data": data}))?;

        let vipcast = spec.start(cluster.site.node(NODE)?)?;
        sleep(ALLOCATOR_DELAY);
        let mut meter = CpuMeter::new(&vipcast)?;
        fleet::create_objects(cluster, numbers.clone().map(pending_service))?;
        wait::until(&format!("{size} routes"), START_LIMIT, || {
            meter.read()?;
            let count = u32::try_from(bird.count()?)?;
            ensure!(count == size, "BIRD has {count} routes");
            Ok(())
        })?;
        println!("keys, {size}: serving one Service of each takes {:.2} s of CPU time", meter.read()?.as_secs_f64());

        vipcast.terminate(START_LIMIT)?;
        for number in numbers {
            api.delete(&format!("/api/v1/namespaces/team-{number}/services/web"))?;
        }
    }
    Ok(())
}

/// A routing daemon has filled a table, and a pod starts.
pub(super) fn measure_routes(cluster: &mut Cluster, options: &Options) -> Result<()> {
    cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    fleet::create(cluster, 0..1)?;
    let node = cluster.site.node(NODE)?;
    let mut installed_count = 0;
    for size in options.sizes_or(&ROUTE_COUNTS) {
        install_routes(node, installed_count..size)?;
        installed_count = size;

        let vipcast = specs::with_bgp(specs::services_only(cluster, NODE)?).start(node)?;
        wait_status(node, "/vips", 1)?;
        let millis = cpu_millis_each(&vipcast, |number| {
            node.ip(&format!("link add pod{number} up type veth peer name peer{number}"))?;
            node.ip(&format!("link set peer{number} up")).map(drop)
        })?;
        println!("routes, {size}: a pod takes {millis:.1} ms of CPU time");

        vipcast.terminate(START_LIMIT)?;
        for number in 0..EVENTS {
            node.ip(&format!("link del pod{number}"))?;
        }
    }
    Ok(())
}

/// IPAddressPools that select no namespace, and a new Namespace.
pub(super) fn measure_pools(cluster: &mut Cluster, options: &Options) -> Result<()> {
    fleet::prepare_metallb(cluster)?;
    let api = cluster.api(NODE)?;
    // That has created one pool.
    let mut created_count = 1;
    for size in options.sizes_or(&SIZES) {
        let pool =
            |number| metallb::object("IPAddressPool", &format!("p{number}"), json!({"addresses": [range(number)]}));
        fleet::create_objects(cluster, (created_count..size).map(pool))?;
        created_count = size;

        let vipcast = fleet::start_with_objects(cluster, NODE)?;
        wait_status(cluster.site.node(NODE)?, "/pools", size)?;
        // The holder of the lease writes the status of each pool, which is not what is measured.
        wait::until("the status of all pools", START_LIMIT * 2, || {
            let pools = api.list(&metallb::collection("ipaddresspools"))?;
            ensure!(pools.iter().all(|pool| pool.pointer("/status/availableIPv4").is_some()), "one has none");
            Ok(())
        })?;
        let millis = cpu_millis_each(&vipcast, |number| api.apply(&namespace(size * EVENTS + number)))?;
        println!("pools, {size}: a Namespace takes {millis:.1} ms of CPU time");
        vipcast.terminate(START_LIMIT)?;
    }
    Ok(())
}

/// The mean CPU time of [`EVENTS`] events, without what the process would have used at rest.
fn cpu_millis_each(vipcast: &Process, cause: impl Fn(u32) -> Result<()>) -> Result<f64> {
    sleep(IDLE_WINDOW);
    let idle_percent = cpu_percent(vipcast, IDLE_WINDOW)?;
    let start = clock::now();
    let mut meter = CpuMeter::new(vipcast)?;
    for number in 0..EVENTS {
        cause(number)?;
        sleep(EVENT_INTERVAL);
        // A thread that lists the routes exits after 10 s without work.
        meter.read()?;
    }
    let idle_seconds = clock::since(start).as_secs_f64() * idle_percent / 100.0;
    Ok((meter.read()?.as_secs_f64() - idle_seconds) * 1000.0 / f64::from(EVENTS))
}

/// Waits until a list in the status has this length.
fn wait_status(node: &Host, pointer: &str, length: u32) -> Result<()> {
    wait::until(&format!("{length} entries in {pointer}"), START_LIMIT, || {
        let actual = status_document(node)?.items_at(pointer).len();
        ensure!(actual == usize::try_from(length)?, "the status has {actual}");
        Ok(())
    })
}

/// Adds host routes in 100.64.0.0/10 to the main table.
fn install_routes(node: &Host, numbers: std::ops::Range<u32>) -> Result<()> {
    let first = Ipv4Addr::new(100, 64, 0, 0).to_bits();
    let router = RouterKind::Bird.address();
    let mut commands = String::new();
    for number in numbers {
        writeln!(commands, "route add {} via {router} proto bird", Ipv4Addr::from_bits(first + number))?;
    }
    let file = node.file("routes.batch");
    std::fs::write(&file, commands)?;
    node.ip(&format!("-batch {}", file.display())).map(drop)
}

fn namespace(number: u32) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": format!("team-{number}")}})
}

/// Two addresses in 10.90.0.0/16.
fn range(number: u32) -> String {
    let first = Ipv4Addr::new(10, 90, 0, 1).to_bits() + 4 * number;
    format!("{}-{}", Ipv4Addr::from_bits(first), Ipv4Addr::from_bits(first + 1))
}

/// A Service in that namespace, which needs an address and no endpoints.
fn pending_service(number: u32) -> Value {
    let annotations = json!({"kube-vip.io/allow-reconcile-without-endpoints": "true"});
    json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": "web", "namespace": format!("team-{number}"), "annotations": annotations},
        "spec": {"type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "ports": [{"port": 80}]},
    })
}
