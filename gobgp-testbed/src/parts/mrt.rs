//! Writes MRT files (RFC 6396, `TABLE_DUMP_V2`) for bulk route injection into gobgpd.

use std::net::Ipv4Addr;

const TABLE_DUMP_V2: u16 = 13;
const PEER_INDEX_TABLE: u16 = 1;
const RIB_IPV4_UNICAST: u16 = 2;
/// A peer with a four-octet AS and an IPv4 address.
const PEER_TYPE: u8 = 2;
/// The time of all records and routes.
const TIMESTAMP: u32 = 0;

// Encoded path attributes: flags, type code, length and value (RFC 4271 §4.3).
const ORIGIN_IGP: [u8; 4] = [0x40, 1, 1, 0];
const EMPTY_AS_PATH: [u8; 3] = [0x40, 2, 0];
const NEXT_HOP_HEADER: [u8; 3] = [0x40, 3, 4];

/// Host routes with this next hop and an empty AS path, as a speaker of this AS originates them.
#[must_use]
pub fn table(asn: u32, router_id: Ipv4Addr, next_hop: Ipv4Addr, prefixes: &[Ipv4Addr]) -> Vec<u8> {
    let attributes = [&ORIGIN_IGP[..], &EMPTY_AS_PATH, &NEXT_HOP_HEADER, &next_hop.octets()].concat();

    let mut file = peer_index(asn, router_id);
    for (sequence, prefix) in (0_u32..).zip(prefixes) {
        file.extend(host_route(sequence, *prefix, &attributes));
    }
    file
}

/// A peer index with the speaker as its only peer (RFC 6396 §4.3.1).
fn peer_index(asn: u32, router_id: Ipv4Addr) -> Vec<u8> {
    let mut body = router_id.octets().to_vec(); // Collector BGP ID
    body.extend(0_u16.to_be_bytes()); // View Name Length
    body.extend(1_u16.to_be_bytes()); // Peer Count

    body.push(PEER_TYPE);
    body.extend(router_id.octets()); // Peer BGP ID
    body.extend(router_id.octets()); // Peer IP Address
    body.extend(asn.to_be_bytes());
    record(PEER_INDEX_TABLE, &body)
}

/// A host route with one path, from the first peer (RFC 6396 §4.3.2 and §4.3.4).
fn host_route(sequence: u32, address: Ipv4Addr, attributes: &[u8]) -> Vec<u8> {
    let mut body = sequence.to_be_bytes().to_vec();
    body.push(32); // Prefix Length
    body.extend(address.octets());
    body.extend(1_u16.to_be_bytes()); // Entry Count

    let attributes_len = u16::try_from(attributes.len()).unwrap_or(u16::MAX);
    body.extend(0_u16.to_be_bytes()); // Peer Index
    body.extend(TIMESTAMP.to_be_bytes());
    body.extend(attributes_len.to_be_bytes());
    body.extend_from_slice(attributes);
    record(RIB_IPV4_UNICAST, &body)
}

fn record(subtype: u16, body: &[u8]) -> Vec<u8> {
    let length = u32::try_from(body.len()).unwrap_or(u32::MAX);
    let mut bytes = TIMESTAMP.to_be_bytes().to_vec();
    bytes.extend(TABLE_DUMP_V2.to_be_bytes());
    bytes.extend(subtype.to_be_bytes());
    bytes.extend(length.to_be_bytes());
    bytes.extend_from_slice(body);
    bytes
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodes_one_route() {
        let file = table(65000, Ipv4Addr::new(10, 0, 0, 1), Ipv4Addr::new(10, 0, 0, 2), &[Ipv4Addr::new(192, 0, 2, 1)]);
        let index = "00000000 000d0001 00000015 0a000001 0000 0001 02 0a000001 0a000001 0000fde8";
        let route = "00000000 000d0002 00000021 00000000 20 c0000201 0001 0000 00000000 000e \
                     40010100 400200 4003040a000002";
        let hex: String = file.iter().map(|byte| format!("{byte:02x}")).collect();
        assert_eq!(hex, format!("{index}{route}").replace(' ', ""));
    }
}
