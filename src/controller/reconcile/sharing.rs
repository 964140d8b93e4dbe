//! Decides whether Services may share an address.
//!
//! They may if their ports differ and the same nodes serve them, because only one set of nodes can announce an address.

use std::collections::BTreeMap;
use std::net::IpAddr;

use super::addresses::AdmittedService;
use crate::base::vip::{Nodes, ObjectName};
use crate::controller::request::{Port, ServiceRequest};

/// The Services that already use an address.
pub(super) struct AddressUsage<'a> {
    /// The Service that came first, which messages name.
    first_user: &'a ObjectName,
    /// All Services that use the address.
    users: Vec<&'a ObjectName>,
    /// The request of the first Service.
    request: &'a ServiceRequest,
    /// The nodes that serve the first Service.
    nodes: Nodes,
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
    pub(super) fn refusal(&self, request: &ServiceRequest) -> Option<String> {
        for port in &request.ports {
            if let Some(other) = self.ports.get(port) {
                return Some(format!("is already used by {other} on port {}/{}", port.port, port.protocol));
            }
        }

        let first_user = self.first_user;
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

    /// The nodes of the Services that this one can share an address with.
    pub(super) fn shared_nodes(&self, request: &ServiceRequest) -> Option<Nodes> {
        let mut usages = request.addresses.iter().filter_map(|address| self.admitted.get(address));
        usages.find(|usage| usage.refusal(request).is_none()).map(|usage| usage.nodes.clone())
    }

    /// Why other Services keep this one from an address, as a phrase that follows the address.
    pub(super) fn refusal(&self, service: &AdmittedService<'_>, address: IpAddr) -> Option<String> {
        if let Some(kept) = self.kept.get(&address)
            && !kept.users.contains(&service.name)
            && let Some(refusal) = kept.refusal(service.request)
        {
            return Some(refusal);
        }

        let usage = self.admitted.get(&address)?;
        if let Some(refusal) = usage.refusal(service.request) {
            return Some(refusal);
        }
        if usage.nodes != service.nodes {
            return Some(format!(
                "cannot be shared with {}, which is announced from different nodes",
                usage.first_user
            ));
        }
        None
    }
}
