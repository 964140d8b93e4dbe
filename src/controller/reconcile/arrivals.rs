//! Judges an allocation that a Service does not hold, as after a restore, a copy or an absence. Performs no I/O.
//!
//! Such an address is only a preference. It is *displaced*, so that the allocator replaces it, if it is outside the
//! pools, or another Service has it and the two cannot share it. Only a copy waits for a Service of its own namespace.

use std::net::IpAddr;

use serde_json::json;

use super::ServiceCache;
use super::addresses::AdmittedService;
use crate::pools::config_map::permits::Permit;
use crate::request::{AddressSource, ServiceRequest, has_family};
use vipcast_base::annotations::{ADDRESSES, VIP_HOST};
use vipcast_base::vip::ObjectName;

/// What is known about the origin of a Service's address.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Origin {
    /// The Service requests or holds it, or the origin cannot be judged.
    Settled,
    /// The Service has arrived with it, and another one in its namespace has it, as during a rename.
    Namespace,
    /// The Service has arrived with it.
    Elsewhere,
    /// The Service has returned it to the pool, and has come back.
    Released,
}

impl ServiceCache {
    /// `users` are the Services that have the address. Nothing can be judged without status updates, or without pools.
    pub(super) fn origin(&self, name: &ObjectName, address: IpAddr, users: &[&ObjectName]) -> Origin {
        let is_unconfirmed = self.records.get(name).is_some_and(|record| record.is_unconfirmed(address));
        if !is_unconfirmed || !self.config.writes_status || !self.admission.pool.has_pools() {
            return Origin::Settled;
        }
        if self.released_addresses(name).contains(&address) {
            return Origin::Released;
        }
        // Another program may have cleared the whole status.
        if self.titles.of(name).any(|title| title == address) {
            return Origin::Settled;
        }
        let (namespace, _) = name.parts();
        let mut holders = users.iter().copied().chain(self.admission.foreign_users(address));
        if holders.any(|holder| holder.parts().0 == namespace) { Origin::Namespace } else { Origin::Elsewhere }
    }

    pub(super) fn released_addresses(&self, name: &ObjectName) -> &[IpAddr] {
        self.records.get(name).map_or(&[], |record| &record.released)
    }

    /// Whether the ConfigMap could have given a Service an address that these `users` have.
    pub(super) fn could_allocate(&self, name: &ObjectName, address: IpAddr, users: &[&ObjectName]) -> bool {
        let pool = &self.admission.pool;
        let (namespace, _) = name.parts();
        // In strict mode, only the pool of the namespace counts. An invalid one might contain the address.
        let is_outside = pool.lacks(address) || (pool.is_strict() && pool.excludes(namespace, address));
        let is_from_here = self.released_addresses(name).contains(&address);
        if is_outside && !is_from_here && !pool.permits_address(Permit::Addresses, name, address) {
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
        let is_allocated = |address| self.records.get(name).is_some_and(|record| record.addresses.contains(&address));
        let assigned = request.addresses.iter().copied().filter(|address| request.ingress.contains(address));
        let mut confirmed: Vec<IpAddr> =
            assigned.filter(|_| request.is_status_ours).chain(self.titles.of(name)).collect();
        confirmed.retain(|address| is_allocated(*address) || self.is_out_of_bounds(name, *address));
        confirmed.extend(&service.inherited);
        self.markable(request, &confirmed)
    }

    /// Those of `addresses` for which the status of a Service can have a mark.
    pub(super) fn markable(&self, request: &ServiceRequest, addresses: &[IpAddr]) -> Box<[IpAddr]> {
        // The status of an ignored or deleted Service is written only once.
        let is_left_alone = request.address_source == AddressSource::Withdrawn && !request.is_status_ours;
        if self.config.pool.is_none() || is_left_alone {
            return Box::default();
        }
        addresses.iter().copied().filter(|address| has_family(&request.families, *address)).collect()
    }

    /// The remedy for a Service that has no address, because the one that it names is refused. `None` if no pool can help.
    pub(super) fn copy_remedy(&self, service: &AdmittedService<'_>) -> Option<String> {
        if !service.request.ingress.is_empty() || !self.admission.pool.has_pools() {
            return None;
        }
        let (namespace, name) = service.name.parts();
        let annotations = json!({ADDRESSES: null, VIP_HOST: null});
        let patch = json!({"metadata": {"annotations": annotations}, "spec": {"loadBalancerIP": null}});
        Some(format!(
            "choose a different address, or wait until this one is free; to get one from the pool, run: \
             kubectl -n {namespace} patch service {name} --type merge -p '{patch}'"
        ))
    }
}
