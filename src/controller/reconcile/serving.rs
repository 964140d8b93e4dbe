//! Derives the claims and the demands for the addresses of one Service. Pure.
//!
//! A [`Claim`] tells the announcer that this node can serve an address if it is chosen. A [`Demand`] tells placement
//! what the address requires of a node, and exists on every node if any can serve it.

use std::net::IpAddr;
use std::num::NonZeroU32;
use std::sync::Arc;

use super::advertised::Advertisements;
use super::results::EligibleNodes;
use super::{ServiceCache, UnservedReason};
use crate::findings::{INVALID_REQUEST, NO_ADDRESS, NO_ELIGIBLE_NODE};
use crate::request::endpoints::EndpointSync;
use crate::request::readiness::local_policy_reason;
use crate::request::{AddressSource, Readiness, ServiceRequest};
use vipcast_base::annotations::{ADDRESSES, ANY_NODE, OPTIONS, VLAN};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_base::vip::{Claim, Interface, Nodes, ObjectName, Owner, Via, Vip};
use vipcast_ownership_core::placement::demand::{Age, Demand, History};
use vipcast_settings::{Election, LeaseConfig};

/// Number of leases that `--servicesElection` spreads Services over, which bounds the load on the API.
pub(super) const SHARED_LEASES: u64 = 8;
/// Precedes the name of a Service in the name of its own lease, as in kube-vip.
const DEDICATED_PREFIX: &str = "kubevip-";

/// A Service whose addresses are to be served.
#[derive(Clone, Copy)]
pub(super) struct ServiceContext<'a> {
    pub(super) name: &'a ObjectName,
    pub(super) request: &'a ServiceRequest,
    pub(super) nodes: &'a Nodes,
    /// `None` if the flags decide how it is announced.
    pub(super) advertised: Option<&'a Advertisements<'a>>,
    pub(super) default_interface: &'a Interface,
    /// Whether it asks for the interface in the subnet of each address.
    pub(super) selects_interface: bool,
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
    /// The nodes that can serve a Service under a per-Service or shared lease. `None` if it needs no such lease.
    pub(super) fn eligible(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        nodes: &Nodes,
        addresses: &[IpAddr],
    ) -> Option<EligibleNodes> {
        let lease = nodes.lease()?;
        // All nodes take part in the election for the global lease, whichever Services use it.
        if self.config.for_all().is_some_and(|for_all| for_all.lease() == *lease) {
            return None;
        }
        if !request.is_local {
            return Some(EligibleNodes::All);
        }
        let ready = self.readiness(name, addresses).nodes().clone();
        if ready.is_empty() { None } else { Some(EligibleNodes::Only(ready)) }
    }

    /// Which nodes serve a Service.
    pub(super) fn nodes(&self, name: &ObjectName, request: &ServiceRequest) -> Nodes {
        let Some(lease) = &self.config.lease else { return Nodes::All };
        let has_own_lease = request.wants_dedicated_lease && self.config.leases_on_demand;
        match self.config.election {
            Election::Each => Nodes::Holder(spread_lease(name, request, lease)),
            Election::One | Election::None if has_own_lease => Nodes::Holder(dedicated_lease(name)),
            Election::One => Nodes::Holder(lease.lease()),
            Election::None => Nodes::All,
        }
    }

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
            if self.reserved().reserved_by(*address).is_some() {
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
        let ServiceContext { name, request, nodes, advertised, .. } = service;
        // The default interface is on another network, so it is no substitute for the VLAN.
        if self.options.features.get(name).is_some_and(|requests| requests.has_invalid_vlan) {
            return Some(UnservedReason::everywhere(
                INVALID_REQUEST,
                Message::plain(format!("annotation {VLAN} is invalid")),
            ));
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
            interface: self.interfaces.primary(service, Some(address)),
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
            obstacle = obstacle.or_else(|| advertised.l2_obstacle(request, &claim.interface));
            claim.via = Via::Lan(self.interfaces.secondary(service, &claim));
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
        let ServiceContext { name, request, nodes, advertised, .. } = service;
        let address = claim.vip.address();
        let mut hints = self.options.placement_hints(name, request, readiness);
        if let Some(advertised) = advertised {
            Arc::make_mut(&mut hints).groups = Some(advertised.node_groups());
        }
        if let Some(vlan) = self.options.features.get(name).and_then(|requests| requests.vlan.as_ref())
            && !self.is_vlan_refused(name)
        {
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
        if !has_ecmp || !self.options.weighted.contains(service.name) {
            return None;
        }
        // A node with only terminating endpoints needs a weight too, or routers ignore those of all nodes.
        let count = self.endpoints.ready_count(service.name, IpVersion::of(address), &self.host.node);
        Some(NonZeroU32::new(count).unwrap_or(NonZeroU32::MIN))
    }

    /// The reason if this node has no peer to send its routes to.
    fn peer_obstacle(&self) -> Option<UnservedReason> {
        if !self.host.peers.is_empty() {
            return None;
        }
        Some(UnservedReason::NodeLocal("no BGPPeer selects this node".to_owned()))
    }
}

/// Decides whether this node can serve an address of a Service, and why not.
///
/// The kind of reason decides who reports it: one that applies everywhere becomes an Event, and one that only this node
/// knows is passed to placement.
impl ServiceCache {
    /// Why this node cannot serve an address of a Service, if it cannot.
    pub(super) fn obstacle(
        &self,
        readiness: &Readiness,
        request: &ServiceRequest,
        address: IpAddr,
    ) -> Option<UnservedReason> {
        // Without access to endpoints, policy Cluster is announced unchecked, and Local only where it last had one.
        let is_denied = self.endpoints.sync == EndpointSync::Denied;
        if is_denied && request.is_local && !readiness.has_endpoints() {
            let reason =
                "externalTrafficPolicy Local requires permission to list and watch endpointslices.discovery.k8s.io";
            return Some(UnservedReason::everywhere(NO_ELIGIBLE_NODE, Message::new(reason, "grant it")));
        }
        let needs_endpoints = request.is_local || !request.allows_no_endpoints;
        if !is_denied && needs_endpoints && !readiness.has_endpoints() {
            return Some(UnservedReason::NoEndpoints { family: IpVersion::of(address) });
        }
        if request.is_local && readiness.nodes().is_empty() {
            return Some(UnservedReason::everywhere(
                NO_ELIGIBLE_NODE,
                Message::new(
                    "externalTrafficPolicy is Local and no ready endpoint names a node",
                    format!(
                        "use policy Cluster or, if every node handles the traffic as with Cilium's Gateway, set the \
                 annotation {ANY_NODE} to \"true\""
                    ),
                ),
            ));
        }

        let host = &self.host;
        if let Some(Interface::Named(name)) = &request.interface
            && !host.interfaces.contains(&**name)
        {
            return Some(UnservedReason::Ineligible(format!("this node has no interface {name}")));
        }

        let Some(attributes) = &request.attributes else { return Some(UnservedReason::InvalidOptions) };
        // In ARP mode there are no peers to select.
        if let Some(selected) = &attributes.peers
            && !host.peers.is_empty()
            && selected.is_disjoint(&host.peers)
        {
            return Some(UnservedReason::NodeLocal(format!("annotation {OPTIONS} selects none of this node's peers")));
        }

        if request.is_local && !readiness.nodes().contains(&host.node) {
            return Some(UnservedReason::Ineligible(local_policy_reason(readiness.nodes())));
        }
        None
    }

    /// Why a Service has no address. `is_valid` means that it has no refusals.
    pub(super) fn no_address_reason(&self, request: &ServiceRequest, is_valid: bool) -> UnservedReason {
        if is_valid && !request.dhcp_requests.is_empty() {
            return UnservedReason::NoAddress("waiting for a DHCP lease");
        }
        match request.address_source {
            AddressSource::Withdrawn => UnservedReason::NoAddress("the Service is being deleted or is ignored"),
            AddressSource::Explicit | AddressSource::Status => {
                UnservedReason::NoAddress("none of the requested addresses is usable")
            }
            AddressSource::None if self.config.pool.is_some() || self.pooled.is_some() => UnservedReason::AWAITS_POOL,
            AddressSource::None => UnservedReason::everywhere(
                NO_ADDRESS,
                Message::new(
                    "no address assigned",
                    format!("set the annotation {ADDRESSES}, or configure a pool with --servicesPool (svc_pool)"),
                ),
            ),
        }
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

/// The lease of a Service with `--servicesElection`. `main` is the Services lease.
fn spread_lease(name: &ObjectName, request: &ServiceRequest, main: &LeaseConfig) -> ObjectName {
    if let Some(named) = &request.lease {
        return named.clone();
    }
    // With policy Local, the eligible nodes differ from Service to Service.
    if request.is_local || request.wants_dedicated_lease {
        return dedicated_lease(name);
    }
    // Hash the address, so that Services that share it keep their lease when one of them is deleted.
    let address = request.addresses.first().map(ToString::to_string).unwrap_or_default();
    let group = main.lease().hash_with(&address) % SHARED_LEASES;
    ObjectName::new(&main.namespace, &format!("{}-{group}", main.name))
}

/// The lease that belongs to one Service alone.
pub(crate) fn dedicated_lease(service: &ObjectName) -> ObjectName {
    let (namespace, name) = service.parts();
    ObjectName::new(namespace, &format!("{DEDICATED_PREFIX}{name}"))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::reconcile::ServiceVerdict;
    use crate::reconcile::tests::{host, name, object, services};
    use vipcast_settings::Election;

    /// The verdict of n1 on a Service with policy Local, this value of [`ANY_NODE`] and these ready endpoints.
    fn verdict(election: Election, any_node: &str, endpoints: &[Option<&str>]) -> ServiceVerdict {
        let mut gateway = object("gateway", 1, 1, 80, "Local");
        gateway.annotations.insert(ANY_NODE.to_owned(), any_node.to_owned());
        let mut readiness = Readiness::default();
        for node in endpoints {
            readiness.add_endpoint(*node, true, true);
        }
        let mut cache = services(election, &[gateway], &[]);
        cache.apply_endpoints(name("gateway"), "slice".to_owned(), Some(readiness));
        ServiceVerdict::clone(cache.reconcile(&host()).desired.verdicts.get(&name("gateway")).unwrap())
    }

    #[test]
    fn endpoints_without_a_node_are_reported_until_the_service_opts_in() {
        for election in [Election::None, Election::One, Election::Each] {
            let reported = verdict(election, "false", &[None]);
            assert!(reported.served.is_empty() && reported.is_reason_cluster_wide());
            assert!(reported.unserved_reason.unwrap().to_string().contains(ANY_NODE));
            assert_eq!(verdict(election, "true", &[None]).served.len(), 1);
        }
    }

    #[test]
    fn an_endpoint_with_a_node_decides_beside_one_without() {
        assert_eq!(verdict(Election::None, "false", &[None, Some("n1")]).served.len(), 1);
        let elsewhere = verdict(Election::None, "false", &[None, Some("n2")]);
        assert!(elsewhere.served.is_empty() && !elsewhere.is_reason_cluster_wide());
    }

    #[test]
    fn the_opt_in_needs_an_endpoint_and_a_valid_value() {
        assert_eq!(
            verdict(Election::None, "true", &[]).unserved_reason.unwrap().to_string(),
            "no ready IPv4 endpoints"
        );
        let invalid = verdict(Election::None, "yes", &[None]);
        assert!(invalid.served.is_empty());
        assert_eq!(
            invalid.refusals,
            [format!("{ANY_NODE}: \"yes\" is invalid and has no effect; expected true or false")]
        );
    }
}
