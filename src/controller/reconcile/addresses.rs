//! Decides which of its requested addresses each Service gets.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::sync::Arc;

use super::ServiceCache;
use super::results::Evaluation;
use crate::base::vip::{Nodes, ObjectName};
use crate::controller::ReservedBy;
use crate::controller::request::{Port, ServiceRequest};
use crate::ownership::placement::demand::MAX_ELECTED_ADDRESSES;
use crate::settings::Election;

/// The supported number of addresses if every node advertises all of them.
const MAX_ADDRESSES: usize = 10_000;

/// The supported number of addresses.
pub(super) fn address_limit(election: Election) -> usize {
    if election == Election::None { MAX_ADDRESSES } else { MAX_ELECTED_ADDRESSES }
}

/// A Service with the addresses that it may use.
pub(super) struct Admitted<'a> {
    pub(super) name: &'a ObjectName,
    pub(super) wanted: &'a Arc<ServiceRequest>,
    pub(super) nodes: Nodes,
    pub(super) addresses: Vec<IpAddr>,
    pub(super) refusals: Vec<String>,
}

/// The Services that already use an address.
struct AddressUsage<'a> {
    first: &'a ObjectName,
    users: Vec<&'a ObjectName>,
    /// The request of the first Service.
    wanted: &'a ServiceRequest,
    nodes: Nodes,
    ports: BTreeMap<&'a Port, &'a ObjectName>,
}

type AddressUsages<'a> = BTreeMap<IpAddr, AddressUsage<'a>>;

impl<'a> AddressUsage<'a> {
    /// Records that a Service uses an address.
    fn add(
        all: &mut AddressUsages<'a>,
        address: IpAddr,
        name: &'a ObjectName,
        wanted: &'a ServiceRequest,
        nodes: &Nodes,
    ) {
        let new =
            || AddressUsage { first: name, users: Vec::new(), wanted, nodes: nodes.clone(), ports: BTreeMap::new() };
        let usage = all.entry(address).or_insert_with(new);
        usage.users.push(name);
        usage.ports.extend(wanted.ports.iter().map(|port| (port, name)));
    }

    /// Why a Service cannot share the address, as a phrase that follows the address.
    fn refusal(&self, wanted: &ServiceRequest) -> Option<String> {
        for port in &wanted.ports {
            if let Some(other) = self.ports.get(port) {
                return Some(format!("is already used by {other} on port {}/{}", port.port, port.protocol));
            }
        }

        let first = self.first;
        if self.wanted.is_local != wanted.is_local {
            return Some(format!("cannot be shared with {first}, which has a different externalTrafficPolicy"));
        }
        // Services that already share the address keep it, as with kube-vip.
        let is_shared_already = wanted.ingress.iter().any(|address| self.wanted.ingress.contains(address));
        if self.wanted.selector != wanted.selector && !is_shared_already {
            return Some(format!(
                "cannot be shared with {first}, which has externalTrafficPolicy Local and a different selector"
            ));
        }
        None
    }
}

/// The use of addresses during one reconciliation.
struct Allocations<'a> {
    /// By the Services that have them in their status. These take precedence over older Services.
    kept: AddressUsages<'a>,
    /// By the Services that have been admitted so far.
    admitted: AddressUsages<'a>,
}

impl<'a> Allocations<'a> {
    fn users(&self, address: IpAddr) -> &[&'a ObjectName] {
        let usage = self.kept.get(&address).or(self.admitted.get(&address));
        usage.map_or(&[], |usage| &usage.users)
    }

    /// The nodes of the Services that this one can share an address with.
    fn shared_nodes(&self, wanted: &ServiceRequest) -> Option<Nodes> {
        let mut usages = wanted.addresses.iter().filter_map(|address| self.admitted.get(address));
        usages.find(|usage| usage.refusal(wanted).is_none()).map(|usage| usage.nodes.clone())
    }

    /// Why other Services keep this one from an address, as a phrase that follows the address.
    fn refusal(&self, service: &Admitted<'_>, address: IpAddr) -> Option<String> {
        if let Some(kept) = self.kept.get(&address)
            && !kept.users.contains(&service.name)
            && let Some(refusal) = kept.refusal(service.wanted)
        {
            return Some(refusal);
        }

        let usage = self.admitted.get(&address)?;
        if let Some(refusal) = usage.refusal(service.wanted) {
            return Some(refusal);
        }
        if usage.nodes != service.nodes {
            return Some(format!("cannot be shared with {}, which is announced from different nodes", usage.first));
        }
        None
    }
}

impl ServiceCache {
    /// Evaluates Services, the oldest first. `names` includes every Service that requests one of their addresses.
    pub(super) fn evaluate(&self, names: &BTreeSet<ObjectName>) -> Vec<Evaluation> {
        let mut by_age: Vec<_> = names.iter().filter_map(|name| Some((name, self.request(name)?))).collect();
        by_age.sort_by_key(|(name, wanted)| (wanted.created, *name));
        let mut used = Allocations { kept: self.kept_addresses(&by_age), admitted: AddressUsages::new() };
        let limit = self.address_limit;
        let mut free_slots = limit.saturating_sub(self.results.kept_addresses.len());

        let mut evaluations = Vec::with_capacity(by_age.len());
        for (name, wanted) in by_age {
            // Services that share an address are served by the same nodes.
            let nodes = used.shared_nodes(wanted).unwrap_or_else(|| self.nodes(name, wanted));
            let mut service = Admitted {
                name,
                wanted,
                nodes,
                addresses: Vec::with_capacity(wanted.addresses.len()),
                refusals: wanted.refusals.clone(),
            };
            for &address in &wanted.addresses {
                // An address that is kept or shared has been counted against the limit already.
                let is_unused = used.users(address).is_empty();
                if let Some(refusal) = self.refusal(&service, address, &used) {
                    service.refusals.push(format!("{address} {refusal}; choose a different address"));
                } else if is_unused && free_slots == 0 {
                    service.refusals.push(format!(
                        "{address} would exceed the limit of {limit} Service addresses; delete a Service, or share an \
                         address"
                    ));
                } else {
                    if is_unused {
                        free_slots -= 1;
                    }
                    service.addresses.push(address);
                }
            }

            for &address in &service.addresses {
                AddressUsage::add(&mut used.admitted, address, name, wanted, &service.nodes);
            }
            service.refusals.extend(self.admission.warnings(name, wanted, &service.addresses));
            evaluations.push(self.evaluate_service(service));
        }
        evaluations
    }

    /// The first reason why a Service cannot use an address, as a phrase that follows the address.
    fn refusal(&self, service: &Admitted<'_>, address: IpAddr, used: &Allocations<'_>) -> Option<String> {
        self.admission
            .refusal(service.wanted, address)
            .or_else(|| self.reservation_refusal(self.reserved_by(address)?, service.wanted))
            .or_else(|| self.admission.strict_refusal(service.name, service.wanted, address, used.users(address)))
            .or_else(|| used.refusal(service, address))
    }

    /// Why a Service cannot use a reserved address, as a phrase that follows the address.
    fn reservation_refusal(&self, reserved_by: ReservedBy, wanted: &ServiceRequest) -> Option<String> {
        let reason = match reserved_by {
            ReservedBy::ApiServer => "belongs to an API server",
            ReservedBy::ClusterIp => "is a Service's ClusterIP",
            ReservedBy::Router => "belongs to a router",
            ReservedBy::ControlPlane => return self.admission.control_plane_refusal(wanted),
            ReservedBy::Node => "belongs to a node",
        };
        Some(reason.to_owned())
    }

    /// The Services that keep the addresses in their status. If two of them conflict, the one edited last loses.
    fn kept_addresses<'a>(&self, by_age: &[(&'a ObjectName, &'a Arc<ServiceRequest>)]) -> AddressUsages<'a> {
        let mut order = by_age.to_vec();
        // Services without an edit come first. The sort is stable, so they stay in the order of their age.
        order.sort_by_key(|(name, _)| self.edits.get(*name).copied());

        let mut holders = AddressUsages::new();
        for (name, wanted) in order {
            for address in wanted.addresses.iter().filter(|address| wanted.ingress.contains(address)) {
                if holders.get(address).is_none_or(|usage| usage.refusal(wanted).is_none()) {
                    // The nodes are not chosen yet, and are read only from admitted Services.
                    AddressUsage::add(&mut holders, *address, name, wanted, &Nodes::All);
                }
            }
        }
        holders
    }
}
