//! Derives the ports that the filter accepts from the Services on this node.

use std::collections::BTreeSet;
use std::net::IpAddr;

use crate::base::keyed::Set;
use crate::base::vip::{Interface, Vip};
use crate::controller::index::Index;
use crate::controller::reconcile::{DesiredServices, ServiceVerdict};
use crate::host::net::Allowed;

/// The accepted ports of each address. An address without any is not filtered.
#[derive(Debug, Default)]
pub(super) struct OpenPorts {
    /// The inputs of the last update.
    desired: DesiredServices,
    bound: Set<Vip>,
    /// The Services that this node may serve at each address.
    by_address: Index<IpAddr>,
    allowed: Set<Allowed>,
}

impl OpenPorts {
    pub(super) const fn allowed(&self) -> &Set<Allowed> {
        &self.allowed
    }

    pub(super) fn update(&mut self, desired: &DesiredServices, bound: &Set<Vip>) {
        let mut changed: BTreeSet<IpAddr> = bound.changed_keys(&self.bound).map(|vip| vip.address()).collect();
        for change in desired.verdicts.changes_since(&self.desired.verdicts) {
            for address in change.old.into_iter().flat_map(|verdict| filtered_addresses(verdict)) {
                self.by_address.remove(address, change.key);
                changed.insert(*address);
            }
            for address in change.new.into_iter().flat_map(|verdict| filtered_addresses(verdict)) {
                self.by_address.insert(*address, change.key);
                changed.insert(*address);
            }
        }
        self.desired = desired.clone();
        self.bound = bound.clone();

        for address in changed {
            self.update_address(address);
        }
    }

    /// Replaces the accepted ports of one address.
    fn update_address(&mut self, address: IpAddr) {
        let verdicts = self.by_address.get(&address).iter().filter_map(|name| self.desired.verdicts.get(name));
        let ports = verdicts.clone().flat_map(|verdict| &verdict.request.ports);
        let mut desired_ports: BTreeSet<Allowed> =
            ports.map(|port| Allowed { address, protocol: port.number(), port: port.port }).collect();
        if verdicts.clone().any(|verdict| verdict.request.skips_port_filter && verdict.pool_request.is_none()) {
            // A Service that opts out disables the filter for every Service that shares its address. One
            // from MetalLB's pools cannot.
            desired_ports.clear();
        } else if desired_ports.is_empty() && self.bound.contains(&Vip::new(address)) {
            // An address that is being removed keeps its previous ports until it is unbound.
            return;
        }

        let first = Allowed { address, protocol: u8::MIN, port: u16::MIN };
        let last = Allowed { address, protocol: u8::MAX, port: u16::MAX };
        let current_ports: BTreeSet<Allowed> = self.allowed.range(first..=last).copied().collect();
        for port in current_ports.symmetric_difference(&desired_ports) {
            self.allowed.put(*port, desired_ports.contains(port));
        }
    }
}

/// The addresses of a Service that need the filter. An address that is only advertised by BGP is never bound.
fn filtered_addresses(verdict: &ServiceVerdict) -> &[IpAddr] {
    let is_only_routed = verdict.pool_request.is_some() && verdict.interface == Interface::None;
    if is_only_routed { &[] } else { &verdict.served }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::reconcile::tests::{host, name, object, services};
    use crate::settings::Election;

    #[test]
    fn ports_follow_the_services_of_an_address_and_stay_until_it_is_unbound() {
        let mut ssh = object("ssh", 2, 1, 22, "Cluster");
        let objects = [object("web", 1, 1, 80, "Cluster"), ssh.clone()];
        let mut cache = services(Election::None, &objects, &[("web", &["n1"]), ("ssh", &["n1"])]);
        let bound = Set::from([Vip::new([10, 0, 0, 1].into())]);
        let mut ports = OpenPorts::default();
        let mut numbers = |cache: &mut crate::controller::reconcile::ServiceCache, bound: &Set<Vip>| -> Vec<u16> {
            ports.update(&cache.reconcile(&host()).desired, bound);
            ports.allowed().iter().map(|allowed| allowed.port).collect()
        };
        assert_eq!(numbers(&mut cache, &bound), [22, 80]);
        ssh.annotations.insert("kube-vip.io/ignore-service-security".to_owned(), "true".to_owned());
        cache.apply(&ssh);
        assert_eq!(numbers(&mut cache, &bound), [0_u16; 0]);
        cache.remove(&name("ssh"));
        assert_eq!(numbers(&mut cache, &bound), [80]);
        cache.remove(&name("web"));
        assert_eq!(numbers(&mut cache, &bound), [80]);
        assert_eq!(numbers(&mut cache, &Set::new()), [0_u16; 0]);
    }
}
