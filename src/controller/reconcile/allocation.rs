//! Compares a Service's addresses with the pools, and decides whether the allocator has to act. Performs no I/O.

use std::net::IpAddr;

use super::ServiceCache;
use super::addresses::AdmittedService;
use crate::pools::choice::Applicant;
use crate::pools::renumbering::Renumbering;
use crate::request::pooled::overridden_message;
use crate::request::{AddressSource, ServiceRequest};
use vipcast_base::message::Message;
use vipcast_base::vip::ObjectName;

impl ServiceCache {
    /// A warning for each address that a Service keeps although no pool object contains it.
    pub(super) fn pool_warnings(&self, addresses: &[IpAddr]) -> Vec<Message> {
        let Some(pooled) = &self.pooled else { return Vec::new() };
        let outside = addresses.iter().filter(|address| pooled.model.pool_of(**address).is_none());
        outside
            .map(|address| {
                Message::new(format!("{address} is in no IPAddressPool but stays assigned"), "add it to a pool")
            })
            .collect()
    }

    /// A warning if a Service does not move to its `spec.loadBalancerIP`.
    pub(super) fn override_warning(&self, applicant: Option<Applicant<'_>>) -> Option<Message> {
        let in_spec = applicant?.overridden(&self.pooled.as_ref()?.model)?;
        Some(overridden_message(&in_spec.to_string()))
    }

    /// The address that has to follow the prefix of its pool. `applicant` is set if the pools are MetalLB's objects.
    pub(super) fn renumbering(
        &self,
        name: &ObjectName,
        request: &ServiceRequest,
        applicant: Option<Applicant<'_>>,
    ) -> Option<Renumbering> {
        let (namespace, _) = name.parts();
        match self.pooled.as_ref().zip(applicant) {
            Some((pooled, applicant)) => applicant.renumbering(&pooled.model),
            None => self.admission.pool.renumbering(namespace, request),
        }
    }

    /// Whether the allocator has to act. `applicant` is set if the pools are MetalLB's objects.
    pub(super) fn needs_address(
        &self,
        service: &AdmittedService<'_>,
        applicant: Option<Applicant<'_>>,
        accepted: &[IpAddr],
    ) -> bool {
        let request = service.request;
        if let (Some(pooled), Some(applicant)) = (&self.pooled, applicant) {
            return request.address_source != AddressSource::Withdrawn && applicant.needs_allocation(&pooled.model);
        }
        self.config.pool.is_some() && self.needs_allocation(service, accepted)
    }

    /// Whether the allocation of a Service from the ConfigMap is missing or outdated.
    fn needs_allocation(&self, service: &AdmittedService<'_>, accepted: &[IpAddr]) -> bool {
        let AdmittedService { name, request, .. } = *service;
        // Without status updates, nothing records whether an address was ever announced.
        let is_occupied = |address: &IpAddr| {
            let has_conflict = self.host.answered_elsewhere.contains_key(address);
            self.config.writes_status && (has_conflict || self.is_removed_node_address(name, request, *address))
        };
        match request.address_source {
            AddressSource::None => true,
            AddressSource::Explicit => {
                let record = self.records.get(name);
                record.is_some_and(|record| record.needs_update(request, accepted, &service.displaced, is_occupied))
            }
            AddressSource::Status => !service.follows_status() && !request.has_spec_address,
            AddressSource::Withdrawn => false,
        }
    }
}
