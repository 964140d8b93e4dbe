//! Derives the verdict of one Service whose addresses have been admitted.
//!
//! Each step narrows the addresses: the *requested* ones that pass all rules are *admitted*, those of them that no
//! other host answers for are the verdict's `addresses`, and those that this node is eligible to announce are `served`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::ServiceCache;
use super::addresses::AdmittedService;
use super::results::Evaluation;
use super::serving::{ServiceClaimSet, ServiceContext};
use super::status::StatusState;
use super::unserved::UnservedReason;
use crate::base::vip::{Claim, Interface, Nodes, ObjectName, Vip};
use crate::controller::evidence::{Evidence, Unannounced};
use crate::controller::ipam::choice::Applicant;
use crate::controller::needs::ServiceNeeds;
use crate::controller::{AddressSource, ServiceRequest, ServiceVerdict};
use crate::ownership::placement::demand::Demand;

impl ServiceCache {
    /// Computes the claims, the demands and the verdict of one Service.
    pub(super) fn evaluate_service(&self, service: AdmittedService<'_>) -> Evaluation {
        let pooled = self.pooled.as_ref();
        let AdmittedService {
            name,
            request,
            mut nodes,
            other_nodes,
            addresses: admitted,
            joined,
            guest_at,
            mut refusals,
        } = service;
        let pool_request = pooled.and_then(|pooled| pooled.requests.get(name));
        let (namespace, _) = name.parts();
        let applicant =
            pool_request.map(|pool_request| Applicant { namespace, request, pool_request, admitted: &admitted });
        let advertised = pooled.zip(applicant.as_ref()).map(|(pooled, one)| pooled.advertised(one, &self.host.node));

        // Any node may report on a Service that has no address, and routes need no election.
        if admitted.is_empty() || advertised.as_ref().is_some_and(|advertised| !advertised.has_l2()) {
            nodes = Nodes::All;
        }
        let eligible = self.eligible(name, request, &nodes, &admitted);
        let context = ServiceContext { name, request, nodes: &nodes, advertised: advertised.as_ref() };
        let ServiceClaimSet { mut claims, mut demands, served, mut unserved_reason } =
            self.build_claim_set(context, &admitted);
        defer_to_holders(&mut claims, &mut demands, &other_nodes, &joined, &guest_at);
        refusals.extend(self.pool_warnings(&admitted));

        let addresses = self.without_conflicts(&admitted, &mut refusals);
        if addresses.is_empty() {
            unserved_reason = Some(self.no_address_reason(request, refusals.is_empty()));
        }

        let mut needs = ServiceNeeds::default();
        let warnings = self.add_needs(&mut needs, name, request, &nodes, &addresses);
        refusals.extend(warnings);

        let remarks = self.remarks(context, &addresses, unserved_reason.as_ref());
        let interface = self.interface(context, addresses.first().copied());
        let is_bound = self.are_bound(&interface, &served);
        // Conflicts are detected while binding. Until then, the status must not make kube-proxy capture the traffic.
        let awaits_binding = !is_bound && served.iter().any(|address| !self.was_served(*address));
        let status = self.status_state(request, &admitted, &addresses);

        let verdict = ServiceVerdict {
            name: name.clone(),
            request: request.clone(),
            pool_request: pool_request.cloned(),
            nodes,
            is_reason_cluster_wide: unserved_reason.as_ref().is_some_and(UnservedReason::is_cluster_wide),
            unserved_reason: unserved_reason.map(UnservedReason::into_reason),
            refusals,
            evidence: Evidence { unannounced: self.unannounced(request, &admitted, &claims), joined },
            is_status_wrong: status == StatusState::Outdated && !awaits_binding,
            is_served_here: !served.is_empty() && is_bound,
            needs_address: self.needs_address(name, request, applicant, &addresses),
            awaits_cleanup: request.awaits_cleanup && self.config.pool.is_some(),
            addresses,
            interface,
            served,
        };
        Evaluation { verdict, claims, demands, is_outdated: status != StatusState::Settled, eligible, needs, remarks }
    }

    /// Whether a node has served an address for any of the Services that share it.
    fn was_served(&self, address: IpAddr) -> bool {
        self.requests_with(address).any(|request| request.was_served_at(address))
    }

    /// The `admitted` addresses that have yet to be probed and announced, if this node is the one to announce them.
    fn unannounced(&self, request: &ServiceRequest, admitted: &[IpAddr], claims: &[Claim]) -> Vec<Unannounced> {
        if !self.admission.probes_lan || request.address_source == AddressSource::Status {
            return Vec::new();
        }
        let mut unannounced = Vec::new();
        for &address in admitted {
            let vip = Vip::new(address);
            // An admitted address is reserved if it is a shared control-plane VIP.
            if self.was_served(address) || self.host.bound.contains(&vip) || self.reserved_by(address).is_some() {
                continue;
            }
            let is_idle = claims.iter().all(|claim| claim.vip != vip);
            unannounced.push(Unannounced { address, is_idle, is_vacant: self.host.vacant.contains(&address) });
        }
        unannounced
    }

    /// The addresses that no other host answers for. Each of the others adds a refusal, but stays claimed, because that
    /// host may release it.
    fn without_conflicts(&self, admitted: &[IpAddr], refusals: &mut Vec<String>) -> Vec<IpAddr> {
        let mut addresses = Vec::with_capacity(admitted.len());
        for address in admitted {
            match self.host.answered_elsewhere.get(address) {
                Some(conflict) => refusals.push(conflict.clone()),
                None => addresses.push(*address),
            }
        }
        addresses
    }

    /// Whether this node has bound all `addresses`, or they need no binding.
    fn are_bound(&self, interface: &Interface, addresses: &[IpAddr]) -> bool {
        *interface == Interface::None || addresses.iter().all(|address| self.host.bound.contains(&Vip::new(*address)))
    }

    /// A warning for each address that a Service keeps although no pool object contains it.
    pub(super) fn pool_warnings(&self, addresses: &[IpAddr]) -> Vec<String> {
        let Some(pooled) = &self.pooled else { return Vec::new() };
        let outside = addresses.iter().filter(|address| pooled.model.pool_of(**address).is_none());
        outside
            .map(|address| format!("{address} is in no IPAddressPool but stays assigned; add it to a pool"))
            .collect()
    }

    /// Whether the allocator has to act. `applicant` is set if the pools are MetalLB's objects.
    fn needs_address(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        applicant: Option<Applicant<'_>>,
        accepted: &[IpAddr],
    ) -> bool {
        if let (Some(pooled), Some(applicant)) = (&self.pooled, applicant) {
            return request.address_source != AddressSource::Withdrawn && applicant.needs_allocation(&pooled.model);
        }
        self.config.pool.is_some() && self.needs_allocation(name, request, accepted)
    }

    /// Whether the allocation of a Service from the ConfigMap is missing or outdated.
    fn needs_allocation(&self, name: &ObjectName, request: &ServiceRequest, accepted: &[IpAddr]) -> bool {
        // Without status updates, nothing records whether an address was ever announced.
        let is_occupied =
            |address: &IpAddr| self.config.writes_status && self.host.answered_elsewhere.contains_key(address);
        match request.address_source {
            AddressSource::None => true,
            AddressSource::Explicit => {
                self.records.get(name).is_some_and(|record| record.needs_update(request, accepted, is_occupied))
            }
            AddressSource::Status | AddressSource::Withdrawn => false,
        }
    }
}

/// Leaves the lease and the placement of shared addresses to the Services that had them first.
fn defer_to_holders(
    claims: &mut [Claim],
    demands: &mut [Demand],
    other_nodes: &BTreeMap<IpAddr, Nodes>,
    joined: &[IpAddr],
    guest_at: &[IpAddr],
) {
    for claim in claims.iter_mut().filter(|claim| !claim.via.is_routes()) {
        if let Some(nodes) = other_nodes.get(&claim.vip.address()) {
            claim.nodes = nodes.clone();
        }
    }
    for demand in demands {
        if let Some(nodes) = other_nodes.get(&demand.address) {
            demand.lease = nodes.lease().cloned();
        }
        if guest_at.contains(&demand.address) {
            Arc::make_mut(&mut demand.hints).is_guest = true;
        }
        // Placement serves the oldest demand first, which has to be the holder's.
        if joined.contains(&demand.address) {
            demand.age.created = Some(i64::MAX);
        }
    }
}
