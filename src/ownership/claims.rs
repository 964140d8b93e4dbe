//! Derives the control-plane VIP claims and their leases from the configuration.

use crate::base::vip::{Claim, Nodes, ObjectName};
use crate::settings::{Config, LeaseConfig};

/// The claims for the configured control-plane VIPs.
#[must_use]
pub fn of_control_plane(config: &Config) -> Vec<Claim> {
    let nodes = |vip| match (&config.election, config.vip_leases.get(vip)) {
        (Some(main), Some(name)) => Nodes::Holder(ObjectName::new(&main.namespace, name)),
        (Some(main), None) => Nodes::Holder(main.lease()),
        (None, _) => Nodes::Fit,
    };
    let claim = |vip| {
        let attributes = config.vip_attributes.get(vip).cloned().unwrap_or_default();
        Claim { attributes, ..Claim::new(*vip, nodes(vip)) }
    };
    config.vips.iter().map(claim).collect()
}

/// The leases of the control-plane VIPs, starting with the main one. They differ only in name.
#[must_use]
pub fn leases(config: &Config) -> Vec<LeaseConfig> {
    let Some(main) = &config.election else { return Vec::new() };
    let mut names: Vec<&String> = config.vip_leases.values().collect();
    names.sort_unstable();
    names.dedup();
    let others = names.into_iter().map(|name| LeaseConfig { name: name.clone(), ..main.clone() });
    std::iter::once(main.clone()).chain(others).collect()
}
