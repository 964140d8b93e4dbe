//! Preflight checks of the Equinix Metal API: this node's device, and its BGP neighbours or the Elastic IPs. They only
//! read.

use std::net::IpAddr;

use super::Check;
use vipcast_integrations::provider::metal::{Assignment, Device, Metal};
use vipcast_settings::{Config, ProviderConfig};

const DEVICE: &str = "Equinix Metal device";

pub(super) async fn run_checks(config: &Config) -> Vec<Check> {
    let settings = match (&config.eip, &config.provider) {
        (Some(settings), _) | (None, Some(ProviderConfig::Metal(settings))) => settings,
        (None, Some(ProviderConfig::Annotations { .. }) | None) => return Vec::new(),
    };
    let mut metal = Metal::new(settings.clone());
    let Device { id, hostname } = match metal.device().await {
        Ok(device) => device,
        Err(error) => return vec![Check::fail(DEVICE, format!("failed to {error}"))],
    };

    let name = hostname.map_or_else(|| id.clone(), |hostname| format!("{hostname} ({id})"));
    let mut checks = vec![Check::pass(DEVICE, name)];
    if config.eip.is_some() {
        checks.extend(check_elastic_ips(&mut metal, &id, &config.vip_addresses()).await);
    } else {
        checks.push(check_neighbors(&mut metal).await);
    }
    checks
}

async fn check_neighbors(metal: &mut Metal) -> Check {
    let subject = "Equinix Metal BGP";
    match metal.neighbors().await {
        Ok(provided) => {
            let peers: Vec<String> = provided.peers.iter().map(|peer| peer.address.to_string()).collect();
            Check::pass(subject, format!("is enabled, with the peers {}", peers.join(", ")))
        }
        Err(error) => Check::fail(subject, format!("failed to {error}")),
    }
}

async fn check_elastic_ips(metal: &mut Metal, own_device: &str, addresses: &[IpAddr]) -> Vec<Check> {
    let lookups = match metal.look_up(addresses).await {
        Ok(lookups) => lookups,
        Err(error) => return vec![Check::fail("Elastic IPs", format!("failed to {error}"))],
    };

    let mut checks = Vec::new();
    for (address, lookup) in lookups {
        let subject = format!("Elastic IP {address}");
        checks.push(match lookup {
            Ok(None) => Check::pass(subject, "is reserved and unassigned"),
            Ok(Some(Assignment { device, .. })) if device == own_device => {
                Check::pass(subject, "is assigned to this device")
            }
            Ok(Some(Assignment { device, .. })) => Check::pass(subject, format!("is assigned to the device {device}")),
            Err(error) => Check::fail(subject, error.to_string()),
        });
    }
    checks
}
