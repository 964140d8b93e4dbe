//! Describes the BGP messages that the nodes sent to a router.

use std::net::{IpAddr, Ipv4Addr};

use anyhow::{Context, Result};

use super::{Footprint, Observation, Virtual, name_of};
use crate::lab::{node_address, node_numbers};
use crate::parts::capture::CapturedMessage;
use crate::parts::scripted::wire::{KEEPALIVE, MARKER, NOTIFICATION, OPEN, UPDATE, split_attribute_value, split_field};

/// The subject of all but OPENs and advertisements.
const OTHER_MESSAGES: &str = "Other messages";

/// The observations in all messages from the nodes.
pub(super) fn observe(messages: &[CapturedMessage], virtuals: &[Virtual]) -> Result<Footprint> {
    let mut footprint = Footprint::new();
    for message in messages {
        let is_from_node = node_numbers().any(|number| node_address(number) == message.from);
        if is_from_node && message.bytes != KEEPALIVE {
            let observations = describe(message, virtuals);
            footprint.extend(observations.with_context(|| format!("malformed message {:02x?}", message.bytes))?);
        }
    }
    Ok(footprint)
}

/// Returns `None` if the message is malformed.
fn describe(message: &CapturedMessage, virtuals: &[Virtual]) -> Option<Vec<Observation>> {
    let other = |value: String| Some(vec![Observation::new(OTHER_MESSAGES, value)]);
    // The length precedes the type.
    match message.bytes.get(MARKER.len() + 2..)? {
        [OPEN, body @ ..] => {
            Some(describe_open(body)?.into_iter().map(|value| Observation::new("OPEN", value)).collect())
        }
        [UPDATE, body @ ..] => describe_update(body, message.from, virtuals),
        [NOTIFICATION, code, subcode, ..] => other(format!("NOTIFICATION {code}/{subcode}")),
        [kind, ..] => other(format!("type {kind}")),
        [] => None,
    }
}

/// The hold time and the capabilities (RFC 4271 §4.2, RFC 5492).
fn describe_open(body: &[u8]) -> Option<Vec<String>> {
    // The version and the AS precede the hold time. The identifier and the length of the parameters follow it.
    let [_, _, _, high, low, _, _, _, _, _, parameters @ ..] = body else { return None };
    let mut values = vec![format!("hold time {} s", u16::from_be_bytes([*high, *low]))];
    for (_, capabilities) in split_options(parameters)? {
        let capabilities = split_options(capabilities)?;
        values.extend(capabilities.into_iter().map(|(code, value)| describe_capability(code, value)));
    }
    Some(values)
}

/// Splits optional parameters or capabilities into their codes and values.
fn split_options(mut bytes: &[u8]) -> Option<Vec<(u8, &[u8])>> {
    let mut options = Vec::new();
    while let [code, length, rest @ ..] = bytes {
        let (value, after) = rest.split_at_checked(usize::from(*length))?;
        options.push((*code, value));
        bytes = after;
    }
    bytes.is_empty().then_some(options)
}

/// The codes are those of IANA's registry.
fn describe_capability(code: u8, value: &[u8]) -> String {
    match (code, value) {
        (1, [0, 1, 0, 1]) => "IPv4 unicast".to_owned(),
        (1, [0, 2, 0, 1]) => "IPv6 unicast".to_owned(),
        (2, []) => "route refresh".to_owned(),
        (5, _) => "extended next hop".to_owned(),
        (6, []) => "extended message".to_owned(),
        (64, _) => "graceful restart".to_owned(),
        (65, _) => "four-octet AS".to_owned(),
        (73, _) => "FQDN".to_owned(),
        (75, _) => "software version".to_owned(),
        _ => format!("capability {code} {value:02x?}"),
    }
}

/// The attributes of each advertised prefix (RFC 4271 §4.3).
fn describe_update(body: &[u8], sender: IpAddr, virtuals: &[Virtual]) -> Option<Vec<Observation>> {
    let (withdrawn, rest) = split_field(body)?;
    let (mut attributes, mut prefixes) = split_field(rest)?;
    let mut values = Vec::new();
    while let [flags, code, rest @ ..] = attributes {
        let (value, after) = split_attribute_value(*flags, rest)?;
        values.push(describe_attribute(*code, value, sender));
        attributes = after;
    }

    // Whether a stopping program withdraws a route before it closes the session is a race, and has the same effect.
    if !withdrawn.is_empty() && prefixes.is_empty() {
        return Some(Vec::new());
    }
    if prefixes.is_empty() {
        return Some(vec![Observation::new(OTHER_MESSAGES, "End-of-RIB")]);
    }

    let mut observations = Vec::new();
    while let [length, rest @ ..] = prefixes {
        let (significant, after) = rest.split_at_checked(usize::from(length.div_ceil(8)))?;
        let mut octets = [0; 4];
        octets.get_mut(..significant.len())?.copy_from_slice(significant);
        let subject = format!("Route of the {}", name_of(octets.into(), virtuals));
        observations.push(Observation::new(&subject, format!("/{length}")));
        observations.extend(values.iter().map(|value| Observation::new(&subject, value)));
        prefixes = after;
    }
    Some(observations)
}

/// The steps of the fence depend on timing, so its MED and LOCAL_PREF are described by their ranges.
fn describe_attribute(code: u8, value: &[u8], sender: IpAddr) -> String {
    const ORIGIN: u8 = 1;
    const AS_PATH: u8 = 2;
    const NEXT_HOP: u8 = 3;
    const MED: u8 = 4;
    const LOCAL_PREF: u8 = 5;

    let number = value.try_into().ok().map(u32::from_be_bytes);
    match (code, value, number) {
        (ORIGIN, [origin], _) => format!("ORIGIN {origin}"),
        (AS_PATH, ..) => format!("AS_PATH {value:02x?}"),
        (NEXT_HOP, _, Some(address)) if sender == Ipv4Addr::from(address) => "NEXT_HOP of the node".to_owned(),
        (MED, _, Some(0..=8)) => "MED 8 or less".to_owned(),
        (LOCAL_PREF, _, Some(101..=108)) => "LOCAL_PREF 101 to 108".to_owned(),
        (MED, _, Some(med)) => format!("MED {med}"),
        (LOCAL_PREF, _, Some(preference)) => format!("LOCAL_PREF {preference}"),
        _ => format!("attribute {code} {value:02x?}"),
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::parts::scripted::wire::{attribute, capabilities, open, parameter, update};

    fn values(from: IpAddr, bytes: Vec<u8>) -> Result<Vec<String>> {
        let message = CapturedMessage { at: Duration::ZERO, from, to: from, bytes };
        Ok(observe(&[message], &[])?.into_iter().map(|observation| observation.value).collect())
    }

    #[test]
    fn an_open_yields_its_hold_time_and_capabilities() {
        let bytes = open(65000, 30, Ipv4Addr::LOCALHOST, &parameter(2, &capabilities(65000)));
        let expected = ["IPv4 unicast", "IPv6 unicast", "four-octet AS", "hold time 30 s", "route refresh"];
        assert_eq!(values(node_address(1), bytes.clone()).unwrap(), expected);
        assert!(values(Ipv4Addr::LOCALHOST.into(), bytes).unwrap().is_empty());
    }

    #[test]
    fn only_a_small_med_is_described_by_its_range() {
        for (med, expected) in [(8_u32, "MED 8 or less"), (9, "MED 9")] {
            let bytes = update(&[], &attribute(0x80, 4, &med.to_be_bytes()), &[32, 10, 88, 0, 40]);
            assert_eq!(values(node_address(1), bytes).unwrap(), ["/32", expected]);
        }
    }

    #[test]
    fn a_truncated_prefix_is_an_error() {
        assert!(values(node_address(1), update(&[], &[], &[32, 10])).is_err());
    }
}
