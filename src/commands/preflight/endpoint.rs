//! Preflight check of a change: the new options must keep the VIP through which this node reaches its cluster.
//!
//! Nothing else reveals that loss in time. Each changed node is healthy, and the address goes with the last one.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::{Path, PathBuf};
use std::time::Duration;

use tokio::time::timeout;

use super::Check;
use crate::daemon::status::document::NodeStatus;
use vipcast_base::findings::summarize;
use vipcast_integrations::kube::locate;
use vipcast_protocols::dns;
use vipcast_settings::Config;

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
    // A process that serves only Services runs beside the control plane's.
    if config.vips.is_empty() && config.names.is_none() {
        return Vec::new();
    }
    let planned = PlannedVips::of(config).await;
    let mut dropped = running_vips(config, running);
    dropped.retain(|vip| !planned.addresses.contains(vip));
    if dropped.is_empty() {
        return Vec::new();
    }

    let servers = read_servers(kubeconfigs).await;
    let mut checks = Vec::new();
    for vip in dropped {
        let users = servers.iter().filter(|server| server.addresses.contains(&vip));
        let files: BTreeSet<String> = users.map(|server| server.kubeconfig.display().to_string()).collect();
        if !files.is_empty() {
            checks.push(describe_loss(&planned, vip, &files));
        }
    }
    checks
}

/// The control-plane VIPs of the new options.
struct PlannedVips {
    addresses: Vec<IpAddr>,
    /// What may provide further addresses once the daemon runs.
    unknown_source: Option<String>,
}

impl PlannedVips {
    async fn of(config: &Config) -> Self {
        let mut addresses = config.vip_addresses();
        let mut unknown_source = config.depends_on_labels.then(|| "an override by Node labels".to_owned());
        let Some(names) = &config.names else { return Self { addresses, unknown_source } };
        for name in &names.names {
            let resolved = resolve(name).await;
            if names.by_dhcp {
                unknown_source = Some("DHCP".to_owned());
            } else if resolved.is_empty() {
                unknown_source = Some(format!("the unresolved name {name}"));
            }
            addresses.extend(resolved.into_iter().filter(|address| names.mode.has(*address)));
        }
        Self { addresses, unknown_source }
    }
}

/// The VIPs of the running daemon that `config` would have to name. A follower lists them too.
fn running_vips(config: &Config, running: &NodeStatus) -> BTreeSet<IpAddr> {
    // The status does not tell a Service's own address from a control-plane VIP that it shares.
    let keeps_service_addresses = config.services.is_some() && !config.shares_control_plane_vip;
    let mut vips = BTreeSet::new();
    for vip in &running.vips {
        let stays_for_service = keeps_service_addresses && !vip.services.is_empty();
        if !stays_for_service && !running.reason_codes.leftover.contains(&vip.address) {
            vips.extend(vip.address.parse::<IpAddr>());
        }
    }
    vips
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

fn describe_loss(planned: &PlannedVips, vip: IpAddr, kubeconfigs: &BTreeSet<String>) -> Check {
    let subject = format!("endpoint {vip}");
    let usage = format!("the running vipcast serves it, and it is the server of {}", summarize(kubeconfigs));
    if let Some(source) = &planned.unknown_source {
        let text = format!("{usage}; these options keep it only if {source} provides it");
        return Check::unknown(subject, text)
            .remedy("after the first node, check that `vipcast status` still lists it");
    }
    Check::fail(subject, format!("--address lacks it, but {usage}")).remedy(
        "add it to --address, or set --controlSocket if these options are for a second process; to give the address \
         up, first point the kubeconfigs of all nodes at another one (docs/operate/changes.md#the-vip)",
    )
}

#[cfg(test)]
mod tests;
