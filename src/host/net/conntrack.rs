//! Lists and deletes selected entries of the kernel's connection tracking table.

use std::io;
use std::net::{IpAddr, SocketAddr};
use std::ops::RangeInclusive;

use netlink_packet_netfilter::conntrack::{ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Tuple};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};
use rtnetlink::packet_core::{DefaultNla, NLA_F_NESTED, NlasIterator, Parseable as _};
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

/// Like [`delete`], for the TCP connections that have ended.
pub fn delete_closed(is_stale: impl Fn(&Flow) -> bool) -> Result<usize, StepError> {
    delete_entries(|entry| {
        let is_closed = tcp_state(entry).is_some_and(|state| CLOSED_STATES.contains(&state));
        is_closed && parse_flow(entry).is_some_and(|flow| is_stale(&flow))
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
    let attributes = NlasIterator::new(entry.get(HEADER_LENGTH..)?).map_while(Result::ok);
    let tuples = attributes.filter(|attribute| matches!(attribute.kind(), CTA_TUPLE_ORIG | CTA_TUPLE_REPLY));
    let mut tuples = tuples.filter_map(|attribute| ConntrackAttribute::parse(&attribute).ok());
    let ConntrackAttribute::CtaTupleOrig(original) = tuples.next()? else { return None };
    let ConntrackAttribute::CtaTupleReply(reply) = tuples.next()? else { return None };
    let original = Direction::parse(&original)?;
    let reply = Direction::parse(&reply)?;

    // Replies travel between the translated addresses, in reverse.
    Some(Flow {
        protocol: original.protocol,
        source: original.source.ip(),
        destination: original.destination,
        final_source: reply.destination.ip(),
        final_destination: reply.source,
    })
}

/// The tuple of one direction of a connection.
struct Direction {
    protocol: u8,
    source: SocketAddr,
    destination: SocketAddr,
}

impl Direction {
    fn parse(tuple: &[Tuple]) -> Option<Self> {
        let mut protocol = None;
        let mut source = None;
        let mut destination = None;
        let mut source_port = 0;
        let mut destination_port = 0;

        for part in tuple {
            match part {
                Tuple::Ip(fields) => {
                    for field in fields {
                        match field {
                            IPTuple::SourceAddress(address) => source = Some(*address),
                            IPTuple::DestinationAddress(address) => destination = Some(*address),
                            _ => {}
                        }
                    }
                }
                Tuple::Proto(fields) => {
                    for field in fields {
                        match field {
                            ProtoTuple::Protocol(number) => protocol = Some(u8::from(*number)),
                            ProtoTuple::SourcePort(port) => source_port = *port,
                            ProtoTuple::DestinationPort(port) => destination_port = *port,
                            _ => {}
                        }
                    }
                }
                _ => {}
            }
        }

        Some(Self {
            protocol: protocol?,
            source: SocketAddr::new(source?, source_port),
            destination: SocketAddr::new(destination?, destination_port),
        })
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
    use std::collections::BTreeSet;
    use std::io::Read as _;
    use std::net::{Shutdown, TcpListener, TcpStream};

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

        assert_eq!(delete_closed(|flow| flow.destination.ip() != addresses[2]).unwrap(), 0);
        until("the last ACK", || delete_closed(|_| true).unwrap() == 1).await;
        assert_eq!(delete(|flow| flow.destination.ip() == addresses[0]).unwrap(), 1);
        assert_eq!(open(), [addresses[1]].into());
    }
}
