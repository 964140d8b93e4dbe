//! Encodes addresses, networks and ports as the elements of nftables sets.

use std::collections::BTreeSet;
use std::net::IpAddr;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::batch::{Batch, Interval, KeyType};
use super::expr::octets;
use vipcast_base::ip_version::IpVersion;

/// The name of a set that exists once per family, such as `nodes4`.
pub(super) fn family_set_name(name: &str, family: IpVersion) -> String {
    match family {
        IpVersion::V4 => format!("{name}4"),
        IpVersion::V6 => format!("{name}6"),
    }
}

/// Adds a set with the `addresses` of one family. With a `lifetime`, they expire from it.
pub(super) fn add_addresses<'a>(
    batch: &mut Batch,
    name: &str,
    family: IpVersion,
    addresses: impl Iterator<Item = &'a IpAddr>,
    lifetime: Option<Duration>,
) {
    let keys: Vec<_> = addresses.copied().filter(|address| IpVersion::of(*address) == family).map(octets).collect();
    batch.add_expiring_set(name, KeyType::address(family), &keys, lifetime);
}

/// Adds `address` to the set `name` of its family, or deletes it.
pub(super) fn put_address(batch: &mut Batch, name: &str, address: IpAddr, is_member: bool) {
    batch.put_element(&family_set_name(name, IpVersion::of(address)), &octets(address), is_member);
}

/// Adds an interval set with the `networks` of one family.
pub(super) fn add_networks(batch: &mut Batch, name: &str, family: IpVersion, networks: &BTreeSet<IpNetwork>) {
    batch.add_interval_set(name, KeyType::address(family), &intervals(family, networks));
}

/// Adds a set of protocol numbers with destination ports.
pub(super) fn add_ports(batch: &mut Batch, name: &str, ports: &BTreeSet<(u8, u16)>) {
    let keys: Vec<_> = ports.iter().map(|&(protocol, port)| port_key(protocol, port)).collect();
    batch.add_set(name, KeyType::PROTOCOL_AND_PORT, &keys);
}

/// Each part of a concatenated key is padded to four octets.
pub(super) fn port_key(protocol: u8, port: u16) -> Vec<u8> {
    let [high, low] = port.to_be_bytes();
    vec![protocol, 0, 0, 0, high, low, 0, 0]
}

/// The address ranges of the networks. The kernel rejects overlapping ranges, so they are merged.
pub(super) fn intervals(family: IpVersion, networks: &BTreeSet<IpNetwork>) -> Vec<Interval> {
    let of_family = networks.iter().filter(|network| IpVersion::of(network.ip()) == family);
    let ranges: BTreeSet<(u128, u128)> = of_family.copied().map(address_range).collect();

    let mut intervals = Vec::new();
    for (first, last) in merge_ranges(ranges) {
        let Some(start) = address_key(family, first) else { continue };
        let end = last.checked_add(1).and_then(|next| address_key(family, next));
        intervals.push(Interval { first: start, end });
    }
    intervals
}

/// The first and the last address of a network.
fn address_range(network: IpNetwork) -> (u128, u128) {
    match network {
        IpNetwork::V4(v4) => (u128::from(v4.network().to_bits()), u128::from(v4.broadcast().to_bits())),
        IpNetwork::V6(v6) => (v6.network().to_bits(), v6.broadcast().to_bits()),
    }
}

/// Joins the ranges that overlap or are adjacent.
fn merge_ranges(ranges: BTreeSet<(u128, u128)>) -> Vec<(u128, u128)> {
    let mut merged: Vec<(u128, u128)> = Vec::new();
    for (first, last) in ranges {
        match merged.last_mut() {
            Some((_, end)) if first <= end.saturating_add(1) => *end = last.max(*end),
            _ => merged.push((first, last)),
        }
    }
    merged
}

/// The octets of an address, or `None` if `number` is beyond the address space.
fn address_key(family: IpVersion, number: u128) -> Option<Vec<u8>> {
    match family {
        IpVersion::V4 => u32::try_from(number).ok().map(|number| number.to_be_bytes().to_vec()),
        IpVersion::V6 => Some(number.to_be_bytes().to_vec()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn overlapping_and_adjacent_networks_become_one_interval() {
        let networks = ["10.0.1.7/24", "10.0.0.0/24", "10.0.0.9/32", "10.0.3.1/32", "224.0.0.0/3", "::/0", "fd00::/8"];
        let networks = networks.map(|text| text.parse().unwrap()).into();
        let expected = [
            Interval { first: vec![10, 0, 0, 0], end: Some(vec![10, 0, 2, 0]) },
            Interval { first: vec![10, 0, 3, 1], end: Some(vec![10, 0, 3, 2]) },
            Interval { first: vec![224, 0, 0, 0], end: None },
        ];
        assert_eq!(intervals(IpVersion::V4, &networks), expected);
        assert_eq!(intervals(IpVersion::V6, &networks), [Interval { first: vec![0; 16], end: None }]);
    }
}
