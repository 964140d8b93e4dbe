//! Finds the addresses that a Service requests.
//!
//! They may come from an annotation, from `spec.loadBalancerIP`, from a status that another controller wrote, from the
//! allocator, or from DHCP. An invalid one is left out, and adds a message to `refusals`.

use std::net::IpAddr;

use super::{ADDRESSES, DhcpRequest, MAX_ADDRESSES, Origin, ServiceObject, ServiceSpec, family_name, has_family};
use crate::controller::ipam::record::ALLOCATED;
use crate::settings::{listed, shortened, virtual_ip};

/// A warning if a Service that requires both IP families requests only one.
pub(super) fn missing_family_warning(addresses: &[IpAddr], by_dhcp: &[DhcpRequest]) -> Option<String> {
    let has_v4 = addresses.iter().any(IpAddr::is_ipv4) || by_dhcp.iter().any(|request| !request.is_v6);
    let has_v6 = addresses.iter().any(IpAddr::is_ipv6) || by_dhcp.iter().any(|request| request.is_v6);
    if has_v4 == has_v6 {
        return None;
    }
    let missing = if has_v4 { "IPv6" } else { "IPv4" };
    Some(format!("ipFamilyPolicy is RequireDualStack but no {missing} address is requested; add one to {ADDRESSES}"))
}

/// A warning if the owner set a `loadBalancerIP` that is not among the `effective` addresses.
pub(super) fn override_warning(object: &ServiceObject, effective: &[String]) -> Option<String> {
    let requested = object.spec.load_balancer_ip.as_deref().map(str::trim).filter(|text| !text.is_empty())?;
    let allocated = object.annotations.get(ALLOCATED).map_or("", String::as_str);
    let is_same = |text: &str| text == requested || virtual_ip(text).is_ok_and(|vip| virtual_ip(requested) == Ok(vip));
    let is_effective = effective.iter().map(String::as_str).chain(listed(allocated)).any(is_same);
    if is_effective {
        return None;
    }
    let shown = shortened(requested);
    Some(format!("spec.loadBalancerIP {shown} is overridden by {ADDRESSES}; remove one of them"))
}

/// The unparsed addresses in kube-vip's order of precedence: the annotation, then a status written by another
/// controller, in which `loadBalancerIP` replaces the address of its family.
pub(super) fn address_texts(
    annotation: Option<&String>,
    spec: &ServiceSpec,
    ingress: &[IpAddr],
    is_assigned: bool,
) -> (Vec<String>, Origin) {
    let requested = spec.load_balancer_ip.as_deref().map(str::trim).filter(|text| !text.is_empty());
    if let Some(text) = annotation.map(|text| text.trim()).filter(|text| !text.is_empty()) {
        // One item beyond the limit is kept, so that `parse_addresses` reports the excess.
        return (listed(text).take(MAX_ADDRESSES + 1).map(str::to_owned).collect(), Origin::Words);
    }

    // A status that vipcast wrote is the result of a request, and not itself one.
    let requested_family = requested.and_then(|text| text.parse::<IpAddr>().ok()).map(|address| address.is_ipv4());
    let mut foreign = Vec::new();
    if !is_assigned {
        let unreplaced = ingress.iter().filter(|address| Some(address.is_ipv4()) != requested_family);
        foreign.extend(unreplaced.map(ToString::to_string));
    }
    let origin = if !foreign.is_empty() {
        Origin::Status
    } else if requested.is_some() {
        Origin::Words
    } else {
        Origin::None
    };
    (requested.map(str::to_owned).into_iter().chain(foreign).collect(), origin)
}

pub(super) fn parse_addresses(texts: &[String], families: &[bool], refusals: &mut Vec<String>) -> Vec<IpAddr> {
    let mut addresses = Vec::new();
    for text in texts.iter().take(MAX_ADDRESSES) {
        let shown = shortened(text);
        let address = match virtual_ip(text) {
            Ok(vip) => vip.address(),
            Err(reason) => {
                refusals.push(format!("{shown} {reason}"));
                continue;
            }
        };

        if !has_family(families, address) {
            let family = family_name(address.is_ipv6());
            refusals.push(format!("{shown} is an {family} address, but spec.ipFamilies does not include that family"));
        } else if !addresses.contains(&address) {
            addresses.push(address);
        }
    }
    if texts.len() > MAX_ADDRESSES {
        refusals.push(format!("more than {MAX_ADDRESSES} addresses requested; using the first {MAX_ADDRESSES}"));
    }
    addresses
}
