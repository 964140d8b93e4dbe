//! The size and the usage of address pools in the ConfigMap format of kube-vip-cloud-provider. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Serialize;

use crate::controller::ipam::pool::{Pool, Range};

/// One address family of one key of a ConfigMap.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Usage {
    pub(super) config_map: String,
    pub(super) key: String,
    /// `IPv4`, `IPv6` or `DHCP`. `null` if the pool is invalid.
    pub(super) family: Option<&'static str>,
    /// The number of addresses that can be allocated.
    pub(super) size: u128,
    /// How many of them Services have.
    pub(super) used: usize,
    pub(super) error: Option<String>,
}

/// The usage of each pool in a ConfigMap's `data`.
pub(super) fn usage(config_map: &str, data: &BTreeMap<String, String>, taken: &BTreeSet<IpAddr>) -> Vec<Usage> {
    let pool = Pool::new(data.clone());
    let mut all = Vec::new();
    for (key, text) in data.iter().filter(|(key, _)| key.starts_with("cidr-") || key.starts_with("range-")) {
        let row = |family, size, used, error| Usage {
            config_map: config_map.to_owned(),
            key: key.clone(),
            family,
            size,
            used,
            error,
        };
        match pool.parse(text).map(merged) {
            Err(item) => all.push(row(None, 0, 0, Some(format!("{item:?} is not a valid range")))),
            Ok(ranges) if matches!(ranges[..], [(_, last)] if last.is_unspecified()) => {
                all.push(row(Some("DHCP"), 0, 0, None))
            }
            Ok(ranges) => {
                for family in ranges.chunk_by(|a, b| a.0.is_ipv4() == b.0.is_ipv4()) {
                    let name = if family.iter().any(|(first, _)| first.is_ipv4()) { "IPv4" } else { "IPv6" };
                    let inside = family.iter().flat_map(|(first, last)| taken.range(first..=last));
                    let used = inside.filter(|address| size(&(**address, **address)) == 1).count();
                    all.push(row(Some(name), family.iter().map(size).fold(0, u128::saturating_add), used, None));
                }
            }
        }
    }
    all
}

/// Sorts ranges and joins those that overlap.
fn merged(mut all: Vec<Range>) -> Vec<Range> {
    all.sort_unstable();
    all.dedup_by(|(first, last), (_, end)| {
        let overlaps = first <= end;
        if overlaps {
            *end = *last.max(end);
        }
        overlaps
    });
    all
}

/// IPv4 addresses that end in 0 or 255 are never allocated.
fn size(range: &Range) -> u128 {
    let below = |end: u128| end / 256 * 254 + (end % 256).saturating_sub(1);
    match *range {
        (IpAddr::V4(first), IpAddr::V4(last)) => below(u128::from(last.to_bits()) + 1) - below(first.to_bits().into()),
        (IpAddr::V6(first), IpAddr::V6(last)) => (last.to_bits() - first.to_bits()).saturating_add(1),
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => 0,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::controller::ServiceRequest;
    use crate::controller::ipam::pool::AddressUsers;

    fn data(text: &str, skips_ends: bool) -> BTreeMap<String, String> {
        [("cidr-global".to_owned(), text.to_owned()), ("skip-end-ips-in-cidr".to_owned(), skips_ends.to_string())]
            .into()
    }

    #[test]
    fn a_pool_is_full_exactly_when_the_allocator_has_nothing_left() {
        let pools = [
            "10.0.0.0/23",
            "10.0.0.9/29, 10.0.0.12 - 10.0.0.20,10.0.0.13",
            "- 10.0.0.250-10.0.1.3 # spans two networks\r\n- 10.0.2.4/31\tfd00::/125",
            "fd00::fe-fd00::101 fd00::100/127 10.0.0.7/32",
        ];
        for data in pools.into_iter().flat_map(|text| [data(text, false), data(text, true)]) {
            let pool = Pool::new(data.clone());
            let mut taken = AddressUsers::new();
            for wanted in
                [false, true].map(|is_v6| ServiceRequest { families: vec![is_v6], ..ServiceRequest::default() })
            {
                while let Ok(grant) = pool.allocate("default", &wanted, &[], &taken, |_| false) {
                    taken.insert(grant.addresses[0], Vec::new());
                }
            }
            let others = ["10.0.1.0", "10.9.0.1", "fd09::1"].map(|text| text.parse().unwrap());
            let rows = usage("a/b", &data, &taken.keys().copied().chain(others).collect());
            assert!(rows.iter().all(|row| row.size == row.used as u128), "{data:?}: {rows:?}");
            assert_eq!(rows.iter().map(|row| row.used).sum::<usize>(), taken.len(), "{data:?}");
            assert!(taken.len() > 4, "{data:?}");
        }
    }

    #[test]
    fn huge_invalid_and_dhcp_pools() {
        let rows = |text| {
            let rows = usage("a/b", &data(text, false), &BTreeSet::new());
            rows.into_iter().map(|row| (row.family, row.size, row.error)).collect::<Vec<_>>()
        };
        assert_eq!(rows("::/0,0.0.0.0/0"), [(Some("IPv4"), 254 << 24, None), (Some("IPv6"), u128::MAX, None)]);
        assert_eq!(rows("0.0.0.0/32"), [(Some("DHCP"), 0, None)]);
        assert_eq!(
            rows("10.0.0.9-10.0.0.1"),
            [(None, 0, Some("\"10.0.0.9-10.0.0.1\" is not a valid range".to_owned()))]
        );
    }
}
