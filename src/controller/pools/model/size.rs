//! Counts the addresses of a pool without visiting them. The ranges of a ConfigMap's pool may overlap. Pure.

use super::{AddressPool, Range, number};
use vipcast_base::ip_version::IpVersion;

/// The size of a /24.
const BLOCK: u128 = 256;

impl AddressPool {
    /// The number of addresses of a family.
    pub fn size(&self, family: IpVersion) -> u128 {
        let ranges = merged(self.ranges_of(family).collect());
        ranges.into_iter().fold(0, |size, range| size.saturating_add(self.size_of(range)))
    }

    fn size_of(&self, (first, last): Range) -> u128 {
        if first.is_ipv6() || !self.avoids_ends {
            return (number(last) - number(first)).saturating_add(1);
        }
        usable_below(number(last) + 1) - usable_below(number(first))
    }
}

/// The number of IPv4 addresses below `end` that end in neither 0 nor 255.
const fn usable_below(end: u128) -> u128 {
    let in_whole_blocks = end / BLOCK * (BLOCK - 2);
    // A partial block has the address that ends in 0, but not the one that ends in 255.
    let in_partial_block = (end % BLOCK).saturating_sub(1);
    in_whole_blocks + in_partial_block
}

/// Sorts ranges and joins those that overlap.
fn merged(mut all: Vec<Range>) -> Vec<Range> {
    all.sort_unstable();
    let mut merged: Vec<Range> = Vec::new();
    for (first, last) in all {
        match merged.last_mut() {
            Some((_, end)) if first <= *end => *end = last.max(*end),
            Some(_) | None => merged.push((first, last)),
        }
    }
    merged
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::pools::model::tests::pool;

    #[test]
    fn the_size_is_the_number_of_addresses_that_a_search_finds() {
        for avoids_ends in [false, true] {
            let ranges = ["10.0.0.250-10.0.2.0", "10.0.1.7-10.0.1.9", "10.0.3.255-10.0.3.255", "fd00::-fd00::ff"];
            let pool = AddressPool { avoids_ends, ..pool("lan", &ranges) };
            for family in IpVersion::ALL {
                let mut found = std::collections::BTreeSet::new();
                while let Some(address) = pool.find(family, |address| !found.contains(&address)) {
                    assert!(pool.contains(address));
                    found.insert(address);
                }
                assert_eq!(pool.size(family), u128::try_from(found.len()).unwrap());
            }
        }
    }
}
