//! Reads the request of a Service for addresses by DHCP.
//!
//! As in kube-vip, the unspecified address stands for DHCP. The node that obtains the lease stores the address in an
//! annotation, from which all nodes read it.

use std::net::IpAddr;

use super::{DHCP_HOSTNAME, DhcpRequest, LEASED, MAC_ADDRESS, REQUESTED_IP, ServiceObject, family_name};
use crate::settings::{listed, shortened};

/// Turns `0.0.0.0` and `::` into DHCP requests, and replaces them in `texts` with the leased addresses.
pub(super) fn extract_dhcp_requests(
    texts: &mut Vec<String>,
    object: &ServiceObject,
    refusals: &mut Vec<String>,
) -> Vec<DhcpRequest> {
    let annotation = |key: &str| object.annotations.get(key).map(|text| text.trim()).filter(|text| !text.is_empty());
    let mut requests = Vec::new();
    for (placeholder, leased) in ["0.0.0.0", "::"].into_iter().zip(LEASED) {
        let is_v6 = placeholder == "::";
        let family = family_name(is_v6);
        // A placeholder of the wrong family stays in the list and fails validation.
        let has_family = object.spec.ip_families.is_empty() || object.spec.ip_families.iter().any(|own| own == family);
        let is_requested = texts.iter().any(|text| text == placeholder);
        if !has_family || !is_requested {
            continue;
        }
        texts.retain(|text| text != placeholder);
        texts.extend(annotation(leased).map(str::to_owned));

        // A leased address takes precedence over a requested one.
        let requested = annotation(REQUESTED_IP).into_iter().flat_map(listed);
        let candidates = annotation(leased).into_iter().chain(requested);
        let known =
            candidates.filter_map(|text| text.parse::<IpAddr>().ok()).find(|address| address.is_ipv6() == is_v6);
        let mac = annotation(MAC_ADDRESS).and_then(|text| configured_mac(text, refusals));
        requests.push(DhcpRequest {
            is_v6,
            host: annotation(DHCP_HOSTNAME).unwrap_or(&object.name).to_owned(),
            mac,
            known,
        });
    }
    requests
}

fn configured_mac(text: &str, refusals: &mut Vec<String>) -> Option<[u8; 6]> {
    let mac = parse_mac(text);
    if mac.is_none() {
        refusals.push(format!("{MAC_ADDRESS}: {} is not a valid MAC address; using a generated one", shortened(text)));
    }
    mac
}

fn parse_mac(text: &str) -> Option<[u8; 6]> {
    let octets = text.split(':').map(|octet| u8::from_str_radix(octet, 16).ok()).collect::<Option<Vec<u8>>>()?;
    octets.try_into().ok()
}
