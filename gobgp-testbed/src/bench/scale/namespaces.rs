//! Measures the live heap of three nodes while namespaces come and go, each with a Service.
//!
//! Every other Service gets its address from the pool. The others request one that was never used before.

use std::collections::BTreeSet;
use std::net::Ipv4Addr;
use std::ops::Range;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};
use serde_json::{Value, json};

use super::api_load::{access_reviews, event_writes};
use super::fleet::{self, Operation, Request};
use super::nodes::create_node;
use super::specs::{services_only, with_arp_election, with_bgp, with_pool};
use super::{Options, heap};
use crate::bench::TIMEOUT;
use crate::cluster::Cluster;
use crate::lab::{Net, node_numbers};
use crate::parts::api::object_path;
use crate::parts::arp;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::parts::service::ADDRESSES;
use crate::parts::vipcast::VipcastSpec;
use crate::process::Process;
use crate::wait;

/// The default numbers of namespaces after which the heap is read.
const SIZES: [u32; 2] = [500, 2000];
/// The number of namespaces that exist at once.
const BATCH: u32 = 50;
/// The number of addresses at the start of the pool that no Service requests.
const ALLOCATED_ADDRESSES: u32 = 250;
const MAX_SIZE: u32 = 60_000;
const PREFIX: &str = "preview-";
/// A full queue of Events takes about a minute to drain.
const SETTLE_TIME: Duration = Duration::from_secs(90);
/// The smallest of this many readings counts, because a request may be in flight.
const READINGS: usize = 5;
const POLL_INTERVAL: Duration = Duration::from_millis(500);

pub(super) fn measure_arp(cluster: &mut Cluster, options: &Options) -> Result<()> {
    // Each Service outside the nodes' subnets would have a finding.
    for number in node_numbers() {
        let [first, second, ..] = Net::Data.v4(0).octets();
        let address = Ipv4Addr::new(first, second, u8::MAX, number);
        cluster.site.node(number)?.ip(&format!("address add {address}/16 dev {}", Net::Data.device()))?;
    }
    measure(cluster, options, "ARP", with_arp_election)
}

pub(super) fn measure_anycast(cluster: &mut Cluster, options: &Options) -> Result<()> {
    measure(cluster, options, "anycast", with_bgp)
}

fn measure(
    cluster: &mut Cluster,
    options: &Options,
    mode: &str,
    with_mode: fn(VipcastSpec) -> VipcastSpec,
) -> Result<()> {
    let sizes = options.sizes_or(&SIZES);
    ensure!(sizes.iter().all(|size| *size <= MAX_SIZE), "invalid --size {sizes:?}; expected at most {MAX_SIZE}");
    cluster.site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let range = format!("{}-{}", arp::address(0), arp::address(ALLOCATED_ADDRESSES + MAX_SIZE));
    let mut processes = Vec::new();
    for number in node_numbers() {
        create_node(&cluster.api(1)?, &format!("n{number}"))?;
        let spec = with_pool(cluster, number, with_mode(services_only(cluster, number)?), &range)?;
        processes.push(cluster.site.vipcast(number, &spec.env("GLIBC_TUNABLES", heap::TUNABLES))?);
    }

    let mut done = 0;
    for size in sizes {
        while done < size {
            let end = size.min(done + BATCH);
            come_and_go(cluster, done..end)?;
            done = end;
        }
        sleep(SETTLE_TIME);
        let heaps = processes.iter().map(describe_heap).collect::<Result<Vec<_>>>()?;
        let (reviews, events) = (access_reviews(cluster)?, event_writes(cluster)?);
        println!(
            "{mode}, {size} namespaces: live heap {}; {reviews} access reviews, {events} Events",
            heaps.join(", ")
        );
    }
    Ok(())
}

/// The size of the live heap, and the number of deleted namespaces that it names.
fn describe_heap(process: &Rc<Process>) -> Result<String> {
    let mut smallest = heap::live_bytes(process)?;
    for _ in 1..READINGS {
        sleep(POLL_INTERVAL);
        smallest = std::cmp::min_by_key(smallest, heap::live_bytes(process)?, Vec::len);
    }
    let length = namespace(0).len();
    let names: BTreeSet<&[u8]> = smallest.windows(length).filter(|text| text.starts_with(PREFIX.as_bytes())).collect();
    Ok(format!("{} bytes ({} names)", smallest.len(), names.len()))
}

/// All names have the same length.
fn namespace(number: u32) -> String {
    format!("{PREFIX}{number:05}")
}

/// Creates the namespaces with their Services, and deletes them once all are served.
fn come_and_go(cluster: &Cluster, numbers: Range<u32>) -> Result<()> {
    let namespaces = Vec::from_iter(numbers.clone().map(namespace_object));
    let contents = Vec::from_iter(numbers.flat_map(contents_of));
    fleet::create_objects(cluster, namespaces.iter().cloned())?;
    fleet::create_objects(cluster, contents.iter().cloned())?;

    let api = cluster.api(1)?;
    wait::until("all Services to have a status", TIMEOUT, || {
        sleep(POLL_INTERVAL);
        let services = api.list("/api/v1/services")?;
        let served = services.iter().filter(|service| service.pointer("/status/loadBalancer/ingress/0").is_some());
        let count = served.count();
        ensure!(count == namespaces.len(), "{count} of {} have one", namespaces.len());
        Ok(())
    })?;

    // No namespace controller runs, so this does its work.
    send_to_each(cluster, &contents, |path, _| Request { operation: Operation::Delete, path, body: json!({}) })?;
    send_to_each(cluster, &namespaces, |path, _| Request { operation: Operation::Delete, path, body: json!({}) })?;
    send_to_each(cluster, &namespaces, |path, object| Request {
        operation: Operation::Replace,
        path: format!("{path}/finalize"),
        body: object.clone(),
    })
}

/// Sends one request for each object. `request` gets the object's path.
fn send_to_each(cluster: &Cluster, objects: &[Value], request: fn(String, &Value) -> Request) -> Result<()> {
    let requests = objects.iter().map(|object| Ok(request(object_path(object)?, object)));
    fleet::send_all(cluster, requests.collect::<Result<Vec<_>>>()?.into_iter())
}

fn namespace_object(number: u32) -> Value {
    json!({"apiVersion": "v1", "kind": "Namespace", "metadata": {"name": namespace(number)}})
}

/// A Service and its EndpointSlice, which have the name of their namespace.
fn contents_of(number: u32) -> [Value; 2] {
    let name = namespace(number);
    let address = arp::address(ALLOCATED_ADDRESSES + number);
    let annotations = if number.is_multiple_of(2) { json!({}) } else { json!({ADDRESSES: address}) };
    let service = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": name, "namespace": name, "annotations": annotations},
        "spec": {
            "type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "selector": {"app": "web"},
            "ports": [{"name": "http", "protocol": "TCP", "port": 80}],
        },
    });
    let slice = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": name, "namespace": name, "labels": {"kubernetes.io/service-name": name}},
        "endpoints": fleet::ready_endpoints(), "ports": [{"name": "http", "protocol": "TCP", "port": 8080}],
    });
    [service, slice]
}
