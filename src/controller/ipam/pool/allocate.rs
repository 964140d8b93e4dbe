//! Chooses the addresses of a Service from the pool of its namespace.

use std::net::IpAddr;

use super::{AddressUsers, Allocation, BY_DHCP, INTERFACE, Pool, PoolError};
use crate::controller::model::AddressPool;
use crate::controller::request::{AddressSource, ServiceRequest, family_name};

impl Pool {
    /// Chooses addresses for a Service that already has the `assigned` ones. In strict mode, it shares an address only
    /// with Services for which `is_in_namespace` is true.
    pub(crate) fn allocate(
        &self,
        namespace: &str,
        request: &ServiceRequest,
        assigned: &[IpAddr],
        taken: &AddressUsers,
        is_in_namespace: impl Fn(&ServiceRequest) -> bool,
    ) -> Result<Allocation, PoolError> {
        // An update of an existing allocation keeps its addresses and interface, even if the pool has changed.
        let is_update = request.address_source == AddressSource::Explicit && !assigned.is_empty();
        if is_update && assigned.len() >= request.families.len() {
            return Ok(Allocation { addresses: assigned.to_vec(), interface: None });
        }

        let interface =
            if is_update { None } else { self.setting(namespace, INTERFACE).map(|(_, name)| name.to_owned()) };
        let pool = self.for_namespace(namespace)?;
        let is_v6_primary = request.families.first() == Some(&true);
        if pool.ranges == [BY_DHCP] && !is_update && !is_v6_primary {
            // The unspecified IPv4 address makes the Service request one from a DHCP server.
            let (unspecified, _) = BY_DHCP;
            return Ok(Allocation { addresses: vec![unspecified], interface });
        }

        // A Service that lists no family gets that of the pool's first range.
        let families = match &request.families[..] {
            [] => vec![pool.ranges.first().is_some_and(|(first, _)| first.is_ipv6())],
            families => families.to_vec(),
        };
        let search = AddressSearch {
            pool: &pool,
            request,
            assigned,
            taken,
            is_update,
            may_share: self.may_share(namespace),
            is_allowed_user: &|other| !self.is_strict() || is_in_namespace(other),
        };
        let mut addresses = search.find_for_families(&families)?;

        // The first address selects the lease, so the families keep their order.
        addresses.sort_by_key(|address| family_position(&request.addresses, *address));
        Ok(Allocation { addresses, interface })
    }
}

/// The position of an address's family among the `earlier` addresses. A new family comes last.
fn family_position(earlier: &[IpAddr], address: IpAddr) -> usize {
    earlier.iter().position(|old| old.is_ipv6() == address.is_ipv6()).unwrap_or(earlier.len())
}

/// The search for the addresses of one Service in one pool.
struct AddressSearch<'a> {
    pool: &'a AddressPool,
    request: &'a ServiceRequest,
    /// The addresses that the Service has already.
    assigned: &'a [IpAddr],
    taken: &'a AddressUsers,
    /// Whether the assigned addresses stay even if they are outside the pool.
    is_update: bool,
    /// Whether the ConfigMap lets Services share addresses.
    may_share: bool,
    /// Whether strict mode lets the Service share an address with this one.
    is_allowed_user: &'a dyn Fn(&ServiceRequest) -> bool,
}

impl AddressSearch<'_> {
    /// One address for each of the `families`, in which `true` stands for IPv6.
    fn find_for_families(&self, families: &[bool]) -> Result<Vec<IpAddr>, PoolError> {
        let may_lack_family = self.request.allows_single_stack && families.len() > 1;
        let key = self.pool.name.to_string();
        let mut addresses = Vec::new();
        for &is_v6 in families {
            let family = family_name(is_v6);
            match self.find_for_family(is_v6) {
                Some(address) => addresses.push(address),
                None if may_lack_family => {}
                None if !self.pool.has_family(is_v6) => return Err(PoolError::NoRange { key, family }),
                None => return Err(PoolError::NoFreeAddress { key, family }),
            }
        }
        if addresses.is_empty() {
            return Err(PoolError::Exhausted { key });
        }
        Ok(addresses)
    }

    /// In order of preference: the assigned address, the one in the status, a shared one, and a free one.
    fn find_for_family(&self, is_v6: bool) -> Option<IpAddr> {
        self.find_assigned(is_v6)
            .or_else(|| self.find_in_status(is_v6))
            .or_else(|| self.find_shareable(is_v6))
            .or_else(|| self.pool.find(is_v6, |address| !self.taken.contains_key(&address)))
    }

    fn find_assigned(&self, is_v6: bool) -> Option<IpAddr> {
        let mut assigned = self.assigned.iter().copied().filter(|address| address.is_ipv6() == is_v6);
        assigned.find(|address| self.is_update || self.pool.spans(*address))
    }

    /// A free address in the status. The annotation may have been lost when the Service was replaced.
    fn find_in_status(&self, is_v6: bool) -> Option<IpAddr> {
        let mut in_status = self.request.ingress.iter().copied();
        in_status.find(|address| self.is_in_pool(*address, is_v6) && !self.taken.contains_key(address))
    }

    /// An address that the Service can share with all of its users.
    fn find_shareable(&self, is_v6: bool) -> Option<IpAddr> {
        if !self.may_share {
            return None;
        }
        for (&address, users) in self.taken {
            // An empty list means that the users are unknown.
            if !self.is_in_pool(address, is_v6) || users.is_empty() {
                continue;
            }
            if users.iter().all(|user| self.request.can_share_with(user) && (self.is_allowed_user)(user)) {
                return Some(address);
            }
        }
        None
    }

    fn is_in_pool(&self, address: IpAddr, is_v6: bool) -> bool {
        address.is_ipv6() == is_v6 && self.pool.spans(address)
    }
}
