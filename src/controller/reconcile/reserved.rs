//! Decides which addresses no Service can have: those of API servers, routers, nodes, the control plane and ClusterIPs.
//!
//! Announcing one would divert its traffic. Node addresses are the hard case, because a Service address is on a node
//! too once it is bound, and a kubelet may report it as its own.

use std::net::IpAddr;
use std::sync::Arc;

use super::ServiceCache;
use super::results::AddressState;
use crate::base::vip::{ObjectName, Vip};
use crate::controller::admission::ClusterNetwork;
use crate::controller::{ReservedBy, ServiceRequest};

impl ServiceCache {
    /// Why no Service can have an address.
    pub(super) fn reserved_by(&self, address: IpAddr) -> Option<ReservedBy> {
        if self.api_servers.contains(&address) {
            return Some(ReservedBy::ApiServer);
        }
        // These come from the node's run-time state, such as its routers.
        if let Some(reserved_by) = self.host.reserved.get(&address) {
            return Some(*reserved_by);
        }
        if self.config.reserved.contains(&address) {
            return Some(ReservedBy::ControlPlane);
        }
        if let Some(reserved_by) = self.cluster_reservation(address) {
            return Some(reserved_by);
        }
        // A pool must avoid all ClusterIPs. Without one, only those that a Service requests matter.
        if self.cluster_ips.by_address.contains(&address)
            && (self.has_pools() || self.address_state(address) != AddressState::Unused)
        {
            return Some(ReservedBy::ClusterIp);
        }
        if self.admission.is_broadcast(address) || self.is_node_address(address) {
            return Some(ReservedBy::Node);
        }
        None
    }

    /// Why every node refuses an address, according to the cluster-wide list.
    pub(super) fn cluster_reservation(&self, address: IpAddr) -> Option<ReservedBy> {
        let reserved_by = *self.host.cluster.addresses.get(&address)?;
        // A node cannot tell its own addresses from those that kube-vip has bound for a Service.
        if reserved_by == ReservedBy::Node
            && (self.address_state(address) == AddressState::Kept || self.is_pooled_floating_ip(address))
        {
            return None;
        }
        Some(reserved_by)
    }

    /// Refuses a new address in a pod or Service network, unless the administrator has put it into the Service's pool.
    pub(super) fn network_refusal(&self, service: &ObjectName, address: IpAddr) -> Option<String> {
        if self.address_state(address) == AddressState::Kept {
            return None;
        }
        let (network, kind) = self.host.cluster.networks.iter().find(|(network, _)| network.contains(address))?;
        let (namespace, _) = service.parts();
        if self.admission.pool.offers(namespace, address) {
            return None;
        }
        Some(match kind {
            ClusterNetwork::Pods => format!("is in the pod network {network}"),
            ClusterNetwork::Services => format!("is in the Service network {network}"),
        })
    }

    /// Whether the administrator has both configured a floating IP on nodes and put it into an IPAddressPool.
    fn is_pooled_floating_ip(&self, address: IpAddr) -> bool {
        let is_floating = self.host.floating.contains(&address) || self.host.cluster.floating.contains(&address);
        // In another form it is not allocated, but stays with a Service that has it.
        let is_inherited = self.address_state(address) == AddressState::Kept && !self.is_in_node_status(address);
        (is_floating || is_inherited)
            && self.pooled.as_ref().is_some_and(|pooled| pooled.model.pool_of(address).is_some())
    }

    /// Like [`Self::reserved_by`], but includes the addresses that only the pool has to avoid.
    pub(super) fn published_reservation(&self, address: IpAddr) -> Option<ReservedBy> {
        // A Service may still request these: another host answers for them, another controller's Service has them, or
        // they name a subnet. They are left out until all initial lists have arrived.
        let is_unavailable =
            self.host.answered_elsewhere.contains_key(&address) || self.admission.is_unavailable(address);
        if is_unavailable && !self.results.reconciled.desired.is_incomplete {
            return Some(ReservedBy::Node);
        }
        self.reserved_by(address)
    }

    /// Every address that may be reserved.
    pub(super) fn reservable_addresses(&self) -> Vec<IpAddr> {
        let host = &self.host;
        let mut addresses: Vec<IpAddr> = self.admission.broadcasts().chain(self.admission.unavailable()).collect();
        addresses.extend(&self.api_servers);
        addresses.extend(&self.config.reserved);
        addresses.extend(self.cluster_ips.by_address.keys());
        addresses.extend(&host.addresses);
        addresses.extend(host.nodes.iter().flatten());
        addresses.extend(host.cluster.addresses.keys());
        addresses.extend(host.reserved.keys());
        addresses.extend(host.answered_elsewhere.keys());
        addresses
    }

    /// Whether any Service requests an address, and has it in its status.
    pub(super) fn address_state(&self, address: IpAddr) -> AddressState {
        let mut state = AddressState::Unused;
        for request in self.requests_with(address).filter(|request| request.addresses.contains(&address)) {
            if request.ingress.contains(&address) {
                return AddressState::Kept;
            }
            state = AddressState::New;
        }
        state
    }

    /// Remembers an address that the host has while it is in no Service's status, which shows that it is the host's own.
    pub(super) fn note_host_address(&mut self, address: IpAddr) {
        let is_in_status = self.requests_with(address).any(|request| request.ingress.contains(&address));
        if self.has_services && self.host.addresses.contains(&address) && !is_in_status {
            self.host_addresses.insert(address);
        }
    }

    /// Remembers for the next reconciliation whether a Service has been granted an address.
    pub(super) fn note_accepted(&mut self, address: IpAddr) {
        let verdicts = &self.results.reconciled.desired.verdicts;
        let mut users = self.by_address.get(&address).iter().filter_map(|name| verdicts.get(name));
        let is_accepted = users.any(|verdict| verdict.addresses.contains(&address));
        let is_changed = if is_accepted {
            self.previous_addresses.insert(address)
        } else {
            self.previous_addresses.remove(&address)
        };
        // `is_node_address` depends on this, so the next reconciliation has to check the address again.
        if is_changed && (self.host.addresses.contains(&address) || self.is_in_node_status(address)) {
            self.dirty.addresses.insert(address);
        }
    }

    /// The requests that have an address, in their spec or their status.
    pub(super) fn requests_with(&self, address: IpAddr) -> impl Iterator<Item = &Arc<ServiceRequest>> {
        self.by_address.get(&address).iter().filter_map(|name| self.request(name))
    }

    fn is_in_node_status(&self, address: IpAddr) -> bool {
        self.host.nodes.as_ref().is_some_and(|nodes| nodes.contains(&address))
    }

    /// Whether an address belongs to this host or to a Node, and not to a Service.
    fn is_node_address(&self, address: IpAddr) -> bool {
        let host = &self.host;
        // vipcast has bound it for a Service, or may have done so since `host` was read.
        if host.bound.contains(&Vip::new(address)) || self.previous_addresses.contains(&address) {
            return false;
        }

        // Addresses left by kube-vip carry no mark. One counts as left over if it looks like a VIP, has been in a
        // Service's status whenever the host had it, and is reported by no Node. Any other address of the host is its own.
        let is_in_node_status = self.is_in_node_status(address);
        let is_leftover =
            host.floating.contains(&address) && !self.host_addresses.contains(&address) && !is_in_node_status;
        if host.addresses.contains(&address) && !is_leftover && !self.is_pooled_floating_ip(address) {
            return true;
        }

        // An assigned address stays with its Service even if a kubelet reports it as a node address.
        is_in_node_status && !self.is_assigned_to_service(address)
    }

    /// Whether vipcast or a pool has assigned an address. Other controllers, such as k3s's, put the addresses of nodes
    /// into a status.
    fn is_assigned_to_service(&self, address: IpAddr) -> bool {
        let mut assigned_requests =
            self.requests_with(address).filter(|request| request.is_status_ours || self.is_pooled_floating_ip(address));
        assigned_requests.any(|request| request.addresses.contains(&address) && request.ingress.contains(&address))
    }
}
