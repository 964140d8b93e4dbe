//! Lets kubeadm run Debian's etcd, which lacks flags and probe paths that kubeadm's static pod uses.

use std::process::Command;

use anyhow::Result;
use serde_json::{Value, json};

use crate::host::capture;
use crate::parts::node::Node;
use crate::paths;

const PATCHES: &str = "/etc/kubernetes/patches";

/// Whether the image's etcd is older than 3.6.
pub(super) fn is_in_use() -> Result<bool> {
    let version = capture(Command::new(paths::cached("etcd")?).arg("--version"))?;
    Ok(["etcd Version: 3.4.", "etcd Version: 3.5."].iter().any(|old| version.contains(old)))
}

/// Writes a patch for the pod of a single member, and returns the kubeadm configuration that applies it.
pub(super) fn install_patch(node: &Node) -> Result<Value> {
    let probe = json!({"httpGet": {"path": "/health"}});
    let container = json!({
        "name": "etcd",
        "command": [
            "etcd",
            "--data-dir=/var/lib/etcd",
            "--listen-client-urls=https://127.0.0.1:2379",
            "--advertise-client-urls=https://127.0.0.1:2379",
            "--listen-peer-urls=http://127.0.0.1:2380",
            "--listen-metrics-urls=http://127.0.0.1:2381",
            "--client-cert-auth",
            "--cert-file=/etc/kubernetes/pki/etcd/server.crt",
            "--key-file=/etc/kubernetes/pki/etcd/server.key",
            "--trusted-ca-file=/etc/kubernetes/pki/etcd/ca.crt",
        ],
        "startupProbe": probe, "livenessProbe": probe, "readinessProbe": probe,
    });
    let patch = json!({"spec": {"containers": [container]}});
    node.run(&format!("mkdir -p {PATCHES}"))?;
    node.write(&format!("{PATCHES}/etcd.json"), &patch.to_string())?;
    Ok(json!({"apiVersion": "kubeadm.k8s.io/v1beta4", "kind": "InitConfiguration", "patches": {"directory": PATCHES}}))
}
