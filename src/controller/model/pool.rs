//! The addresses of a pool.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{AddressPool, Range};
use crate::ownership::placement::hints::Labels;
use crate::settings::is_valid_vip;

/// Maximum number of addresses searched per range. An IPv6 range is too large to search completely.
const MAX_SEARCH: u128 = 1 << 17;

impl AddressPool {
    /// Whether an address is in one of the ranges, even if the pool avoids it.
    pub(crate) fn spans(&self, address: IpAddr) -> bool {
        self.ranges.iter().any(|(first, last)| (*first..=*last).contains(&address))
    }

    pub(crate) fn contains(&self, address: IpAddr) -> bool {
        self.spans(address) && !self.avoids(address)
    }

    pub(crate) fn has_family(&self, is_v6: bool) -> bool {
        self.ranges_of(is_v6).next().is_some()
    }

    /// Whether a Service in this namespace and with these labels may be given an address.
    pub(crate) fn admits(&self, namespace: &str, labels: &Labels) -> bool {
        let Some(scope) = &self.scope else { return true };
        let has_namespace = scope.namespaces.as_ref().is_none_or(|namespaces| namespaces.contains(namespace));
        has_namespace && scope.services.matches(labels)
    }

    /// The first address of a family in search order that `is_available` accepts.
    pub(crate) fn find(&self, is_v6: bool, is_available: impl Fn(IpAddr) -> bool) -> Option<IpAddr> {
        for (first, last) in self.ranges_of(is_v6) {
            let first = number(first);
            let last = number(last);
            for offset in 0..=(last - first).min(MAX_SEARCH) {
                let number = if self.is_descending { last - offset } else { first + offset };
                let candidate = address(number, is_v6);
                if is_available(candidate) && !self.avoids(candidate) && is_valid_vip(candidate) {
                    return Some(candidate);
                }
            }
        }
        None
    }

    pub(super) fn ranges_of(&self, is_v6: bool) -> impl Iterator<Item = Range> {
        self.ranges.iter().copied().filter(move |(first, _)| first.is_ipv6() == is_v6)
    }

    fn avoids(&self, address: IpAddr) -> bool {
        self.avoids_ends && matches!(address, IpAddr::V4(v4) if matches!(v4.octets(), [.., 0 | 255]))
    }
}

/// Warns of a CIDR such as `10.0.0.200/24`, whose addresses begin below the one that is written.
#[cfg(feature = "daemon")]
pub(crate) fn host_bits_warning(entry: &str) -> Option<String> {
    let cidr: ipnetwork::IpNetwork = entry.trim().parse().ok()?;
    let (written, first, last) = (cidr.ip(), cidr.network(), cidr.broadcast());
    if written == first {
        return None;
    }
    let length = cidr.prefix();
    Some(format!(
        "{cidr} covers {first}-{last}, including the addresses below {written}; write a range such as \
         {written}-{last}, or {first}/{length} for all of them"
    ))
}

/// An address as a number.
pub(crate) fn number(address: IpAddr) -> u128 {
    match address {
        IpAddr::V4(v4) => u32::from(v4).into(),
        IpAddr::V6(v6) => v6.into(),
    }
}

/// The address of a family that has this number.
pub(crate) fn address(number: u128, is_v6: bool) -> IpAddr {
    match u32::try_from(number) {
        Ok(number) if !is_v6 => Ipv4Addr::from(number).into(),
        _ => Ipv6Addr::from(number).into(),
    }
}

#[cfg(test)]
pub(in crate::controller) mod tests {
    use super::*;

    /// A pool that admits every Service. Each range is written as `first-last`.
    pub(in crate::controller) fn pool(name: &str, ranges: &[&str]) -> AddressPool {
        let ranges = ranges.iter().map(|range| range.split_once('-').unwrap());
        AddressPool {
            name: name.into(),
            ranges: ranges.map(|(first, last)| (first.parse().unwrap(), last.parse().unwrap())).collect(),
            auto_assign: true,
            avoids_ends: false,
            is_descending: false,
            scope: None,
        }
    }
}
