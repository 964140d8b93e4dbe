//! Reassembles captured TCP segments into BGP messages, and classifies them.

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::headers::tcp::{FIN, RESET, SYN};
use super::headers::{Segment, read_u16};
use super::{CapturedEvent, CapturedMessage, EventKind};
use crate::parts::scripted::wire::{NOTIFICATION, OPEN, UPDATE, split_attribute_value, split_field};

/// The offset of a BGP message's length, after the marker (RFC 4271 §4.1).
const LENGTH_OFFSET: usize = 16;
/// The offset of a BGP message's type.
const TYPE_OFFSET: usize = 18;

/// The message type of KEEPALIVE.
const KEEPALIVE: u8 = 4;

// The type codes of the multiprotocol attributes (RFC 4760 §3 and §4).
const MP_REACH: u8 = 14;
const MP_UNREACH: u8 = 15;

/// TCP sequence numbers wrap, so a distance of this much or more is negative.
const HALF_SEQUENCE_SPACE: usize = 1 << 31;

/// Reassembles TCP segments into messages.
#[derive(Debug, Default)]
pub(super) struct Reassembler {
    streams: BTreeMap<Direction, Stream>,
    pub events: Vec<CapturedEvent>,
    pub messages: Vec<CapturedMessage>,
}

/// One direction of a connection.
#[derive(Debug, PartialEq, Eq, PartialOrd, Ord)]
struct Direction {
    from: SocketAddr,
    to: SocketAddr,
}

/// The state of one direction: the bytes of an incomplete message, and the next sequence number.
#[derive(Debug)]
struct Stream {
    next_sequence: u32,
    buffer: Vec<u8>,
}

impl Reassembler {
    /// Adds an Ethernet frame that was captured at this time. Frames without TCP are ignored.
    pub(super) fn add_frame(&mut self, at: Duration, frame: &[u8]) {
        let Some(Segment { from, to, sequence, flags, data, .. }) = Segment::parse(frame) else { return };
        let event = |kind| CapturedEvent { at, from: from.ip(), to: to.ip(), kind };
        let stream = self.streams.entry(Direction { from, to }).or_insert(Stream::starting_at(sequence));
        if flags & SYN != 0 {
            // A SYN takes up one sequence number.
            *stream = Stream::starting_at(sequence.wrapping_add(1));
            self.events.push(event(EventKind::Syn));
        }

        stream.append(sequence, data);
        while let Some(message) = stream.take_message() {
            let type_and_body = message.get(TYPE_OFFSET..).unwrap_or_default();
            self.events.push(event(classify(type_and_body)));
            self.messages.push(CapturedMessage { at, from: from.ip(), to: to.ip(), bytes: message });
        }

        if flags & RESET != 0 {
            self.events.push(event(EventKind::Reset));
        } else if flags & FIN != 0 {
            self.events.push(event(EventKind::Fin));
        }
    }
}

impl Stream {
    const fn starting_at(sequence: u32) -> Self {
        Self { next_sequence: sequence, buffer: Vec::new() }
    }

    /// Appends a segment's payload. Skips retransmitted data, and gives up on data that tcpdump missed.
    fn append(&mut self, sequence: u32, data: &[u8]) {
        // How far the segment starts before the first byte that the stream lacks.
        let overlap = usize::try_from(self.next_sequence.wrapping_sub(sequence)).unwrap_or(usize::MAX);
        // A negative overlap is a gap, after which the stream continues with this segment.
        let retransmitted_len = if overlap < HALF_SEQUENCE_SPACE { overlap } else { 0 };
        let new_data = data.get(retransmitted_len..).unwrap_or_default();
        if !new_data.is_empty() {
            self.next_sequence = sequence.wrapping_add(u32::try_from(data.len()).unwrap_or(0));
            self.buffer.extend(new_data);
        }
    }

    /// Removes the next complete message from the buffer.
    fn take_message(&mut self) -> Option<Vec<u8>> {
        let length = usize::from(read_u16(&self.buffer, LENGTH_OFFSET)?);
        // Data that tcpdump missed can put zeros here. Taking an empty message would never drain the buffer.
        if length == 0 {
            return None;
        }
        let message = self.buffer.get(..length)?.to_vec();
        self.buffer.drain(..length);
        Some(message)
    }
}

/// Classifies a message, given its type and body.
fn classify(message: &[u8]) -> EventKind {
    match message {
        [OPEN, ..] => EventKind::Open,
        [UPDATE, body @ ..] => classify_update(body).unwrap_or(EventKind::Other(UPDATE)),
        [NOTIFICATION, code, subcode, ..] => EventKind::Notification(*code, *subcode),
        [KEEPALIVE] => EventKind::Keepalive,
        [kind, ..] => EventKind::Other(*kind),
        [] => EventKind::Other(0),
    }
}

/// Classifies the body of an UPDATE (RFC 4271 §4.3). Returns `None` if it is malformed.
fn classify_update(body: &[u8]) -> Option<EventKind> {
    /// The length of an AFI and a SAFI.
    const FAMILY_LEN: usize = 3;

    let (withdrawn, rest) = split_field(body)?;
    let (mut attributes, prefixes) = split_field(rest)?;

    let mut announces = !prefixes.is_empty();
    let mut withdraws = !withdrawn.is_empty();
    while let [flags, code, rest @ ..] = attributes {
        let (value, after) = split_attribute_value(*flags, rest)?;
        announces |= *code == MP_REACH;
        // An address family without prefixes is End-of-RIB.
        withdraws |= *code == MP_UNREACH && value.len() > FAMILY_LEN;
        attributes = after;
    }

    if announces {
        Some(EventKind::Announce)
    } else if withdraws {
        Some(EventKind::Withdraw)
    } else {
        Some(EventKind::EndOfRib)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::parts::scripted::wire::{attribute, message, notification, update};

    const FROM: [u8; 4] = [10, 77, 0, 11];
    const TO: [u8; 4] = [10, 77, 0, 1];

    /// An Ethernet frame with a TCP segment from [`FROM`] to [`TO`].
    fn frame(sequence: u32, flags: u8, data: &[u8]) -> Vec<u8> {
        const IP_AND_TCP_HEADER_LEN: usize = 40;

        // Ethernet: two MAC addresses and the type.
        let mut frame = vec![0; 12];
        frame.extend([0x08, 0x00]);
        // IPv4 without options, with TTL 64 and protocol 6.
        frame.extend([0x45, 0]);
        frame.extend(u16::try_from(IP_AND_TCP_HEADER_LEN + data.len()).unwrap().to_be_bytes());
        frame.extend([0, 0, 0, 0, 64, 6, 0, 0]);
        frame.extend([FROM, TO].concat());
        // TCP without options, to port 179.
        frame.extend([0xb0, 0, 0, 179]);
        frame.extend(sequence.to_be_bytes());
        frame.extend([0, 0, 0, 0, 0x50, flags, 0, 0, 0, 0, 0, 0]);
        frame.extend(data);
        // Ethernet pads short frames.
        frame.extend([0; 6]);
        frame
    }

    #[test]
    fn reassembles_each_message_once_across_segments() {
        // The messages end after 29, 48 and 69 bytes.
        let bytes = [message(OPEN, &[4; 10]), message(KEEPALIVE, &[]), notification(6, 2, &[])].concat();
        let mut reassembler = Reassembler::default();
        let second = Duration::from_secs;
        reassembler.add_frame(second(1), &frame(99, SYN, &[]));
        reassembler.add_frame(second(2), &frame(100, 0, &bytes[..40]));
        // A retransmission, and then a segment that overlaps it.
        reassembler.add_frame(second(3), &frame(100, 0, &bytes[..40]));
        reassembler.add_frame(second(4), &frame(130, 0, &bytes[30..]));
        reassembler.add_frame(second(5), &frame(168, FIN, &[]));
        let at = |seconds, kind| CapturedEvent { at: second(seconds), from: FROM.into(), to: TO.into(), kind };
        let expected = [
            at(1, EventKind::Syn),
            at(2, EventKind::Open),
            at(4, EventKind::Keepalive),
            at(4, EventKind::Notification(6, 2)),
            at(5, EventKind::Fin),
        ];
        assert_eq!(reassembler.events, expected);
    }

    #[test]
    fn a_length_of_zero_yields_no_message() {
        let mut stream = Stream::starting_at(0);
        stream.append(0, &[0; 19]);
        assert_eq!(stream.take_message(), None);
    }

    #[test]
    fn updates_are_classified() {
        const TRANSITIVE: u8 = 0x40;
        const OPTIONAL: u8 = 0x80;
        const ORIGIN: u8 = 1;

        let ipv4_prefix = [32, 10, 88, 0, 40];
        let ipv6_unicast = [0, 2, 1];
        let ipv6_prefix = [8, 0xfd];
        let origin = attribute(TRANSITIVE, ORIGIN, &[0]);
        let ipv6_withdrawal = attribute(OPTIONAL, MP_UNREACH, &[&ipv6_unicast[..], &ipv6_prefix].concat());
        let ipv6_end_of_rib = attribute(OPTIONAL, MP_UNREACH, &ipv6_unicast);
        let truncated_update = message(UPDATE, &[0]);

        let kind_of = |bytes: Vec<u8>| classify(&bytes[TYPE_OFFSET..]);
        assert_eq!(kind_of(update(&[], &origin, &ipv4_prefix)), EventKind::Announce);
        assert_eq!(kind_of(update(&ipv4_prefix, &[], &[])), EventKind::Withdraw);
        assert_eq!(kind_of(update(&[], &ipv6_withdrawal, &[])), EventKind::Withdraw);
        assert_eq!(kind_of(update(&[], &[], &[])), EventKind::EndOfRib);
        assert_eq!(kind_of(update(&[], &ipv6_end_of_rib, &[])), EventKind::EndOfRib);
        assert_eq!(kind_of(truncated_update), EventKind::Other(UPDATE));
    }
}
