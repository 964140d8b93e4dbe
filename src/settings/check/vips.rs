//! Validates the VIP addresses and host names.

use std::collections::BTreeSet;
use std::net::{IpAddr, SocketAddr};

use super::reader::Reader;
use crate::base::vip::Vip;
use crate::settings::options::{ADDRESS, DDNS, DHCP_MODE, DNS_MODE, Spec, VIP};
use crate::settings::peer::is_ipv6_group;
use crate::settings::scalar::{is_host_name, listed};
use crate::settings::{DnsMode, NamesConfig, Origin, before_colon};

/// The VIPs (`None` on error) and the VIP host names. The list is empty only while names are unresolved.
pub(super) fn vips(reader: &mut Reader<'_>) -> (Option<Vec<Vip>>, Option<NamesConfig>) {
    let by_dhcp = reader.switch(&DDNS) == Some(true);
    let mode = mode(reader, by_dhcp);
    let Some((spec, text)) = source(reader) else { return (None, None) };

    let (names, addresses): (Vec<&str>, Vec<&str>) = listed(text).partition(|entry| is_name(entry));
    // The final dot turns off DNS search domains, but is not part of a DHCP host name.
    let names = names.into_iter().map(|name| if by_dhcp { name.trim_end_matches('.') } else { name });
    let names: Vec<String> = names.map(str::to_lowercase).collect();

    let mut entries: Vec<String> = addresses.into_iter().map(str::to_owned).collect();
    let resolved = names.iter().filter_map(|name| reader.facts.names.get(name)).flatten();
    for address in resolved.map(IpAddr::to_string) {
        // A name may resolve to an address that is already listed.
        if !entries.contains(&address) {
            entries.push(address);
        }
    }

    let has_names = !names.is_empty();
    let vips = parse_vips(reader, spec, &entries, has_names);

    let name_option = if by_dhcp { &DDNS } else { &DNS_MODE };
    if names.is_empty() && !reader.is_default(name_option) && mode != Some(DnsMode::First) {
        reader.note(name_option, "has no effect: no VIP is a host name");
    }

    let Some(mode) = mode else { return (None, None) };
    if names.is_empty() {
        return (vips, None);
    }
    (vips, Some(NamesConfig { names, mode, by_dhcp }))
}

/// Which addresses of a host name to use. With DHCP, `first` means IPv4.
fn mode(reader: &mut Reader<'_>, by_dhcp: bool) -> Option<DnsMode> {
    let mut mode = read_mode(reader, &DNS_MODE);
    if reader.text(&DHCP_MODE).is_some() {
        let dhcp_mode = read_mode(reader, &DHCP_MODE);
        if by_dhcp {
            mode = dhcp_mode;
        } else {
            reader.note(&DHCP_MODE, format!("has no effect without {}", reader.name(&DDNS)));
        }
    }

    if by_dhcp && mode == Some(DnsMode::First) { Some(DnsMode::Ipv4) } else { mode }
}

fn read_mode(reader: &mut Reader<'_>, spec: &'static Spec) -> Option<DnsMode> {
    match reader.text(spec).unwrap_or_default().to_lowercase().as_str() {
        "first" => Some(DnsMode::First),
        "ipv4" => Some(DnsMode::Ipv4),
        "ipv6" => Some(DnsMode::Ipv6),
        "dual" => Some(DnsMode::Dual),
        other => reader.reject(spec, format!("{other:?} is not a valid mode; expected first, ipv4, ipv6 or dual")),
    }
}

/// Whether `address` is a configured VIP.
pub(super) fn is_configured(reader: &Reader<'_>, address: IpAddr) -> bool {
    let given = [&ADDRESS, &VIP].map(|spec| reader.text(spec).unwrap_or_default());
    given.into_iter().flat_map(listed).any(|entry| control_plane_vip(entry) == Ok(Vip::new(address)))
}

/// The control-plane VIPs that another process manages. Services must not use them.
pub(super) fn externally_managed(reader: &mut Reader<'_>) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for spec in [&ADDRESS, &VIP] {
        for entry in reader.text(spec).into_iter().flat_map(listed) {
            match control_plane_vip(entry) {
                Ok(vip) => addresses.push(vip.address()),
                // Do not quote the value, which may be a peer with a password.
                Err(_) => reader.warn(
                    spec,
                    "contains an invalid IP address; without --controlplane, it lists the addresses that \
                     Services cannot use",
                ),
            }
        }
    }
    addresses
}

/// Whether `entry` is a host name rather than a possibly malformed address.
pub(crate) fn is_name(entry: &str) -> bool {
    let is_like_an_address = entry.contains([':', '/']) || !entry.bytes().any(|b| b.is_ascii_alphabetic());
    !is_like_an_address && is_host_name(entry)
}

/// The distinct VIPs, in their given order. With `has_names` the list may be empty, because names resolve later.
fn parse_vips(reader: &mut Reader<'_>, spec: &'static Spec, entries: &[String], has_names: bool) -> Option<Vec<Vip>> {
    let mut vips = Vec::new();
    let mut seen = BTreeSet::new();
    let mut is_valid = true;
    for entry in entries {
        match control_plane_vip(entry) {
            Ok(vip) => {
                if is_ipv4_link_local(vip.address()) {
                    let text = format!("{entry:?} is a link-local address; only clients on the same link can reach it");
                    reader.warn(spec, text);
                }
                let is_new = seen.insert(vip);
                if is_new {
                    vips.push(vip);
                } else {
                    reader.warn(spec, format!("{entry:?} is listed twice; remove one"));
                }
            }
            Err(reason) => {
                reader.error(spec, format!("{} {reason}", quote_redacted(entry)));
                is_valid = false;
            }
        }
    }

    if !is_valid {
        return None;
    }
    if vips.is_empty() && !has_names {
        return reader.reject(spec, "is empty; set at least one IPv4 or IPv6 address");
    }
    Some(vips)
}

/// Like [`vip`], but also accepts an IPv4 link-local address, which Services cannot use.
pub(in crate::settings) fn control_plane_vip(entry: &str) -> Result<Vip, VipError> {
    let address = host_address(entry)?;
    if is_ipv4_link_local(address) { Ok(Vip::new(address)) } else { routable_vip(address) }
}

const fn is_ipv4_link_local(address: IpAddr) -> bool {
    matches!(address, IpAddr::V4(v4) if v4.is_link_local())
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

/// The option the addresses are read from.
fn source<'a>(reader: &mut Reader<'a>) -> Option<(&'static Spec, &'a str)> {
    match (reader.text(&ADDRESS), reader.text(&VIP)) {
        // A legacy variable or flag takes precedence over the file.
        (Some(address), Some(vip)) if is_from_file(reader, &ADDRESS) && !is_from_file(reader, &VIP) => {
            if address != vip {
                let name = reader.name(&VIP);
                reader.warn(&ADDRESS, format!("{} is ignored, because {name} is given too", quote_redacted(address)));
            }
            Some((&VIP, vip))
        }
        (Some(address), Some(vip)) => {
            if address != vip {
                let name = reader.name(&ADDRESS);
                reader.warn(&VIP, format!("{} is ignored, because {name} is given too", quote_redacted(vip)));
            }
            Some((&ADDRESS, address))
        }
        (Some(address), None) => Some((&ADDRESS, address)),
        (None, Some(vip)) => Some((&VIP, vip)),
        (None, None) => reader.reject(&ADDRESS, "no VIP is set; expected an IPv4 or IPv6 address"),
    }
}

fn is_from_file(reader: &Reader<'_>, spec: &'static Spec) -> bool {
    matches!(reader.raw.get(spec).origin, Origin::File(_))
}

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
