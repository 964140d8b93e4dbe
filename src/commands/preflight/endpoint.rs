//! Preflight check of a change: the new options must keep the VIP through which this node reaches its cluster.
//!
//! Nothing else reveals that loss in time. Each changed node is healthy, and the address goes with the last one.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::timeout;

use super::Check;
use crate::base::findings::summarize;
use crate::daemon::status::document::NodeStatus;
use crate::integrations::kube::locate;
use crate::protocols::dns;
use crate::settings::Config;

/// The kubeconfigs with which kubeadm's administrator and the node's components reach the API.
const KUBEADM_KUBECONFIGS: [&str; 4] = [
    "/etc/kubernetes/admin.conf",
    "/etc/kubernetes/kubelet.conf",
    "/etc/kubernetes/controller-manager.conf",
    "/etc/kubernetes/scheduler.conf",
];
const LOOKUP_TIMEOUT: Duration = Duration::from_secs(5);

pub(super) async fn run_checks(config: &Config, running: Option<&NodeStatus>) -> Vec<Check> {
    let Some(running) = running else { return Vec::new() };
    let kubeconfigs = KUBEADM_KUBECONFIGS.map(Path::new).into_iter().chain([config.kubeconfig.as_path()]);
    check_endpoint(config, running, kubeconfigs).await
}

async fn check_endpoint(config: &Config, running: &NodeStatus, kubeconfigs: impl Iterator<Item = &Path>) -> Vec<Check> {
    if is_for_another_process(config, running) {
        return Vec::new();
    }
    let dropped = dropped_vips(config, running).await;
    if dropped.is_empty() {
        return Vec::new();
    }

    let servers = read_servers(kubeconfigs).await;
    let mut checks = Vec::new();
    for vip in dropped {
        let users = servers.iter().filter(|server| server.addresses.contains(&vip));
        let files: BTreeSet<String> = users.map(|server| server.kubeconfig.display().to_string()).collect();
        if !files.is_empty() {
            checks.push(describe_loss(config, vip, &files));
        }
    }
    checks
}

/// Whether the options are those of a process for Services, which runs beside the control plane's.
fn is_for_another_process(config: &Config, running: &NodeStatus) -> bool {
    let Some(services) = &config.services else { return false };
    if has_control_plane(config) {
        return false;
    }
    // `--address` without `--controlplane` counts as a slip, except in the flags for a migration from MetalLB.
    let is_migration = config.metallb_namespace.is_some() && running.metallb_namespace.is_none();
    services.reserved.is_empty() || is_migration
}

const fn has_control_plane(config: &Config) -> bool {
    !config.vips.is_empty() || config.names.is_some()
}

/// The control-plane VIPs of the running daemon that `config` lacks. A follower lists them too.
async fn dropped_vips(config: &Config, running: &NodeStatus) -> BTreeSet<IpAddr> {
    // The status does not tell a Service's own address from a control-plane VIP that it shares.
    let keeps_service_addresses = config.services.is_some() && !config.shares_control_plane_vip;
    let mut dropped = BTreeSet::new();
    for vip in &running.vips {
        let stays_for_service = keeps_service_addresses && !vip.services.is_empty();
        if !stays_for_service && !running.reason_codes.leftover.contains(&vip.address) {
            dropped.extend(vip.address.parse::<IpAddr>());
        }
    }

    let mut kept = config.vip_addresses();
    if let Some(names) = &config.names {
        for name in &names.names {
            kept.extend(resolve(name).await.into_iter().filter(|address| names.mode.has(*address)));
        }
    }
    dropped.retain(|vip| !kept.contains(vip));
    dropped
}

/// The API server that a kubeconfig names.
struct Server {
    kubeconfig: PathBuf,
    addresses: Vec<IpAddr>,
}

/// Omits a file that is missing or invalid, because no client uses it.
async fn read_servers(kubeconfigs: impl Iterator<Item = &Path>) -> Vec<Server> {
    let mut servers = Vec::new();
    for location in kubeconfigs.filter_map(locate) {
        if let Some(host) = &location.host {
            servers.push(Server { addresses: resolve(host).await, kubeconfig: location.path });
        }
    }
    servers
}

/// A failed lookup yields no addresses.
async fn resolve(host: &str) -> Vec<IpAddr> {
    let Ok(Ok(addresses)) = timeout(LOOKUP_TIMEOUT, dns::lookup(host)).await else { return Vec::new() };
    addresses
}

fn describe_loss(config: &Config, vip: IpAddr, kubeconfigs: &BTreeSet<String>) -> Check {
    let subject = format!("endpoint {vip}");
    let usage = format!("the running vipcast serves it, and it is the server of {}", summarize(kubeconfigs));
    let uses_dhcp = config.names.as_ref().is_some_and(|names| names.by_dhcp);
    if uses_dhcp || config.depends_on_labels {
        let text = format!("{usage}; these options keep it only if DHCP or an override by Node labels provides it");
        return Check::unknown(subject, text)
            .remedy("after the first node, check that `vipcast status` still lists it");
    }

    let (cause, correction) = if has_control_plane(config) {
        ("--address lacks it", "add it to --address")
    } else {
        ("these options lack --controlplane", "add --controlplane, or --controlSocket if they are for another process")
    };
    Check::fail(subject, format!("{cause}, but {usage}")).remedy(format!(
        "{correction}; to give the address up, first point the kubeconfigs of all nodes at another one \
         (docs/operate/changes.md#the-vip)"
    ))
}

#[cfg(test)]
mod tests;
