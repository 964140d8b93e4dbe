//! Admits Services to the addresses of nodes, which vipcast neither binds nor announces. Pure.
//!
//! Such an address stays reserved. [`Mark::OnNode`] keeps it so while it is in a status, where it would otherwise pass
//! for a VIP that a kubelet reports, and be announced once its pool or its Node has changed.

use std::net::IpAddr;
use std::sync::Arc;
use std::time::Duration;

use super::ServiceCache;
use crate::pools::node_addresses::{self, NodeRefusal};
use crate::request::evidence::Mark;
use crate::request::{KeepConnections, ServiceRequest};
use vipcast_base::annotations::{EGRESS, FLUSH, KEEP_CONNECTIONS};
use vipcast_base::message::Message;
use vipcast_base::vip::ObjectName;

impl ServiceCache {
    /// Whether a Service may use the address of a node. `None` for any other address.
    pub(super) fn check_node_address(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        address: IpAddr,
    ) -> Option<Result<(), NodeRefusal>> {
        // A Service keeps the address while its Node is deleted and registers again.
        let is_known = self.host.is_in_node_status(address) || request.marks.contains(&Mark::OnNode(address));
        if !is_known || !self.reserved().is_only_a_nodes(address) {
            return None;
        }
        let (namespace, _) = name.parts();
        let allowed = match &self.pooled {
            Some(pooled) => pooled.model.node_ports(namespace, &pooled.requests.get(name)?.labels, address),
            None => self.admission.pool.node_ports(namespace, address),
        };
        Some(node_addresses::check(allowed, request, self.host.cluster.has_ipvs))
    }

    /// Whether the status has a node's address that the Service may no longer use. It has to go even if the allocator
    /// would keep it, because kube-proxy acts on the status alone.
    pub(super) fn has_revoked_node_address(&self, name: &ObjectName, request: &ServiceRequest) -> bool {
        let mut marked = request.ingress.iter().filter(|address| request.marks.contains(&Mark::OnNode(**address)));
        marked.any(|address| {
            !request.addresses.contains(address) || self.check_node_address(name, request, *address) != Some(Ok(()))
        })
    }

    /// Whether an address is a node's and in no pool of the ConfigMap, so that its allocation has to be replaced.
    pub(super) fn is_removed_node_address(&self, name: &ObjectName, request: &ServiceRequest, address: IpAddr) -> bool {
        // Without the mark, an address in the status may be a VIP that a kubelet reports.
        if request.ingress.contains(&address) && !request.marks.contains(&Mark::OnNode(address)) {
            return false;
        }
        self.check_node_address(name, request, address).is_some() && self.admission.pool.lacks(address)
    }

    /// The request of a Service at a node's address, without the features that would act on the node's own connections.
    /// Adds a warning if it asks for any.
    pub(super) fn confine_to_ports(
        &self,
        name: &ObjectName,
        request: &Arc<ServiceRequest>,
        warnings: &mut Vec<Message>,
    ) -> Arc<ServiceRequest> {
        const OFF: KeepConnections = KeepConnections::For(Duration::ZERO);
        let features = self.options.features.get(name);
        let keeps_connections = ![KeepConnections::Unspecified, OFF].contains(&request.keep_connections);
        let requested = [
            (EGRESS, features.is_some_and(|features| features.egress.is_some())),
            (FLUSH, features.is_some_and(|features| features.flush.is_some())),
            (KEEP_CONNECTIONS, keeps_connections),
        ];
        for (key, _) in requested.into_iter().filter(|(_, is_requested)| *is_requested) {
            warnings.push(Message::new(format!("{key} has no effect on a Service with a node's address"), "remove it"));
        }
        if !keeps_connections {
            return request.clone();
        }
        Arc::new(ServiceRequest { keep_connections: OFF, ..ServiceRequest::clone(request) })
    }
}
