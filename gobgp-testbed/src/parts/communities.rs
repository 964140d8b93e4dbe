//! Normalizes communities across routers: `65000:1` (standard and well-known), `65000:1:2` (large), `rt:65000:1` and
//! `soo:65000:1` (extended). Other types keep the router's notation.

use std::collections::BTreeSet;

use anyhow::{Context, Result, ensure};
use serde_json::Value;

use super::gobgpd::attribute;
use crate::json::Lookup as _;

// The type codes of the path attributes (RFC 1997, RFC 4360, RFC 8092).
const COMMUNITIES: u64 = 8;
const EXTENDED_COMMUNITIES: u64 = 16;
const LARGE_COMMUNITIES: u64 = 32;

// The subtypes of extended communities (RFC 4360 §4 and §5).
const ROUTE_TARGET: u64 = 2;
const ROUTE_ORIGIN: u64 = 3;

/// Well-known communities (IANA's registry): the low 16 bits under 65535, and their names.
const WELL_KNOWN: &[(u16, &[&str])] = &[
    (0, &["graceful-shutdown"]),
    (1, &["accept-own"]),
    (6, &["llgr-stale"]),
    (7, &["no-llgr"]),
    (666, &["blackhole"]),
    (65281, &["no-export"]),
    (65282, &["no-advertise"]),
    (65283, &["no-export-subconfed", "local-as"]),
    (65284, &["no-peer"]),
];

/// Normalizes a standard community from FRR or `OpenBGPD`, which print well-known ones by name.
pub(crate) fn normalize_standard(community: &str) -> String {
    let name = community.to_ascii_lowercase().replace('_', "-");
    let well_known = WELL_KNOWN.iter().find(|(_, names)| names.contains(&name.as_str()));
    match well_known {
        Some((low, _)) => format!("65535:{low}"),
        None => community.to_owned(),
    }
}

/// Parses the communities of a GoBGP path.
pub(super) fn from_gobgp(path: &Value) -> Result<BTreeSet<String>> {
    let mut communities = BTreeSet::new();
    for value in attribute(path, COMMUNITIES).items_at("/communities") {
        let value = value.as_u64().with_context(|| format!("the community {value} is not a number"))?;
        // GoBGP prints a standard community as one 32-bit number, with the AS in its upper half.
        communities.insert(format!("{}:{}", value >> 16, value & 0xffff));
    }
    for entry in attribute(path, EXTENDED_COMMUNITIES).items_at("/value") {
        communities.insert(normalize_gobgp_extended(entry)?);
    }
    for entry in attribute(path, LARGE_COMMUNITIES).items_at("/value") {
        let global = gobgp_number(entry, "ASN")?;
        let local1 = gobgp_number(entry, "LocalData1")?;
        let local2 = gobgp_number(entry, "LocalData2")?;
        communities.insert(format!("{global}:{local1}:{local2}"));
    }
    Ok(communities)
}

fn gobgp_number(entry: &Value, field: &str) -> Result<u64> {
    let number = entry.get(field).and_then(Value::as_u64);
    number.with_context(|| format!("no {field} in the community {entry}"))
}

/// Normalizes an extended community from GoBGP, which prints a four-octet AS in asdot notation.
fn normalize_gobgp_extended(entry: &Value) -> Result<String> {
    let value = entry.get("value").and_then(Value::as_str);
    let kind = match entry.get("subtype").and_then(Value::as_u64) {
        Some(ROUTE_TARGET) => "rt",
        Some(ROUTE_ORIGIN) => "soo",
        _ => return Ok(entry.to_string()),
    };

    let value = value.with_context(|| format!("no value in the community {entry}"))?;
    let (administrator, number) = value.rsplit_once(':').with_context(|| format!("invalid community {value:?}"))?;
    let administrator = asdot_to_decimal(administrator)?;
    Ok(format!("{kind}:{administrator}:{number}"))
}

/// Converts an AS number in asdot notation (RFC 5396) to decimal. Other text, such as an IPv4 address, is unchanged.
fn asdot_to_decimal(administrator: &str) -> Result<String> {
    match administrator.split_once('.') {
        // The two parts are the upper and lower 16 bits. An IPv4 address has further dots.
        Some((high, low)) if !low.contains('.') => {
            let asn = (high.parse::<u32>()? << 16) + low.parse::<u32>()?;
            Ok(asn.to_string())
        }
        _ => Ok(administrator.to_owned()),
    }
}

/// Parses one of BIRD's attributes: `(65000,1) (65000,2)`, `(rt, 65000, 1) (ro, 65000, 1)`, `(65000, 1, 2)`.
pub(super) fn from_bird(value: &str) -> Result<BTreeSet<String>> {
    let mut communities = BTreeSet::new();
    for community in value.split_terminator(')') {
        let inner = community.trim_start().strip_prefix('(');
        let inner = inner.with_context(|| format!("invalid communities {value:?}"))?;
        let parts: Vec<&str> = inner.split(',').map(str::trim).collect();
        ensure!(parts.iter().all(|part| !part.is_empty()), "invalid communities {value:?}");

        communities.insert(match parts.as_slice() {
            // BIRD calls a site of origin a route origin.
            ["ro", rest @ ..] => format!("soo:{}", rest.join(":")),
            parts => parts.join(":"),
        });
    }
    Ok(communities)
}

/// Parses the communities of an FRR path.
pub(super) fn from_frr(entry: &Value) -> Result<BTreeSet<String>> {
    let mut communities = BTreeSet::new();
    for community in split_frr_attribute(entry, "community")? {
        communities.insert(normalize_standard(community));
    }
    for community in split_frr_attribute(entry, "extendedCommunity")? {
        communities.insert(match community.split_once(':') {
            Some(("RT", rest)) => format!("rt:{rest}"),
            Some(("SoO", rest)) => format!("soo:{rest}"),
            _ => community.to_owned(),
        });
    }
    for community in split_frr_attribute(entry, "largeCommunity")? {
        communities.insert(community.to_owned());
    }
    Ok(communities)
}

/// The communities in one attribute of an FRR path, which FRR prints as one space-separated string.
fn split_frr_attribute<'a>(entry: &'a Value, attribute: &str) -> Result<Vec<&'a str>> {
    let Some(object) = entry.get(attribute) else { return Ok(Vec::new()) };
    let text = object.get("string").and_then(Value::as_str).with_context(|| format!("FRR printed {object}"))?;
    Ok(text.split_whitespace().collect())
}

/// Parses the communities of a path from bgpctl.
pub(super) fn from_openbgpd(entry: &Value) -> Result<BTreeSet<String>> {
    let mut communities = BTreeSet::new();
    for value in entry.items_at("/communities") {
        communities.insert(normalize_standard(bgpctl_text(value)?));
    }
    for value in entry.items_at("/extended_communities") {
        communities.insert(bgpctl_text(value)?.replace(' ', ":"));
    }
    for value in entry.items_at("/large_communities") {
        communities.insert(bgpctl_text(value)?.to_owned());
    }
    Ok(communities)
}

fn bgpctl_text(value: &Value) -> Result<&str> {
    value.as_str().with_context(|| format!("bgpctl printed {value}"))
}

/// Parses the communities from the attributes of an UPDATE that `ExaBGP` logged.
pub(super) fn from_exabgp(attributes: &Value) -> Result<BTreeSet<String>> {
    let mut communities = BTreeSet::new();
    for entry in attributes.items_at("/community").iter().chain(attributes.items_at("/large-community")) {
        let numbers = entry.as_array().with_context(|| format!("exabgp wrote the community {entry}"))?;
        let numbers: Vec<String> = numbers.iter().map(Value::to_string).collect();
        communities.insert(numbers.join(":"));
    }

    for entry in attributes.items_at("/extended-community") {
        let text = entry.get("string").and_then(Value::as_str);
        let text = text.with_context(|| format!("exabgp wrote the community {entry}"))?;
        // ExaBGP appends an L to a four-octet AS.
        communities.insert(match text.split_once(':') {
            Some(("target", rest)) => format!("rt:{}", rest.replace('L', "")),
            Some(("origin", rest)) => format!("soo:{}", rest.replace('L', "")),
            _ => text.to_owned(),
        });
    }
    Ok(communities)
}

#[cfg(test)]
mod tests {
    use super::*;
    use serde_json::json;

    /// The communities that a peer sent to each router to record the outputs below.
    fn expected() -> BTreeSet<String> {
        let communities = [
            "65000:1",
            "65535:0",
            "65535:666",
            "65535:65281",
            "65535:65283",
            "65000:1:2",
            "4200000001:4:5",
            "rt:65000:1",
            "soo:65000:7",
            "rt:10.0.0.1:5",
            "rt:4200000001:9",
        ];
        communities.map(str::to_owned).into()
    }

    #[test]
    fn parses_gobgp_4_8_output() {
        let path = json!({"attrs": [
            {"type":8,"communities":[4_259_840_001_u32, 4_294_901_760_u32, 4_294_902_426_u32, 4_294_967_041_u32,
                4_294_967_043_u32]},
            {"type":16,"value":[{"type":0,"subtype":2,"value":"65000:1"},{"type":0,"subtype":3,"value":"65000:7"},
                {"type":1,"subtype":2,"value":"10.0.0.1:5"},{"type":2,"subtype":2,"value":"64086.59905:9"}]},
            {"type":32,"value":[{"ASN":65000,"LocalData1":1,"LocalData2":2},
                {"ASN":4_200_000_001_u32,"LocalData1":4,"LocalData2":5}]},
        ]});
        assert_eq!(from_gobgp(&path).unwrap(), expected());
    }

    #[test]
    fn parses_bird_2_0_12_output() {
        let lines = [
            "(65000,1) (65535,0) (65535,666) (65535,65281) (65535,65283)",
            "(rt, 65000, 1) (ro, 65000, 7) (rt, 10.0.0.1, 5) (rt, 4200000001, 9)",
            "(65000, 1, 2) (4200000001, 4, 5)",
        ];
        let communities: BTreeSet<String> = lines.into_iter().flat_map(|line| from_bird(line).unwrap()).collect();
        assert_eq!(communities, expected());
        assert!(from_bird("(65000,)").is_err());
    }

    #[test]
    fn parses_frr_8_4_output() {
        let entry = json!({"community":{"string":"65000:1 graceful-shutdown blackhole no-export local-AS","list":[]},
            "extendedCommunity":{"string":"RT:65000:1 SoO:65000:7 RT:10.0.0.1:5 RT:4200000001:9"},
            "largeCommunity":{"string":"65000:1:2 4200000001:4:5","list":[]}});
        assert_eq!(from_frr(&entry).unwrap(), expected());
    }

    #[test]
    fn parses_openbgpd_7_7_output() {
        let entry = json!({"communities":["65000:1","GRACEFUL_SHUTDOWN","BLACKHOLE","NO_EXPORT","NO_EXPORT_SUBCONFED"],
            "extended_communities":["rt 65000:1","soo 65000:7","rt 10.0.0.1:5","rt 4200000001:9"],
            "large_communities":["65000:1:2","4200000001:4:5"]});
        assert_eq!(from_openbgpd(&entry).unwrap(), expected());
    }

    #[test]
    fn parses_exabgp_4_2_output() {
        let attributes = json!({"community":[[65000,1],[65535,0],[65535,666],[65535,65281],[65535,65283]],
            "large-community":[[65000,1,2],[4_200_000_001_u32,4,5]],
            "extended-community":[{"value":1,"string":"target:65000:1"},{"value":1,"string":"origin:65000:7"},
                {"value":1,"string":"target:10.0.0.1:5"},{"value":1,"string":"target:4200000001L:9"}]});
        assert_eq!(from_exabgp(&attributes).unwrap(), expected());
    }
}
