//! The nftables rules for a load balancer on the control-plane VIPs.
//!
//! The local API server usually holds the load balancer's port on all addresses. So the load balancer listens on an
//! ephemeral *internal* port, and connections to a VIP are redirected to it while this node has that VIP bound.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use vipcast_base::findings::Findings;
use vipcast_base::keyed::Set;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::Vip;
use vipcast_host::net::{Keeper, Ruleset};
use vipcast_integrations::kube::Vips;
use vipcast_runtime::publish;

/// The inputs of the redirect, and the list for its failures.
#[derive(Clone)]
pub(super) struct Redirect {
    pub(super) vips: Vips,
    pub(super) announcer: publish::Receiver<AnnouncerState>,
    pub(super) findings: publish::Sender<Findings>,
}

impl Redirect {
    /// Keeps the redirect rules in sync with the VIPs that are bound on this node.
    pub(super) async fn run(mut self, port: u16, internal_port: u16) {
        let original_port = Keeper::start(&self.findings);
        original_port.set(Some(Ruleset::OriginalPort { from: port, to: internal_port }));

        let redirect = Keeper::start(&self.findings);
        let mut bound_vips = BoundVips::default();
        let mut redirected_vips = Set::new();
        loop {
            let all_bound = self.announcer.get_and_update().bound_or_retained();
            let addresses = bound_vips.update(self.vips.get_and_update(), &all_bound);
            // The table stays after the last VIP, because open connections are translated only while a NAT chain exists.
            if addresses != redirected_vips {
                redirected_vips = addresses.clone();
                redirect.set(Some(Ruleset::Redirect { addresses, from: port, to: internal_port }));
            }

            tokio::select! {
                changed = self.announcer.changed() => if changed.is_err() { return },
                changed = self.vips.changed() => if changed.is_err() { return },
            }
        }
    }
}

/// Tracks which VIPs of the control plane are bound, without visiting the addresses that have not changed.
#[derive(Default)]
struct BoundVips {
    /// The VIPs of the control plane.
    configured: Arc<Vec<IpAddr>>,
    /// The same addresses as `configured`.
    configured_set: BTreeSet<IpAddr>,
    /// All bound addresses at the last update, including those of Services.
    last_bound: Set<Vip>,
    /// The configured addresses that are bound.
    bound: Set<IpAddr>,
}

impl BoundVips {
    /// Returns those of the `configured` VIPs that are in `all_bound`.
    fn update(&mut self, configured: Arc<Vec<IpAddr>>, all_bound: &Set<Vip>) -> Set<IpAddr> {
        // After a reload, start over so that every bound address is checked against the new list.
        if !Arc::ptr_eq(&configured, &self.configured) {
            *self = Self { configured_set: configured.iter().copied().collect(), configured, ..Self::default() };
        }
        for vip in all_bound.changed_keys(&self.last_bound) {
            if self.configured_set.contains(&vip.address()) {
                self.bound.put(vip.address(), all_bound.contains(vip));
            }
        }
        self.last_bound = all_bound.clone();
        self.bound.clone()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_bound_vips_of_the_control_plane_are_redirected() {
        let [first, second, service] = [1, 2, 3].map(|last| IpAddr::from([192, 0, 2, last]));
        let configured = Arc::new(vec![first, second]);
        let mut tracker = BoundVips::default();
        let mut bound = Set::from([Vip::new(first), Vip::new(service)]);
        assert_eq!(tracker.update(configured.clone(), &bound), [first].into());
        bound.insert(Vip::new(second));
        bound.remove(&Vip::new(first));
        assert_eq!(tracker.update(configured, &bound), [second].into());
        assert_eq!(tracker.update(Arc::new(vec![first, service]), &bound), [service].into());
    }
}
