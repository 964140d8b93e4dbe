//! Derives the control-plane VIP claims and their leases from the configuration. Pure.

use vipcast_base::vip::{Claim, Nodes, ObjectName, Vip};
use vipcast_settings::{Config, LeaseConfig};

/// The claims for the configured control-plane VIPs.
pub fn of_control_plane(config: &Config) -> Vec<Claim> {
    config.vips.iter().map(|vip| control_plane_claim(config, *vip)).collect()
}

/// The VIP follows its own lease if it has one, and otherwise the main lease. Without an election, every healthy node
/// serves it.
fn control_plane_claim(config: &Config, vip: Vip) -> Claim {
    let nodes = match (&config.election, config.vip_leases.get(&vip)) {
        (Some(main), Some(name)) => Nodes::Holder(ObjectName::new(&main.namespace, name)),
        (Some(main), None) => Nodes::Holder(main.lease()),
        (None, _) => Nodes::Healthy,
    };
    let attributes = config.vip_attributes.get(&vip).cloned().unwrap_or_default();
    Claim { attributes, ..Claim::new(vip, nodes) }
}

/// The leases of the control-plane VIPs, starting with the main one. They differ only in name.
pub fn leases(config: &Config) -> Vec<LeaseConfig> {
    let Some(main) = &config.election else { return Vec::new() };
    let mut names: Vec<&String> = config.vip_leases.values().collect();
    names.sort_unstable();
    names.dedup();
    let others = names.into_iter().map(|name| LeaseConfig { name: name.clone(), ..main.clone() });
    std::iter::once(main.clone()).chain(others).collect()
}
