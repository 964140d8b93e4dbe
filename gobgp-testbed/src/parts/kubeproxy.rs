//! Runs kube-proxy on a node to forward Service traffic.

use std::net::{IpAddr, Ipv4Addr};
use std::path::Path;

use anyhow::{Result, ensure};

use super::pods::POD_NETWORK;
use crate::host::Host;
use crate::paths;
use crate::process::Process;
use crate::wait::{self, TIMEOUT};

/// kube-proxy's `--proxy-mode`.
#[derive(Debug, Clone, Copy)]
pub(crate) enum ProxyMode {
    Iptables,
    Nftables,
}

/// Starts kube-proxy in nftables mode with an administrator's kubeconfig, and enables forwarding on the node. Flushing
/// the node's ruleset removes its rules.
///
/// # Errors
/// If the program is missing.
pub fn start(node: &Host, address: Ipv4Addr, kubeconfig: &Path) -> Result<Process> {
    start_in(ProxyMode::Nftables, node, address, kubeconfig)
}

/// Fails unless the node's kube-proxy is healthy.
///
/// # Errors
/// If its health check fails or does not answer.
pub fn expect_healthy(node: &Host) -> Result<()> {
    node.exec("curl", &["-fsS", "--max-time", "2", "http://127.0.0.1:10256/healthz"]).map(drop)
}

/// Waits until kube-proxy on each node forwards `address` to a Service's endpoints. Only for nftables mode.
///
/// kube-proxy learns the address from the Service's status, and updates its rules at most once a second. It is healthy
/// meanwhile, so a node can announce the address before it has the rules, and while other nodes have them.
pub(crate) fn wait_rules(nodes: &[Host], address: IpAddr) -> Result<()> {
    let family = if address.is_ipv4() { "ip" } else { "ip6" };
    for node in nodes {
        wait::until(&format!("kube-proxy's rules for {address} on {}", node.name()), TIMEOUT, || {
            // A Service without endpoints is in another map.
            let map = node.exec("nft", &["list", "map", family, "kube-proxy", "service-ips"])?;
            ensure!(map.split_whitespace().any(|word| word.parse() == Ok(address)), "it has {map}");
            Ok(())
        })?;
    }
    Ok(())
}

pub(super) fn start_in(mode: ProxyMode, node: &Host, address: Ipv4Addr, kubeconfig: &Path) -> Result<Process> {
    start_with_flags(mode, node, address, kubeconfig, &[])
}

pub(super) fn start_with_flags(
    mode: ProxyMode,
    node: &Host,
    address: Ipv4Addr,
    kubeconfig: &Path,
    flags: &[&str],
) -> Result<Process> {
    let mode = match mode {
        ProxyMode::Iptables => "iptables",
        ProxyMode::Nftables => "nftables",
    };
    node.sysctl(&["net.ipv4.ip_forward=1"])?;
    node.spawn("kubeproxy", &paths::kubernetes("kube-proxy")?, |command| {
        command.args([
            format!("--kubeconfig={}", kubeconfig.display()),
            format!("--hostname-override={}", node.name()),
            format!("--bind-address={address}"),
            format!("--proxy-mode={mode}"),
            format!("--cluster-cidr={POD_NETWORK}"),
            // Leave the conntrack settings alone, because all namespaces share them.
            "--conntrack-max-per-core=0".to_owned(),
            "--conntrack-min=0".to_owned(),
            "--conntrack-tcp-timeout-established=0".to_owned(),
            "--conntrack-tcp-timeout-close-wait=0".to_owned(),
        ]);
        command.args(flags);
    })
}
