//! Derives the verdict of one Service whose addresses have been admitted. Pure.
//!
//! Each step narrows the addresses: the *requested* ones that pass all rules are *admitted*, those of them that no
//! other host answers for are the verdict's `addresses`, and those that this node is eligible to announce are `served`.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::addresses::AdmittedService;
use super::results::Evaluation;
use super::serving::{ServiceClaimSet, ServiceContext};
use super::status::StatusState;
use super::{ServiceCache, ServiceVerdict, UnservedReason, node_lists};
use crate::pools::choice::Applicant;
use crate::request::evidence::{Evidence, Unannounced};
use crate::request::needs::ServiceNeeds;
use vipcast_base::message::Message;
use vipcast_base::vip::{Claim, Interface, Nodes, Vip};
use vipcast_ownership_core::placement::demand::Demand;

impl ServiceCache {
    /// Computes the claims, the demands and the verdict of one Service.
    pub(super) fn evaluate_service(&self, service: &AdmittedService<'_>) -> Evaluation {
        let pooled = self.pooled.as_ref();
        let AdmittedService { name, request, addresses: ref admitted, ref on_nodes, .. } = *service;
        let pool_request = pooled.and_then(|pooled| pooled.requests.get(name));
        let (namespace, _) = name.parts();
        let applicant = pool_request.map(|pool_request| Applicant { namespace, request, pool_request, admitted });
        let is_only_on_nodes = !on_nodes.is_empty() && on_nodes == admitted;
        let advertisable = if is_only_on_nodes { None } else { pooled.zip(applicant.as_ref()) };
        let advertised = advertisable.map(|(pooled, one)| pooled.advertised(one, &self.host.node));

        // Any node may report on a Service that has nothing to announce, and routes need no election.
        let is_only_routed = advertised.as_ref().is_some_and(|advertised| !advertised.has_l2());
        let nodes =
            if admitted.is_empty() || is_only_on_nodes || is_only_routed { &Nodes::All } else { &service.nodes };
        let default_interface = &self.config.interface;
        let selects_interface = self.options.hints.get(name).is_some_and(|hints| hints.selects_interface);
        let context = ServiceContext {
            name,
            request,
            nodes,
            advertised: advertised.as_ref(),
            default_interface,
            selects_interface,
        };
        let mut claim_set = self.build_claim_set(context, admitted);
        let ServiceClaimSet { claims, demands, .. } = &mut claim_set;
        defer_to_holders(claims, demands, &service.other_nodes, &service.joined, &service.guest_at);
        self.conclude(service, context, applicant, claim_set)
    }

    /// Adds the verdict, the needs and the remarks of a Service to its claims.
    fn conclude(
        &self,
        service: &AdmittedService<'_>,
        context: ServiceContext<'_>,
        applicant: Option<Applicant<'_>>,
        claim_set: ServiceClaimSet,
    ) -> Evaluation {
        let AdmittedService { name, request, addresses: ref admitted, ref on_nodes, .. } = *service;
        let ServiceClaimSet { claims, demands, served, mut unserved_reason } = claim_set;
        let mut refusals = service.refusals.clone();
        let lists_nodes = !service.listed_nodes.is_empty();

        // An address that is to be renumbered is outside its pool too, but has its own findings.
        let mut renumbering = if lists_nodes { None } else { self.renumbering(name, request, applicant) };
        renumbering.take_if(|renumbering| renumbering.new.is_err() && service.displaced.contains(&renumbering.old));
        let mut settled = admitted.clone();
        settled.retain(|address| renumbering.as_ref().is_none_or(|renumbering| renumbering.old != *address));
        refusals.extend(self.boundary_warnings(name, request, &settled));
        refusals.extend(self.pool_warnings(&settled).into_iter().chain(self.override_warning(applicant)));

        let addresses = self.without_conflicts(admitted, &mut refusals);
        settled.retain(|address| addresses.contains(address));
        if addresses.is_empty() {
            unserved_reason = Some(self.no_address_reason(request, refusals.is_empty()));
        }

        let mut needs = ServiceNeeds::default();
        let effective_request = if on_nodes.is_empty() {
            refusals.extend(self.add_needs(&mut needs, name, request, context.nodes, &addresses));
            request.clone()
        } else {
            self.confine_to_ports(name, request, &mut refusals)
        };

        let will_renumber = renumbering.as_ref().is_some_and(|renumbering| renumbering.new.is_ok());
        // The allocator must not record a former address as the allocation.
        let falls_back = request.addresses.iter().any(|address| request.falls_back_to(*address));
        let needs_address = !falls_back && (will_renumber || self.needs_address(service, applicant, &addresses));
        if (lists_nodes || !service.displaced.is_empty()) && addresses.is_empty() {
            if needs_address {
                unserved_reason = Some(UnservedReason::AWAITS_POOL);
            } else {
                refusals.extend(service.listed_nodes.first().copied().map(node_lists::refusal));
            }
        }
        let is_down = addresses.is_empty() && !needs_address && request.dhcp_requests.is_empty();
        let mut remarks = self.remarks(context, &addresses, unserved_reason.as_ref());
        remarks.findings.extend(self.check_pool(context, &settled, renumbering));
        remarks.findings.extend(self.check_ignored_input(name, is_down));
        self.check_endpoints_on_nodes(context, on_nodes, &mut remarks);

        let eligible = self.eligible(name, request, context.nodes, admitted);
        let interface = self.interfaces.primary(context, addresses.first().copied());
        let is_bound = self.are_bound(&interface, &served);
        // Conflicts are detected while binding. Until then, the status must not make kube-proxy capture the traffic.
        let awaits_binding = !is_bound && served.iter().any(|address| !self.services.was_served(*address));
        let status = self.status_state(service, &addresses);

        let verdict = ServiceVerdict {
            name: name.clone(),
            request: effective_request,
            pool_request: self.pooled.as_ref().and_then(|pooled| pooled.requests.get(name)).cloned(),
            nodes: context.nodes.clone(),
            unserved_reason,
            refusals,
            evidence: self.evidence(service, &claims),
            is_status_wrong: status == StatusState::Outdated && !awaits_binding,
            is_served_here: !served.is_empty() && is_bound,
            has_local_endpoint: request.is_local && self.endpoints.is_serving_on(name, &self.host.node),
            needs_address,
            awaits_cleanup: request.awaits_cleanup && self.owns_cleanup(request),
            addresses,
            interface,
            served,
        };
        Evaluation { verdict, claims, demands, is_outdated: status != StatusState::Settled, eligible, needs, remarks }
    }

    fn evidence(&self, service: &AdmittedService<'_>, claims: &[Claim]) -> Evidence {
        Evidence {
            unannounced: self.unannounced(service, claims),
            joined: service.joined.clone(),
            on_nodes: service.on_nodes.as_slice().into(),
            listed_nodes: service.listed_nodes.as_slice().into(),
            displaced: service.displaced.as_slice().into(),
            confirmed: self.confirmed_addresses(service),
            released: self.markable(service.request, self.released_addresses(service.name)),
        }
    }

    /// The admitted addresses that have yet to be probed and announced, if this node is the one to announce them.
    fn unannounced(&self, service: &AdmittedService<'_>, claims: &[Claim]) -> Vec<Unannounced> {
        if !self.admission.probes_lan || service.follows_status() {
            return Vec::new();
        }
        let mut unannounced = Vec::new();
        for &address in &service.addresses {
            let vip = Vip::new(address);
            // An admitted address is reserved if it is a shared control-plane VIP.
            if self.services.was_served(address)
                || self.host.bound.contains(&vip)
                || self.reserved().reserved_by(address).is_some()
            {
                continue;
            }
            let is_idle = claims.iter().all(|claim| claim.vip != vip);
            unannounced.push(Unannounced { address, is_idle, is_vacant: self.host.vacant.contains(&address) });
        }
        unannounced
    }

    /// The addresses that no other host answers for. Each of the others adds a refusal, but stays claimed, because that
    /// host may release it.
    fn without_conflicts(&self, admitted: &[IpAddr], refusals: &mut Vec<Message>) -> Vec<IpAddr> {
        let mut addresses = Vec::with_capacity(admitted.len());
        for address in admitted {
            match self.host.answered_elsewhere.get(address) {
                Some(conflict) => refusals.push(decode_conflict(conflict)),
                None => addresses.push(*address),
            }
        }
        addresses
    }

    /// Whether this node has bound all `addresses`, or they need no binding.
    fn are_bound(&self, interface: &Interface, addresses: &[IpAddr]) -> bool {
        *interface == Interface::None || addresses.iter().all(|address| self.host.bound.contains(&Vip::new(*address)))
    }
}

/// Reads a conflict as the member Leases of all releases store it: `CAUSE; REMEDY`. That remedy is for the administrator
/// of the node, so the owner of the Service gets another.
fn decode_conflict(stored: &str) -> Message {
    match stored.rsplit_once("; ") {
        Some((cause, _)) => Message::new(cause, "choose another address for the Service, or free this one"),
        None => Message::plain(stored),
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
