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

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_settings::testing::config;

    #[test]
    fn each_vip_is_claimed_with_its_attributes_for_its_lease_or_else_for_all_healthy_nodes() {
        let vips = ("address", "10.0.0.7,10.0.0.8,10.0.0.9");
        let options = ("vipOptions", "10.0.0.8;lease=second;prepend=2,10.0.0.9;lease=second");
        let elected = config(&[vips, options, ("leaderElection", "true"), ("namespace", "ns")], &[]);
        let summary = |config: &Config| {
            Vec::from_iter(of_control_plane(config).into_iter().map(|claim| (claim.nodes, claim.attributes.prepend)))
        };
        let holder = |name| Nodes::Holder(ObjectName::new("ns", name));
        let expected = [(holder("plndr-cp-lock"), None), (holder("second"), Some(2)), (holder("second"), None)];
        assert_eq!(summary(&elected), expected);
        let main = elected.election.clone().unwrap();
        assert_eq!(leases(&elected), [main.clone(), LeaseConfig { name: "second".to_owned(), ..main }]);

        let anycast = config(&[], &[]);
        assert_eq!((summary(&anycast), leases(&anycast)), (vec![(Nodes::Healthy, None)], Vec::new()));
    }
}
