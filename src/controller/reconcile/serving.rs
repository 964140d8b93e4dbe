//! Derives the claims and the demands for the addresses of one Service.
//!
//! A [`Claim`] tells the announcer that this node can serve an address if it is chosen. A [`Demand`] tells placement
//! what the address requires of a node, and exists on every node if any can serve it.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use super::ServiceCache;
use super::advertised::Advertisements;
use super::unserved::UnservedReason;
use crate::base::vip::{Claim, Interface, Nodes, ObjectName, Owner, Via, Vip};
use crate::controller::findings::INVALID_REQUEST;
use crate::controller::vlan::VLAN;
use crate::controller::{Readiness, ServiceRequest};
use crate::ownership::placement::demand::{Age, Demand, History};

/// A Service whose addresses are to be served.
#[derive(Clone, Copy)]
pub(super) struct ServiceContext<'a> {
    pub(super) name: &'a ObjectName,
    pub(super) request: &'a ServiceRequest,
    pub(super) nodes: &'a Nodes,
    /// `None` if the flags decide how it is announced.
    pub(super) advertised: Option<&'a Advertisements<'a>>,
}

/// How the addresses of one Service are served.
pub(super) struct ServiceClaimSet {
    pub(super) claims: Vec<Claim>,
    pub(super) demands: Vec<Demand>,
    /// The addresses without a conflict that this node is eligible to serve.
    pub(super) served: Vec<IpAddr>,
    /// The reason for the first address without a conflict that this node cannot serve.
    pub(super) unserved_reason: Option<UnservedReason>,
}

impl ServiceCache {
    /// Derives the claims and the demands for the admitted `addresses` of a Service.
    pub(super) fn build_claim_set(&self, service: ServiceContext<'_>, addresses: &[IpAddr]) -> ServiceClaimSet {
        // An annotation cannot widen what the advertisements allow.
        let narrowed;
        let mut service = service;
        if service.advertised.is_some_and(|advertised| advertised.excluded_interface(service.request).is_some()) {
            narrowed = ServiceRequest { interface: None, ..service.request.clone() };
            service.request = &narrowed;
        }

        // The default capacity would multiply the memory that a pass over all Services needs.
        let count = addresses.len();
        let mut claim_set = ServiceClaimSet {
            claims: Vec::with_capacity(count),
            demands: Vec::with_capacity(count),
            served: Vec::with_capacity(count),
            unserved_reason: None,
        };
        for address in addresses {
            // The control plane's leader announces a VIP that it shares.
            if self.reserved_by(*address).is_some() {
                continue;
            }
            let obstacle = self.add_address(&mut claim_set, service, *address);
            // A conflicting address stays claimed, but does not count as served.
            if self.host.answered_elsewhere.contains_key(address) {
                continue;
            }
            match obstacle {
                None => claim_set.served.push(*address),
                Some(obstacle) => claim_set.unserved_reason = claim_set.unserved_reason.or(Some(obstacle)),
            }
        }
        claim_set
    }

    /// Adds the demand for an address if any node can serve it, and the claims if this node can. Otherwise returns why
    /// not.
    fn add_address(
        &self,
        claim_set: &mut ServiceClaimSet,
        service: ServiceContext<'_>,
        address: IpAddr,
    ) -> Option<UnservedReason> {
        let ServiceContext { name, request, nodes, advertised } = service;
        // The default interface is on another network, so it is no substitute for the VLAN.
        if self.feature_requests.get(name).is_some_and(|requests| requests.has_invalid_vlan) {
            return Some(UnservedReason::Everywhere(INVALID_REQUEST, format!("annotation {VLAN} is invalid")));
        }
        let readiness = self.readiness(name, &[address]);
        let mut obstacle = self.obstacle(&readiness, request, address);
        if obstacle.as_ref().is_some_and(UnservedReason::is_cluster_wide) {
            return obstacle;
        }
        // Without valid BGP attributes there is nothing to claim.
        let Some(attributes) = &request.attributes else { return obstacle };

        let mut claim = Claim {
            owner: Owner::Service(name.clone()),
            interface: self.interface(service, Some(address)),
            attributes: attributes.clone(),
            is_new: self.history(request, address) == History::New,
            weight: self.weight(service, address),
            ..Claim::new(Vip::new(address), nodes.clone())
        };

        // BGP and L2 advertisements yield independent claims. Only L2 needs a single node, and with it a demand.
        if let Some(advertised) = advertised {
            if obstacle.is_none() {
                claim_set.claims.extend(route_claim(advertised, &claim));
            }
            if !advertised.has_l2() {
                return advertised.bgp_obstacle(request, &readiness, obstacle).or_else(|| self.peer_obstacle());
            }
            obstacle = obstacle.or_else(|| self.l2_obstacle(advertised, request, &claim.interface));
            claim.via = Via::Lan(self.secondary_interfaces(advertised, request, &claim));
        }

        claim_set.demands.push(self.build_demand(service, &claim, &readiness, obstacle.as_ref()));
        if obstacle.is_none() {
            claim_set.claims.push(claim);
        }
        obstacle
    }

    /// What the address of `claim` requires of a node. `obstacle` is why this node cannot serve it, if it cannot.
    fn build_demand(
        &self,
        service: ServiceContext<'_>,
        claim: &Claim,
        readiness: &Readiness,
        obstacle: Option<&UnservedReason>,
    ) -> Demand {
        let ServiceContext { name, request, nodes, advertised } = service;
        let address = claim.vip.address();
        let mut hints = self.placement_hints(name, request, readiness);
        if let Some(advertised) = advertised {
            Arc::make_mut(&mut hints).groups = Some(advertised.node_groups());
        }
        if let Some(vlan) = self.feature_requests.get(name).and_then(|requests| requests.vlan.as_ref()) {
            Arc::make_mut(&mut hints).vlan_parent = Some(vlan.parent.as_str().into());
        }
        Demand {
            service: name.clone(),
            age: Age { created: Some(request.created), service: name.clone() },
            address,
            position: request.addresses.iter().position(|own| *own == address).unwrap_or_default(),
            lease: nodes.lease().cloned(),
            endpoints: if request.is_local { Some(readiness.nodes().clone()) } else { None },
            interface: if let Some(Interface::Named(name)) = &request.interface { Some(name.clone()) } else { None },
            listed_interfaces: advertised.map(Advertisements::listed_interfaces).unwrap_or_default(),
            hints,
            group: request.lease.clone(),
            history: self.history(request, address),
            binding: claim.interface.clone(),
            via: claim.via.clone(),
            local_problem: obstacle.and_then(UnservedReason::local_problem),
        }
    }

    /// This node's share of the traffic, if the Service asks for weighted ECMP.
    fn weight(&self, service: ServiceContext<'_>, address: IpAddr) -> Option<NonZeroU32> {
        let has_ecmp = service.advertised.is_some() || *service.nodes == Nodes::All;
        if !has_ecmp || !self.weighted_services.contains(service.name) {
            return None;
        }
        // A node with only terminating endpoints needs a weight too, or routers ignore those of all nodes.
        let count = self.endpoints.ready_count(service.name, address.is_ipv6(), &self.host.node);
        Some(NonZeroU32::new(count).unwrap_or(NonZeroU32::MIN))
    }

    /// The interface on which this node binds an address, or answers for it.
    pub(super) fn interface(&self, service: ServiceContext<'_>, address: Option<IpAddr>) -> Interface {
        // An address that only BGPAdvertisements cover is not bound.
        if service.advertised.is_some_and(|advertised| !advertised.has_l2()) {
            return Interface::None;
        }
        if let (Some(advertised), Some(address)) = (service.advertised, address) {
            return self.l2_interface(advertised, service.request, address);
        }
        if let Some(interface) = &service.request.interface {
            return interface.clone();
        }
        let Some(address) = address else { return self.config.interface.clone() };

        // The flags or the Service can ask for the interface in the address's subnet, unless nothing is bound at all.
        let is_requested = self.hints.get(service.name).is_some_and(|hints| hints.selects_interface);
        if (self.selects_interface || is_requested)
            && self.config.interface != Interface::None
            && let Some(name) = self.attached_interface(address, |_| true)
        {
            return Interface::Named(name.clone());
        }
        self.config.interface.clone()
    }

    /// The allowed interface with the most specific subnet that contains an address.
    pub(super) fn attached_interface(&self, address: IpAddr, is_allowed: impl Fn(&str) -> bool) -> Option<&Arc<str>> {
        let attached = self.attachments.iter().filter(|(subnet, name)| subnet.contains(address) && is_allowed(name));
        attached.max_by_key(|(subnet, _)| subnet.prefix()).map(|(_, name)| name)
    }
}

/// The claim for the routes that this node advertises for the address of `claim`, if there are any.
fn route_claim(advertised: &Advertisements<'_>, claim: &Claim) -> Option<Claim> {
    let routes = advertised.routes(claim.vip.address());
    if routes.is_empty() {
        return None;
    }
    let via = Via::Routes(routes.into());
    Some(Claim { nodes: Nodes::All, interface: Interface::None, is_new: false, via, ..claim.clone() })
}
