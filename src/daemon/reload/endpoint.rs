//! Keeps a VIP that a reloaded file drops, if this node reaches its cluster through it.
//!
//! A shared file reaches all nodes within minutes, and without the endpoint nobody can correct a ConfigMap.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::path::PathBuf;

use super::apply::vips_not_in;
use crate::daemon::endpoint::{self, Endpoints};
use vipcast_base::vip::Vip;
use vipcast_settings::{Config, RuntimeInputs};

/// The addresses of the VIPs' host names.
pub(super) fn resolved_addresses(learned: &RuntimeInputs) -> BTreeSet<IpAddr> {
    learned.names.values().flatten().copied().collect()
}

/// What decides whether a VIP that a reload drops is an endpoint.
pub(super) struct Guard<'a> {
    pub(super) kubeconfigs: Vec<PathBuf>,
    /// The VIPs that an earlier reload has kept. They are not judged again, so that a failed lookup cannot end one.
    pub(super) kept: &'a Endpoints,
    /// The addresses that DNS or DHCP has taken back. They may belong to another host now.
    pub(super) expired: BTreeSet<IpAddr>,
}

impl Guard<'_> {
    /// Puts the endpoints among the `running` VIPs back into `next`, and returns them.
    pub(super) async fn restore(self, running: &Config, next: &mut Config) -> Endpoints {
        let mut dropped: Vec<Vip> = vips_not_in(&running.vips, &next.vips).collect();
        dropped.retain(|vip| !self.expired.contains(&vip.address()));
        let is_new = |vip: &Vip| !self.kept.contains_key(&vip.address());
        let found = if dropped.iter().any(is_new) { endpoint::read(self.kubeconfigs).await } else { Endpoints::new() };

        let mut kept = Endpoints::new();
        for vip in dropped {
            let address = vip.address();
            let Some(kubeconfigs) = self.kept.get(&address).or_else(|| found.get(&address)) else { continue };
            kept.insert(address, kubeconfigs.clone());
            next.vips.push(vip);
            if let Some(attributes) = running.vip_attributes.get(&vip) {
                next.vip_attributes.insert(vip, attributes.clone());
            }
        }
        kept
    }
}

#[cfg(test)]
mod tests {
    use std::fs;

    use super::*;
    use vipcast_settings::testing::config;

    const VIP: &str = "192.0.2.40";
    const TYPO: &str = "192.0.2.4";

    fn with_vips(list: &str) -> Config {
        config(&[("address", list)], &[])
    }

    /// The VIPs after a reload from `before` to `after`, on a node whose kubeconfig names `server`.
    async fn reloaded(name: &str, server: &str, before: &str, after: &str, expired: &[&str]) -> String {
        let path = std::env::temp_dir().join(format!("vipcast-reload-endpoint-{name}-{}", std::process::id()));
        fs::write(&path, format!("clusters: [{{cluster: {{server: 'https://{server}:6443'}}}}]")).unwrap();
        let expired = expired.iter().map(|address| address.parse().unwrap()).collect();
        let guard = Guard { kubeconfigs: vec![path.clone()], kept: &Endpoints::new(), expired };
        let mut next = with_vips(after);
        guard.restore(&with_vips(before), &mut next).await;
        fs::remove_file(path).unwrap();
        next.vip_addresses().iter().map(IpAddr::to_string).collect::<Vec<_>>().join(",")
    }

    #[tokio::test]
    async fn only_a_dropped_endpoint_is_added_to_the_new_vips() {
        for (server, before, after, expected) in [
            (VIP, VIP, TYPO, "192.0.2.4,192.0.2.40"),
            (VIP, "192.0.2.40,192.0.2.41", VIP, VIP),
            (VIP, "192.0.2.40,192.0.2.41", TYPO, "192.0.2.4,192.0.2.40"),
            ("[2001:DB8:0::40]", "192.0.2.40,2001:db8::40", VIP, "192.0.2.40,2001:db8::40"),
            ("192.0.2.11", VIP, TYPO, TYPO),
            (TYPO, VIP, TYPO, TYPO),
        ] {
            assert_eq!(reloaded("table", server, before, after, &[]).await, expected, "{server} {before} {after}");
        }
    }

    #[tokio::test]
    async fn an_address_that_dns_or_dhcp_takes_back_goes() {
        assert_eq!(reloaded("expired", VIP, VIP, TYPO, &[VIP]).await, TYPO);
    }

    #[tokio::test]
    async fn a_kept_vip_stays_with_its_attributes_until_it_is_listed_again() {
        let running = config(&[("address", VIP), ("vipOptions", "192.0.2.40;community=65000:1")], &[]);
        let kept = Endpoints::from([(VIP.parse().unwrap(), ["admin.conf".to_owned()].into())]);
        let guard = || Guard { kubeconfigs: Vec::new(), kept: &kept, expired: BTreeSet::new() };

        let mut next = with_vips(TYPO);
        assert_eq!(guard().restore(&running, &mut next).await, kept);
        assert_eq!(next.vip_attributes[&running.vips[0]], running.vip_attributes[&running.vips[0]]);
        assert_eq!(guard().restore(&next, &mut with_vips(VIP)).await, Endpoints::new());
    }
}
