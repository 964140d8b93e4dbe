//! Lists and deletes selected entries of the kernel's connection tracking table.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use netlink_packet_netfilter::conntrack::{ConntrackAttribute, ConntrackMessage};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};
use rtnetlink::packet_core::{DefaultNla, NLA_F_NESTED, NlasIterator};
use rtnetlink::sys::protocols::NETLINK_NETFILTER;

use super::netlink::{Socket, nested_attribute};
use super::step::{StepError, ignore_missing};

// From linux/netfilter/nfnetlink_conntrack.h.
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_STATUS: u16 = 3;
const CTA_PROTOINFO: u16 = 4;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
const CTA_TUPLE_IP: u16 = 1;
const CTA_TUPLE_PROTO: u16 = 2;
const CTA_IP_V4_SRC: u16 = 1;
const CTA_IP_V4_DST: u16 = 2;
const CTA_IP_V6_SRC: u16 = 3;
const CTA_IP_V6_DST: u16 = 4;
const CTA_PROTO_NUM: u16 = 1;
const CTA_PROTO_SRC_PORT: u16 = 2;
const CTA_PROTO_DST_PORT: u16 = 3;
const CTA_PROTOINFO_TCP: u16 = 1;
const CTA_PROTOINFO_TCP_STATE: u16 = 1;
// From linux/netfilter/nf_conntrack_tcp.h.
const TCP_CONNTRACK_SYN_RECV: u8 = 2;
const TCP_CONNTRACK_CLOSE_WAIT: u8 = 5;
const TCP_CONNTRACK_TIME_WAIT: u8 = 7;
const TCP_CONNTRACK_CLOSE: u8 = 8;
// From linux/netfilter/nf_conntrack_common.h.
const IPS_SEEN_REPLY: u8 = 1 << 1;

/// The path of nested attributes that leads to the state of a TCP connection.
const TCP_STATE: [u16; 3] = [CTA_PROTOINFO, CTA_PROTOINFO_TCP, CTA_PROTOINFO_TCP_STATE];
/// At least one side can still send.
const OPEN_STATES: RangeInclusive<u8> = TCP_CONNTRACK_SYN_RECV..=TCP_CONNTRACK_CLOSE_WAIT;
const CLOSED_STATES: RangeInclusive<u8> = TCP_CONNTRACK_TIME_WAIT..=TCP_CONNTRACK_CLOSE;
/// The length of `struct nfgenmsg`, which precedes the attributes.
pub(super) const HEADER_LENGTH: usize = 4;
/// The acknowledgements of this many requests fit into the socket's receive buffer.
const BATCH_SIZE: usize = 100;

/// A tracked connection. The ports are zero if the protocol has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Flow {
    pub protocol: u8,
    pub source: IpAddr,
    pub destination: SocketAddr,
    /// The source after SNAT.
    pub final_source: IpAddr,
    /// The destination after DNAT.
    pub final_destination: SocketAddr,
}

/// Deletes the entries that `is_stale` selects and returns their number. Blocks while it reads the whole table.
pub fn delete(is_stale: impl Fn(&Flow) -> bool) -> Result<usize, StepError> {
    delete_entries(|entry| parse_flow(entry).is_some_and(|flow| is_stale(&flow)))
}

/// Like [`delete`], for the TCP connections that have ended. A move waits for this, so `is_stale` gets only the
/// destination, and nothing else is decoded of the entries that it rejects.
pub fn delete_closed(is_stale: impl Fn(SocketAddr) -> bool) -> Result<usize, StepError> {
    delete_entries(|entry| {
        let destination = tuple(entry, CTA_TUPLE_ORIG).and_then(|original| DESTINATION.read(original));
        destination.is_some_and(&is_stale) && tcp_state(entry).is_some_and(|state| CLOSED_STATES.contains(&state))
    })
}

/// The destination of each open TCP connection that `is_wanted` selects. Blocks while it reads the whole table.
pub fn open_connections(is_wanted: impl Fn(&Flow) -> bool) -> Result<Vec<IpAddr>, StepError> {
    let select = |entry: &[u8]| {
        let attributes = entry.get(HEADER_LENGTH..)?;
        let state = tcp_state(entry)?;
        let status = nested_attribute(attributes, &[CTA_STATUS])?.last()?;
        if !OPEN_STATES.contains(&state) || status & IPS_SEEN_REPLY == 0 {
            return None;
        }
        parse_flow(entry).filter(&is_wanted).map(|flow| flow.destination.ip())
    };
    let request = message(NetfilterProtoFamily::Unspec, ConntrackMessage::Get(Vec::new()));
    let result = Socket::open(NETLINK_NETFILTER).and_then(|mut socket| socket.dump(request, select));
    result.map_err(StepError::of("list conntrack entries", "the module nf_conntrack_netlink"))
}

fn tcp_state(entry: &[u8]) -> Option<u8> {
    nested_attribute(entry.get(HEADER_LENGTH..)?, &TCP_STATE)?.first().copied()
}

fn delete_entries(is_stale: impl Fn(&[u8]) -> bool) -> Result<usize, StepError> {
    try_delete(is_stale).map_err(StepError::of("delete conntrack entries", "the module nf_conntrack_netlink"))
}

fn try_delete(is_stale: impl Fn(&[u8]) -> bool) -> io::Result<usize> {
    let mut socket = Socket::open(NETLINK_NETFILTER)?;
    let dump_request = message(NetfilterProtoFamily::Unspec, ConntrackMessage::Get(Vec::new()));
    let deletions = socket.dump(dump_request, |entry| if is_stale(entry) { delete_request(entry) } else { None })?;
    for batch in deletions.chunks(BATCH_SIZE) {
        for result in socket.requests(batch.to_vec(), 0)? {
            // The entry may have expired since it was listed.
            ignore_missing(result)?;
        }
    }
    Ok(deletions.len())
}

fn message(family: NetfilterProtoFamily, message: ConntrackMessage) -> NetfilterMessage {
    let (version, resource_id) = (0, 0);
    NetfilterMessage::new(NetfilterHeader::new(family, version, resource_id), message)
}

fn parse_flow(entry: &[u8]) -> Option<Flow> {
    let original = tuple(entry, CTA_TUPLE_ORIG)?;
    let reply = tuple(entry, CTA_TUPLE_REPLY)?;

    // Replies travel between the translated addresses, in reverse.
    Some(Flow {
        protocol: *nested_attribute(original, &[CTA_TUPLE_PROTO, CTA_PROTO_NUM])?.first()?,
        source: SOURCE.read(original)?.ip(),
        destination: DESTINATION.read(original)?,
        final_source: DESTINATION.read(reply)?.ip(),
        final_destination: SOURCE.read(reply)?,
    })
}

/// The attributes of one direction of a connection.
fn tuple(entry: &[u8], direction: u16) -> Option<&[u8]> {
    nested_attribute(entry.get(HEADER_LENGTH..)?, &[direction])
}

/// The attributes that hold one end of a tuple. The library's parser can only decode a whole tuple.
struct Endpoint {
    ipv4: u16,
    ipv6: u16,
    port: u16,
}

const SOURCE: Endpoint = Endpoint { ipv4: CTA_IP_V4_SRC, ipv6: CTA_IP_V6_SRC, port: CTA_PROTO_SRC_PORT };
const DESTINATION: Endpoint = Endpoint { ipv4: CTA_IP_V4_DST, ipv6: CTA_IP_V6_DST, port: CTA_PROTO_DST_PORT };

impl Endpoint {
    fn read(&self, tuple: &[u8]) -> Option<SocketAddr> {
        let addresses = nested_attribute(tuple, &[CTA_TUPLE_IP])?;
        let address = match nested_attribute(addresses, &[self.ipv4]) {
            Some(octets) => IpAddr::from(*octets.first_chunk::<4>()?),
            None => IpAddr::from(*nested_attribute(addresses, &[self.ipv6])?.first_chunk::<16>()?),
        };
        let port = nested_attribute(tuple, &[CTA_TUPLE_PROTO, self.port]).and_then(<[u8]>::first_chunk);
        Some(SocketAddr::new(address, port.copied().map_or(0, u16::from_be_bytes)))
    }
}

/// The request that deletes exactly this entry. It must have a tuple, or the kernel would flush the table.
fn delete_request(entry: &[u8]) -> Option<NetfilterMessage> {
    let mut key = Vec::new();
    let mut has_tuple = false;
    for attribute in NlasIterator::new(entry.get(HEADER_LENGTH..)?).map_while(Result::ok) {
        let kind = match attribute.kind() {
            CTA_TUPLE_ORIG => {
                has_tuple = true;
                // `kind` has stripped this flag.
                CTA_TUPLE_ORIG | NLA_F_NESTED
            }
            // These tell the entry from a newer one with the same tuple, and from those of other zones.
            kind @ (CTA_ID | CTA_ZONE) => kind,
            _ => continue,
        };
        key.push(ConntrackAttribute::Other(DefaultNla::new(kind, attribute.value().to_vec())));
    }
    if !has_tuple {
        return None;
    }

    // `struct nfgenmsg` begins with the family.
    let family = NetfilterProtoFamily::from(*entry.first()?);
    Some(message(family, ConntrackMessage::Delete(key)))
}

#[cfg(test)]
mod tests {
    use std::cell::RefCell;
    use std::collections::BTreeSet;
    use std::io::Read as _;
    use std::net::{Shutdown, TcpListener, TcpStream, UdpSocket};

    use super::*;
    use crate::namespace::{isolate, run, until};

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_connection_is_open_until_both_sides_have_closed_and_only_then_is_deleted_as_closed() {
        isolate();
        run(
            "nft",
            "add table ip t ; add chain ip t c { type filter hook output priority 0 ; } ; add rule ip t c ct state new",
        );
        // The connection to 127.0.0.N has been closed by N - 1 of its sides.
        let addresses = [1, 2, 3].map(|last| IpAddr::from([127, 0, 0, last]));
        let mut connections = Vec::new();
        for (closed_sides, address) in addresses.into_iter().enumerate() {
            let listener = TcpListener::bind((address, 80)).unwrap();
            let sides = [TcpStream::connect((address, 80)).unwrap(), listener.accept().unwrap().0];
            for side in 0..closed_sides {
                sides[side].shutdown(Shutdown::Write).unwrap();
                assert_eq!((&sides[1 - side]).read(&mut [0]).unwrap(), 0);
            }
            connections.push(sides);
        }
        let open = || BTreeSet::from_iter(open_connections(|_| true).unwrap());
        assert_eq!(open(), [addresses[0], addresses[1]].into());
        assert_eq!(open_connections(|flow| flow.destination.ip() == addresses[1]).unwrap(), [addresses[1]]);

        assert_eq!(delete_closed(|destination| destination.ip() != addresses[2]).unwrap(), 0);
        until("the last ACK", || delete_closed(|_| true).unwrap() == 1).await;
        assert_eq!(delete(|flow| flow.destination.ip() == addresses[0]).unwrap(), 1);
        assert_eq!(open(), [addresses[1]].into());
    }

    fn flows_to(address: IpAddr) -> Vec<Flow> {
        let flows = RefCell::new(Vec::new());
        let record = |flow: &Flow| {
            flows.borrow_mut().extend((flow.destination.ip() == address).then_some(*flow));
            false
        };
        delete(record).unwrap();
        flows.into_inner()
    }

    #[tokio::test]
    #[ignore = "needs root"]
    async fn a_flow_has_its_addresses_before_and_after_translation() {
        isolate();
        run("nft", "add table inet t ; add chain inet t d { type nat hook output priority 0 ; }");
        run("nft", "add chain inet t s { type nat hook postrouting priority 0 ; }");
        for (family, prefix) in [("ip", "192.0.2."), ("ip6", "2001:db8::")] {
            let addresses = [1, 2, 3, 4].map(|last| format!("{prefix}{last}").parse::<IpAddr>().unwrap());
            for address in addresses {
                run("ip", &format!("address add {address} dev lo nodad"));
            }
            let [source, destination, final_source, final_destination] = addresses;
            let destination = SocketAddr::new(destination, 53);
            let final_destination = SocketAddr::new(final_destination, 5353);
            let selector = format!("{family} saddr {source} meta l4proto udp");
            run("nft", &format!("add rule inet t d {selector} dnat {family} to {final_destination}"));
            run("nft", &format!("add rule inet t s {selector} snat {family} to {final_source}"));

            UdpSocket::bind((source, 1000)).unwrap().send_to(&[0], destination).unwrap();
            let expected = Flow { protocol: 17, source, destination, final_source, final_destination };
            assert_eq!(flows_to(destination.ip()), [expected]);
        }

        let pinged = IpAddr::from([127, 0, 0, 2]);
        let socket = socket2::Socket::new(socket2::Domain::IPV4, socket2::Type::RAW, Some(socket2::Protocol::ICMPV4));
        let echo_request = [8, 0, 0xf7, 0xfe, 0, 1, 0, 0];
        socket.unwrap().send_to(&echo_request, &SocketAddr::new(pinged, 0).into()).unwrap();
        let seen = Vec::from_iter(flows_to(pinged).iter().map(|flow| (flow.protocol, flow.destination.port())));
        assert_eq!(seen, [(1, 0)]);
    }
}
