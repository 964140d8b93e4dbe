//! Judges the allocation that a Service arrives with, as from a backup or a copy. Performs no I/O.
//!
//! Such an address is *displaced*, so that the allocator replaces it, only if it is outside the pools, or is held in
//! another namespace and cannot be shared. For any other obstacle the Service waits.

use std::net::IpAddr;

use super::ServiceCache;
use super::addresses::AdmittedService;
use crate::pools::config_map::permits::Permit;
use crate::request::{AddressSource, has_family};
use vipcast_base::vip::ObjectName;

/// What is known about the origin of a Service's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The Service requests it or has had it, or the origin cannot be judged.
    Settled,
    /// The Service has arrived with it, and another one in its namespace has it, as during a rename.
    Namespace,
    /// The Service has arrived with it.
    Elsewhere,
}

impl ServiceCache {
    /// `users` are the Services that have the address. Nothing can be judged without status updates, or without pools.
    pub(super) fn origin(&self, name: &ObjectName, address: IpAddr, users: &[&ObjectName]) -> Origin {
        let is_unconfirmed = self.records.get(name).is_some_and(|record| record.is_unconfirmed(address));
        if !is_unconfirmed || !self.config.writes_status || !self.admission.pool.has_pools() {
            return Origin::Settled;
        }
        let (namespace, _) = name.parts();
        let mut holders = users.iter().copied().chain(self.admission.foreign_users(address));
        if holders.any(|holder| holder.parts().0 == namespace) { Origin::Namespace } else { Origin::Elsewhere }
    }

    /// Whether the ConfigMap could have given a Service an address that these `users` of other namespaces have.
    pub(super) fn could_allocate(&self, service: &AdmittedService<'_>, address: IpAddr, users: &[&ObjectName]) -> bool {
        let pool = &self.admission.pool;
        let (namespace, _) = service.name.parts();
        // In strict mode, only the pool of the namespace counts. An invalid one might contain the address.
        let is_outside = pool.lacks(address) || (pool.is_strict() && pool.excludes(namespace, address));
        if is_outside && !pool.permits_address(Permit::Addresses, service.name, address) {
            return false;
        }

        // A user may have joined the Service before the backup, by its request or by its own `allow-share`.
        let may_have_joined = |user: &&ObjectName| {
            let is_requested = self.records.get(*user).is_none_or(|record| record.pinned == Some(address));
            is_requested || pool.may_share(user.parts().0)
        };
        pool.may_share(namespace) || users.iter().all(may_have_joined)
    }

    /// The addresses that need a mark while the status lacks them: allocated ones, and those that strict mode admits
    /// only because the Service has had them.
    pub(super) fn confirmed_addresses(&self, service: &AdmittedService<'_>) -> Box<[IpAddr]> {
        let AdmittedService { name, request, .. } = *service;
        // The status of an ignored or deleted Service is written only once.
        let is_left_alone = request.address_source == AddressSource::Withdrawn && !request.is_status_ours;
        if self.config.pool.is_none() || is_left_alone {
            return Box::default();
        }
        let assigned = request.addresses.iter().copied().filter(|address| request.ingress.contains(address));
        let mut confirmed: Vec<IpAddr> =
            assigned.filter(|_| request.is_status_ours).chain(self.titles.of(name)).collect();
        confirmed.retain(|address| self.is_out_of_bounds(name, *address));
        // The mark is a title, so an edit of the annotations must not earn one outside the pool.
        let allocated = self.records.get(name).into_iter().flat_map(|record| &record.confirmed);
        confirmed.extend(allocated.filter(|address| !self.is_out_of_bounds(name, **address)));
        confirmed.extend(&service.inherited);
        confirmed.into_iter().filter(|address| has_family(&request.families, *address)).collect()
    }
}
