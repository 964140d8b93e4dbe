//! The pools and advertisements that Services are served from, whichever objects declare them. Performs no I/O.

pub mod range;
mod size;

use std::collections::{BTreeMap, BTreeSet};
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};
use std::sync::Arc;

pub(crate) use crate::request::pooled::PoolId;
use vipcast_base::ip_version::IpVersion;
use vipcast_base::labels::{Labels, Selector};
use vipcast_base::peer::PeerName;
use vipcast_base::vip::Route;
use vipcast_settings::is_valid_vip;
use vipcast_wire::bgp::Communities;

/// Kubernetes' label for nodes that load balancers should avoid.
pub(crate) const EXCLUDE_LABEL: &str = "node.kubernetes.io/exclude-from-external-load-balancers";

/// Maximum number of addresses searched per range. An IPv6 range is too large to search completely.
const MAX_SEARCH: u128 = 1 << 17;

/// The pools and advertisements of a cluster. Selectors of nodes, namespaces and pools are already resolved.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Model {
    /// Ordered by name. They do not overlap.
    pub pools: Vec<AddressPool>,
    pub l2: Vec<L2Advertisement>,
    pub bgp: Vec<BgpAdvertisement>,
    /// The labels of the pools that an advertisement selects by label.
    pub(crate) selected_labels: BTreeMap<PoolId, Labels>,
    /// The IPAddressPools that exist, but are invalid and do not apply.
    pub(crate) rejected_pools: BTreeSet<PoolId>,
    /// The same for advertisements, each as `KIND NAME`.
    pub(crate) rejected_advertisements: BTreeSet<String>,
    /// The peers that advertisements list, and that no valid BGPPeer declares.
    pub(crate) unknown_peers: BTreeSet<PeerName>,
    /// The nodes that no advertisement selects because of their condition `NetworkUnavailable`.
    pub(crate) unavailable_nodes: BTreeSet<String>,
}

impl Model {
    /// The coverage of each advertisement.
    pub(crate) fn coverages(&self) -> impl Iterator<Item = &Coverage> {
        self.l2.iter().map(|l2| &l2.coverage).chain(self.bgp.iter().map(|bgp| &bgp.coverage))
    }

    /// Whether no IPAddressPool has this name.
    pub(crate) fn is_deleted(&self, name: &PoolId) -> bool {
        !self.rejected_pools.contains(name) && self.pools.iter().all(|pool| pool.name != *name)
    }

    /// The labels that a Service with an address from `pool` should record. The `recorded` ones outlast the pool.
    pub(crate) fn labels_to_record<'a>(
        &'a self,
        pool: Option<&PoolId>,
        recorded: Option<&'a Labels>,
    ) -> Option<&'a Labels> {
        match pool {
            Some(pool) if !self.is_deleted(pool) => self.selected_labels.get(pool),
            Some(_) | None => recorded,
        }
    }

    /// The pool that contains an address.
    pub(crate) fn pool_of(&self, address: IpAddr) -> Option<&AddressPool> {
        self.pools.iter().find(|pool| pool.contains(address))
    }
}

/// From the first to the last address, both of one family.
pub type Range = (IpAddr, IpAddr);

/// Addresses that Services may be given.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct AddressPool {
    pub name: PoolId,
    /// In the order in which they are searched.
    pub ranges: Vec<Range>,
    /// Whether Services that request neither this pool nor one of its addresses may be given one.
    pub(crate) auto_assign: bool,
    /// Whether IPv4 addresses that end in 0 or 255 are outside the pool.
    pub(crate) avoids_ends: bool,
    /// Whether each range is searched from its last address.
    pub(crate) is_descending: bool,
    /// `None` admits every Service, and is tried after the pools that have a scope.
    pub(crate) scope: Option<PoolScope>,
    /// The ports that Services may use at the addresses of nodes. Without any, they get no such address.
    pub node_ports: BTreeSet<u16>,
    /// Whether allocated IPv6 addresses follow a change of its prefix.
    pub(crate) renumbers: bool,
}

impl AddressPool {
    /// Whether an address is in one of the ranges, even if the pool avoids it.
    pub(crate) fn spans(&self, address: IpAddr) -> bool {
        self.ranges.iter().any(|(first, last)| (*first..=*last).contains(&address))
    }

    pub fn contains(&self, address: IpAddr) -> bool {
        self.spans(address) && !self.avoids(address)
    }

    pub fn has_family(&self, family: IpVersion) -> bool {
        self.ranges_of(family).next().is_some()
    }

    /// Whether a Service in this namespace and with these labels may be given an address.
    pub(crate) fn admits(&self, namespace: &str, labels: &Labels) -> bool {
        let Some(scope) = &self.scope else { return true };
        let has_namespace = scope.namespaces.as_ref().is_none_or(|namespaces| namespaces.contains(namespace));
        has_namespace && scope.services.matches(labels)
    }

    /// The first address of a family in search order that `is_available` accepts.
    pub(crate) fn find(&self, family: IpVersion, is_available: impl Fn(IpAddr) -> bool) -> Option<IpAddr> {
        for (first, last) in self.ranges_of(family) {
            let first = number(first);
            let last = number(last);
            for offset in 0..=(last - first).min(MAX_SEARCH) {
                let number = if self.is_descending { last - offset } else { first + offset };
                let candidate = address(number, family);
                if is_available(candidate) && !self.avoids(candidate) && is_valid_vip(candidate) {
                    return Some(candidate);
                }
            }
        }
        None
    }

    fn ranges_of(&self, family: IpVersion) -> impl Iterator<Item = Range> {
        self.ranges.iter().copied().filter(move |(first, _)| IpVersion::of(*first) == family)
    }

    fn avoids(&self, address: IpAddr) -> bool {
        self.avoids_ends && matches!(address, IpAddr::V4(v4) if matches!(v4.octets(), [.., 0 | 255]))
    }
}

/// The Services that a pool admits.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct PoolScope {
    /// The lowest is tried first, and `None` last.
    pub(crate) priority: Option<u32>,
    /// `None` admits all namespaces.
    pub(crate) namespaces: Option<BTreeSet<String>>,
    pub(crate) services: AnyOf,
}

/// Label selectors of which one has to match. An empty list matches everything.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct AnyOf(pub(crate) Vec<Selector>);

impl AnyOf {
    pub(crate) fn matches(&self, labels: &Labels) -> bool {
        self.0.is_empty() || self.0.iter().any(|selector| selector.matches(Some(labels)))
    }
}

/// The addresses that an advertisement covers, and the nodes that announce them.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(crate) struct Coverage {
    /// The advertisement, as `KIND NAME`.
    pub(crate) source: String,
    /// `None` covers every pool. A deleted pool stays listed, because Services keep its addresses.
    pub(crate) pools: Option<BTreeSet<PoolId>>,
    /// For the pools that were deleted before this process started, and that `pools` therefore lacks.
    pub(crate) pool_selectors: AnyOf,
    pub(crate) services: AnyOf,
    /// The selected nodes, without those that are excluded from load balancers or whose network is unavailable.
    pub(crate) nodes: BTreeSet<String>,
    /// The selected nodes that are left out because they have [`EXCLUDE_LABEL`].
    pub(crate) excluded_nodes: BTreeSet<String>,
}

impl Coverage {
    /// Whether any node announces the addresses that a Service with these labels has from a pool.
    pub(crate) fn covers(&self, pool: &PoolId, labels: &Labels) -> bool {
        self.has_pool(pool) && self.announces(labels)
    }

    /// Whether any node announces a Service with these labels, if its pool is covered.
    pub(crate) fn announces(&self, labels: &Labels) -> bool {
        self.services.matches(labels) && !self.nodes.is_empty()
    }

    /// Whether `ipAddressPoolSelectors` selects a pool with these labels.
    pub(crate) fn selects(&self, pool_labels: &Labels) -> bool {
        !self.pool_selectors.0.is_empty() && self.pool_selectors.matches(pool_labels)
    }

    pub(crate) fn has_pool(&self, pool: &PoolId) -> bool {
        self.pools.as_ref().is_none_or(|pools| pools.contains(pool))
    }
}

/// One node answers ARP and NDP for each covered address.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct L2Advertisement {
    pub(crate) coverage: Coverage,
    /// The interfaces that may be used, or none for any.
    pub interfaces: BTreeSet<String>,
    /// The preferred nodes. The highest sum over all advertisements ranks first.
    pub(crate) weights: BTreeMap<String, u32>,
}

/// Every eligible node advertises a route for each covered address.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct BgpAdvertisement {
    pub(crate) coverage: Coverage,
    pub(crate) length_v4: u8,
    pub(crate) length_v6: u8,
    /// `None` selects all peers.
    pub(crate) peers: Option<Arc<BTreeSet<PeerName>>>,
    pub(crate) communities: Communities,
    pub(crate) local_pref: Option<u32>,
    pub(crate) prepend: Option<u8>,
}

impl BgpAdvertisement {
    /// The route for an address.
    pub(crate) fn route(&self, address: IpAddr) -> Route {
        Route {
            prefix_length: if address.is_ipv4() { self.length_v4 } else { self.length_v6 },
            peers: self.peers.clone(),
            communities: self.communities.clone(),
            local_pref: self.local_pref,
            prepend: self.prepend,
        }
    }
}

/// An address as a number.
pub(crate) fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u32::from(v4).into(),
        IpAddr::V6(v6) => v6.into(),
    }
}

/// The address of a family that has this number.
pub(crate) fn address(number: u128, family: IpVersion) -> IpAddr {
    match u32::try_from(number) {
        Ok(number) if family == IpVersion::V4 => Ipv4Addr::from(number).into(),
        _ => Ipv6Addr::from(number).into(),
    }
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A pool that admits every Service. Each range is written as `first-last`.
    pub(crate) fn pool(name: &str, ranges: &[&str]) -> AddressPool {
        let ranges = ranges.iter().map(|range| range.split_once('-').unwrap());
        AddressPool {
            name: name.into(),
            ranges: ranges.map(|(first, last)| (first.parse().unwrap(), last.parse().unwrap())).collect(),
            auto_assign: true,
            avoids_ends: false,
            is_descending: false,
            scope: None,
            node_ports: BTreeSet::new(),
            renumbers: false,
        }
    }
}
