//! Tells the addresses that kube-vip has left with a subnet's prefix length from the node's own.
//!
//! Both can be deprecated. kube-vip's are also lasting, unlike those of an expired prefix, and have a length from
//! `vip_subnet`. An address on which the node may depend counts as its own.

use std::net::IpAddr;

use super::{Address, Link, Rank, is_routable};
use vipcast_base::vip::KubeVipMasks;

impl Link {
    /// The addresses that kube-vip may have left with a shorter prefix than a host's.
    pub(crate) fn kube_vip_leftovers(&self, masks: &KubeVipMasks) -> impl Iterator<Item = IpAddr> {
        self.leftovers(masks).map(|address| address.network.ip())
    }

    /// Those of them that a Service may take. No administrator has named such an address as a VIP, and one outside the
    /// link's subnets may be the node's own in a second subnet.
    pub fn kube_vip_service_leftovers(&self, masks: &KubeVipMasks) -> impl Iterator<Item = IpAddr> {
        let is_certain = |address: &&Address| self.is_local_only() || self.preferred_beside(address).next().is_some();
        self.leftovers(masks).filter(is_certain).map(|address| address.network.ip())
    }

    fn leftovers(&self, masks: &KubeVipMasks) -> impl Iterator<Item = &Address> {
        let candidates = self.addresses.iter().filter(|address| address.has_kube_vip_form);
        candidates.filter(|address| self.has_mask(address, masks) && self.is_dispensable(address))
    }

    fn has_mask(&self, address: &Address, masks: &KubeVipMasks) -> bool {
        let length = address.network.prefix();
        let is_subnet_length = || self.preferred_beside(address).any(|own| own.network.prefix() == length);
        masks.lengths.contains(&length) || (masks.has_auto && is_subnet_length())
    }

    /// Whether the node stays attached to this link without the address.
    fn is_dispensable(&self, address: &Address) -> bool {
        let has_same_family = |own: &Address| own.network.is_ipv4() == address.network.is_ipv4();
        self.preferred().any(has_same_family) || self.is_local_only()
    }

    /// The routable addresses that are not deprecated.
    fn preferred(&self) -> impl Iterator<Item = &Address> {
        let usable = self.addresses.iter().filter(|own| !matches!(own.rank, Rank::Unusable | Rank::Deprecated));
        usable.filter(|own| !own.is_vip && is_routable(&own.network.ip()))
    }

    /// Those of them in the subnet of `address`.
    fn preferred_beside(&self, address: &Address) -> impl Iterator<Item = &Address> {
        let subnet = address.network;
        self.preferred().filter(move |own| subnet.contains(own.network.ip()))
    }
}
