//! Runs MetalLB's controller and speakers, and builds its API objects.

mod installation;

use std::fs;
use std::net::IpAddr;

use anyhow::Result;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::lab::{Net, node_address};
use crate::paths;
use crate::process::Process;

pub use installation::{Crds, Installation};

/// The namespace of MetalLB's objects.
pub const NAMESPACE: &str = "metallb-system";

/// One of MetalLB's configuration objects.
#[must_use]
pub fn object(kind: &str, name: &str, spec: Value) -> Value {
    let version = if kind == "BGPPeer" { "metallb.io/v1beta2" } else { "metallb.io/v1beta1" };
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec})
}

/// The API path of a resource such as `ipaddresspools`. Not for BGPPeers, which have another version.
#[must_use]
pub fn collection(resource: &str) -> String {
    format!("/apis/metallb.io/v1beta1/namespaces/{NAMESPACE}/{resource}")
}

/// Creates the objects that MetalLB needs to announce one Service with this address.
///
/// # Errors
/// If the API server rejects an object.
pub fn prepare(cluster: &Cluster, address: IpAddr) -> Result<()> {
    let ops = &cluster.site.lab.ops;
    let kubeconfig = cluster.admin_kubeconfig(1)?.display().to_string();
    let kubectl = |args: &str| {
        let args: Vec<&str> = ["--kubeconfig", &kubeconfig].into_iter().chain(args.split(' ')).collect();
        ops.exec(paths::cached("kubectl")?, &args)
    };

    kubectl(&format!("apply --server-side -f {}", paths::cached("metallb-crds")?.display()))?;
    kubectl("wait --for=condition=Established crd --all")?;

    let file = ops.file("metallb.yaml");
    let objects =
        include_str!("metallb.yaml").replace("ADDRESS", &address.to_string()).replace("INTERFACE", Net::Data.device());
    let pods: String = (1..=3).map(pod).collect();
    fs::write(&file, objects + &pods)?;
    kubectl(&format!("apply --server-side -f {}", file.display()))?;

    let set_status = |object: &str, status: Value| {
        kubectl(&format!("patch {object} --subresource=status --type=merge -p {}", json!({"status": status}))).map(drop)
    };
    for number in 1..=3 {
        let address = node_address(number);
        let running = json!({"phase": "Running", "podIP": address, "podIPs": [{"ip": address}]});
        set_status(&format!("pod -n {NAMESPACE} speaker-n{number}"), running)?;
    }
    set_status("service web", json!({"loadBalancer": {"ingress": [{"ip": address}]}}))
}

/// The manifests of a Node and its speaker's Pod, through which the other speakers discover it.
fn pod(number: u8) -> String {
    format!(
        "---\napiVersion: v1\nkind: Node\nmetadata: {{name: n{number}}}\n---\napiVersion: v1\nkind: Pod\n\
         metadata: {{name: speaker-n{number}, namespace: {NAMESPACE}, labels: {{app: metallb}}}}\n\
         spec: {{nodeName: n{number}, hostNetwork: true, containers: [{{name: speaker, image: metallb}}]}}\n"
    )
}

/// Starts the speaker on a node. MetalLB does not bind the address, so the node gets it on `lo` to reply to pings, with
/// the kernel's ARP replies for it disabled.
///
/// # Errors
/// If the program is missing.
pub fn start(cluster: &Cluster, number: u8, address: IpAddr) -> Result<Process> {
    let node = cluster.site.node(number)?;
    node.sysctl(&["net.ipv4.conf.all.arp_ignore=1", "net.ipv4.conf.all.arp_announce=2"])?;
    node.ip(&format!("address replace {address}/32 dev lo"))?;
    spawn_speaker(cluster, number)
}

/// Starts a speaker with the native BGP backend. Its Pod must exist.
fn spawn_speaker(cluster: &Cluster, number: u8) -> Result<Process> {
    let node = cluster.site.node(number)?;
    let kubeconfig = cluster.admin_kubeconfig(number)?;
    node.spawn("metallb", &paths::cached("metallb-speaker")?, |command| {
        command.arg("--port=0").env("KUBECONFIG", kubeconfig).env("METALLB_NAMESPACE", NAMESPACE);
        command.env("METALLB_NODE_NAME", node.name()).env("METALLB_POD_NAME", format!("speaker-{}", node.name()));
        command.env("METALLB_ML_BIND_ADDR", node_address(number).to_string()).env("METALLB_ML_LABELS", "app=metallb");
    })
}
