//! Parses the address ranges in a value of the pool ConfigMap.

use std::net::IpAddr;

use crate::controller::model::Range;
use crate::controller::model::pool::{address, number};
use crate::settings::listed;

/// Splits a pool at commas and whitespace, ignoring comments, list markers and spaces around the dash of a range.
pub(super) fn entries(text: &str) -> Vec<String> {
    let mut entries = Vec::new();
    for line in text.lines() {
        let line = line.split('#').next().unwrap_or_default().trim();
        for item in listed(line.strip_prefix("- ").unwrap_or(line)) {
            let item = item.split('-').map(str::trim).collect::<Vec<_>>().join("-");
            entries.extend(item.split_whitespace().map(str::to_owned));
        }
    }
    entries
}

/// Parses a CIDR. For IPv4, `skips_ends` excludes the first and the last address.
pub(super) fn parse_cidr(text: &str, skips_ends: bool) -> Option<Range> {
    let (address_text, length) = text.split_once('/')?;
    let base = address_text.parse::<IpAddr>().ok()?;
    let length = length.parse::<u32>().ok()?;

    let bits = if base.is_ipv6() { 128 } else { 32 };
    let host_bits = u32::checked_sub(bits, length)?;
    let mask = 1_u128.checked_shl(host_bits).map_or(u128::MAX, |size| size - 1);
    let first = number(base) & !mask;
    let last = number(base) | mask;

    // Both addresses of a /31 are usable (RFC 3021).
    let is_v6 = base.is_ipv6();
    if skips_ends && !is_v6 && host_bits >= 2 {
        return Some((address(first + 1, is_v6), address(last - 1, is_v6)));
    }
    Some((address(first, is_v6), address(last, is_v6)))
}

/// Parses `first-last`, or a single address.
pub(super) fn parse_range(text: &str) -> Option<Range> {
    let (first, last) = text.split_once('-').unwrap_or((text, text));
    let first: IpAddr = first.trim().parse().ok()?;
    let last: IpAddr = last.trim().parse().ok()?;
    let is_valid = first.is_ipv6() == last.is_ipv6() && first <= last;
    if is_valid { Some((first, last)) } else { None }
}
