//! Validates the modes that need no BGP session, ARP and the routing table, and the prefix lengths with which VIPs are
//! bound.

use std::net::Ipv4Addr;
use std::time::Duration;

use ipnetwork::IpNetwork;

use super::enabled;
use super::reader::{Reader, Validated};
use crate::options::{
    ARP_INTERVAL, ARP_TAKE, INTERFACE, MIN_ARP_INTERVAL_MILLIS, Spec, TABLE_CLEAN, TABLE_ID, TABLE_PROTOCOL,
    TABLE_TYPE, VIP_SUBNET,
};
use crate::scalar::{decimal, listed};
use crate::{ArpConfig, PrefixLengths, RouteKind, TableConfig};
use vipcast_base::vip::KubeVipMasks;

/// The interval used if the configured one is too short, as in kube-vip.
const DEFAULT_ARP_INTERVAL_MILLIS: u64 = 3000;

// The lengths of host prefixes, and the shortest one that cannot be meant for IPv4.
const V4_HOST: u8 = 32;
const V6_HOST: u8 = 128;
const V6_SHORTEST: u8 = V4_HOST + 1;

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
        let cause = "ARP cannot reach other hosts from the loopback interface \"lo\"";
        reader.warn(&INTERFACE, (cause, "use the LAN interface"));
    }

    let mut millis = interval_millis?;
    if millis < MIN_ARP_INTERVAL_MILLIS {
        let outcome = format!("{DEFAULT_ARP_INTERVAL_MILLIS} is used, as in kube-vip");
        reader.warn(&ARP_INTERVAL, (format!("{millis} is less than {MIN_ARP_INTERVAL_MILLIS}"), outcome));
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
        return reader.reject(&TABLE_ID, ("255 is the kernel's local table", "use another ID, such as 198"));
    }

    let kind = if route_type? == RTN_LOCAL { RouteKind::Local } else { RouteKind::Unicast };
    Ok(Some(TableConfig { id, protocol, kind, clean: clean? }))
}

/// The prefix lengths for binding, from `--vipSubnet` and the `subnets` of the VIPs. The option's first value up to 32
/// applies to IPv4, and the first larger one to IPv6.
pub(super) fn parse_prefix_lengths(
    reader: &mut Reader<'_>,
    subnets: &[(&'static Spec, IpNetwork)],
) -> Validated<PrefixLengths> {
    let mut v4 = None;
    let mut v6 = None;
    for mask in listed(reader.text(&VIP_SUBNET).unwrap_or_default()) {
        match mask_length(mask) {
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
                let cause = format!("{mask:?} is not a valid prefix length");
                return reader.reject(&VIP_SUBNET, (cause, format!("expected {expected}")));
            }
        }
    }

    let (v4_subnets, v6_subnets): (Vec<_>, Vec<_>) = subnets.iter().copied().partition(|(_, subnet)| subnet.is_ipv4());
    let v4 = agreed_length(reader, v4, &v4_subnets, V4_HOST);
    let v6 = agreed_length(reader, v6, &v6_subnets, V6_HOST);
    Ok(PrefixLengths { v4: v4?, v6: v6? })
}

/// The values of `--vipSubnet` as kube-vip applies them, also without ARP. [`parse_prefix_lengths`] validates them.
pub(super) fn kube_vip_masks(reader: &Reader<'_>) -> KubeVipMasks {
    let mut masks = KubeVipMasks::default();
    for mask in listed(reader.text(&VIP_SUBNET).unwrap_or_default()) {
        masks.lengths.extend(mask_length(mask));
        masks.has_auto |= mask == "auto";
    }
    masks
}

fn mask_length(mask: &str) -> Option<u8> {
    let digits = mask.strip_prefix('/').unwrap_or(mask);
    decimal(digits).and_then(|length| u8::try_from(length).ok())
}

/// The prefix length of one address family, on which `--vipSubnet` and the VIPs of that family must agree.
fn agreed_length(
    reader: &mut Reader<'_>,
    from_option: Option<u8>,
    subnets: &[(&'static Spec, IpNetwork)],
    host_length: u8,
) -> Validated<u8> {
    // Released configurations may combine `ADDRESS/32` with any `--vipSubnet`.
    let Some(&(spec, first)) = subnets.iter().find(|(_, subnet)| subnet.prefix() != host_length) else {
        return Ok(from_option.unwrap_or(host_length));
    };
    if !enabled::has_arp(reader) {
        let cause = format!("\"{first}\": the prefix length applies only with ARP");
        reader.warn(spec, (cause, format!("the route is a /{host_length}")));
        return Ok(host_length);
    }

    if let Some(length) = from_option.filter(|length| *length != first.prefix()) {
        let option = reader.name(&VIP_SUBNET);
        return reader
            .reject(spec, format!("\"{first}\" contradicts {option}, which is {length}; remove one of the lengths"));
    }
    if let Some((_, other)) = subnets.iter().find(|(_, other)| other.prefix() != first.prefix()) {
        let remedy = "use one prefix length for each address family, or none";
        return reader.reject(spec, format!("\"{first}\" contradicts \"{other}\"; {remedy}"));
    }
    Ok(first.prefix())
}

/// The prefix length of a dotted IPv4 netmask, or `None` for any other text.
fn netmask_length(text: &str) -> Option<u32> {
    let bits = text.parse::<Ipv4Addr>().ok()?.to_bits();
    let is_netmask = bits != 0 && bits.leading_ones() == bits.count_ones();
    if is_netmask { Some(bits.leading_ones()) } else { None }
}
