//! Preflight check of a change: the new options must keep the VIP through which this node reaches its cluster.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use super::Check;
use crate::daemon::endpoint;
use crate::daemon::status::document::NodeStatus;
use vipcast_base::findings::summarize;
use vipcast_settings::Config;

pub(super) async fn run_checks(config: &Config, running: Option<&NodeStatus>) -> Vec<Check> {
    let Some(running) = running else { return Vec::new() };
    check_endpoint(config, running, endpoint::kubeconfigs(config)).await
}

async fn check_endpoint(config: &Config, running: &NodeStatus, kubeconfigs: Vec<PathBuf>) -> Vec<Check> {
    // A process that serves only Services runs beside the control plane's.
    if !config.has_control_plane() && !config.has_unserved_address {
        return Vec::new();
    }
    let planned = PlannedVips::of(config).await;
    let mut dropped = running_vips(config, running);
    dropped.retain(|vip| !planned.addresses.contains(vip));
    if dropped.is_empty() {
        return Vec::new();
    }

    let mut endpoints = endpoint::read(kubeconfigs).await;
    endpoints.retain(|address, _| dropped.contains(address));
    endpoints.iter().map(|(vip, kubeconfigs)| describe_loss(&planned.gap, *vip, kubeconfigs)).collect()
}

/// The control-plane VIPs of the new options.
struct PlannedVips {
    addresses: Vec<IpAddr>,
    gap: Gap,
}

/// Why a VIP may be missing from the planned ones.
enum Gap {
    NotListed,
    NoControlPlane,
    UnresolvedName(String),
    /// This source may provide further addresses once the daemon runs.
    Unpredictable(&'static str),
}

impl PlannedVips {
    async fn of(config: &Config) -> Self {
        let mut addresses = config.vip_addresses();
        let mut gap = if config.has_control_plane() { Gap::NotListed } else { Gap::NoControlPlane };
        if let Some(names) = &config.names {
            for name in &names.names {
                let resolved = endpoint::resolve(name).await;
                if names.by_dhcp {
                    gap = Gap::Unpredictable("DHCP");
                } else if resolved.is_empty() {
                    gap = Gap::UnresolvedName(name.clone());
                }
                addresses.extend(resolved.into_iter().filter(|address| names.mode.has(*address)));
            }
        }
        if config.depends_on_labels {
            gap = Gap::Unpredictable("an override by Node labels");
        }
        Self { addresses, gap }
    }
}

/// The VIPs of the running daemon that `config` would have to name. A follower lists them too.
fn running_vips(config: &Config, running: &NodeStatus) -> BTreeSet<IpAddr> {
    // The status does not tell a Service's own address from a control-plane VIP that it shares.
    let shares_own_vip = config.shares_control_plane_vip && config.has_control_plane();
    let keeps_service_addresses = config.services.is_some() && !shares_own_vip;
    let mut vips = BTreeSet::new();
    for vip in &running.vips {
        let stays_for_service = keeps_service_addresses && !vip.services.is_empty();
        if !stays_for_service && !running.reason_codes.leftover.contains(&vip.address) {
            vips.extend(vip.address.parse::<IpAddr>());
        }
    }
    vips
}

fn describe_loss(gap: &Gap, vip: IpAddr, kubeconfigs: &BTreeSet<String>) -> Check {
    let subject = format!("endpoint {vip}");
    let usage = format!("the running vipcast serves it, and it is the server of {}", summarize(kubeconfigs));
    match gap {
        Gap::NotListed => Check::fail(subject, format!("--address lacks it, but {usage}")).remedy(
            "add it to --address, or set --controlSocket if these options are for a second process; to give the \
             address up, first point the kubeconfigs of all nodes at another one (docs/operate/changes.md#the-vip)",
        ),
        Gap::NoControlPlane => {
            Check::fail(subject, format!("with Services, --address does not imply --controlplane, but {usage}"))
                .remedy("add --controlplane, or --controlplane=false if these options are for a second process")
        }
        Gap::UnresolvedName(name) => Check::fail(subject, format!("{name} in --address does not resolve, but {usage}"))
            .remedy(format!("correct the name or its DNS record, or add {vip} to --address")),
        Gap::Unpredictable(source) => {
            Check::unknown(subject, format!("{usage}; these options keep it only if {source} provides it"))
                .remedy("after the first node, check that `vipcast status` still lists it")
        }
    }
}

#[cfg(test)]
mod tests;
