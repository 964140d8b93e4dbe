//! Captures traffic with tcpdump and parses it into timestamped BGP messages.

mod datagram;
mod headers;

use std::collections::BTreeMap;
use std::net::{IpAddr, SocketAddr};
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::host::Host;
use crate::lab::Net;
use crate::outcome::SetupFailed;
use crate::process::Process;
use crate::{clock, wait};

pub use datagram::Datagram;
use headers::tcp::{self, ACK, FIN, RESET, SYN};
use headers::{Segment, read, read_u16};

/// The offset of a BGP message's length, after the marker (RFC 4271 §4.1).
const LENGTH_OFFSET: usize = 16;
/// The offset of a BGP message's type.
const TYPE_OFFSET: usize = 18;

const OPEN: u8 = 1;
const UPDATE: u8 = 2;
const NOTIFICATION: u8 = 3;
const KEEPALIVE: u8 = 4;

/// TCP sequence numbers wrap, so a distance of this much or more is negative.
const HALF_SEQUENCE_SPACE: usize = 1 << 31;

/// The type of a captured event.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum EventKind {
    /// TCP SYN.
    Syn,
    /// TCP FIN.
    Fin,
    /// TCP RST.
    Reset,
    /// OPEN.
    Open,
    /// An UPDATE that advertises routes.
    Announce,
    /// An UPDATE that only withdraws.
    Withdraw,
    /// An empty UPDATE: End-of-RIB.
    EndOfRib,
    /// NOTIFICATION: code and subcode.
    Notification(u8, u8),
    /// KEEPALIVE.
    Keepalive,
    /// Any other message, with its type.
    Other(u8),
}

/// A captured event with its time and endpoints.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CapturedEvent {
    /// When its last byte was captured, on the clock of [`clock::now`].
    pub at: Duration,
    /// The sender.
    pub from: IpAddr,
    /// The receiver.
    pub to: IpAddr,
    /// The event.
    pub what: EventKind,
}

/// A whole message, header included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct CapturedMessage {
    /// When its last byte was captured, on the clock of [`clock::now`].
    pub at: Duration,
    /// The sender.
    pub from: IpAddr,
    /// The receiver.
    pub to: IpAddr,
    /// The message.
    pub bytes: Vec<u8>,
}

/// A TCP segment, header included.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Packet {
    /// The sender.
    pub from: IpAddr,
    /// The receiver.
    pub to: IpAddr,
    /// The segment.
    pub bytes: Vec<u8>,
}

impl Packet {
    fn of(segment: &Segment<'_>) -> Self {
        Self { from: segment.from.ip(), to: segment.to.ip(), bytes: segment.bytes.to_vec() }
    }

    /// Whether it is a SYN without ACK.
    #[must_use]
    pub fn is_syn(&self) -> bool {
        self.bytes.get(tcp::FLAGS).is_some_and(|flags| flags & (SYN | ACK) == SYN)
    }

    /// Whether it is a SYN-ACK.
    #[must_use]
    pub fn is_syn_ack(&self) -> bool {
        self.bytes.get(tcp::FLAGS).is_some_and(|flags| flags & (SYN | ACK) == SYN | ACK)
    }

    /// Whether it has a payload.
    #[must_use]
    pub fn has_data(&self) -> bool {
        tcp::header_len(&self.bytes).is_some_and(|header_len| header_len < self.bytes.len())
    }
}

/// A capture in progress.
#[derive(Debug)]
pub struct Capture {
    _process: Process,
    file: PathBuf,
}

impl Capture {
    /// Starts tcpdump on a host's interface in `net`, and waits until it is listening.
    ///
    /// # Errors
    /// If tcpdump is missing or does not start.
    pub fn start(host: &Host, net: Net) -> Result<Self> {
        Self::with_filter(host, net, "tcp port 179")
    }

    /// Starts a capture with this tcpdump filter. This module parses TCP, and [`Capture::datagrams`] UDP. For other
    /// protocols, read [`Capture::file`].
    ///
    /// # Errors
    /// If tcpdump is missing, does not start or rejects the filter.
    pub fn with_filter(host: &Host, net: Net, filter: &str) -> Result<Self> {
        Self::on(host, net.device(), filter)
    }

    /// Captures on all current and future devices of a host. The frames have no Ethernet header, so only
    /// [`Capture::file`] is usable.
    ///
    /// # Errors
    /// As [`Capture::with_filter`].
    pub fn on_all_devices(host: &Host, filter: &str) -> Result<Self> {
        Self::on(host, "any", filter)
    }

    fn on(host: &Host, device: &str, filter: &str) -> Result<Self> {
        let file = host.file("bgp.pcap");
        let process = host.spawn("tcpdump", Path::new("tcpdump"), |command| {
            command.args(["-i", device, "-U", "--immediate-mode", "--time-stamp-precision=nano", "-Z", "root"]);
            command.arg("-w").arg(&file).arg(filter);
        })?;
        process
            .log()
            .wait_line(process.start_offset(), &["listening on"], Duration::from_secs(10))
            .context(SetupFailed)?;
        Ok(Self { _process: process, file })
    }

    /// All events since the start, oldest first.
    ///
    /// # Errors
    /// If the capture file is invalid.
    pub fn events(&self) -> Result<Vec<CapturedEvent>> {
        Ok(self.read()?.events)
    }

    /// All messages since the start, oldest first.
    ///
    /// # Errors
    /// As [`Capture::events`].
    pub fn messages(&self) -> Result<Vec<CapturedMessage>> {
        Ok(self.read()?.messages)
    }

    /// All TCP segments since the start, oldest first.
    ///
    /// # Errors
    /// As [`Capture::events`].
    pub fn packets(&self) -> Result<Vec<Packet>> {
        let file = self.bytes()?;
        let segments = frames(&file)?.into_iter().filter_map(|(_, frame)| Segment::parse(frame));
        Ok(segments.map(|segment| Packet::of(&segment)).collect())
    }

    /// The file that tcpdump writes.
    #[must_use]
    pub fn file(&self) -> &Path {
        &self.file
    }

    fn bytes(&self) -> Result<Vec<u8>> {
        std::fs::read(&self.file).with_context(|| format!("failed to read {}", self.file.display()))
    }

    fn read(&self) -> Result<Reader> {
        let mut reader = Reader::default();
        for (timestamp, frame) in frames(&self.bytes()?)? {
            reader.frame(clock::from_wall(timestamp), frame);
        }
        Ok(reader)
    }

    /// Waits for the first matching event after `from`.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait(
        &self,
        what: &str,
        from: Duration,
        within: Duration,
        matches: impl Fn(&CapturedEvent) -> bool,
    ) -> Result<CapturedEvent> {
        wait::until(&format!("{what} on the wire"), within, || {
            let events = self.events()?;
            let found = events.iter().find(|event| event.at >= from && matches(event));
            found.copied().with_context(|| format!("{events:?}"))
        })
    }
}

/// The frames of a pcap file with nanosecond timestamps in native byte order, without an incomplete last frame.
fn frames(file: &[u8]) -> Result<Vec<(Duration, &[u8])>> {
    const MAGIC: u32 = 0xa1b2_3c4d;
    const FILE_HEADER_LEN: usize = 24;

    let Some(mut rest) = file.get(FILE_HEADER_LEN..) else { return Ok(Vec::new()) };
    ensure!(read_native_u32(file, 0) == Some(MAGIC), "not a pcap file with nanosecond timestamps");

    let mut frames = Vec::new();
    while let Some(header) = RecordHeader::parse(rest) {
        let end = RecordHeader::LEN + usize::try_from(header.captured_len)?;
        let Some(frame) = rest.get(RecordHeader::LEN..end) else { break };
        frames.push((Duration::new(u64::from(header.seconds), header.nanos), frame));
        rest = rest.get(end..).unwrap_or_default();
    }
    Ok(frames)
}

/// The header of one frame in a pcap file.
struct RecordHeader {
    seconds: u32,
    nanos: u32,
    captured_len: u32,
}

impl RecordHeader {
    const LEN: usize = 16;

    fn parse(bytes: &[u8]) -> Option<Self> {
        Some(Self {
            seconds: read_native_u32(bytes, 0)?,
            nanos: read_native_u32(bytes, 4)?,
            captured_len: read_native_u32(bytes, 8)?,
        })
    }
}

fn read_native_u32(bytes: &[u8], at: usize) -> Option<u32> {
    read(bytes, at).map(u32::from_ne_bytes)
}

/// Reassembles TCP segments into messages.
#[derive(Debug, Default)]
struct Reader {
    streams: BTreeMap<Direction, Stream>,
    events: Vec<CapturedEvent>,
    messages: Vec<CapturedMessage>,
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
    next: u32,
    buffer: Vec<u8>,
}

impl Reader {
    fn frame(&mut self, at: Duration, frame: &[u8]) {
        let Some(Segment { from, to, sequence, flags, data, .. }) = Segment::parse(frame) else { return };
        let mut record = |what| self.events.push(CapturedEvent { at, from: from.ip(), to: to.ip(), what });
        let stream =
            self.streams.entry(Direction { from, to }).or_insert(Stream { next: sequence, buffer: Vec::new() });
        if flags & SYN != 0 {
            *stream = Stream { next: sequence.wrapping_add(1), buffer: Vec::new() };
            record(EventKind::Syn);
        }

        // Skip retransmitted data, and give up on data that tcpdump missed.
        let overlap = usize::try_from(stream.next.wrapping_sub(sequence)).unwrap_or(usize::MAX);
        let retransmitted = if overlap < HALF_SEQUENCE_SPACE { overlap } else { 0 };
        if let Some(new) = data.get(retransmitted..).filter(|new| !new.is_empty()) {
            stream.next = sequence.wrapping_add(u32::try_from(data.len()).unwrap_or(0));
            stream.buffer.extend(new);
            while let Some(message) = take_message(&mut stream.buffer) {
                record(classify(message.get(TYPE_OFFSET..).unwrap_or_default()));
                self.messages.push(CapturedMessage { at, from: from.ip(), to: to.ip(), bytes: message });
            }
        }

        if flags & RESET != 0 {
            record(EventKind::Reset);
        } else if flags & FIN != 0 {
            record(EventKind::Fin);
        }
    }
}

/// Removes the next complete message from the buffer.
fn take_message(buffer: &mut Vec<u8>) -> Option<Vec<u8>> {
    let length = usize::from(read_u16(buffer, LENGTH_OFFSET)?);
    let message = buffer.get(..length)?.to_vec();
    buffer.drain(..length);
    Some(message)
}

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

fn classify_update(body: &[u8]) -> Option<EventKind> {
    const MP_REACH: u8 = 14;
    const MP_UNREACH: u8 = 15;
    const EXTENDED_LENGTH: u8 = 0x10;
    /// The length of an AFI and a SAFI.
    const FAMILY_LEN: usize = 3;

    let withdrawn = usize::from(read_u16(body, 0)?);
    let attributes = body.get(2 + withdrawn..)?;
    let length = usize::from(read_u16(attributes, 0)?);
    let prefixes = attributes.get(2 + length..)?;
    let mut rest = attributes.get(2..2 + length)?;

    let mut announces = !prefixes.is_empty();
    let mut withdraws = withdrawn > 0;
    while let [flags, code, ..] = rest {
        let extended = flags & EXTENDED_LENGTH != 0;
        let start = if extended { 4 } else { 3 };
        let length = if extended { usize::from(read_u16(rest, 2)?) } else { usize::from(*rest.get(2)?) };
        announces |= *code == MP_REACH;
        // An address family without prefixes is End-of-RIB.
        withdraws |= *code == MP_UNREACH && length > FAMILY_LEN;
        rest = rest.get(start + length..)?;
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

    const FROM: [u8; 4] = [10, 77, 0, 11];
    const TO: [u8; 4] = [10, 77, 0, 1];

    fn frame(sequence: u32, flags: u8, data: &[u8]) -> Vec<u8> {
        let mut frame = vec![0; 12];
        frame.extend([0x08, 0x00, 0x45, 0]);
        frame.extend(u16::try_from(40 + data.len()).unwrap().to_be_bytes());
        frame.extend([0, 0, 0, 0, 64, 6, 0, 0]);
        frame.extend([FROM, TO].concat());
        frame.extend([0xb0, 0, 0, 179]);
        frame.extend(sequence.to_be_bytes());
        frame.extend([0, 0, 0, 0, 0x50, flags, 0, 0, 0, 0, 0, 0]);
        frame.extend(data);
        // Ethernet pads short frames.
        frame.extend([0; 6]);
        frame
    }

    fn message(kind: u8, body: &[u8]) -> Vec<u8> {
        let length = u16::try_from(19 + body.len()).unwrap().to_be_bytes();
        [&[0xff; 16], length.as_slice(), &[kind], body].concat()
    }

    #[test]
    fn reassembles_each_message_once_across_segments() {
        let bytes = [message(1, &[4; 10]), message(4, &[]), message(3, &[6, 2])].concat();
        let mut reader = Reader::default();
        let second = Duration::from_secs;
        reader.frame(second(1), &frame(99, SYN, &[]));
        reader.frame(second(2), &frame(100, 0, &bytes[..40]));
        reader.frame(second(3), &frame(100, 0, &bytes[..40]));
        reader.frame(second(4), &frame(130, 0, &bytes[30..]));
        reader.frame(second(5), &frame(168, FIN, &[]));
        let at = |seconds, what| CapturedEvent { at: second(seconds), from: FROM.into(), to: TO.into(), what };
        let expected = [
            at(1, EventKind::Syn),
            at(2, EventKind::Open),
            at(4, EventKind::Keepalive),
            at(4, EventKind::Notification(6, 2)),
            at(5, EventKind::Fin),
        ];
        assert_eq!(reader.events, expected);
    }

    #[test]
    fn updates_are_classified() {
        let prefix = [32, 10, 88, 0, 40];
        let origin = [0x40, 1, 1, 0];
        let announce = [&[0, 0, 0, 4], origin.as_slice(), &prefix].concat();
        let withdraw = [&[0, 5], prefix.as_slice(), &[0, 0]].concat();
        let unreach = [0, 0, 0, 8, 0x80, 15, 5, 0, 2, 1, 8, 0xfd];
        let bodies =
            [announce.as_slice(), &withdraw, &unreach, &[0, 0, 0, 0], &[0, 0, 0, 6, 0x80, 15, 3, 0, 2, 1], &[0]];
        let expected = [
            EventKind::Announce,
            EventKind::Withdraw,
            EventKind::Withdraw,
            EventKind::EndOfRib,
            EventKind::EndOfRib,
            EventKind::Other(2),
        ];
        assert_eq!(bodies.map(|body| classify(&[&[2], body].concat())), expected);
    }

    #[test]
    fn incomplete_last_frame_is_skipped() {
        let mut file = 0xa1b2_3c4d_u32.to_ne_bytes().to_vec();
        file.extend([0; 20]);
        for field in [5u32, 7, 3, 3] {
            file.extend(field.to_ne_bytes());
        }
        assert_eq!(frames(&file).unwrap(), []);
        file.extend([1, 2, 3]);
        assert_eq!(frames(&file).unwrap(), [(Duration::new(5, 7), [1, 2, 3].as_slice())]);
    }
}
