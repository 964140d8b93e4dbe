//! MP_REACH_NLRI and MP_UNREACH_NLRI (RFC 4760 §3, §4), and next hop validation (RFC 4271 §6.3).

use std::net::IpAddr;

use ipnetwork::IpNetwork;

use super::{Family, NextHop, header, prefix};
use crate::reader::Reader;

/// A summary of an MP_REACH_NLRI for a supported family.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Reach {
    /// The number of prefixes.
    pub(super) count: usize,
    /// Whether the next hop is a martian address.
    pub(super) has_martian_next_hop: bool,
}

/// An unrecoverable error (RFC 7606 §7.11): a truncated field, an invalid next hop length or malformed NLRI.
#[derive(Debug)]
pub(super) struct Malformed;

/// Decodes an MP_REACH_NLRI. Returns `None` for an unsupported family, which is not parsed.
pub(super) fn decode_reach(value: &[u8]) -> Result<Option<Reach>, Malformed> {
    let mut reader = Reader::new(value);
    let Some(family) = decode_family(&mut reader)? else { return Ok(None) };
    let field = reader.field8().ok_or(Malformed)?;
    let next_hop = decode_next_hop(field, family).ok_or(Malformed)?;
    let _reserved = reader.u8().ok_or(Malformed)?;
    let count = prefix::count(reader.rest(), family).ok_or(Malformed)?;
    Ok(Some(Reach { count, has_martian_next_hop: is_martian(next_hop) }))
}

/// Counts the prefixes of an MP_UNREACH_NLRI. Those of an unsupported family are not counted.
pub(super) fn decode_unreach(value: &[u8]) -> Result<usize, Malformed> {
    let mut reader = Reader::new(value);
    let Some(family) = decode_family(&mut reader)? else { return Ok(0) };
    prefix::count(reader.rest(), family).ok_or(Malformed)
}

fn decode_family(reader: &mut Reader<'_>) -> Result<Option<Family>, Malformed> {
    let afi = reader.u16().ok_or(Malformed)?;
    let safi = reader.u8().ok_or(Malformed)?;
    Ok(Family::from_afi_safi(afi, safi))
}

/// Decodes a next hop. An IPv6 address may be followed by a link-local one (RFC 2545 §3). That form is accepted for
/// IPv4 prefixes (RFC 8950 §3) even if it was not negotiated, because the NLRI can still be parsed.
fn decode_next_hop(bytes: &[u8], family: Family) -> Option<IpAddr> {
    match (bytes.len(), family) {
        (4, Family::Ipv4Unicast) => bytes.first_chunk::<4>().map(|&octets| IpAddr::from(octets)),
        (16 | 32, _) => bytes.first_chunk::<16>().map(|&octets| IpAddr::from(octets)),
        _ => None,
    }
}

/// Not the address of a host on a network: 0/8, 127/8, 224/3 and IPv6's unspecified, loopback and multicast.
pub(super) fn is_martian(next_hop: IpAddr) -> bool {
    match next_hop {
        IpAddr::V4(address) => matches!(address.octets(), [0 | 127 | 224.., ..]),
        IpAddr::V6(address) => address.is_unspecified() || address.is_loopback() || address.is_multicast(),
    }
}

/// The value of an MP_REACH_NLRI.
pub(super) fn encode_reach(family: Family, prefixes: &[IpNetwork], next_hop: NextHop) -> Vec<u8> {
    let next_hop = next_hop.octets();
    let mut value = family_header(family);
    value.push(header::len8(next_hop.len()));
    value.extend(next_hop);
    value.push(0); // Reserved
    for &prefix in prefixes {
        prefix::encode(prefix, &mut value);
    }
    value
}

/// The value of an MP_UNREACH_NLRI: without prefixes, the family's End-of-RIB (RFC 4724 §2).
pub(super) fn encode_unreach(family: Family, withdrawn: &[IpNetwork]) -> Vec<u8> {
    let mut value = family_header(family);
    for &prefix in withdrawn {
        prefix::encode(prefix, &mut value);
    }
    value
}

fn family_header(family: Family) -> Vec<u8> {
    let (afi, safi) = family.afi_safi();
    let mut value = afi.to_be_bytes().to_vec();
    value.push(safi);
    value
}
