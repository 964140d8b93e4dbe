//! Validates the control plane's VIPs, which `--address` lists as IP addresses or host names.
//!
//! The daemon resolves host names by DNS or, with `--ddns`, by DHCP. It then validates the configuration again with the
//! results in [`super::HostFacts`].

use std::collections::BTreeSet;
use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::addresses::{
    is_ipv4_link_local, is_vip_host_name, parse_address_in_subnet, parse_control_plane_vip, quote_redacted,
};
use super::reader::{Invalid, Reader, Validated};
use crate::options::{ADDRESS, DDNS, DHCP_MODE, DNS_MODE, Spec, VIP};
use crate::scalar::listed;
use crate::{DnsMode, NamesConfig, Origin};
use vipcast_base::vip::Vip;

/// The addresses and the host names that `--address` lists.
pub(super) struct ControlPlaneVips {
    /// The list lacks the addresses of the names that are not resolved yet.
    pub(crate) vips: Validated<Vec<Vip>>,
    /// `None` if no VIP is a host name.
    pub(crate) names: Option<NamesConfig>,
    /// The VIPs that are written as `ADDRESS/LENGTH`, each with the option that lists it.
    pub(crate) subnets: Vec<(&'static Spec, IpNetwork)>,
}

impl ControlPlaneVips {
    /// For a process that serves only Services.
    pub(super) const NONE: Self = Self { vips: Ok(Vec::new()), names: None, subnets: Vec::new() };
    const INVALID: Self = Self { vips: Err(Invalid), names: None, subnets: Vec::new() };
}

pub(super) fn parse_control_plane_vips(reader: &mut Reader<'_>) -> ControlPlaneVips {
    let by_dhcp = reader.switch(&DDNS) == Ok(true);
    let mode = select_dns_mode(reader, by_dhcp);
    let Ok((spec, text)) = address_option(reader) else { return ControlPlaneVips::INVALID };

    let (names, addresses): (Vec<&str>, Vec<&str>) = listed(text).partition(|entry| is_vip_host_name(entry));
    let names: Vec<String> = names.into_iter().map(|name| normalize_name(name, by_dhcp)).collect();
    let entries = with_resolved_addresses(reader, &addresses, &names);

    let vips = if entries.is_empty() && names.is_empty() {
        reader.reject(spec, "is empty; set at least one IPv4 or IPv6 address")
    } else {
        parse_vips(reader, spec, &entries)
    };

    // The options for host names are unused without one. kube-vip's manifests set the default mode explicitly, which
    // deserves no note.
    let name_option = if by_dhcp { &DDNS } else { &DNS_MODE };
    if names.is_empty() && !reader.is_default(name_option) && mode != Ok(DnsMode::First) {
        reader.note(name_option, "has no effect: no VIP is a host name");
    }

    let Ok(mode) = mode else { return ControlPlaneVips::INVALID };
    let names = if names.is_empty() { None } else { Some(NamesConfig { names, mode, by_dhcp }) };
    let subnets = addresses.iter().filter_map(|entry| parse_address_in_subnet(entry).ok());
    ControlPlaneVips { vips, names, subnets: subnets.map(|subnet| (spec, subnet)).collect() }
}

fn normalize_name(name: &str, by_dhcp: bool) -> String {
    // The final dot turns off DNS search domains, but is not part of a DHCP host name.
    let name = if by_dhcp { name.trim_end_matches('.') } else { name };
    name.to_lowercase()
}

/// The listed `addresses`, followed by those to which the `names` have resolved so far.
fn with_resolved_addresses(reader: &Reader<'_>, addresses: &[&str], names: &[String]) -> Vec<String> {
    let mut entries: Vec<String> = addresses.iter().copied().map(str::to_owned).collect();
    let resolved_addresses = names.iter().filter_map(|name| reader.facts.names.get(name)).flatten();
    for address in resolved_addresses.map(IpAddr::to_string) {
        // A name may resolve to an address that is already listed.
        if !entries.contains(&address) {
            entries.push(address);
        }
    }
    entries
}

/// Which addresses of a host name to use. With DHCP, `first` means IPv4.
fn select_dns_mode(reader: &mut Reader<'_>, by_dhcp: bool) -> Validated<DnsMode> {
    // Both options are validated, but `--dhcpMode` replaces `--dnsMode` only with DHCP.
    let mut mode = parse_mode(reader, &DNS_MODE);
    if reader.text(&DHCP_MODE).is_some() {
        let dhcp_mode = parse_mode(reader, &DHCP_MODE);
        if by_dhcp {
            mode = dhcp_mode;
        } else {
            reader.note(&DHCP_MODE, format!("has no effect without {}", reader.name(&DDNS)));
        }
    }

    if by_dhcp && mode == Ok(DnsMode::First) { Ok(DnsMode::Ipv4) } else { mode }
}

fn parse_mode(reader: &mut Reader<'_>, spec: &'static Spec) -> Validated<DnsMode> {
    match reader.text(spec).unwrap_or_default().to_lowercase().as_str() {
        "first" => Ok(DnsMode::First),
        "ipv4" => Ok(DnsMode::Ipv4),
        "ipv6" => Ok(DnsMode::Ipv6),
        "dual" => Ok(DnsMode::Dual),
        other => reader.reject(spec, (format!("{other:?} is not a valid mode"), "expected first, ipv4, ipv6 or dual")),
    }
}

/// Whether `address` is a configured VIP.
pub(super) fn is_configured(reader: &Reader<'_>, address: IpAddr) -> bool {
    let lists = [&ADDRESS, &VIP].map(|spec| reader.text(spec).unwrap_or_default());
    lists.into_iter().flat_map(listed).any(|entry| parse_control_plane_vip(entry) == Ok(Vip::new(address)))
}

/// Whether `address` is a VIP that must not be a backend or an etcd endpoint.
///
/// A link-local VIP is exempt: released configurations may use it there, and they must still start.
pub(super) fn is_forbidden_target(reader: &Reader<'_>, address: IpAddr) -> bool {
    is_configured(reader, address) && !is_ipv4_link_local(address)
}

/// The control-plane VIPs that another process manages. Services must not use them.
pub(super) fn externally_managed_vips(reader: &mut Reader<'_>) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for spec in [&ADDRESS, &VIP] {
        for entry in reader.text(spec).into_iter().flat_map(listed) {
            match parse_control_plane_vip(entry) {
                Ok(vip) => addresses.push(vip.address()),
                // Do not quote the value, which may be a peer with a password.
                Err(_) => {
                    let remedy = "without --controlplane, it lists the addresses that Services cannot use";
                    reader.warn(spec, ("contains an invalid IP address", remedy));
                }
            }
        }
    }
    addresses
}

/// The distinct VIPs, in their given order.
fn parse_vips(reader: &mut Reader<'_>, spec: &'static Spec, entries: &[String]) -> Validated<Vec<Vip>> {
    let mut vips = Vec::new();
    let mut seen = BTreeSet::new();
    let mut is_valid = true;
    for entry in entries {
        match parse_control_plane_vip(entry) {
            Ok(vip) => {
                if is_ipv4_link_local(vip.address()) {
                    let cause = format!("{entry:?} is a link-local address");
                    reader.warn(spec, (cause, "only clients on the same link can reach it"));
                }
                let is_new = seen.insert(vip);
                if is_new {
                    vips.push(vip);
                } else {
                    reader.warn(spec, (format!("{entry:?} is listed twice"), "remove one"));
                }
            }
            Err(reason) => {
                reader.error(spec, format!("{} {reason}", quote_redacted(entry)));
                is_valid = false;
            }
        }
    }

    if is_valid { Ok(vips) } else { Err(Invalid) }
}

/// The option that lists the VIPs, and its value. `--vip` is the legacy name of `--address`.
fn address_option<'a>(reader: &mut Reader<'a>) -> Validated<(&'static Spec, &'a str)> {
    match (reader.text(&ADDRESS), reader.text(&VIP)) {
        // A legacy variable or flag takes precedence over the file.
        (Some(address), Some(vip)) if is_from_file(reader, &ADDRESS) && !is_from_file(reader, &VIP) => {
            if address != vip {
                warn_overridden(reader, &ADDRESS, address, &VIP);
            }
            Ok((&VIP, vip))
        }
        (Some(address), Some(vip)) => {
            if address != vip {
                warn_overridden(reader, &VIP, vip, &ADDRESS);
            }
            Ok((&ADDRESS, address))
        }
        (Some(address), None) => Ok((&ADDRESS, address)),
        (None, Some(vip)) => Ok((&VIP, vip)),
        (None, None) => reader.reject(&ADDRESS, "no VIP is set; expected an IPv4 or IPv6 address"),
    }
}

/// Warns that `winner` takes precedence over the `value` of `loser`.
fn warn_overridden(reader: &mut Reader<'_>, loser: &'static Spec, value: &str, winner: &'static Spec) {
    let name = reader.name(winner);
    reader.warn(loser, format!("{} is ignored, because {name} is given too", quote_redacted(value)));
}

fn is_from_file(reader: &Reader<'_>, spec: &'static Spec) -> bool {
    matches!(reader.raw.get(spec).origin, Origin::File(_))
}
