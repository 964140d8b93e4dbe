//! Parses a single VIP, and decides which IP addresses a host can have.

use std::net::{IpAddr, SocketAddr};

use crate::base::vip::Vip;
use crate::settings::before_colon;
use crate::settings::peer::is_ipv6_group;
use crate::settings::scalar::is_host_name;

/// Why a text is not a VIP. The message follows the quoted value.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub(crate) enum VipError {
    #[error("has text after the address; expected {0} (set the API server's port with --port)")]
    TrailingText(IpAddr),
    #[error("is not an IP address; expected a value such as 10.0.0.40 or 2001:db8::40")]
    NotAnAddress,
    #[error("is a subnet; expected {0} or {0}/{1}")]
    Subnet(IpAddr, &'static str),
    #[error("is {0}; expected a routable address")]
    NotRoutable(&'static str),
}

/// Parses a routable address, optionally with the prefix length of a host route.
pub(crate) fn vip(entry: &str) -> Result<Vip, VipError> {
    routable_vip(host_address(entry)?)
}

/// Like [`vip`], but also accepts an IPv4 link-local address, which Services cannot use.
pub(in crate::settings) fn control_plane_vip(entry: &str) -> Result<Vip, VipError> {
    let address = host_address(entry)?;
    if is_ipv4_link_local(address) { Ok(Vip::new(address)) } else { routable_vip(address) }
}

pub(super) const fn is_ipv4_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(v4) if v4.is_link_local())
}

/// Parses `ADDRESS`, `IPV4/32` or `IPV6/128`.
fn host_address(entry: &str) -> Result<IpAddr, VipError> {
    let (address, mask) = match entry.split_once('/') {
        Some((address, mask)) => (address, Some(mask)),
        None => (entry, None),
    };
    if let Some(ip) = parse_with_brackets_or_port(address) {
        return Err(VipError::TrailingText(ip));
    }

    let ip: IpAddr = address.parse().map_err(|_| VipError::NotAnAddress)?;

    let host_mask = if ip.is_ipv4() { "32" } else { "128" };
    if mask.is_some_and(|mask| mask != host_mask) {
        return Err(VipError::Subnet(ip, host_mask));
    }
    Ok(ip)
}

fn routable_vip(ip: IpAddr) -> Result<Vip, VipError> {
    match special_purpose(ip) {
        Some(class) => Err(VipError::NotRoutable(class)),
        None => Ok(Vip::new(ip)),
    }
}

/// Whether `ip` can be a VIP. [`vip`] applies the same rule to text.
pub(crate) fn is_valid_vip(ip: IpAddr) -> bool {
    special_purpose(ip).is_none()
}

/// The special-purpose class that makes `ip` unusable as a host address, if any.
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
pub(crate) fn is_name(entry: &str) -> bool {
    let is_like_an_address = entry.contains([':', '/']) || !entry.bytes().any(|b| b.is_ascii_alphabetic());
    !is_like_an_address && is_host_name(entry)
}

/// Parses an address that has brackets or a port.
fn parse_with_brackets_or_port(text: &str) -> Option<IpAddr> {
    if let Ok(address) = text.parse::<SocketAddr>() {
        return Some(address.ip());
    }
    text.strip_prefix('[')?.strip_suffix(']')?.parse().ok()
}

/// Quotes only the address-like part of an invalid VIP, which may be a peer with a password.
pub(in crate::settings) fn quote_redacted(entry: &str) -> String {
    let address = match entry.split_once('/') {
        Some((address, mask)) if is_ipv6_group(mask) => address,
        Some(_) | None => entry,
    };
    if address.parse::<IpAddr>().is_ok() || parse_with_brackets_or_port(address).is_some() {
        return format!("{entry:?}");
    }
    match address.split_once("::") {
        Some((first, _)) if first.split(':').all(is_ipv6_group) => format!("\"{first}::\" and more (not shown)"),
        _ => before_colon(entry),
    }
}
