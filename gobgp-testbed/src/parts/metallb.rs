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
/// The API version of all of MetalLB's kinds except BGPPeer, which alone has a second one.
const API_VERSION: &str = "metallb.io/v1beta1";
const BGP_PEER_API_VERSION: &str = "metallb.io/v1beta2";
/// The value of the label `app` on the speakers' Pods.
const SPEAKER_APP: &str = "metallb";

/// One of MetalLB's configuration objects.
#[must_use]
pub fn object(kind: &str, name: &str, spec: Value) -> Value {
    let version = if kind == "BGPPeer" { BGP_PEER_API_VERSION } else { API_VERSION };
    json!({"apiVersion": version, "kind": kind, "metadata": {"name": name, "namespace": NAMESPACE}, "spec": spec})
}

/// The API path of a resource such as `ipaddresspools`. Not for BGPPeers, which have another version.
#[must_use]
pub fn collection(resource: &str) -> String {
    format!("/apis/{API_VERSION}/namespaces/{NAMESPACE}/{resource}")
}

/// The status that a kubelet would write for a running pod on the host network of node `number`.
fn running_pod_status(number: u8) -> Value {
    let address = node_address(number);
    json!({"phase": "Running", "podIP": address, "podIPs": [{"ip": address}]})
}

/// Starts a speaker with the native BGP backend. Its Pod must exist, with the label by which the speakers find each
/// other's memberlist (`ML`) addresses.
pub(crate) fn spawn_speaker(cluster: &Cluster, number: u8, args: &[String]) -> Result<Process> {
    let node = cluster.site.node(number)?;
    let kubeconfig = cluster.admin_kubeconfig(number)?;
    node.spawn("metallb", &paths::cached("metallb-speaker")?, |command| {
        command.arg("--port=0").args(args);
        command.env("KUBECONFIG", kubeconfig);
        command.env("METALLB_NAMESPACE", NAMESPACE);
        command.env("METALLB_NODE_NAME", node.name());
        command.env("METALLB_POD_NAME", format!("speaker-{}", node.name()));
        command.env("METALLB_ML_BIND_ADDR", node_address(number).to_string());
        command.env("METALLB_ML_LABELS", format!("app={SPEAKER_APP}"));
    })
}
