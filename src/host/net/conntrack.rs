//! Deletes selected entries from the kernel's connection tracking table.

use std::io;
use std::net::{IpAddr, SocketAddr};

use netlink_packet_netfilter::conntrack::{ConntrackAttribute, ConntrackMessage, IPTuple, ProtoTuple, Tuple};
use netlink_packet_netfilter::{NetfilterHeader, NetfilterMessage, NetfilterProtoFamily};
use rtnetlink::packet_core::{DefaultNla, NLA_F_NESTED, NlasIterator, Parseable as _};
use rtnetlink::sys::protocols::NETLINK_NETFILTER;

use super::netlink::Socket;
use super::step::{StepError, removed};

// From linux/netfilter/nfnetlink_conntrack.h.
const CTA_TUPLE_ORIG: u16 = 1;
const CTA_TUPLE_REPLY: u16 = 2;
const CTA_ID: u16 = 12;
const CTA_ZONE: u16 = 18;
/// The length of `struct nfgenmsg`, which precedes the attributes.
const HEADER_LENGTH: usize = 4;
/// The acknowledgements of this many requests fit into the socket's receive buffer.
const BATCH: usize = 100;

/// A tracked connection. The ports are zero if the protocol has none.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Flow {
    pub(crate) protocol: u8,
    pub(crate) source: IpAddr,
    pub(crate) destination: SocketAddr,
    /// The source after SNAT.
    pub(crate) final_source: IpAddr,
    /// The destination after DNAT.
    pub(crate) final_destination: SocketAddr,
}

/// Deletes the entries that `is_stale` selects and returns their number. Blocks while it reads the whole table.
pub(crate) fn delete(is_stale: impl Fn(&Flow) -> bool) -> Result<usize, StepError> {
    try_delete(is_stale).map_err(StepError::of("delete conntrack entries", "the module nf_conntrack_netlink"))
}

fn try_delete(is_stale: impl Fn(&Flow) -> bool) -> io::Result<usize> {
    let mut socket = Socket::open(NETLINK_NETFILTER)?;
    let all = message(NetfilterProtoFamily::Unspec, ConntrackMessage::Get(Vec::new()));
    let deletions = socket.dump(all, |entry| flow(entry).filter(&is_stale).and_then(|_| deletion(entry)))?;
    for batch in deletions.chunks(BATCH) {
        socket.requests(batch.to_vec(), 0)?.into_iter().try_for_each(removed)?;
    }
    Ok(deletions.len())
}

fn message(family: NetfilterProtoFamily, message: ConntrackMessage) -> NetfilterMessage {
    NetfilterMessage::new(NetfilterHeader::new(family, 0, 0), message)
}

fn flow(entry: &[u8]) -> Option<Flow> {
    let attributes = NlasIterator::new(entry.get(HEADER_LENGTH..)?).map_while(Result::ok);
    let tuples = attributes.filter(|attribute| matches!(attribute.kind(), CTA_TUPLE_ORIG | CTA_TUPLE_REPLY));
    let mut tuples = tuples.filter_map(|attribute| ConntrackAttribute::parse(&attribute).ok());
    let (ConntrackAttribute::CtaTupleOrig(original), ConntrackAttribute::CtaTupleReply(reply)) =
        (tuples.next()?, tuples.next()?)
    else {
        return None;
    };
    let (protocol, source, destination) = ends(&original)?;
    let (_, responder, initiator) = ends(&reply)?;
    Some(Flow {
        protocol,
        source: source.ip(),
        destination,
        final_source: initiator.ip(),
        final_destination: responder,
    })
}

/// The protocol, source and destination.
fn ends(tuple: &[Tuple]) -> Option<(u8, SocketAddr, SocketAddr)> {
    let mut protocol = None;
    let mut source = (None, 0);
    let mut destination = (None, 0);
    for part in tuple {
        match part {
            Tuple::Ip(fields) => fields.iter().for_each(|field| match field {
                IPTuple::SourceAddress(address) => source.0 = Some(*address),
                IPTuple::DestinationAddress(address) => destination.0 = Some(*address),
                _ => {}
            }),
            Tuple::Proto(fields) => fields.iter().for_each(|field| match field {
                ProtoTuple::Protocol(number) => protocol = Some(u8::from(*number)),
                ProtoTuple::SourcePort(port) => source.1 = *port,
                ProtoTuple::DestinationPort(port) => destination.1 = *port,
                _ => {}
            }),
            _ => {}
        }
    }
    Some((protocol?, SocketAddr::new(source.0?, source.1), SocketAddr::new(destination.0?, destination.1)))
}

/// The request that deletes this very entry. It must have a tuple, or the kernel would flush the table.
fn deletion(entry: &[u8]) -> Option<NetfilterMessage> {
    let mut key = Vec::new();
    let mut has_tuple = false;
    for attribute in NlasIterator::new(entry.get(HEADER_LENGTH..)?).map_while(Result::ok) {
        let kind = match attribute.kind() {
            CTA_TUPLE_ORIG => CTA_TUPLE_ORIG | NLA_F_NESTED,
            kind @ (CTA_ID | CTA_ZONE) => kind,
            _ => continue,
        };
        has_tuple |= attribute.kind() == CTA_TUPLE_ORIG;
        key.push(ConntrackAttribute::Other(DefaultNla::new(kind, attribute.value().to_vec())));
    }
    let family = NetfilterProtoFamily::from(*entry.first()?);
    has_tuple.then(|| message(family, ConntrackMessage::Delete(key)))
}
