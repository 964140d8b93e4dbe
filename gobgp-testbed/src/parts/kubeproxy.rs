//! Runs kube-proxy on a node to forward Service traffic.

use std::net::Ipv4Addr;
use std::path::Path;

use anyhow::Result;

use crate::host::Host;
use crate::paths;
use crate::process::Process;

/// Starts it by nftables, with an administrator's kubeconfig; the node forwards from now on. Its rules go with the node's
/// ruleset.
///
/// # Errors
/// When the program is missing.
pub fn start(node: &Host, address: Ipv4Addr, kubeconfig: &Path) -> Result<Process> {
    node.sysctl(&["net.ipv4.ip_forward=1"])?;
    node.spawn("kubeproxy", &paths::cached("kube-proxy")?, |command| {
        command.args([
            format!("--kubeconfig={}", kubeconfig.display()),
            format!("--hostname-override={}", node.name()),
            format!("--bind-address={address}"),
            "--proxy-mode=nftables".to_owned(),
            "--cluster-cidr=10.244.0.0/16".to_owned(),
            // The kernel's own: those are the machine's, not the node's.
            "--conntrack-max-per-core=0".to_owned(),
            "--conntrack-min=0".to_owned(),
            "--conntrack-tcp-timeout-established=0".to_owned(),
            "--conntrack-tcp-timeout-close-wait=0".to_owned(),
        ]);
    })
}
