//! Decides which of its requested addresses each Service gets. Pure.
//!
//! If Services conflict, one that has the address in its status *keeps* it, so that a new Service cannot take a running
//! one down. Otherwise the oldest wins. A refused address adds a message to the Service's `refusals`.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::arrivals::Origin;
use super::results::Evaluation;
use super::sharing::{AddressUsage, AddressUsages, Holders, Occupants, shown_to};
use super::{ReservedBy, ServiceCache, node_lists};
use crate::pools::node_addresses::NodeRefusal;
use crate::request::{AddressSource, ServiceRequest};
use vipcast_base::annotations::OPTIONS;
use vipcast_base::message::Message;
use vipcast_base::vip::{Attributes, Nodes, ObjectName};
use vipcast_ownership_core::placement::demand::{History, MAX_ELECTED_ADDRESSES};
use vipcast_settings::Election;

/// The supported number of addresses if every node advertises all of them.
const MAX_ADDRESSES: usize = 10_000;
/// A Service that keeps a former address can cause the next one's request to fail. This bounds the cost of such a chain.
const MAX_FALLBACK_ROUNDS: usize = 8;

/// The supported number of addresses.
pub(super) fn address_limit(election: Election) -> usize {
    if election == Election::None { MAX_ADDRESSES } else { MAX_ELECTED_ADDRESSES }
}

/// A Service with the addresses that it may use.
pub(super) struct AdmittedService<'a> {
    pub(super) name: &'a ObjectName,
    pub(super) request: &'a Arc<ServiceRequest>,
    /// The nodes that serve the Service.
    pub(super) nodes: Nodes,
    /// The shared addresses that follow another lease than the Service does.
    pub(super) other_nodes: BTreeMap<IpAddr, Nodes>,
    pub(super) addresses: Vec<IpAddr>,
    /// Those of them that are the addresses of nodes.
    pub(super) on_nodes: Vec<IpAddr>,
    /// The addresses of nodes in its status, if that is a [node list](node_lists).
    pub(super) listed_nodes: Vec<IpAddr>,
    /// The addresses that it [does not hold](super::arrivals), and that the allocator replaces.
    pub(super) displaced: Vec<IpAddr>,
    /// The addresses that it has arrived with, and that another Service in its namespace has.
    pub(super) inherited: Vec<IpAddr>,
    /// The requested addresses that another Service had first.
    pub(super) joined: Vec<IpAddr>,
    /// Those of them whose holder is in another namespace.
    pub(super) guest_at: Vec<IpAddr>,
    /// The errors in its settings, and a message for each refused address.
    pub(super) refusals: Vec<Message>,
}

impl AdmittedService<'_> {
    /// Whether its admitted addresses come from the status.
    pub(super) fn follows_status(&self) -> bool {
        self.request.address_source == AddressSource::Status && self.listed_nodes.is_empty()
    }
}

impl ServiceCache {
    /// Whether a node has served the address before. Only the status records that.
    pub(super) fn history(&self, request: &ServiceRequest, address: IpAddr) -> History {
        if !self.config.writes_status {
            return History::Unknown;
        }
        // A killed kube-vip leaves its addresses bound, so their node would answer a probe. Placement believes such a
        // status only if it has just taken the lease over.
        let is_foreign = !request.is_status_ours && request.ingress.contains(&address);
        if is_foreign && request.vip_host.is_some() && self.pooled.is_none() {
            return History::Unknown;
        }
        if request.was_served_at(address) { History::Served } else { History::New }
    }

    /// Evaluates Services, the oldest first. `names` includes every Service that requests one of their addresses.
    pub(super) fn evaluate(&self, names: &BTreeSet<ObjectName>) -> Vec<Evaluation> {
        let confined = names.iter().filter_map(|name| Some((name.clone(), self.confined_request(name)?))).collect();
        let mut fallbacks = BTreeMap::new();
        for _ in 0..MAX_FALLBACK_ROUNDS {
            let services = self.admit_services(names, &confined, &fallbacks);
            let mut failed = Vec::new();
            for service in services.iter().filter(|service| !fallbacks.contains_key(service.name)) {
                failed.extend(self.fallback_request(service).map(|request| (service.name.clone(), Arc::new(request))));
            }
            if failed.is_empty() {
                return services.into_iter().map(|service| self.evaluate_service(&service)).collect();
            }
            fallbacks.extend(failed);
        }
        let services = self.admit_services(names, &confined, &fallbacks);
        services.into_iter().map(|service| self.evaluate_service(&service)).collect()
    }

    /// Admits Services to their addresses, the oldest first. `fallbacks`, or else the `confined` ones, take the place
    /// of their requests.
    fn admit_services<'a>(
        &'a self,
        names: &'a BTreeSet<ObjectName>,
        confined: &'a BTreeMap<ObjectName, Arc<ServiceRequest>>,
        fallbacks: &'a BTreeMap<ObjectName, Arc<ServiceRequest>>,
    ) -> Vec<AdmittedService<'a>> {
        let request_of = |name: &ObjectName| {
            fallbacks.get(name).or_else(|| confined.get(name)).or_else(|| self.services.request(name))
        };
        let mut by_age: Vec<_> = names.iter().filter_map(|name| Some((name, request_of(name)?))).collect();
        by_age.sort_by_key(|(name, request)| (request.created, *name));
        let holders = Holders::of(&by_age);
        let kept = self.find_kept_addresses(&by_age, &holders);
        // The first Service at an address decides its lease, so those that join one come last. One that has
        // released its address yields even to a Service whose status does not show it yet.
        by_age.sort_by_cached_key(|(name, request)| {
            (!self.released_addresses(name).is_empty(), !holders.joined(name, request).is_empty())
        });
        let mut occupants = Occupants { holders, kept, admitted: AddressUsages::new() };
        let mut free_slots = self.address_limit.saturating_sub(self.results.kept_addresses.len());

        let mut services = Vec::with_capacity(by_age.len());
        for (name, request) in by_age {
            // Services that share an address are served by the same nodes.
            let nodes = occupants.shared_nodes(name, request).unwrap_or_else(|| self.nodes(name, request));
            let joined = occupants.holders.joined(name, request);
            let mut guest_at = joined.clone();
            guest_at.retain(|address| occupants.holders.host_of_guest(name, request, *address).is_some());
            let mut service = AdmittedService {
                name,
                request,
                nodes,
                other_nodes: BTreeMap::new(),
                on_nodes: Vec::new(),
                listed_nodes: self.listed_nodes(name, request),
                displaced: Vec::new(),
                inherited: Vec::new(),
                joined,
                guest_at,
                addresses: Vec::with_capacity(request.addresses.len()),
                refusals: request.errors.clone(),
            };
            self.admit_addresses(&mut service, &occupants, &mut free_slots);

            for &address in &service.addresses {
                if let Some(usage) = occupants.admitted.get(&address)
                    && usage.nodes != service.nodes
                {
                    service.other_nodes.insert(address, usage.nodes.clone());
                }
                AddressUsage::add(&mut occupants.admitted, address, name, request, &service.nodes);
            }
            services.push(service);
        }
        services
    }

    /// Admits or refuses each address that a Service requests. `free_slots` is what remains of the limit.
    fn admit_addresses(&self, service: &mut AdmittedService<'_>, occupants: &Occupants<'_>, free_slots: &mut usize) {
        let limit = self.address_limit;
        // The former addresses whose place within the limit a new one of the same family can take.
        let mut replaceable = service.request.former_addresses.to_vec();
        replaceable.retain(|former| self.services.by_address().get(former).len() == 1);
        for &address in &service.request.addresses {
            if !service.listed_nodes.is_empty() && service.request.ingress.contains(&address) {
                continue;
            }
            let users = occupants.users(address);
            let origin = self.origin(service.name, address, users);
            if origin == Origin::Namespace {
                service.inherited.push(address);
            }
            let is_preference = matches!(origin, Origin::Elsewhere | Origin::Released);
            if is_preference && !self.could_allocate(service.name, address, users) {
                service.displaced.push(address);
                continue;
            }
            let on_node = self.check_node_address(service.name, service.request, address);
            if on_node == Some(Err(NodeRefusal::OutsidePool)) && service.request.is_from_status(address) {
                service.refusals.push(node_lists::refusal(address));
                continue;
            }
            // Outside the pool, the reservation has the more precise reason.
            if let Some(Err(refusal)) = &on_node
                && *refusal != NodeRefusal::OutsidePool
            {
                service.refusals.push(refusal.message(address));
                continue;
            }
            let reserved_by = if on_node == Some(Ok(())) { None } else { self.reserved().reserved_by(address) };
            if let Some(refusal) = self.first_refusal(service, address, reserved_by, occupants) {
                // A reservation may be one node's mistake.
                let is_held = !users.is_empty() || !self.admission.foreign_users(address).is_empty();
                if is_preference && is_held && reserved_by.is_none() {
                    service.displaced.push(address);
                } else {
                    service.refusals.push(refusal);
                }
                continue;
            }

            // An address that is kept or shared has been counted against the limit already.
            if users.is_empty() {
                if let Some(index) = replaceable.iter().position(|former| former.is_ipv6() == address.is_ipv6()) {
                    replaceable.remove(index);
                } else if *free_slots == 0 {
                    service.refusals.push(Message::new(
                        format!("{address} would exceed the limit of {limit} Service addresses"),
                        "delete a Service, or share an address",
                    ));
                    continue;
                } else {
                    *free_slots -= 1;
                }
            }
            if service.request.ingress.contains(&address) {
                service.refusals.extend(self.consent_warning(service, address, occupants));
            }
            service.addresses.push(address);
            if on_node == Some(Ok(())) {
                service.on_nodes.push(address);
            }
        }
    }

    /// The first reason why a Service cannot use an address.
    fn first_refusal(
        &self,
        service: &AdmittedService<'_>,
        address: IpAddr,
        reserved_by: Option<ReservedBy>,
        occupants: &Occupants<'_>,
    ) -> Option<Message> {
        let phrase = self
            .admission
            .refusal(service.name, service.request, address)
            .or_else(|| self.reservation_refusal(reserved_by?, service.request, address))
            .or_else(|| self.reserved().network_refusal(service.name, address))
            .or_else(|| occupants.refusal(service, address, self.config.election))
            .or_else(|| self.guest_refusal(service, address, &occupants.holders));
        // Strict mode comes last, because the command in its message removes no other obstacle.
        let Some(phrase) = phrase else { return self.boundary_refusal(service, address, occupants) };
        let copy_remedy = if reserved_by.is_none() { self.copy_remedy(service) } else { None };
        let remedy =
            copy_remedy.unwrap_or_else(|| self.admission.remedy(reserved_by, service.request, address).to_owned());
        Some(Message::new(format!("{address} {phrase}"), remedy))
    }

    /// Why a Service cannot use a reserved address, as a phrase that follows the address.
    fn reservation_refusal(
        &self,
        reserved_by: ReservedBy,
        request: &ServiceRequest,
        address: IpAddr,
    ) -> Option<String> {
        if reserved_by == ReservedBy::ControlPlane {
            return self.admission.control_plane_refusal(request, address);
        }
        Some(reserved_by.phrase().to_owned())
    }

    /// The Services that keep the addresses in their status. If two of them conflict, a guest from another namespace
    /// loses, then one that no longer requests the address, and otherwise the one edited last.
    fn find_kept_addresses<'a>(
        &self,
        by_age: &[(&'a ObjectName, &'a Arc<ServiceRequest>)],
        holders: &Holders<'_>,
    ) -> AddressUsages<'a> {
        let mut order = Vec::new();
        for &(name, request) in by_age {
            let in_status = request.addresses.iter().filter(|address| request.ingress.contains(address));
            order.extend(in_status.map(|address| (name, request, *address)));
        }
        // Services without an edit come first. The sort is stable, so they stay in the order of their age.
        order.sort_by_cached_key(|(name, request, address)| {
            let is_guest = holders.host_of_guest(name, request, *address).is_some();
            (is_guest, request.falls_back_to(*address), self.services.last_edit(name))
        });

        let mut kept = AddressUsages::new();
        for (name, request, address) in order {
            if kept.get(&address).is_none_or(|usage| usage.refusal(name, request).is_none()) {
                // The nodes are not chosen yet, and are read only from admitted Services.
                AddressUsage::add(&mut kept, address, name, request, &Nodes::All);
            }
        }
        kept
    }

    /// Why a guest cannot share an address, as a phrase that follows the address.
    fn guest_refusal(&self, service: &AdmittedService<'_>, address: IpAddr, holders: &Holders<'_>) -> Option<String> {
        let holder = holders.host_of_guest(service.name, service.request, address)?;
        let setting = self.overriding_setting(service, holder)?;
        let holder = shown_to(service.name, holder);
        Some(format!("is held by {holder}, so this one cannot share it with its own {setting}"))
    }

    /// The first setting of a guest that would affect the holder's traffic.
    fn overriding_setting(&self, guest: &AdmittedService<'_>, holder: &ObjectName) -> Option<&'static str> {
        // Both are compared as they were written, whatever strict mode leaves of them.
        let request = self.services.request(guest.name)?;
        let held = self.services.request(holder)?;
        let hints = self.options.hints.get(guest.name);
        let has_attributes = request.attributes.as_ref().is_some_and(|own| *own != Attributes::default());
        let features = self.options.features.get(guest.name);
        // Equal selectors match different pods in two namespaces. MetalLB allows that, given its sharing key.
        let has_own_nodes = request.is_local && self.pooled.is_none();
        let has_own_lease = request.lease.is_some() || (request.wants_dedicated_lease && !held.wants_dedicated_lease);

        if request.interface.is_some() && request.interface != held.interface {
            Some("kube-vip.io/serviceInterface or serviceVLAN")
        } else if hints.is_some() && hints != self.options.hints.get(holder) {
            Some("vipcast.io/node-selector, preferred-nodes, fail-back or automatic interface")
        } else if has_attributes && request.attributes != held.attributes {
            Some(OPTIONS)
        } else if features.is_some_and(|features| features.egress.is_some() || features.flush.is_some()) {
            Some("kube-vip.io/egress or flush-conntrack")
        } else if has_own_lease {
            Some("kube-vip.io/leaseName or forcePerServiceElection")
        } else if request.skips_port_filter && !held.skips_port_filter {
            Some("kube-vip.io/ignore-service-security")
        } else if has_own_nodes {
            Some("pods under externalTrafficPolicy Local")
        } else {
            None
        }
    }
}
