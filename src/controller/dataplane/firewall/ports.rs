//! Derives the ports that the filter accepts from the Services on this node.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::sync::Arc;

use crate::index::Index;
use crate::reconcile::{DesiredServices, ServiceVerdict};
use vipcast_base::keyed::Set;
use vipcast_base::vip::Vip;
use vipcast_host::net::Allowed;

/// The accepted ports of each address. An address without any is not filtered.
///
/// The filter also covers the packets that the node forwards. It therefore omits an address that is only requested, which
/// may be that of another host. One in a status is filtered before it is bound, so a failover changes no rule.
#[derive(Debug, Default)]
pub(super) struct OpenPorts {
    /// The inputs of the last update.
    desired: DesiredServices,
    bound: Set<Vip>,
    /// The Services that have each address.
    by_address: Index<IpAddr>,
    /// The addresses that this node may serve.
    served: BTreeSet<IpAddr>,
    allowed: Set<Allowed>,
}

impl OpenPorts {
    pub(super) const fn allowed(&self) -> &Set<Allowed> {
        &self.allowed
    }

    /// Whether no address is filtered, and none is about to be.
    pub(super) fn is_idle(&self) -> bool {
        self.allowed.is_empty() && self.served.is_empty()
    }

    pub(super) fn update(&mut self, desired: &DesiredServices, bound: &Set<Vip>) {
        let mut changed: BTreeSet<IpAddr> = bound.changed_keys(&self.bound).map(|vip| vip.address()).collect();
        for change in desired.verdicts.changes_since(&self.desired.verdicts) {
            for address in change.old.into_iter().flat_map(|verdict| &verdict.addresses) {
                self.by_address.remove(address, change.key);
                changed.insert(*address);
            }
            for address in change.new.into_iter().flat_map(|verdict| &verdict.addresses) {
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
        let is_served = |verdict: &&Arc<ServiceVerdict>| verdict.served.contains(&address);
        let is_in_status = |verdict: &&Arc<ServiceVerdict>| verdict.request.ingress.contains(&address);
        // kube-proxy handles the ports of a Service without endpoints too, whose open connections may still work.
        let users: Vec<_> = verdicts.filter(|verdict| is_served(verdict) || is_in_status(verdict)).collect();
        let is_bound = self.bound.contains(&Vip::new(address));
        let may_serve = users.iter().any(is_served);
        if may_serve {
            self.served.insert(address);
        } else {
            self.served.remove(&address);
        }
        if is_bound && !may_serve {
            // An address that is being removed keeps its previous ports until it is unbound.
            return;
        }

        // A Service that opts out does so for all that share its address. One from MetalLB's pools cannot.
        let is_exempt = users.iter().any(|verdict| verdict.request.skips_port_filter && verdict.pool_request.is_none());
        let mut desired_ports = BTreeSet::new();
        if may_serve && !is_exempt && (is_bound || users.iter().any(is_in_status)) {
            let ports = users.iter().flat_map(|verdict| &verdict.request.ports);
            desired_ports.extend(ports.map(|port| Allowed { address, protocol: port.number(), port: port.port }));
        }

        let first = Allowed { address, protocol: u8::MIN, port: u16::MIN };
        let last = Allowed { address, protocol: u8::MAX, port: u16::MAX };
        let current_ports: BTreeSet<Allowed> = self.allowed.range(first..=last).copied().collect();
        for port in current_ports.symmetric_difference(&desired_ports) {
            self.allowed.put(*port, desired_ports.contains(port));
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::tests::{host, name, object, services};
    use vipcast_settings::Election;

    #[test]
    fn ports_follow_the_services_of_an_address_and_stay_until_it_is_unbound() {
        let mut ssh = object("ssh", 2, 1, 22, "Cluster");
        let objects = [object("web", 1, 1, 80, "Cluster"), ssh.clone()];
        let mut cache = services(Election::None, &objects, &[("web", &["n1"]), ("ssh", &["n1"])]);
        let bound = Set::from([Vip::new([10, 0, 0, 1].into())]);
        let mut ports = OpenPorts::default();
        let mut numbers = |cache: &mut crate::reconcile::ServiceCache, bound: &Set<Vip>| -> Vec<u16> {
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

    #[test]
    fn a_requested_address_is_filtered_only_while_it_is_bound_or_in_a_status() {
        let mut web = object("web", 1, 1, 80, "Cluster");
        let mut cache = services(Election::None, std::slice::from_ref(&web), &[("web", &["n1"])]);
        let address = IpAddr::from([10, 0, 0, 1]);
        let filtered = Set::from([Allowed { address, protocol: 6, port: 80 }]);
        let mut ports = OpenPorts::default();
        assert!(ports.is_idle());

        let requested = cache.reconcile(&host()).desired;
        for (bound, expected) in [(false, Set::new()), (true, filtered.clone()), (false, Set::new())] {
            ports.update(&requested, &bound.then_some(Vip::new(address)).into_iter().collect());
            assert_eq!((ports.allowed(), ports.is_idle()), (&expected, false));
        }

        web.status = serde_json::from_str(r#"{"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}"#).unwrap();
        cache.apply(&web);
        ports.update(&cache.reconcile(&host()).desired, &Set::new());
        assert_eq!(*ports.allowed(), filtered);
    }

    #[test]
    fn a_service_without_endpoints_keeps_its_port_at_a_shared_address_if_its_status_has_that() {
        let mut database = object("database", 2, 1, 5432, "Cluster");
        let objects = [object("web", 1, 1, 80, "Cluster"), database.clone()];
        let mut cache = services(Election::None, &objects, &[("web", &["n1"])]);
        let bound = Set::from([Vip::new([10, 0, 0, 1].into())]);
        let mut ports = OpenPorts::default();
        let numbers = |ports: &OpenPorts| Vec::from_iter(ports.allowed().iter().map(|allowed| allowed.port));

        // kube-proxy does not capture the port yet, so it would lead to the node.
        ports.update(&cache.reconcile(&host()).desired, &bound);
        assert_eq!(numbers(&ports), [80]);

        database.status = serde_json::from_str(r#"{"loadBalancer": {"ingress": [{"ip": "10.0.0.1"}]}}"#).unwrap();
        cache.apply(&database);
        ports.update(&cache.reconcile(&host()).desired, &bound);
        assert_eq!(numbers(&ports), [80, 5432]);

        cache.remove(&name("web"));
        ports.update(&cache.reconcile(&host()).desired, &Set::new());
        assert!(ports.is_idle());
    }
}
