//! Reads the request of a Service for addresses by DHCP. Pure.
//!
//! As in kube-vip, the unspecified address stands for DHCP. The node that obtains the lease stores the address in an
//! annotation, from which all nodes read it.

use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use super::{DhcpRequest, LEASED, ServiceObject};
use vipcast_base::annotations::{DHCP_HOSTNAME, MAC_ADDRESS, REQUESTED_IP};
use vipcast_base::ip_version::IpVersion;
use vipcast_base::message::Message;
use vipcast_settings::{listed, shortened};

/// The addresses that request DHCP, in the order of [`LEASED`].
const PLACEHOLDERS: [IpAddr; 2] = [IpAddr::V4(Ipv4Addr::UNSPECIFIED), IpAddr::V6(Ipv6Addr::UNSPECIFIED)];

/// Turns `0.0.0.0` and `::` into DHCP requests, and replaces them in `texts` with the leased addresses.
pub(super) fn extract_dhcp_requests(
    texts: &mut Vec<String>,
    object: &ServiceObject,
    errors: &mut Vec<Message>,
) -> Vec<DhcpRequest> {
    let mut requests = Vec::new();
    for (placeholder, leased_key) in PLACEHOLDERS.into_iter().zip(LEASED) {
        let family = IpVersion::of(placeholder);
        let placeholder = placeholder.to_string();
        // A placeholder of the wrong family stays in the list and fails validation.
        if !object.spec.has_family(family) || !texts.contains(&placeholder) {
            continue;
        }
        let leased = object.annotation(leased_key);
        texts.retain(|text| *text != placeholder);
        texts.extend(leased.map(str::to_owned));

        requests.push(DhcpRequest {
            family,
            hostname: object.annotation(DHCP_HOSTNAME).unwrap_or(&object.name).to_owned(),
            mac: object.annotation(MAC_ADDRESS).and_then(|text| configured_mac(text, errors)),
            preferred_address: preferred_address(object, leased, family),
        });
    }
    requests
}

/// The address of one family to ask the server for. A `leased` address takes precedence over a requested one.
fn preferred_address(object: &ServiceObject, leased: Option<&str>, family: IpVersion) -> Option<IpAddr> {
    let requested = object.annotation(REQUESTED_IP).into_iter().flat_map(listed);
    let mut candidates = leased.into_iter().chain(requested).filter_map(|text| text.parse::<IpAddr>().ok());
    candidates.find(|address| IpVersion::of(*address) == family)
}

/// Parses a MAC address, and adds an error if it is invalid.
fn configured_mac(text: &str, errors: &mut Vec<Message>) -> Option<[u8; 6]> {
    let mac = parse_mac(text);
    if mac.is_none() {
        errors.push(Message::new(
            format!("{MAC_ADDRESS}: {} is not a valid MAC address", shortened(text)),
            "using a generated one",
        ));
    }
    mac
}

fn parse_mac(text: &str) -> Option<[u8; 6]> {
    let octets = text.split(':').map(|octet| u8::from_str_radix(octet, 16).ok()).collect::<Option<Vec<u8>>>()?;
    octets.try_into().ok()
}
