//! Recognizes a *node list*: a status in which another controller has listed the addresses of nodes. Performs no I/O.
//!
//! The ServiceLB of k3s and RKE2 writes these, and leaves them behind when it is disabled. Any other foreign status is a
//! request for its addresses. A node list is none, and that holds for all its entries, because one that no Node reports
//! belongs to a deleted node, which may return. The allocator replaces the list.

use std::net::IpAddr;

use super::{ReservedBy, ServiceCache};
use crate::findings::STOP_OTHER_CONTROLLER;
use crate::request::evidence::Mark;
use crate::request::{AddressSource, ServiceRequest};
use vipcast_base::message::Message;
use vipcast_base::vip::{ObjectName, Vip};

impl ServiceCache {
    /// The addresses of nodes in the status, if that is a node list. Otherwise empty.
    pub(super) fn listed_nodes(&self, name: &ObjectName, request: &ServiceRequest) -> Vec<IpAddr> {
        if request.address_source != AddressSource::Status {
            return Vec::new();
        }
        let is_allowed = |address: &IpAddr| self.check_node_address(name, request, *address) == Some(Ok(()));
        let mut nodes = request.addresses.clone();
        nodes.retain(|address| request.is_from_status(*address) && self.is_known_node_address(request, *address));
        if nodes.is_empty() || request.addresses.iter().all(is_allowed) {
            return Vec::new();
        }

        let proves_list = |address: &IpAddr| {
            if has_sibling(&request.addresses, *address) {
                return true;
            }
            !self.may_be_reported_vip(request, *address)
                && !self.may_be_allocated(name, request, *address)
                && !is_allowed(address)
        };
        if nodes.iter().any(proves_list) { nodes } else { Vec::new() }
    }

    /// Whether an IPAddressPool may have given the address to the Service. It must then survive a migration. The
    /// annotation that names the pool can be missing, but ServiceLB sets a finalizer and MetalLB sets none.
    fn may_be_allocated(&self, name: &ObjectName, request: &ServiceRequest, address: IpAddr) -> bool {
        let Some(pooled) = &self.pooled else { return false };
        let Some(pool) = pooled.model.pool_of(address) else { return false };
        let is_recorded = pooled.requests.get(name).is_some_and(|request| request.allocated_from.is_some());
        is_recorded || !request.has_cleanup_finalizer || pool.ranges.contains(&(address, address))
    }

    /// Whether vipcast takes the place of the controller that has set the cleanup finalizer. A ConfigMap pool replaces
    /// kube-vip-cloud-provider. MetalLB's objects replace only ServiceLB, because a cloud controller can run beside
    /// them, and needs its finalizer to release the provider's address.
    pub(super) fn owns_cleanup(&self, request: &ServiceRequest) -> bool {
        if self.pooled.is_none() {
            return self.config.pool.is_some();
        }
        let has_listed_nodes = request.marks.iter().any(|mark| matches!(mark, Mark::Listed(_)));
        has_listed_nodes || request.ingress.iter().any(|address| self.is_known_node_address(request, *address))
    }

    /// Whether a Node reports an address, or did so while the status listed it. A Service may share a control-plane VIP
    /// even if a Node reports that.
    fn is_known_node_address(&self, request: &ServiceRequest, address: IpAddr) -> bool {
        let is_known = self.host.is_in_node_status(address) || request.marks.contains(&Mark::Listed(address));
        is_known && self.reserved().reserved_by(address) != Some(ReservedBy::ControlPlane)
    }

    /// Whether a Node may report an address only because vipcast or kube-vip has bound it there for the Service.
    fn may_be_reported_vip(&self, request: &ServiceRequest, address: IpAddr) -> bool {
        let was_served = request.vip_host.is_some() || self.host.bound.contains(&Vip::new(address));
        let cluster = &self.host.cluster;
        let is_regular = cluster.addresses.contains_key(&address) && !cluster.floating.contains(&address);
        let has_api_server = self.reserved().reserved_by(address) == Some(ReservedBy::ApiServer);
        was_served && !is_regular && !has_api_server && !request.marks.contains(&Mark::Listed(address))
    }
}

/// Whether `addresses` has another one of the same IP family.
fn has_sibling(addresses: &[IpAddr], address: IpAddr) -> bool {
    addresses.iter().any(|other| *other != address && other.is_ipv6() == address.is_ipv6())
}

/// Why a Service does not get an address that its status lists.
pub(super) fn refusal(address: IpAddr) -> Message {
    Message::new(
        format!("{address} belongs to a node, and another controller has written it to the status"),
        format!("request another address, or configure a pool; also {STOP_OTHER_CONTROLLER}"),
    )
}
