//! Creates thousands of Services. curl sends the requests, because it keeps its connections open.

use std::fmt::Write as _;
use std::ops::Range;

use anyhow::{Context, Result};
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::lab::{Net, node_numbers};
use crate::lan;
use crate::parts::api::{Api, object_path};
use crate::parts::service::{SERVICES, SLICES};
use crate::parts::vipcast::VipcastSpec;
use crate::parts::{arp, metallb};
use crate::process::Process;

/// The number of concurrent requests.
const CONCURRENCY: &str = "12";

/// What a [`Request`] does with its body.
#[derive(Clone, Copy)]
pub(super) enum Operation {
    Create,
    Replace,
    Delete,
    /// A JSON merge patch (RFC 7386).
    Merge,
}

/// One request to an API server.
pub(super) struct Request {
    pub operation: Operation,
    pub path: String,
    pub body: Value,
}

fn service_name(number: u32) -> String {
    format!("web-{number}")
}

/// Creates the Services with these numbers, each with the address [`arp::address`] and a ready endpoint.
pub(super) fn create(cluster: &Cluster, numbers: Range<u32>) -> Result<()> {
    send_all(cluster, numbers.flat_map(|number| [service_request(number), slice_request(number)]))
}

/// Creates these objects, whose kinds must have a regular plural.
pub(super) fn create_objects(cluster: &Cluster, objects: impl Iterator<Item = Value>) -> Result<()> {
    let mut requests = Vec::new();
    for body in objects {
        let own_path = object_path(&body)?;
        let (collection, _) = own_path.rsplit_once('/').context("the path has no collection")?;
        requests.push(Request { operation: Operation::Create, path: collection.to_owned(), body });
    }
    send_all(cluster, requests.into_iter())
}

/// Writes the status of the Services with these numbers, as MetalLB's controller would.
pub(super) fn write_statuses(cluster: &Cluster, numbers: Range<u32>) -> Result<()> {
    send_all(cluster, numbers.map(status_request))
}

/// What [`change_endpoint`] does.
#[derive(Debug, Clone, Copy)]
pub(super) enum EndpointChange {
    Add,
    Remove,
}

/// Adds or removes the only endpoint of a Service. Changing its readiness would not do, because kube-vip ignores
/// readiness with the traffic policy `Cluster`.
pub(super) fn change_endpoint(api: &Api, number: u32, change: EndpointChange) -> Result<()> {
    let endpoints = match change {
        EndpointChange::Add => ready_endpoints(),
        EndpointChange::Remove => json!([]),
    };
    api.merge(&format!("{SLICES}/{}", service_name(number)), &json!({"endpoints": endpoints}))
}

/// Creates MetalLB's objects for layer 2 mode, with a pool that has all addresses.
pub(super) fn prepare_metallb(cluster: &Cluster) -> Result<()> {
    let api = cluster.api(1)?;
    metallb::prepare(cluster, lan::vip())?;
    // That has created the Service `web` and the pool `lan` for a single address.
    api.delete(&format!("{SERVICES}/web"))?;
    let pool = json!({"spec": {"addresses": [format!("{}/16", Net::Data.v4(0))]}});
    api.merge(&format!("{}/lan", metallb::collection("ipaddresspools")), &pool)
}

/// Starts vipcast on the objects of [`prepare_metallb`].
pub(super) fn start_with_objects(cluster: &Cluster, number: u8) -> Result<Process> {
    let node = cluster.site.node(number)?;
    let spec = VipcastSpec::manager().flag("metallbNamespace", metallb::NAMESPACE).flag("nodeName", node.name());
    spec.flag("k8sConfigPath", cluster.admin_kubeconfig(number)?.display()).start(node)
}

fn service_request(number: u32) -> Request {
    let name = service_name(number);
    let body = json!({
        "apiVersion": "v1", "kind": "Service",
        "metadata": {"name": name},
        "spec": {
            // Every program reads this field. With MetalLB's objects, kube-vip's annotation would cause a warning.
            "loadBalancerIP": arp::address(number),
            "type": "LoadBalancer", "allocateLoadBalancerNodePorts": false, "selector": {"app": name},
            "ports": [{"name": "http", "protocol": "TCP", "port": 80}],
        },
    });
    Request { operation: Operation::Create, path: SERVICES.to_owned(), body }
}

fn slice_request(number: u32) -> Request {
    let name = service_name(number);
    let body = json!({
        "apiVersion": "discovery.k8s.io/v1", "kind": "EndpointSlice", "addressType": "IPv4",
        "metadata": {"name": name, "labels": {"kubernetes.io/service-name": name}},
        "endpoints": ready_endpoints(), "ports": [{"name": "http", "protocol": "TCP", "port": 8080}],
    });
    Request { operation: Operation::Create, path: SLICES.to_owned(), body }
}

/// One ready endpoint. No pod runs at its address, because no traffic is sent to the Services.
pub(super) fn ready_endpoints() -> Value {
    json!([{"addresses": ["10.244.0.1"], "nodeName": "n3", "conditions": {"ready": true, "serving": true}}])
}

fn status_request(number: u32) -> Request {
    let body = json!({"status": {"loadBalancer": {"ingress": [{"ip": arp::address(number)}]}}});
    Request { operation: Operation::Merge, path: format!("{SERVICES}/{}/status", service_name(number)), body }
}

/// Sends all requests, in any order, and fails if one is rejected.
pub(super) fn send_all(cluster: &Cluster, requests: impl Iterator<Item = Request>) -> Result<()> {
    // The requests are spread over all API servers, because each uses only one core.
    let apis: Vec<Api> = node_numbers().map(|node| cluster.api(node)).collect::<Result<_>>()?;
    let requests_with_servers = requests.zip(apis.iter().cycle());
    let transfers: Vec<String> = requests_with_servers.map(|(request, api)| curl_config(api, &request)).collect();
    if transfers.is_empty() {
        return Ok(());
    }

    let host = &cluster.site.lab.ops;
    let file = host.file("requests.curl");
    // `next` separates the options of two transfers.
    std::fs::write(&file, transfers.join("next\n"))?;
    let file = file.display().to_string();
    let args = ["--no-progress-meter", "--fail-early", "--parallel", "--parallel-max", CONCURRENCY, "--config", &file];
    host.exec("curl", &args).map(drop)
}

/// One request in curl's configuration format, which quotes values as JSON does.
fn curl_config(api: &Api, Request { operation, path, body }: &Request) -> String {
    let (method, content_type) = match operation {
        Operation::Create => ("POST", "application/json"),
        Operation::Replace => ("PUT", "application/json"),
        Operation::Delete => ("DELETE", "application/json"),
        Operation::Merge => ("PATCH", "application/merge-patch+json"),
    };
    let options = [
        ("url", format!("{}{path}", api.server)),
        ("request", method.to_owned()),
        ("header", format!("Content-Type: {content_type}")),
        ("data", body.to_string()),
        ("cacert", api.ca.display().to_string()),
        ("cert", api.client.certificate.display().to_string()),
        ("key", api.client.key.display().to_string()),
        ("noproxy", "*".to_owned()),
        ("output", "/dev/null".to_owned()),
    ];
    // `fail` turns an HTTP error status into a failed transfer.
    let mut text = "fail\n".to_owned();
    for (name, value) in options {
        let _ = writeln!(text, "{name} = {}", Value::String(value));
    }
    text
}
