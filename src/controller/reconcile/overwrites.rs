//! Counts how often another controller has replaced the status that vipcast wrote. Pure.
//!
//! Each version of a Service passes through here. Later steps may never see one that lasts only milliseconds.

use std::net::IpAddr;

use super::ServiceCache;
use super::output::Overwrites;
use crate::request::{AddressSource, ServiceRequest};
use vipcast_base::vip::ObjectName;

impl ServiceCache {
    /// Compares a new version of a Service with the cached one.
    pub(super) fn count_overwrite(&mut self, name: &ObjectName, request: Option<&ServiceRequest>) {
        let versions = self.services.request(name).zip(request);
        // With MetalLB's objects the addresses are those of the status, and so no sign of an edit.
        let unedited = versions.filter(|(before, request)| {
            before.uid == request.uid && (self.pooled.is_some() || before.addresses == request.addresses)
        });
        let Some((before, request)) = unedited else {
            self.overwrites.remove(name);
            return;
        };
        let was_ours = !before.ingress.is_empty() && self.foreign_address(before).is_none();
        if !self.config.writes_status || !was_ours || request.address_source == AddressSource::Withdrawn {
            return;
        }

        let address = self.foreign_address(request);
        // vipcast removes its condition together with the last address.
        let is_cleared = request.ingress.is_empty() && request.is_status_ours;
        if address.is_some() || is_cleared {
            let count = self.overwrites.get(name).map_or(0, |earlier| earlier.count);
            self.overwrites.insert(name.clone(), Overwrites { count: count.saturating_add(1), address });
        }
    }

    /// An address in the status that vipcast would not have written.
    fn foreign_address(&self, request: &ServiceRequest) -> Option<IpAddr> {
        request.ingress.iter().copied().find(|address| match &self.pooled {
            Some(pooled) => {
                let is_nodes = self.host.is_in_node_status(*address) && request.is_from_status(*address);
                is_nodes || pooled.model.pool_of(*address).is_none()
            }
            None => !request.addresses.contains(address),
        })
    }
}
