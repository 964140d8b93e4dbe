//! Chooses the addresses of a Service from MetalLB's IPAddressPools. Performs no I/O.
//!
//! A Service keeps its addresses until its owner asks for others. Only a pool that is marked for it renumbers them.

use std::net::IpAddr;

use super::config_map::{AddressUsers, PoolError};
use super::model::{AddressPool, Model, PoolId};
use super::renumbering::Renumbering;
use crate::request::ServiceRequest;
use crate::request::pooled::{PoolRequest, RequestedAddresses};
use vipcast_base::ip_version::IpVersion;

/// A Service that may need an allocation.
#[derive(Clone, Copy)]
pub(crate) struct Applicant<'a> {
    pub(crate) namespace: &'a str,
    pub(crate) request: &'a ServiceRequest,
    pub(crate) pool_request: &'a PoolRequest,
    /// The addresses in its status at which it is served.
    pub(crate) admitted: &'a [IpAddr],
}

impl Applicant<'_> {
    /// The pool of the addresses in the status, even if it no longer contains them.
    pub(crate) fn current_pool<'a>(&'a self, model: &'a Model) -> Option<&'a PoolId> {
        let first = self.request.addresses.first()?;
        let containing = model.pool_of(*first).map(|pool| &pool.name);
        containing.or(self.pool_request.allocated_from.as_ref())
    }

    /// The address that has to follow the prefix of its pool. A request for other addresses takes precedence.
    pub(crate) fn renumbering(&self, model: &Model) -> Option<Renumbering> {
        let name = self.current_pool(model)?;
        let pool = model.pools.iter().find(|pool| pool.renumbers && pool.name == *name)?;
        // The Service's author can write the name of any pool into the annotation.
        if check_admission(pool, *self).is_err() || self.requests_other_pool(model) {
            return None;
        }
        Renumbering::of(pool, self.request)
    }

    /// Whether the annotations describe the right pool for the addresses in the status.
    pub(crate) fn is_recorded(&self, model: &Model) -> bool {
        let pool = self.current_pool(model);
        let labels = self.pool_request.pool_labels.as_ref();
        let has_name = self.has_requested_pool() || pool == self.pool_request.allocated_from.as_ref();
        has_name && model.labels_to_record(pool, labels) == labels
    }

    /// Whether the addresses were allocated from the requested pool. A split or a renaming may have left them to
    /// another pool since. The annotation then stays, because it is all that shows that the request was granted.
    fn has_requested_pool(&self) -> bool {
        let PoolRequest { pool, allocated_from, .. } = self.pool_request;
        pool.is_some() && pool == allocated_from
    }

    /// The address in `spec.loadBalancerIP`, if it is taken for an overridden allocation. It is if the Service runs at
    /// another address of the pools. Outside them, the Service has nothing to lose.
    pub(crate) fn overridden(&self, model: &Model) -> Option<IpAddr> {
        let RequestedAddresses::Exactly(requested) = &self.pool_request.addresses else { return None };
        let is_at_stake = |own: &IpAddr| !requested.contains(own) && model.pool_of(*own).is_some();
        let stays = self.pool_request.may_be_overridden && self.request.addresses.iter().any(is_at_stake);
        if stays { requested.first().copied() } else { None }
    }

    /// Whether [`choose`] may have another result than the present one.
    pub(crate) fn needs_allocation(&self, model: &Model) -> bool {
        let Self { request, pool_request, admitted, .. } = *self;
        let has_other_addresses = match &pool_request.addresses {
            RequestedAddresses::Invalid => return false,
            RequestedAddresses::Exactly(_) if self.overridden(model).is_some() => return false,
            RequestedAddresses::Exactly(requested) => !self.has_exactly(requested),
            RequestedAddresses::Any => request.addresses.len() < self.families().len(),
        };
        let has_refused_address = admitted != request.ingress;
        has_other_addresses || has_refused_address || !self.is_recorded(model) || self.requests_other_pool(model)
    }

    fn has_exactly(&self, addresses: &[IpAddr]) -> bool {
        let present = &self.request.addresses;
        present.len() == addresses.len() && addresses.iter().all(|address| present.contains(address))
    }

    fn requests_other_pool(&self, model: &Model) -> bool {
        let Some(requested) = &self.pool_request.pool else { return false };
        Some(requested) != self.current_pool(model) && !self.has_requested_pool()
    }

    /// The IP families, the primary one first.
    fn families(&self) -> &[IpVersion] {
        // A Service that lists none gets IPv4.
        if self.request.families.is_empty() { &[IpVersion::V4] } else { &self.request.families }
    }
}

/// The addresses that are in use.
pub(crate) struct Occupancy<'a> {
    pub(crate) taken: &'a AddressUsers,
    /// Looks up the `allow-shared-ip` annotation of a user of an address.
    pub(crate) sharing_key: &'a dyn Fn(&ServiceRequest) -> Option<&'a str>,
}

impl Occupancy<'_> {
    /// Whether an address is free, or its users may share it with the applicant.
    pub(crate) fn is_available(&self, applicant: Applicant<'_>, address: IpAddr) -> bool {
        let Some(users) = self.taken.get(&address) else { return true };
        // The users are unknown, so the address cannot be shared.
        if users.is_empty() {
            return false;
        }
        let mut others = users.iter().filter(|user| user.uid != applicant.request.uid);
        others.all(|other| self.may_share(applicant, other))
    }

    /// Services share an address only if both ask for it with the same key.
    fn may_share(&self, applicant: Applicant<'_>, other: &ServiceRequest) -> bool {
        let Some(key) = applicant.pool_request.sharing_key.as_deref() else { return false };
        (self.sharing_key)(other) == Some(key) && applicant.request.can_share_with(other)
    }

    /// Whether the applicant has lost an address to a Service that uses one of its ports.
    fn is_lost(&self, applicant: Applicant<'_>, address: IpAddr) -> bool {
        let Applicant { request, admitted, .. } = applicant;
        let mut others = self.taken.get(&address).into_iter().flatten().filter(|user| user.uid != request.uid);
        !admitted.contains(&address) && others.any(|other| other.has_port_of(request))
    }
}

/// The addresses that a Service should have: those that it has or requests if possible, and otherwise new ones.
pub(crate) fn choose(
    model: &Model,
    applicant: Applicant<'_>,
    occupancy: &Occupancy<'_>,
) -> Result<Vec<IpAddr>, PoolError> {
    let mut kept = applicant.request.addresses.clone();
    kept.retain(|address| !occupancy.is_lost(applicant, *address));
    let keeps_pool = !kept.is_empty() && !applicant.requests_other_pool(model);

    match &applicant.pool_request.addresses {
        // A mistake in the request must not take the present addresses away.
        RequestedAddresses::Invalid => Ok(applicant.request.ingress.clone()),
        RequestedAddresses::Exactly(_) if applicant.overridden(model).is_some() => {
            Ok(applicant.request.ingress.clone())
        }
        RequestedAddresses::Exactly(requested) => {
            // Addresses that it has already are not checked again, so an edit of the pools cannot revoke them.
            if keeps_pool && kept.len() == requested.len() && applicant.has_exactly(requested) {
                return Ok(kept);
            }
            check_request(model, applicant, occupancy, requested, &kept)?;
            Ok(requested.clone())
        }
        RequestedAddresses::Any if keeps_pool => Ok(add_missing_families(model, applicant, occupancy, kept)),
        RequestedAddresses::Any => allocate(model, applicant, occupancy),
    }
}

/// Checks that a Service may have the addresses that it requests. It has the `kept` ones already.
fn check_request(
    model: &Model,
    applicant: Applicant<'_>,
    occupancy: &Occupancy<'_>,
    requested: &[IpAddr],
    kept: &[IpAddr],
) -> Result<(), PoolError> {
    let has_all = |pool: &&AddressPool| requested.iter().all(|address| pool.contains(*address));
    let Some(pool) = model.pools.iter().find(has_all) else {
        let addresses: Vec<String> = requested.iter().map(ToString::to_string).collect();
        return Err(PoolError::OutsidePools { addresses: addresses.join(",") });
    };
    if let Some(named) = &applicant.pool_request.pool
        && *named != pool.name
    {
        return Err(PoolError::OtherPool { key: pool.name.to_string(), named: named.to_string() });
    }
    check_admission(pool, applicant)?;

    let mut new_addresses = requested.iter().filter(|address| !kept.contains(address));
    match new_addresses.find(|address| !occupancy.is_available(applicant, **address)) {
        Some(address) => Err(PoolError::InUse { address: *address }),
        None => Ok(()),
    }
}

fn check_admission(pool: &AddressPool, applicant: Applicant<'_>) -> Result<(), PoolError> {
    if pool.admits(applicant.namespace, &applicant.pool_request.labels) {
        return Ok(());
    }
    Err(PoolError::NotAdmitted { key: pool.name.to_string() })
}

/// Adds the missing families to the addresses that a Service keeps, as far as their pool has them.
fn add_missing_families(
    model: &Model,
    applicant: Applicant<'_>,
    occupancy: &Occupancy<'_>,
    mut kept: Vec<IpAddr>,
) -> Vec<IpAddr> {
    let Some(pool) = kept.first().and_then(|address| model.pool_of(*address)) else { return kept };
    if check_admission(pool, applicant).is_err() {
        return kept;
    }
    for &family in applicant.families() {
        if kept.iter().all(|address| IpVersion::of(*address) != family) {
            kept.extend(pool.find(family, |address| occupancy.is_available(applicant, address)));
        }
    }
    kept
}

/// New addresses, from the requested pool or else from the first that has any.
fn allocate(model: &Model, applicant: Applicant<'_>, occupancy: &Occupancy<'_>) -> Result<Vec<IpAddr>, PoolError> {
    if let Some(name) = &applicant.pool_request.pool {
        let pool = model.pools.iter().find(|pool| pool.name == *name);
        let pool = pool.ok_or_else(|| PoolError::Unknown { named: name.to_string() })?;
        check_admission(pool, applicant)?;
        return allocate_from(&[pool], applicant, occupancy)
            .ok_or_else(|| exhaustion_error(&[pool], applicant, occupancy));
    }

    let mut candidates: Vec<&AddressPool> = model.pools.iter().filter(|pool| pool.auto_assign).collect();
    candidates.retain(|pool| check_admission(pool, applicant).is_ok());
    // The sort is stable, so pools of equal priority stay in the order of their names.
    candidates.sort_by_key(|pool| rank_of(pool));

    // Unscoped pools are tried only if no scoped pool has an acceptable address, even of a single family.
    let mut tiers = candidates.chunk_by(|first, second| first.scope.is_some() == second.scope.is_some());
    let allocated = tiers.find_map(|tier| allocate_from(tier, applicant, occupancy));
    allocated.ok_or_else(|| exhaustion_error(&candidates, applicant, occupancy))
}

/// The order in which pools are tried. The derived order puts the earlier variant first.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
enum Rank {
    /// The pool admits only some Services, and has a priority. The lowest comes first.
    Priority(u32),
    /// The pool admits only some Services.
    Scoped,
    Unscoped,
}

fn rank_of(pool: &AddressPool) -> Rank {
    match &pool.scope {
        Some(scope) => scope.priority.map_or(Rank::Scoped, Rank::Priority),
        None => Rank::Unscoped,
    }
}

/// Addresses from the first of `pools` that has them. All addresses of a Service come from one pool. One with both
/// families is preferred, then one with the primary family.
fn allocate_from(pools: &[&AddressPool], applicant: Applicant<'_>, occupancy: &Occupancy<'_>) -> Option<Vec<IpAddr>> {
    let families = applicant.families();
    let mut acceptable = vec![families];
    if applicant.request.allows_single_stack && families.len() > 1 {
        acceptable.extend(families.chunks(1));
    }

    for families in acceptable {
        for pool in pools {
            if let Some(mut addresses) = find_for_each_family(pool, families, applicant, occupancy) {
                // IPv4 comes first.
                addresses.sort_unstable();
                return Some(addresses);
            }
        }
    }
    None
}

/// An available address for each of the `families`. `None` if the pool lacks any of them.
fn find_for_each_family(
    pool: &AddressPool,
    families: &[IpVersion],
    applicant: Applicant<'_>,
    occupancy: &Occupancy<'_>,
) -> Option<Vec<IpAddr>> {
    let mut addresses = Vec::new();
    for &family in families {
        let address = pool.find(family, |address| occupancy.is_available(applicant, address))?;
        addresses.push(address);
    }
    Some(addresses)
}

/// Why none of `pools` has addresses for a Service.
fn exhaustion_error(pools: &[&AddressPool], applicant: Applicant<'_>, occupancy: &Occupancy<'_>) -> PoolError {
    let Some(pool) = pools.first() else { return PoolError::NoCandidate };
    let key = pool.name.to_string();
    for &family in applicant.families() {
        if !pool.has_family(family) {
            return PoolError::NoRange { key, family };
        }
        if pool.find(family, |address| occupancy.is_available(applicant, address)).is_none() {
            return PoolError::NoFreeAddress { key, family };
        }
    }
    PoolError::Exhausted { key }
}

#[cfg(test)]
mod tests;
