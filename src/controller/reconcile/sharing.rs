//! Decides whether Services may share an address. Pure.
//!
//! They may if their ports differ and the same nodes serve them, because only one set of nodes can announce an address.
//!
//! The Service that had an address first is its *holder*, and decides how it is announced. The others have *joined* it.
//! One that has joined from another namespace is a *guest*, and is refused if it asks for anything else.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::addresses::AdmittedService;
use crate::request::evidence::Mark;
use crate::request::{Port, ServiceRequest};
use vipcast_base::vip::{Nodes, ObjectName};
use vipcast_settings::Election;

/// Stands for a Service whose name a tenant must not learn.
pub(super) const FOREIGN_SERVICE: &str = "a Service of another namespace";

/// How the messages about the Service `reader` refer to an `other` one. Its owner reads them in Events.
pub(super) fn shown_to(reader: &ObjectName, other: &ObjectName) -> String {
    if reader.parts().0 == other.parts().0 { other.to_string() } else { FOREIGN_SERVICE.to_owned() }
}

/// The Services that already use an address.
pub(super) struct AddressUsage<'a> {
    /// The Service that came first, which messages name.
    first_user: &'a ObjectName,
    /// All Services that use the address.
    users: Vec<&'a ObjectName>,
    /// The request of the first Service.
    request: &'a ServiceRequest,
    /// The nodes that serve the first Service.
    pub(super) nodes: Nodes,
    /// The Service that uses each port.
    ports: BTreeMap<&'a Port, &'a ObjectName>,
}

pub(super) type AddressUsages<'a> = BTreeMap<IpAddr, AddressUsage<'a>>;

impl<'a> AddressUsage<'a> {
    /// Records that a Service uses an address.
    pub(super) fn add(
        all: &mut AddressUsages<'a>,
        address: IpAddr,
        name: &'a ObjectName,
        request: &'a ServiceRequest,
        nodes: &Nodes,
    ) {
        let usage = all.entry(address).or_insert_with(|| AddressUsage {
            first_user: name,
            users: Vec::new(),
            request,
            nodes: nodes.clone(),
            ports: BTreeMap::new(),
        });
        usage.users.push(name);
        usage.ports.extend(request.ports.iter().map(|port| (port, name)));
    }

    /// Why a Service cannot share the address, as a phrase that follows the address.
    pub(super) fn refusal(&self, name: &ObjectName, request: &ServiceRequest) -> Option<String> {
        for port in &request.ports {
            if let Some(other) = self.ports.get(port) {
                let other = shown_to(name, other);
                return Some(format!("is already used by {other} on port {}/{}", port.port, port.protocol));
            }
        }

        let first_user = shown_to(name, self.first_user);
        if self.request.is_local != request.is_local {
            return Some(format!("cannot be shared with {first_user}, which has a different externalTrafficPolicy"));
        }
        // Services that already share the address keep it, as with kube-vip.
        let is_shared_already = request.ingress.iter().any(|address| self.request.ingress.contains(address));
        if self.request.selector != request.selector && !is_shared_already {
            return Some(format!(
                "cannot be shared with {first_user}, which has externalTrafficPolicy Local and a different selector"
            ));
        }
        None
    }
}

/// The use of addresses during one reconciliation.
pub(super) struct Occupants<'a> {
    pub(super) holders: Holders<'a>,
    /// The Services that have each address in their status. These take precedence over older Services.
    pub(super) kept: AddressUsages<'a>,
    /// The Services that have been admitted to each address so far.
    pub(super) admitted: AddressUsages<'a>,
}

impl<'a> Occupants<'a> {
    pub(super) fn users(&self, address: IpAddr) -> &[&'a ObjectName] {
        let usage = self.kept.get(&address).or(self.admitted.get(&address));
        usage.map_or(&[], |usage| &usage.users)
    }

    /// The user that has had an address first, even if no status shows it yet.
    pub(super) fn holder(&self, address: IpAddr) -> Option<&'a ObjectName> {
        let users = self.users(address);
        let recorded = self.holders.0.get(&address).filter(|holder| users.contains(holder));
        recorded.or(users.first()).copied()
    }

    /// The nodes of the Services that this one can share an address with.
    pub(super) fn shared_nodes(&self, name: &ObjectName, request: &ServiceRequest) -> Option<Nodes> {
        let mut usages = request.addresses.iter().filter_map(|address| self.admitted.get(address));
        usages.find(|usage| usage.refusal(name, request).is_none()).map(|usage| usage.nodes.clone())
    }

    /// Why other Services keep this one from an address, as a phrase that follows the address.
    pub(super) fn refusal(&self, service: &AdmittedService<'_>, address: IpAddr, election: Election) -> Option<String> {
        if let Some(kept) = self.kept.get(&address)
            && !kept.users.contains(&service.name)
            && let Some(refusal) = kept.refusal(service.name, service.request)
        {
            return Some(refusal);
        }

        let usage = self.admitted.get(&address)?;
        if let Some(refusal) = usage.refusal(service.name, service.request) {
            return Some(refusal);
        }
        // With `--servicesElection` the plan keeps connected addresses on one node, whichever leases they have.
        if usage.nodes != service.nodes && election != Election::Each {
            return Some(format!(
                "cannot be shared with {}, which is announced from different nodes",
                shown_to(service.name, usage.first_user)
            ));
        }
        None
    }
}

/// The holder of each address that is in a status.
pub(super) struct Holders<'a>(BTreeMap<IpAddr, &'a ObjectName>);

impl<'a> Holders<'a> {
    /// The oldest Service that has not joined an address holds it. If that has left, the oldest of the others does.
    pub(super) fn of(by_age: &[(&'a ObjectName, &'a Arc<ServiceRequest>)]) -> Self {
        let mut holders = BTreeMap::new();
        let mut heirs = BTreeMap::new();
        for &(name, request) in by_age {
            for &address in request.addresses.iter().filter(|address| request.ingress.contains(address)) {
                let candidates = if request.marks.contains(&Mark::Joined(address)) { &mut heirs } else { &mut holders };
                candidates.entry(address).or_insert(name);
            }
        }
        heirs.append(&mut holders);
        Self(heirs)
    }

    /// The holder of an address that a Service has joined or wants to join. Services that share one without a mark,
    /// as under an earlier release, are equals.
    fn joined_holder(&self, name: &ObjectName, request: &ServiceRequest, address: IpAddr) -> Option<&'a ObjectName> {
        let holder = *self.0.get(&address)?;
        let is_later = !request.ingress.contains(&address) || request.marks.contains(&Mark::Joined(address));
        if holder != name && is_later { Some(holder) } else { None }
    }

    pub(super) fn joined(&self, name: &ObjectName, request: &ServiceRequest) -> Vec<IpAddr> {
        let addresses = request.addresses.iter().copied();
        addresses.filter(|address| self.joined_holder(name, request, *address).is_some()).collect()
    }

    /// The holder of an address at which the Service is a guest.
    pub(super) fn host_of_guest(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        address: IpAddr,
    ) -> Option<&'a ObjectName> {
        let (namespace, _) = name.parts();
        self.joined_holder(name, request, address).filter(|holder| holder.parts().0 != namespace)
    }
}
