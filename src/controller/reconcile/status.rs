//! Decides whether the load balancer status of a Service has to be written. Performs no I/O.
//!
//! Every node decides this alone. It must leave a status alone if another node or controller would write it back.

use std::net::IpAddr;

use super::addresses::AdmittedService;
use super::{ReservedBy, ServiceCache};
use crate::request::{AddressSource, ServiceRequest};

/// How the status of a Service relates to its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StatusState {
    /// It is right, or vipcast does not write it.
    Settled,
    /// It has to be written.
    Outdated,
    /// It is outdated, but the host that answers for one of its addresses may be the node that still serves it.
    ServedElsewhere,
}

impl ServiceCache {
    /// Compares the status with `usable_addresses`: those of the admitted addresses that no other host answers for.
    pub(super) fn status_state(&self, service: &AdmittedService<'_>, usable_addresses: &[IpAddr]) -> StatusState {
        let AdmittedService { name, request, addresses: ref admitted_addresses, .. } = *service;
        if !self.config.writes_status {
            return StatusState::Settled;
        }
        if self.has_revoked_node_address(name, request) {
            return StatusState::Outdated;
        }
        // The host that answers may be another load balancer, whose status vipcast must not retract.
        let has_conflict = usable_addresses != admitted_addresses.as_slice();
        if has_conflict && !request.is_status_ours {
            return StatusState::Settled;
        }
        if !self.is_status_wrong(service, usable_addresses) {
            return StatusState::Settled;
        }

        let names_other_node = request.vip_host.as_ref().is_some_and(|node| *node != self.host.node);
        let mut conflicting = admitted_addresses.iter().filter(|address| !usable_addresses.contains(address));
        if names_other_node && conflicting.any(|address| request.was_served_at(*address)) {
            StatusState::ServedElsewhere
        } else {
            StatusState::Outdated
        }
    }

    /// Whether the status of a Service that has these `addresses` needs an update.
    fn is_status_wrong(&self, service: &AdmittedService<'_>, addresses: &[IpAddr]) -> bool {
        let request = service.request;
        match request.address_source {
            // The status belongs to whoever wrote it. A node list stays until an address can replace it.
            AddressSource::Status => !service.follows_status() && !addresses.is_empty(),
            // No address is requested, so the status has to be cleared if vipcast wrote it.
            AddressSource::Withdrawn => request.is_status_ours,
            AddressSource::None if request.addresses.is_empty() => request.is_status_ours,
            // A Service without a source has addresses if it has lost its allocation, but not its status.
            AddressSource::Explicit | AddressSource::None => self.status_differs_from(request, addresses),
        }
    }

    /// Whether the status has other addresses than these, or is wrong about the `vipcast.io/Assigned` condition.
    fn status_differs_from(&self, request: &ServiceRequest, addresses: &[IpAddr]) -> bool {
        // Other nodes may accept an address that this one refuses, and would write it back. It is not compared.
        let refused_addresses = request.addresses.iter().filter(|address| !addresses.contains(address));
        let local_refusals: Vec<_> = refused_addresses.filter(|address| self.is_reserved_locally(**address)).collect();
        let compared_ingress = request.ingress.iter().filter(|address| !local_refusals.contains(address));
        if !compared_ingress.eq(addresses) {
            return true;
        }

        // The condition has to be present if and only if the Service has an address.
        let has_condition = request.is_status_ours;
        if !addresses.is_empty() {
            return !has_condition;
        }
        // After a local refusal, the Service may still have an address on other nodes, so the condition stays.
        has_condition && local_refusals.is_empty()
    }

    /// Whether an address is reserved for a reason that other nodes may not know.
    fn is_reserved_locally(&self, address: IpAddr) -> bool {
        if self.reserved().cluster_reservation(address).is_some() || self.reserved().is_marked_on_node(address) {
            return false;
        }
        match self.reserved().reserved_by(address) {
            Some(ReservedBy::Router | ReservedBy::ControlPlane | ReservedBy::Node) => true,
            Some(ReservedBy::ApiServer | ReservedBy::ClusterIp) | None => false,
        }
    }
}
