//! Derives the verdict of one Service whose addresses have been admitted.

use std::net::IpAddr;

use super::ServiceCache;
use super::absence::Absence;
use super::addresses::Admitted;
use super::results::Evaluation;
use super::serving::{Serving, Subject};
use crate::base::vip::{Interface, Nodes, ObjectName, Vip};
use crate::controller::ipam::choice::Applicant;
use crate::controller::needs::ServiceNeeds;
use crate::controller::{Origin, ReservedBy, ServiceRequest, ServiceVerdict};

impl ServiceCache {
    /// Computes the claims, the demands and the verdict of one Service.
    pub(super) fn evaluate_service(&self, service: Admitted<'_>) -> Evaluation {
        let Admitted { name, wanted, mut nodes, addresses: admitted, mut refusals } = service;
        let host = &self.host;
        let pool_request = self.pooled.as_ref().and_then(|pooled| pooled.requests.get(name));
        let (namespace, _) = name.parts();
        let applicant = pool_request.map(|pool_request| Applicant {
            namespace,
            request: wanted,
            pool_request,
            admitted: &admitted,
        });
        let pooled = self.pooled.as_ref().zip(applicant.as_ref());
        let advertised = pooled.map(|(pooled, applicant)| pooled.advertised(applicant, &host.node));

        // Any node may report on a Service that has no address, and routes need no election.
        if admitted.is_empty() || advertised.as_ref().is_some_and(|advertised| !advertised.has_l2()) {
            nodes = Nodes::All;
        }
        let eligible = self.eligible(name, wanted, &nodes, &admitted);
        let subject = Subject { name, wanted, nodes: &nodes, advertised: advertised.as_ref() };
        let Serving { claims, demands, served, mut why_not } = self.serving(subject, &admitted);
        refusals.extend(self.pool_warnings(&admitted));

        // A conflicting address stays claimed, because the other host may release it.
        refusals.extend(admitted.iter().filter_map(|address| host.answered_elsewhere.get(address)).cloned());
        let mut addresses = admitted.clone();
        addresses.retain(|address| !host.answered_elsewhere.contains_key(address));
        let has_conflict = addresses != admitted;
        if addresses.is_empty() {
            why_not = Some(self.no_address_reason(wanted, refusals.is_empty()));
        }

        let mut needs = ServiceNeeds::default();
        let warnings = self.add_needs(&mut needs, name, wanted, &nodes, &addresses);
        refusals.extend(warnings);

        // Only a status that vipcast wrote is retracted: the other host may be its author.
        let may_write = self.config.writes_status && (!has_conflict || wanted.is_assigned);
        let is_outdated = may_write && self.is_status_wrong(wanted, &addresses);
        // Under a lease, the other host may also be the node that still serves the Service.
        let is_served_elsewhere = has_conflict && wanted.vip_host.as_ref().is_some_and(|node| *node != host.node);

        let interface = self.interface(subject, addresses.first().copied());
        let is_bound = self.are_bound(&interface, &served);
        // Conflicts are detected while binding. Until then, the status must not make kube-proxy capture the traffic.
        let awaits_binding = !is_bound && served.iter().any(|address| !wanted.was_served_at(*address));

        let needs_address = match pooled {
            Some((pooled, applicant)) => wanted.origin != Origin::Over && applicant.needs_allocation(&pooled.model),
            None => self.config.pool.is_some() && self.needs_allocation(name, wanted, &addresses),
        };
        let verdict = ServiceVerdict {
            name: name.clone(),
            request: wanted.clone(),
            pool_request: pool_request.cloned(),
            nodes,
            is_general: why_not.as_ref().is_some_and(Absence::is_cluster_wide),
            why_not: why_not.map(Absence::into_reason),
            refusals,
            is_status_wrong: is_outdated && !is_served_elsewhere && !awaits_binding,
            is_here: !served.is_empty() && is_bound,
            needs_address,
            awaits_cleanup: wanted.awaits_cleanup && self.config.pool.is_some(),
            addresses,
            interface,
            served,
        };
        Evaluation { verdict, claims, demands, is_outdated, eligible, needs }
    }

    /// Whether this node has bound all `addresses`, or they need no binding.
    fn are_bound(&self, interface: &Interface, addresses: &[IpAddr]) -> bool {
        *interface == Interface::None || addresses.iter().all(|address| self.host.bound.contains(&Vip::new(*address)))
    }

    /// A warning for each address that a Service keeps although no pool object contains it.
    fn pool_warnings(&self, addresses: &[IpAddr]) -> Vec<String> {
        let Some(pooled) = &self.pooled else { return Vec::new() };
        let outside = addresses.iter().filter(|address| pooled.model.pool_of(**address).is_none());
        outside
            .map(|address| format!("{address} is in no IPAddressPool but stays assigned; add it to a pool"))
            .collect()
    }

    /// Whether the status needs an update. A status written by another controller is left alone. So is an address that
    /// only this host may reject, because other nodes would write it back.
    fn is_status_wrong(&self, wanted: &ServiceRequest, addresses: &[IpAddr]) -> bool {
        match wanted.origin {
            Origin::Status => return false,
            Origin::Over => return wanted.is_assigned,
            Origin::None if wanted.addresses.is_empty() => return wanted.is_assigned,
            Origin::Words | Origin::None => {}
        }

        let refused = wanted.addresses.iter().filter(|address| !addresses.contains(address));
        let disputed: Vec<&IpAddr> = refused.filter(|address| self.is_reserved_locally(**address)).collect();
        let undisputed = wanted.ingress.iter().filter(|address| !disputed.contains(address));
        if !undisputed.eq(addresses) {
            return true;
        }

        // The addresses are right, so only the condition that marks them can be wrong.
        if addresses.is_empty() { wanted.is_assigned && disputed.is_empty() } else { !wanted.is_assigned }
    }

    /// Whether an address is reserved for a reason that other nodes may not know.
    fn is_reserved_locally(&self, address: IpAddr) -> bool {
        matches!(self.reserved_by(address), Some(ReservedBy::Router | ReservedBy::ControlPlane | ReservedBy::Node))
    }

    /// Whether the allocation of a Service is missing or outdated.
    fn needs_allocation(&self, name: &ObjectName, wanted: &ServiceRequest, accepted: &[IpAddr]) -> bool {
        // Without status updates, nothing records whether an address was ever announced.
        let is_occupied =
            |address: &IpAddr| self.config.writes_status && self.host.answered_elsewhere.contains_key(address);
        match wanted.origin {
            Origin::None => true,
            Origin::Words => {
                self.records.get(name).is_some_and(|record| record.needs_update(wanted, accepted, is_occupied))
            }
            Origin::Status | Origin::Over => false,
        }
    }
}
