//! Validates the modes that need no BGP session, ARP and the routing table, and the prefix lengths with which VIPs are
//! bound.

use std::net::Ipv4Addr;
use std::time::Duration;

use super::enabled;
use super::reader::{Reader, Validated};
use crate::settings::options::{
    ARP_INTERVAL, ARP_TAKE, INTERFACE, MIN_ARP_INTERVAL_MILLIS, TABLE_CLEAN, TABLE_ID, TABLE_PROTOCOL, TABLE_TYPE,
    VIP_SUBNET,
};
use crate::settings::scalar::{decimal, listed};
use crate::settings::{ArpConfig, PrefixLengths, RouteKind, TableConfig};

/// The interval used if the configured one is too short, as in kube-vip.
const DEFAULT_ARP_INTERVAL_MILLIS: u64 = 3000;

// Constants of `linux/rtnetlink.h`.
const RT_TABLE_UNSPEC: u32 = 0;
const RT_TABLE_MAIN: u32 = 254;
const RT_TABLE_LOCAL: u32 = 255;
const RTPROT_UNSPEC: u8 = 0;
const RTPROT_REDIRECT: u8 = 1;
const RTN_LOCAL: u8 = 2;

/// The ARP settings, or `None` if the mode is off.
pub(super) fn parse_arp(reader: &mut Reader<'_>) -> Validated<Option<ArpConfig>> {
    let take_address = reader.switch(&ARP_TAKE);
    let interval_millis: Validated<u64> = reader.number(&ARP_INTERVAL);
    if !enabled::has_arp(reader) {
        return Ok(None);
    }

    if reader.text(&INTERFACE) == Some("lo") {
        reader
            .warn(&INTERFACE, "ARP cannot reach other hosts from the loopback interface \"lo\"; use the LAN interface");
    }

    let mut millis = interval_millis?;
    if millis < MIN_ARP_INTERVAL_MILLIS {
        let outcome = format!("{DEFAULT_ARP_INTERVAL_MILLIS} is used, as in kube-vip");
        reader.warn(&ARP_INTERVAL, format!("{millis} is less than {MIN_ARP_INTERVAL_MILLIS}; {outcome}"));
        millis = DEFAULT_ARP_INTERVAL_MILLIS;
    }
    Ok(Some(ArpConfig { every: Duration::from_millis(millis), take_address: take_address? }))
}

/// The routing-table settings, or `None` if the mode is off.
pub(super) fn parse_table(reader: &mut Reader<'_>) -> Validated<Option<TableConfig>> {
    let id: Validated<u32> = reader.number(&TABLE_ID);
    let protocol: Validated<u8> = reader.number(&TABLE_PROTOCOL);
    let route_type: Validated<u8> = reader.number(&TABLE_TYPE);
    let clean = reader.switch(&TABLE_CLEAN);
    if !enabled::has_table(reader) {
        return Ok(None);
    }

    // The kernel puts a route without a table into the main one.
    let id = match id? {
        RT_TABLE_UNSPEC => RT_TABLE_MAIN,
        id => id,
    };
    // kube-vip makes the same substitution.
    let protocol = match protocol? {
        RTPROT_UNSPEC => RTPROT_REDIRECT,
        protocol => protocol,
    };
    if id == RT_TABLE_LOCAL {
        return reader.reject(&TABLE_ID, "255 is the kernel's local table; use another ID, such as 198");
    }

    let kind = if route_type? == RTN_LOCAL { RouteKind::Local } else { RouteKind::Unicast };
    Ok(Some(TableConfig { id, protocol, kind, clean: clean? }))
}

/// The prefix lengths for binding. The first value up to 32 applies to IPv4, and the first larger one to IPv6.
pub(super) fn parse_prefix_lengths(reader: &mut Reader<'_>) -> Validated<PrefixLengths> {
    // The lengths of host prefixes, and the shortest one that cannot be meant for IPv4.
    const V4_HOST: u8 = 32;
    const V6_HOST: u8 = 128;
    const V6_SHORTEST: u8 = V4_HOST + 1;

    let mut v4 = None;
    let mut v6 = None;
    for mask in listed(reader.text(&VIP_SUBNET).unwrap_or_default()) {
        let digits = mask.strip_prefix('/').unwrap_or(mask);
        let length = decimal(digits).and_then(|length| u8::try_from(length).ok());
        match length {
            // Without ARP, the length of a subnet has no effect.
            Some(1..V4_HOST | V6_SHORTEST..V6_HOST) if !enabled::has_arp(reader) => {
                reader.warn(&VIP_SUBNET, format!("{mask:?}: BGP always advertises host routes, /32 and /128"));
            }
            Some(length @ 1..=V4_HOST) => v4 = v4.or(Some(length)),
            Some(length @ V6_SHORTEST..=V6_HOST) => v6 = v6.or(Some(length)),
            // kube-vip's keyword, which leaves the defaults in place.
            _ if mask == "auto" => reader.note(&VIP_SUBNET, "\"auto\" is 32 and 128"),
            _ => {
                // For a netmask such as 255.255.255.0, suggest its length.
                let expected = match netmask_length(mask) {
                    Some(length) => length.to_string(),
                    None => "32 or 128, or the LAN's prefix length with --arp".to_owned(),
                };
                return reader
                    .reject(&VIP_SUBNET, format!("{mask:?} is not a valid prefix length; expected {expected}"));
            }
        }
    }

    let host_routes = PrefixLengths::default();
    Ok(PrefixLengths { v4: v4.unwrap_or(host_routes.v4), v6: v6.unwrap_or(host_routes.v6) })
}

/// The prefix length of a dotted IPv4 netmask, or `None` for any other text.
fn netmask_length(text: &str) -> Option<u32> {
    let bits = text.parse::<Ipv4Addr>().ok()?.to_bits();
    let is_netmask = bits != 0 && bits.leading_ones() == bits.count_ones();
    if is_netmask { Some(bits.leading_ones()) } else { None }
}
