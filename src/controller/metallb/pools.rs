//! Translates IPAddressPools. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;

use ipnetwork::IpNetwork;
use kube::ResourceExt as _;

use super::object::Object;
use super::schema::{self, Invalid, invalid};
use super::specs::{AllocationSpec, PoolSpec, any_of};
use crate::findings::similar;
use crate::pools::model::range::{DASHES, RangeError, parse_range, size_warning};
use crate::pools::model::{AddressPool, AnyOf, PoolId, PoolScope, Range};
use crate::pools::node_addresses::{PORTS_ANNOTATION, parse_ports, ports_warning};
use crate::pools::renumbering::RENUMBER_ANNOTATION;
use vipcast_base::message::Message;
use vipcast_settings::shortened;

/// The annotations of an IPAddressPool that vipcast reads.
const POOL_ANNOTATIONS: [&str; 2] = [PORTS_ANNOTATION, RENUMBER_ANNOTATION];

/// A valid IPAddressPool.
pub(super) struct ParsedPool {
    /// Its scope has only the namespaces that are listed by name.
    pool: AddressPool,
    /// Selects further namespaces, which [`Self::resolve`] adds to the scope.
    namespace_selectors: AnyOf,
}

/// An IPAddressPool that waits for addresses which another one still has, as in the middle of a renaming.
pub(super) struct Overlap {
    pub(super) waiting: PoolId,
    pub(super) holder: PoolId,
    /// Whether both have the same ranges.
    pub(super) is_exact: bool,
}

impl ParsedPool {
    pub(super) fn parse(object: &Object, warnings: &mut Vec<Message>) -> Result<Self, Invalid> {
        let spec: PoolSpec = schema::read(&object.spec, warnings)?;
        let mut ranges: Vec<Range> = Vec::new();
        for text in &spec.addresses {
            let range = match parse_entry(text) {
                Ok(range) => range,
                Err(RangeError::Malformed) => {
                    let expected = "expected a value such as 192.0.2.0/24, 192.0.2.7/32 or 192.0.2.10-192.0.2.20";
                    return Err(Invalid::new(format!("addresses has the invalid entry {}", shortened(text)), expected));
                }
                Err(error) => {
                    return Err(Invalid(
                        error.message().prefixed(format!("addresses has {}, which ", shortened(text))),
                    ));
                }
            };
            if ranges.iter().any(|other| overlaps(&range, other)) {
                return Err(invalid!("addresses has {}, which overlaps an earlier entry", shortened(text)));
            }
            warnings.extend(size_warning(text));
            ranges.push(range);
        }
        if ranges.is_empty() {
            return Err(Invalid::new("addresses is empty", "expected at least one CIDR or range"));
        }

        warnings.extend(object.annotations().keys().map(String::as_str).filter_map(spelling_warning));
        let mut pool = AddressPool {
            name: object.name().into(),
            ranges,
            auto_assign: spec.auto_assign.unwrap_or(true),
            avoids_ends: spec.avoids_ends,
            is_descending: false,
            scope: None,
            node_ports: read_node_ports(object, warnings),
            renumbers: read_renumber(object, warnings),
        };
        // Without `serviceAllocation` the pool admits every Service.
        let Some(allocation) = spec.allocation else {
            return Ok(Self { pool, namespace_selectors: AnyOf::default() });
        };
        let (scope, namespace_selectors) = parse_scope(allocation)?;
        pool.scope = Some(scope);
        Ok(Self { pool, namespace_selectors })
    }

    /// Describes an overlap with one of the `others`.
    pub(super) fn overlap_error(&self, others: &BTreeMap<String, Self>) -> Option<Invalid> {
        for (name, other) in others {
            for range @ (first, last) in &self.pool.ranges {
                if other.pool.ranges.iter().any(|other_range| overlaps(range, other_range)) {
                    let remedy = "remove the addresses from one of them";
                    return Some(Invalid::new(format!("{first}-{last} overlaps IPAddressPool {name}"), remedy));
                }
            }
        }
        None
    }

    /// Its overlaps with the other pools that are in effect.
    pub(super) fn overlaps_with(&self, pools: &[AddressPool]) -> Vec<Overlap> {
        let AddressPool { name, ranges, .. } = &self.pool;
        let mut found = Vec::new();
        for holder in pools.iter().filter(|pool| pool.name != *name) {
            if ranges.iter().any(|range| holder.ranges.iter().any(|held| overlaps(range, held))) {
                let is_exact = BTreeSet::from_iter(ranges) == BTreeSet::from_iter(&holder.ranges);
                found.push(Overlap { waiting: name.clone(), holder: holder.name.clone(), is_exact });
            }
        }
        found
    }

    /// Whether the pool admits a Namespace because of its labels.
    pub(super) fn selects(&self, namespace: &Object) -> bool {
        !self.namespace_selectors.0.is_empty() && self.namespace_selectors.matches(namespace.labels())
    }

    /// The pool, with the namespaces that its selectors match now.
    pub(super) fn resolve(&self, namespaces: &[&Object]) -> AddressPool {
        let mut pool = self.pool.clone();
        if let Some(scope) = &mut pool.scope
            && !self.namespace_selectors.0.is_empty()
        {
            let selected = namespaces.iter().filter(|namespace| self.selects(namespace));
            scope.namespaces.get_or_insert_default().extend(selected.map(|namespace| namespace.name().to_owned()));
        }
        pool
    }
}

/// The annotation of a pool that a key is or resembles. The keys of the ConfigMap suggest a suffix such as `-global`.
pub(super) fn intended_annotation(key: &str) -> Option<&'static str> {
    let key = key.replace("metallb.io/", "vipcast.io/").replace("kube-vip.io/", "vipcast.io/");
    let extended = POOL_ANNOTATIONS.into_iter().find(|known| key.starts_with(*known));
    extended.or_else(|| similar(&key, POOL_ANNOTATIONS.into_iter()))
}

fn spelling_warning(key: &str) -> Option<Message> {
    let intended = intended_annotation(key).filter(|intended| *intended != key)?;
    Some(Message::new(
        format!("annotation {} is unknown and has no effect", shortened(key)),
        format!("did you mean {intended}?"),
    ))
}

fn read_node_ports(object: &Object, warnings: &mut Vec<Message>) -> BTreeSet<u16> {
    let text = object.annotations().get(PORTS_ANNOTATION).map_or("", String::as_str);
    warnings.extend(ports_warning(text).map(|warning| warning.prefixed(format!("{PORTS_ANNOTATION}: "))));
    parse_ports(text)
}

fn read_renumber(object: &Object, warnings: &mut Vec<Message>) -> bool {
    match object.annotations().get(RENUMBER_ANNOTATION).map_or("", |text| text.trim()) {
        "true" => true,
        "false" | "" => false,
        other => {
            let shown = shortened(other);
            warnings.push(Message::new(
                format!("{RENUMBER_ANNOTATION}: {shown} is invalid and has no effect"),
                "expected true or false",
            ));
            false
        }
    }
}

/// The scope, and the selectors of further namespaces.
fn parse_scope(spec: AllocationSpec) -> Result<(PoolScope, AnyOf), Invalid> {
    let Ok(priority) = u32::try_from(spec.priority) else {
        return Err(Invalid::new(
            format!("serviceAllocation.priority {} is out of range", spec.priority),
            format!("expected 0 to {}", u32::MAX),
        ));
    };
    let scope = PoolScope {
        // Zero and the empty list stand for fields that are not set.
        priority: if priority == 0 { None } else { Some(priority) },
        namespaces: if spec.namespaces.is_empty() { None } else { Some(spec.namespaces.into_iter().collect()) },
        services: any_of("serviceAllocation.serviceSelectors", spec.service_selectors)?,
    };
    Ok((scope, any_of("serviceAllocation.namespaceSelectors", spec.namespace_selectors)?))
}

/// Parses a CIDR or `first-last`.
fn parse_entry(text: &str) -> Result<Range, RangeError> {
    if text.contains('-') || text.contains(DASHES) {
        return parse_range(text);
    }
    parse_cidr(text).ok_or(RangeError::Malformed)
}

fn parse_cidr(text: &str) -> Option<Range> {
    let (address, length) = text.trim().split_once('/')?;
    let network = IpNetwork::new(address.parse().ok()?, length.parse().ok()?).ok()?;
    Some((network.network(), network.broadcast()))
}

/// IPv4 addresses sort before IPv6 addresses, so ranges of different families never overlap.
fn overlaps((first, last): &Range, (other_first, other_last): &Range) -> bool {
    first <= other_last && other_first <= last
}

/// Whether the range contains a whole network with this prefix length.
pub(super) fn has_block_of((first, last): &Range, length: u8) -> bool {
    let (first, last, width) = match (first, last) {
        (IpAddr::V4(first), IpAddr::V4(last)) => (first.to_bits().into(), last.to_bits().into(), u32::BITS),
        (IpAddr::V6(first), IpAddr::V6(last)) => (first.to_bits(), last.to_bits(), u128::BITS),
        (IpAddr::V4(_), IpAddr::V6(_)) | (IpAddr::V6(_), IpAddr::V4(_)) => return false,
    };
    let host_bits = width.saturating_sub(length.into());
    // The shift overflows for a host route, which has no host bits.
    let host_mask = u128::MAX.checked_shr(u128::BITS - host_bits).unwrap_or(0);
    // The first network that starts inside the range.
    let is_aligned = first & host_mask == 0;
    let network_start = if is_aligned { Some(first) } else { (first | host_mask).checked_add(1) };
    let Some(network_start) = network_start else { return false };
    let network_end = network_start | host_mask;
    network_end <= last
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_misspelled_annotation_gets_a_warning() {
        for (key, expected) in [
            ("vipcast.io/renumber", 0),
            ("meta.helm.sh/release-name", 0),
            ("vipcast.io/renumber-global", 1),
            ("metallb.io/renumber", 1),
            ("vipcast.io/node-address-port", 1),
        ] {
            let mut object = Object { spec: serde_json::json!({"addresses": ["fd00::/120"]}), ..Object::default() };
            object.metadata.annotations = Some([(key.to_owned(), "true".to_owned())].into());
            let mut warnings = Vec::new();
            assert!(ParsedPool::parse(&object, &mut warnings).is_ok());
            assert_eq!(warnings.len(), expected, "{key}: {warnings:?}");
        }
    }
}
