//! Parses the address ranges in a value of the pool ConfigMap.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use crate::controller::model::Range;
use crate::controller::model::pool::{address, number};
use crate::settings::listed;

/// Splits a pool at commas and whitespace, ignoring comments, list markers and spaces around the dash of a range.
pub(super) fn entries(text: &str) -> Vec<String> {
    let mut entries = Vec::new();
    for line in text.split(['\n', '\r']) {
        let without_comment = line.split('#').next().unwrap_or_default().trim();
        let without_marker = without_comment.strip_prefix("- ").unwrap_or(without_comment);
        for item in listed(without_marker) {
            // `first - last` must not be split at its spaces.
            let bounds: Vec<&str> = item.split('-').map(str::trim).collect();
            entries.extend(bounds.join("-").split_whitespace().map(str::to_owned));
        }
    }
    entries
}

/// Parses a CIDR. For IPv4, `skips_ends` excludes the first and the last address.
pub(super) fn parse_cidr(text: &str, skips_ends: bool) -> Option<Range> {
    let (address_text, length) = text.split_once('/')?;
    let base = address_text.parse::<IpAddr>().ok()?;
    let length = length.parse::<u32>().ok()?;

    let is_v6 = base.is_ipv6();
    let bits = if is_v6 { Ipv6Addr::BITS } else { Ipv4Addr::BITS };
    let host_bits = bits.checked_sub(length)?;
    // The shift overflows for `::/0`, in which all bits are host bits.
    let mask = 1_u128.checked_shl(host_bits).map_or(u128::MAX, |size| size - 1);
    let first = number(base) & !mask;
    let last = number(base) | mask;

    // Both addresses of a /31 are usable (RFC 3021).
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
