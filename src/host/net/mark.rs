//! Reads address attributes and writes the mark that identifies vipcast's addresses.
//!
//! The mark has two parts. The protocol number [`PROTOCOL`] shows that a vipcast bound the address, and the metric
//! holds the number of that process's [`Owner`].

use std::net::IpAddr;

use rtnetlink::packet_route::address::{
    AddressAttribute, AddressFlags, AddressHeaderFlags, AddressMessage, AddressProtocol, AddressScope, CacheInfo,
};

use super::identity::is_global;
use super::owner::Owner;
use vipcast_base::ip_version::IpVersion;

/// The protocol number that marks vipcast's addresses, routes and policy rules; `ip -d address` shows `proto 0x76`.
/// Kernels before 5.18 ignore IFA_PROTO, so only configured VIPs are removed there.
pub(super) const PROTOCOL: u8 = 0x76;

/// The seconds for which kube-vip binds the address of a host name. Its other addresses are lasting.
const KUBE_VIP_LIFETIME: u32 = 60;
/// The default valid lifetime of an IPv6 prefix, 30 days (RFC 4861 §6.2.1).
const PREFIX_LIFETIME: u32 = 30 * 24 * 3600;

/// IFA_LOCAL if present (IPv4), otherwise IFA_ADDRESS.
pub(super) fn address_of(message: &AddressMessage) -> Option<IpAddr> {
    let local = message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::Local(ip) => Some(*ip),
        _ => None,
    });
    local.or_else(|| {
        message.attributes.iter().find_map(|attribute| match attribute {
            AddressAttribute::Address(ip) => Some(*ip),
            _ => None,
        })
    })
}

/// The length of a host prefix: 32 or 128.
pub(super) const fn host_prefix_length(address: IpAddr) -> u8 {
    IpVersion::of(address).host_prefix_length()
}

/// Whether the address is a /32 or /128.
pub(super) fn is_host(message: &AddressMessage) -> bool {
    address_of(message).is_some_and(|address| message.header.prefix_len == host_prefix_length(address))
}

/// Whether this can be the node's own IP: a global unicast address that is not a VIP of vipcast or kube-vip.
pub(super) fn is_node_address(message: &AddressMessage) -> bool {
    let is_vip = owner_of(message).is_some() || has_vip_form(message);
    !is_vip && address_of(message).is_some_and(is_global)
}

/// Whether the address looks like a VIP without the mark. kube-vip binds deprecated host addresses. Before Linux 5.18,
/// vipcast's own are known by their metric.
pub(super) fn has_vip_form(message: &AddressMessage) -> bool {
    let is_deprecated = message.header.flags.contains(AddressHeaderFlags::Deprecated);
    is_deprecated && (is_host(message) || has_metric(message))
}

/// Whether the address is bound as kube-vip does since 1.0: deprecated, but lasting. Its 32-bit builds request a
/// lifetime of 68 years instead of none, which a 32-bit kernel shortens to months.
pub(super) fn has_kube_vip_lifetimes(message: &AddressMessage) -> bool {
    let flags = message.header.flags;
    let is_lasting = flags.contains(AddressHeaderFlags::Permanent) || valid_lifetime(message) > Some(PREFIX_LIFETIME);
    flags.contains(AddressHeaderFlags::Deprecated) && is_lasting
}

/// Whether the address is bound as kube-vip does with a subnet's prefix length.
pub(super) fn has_kube_vip_subnet_form(message: &AddressMessage) -> bool {
    has_kube_vip_lifetimes(message) && !is_host(message) && !has_metric(message)
}

/// Whether the address has a lifetime that no VIP has, as one from SLAAC or DHCP does.
pub(super) fn has_foreign_lifetime(message: &AddressMessage) -> bool {
    let is_foreign = |seconds| seconds > KUBE_VIP_LIFETIME && seconds <= PREFIX_LIFETIME;
    // Before Linux 5.18, only the metric marks vipcast's own.
    valid_lifetime(message).is_some_and(is_foreign) && !has_metric(message)
}

/// The seconds until the kernel removes the address.
fn valid_lifetime(message: &AddressMessage) -> Option<u32> {
    message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::CacheInfo(lifetimes) => Some(lifetimes.ifa_valid),
        _ => None,
    })
}

fn has_metric(message: &AddressMessage) -> bool {
    metric(message).is_some()
}

/// The metric is the part of the mark that kernels before 5.18 keep.
pub(super) fn metric(message: &AddressMessage) -> Option<u32> {
    message.attributes.iter().find_map(|attribute| match attribute {
        AddressAttribute::RoutePriority(metric) => Some(*metric),
        _ => None,
    })
}

/// Whether the address is bound the way vipcast binds VIPs, to keep them from being source addresses.
pub(super) fn is_never_source(message: &AddressMessage) -> bool {
    let is_deprecated = message.header.flags.contains(AddressHeaderFlags::Deprecated);
    match address_of(message) {
        Some(IpAddr::V4(_)) if is_host(message) => {
            // IPv4 source selection ignores deprecation. A VIP either has host scope, or vipcast has added it after
            // the node's address, in which case it has vipcast's metric.
            message.header.scope == AddressScope::Host || (is_deprecated && has_metric(message))
        }
        Some(_) => is_deprecated,
        None => false,
    }
}

/// The number of the vipcast that bound the address, zero if it is unknown, or `None` for another program's address.
pub(super) fn owner_of(message: &AddressMessage) -> Option<u32> {
    if !message.attributes.iter().any(is_vipcast_protocol) {
        return None;
    }
    Some(metric(message).unwrap_or_default())
}

fn is_vipcast_protocol(attribute: &AddressAttribute) -> bool {
    matches!(attribute, AddressAttribute::Protocol(protocol) if u8::from(*protocol) == PROTOCOL)
}

/// Marks an address as ours, with the owner's number as its metric. The preferred lifetime of zero keeps an IPv6 VIP
/// from being a source address. The kernel removes the address after `lifetime` seconds.
pub(super) fn mark(message: &mut AddressMessage, owner: &Owner, lifetime: u32) {
    message.attributes.push(AddressAttribute::Protocol(AddressProtocol::from(PROTOCOL)));
    message.attributes.push(AddressAttribute::RoutePriority(owner.number()));
    let mut lifetimes = CacheInfo::default();
    lifetimes.ifa_preferred = 0;
    lifetimes.ifa_valid = lifetime;
    message.attributes.push(AddressAttribute::CacheInfo(lifetimes));
    let is_ipv6 = address_of(message).is_some_and(|address| address.is_ipv6());
    if is_ipv6 {
        // A /128 has no neighbors, so it needs no prefix route.
        let no_route = if is_host(message) { AddressFlags::Noprefixroute } else { AddressFlags::empty() };
        // Duplicate address detection would delay a failover, and fail while the previous leader has the address.
        message.attributes.push(AddressAttribute::Flags(AddressFlags::Nodad | no_route));
    }
}
