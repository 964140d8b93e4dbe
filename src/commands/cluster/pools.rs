//! The size and the usage of address pools: IPAddressPools, and ConfigMaps of kube-vip-cloud-provider. Pure.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use serde::Serialize;

use crate::daemon::status::document::NodeStatus;
use vipcast_base::ip_version::IpVersion;
use vipcast_controller::metallb::Object;
use vipcast_controller::pools::config_map::{Pool, is_pool_key};
use vipcast_controller::pools::model::{AddressPool, Range};

/// One address family of an IPAddressPool, or of one key of a ConfigMap.
#[derive(Debug, PartialEq, Eq, Serialize)]
pub(super) struct Usage {
    /// `null` for an IPAddressPool.
    pub(super) config_map: Option<String>,
    /// The key, or the name of the IPAddressPool.
    pub(super) key: String,
    /// `IPv4`, `IPv6` or `DHCP`. `null` if the pool is invalid.
    pub(super) family: Option<&'static str>,
    /// The number of addresses that can be allocated.
    pub(super) size: u128,
    /// How many of them Services have.
    pub(super) used: usize,
    pub(super) error: Option<String>,
}

impl Usage {
    /// A row without addresses.
    fn new(config_map: Option<&str>, key: &str) -> Self {
        Self {
            config_map: config_map.map(str::to_owned),
            key: key.to_owned(),
            family: None,
            size: 0,
            used: 0,
            error: None,
        }
    }

    /// The rows of a pool, one for each of its families.
    fn rows_for_pool(config_map: &str, pool: &AddressPool, used_addresses: &BTreeSet<IpAddr>) -> Vec<Self> {
        let mut rows = Vec::new();
        for family in IpVersion::ALL {
            if !pool.has_family(family) {
                continue;
            }
            let in_family = used_addresses.iter().filter(|address| IpVersion::of(**address) == family);
            let used = in_family.filter(|address| pool.contains(**address)).count();
            let row = Self::new(Some(config_map), &pool.name);
            rows.push(Self { family: Some(family.name()), size: pool.size(family), used, ..row });
        }
        rows
    }
}

/// The usage of each pool in a ConfigMap's `data`.
pub(super) fn config_map_usage(
    config_map: &str,
    data: &BTreeMap<String, String>,
    used_addresses: &BTreeSet<IpAddr>,
) -> Vec<Usage> {
    // The allocator's own parser applies the ConfigMap's settings, such as `skip-end-ips-in-cidr`.
    let parser = Pool::new(data.clone());
    let mut rows = Vec::new();
    for (key, text) in data.iter().filter(|(key, _)| is_pool_key(key)) {
        let row = Usage::new(Some(config_map), key);
        match parser.pool(key, text) {
            Err(error) => rows.push(Usage { error: Some(error.to_string()), ..row }),
            Ok(pool) if is_dhcp(&pool.ranges) => rows.push(Usage { family: Some("DHCP"), ..row }),
            Ok(pool) => rows.extend(Usage::rows_for_pool(config_map, &pool, used_addresses)),
        }
    }
    rows
}

/// The usage of an IPAddressPool, as the allocator has reported it.
pub(super) fn pool_object_usage(pool: &Object) -> Vec<Usage> {
    let mut rows = Vec::new();
    for family in IpVersion::ALL.map(IpVersion::name) {
        let assigned = reported_count(pool, "assigned", family);
        let available = reported_count(pool, "available", family);
        let size = u128::from(assigned) + u128::from(available);
        if size > 0 {
            let used = usize::try_from(assigned).unwrap_or(usize::MAX);
            rows.push(Usage { family: Some(family), size, used, ..Usage::new(None, pool.name()) });
        }
    }

    // The pool must still appear, although its families are unknown.
    if rows.is_empty() {
        let error = Some("no usage is reported; kubectl describe shows whether the pool is invalid".to_owned());
        rows.push(Usage { error, ..Usage::new(None, pool.name()) });
    }
    rows
}

/// The usage as the processes report it. Each pool has one row for each family, from the first that reports it.
pub(super) fn reported_usage<'a>(statuses: impl Iterator<Item = &'a NodeStatus>) -> Vec<Usage> {
    let mut rows = BTreeMap::new();
    for status in statuses {
        for pool in &status.pools {
            let family = if pool.ip_version == 6 { IpVersion::V6 } else { IpVersion::V4 };
            rows.entry((&status.pool, &pool.name, family)).or_insert_with(|| Usage {
                family: Some(family.name()),
                size: pool.size.into(),
                used: usize::try_from(pool.assigned).unwrap_or(usize::MAX),
                ..Usage::new(status.pool.as_deref(), &pool.name)
            });
        }
    }
    rows.into_values().collect()
}

/// A counter in the status of an IPAddressPool, such as `assignedIPv4`; 0 if it is absent.
fn reported_count(pool: &Object, state: &str, family: &str) -> u64 {
    pool.status.get(format!("{state}{family}")).and_then(|count| count.as_u64()).unwrap_or(0)
}

/// `0.0.0.0/32` stands for DHCP.
fn is_dhcp(ranges: &[Range]) -> bool {
    matches!(ranges, [(_, last)] if last.is_unspecified())
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_controller::pools::config_map::AddressUsers;
    use vipcast_controller::request::ServiceRequest;

    /// A ConfigMap with one pool.
    fn config_map(text: &str, skips_ends: bool) -> BTreeMap<String, String> {
        [("cidr-global".to_owned(), text.to_owned()), ("skip-end-ips-in-cidr".to_owned(), skips_ends.to_string())]
            .into()
    }

    /// Allocates addresses of both families until the pool is exhausted.
    fn allocate_all(pool: &Pool) -> AddressUsers {
        let mut used_addresses = AddressUsers::new();
        for family in IpVersion::ALL {
            let request = ServiceRequest { families: vec![family], ..ServiceRequest::default() };
            while let Ok(grant) = pool.allocate("default", &request, &[], &used_addresses, |_| false) {
                used_addresses.insert(grant.addresses[0], Vec::new());
            }
        }
        used_addresses
    }

    #[test]
    fn a_pool_is_full_exactly_when_the_allocator_has_nothing_left() {
        let pools = [
            "10.0.0.0/23",
            "10.0.0.9/29, 10.0.0.12 - 10.0.0.20,10.0.0.13",
            "- 10.0.0.250-10.0.1.3 # spans two networks\r\n- 10.0.2.4/31\tfd00::/125",
            "fd00::fe-fd00::101 fd00::100/127 10.0.0.7/32",
        ];
        for data in pools.into_iter().flat_map(|text| [false, true].map(|skips_ends| config_map(text, skips_ends))) {
            let used_addresses = allocate_all(&Pool::new(data.clone()));
            // Addresses that a pool cannot allocate must not count as used.
            let foreign_addresses = ["10.0.1.0", "10.9.0.1", "fd09::1"].map(|text| text.parse().unwrap());
            let all_addresses = used_addresses.keys().copied().chain(foreign_addresses).collect();
            let rows = config_map_usage("a/b", &data, &all_addresses);
            assert!(rows.iter().all(|row| row.size == row.used as u128), "{data:?}: {rows:?}");
            assert_eq!(rows.iter().map(|row| row.used).sum::<usize>(), used_addresses.len(), "{data:?}");
            assert!(used_addresses.len() > 4, "{data:?}");
        }
    }

    #[test]
    fn an_ip_address_pool_has_a_row_for_each_family_in_its_status() {
        let status = serde_json::json!({"assignedIPv4": 2, "availableIPv4": 6, "assignedIPv6": 0, "availableIPv6": 0});
        let pool = serde_json::from_value(serde_json::json!({"metadata": {"name": "lan"}, "status": status})).unwrap();
        assert_eq!(
            pool_object_usage(&pool),
            [Usage { family: Some("IPv4"), size: 8, used: 2, ..Usage::new(None, "lan") }]
        );
        assert!(pool_object_usage(&Object::default())[0].error.is_some());
    }

    #[test]
    fn pool_keys_are_case_insensitive() {
        let data = ["CIDR-global", "Range-Prod", "Strict"].map(|key| (key.to_owned(), "10.0.0.1/32".to_owned()));
        let rows = config_map_usage("a/b", &data.into(), &BTreeSet::new());
        let keys: Vec<&str> = rows.iter().map(|row| row.key.as_str()).collect();
        assert_eq!(keys, ["CIDR-global", "Range-Prod"]);
    }

    #[test]
    fn huge_invalid_and_dhcp_pools() {
        let rows = |text| {
            let rows = config_map_usage("a/b", &config_map(text, false), &BTreeSet::new());
            rows.into_iter().map(|row| (row.family, row.size, row.error)).collect::<Vec<_>>()
        };
        // Of every 256 IPv4 addresses, those that end in .0 and .255 are not allocated.
        assert_eq!(rows("::/0,0.0.0.0/0"), [(Some("IPv4"), 254 << 24, None), (Some("IPv6"), u128::MAX, None)]);
        assert_eq!(rows("0.0.0.0/32"), [(Some("DHCP"), 0, None)]);
        let swapped = rows("10.0.0.9-10.0.0.1");
        assert!(matches!(&swapped[..], [(None, 0, Some(error))] if error.contains("ends before it starts")));
    }
}
