//! Parses a single VIP, and decides which IP addresses a host can have.

use std::net::{IpAddr, SocketAddr};

use ipnetwork::IpNetwork;

use crate::before_colon;
use crate::peer::is_ipv6_group;
use crate::scalar::{decimal, is_host_name};
use vipcast_base::vip::Vip;

/// Why a text is not a VIP. The message follows the quoted value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum VipError {
    #[error("has text after the address; expected {0} (set the API server's port with --port)")]
    TrailingText(IpAddr),
    #[error(
        "has more text after a space; write only the address, separate addresses with commas, and set an interface in \
         its own setting"
    )]
    TextAfterSpace,
    #[error("is not an IP address; expected a value such as 10.0.0.40 or 2001:db8::40")]
    NotAnAddress,
    #[error("is a subnet; expected {address} or {address}/{host_prefix_length}")]
    Subnet { address: IpAddr, host_prefix_length: &'static str },
    #[error("has an invalid prefix length; expected 1 to 32 for IPv4, or 33 to 128 for IPv6")]
    PrefixLength,
    #[error("is the {0} address of its subnet; expected the address of a host")]
    NotAHost(&'static str),
    #[error("is {0}; expected a routable address")]
    NotRoutable(&'static str),
}

/// Parses a routable address, optionally with the prefix length of a host route.
pub fn parse_vip(entry: &str) -> Result<Vip, VipError> {
    require_routable(parse_host_address(entry)?)
}

/// Like [`parse_vip`], but also accepts what Services cannot use: an IPv4 link-local address, and the prefix length of
/// the address's subnet.
pub(crate) fn parse_control_plane_vip(entry: &str) -> Result<Vip, VipError> {
    let address = match parse_host_address(entry) {
        Err(VipError::Subnet { .. }) => parse_address_in_subnet(entry)?.ip(),
        result => result?,
    };
    if is_ipv4_link_local(address) { Ok(Vip::new(address)) } else { require_routable(address) }
}

/// Parses `ADDRESS/LENGTH`, where the address is that of a host in the subnet.
pub(super) fn parse_address_in_subnet(entry: &str) -> Result<IpNetwork, VipError> {
    let (address, length) = entry.split_once('/').ok_or(VipError::PrefixLength)?;
    let address: IpAddr = address.parse().map_err(|_| VipError::NotAnAddress)?;
    let valid_lengths = if address.is_ipv4() { 1..=32_u8 } else { 33..=128 };
    let length = decimal(length).and_then(|length| u8::try_from(length).ok());
    let length = length.filter(|length| valid_lengths.contains(length)).ok_or(VipError::PrefixLength)?;
    let subnet = IpNetwork::new(address, length).map_err(|_| VipError::PrefixLength)?;

    // A subnet of one or two addresses reserves none (RFC 3021, RFC 6164).
    let reserves_addresses = length + 1 < *valid_lengths.end();
    if reserves_addresses && address == subnet.network() {
        return Err(VipError::NotAHost("network"));
    }
    if reserves_addresses && address.is_ipv4() && address == subnet.broadcast() {
        return Err(VipError::NotAHost("broadcast"));
    }
    Ok(subnet)
}

pub(super) const fn is_ipv4_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(v4) if v4.is_link_local())
}

/// Parses `ADDRESS`, `IPV4/32` or `IPV6/128`.
fn parse_host_address(entry: &str) -> Result<IpAddr, VipError> {
    // keepalived and `ip address` take options there, as in `192.0.2.5/24 dev eth0`.
    if let Some((first, _)) = entry.trim_end().split_once(char::is_whitespace)
        && first.split('/').next().is_some_and(|address| address.parse::<IpAddr>().is_ok())
    {
        return Err(VipError::TextAfterSpace);
    }

    let (address, prefix_length) = match entry.split_once('/') {
        Some((address, prefix_length)) => (address, Some(prefix_length)),
        None => (entry, None),
    };
    if let Some(ip) = parse_with_brackets_or_port(address) {
        return Err(VipError::TrailingText(ip));
    }

    let ip: IpAddr = address.parse().map_err(|_| VipError::NotAnAddress)?;

    let host_prefix_length = if ip.is_ipv4() { "32" } else { "128" };
    if prefix_length.is_some_and(|prefix_length| prefix_length != host_prefix_length) {
        return Err(VipError::Subnet { address: ip, host_prefix_length });
    }
    Ok(ip)
}

fn require_routable(ip: IpAddr) -> Result<Vip, VipError> {
    match special_purpose(ip) {
        Some(kind) => Err(VipError::NotRoutable(kind)),
        None => Ok(Vip::new(ip)),
    }
}

/// Whether `ip` can be a VIP. [`parse_vip`] applies the same rule to text.
pub fn is_valid_vip(ip: IpAddr) -> bool {
    special_purpose(ip).is_none()
}

/// The kind of special-purpose address that `ip` is, as a noun phrase. `None` if a host can have it.
pub(super) fn special_purpose(ip: IpAddr) -> Option<&'static str> {
    match ip {
        _ if ip.is_unspecified() => Some("the unspecified address"),
        _ if ip.is_loopback() => Some("a loopback address"),
        _ if ip.is_multicast() => Some("a multicast address"),
        IpAddr::V4(v4) if v4.is_link_local() => Some("a link-local address"),
        IpAddr::V6(v6) if v6.is_unicast_link_local() => Some("a link-local address"),
        IpAddr::V4(v4) if v4.is_broadcast() => Some("the broadcast address"),
        IpAddr::V6(v6) if v6.to_ipv4_mapped().is_some() => Some("an IPv4-mapped IPv6 address"),
        IpAddr::V4(_) | IpAddr::V6(_) => None,
    }
}

/// Whether `entry` is a host name rather than a possibly malformed address.
pub(crate) fn is_vip_host_name(entry: &str) -> bool {
    // A malformed IPv4 address such as `10.0.0.400` has the syntax of a host name, but no letter.
    let has_letter = entry.bytes().any(|byte| byte.is_ascii_alphabetic());
    let has_address_separator = entry.contains([':', '/']);
    has_letter && !has_address_separator && is_host_name(entry)
}

/// Parses an address that has brackets or a port.
fn parse_with_brackets_or_port(text: &str) -> Option<IpAddr> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Some(address.ip());
    }
    text.strip_prefix('[')?.strip_suffix(']')?.parse().ok()
}

/// Quotes only the address-like part of an invalid VIP, which may be a peer with a password.
pub(crate) fn quote_redacted(entry: &str) -> String {
    // A short suffix passes for a prefix length. Any other stays, so that the entry is not taken for an address.
    let address = match entry.split_once('/') {
        Some((address, suffix)) if is_ipv6_group(suffix) => address,
        Some(_) | None => entry,
    };
    if address.parse::<IpAddr>().is_ok() || parse_with_brackets_or_port(address).is_some() {
        return format!("{entry:?}");
    }

    // Cutting a malformed IPv6 address at its first colon would leave too little to recognise it.
    match address.split_once("::") {
        Some((first, _)) if first.split(':').all(is_ipv6_group) => format!("\"{first}::\" and more (not shown)"),
        Some(_) | None => before_colon(entry),
    }
}
