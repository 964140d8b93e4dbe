//! Decides whether a Service may use an address, apart from port conflicts. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::request::{Object, Wanted};
use crate::vip::ObjectName;

/// The cluster and host state that restricts addresses.
#[derive(Clone, Debug, Default)]
pub(super) struct Admission {
    /// The subnets that this host is attached to.
    pub(super) subnets: BTreeSet<IpNetwork>,
    /// The status addresses of Services that vipcast does not manage.
    foreign: BTreeMap<ObjectName, Vec<IpAddr>>,
}

impl Admission {
    /// Adds or updates a Service.
    pub(super) fn see(&mut self, object: &Object, is_managed: bool) {
        let name = object.full_name();
        self.forget(&name);
        let ingress = &object.status.load_balancer.ingress;
        if !is_managed && !ingress.is_empty() {
            self.foreign.insert(name, ingress.iter().filter_map(|one| one.ip.as_ref()?.parse().ok()).collect());
        }
    }

    /// Removes a Service.
    pub(super) fn forget(&mut self, name: &ObjectName) {
        self.foreign.remove(name);
    }

    /// The subnets that have reserved addresses. Point-to-point subnets have none (RFC 3021, RFC 6164).
    fn lans(&self) -> impl Iterator<Item = &IpNetwork> {
        self.subnets.iter().filter(|subnet| subnet.prefix() < if subnet.is_ipv4() { 31 } else { 127 })
    }

    /// The broadcast addresses of this host's subnets.
    pub(super) fn broadcasts(&self) -> impl Iterator<Item = IpAddr> {
        self.lans().filter(|subnet| subnet.is_ipv4()).map(|subnet| subnet.broadcast())
    }

    /// The addresses that are not assigned to any further Service.
    pub(super) fn unavailable(&self) -> impl Iterator<Item = IpAddr> {
        self.lans().map(|subnet| subnet.network()).chain(self.foreign.values().flatten().copied())
    }

    /// Why a Service cannot use an address, as a phrase that follows the address.
    pub(super) fn refusal(&self, wanted: &Wanted, address: IpAddr) -> Option<String> {
        if self.broadcasts().any(|broadcast| broadcast == address) {
            return Some("is the broadcast address of a node's subnet".to_owned());
        }
        if wanted.ingress.contains(&address) {
            return None;
        }
        if self.lans().any(|subnet| subnet.network() == address) {
            return Some("is the network address of a node's subnet".to_owned());
        }
        let (other, _) = self.foreign.iter().find(|(_, addresses)| addresses.contains(&address))?;
        Some(format!("is assigned to {other} by another load balancer"))
    }
}
