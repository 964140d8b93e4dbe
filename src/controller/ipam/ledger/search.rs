//! Finds the allocation of one Service among the addresses that the [`Ledger`] knows to be available.

use std::borrow::Cow;
use std::net::IpAddr;

use super::{Ledger, sharing_key_of};
use crate::pools::choice::{Applicant, Occupancy, choose};
use crate::pools::config_map::{AddressUsers, Allocation, Pool, PoolError, SearchOrder};
use crate::pools::model::Model;
use crate::pools::node_addresses::{NodePorts, NodeRefusal};
use crate::pools::renumbering::{Obstacle, Renumbering};
use crate::pools::{Pools, node_addresses};
use crate::reconcile::{ReservedBy, ServiceVerdict};
use crate::request::{AddressSource, ServiceRequest, has_family};

impl Ledger {
    /// `None` if the Service has its allocation already.
    pub(super) fn search(&self, pools: &Pools, verdict: &ServiceVerdict) -> Result<Option<Allocation>, PoolError> {
        let taken = self.taken_for(pools, verdict);
        if let Some(Renumbering { old, new: Ok(new) }) = renumbering(pools, verdict) {
            // An earlier export has been applied to a Service that was renumbered already.
            let is_own = verdict.request.former_addresses.contains(&new);
            if is_own || self.is_available(pools, verdict, &taken, new) {
                let addresses = verdict.request.addresses.iter().map(|own| if *own == old { new } else { *own });
                return Ok(Some(Allocation { addresses: addresses.collect(), interface: None }));
            }
            if !verdict.evidence.displaced.contains(&old) {
                return Err(PoolError::NotRenumbered { old, obstacle: Obstacle::Taken(new) });
            }
        }

        let result = match pools {
            Pools::ConfigMap(pool) => self.allocate_from_config_map(pool, verdict, &taken),
            Pools::Objects(model) => self.allocate_from_objects(model, verdict, &taken),
        };
        result.map_err(|error| self.explain(pools, verdict, &error).unwrap_or(error))
    }

    /// The taken addresses. That of a node which is open to this Service counts like any other.
    fn taken_for(&self, pools: &Pools, verdict: &ServiceVerdict) -> Cow<'_, AddressUsers> {
        let mut taken = Cow::Borrowed(&self.taken);
        if !pools.list_node_ports() {
            return taken;
        }
        for &address in &self.desired.node_addresses.addresses {
            if self.check_node_address(pools, verdict, address).is_err() {
                continue;
            }
            match self.known_users(address) {
                Some(users) if users.is_empty() => taken.to_mut().remove(&address),
                Some(users) => taken.to_mut().insert(address, users),
                None => continue,
            };
        }
        taken
    }

    fn check_node_address(&self, pools: &Pools, verdict: &ServiceVerdict, address: IpAddr) -> Result<(), NodeRefusal> {
        let has_ipvs = self.desired.node_addresses.has_ipvs;
        node_addresses::check(node_ports(pools, verdict, address), &verdict.request, has_ipvs)
    }

    /// Whether an address is free, or the rules of the pools let the Service share it.
    fn is_available(&self, pools: &Pools, verdict: &ServiceVerdict, taken: &AddressUsers, address: IpAddr) -> bool {
        let Some(users) = taken.get(&address) else { return true };
        let (namespace, _) = verdict.name.parts();
        match pools {
            Pools::ConfigMap(pool) => {
                pool.may_join(namespace, &verdict.request, users, |other| self.is_in_namespace(other, namespace))
            }
            Pools::Objects(_) => {
                let occupancy = Occupancy { taken, sharing_key: &|other| self.sharing_key(other) };
                applicant(verdict).is_some_and(|applicant| occupancy.is_available(applicant, address))
            }
        }
    }

    /// The more precise error, if reserved addresses and not other Services are in the way.
    fn explain(&self, pools: &Pools, verdict: &ServiceVerdict, error: &PoolError) -> Option<PoolError> {
        let on_nodes = &self.desired.node_addresses.addresses;
        let key = match error {
            PoolError::InUse { address } if on_nodes.contains(address) => {
                let refusal = self.check_node_address(pools, verdict, *address).err()?;
                return Some(PoolError::RequestedOnNode { address: *address, refusal });
            }
            PoolError::NoFreeAddress { key, .. } | PoolError::Exhausted { key } => key.clone(),
            _ => return None,
        };
        let pool = pools.named(&key)?;
        let is_candidate = |address: IpAddr| {
            let is_missing = verdict.addresses.iter().all(|own| own.is_ipv6() != address.is_ipv6());
            pool.contains(address) && is_missing && has_family(&verdict.request.families, address)
        };

        for &address in on_nodes.iter().filter(|address| is_candidate(**address)) {
            if let Err(refusal) = self.check_node_address(pools, verdict, address) {
                return Some(PoolError::OnlyOnNodes { key, address, refusal });
            }
        }
        if self.users.keys().chain(self.reserved_by.keys()).any(|address| pool.contains(*address)) {
            return None;
        }
        let (&address, reserved_by) = self.desired.reserved.iter().find(|(address, _)| is_candidate(**address))?;
        let owner = match reserved_by {
            ReservedBy::Node => "belongs to a node or another host",
            other => other.phrase(),
        };
        Some(PoolError::OnlyReserved { key, address, owner })
    }

    fn allocate_from_objects(
        &self,
        model: &Model,
        verdict: &ServiceVerdict,
        taken: &AddressUsers,
    ) -> Result<Option<Allocation>, PoolError> {
        let Some(mut applicant) = applicant(verdict) else { return Ok(None) };
        // A list of nodes has no address that the Service could keep.
        let without_status;
        if verdict.lists_nodes() {
            without_status = ServiceRequest { addresses: Vec::new(), ingress: Vec::new(), ..applicant.request.clone() };
            applicant.request = &without_status;
        }
        let sharing_key = |other: &ServiceRequest| self.sharing_key(other);
        let addresses = choose(model, applicant, &Occupancy { taken, sharing_key: &sharing_key })?;

        let is_stored = applicant.is_recorded(model) && addresses == verdict.request.ingress;
        if is_stored {
            return Ok(None);
        }
        Ok(Some(Allocation { addresses, interface: None }))
    }

    fn sharing_key(&self, request: &ServiceRequest) -> Option<&str> {
        sharing_key_of(self.verdict_of(&request.uid)?)
    }

    fn is_in_namespace(&self, request: &ServiceRequest, namespace: &str) -> bool {
        self.names_by_uid.get(&request.uid).is_some_and(|name| name.parts().0 == namespace)
    }

    fn allocate_from_config_map(
        &self,
        pool: &Pool,
        verdict: &ServiceVerdict,
        taken: &AddressUsers,
    ) -> Result<Option<Allocation>, PoolError> {
        let request = &verdict.request;
        let (namespace, _) = verdict.name.parts();
        let is_in_namespace = |other: &ServiceRequest| self.is_in_namespace(other, namespace);
        // The usual next address may be that of the next Service in the backup, which would be displaced in turn.
        let order = if verdict.evidence.displaced.is_empty() { SearchOrder::Configured } else { SearchOrder::Reversed };
        let allocation =
            pool.allocate_in_order(order, namespace, request, &verdict.addresses, taken, is_in_namespace)?;
        let is_stored = request.address_source == AddressSource::Explicit
            && self.annotated_addresses.get(&request.uid) == Some(&allocation.addresses);
        if is_stored {
            return Ok(None);
        }
        Ok(Some(allocation))
    }
}

/// `None` unless the pools are MetalLB's objects.
fn applicant(verdict: &ServiceVerdict) -> Option<Applicant<'_>> {
    let (namespace, _) = verdict.name.parts();
    let pool_request = verdict.pool_request.as_deref()?;
    Some(Applicant { namespace, request: &verdict.request, pool_request, admitted: &verdict.addresses })
}

/// The ports that a Service may use at a node's address. `None` if no pool of the Service contains that.
fn node_ports(pools: &Pools, verdict: &ServiceVerdict, address: IpAddr) -> Option<NodePorts> {
    let (namespace, _) = verdict.name.parts();
    match pools {
        Pools::ConfigMap(pool) => pool.node_ports(namespace, address),
        Pools::Objects(model) => model.node_ports(namespace, &verdict.pool_request.as_ref()?.labels, address),
    }
}

/// The address of a Service that has to follow the prefix of its pool.
pub(crate) fn renumbering(pools: &Pools, verdict: &ServiceVerdict) -> Option<Renumbering> {
    if verdict.lists_nodes() {
        return None;
    }
    let (namespace, _) = verdict.name.parts();
    match pools {
        Pools::ConfigMap(pool) => pool.renumbering(namespace, &verdict.request),
        Pools::Objects(model) => applicant(verdict)?.renumbering(model),
    }
}
