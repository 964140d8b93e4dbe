//! Finds the addresses that a Service requests. Pure.
//!
//! They may come from an annotation, from `spec.loadBalancerIP`, from a status that another controller wrote, from the
//! allocator, or from DHCP. An invalid one is left out, and adds a message to `errors`.

use std::net::IpAddr;

use super::record::Record;
use super::{AddressSource, DhcpRequest, LEASED, MAX_ADDRESSES, ServiceObject, has_family};
use vipcast_base::annotations::{ADDRESSES, ALLOCATED};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_settings::{is_valid_vip, listed, shortened, virtual_ip};

/// A warning if a Service that requires both IP families requests only one.
pub(super) fn missing_family_warning(addresses: &[IpAddr], dhcp_requests: &[DhcpRequest]) -> Option<Message> {
    let is_requested = |family: IpVersion| {
        let has_address = addresses.iter().any(|address| IpVersion::of(*address) == family);
        has_address || dhcp_requests.iter().any(|request| request.family == family)
    };
    let missing = match IpVersion::ALL.map(is_requested) {
        [true, false] => IpVersion::V6,
        [false, true] => IpVersion::V4,
        [true, true] | [false, false] => return None,
    };
    Some(Message::new(
        format!("ipFamilyPolicy is RequireDualStack but no {missing} address is requested"),
        format!("add one to {ADDRESSES}"),
    ))
}

/// A warning if the owner set a `loadBalancerIP` that is not among the `effective` addresses.
pub(super) fn override_warning(object: &ServiceObject, effective: &[String]) -> Option<Message> {
    let requested = object.spec.requested_address()?;
    // The allocator sets `loadBalancerIP` too, so an allocated address is not the owner's request.
    let allocated = object.annotations.get(ALLOCATED).map_or("", String::as_str);
    let mut candidates = effective.iter().map(String::as_str).chain(listed(allocated));
    let is_effective = candidates.any(|text| is_same_address(text, requested));
    if is_effective {
        return None;
    }
    let shown = shortened(requested);
    Some(Message::new(format!("spec.loadBalancerIP {shown} is overridden by {ADDRESSES}"), "remove one of them"))
}

/// Whether two texts are equal, or spell the same address.
fn is_same_address(first: &str, other: &str) -> bool {
    first == other || virtual_ip(first).is_ok_and(|vip| virtual_ip(other) == Ok(vip))
}

/// The unparsed addresses in kube-vip's order of precedence: the annotation, then a status written by another
/// controller, in which `loadBalancerIP` replaces the address of its family.
pub(super) fn address_texts(
    object: &ServiceObject,
    ingress: &[IpAddr],
    is_status_ours: bool,
) -> (Vec<String>, AddressSource) {
    if let Some(text) = object.annotation(ADDRESSES) {
        // One item beyond the limit is kept, so that `parse_addresses` reports the excess.
        return (listed(text).take(MAX_ADDRESSES + 1).map(str::to_owned).collect(), AddressSource::Explicit);
    }

    let requested = object.spec.requested_address();
    // A status that vipcast wrote is the result of a request, and not itself one.
    let mut foreign = if is_status_ours { Vec::new() } else { ingress.to_vec() };
    if let Some(requested) = requested.and_then(|text| text.parse::<IpAddr>().ok()) {
        foreign.retain(|address| address.is_ipv4() != requested.is_ipv4());
    }

    let address_source = if !foreign.is_empty() {
        AddressSource::Status
    } else if requested.is_some() {
        AddressSource::Explicit
    } else {
        AddressSource::None
    };
    let mut texts = Vec::from_iter(requested.map(str::to_owned));
    texts.extend(foreign.iter().map(ToString::to_string));
    (texts, address_source)
}

/// The distinct valid addresses among `texts`.
pub(super) fn parse_addresses(texts: &[String], families: &[IpVersion], errors: &mut Vec<Message>) -> Vec<IpAddr> {
    let mut addresses = Vec::with_capacity(texts.len().min(MAX_ADDRESSES));
    for text in texts.iter().take(MAX_ADDRESSES) {
        let shown = shortened(text);
        let address = match virtual_ip(text) {
            Ok(vip) => vip.address(),
            Err(reason) => {
                errors.push(Message::plain(format!("{shown} {reason}")));
                continue;
            }
        };

        if !has_family(families, address) {
            let family = IpVersion::of(address);
            errors.push(Message::plain(format!(
                "{shown} is an {family} address, but spec.ipFamilies does not include that family"
            )));
        } else if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    if texts.len() > MAX_ADDRESSES {
        errors.push(Message::new(
            format!("more than {MAX_ADDRESSES} addresses requested"),
            format!("using the first {MAX_ADDRESSES}"),
        ));
    }
    addresses
}

/// Whether an entry of the request looks like an address of this family, even if it is invalid.
pub(crate) fn names_family(object: &ServiceObject, family: IpVersion) -> bool {
    let text = object.annotation(ADDRESSES).or_else(|| object.spec.requested_address());
    let looks_like_v6 = |entry: &str| entry.contains(':') && !entry.contains('.');
    listed(text.unwrap_or_default()).any(|entry| looks_like_v6(entry) == family.is_v6())
}

/// The addresses in the status that the owner has tried to replace with the `requested` ones.
pub(super) fn former_addresses(object: &ServiceObject, requested: &[IpAddr], record: Option<&Record>) -> Box<[IpAddr]> {
    // Nothing renews a DHCP lease that is no longer requested.
    let leased: Vec<IpAddr> = LEASED.iter().filter_map(|key| object.annotation(key)?.parse().ok()).collect();
    let is_usable = |address: IpAddr| is_valid_vip(address) && object.spec.has_family(IpVersion::of(address));
    // The owner replaces an allocated address by `loadBalancerIP`, or by editing both annotations.
    let is_owners_edit = |address: IpAddr| {
        record.is_none_or(|record| {
            let has_replacement = record.confirmed.iter().any(|new| new.is_ipv6() == address.is_ipv6());
            has_replacement || record.pins_family(IpVersion::of(address))
        })
    };

    let mut former = object.ingress();
    former.retain(|address| !requested.contains(address) && !leased.contains(address));
    former.retain(|address| is_usable(*address) && is_owners_edit(*address));
    former.truncate(MAX_ADDRESSES);
    former.into()
}
