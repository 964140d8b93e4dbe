//! Runs MetalLB's controller and speakers, and builds its API objects.
//!
//! The scenarios set MetalLB up with an [`Installation`]. The benchmarks use [`prepare`] and [`start`], which need no
//! controller.

mod installation;
mod single_service;

use anyhow::Result;
use serde_json::{Value, json};

use crate::cluster::Cluster;
use crate::lab::node_address;
use crate::paths;
use crate::process::Process;

pub use installation::{Crds, Installation};
pub use single_service::{prepare, start};

/// The namespace of MetalLB's objects.
pub const NAMESPACE: &str = "metallb-system";

/// One of MetalLB's configuration objects.
#[must_use]
pub fn object(kind: &str, name: &str, spec: Value) -> Value {
    // Only BGPPeer has a second version.
    let version = if kind == "BGPPeer" { "metallb.io/v1beta2" } else { "metallb.io/v1beta1" };
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec})
}

/// The API path of a resource such as `ipaddresspools`. Not for BGPPeers, which have another version.
#[must_use]
pub fn collection(resource: &str) -> String {
    format!("/apis/metallb.io/v1beta1/namespaces/{NAMESPACE}/{resource}")
}

/// The status that a kubelet would write for a running pod on the host network of node `number`.
fn running_pod_status(number: u8) -> Value {
    let address = node_address(number);
    json!({"phase": "Running", "podIP": address, "podIPs": [{"ip": address}]})
}

/// Starts a speaker with the native BGP backend. Its Pod must exist, with the label by which the speakers find each
/// other's memberlist (`ML`) addresses.
fn spawn_speaker(cluster: &Cluster, number: u8) -> Result<Process> {
    let node = cluster.site.node(number)?;
    let kubeconfig = cluster.admin_kubeconfig(number)?;
    node.spawn("metallb", &paths::cached("metallb-speaker")?, |command| {
        command.arg("--port=0").env("KUBECONFIG", kubeconfig).env("METALLB_NAMESPACE", NAMESPACE);
        command.env("METALLB_NODE_NAME", node.name()).env("METALLB_POD_NAME", format!("speaker-{}", node.name()));
        command.env("METALLB_ML_BIND_ADDR", node_address(number).to_string()).env("METALLB_ML_LABELS", "app=metallb");
    })
}
