//! Decides whether the load balancer status of a Service has to be written.
//!
//! Every node decides this alone. It must leave a status alone if another node or controller would write it back.

use std::net::IpAddr;

use super::ServiceCache;
use crate::controller::{Origin, ReservedBy, ServiceRequest};

/// How the status of a Service relates to its addresses.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum StatusState {
    /// It is right, or vipcast does not write it.
    Settled,
    Outdated,
    /// It is outdated, but the host that answers for one of its addresses may be the node that still serves it.
    ServedElsewhere,
}

impl ServiceCache {
    /// `usable` are those of the `admitted` addresses that no other host answers for.
    pub(super) fn status_state(&self, request: &ServiceRequest, admitted: &[IpAddr], usable: &[IpAddr]) -> StatusState {
        let has_conflict = usable != admitted;
        // Only a status that vipcast wrote is retracted: the other host may be its author.
        let may_write = self.config.writes_status && (!has_conflict || request.is_assigned);
        if !may_write || !self.is_status_wrong(request, usable) {
            return StatusState::Settled;
        }

        let names_other_node = request.vip_host.as_ref().is_some_and(|node| *node != self.host.node);
        if has_conflict && names_other_node { StatusState::ServedElsewhere } else { StatusState::Outdated }
    }

    /// Whether the status needs an update. A status written by another controller is left alone. So is an address that
    /// only this host may reject, because other nodes would write it back.
    fn is_status_wrong(&self, request: &ServiceRequest, addresses: &[IpAddr]) -> bool {
        match request.origin {
            Origin::Status => return false,
            Origin::Over => return request.is_assigned,
            Origin::None if request.addresses.is_empty() => return request.is_assigned,
            Origin::Words | Origin::None => {}
        }

        let refused = request.addresses.iter().filter(|address| !addresses.contains(address));
        let disputed: Vec<&IpAddr> = refused.filter(|address| self.is_reserved_locally(**address)).collect();
        let undisputed = request.ingress.iter().filter(|address| !disputed.contains(address));
        if !undisputed.eq(addresses) {
            return true;
        }

        // The addresses are right, so only the condition that marks them can be wrong.
        if addresses.is_empty() { request.is_assigned && disputed.is_empty() } else { !request.is_assigned }
    }

    /// Whether an address is reserved for a reason that other nodes may not know.
    fn is_reserved_locally(&self, address: IpAddr) -> bool {
        matches!(self.reserved_by(address), Some(ReservedBy::Router | ReservedBy::ControlPlane | ReservedBy::Node))
    }
}
