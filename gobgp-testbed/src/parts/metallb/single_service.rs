//! MetalLB's speakers in layer 2 mode for one Service, `web`.
//!
//! Neither a kubelet nor MetalLB's controller runs, so this module writes the statuses that they would.

use std::fs;
use std::net::IpAddr;

use anyhow::Result;
use serde_json::{Value, json};

use super::installation::wait_crds_discoverable;
use super::{NAMESPACE, SPEAKER_APP, running_pod_status, spawn_speaker};
use crate::cluster::Cluster;
use crate::host::Host;
use crate::lab::{Net, node_numbers};
use crate::paths;
use crate::process::Process;

/// The pool, its advertisement and the Service, with the placeholders `ADDRESS` and `INTERFACE`.
const SERVICE_TEMPLATE: &str = include_str!("../metallb.yaml");

/// Creates the objects that MetalLB needs to announce one Service with this address.
///
/// # Errors
/// If the API server rejects an object.
pub fn prepare(cluster: &Cluster, address: IpAddr) -> Result<()> {
    let kubectl = Kubectl::as_admin(cluster)?;
    kubectl.install_crds()?;
    kubectl.apply(&manifests(address))?;

    for number in node_numbers() {
        // In `start`, this wait would count towards MetalLB's outage after a restart.
        wait_crds_discoverable(&cluster.api(number)?)?;
        kubectl.set_status(&format!("pod -n {NAMESPACE} speaker-n{number}"), &running_pod_status(number))?;
    }
    kubectl.set_status("service web", &json!({"loadBalancer": {"ingress": [{"ip": address}]}}))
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
    spawn_speaker(cluster, number, &[])
}

/// The manifests of the Service and of three nodes.
fn manifests(address: IpAddr) -> String {
    let service = SERVICE_TEMPLATE.replace("ADDRESS", &address.to_string()).replace("INTERFACE", Net::Data.device());
    let nodes: String = node_numbers().map(node_manifests).collect();
    service + &nodes
}

/// The manifests of a Node and its speaker's Pod, through which the other speakers discover it.
fn node_manifests(number: u8) -> String {
    format!(
        "\
---
apiVersion: v1
kind: Node
metadata: {{name: n{number}}}
---
apiVersion: v1
kind: Pod
metadata: {{name: speaker-n{number}, namespace: {NAMESPACE}, labels: {{app: {SPEAKER_APP}}}}}
spec: {{nodeName: n{number}, hostNetwork: true, containers: [{{name: speaker, image: metallb}}]}}
"
    )
}

/// Runs kubectl against n1's API server.
struct Kubectl<'a> {
    host: &'a Host,
    kubeconfig: String,
}

impl<'a> Kubectl<'a> {
    fn as_admin(cluster: &'a Cluster) -> Result<Self> {
        Ok(Self { host: &cluster.site.lab.ops, kubeconfig: cluster.admin_kubeconfig(1)?.display().to_string() })
    }

    fn install_crds(&self) -> Result<()> {
        self.run(&format!("apply --server-side -f {}", paths::cached("metallb-crds")?.display()))?;
        self.run("wait --for=condition=Established crd --all")
    }

    fn apply(&self, manifests: &str) -> Result<()> {
        let file = self.host.file("metallb.yaml");
        fs::write(&file, manifests)?;
        self.run(&format!("apply --server-side -f {}", file.display()))
    }

    /// Merges `status` into the object that the arguments in `object` select.
    fn set_status(&self, object: &str, status: &Value) -> Result<()> {
        self.run(&format!("patch {object} --subresource=status --type=merge -p {}", json!({"status": status})))
    }

    /// Runs kubectl with these space-separated arguments.
    fn run(&self, arguments: &str) -> Result<()> {
        let mut args = vec!["--kubeconfig", &self.kubeconfig];
        args.extend(arguments.split(' '));
        self.host.exec(paths::kubernetes("kubectl")?, &args).map(drop)
    }
}
