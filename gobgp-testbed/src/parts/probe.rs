//! A high-rate ping that records the time and responding node of each reply.
//!
//! The helper runs inside the client's namespace and prints one line per reply: the send and receive times in
//! nanoseconds since boot, the TTL, which identifies the node (see [`crate::lab`]), and the sequence number.

use std::collections::BTreeMap;
use std::io::{ErrorKind, Read, Write};
use std::net::{IpAddr, SocketAddr};
use std::ops::Range;
use std::thread::{self, sleep};
use std::time::Duration;

use anyhow::{Context, Result, ensure};
use socket2::{Domain, Protocol, Socket, Type};

use super::records::Records;
use crate::host::Host;
use crate::lab::node_by_ttl;
use crate::process::Process;
use crate::{clock, paths, wait};

/// How late a reply may be on a busy machine without counting as lost.
const MAX_LATENCY: Duration = Duration::from_millis(200);

// The ICMP message types of RFC 792 and RFC 4443 §4.
const ECHO_REQUEST_V4: u8 = 8;
const ECHO_REPLY_V4: u8 = 0;
const ECHO_REQUEST_V6: u8 = 128;
const ECHO_REPLY_V6: u8 = 129;

// The fields of an echo message. The payload is the send time.
const CHECKSUM: Range<usize> = 2..4;
const IDENTIFIER: Range<usize> = 4..6;
const SEQUENCE: Range<usize> = 6..8;
const SEND_TIME: Range<usize> = 8..16;

/// The offset of the TTL in an IPv4 header.
const TTL_OFFSET: usize = 8;

/// An echo reply. Times are on the clock of [`clock::now`].
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct Reply {
    /// When the request was sent.
    pub sent: Duration,
    /// When the reply arrived.
    pub received: Duration,
    /// The responding node (1 to 4), for IPv4 only.
    pub node: Option<u8>,
}

/// A ping in progress.
#[derive(Debug)]
pub struct Probe {
    process: Process,
    replies: Records<Reply>,
}

impl Probe {
    /// Starts pinging `target` from `host`.
    ///
    /// # Errors
    /// If the helper cannot be started.
    pub fn start(host: &Host, target: IpAddr, interval: Duration) -> Result<Self> {
        // Separate logs allow probes of several targets at once.
        let process = host.spawn(&format!("probe-{target}"), &paths::current_exe()?, |command| {
            command.args(["probe", &target.to_string(), &interval.as_micros().to_string()]);
        })?;
        // On a busy machine, a delayed request would look like an outage. Real-time scheduling is best effort.
        let _ = process.set_realtime();
        let replies = Records::of(&process, parse);
        Ok(Self { process, replies })
    }

    /// Enables real-time scheduling; see [`Process::set_realtime`].
    ///
    /// # Errors
    /// If real-time scheduling is not permitted.
    pub fn set_realtime(&self) -> Result<()> {
        self.process.set_realtime()
    }

    /// All replies so far, oldest first.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn replies(&self) -> Result<Vec<Reply>> {
        self.process.alive()?;
        Ok(self.replies.all())
    }

    /// The longest gap between replies in an interval, whose ends count as replies.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn longest_gap(&self, from: Duration, to: Duration) -> Result<Duration> {
        Ok(longest_gap(self.replies()?.iter().map(|reply| reply.received), from, to))
    }

    /// The number of lost pings since the first reply after `from`.
    ///
    /// # Errors
    /// If the helper has exited or replies have stopped.
    pub fn lost(&self, from: Duration) -> Result<usize> {
        let to = clock::now();
        // Recent requests may still be answered, and out of order.
        wait::promptly("replies to later pings", MAX_LATENCY * 10, || {
            let has_later_reply = self.replies()?.iter().any(|reply| reply.sent > to + MAX_LATENCY);
            ensure!(has_later_reply, "no such reply");
            Ok(())
        })?;

        let output = self.process.output();
        let mut answered: Vec<(Duration, u16)> = complete_lines(&output).filter_map(parse_sequence).collect();
        answered.retain(|(sent, _)| (from..=to).contains(sent));
        Ok(count_missing(answered))
    }

    /// The number of replies from each node to requests sent after `from`.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn replies_by_node(&self, from: Duration) -> Result<BTreeMap<Option<u8>, usize>> {
        let mut counts = BTreeMap::new();
        for reply in self.replies()?.iter().filter(|reply| reply.sent >= from) {
            *counts.entry(reply.node).or_default() += 1;
        }
        Ok(counts)
    }

    /// The first reply from a node other than `old_owner` to a request sent at or after `from`.
    ///
    /// # Errors
    /// If the helper has exited.
    pub fn first_takeover_reply(&self, old_owner: u8, from: Duration) -> Result<Option<Reply>> {
        let is_takeover = |reply: &Reply| reply.sent >= from && reply.node.is_some_and(|node| node != old_owner);
        Ok(self.replies()?.into_iter().find(is_takeover))
    }

    /// Waits until `node` answers a request sent after `from`, and returns the reply's arrival time.
    ///
    /// # Errors
    /// If the wait times out.
    pub fn wait_reply(&self, node: u8, from: Duration, within: Duration) -> Result<Duration> {
        wait::until(&format!("a ping reply from n{node}"), within, || {
            let replies = self.replies()?;
            let first = replies.iter().find(|reply| reply.sent >= from && reply.node == Some(node));
            first.map(|reply| reply.received).with_context(|| format!("the last reply is {:?}", replies.last()))
        })
    }
}

/// The complete lines. A partly written line would parse as a wrong number.
fn complete_lines(output: &str) -> std::str::Lines<'_> {
    output.rsplit_once('\n').map_or("", |(complete, _)| complete).lines()
}

fn parse(line: &str) -> Option<Reply> {
    let mut fields = line.split(' ');
    let sent = Duration::from_nanos(fields.next()?.parse().ok()?);
    let received = Duration::from_nanos(fields.next()?.parse().ok()?);
    let ttl = fields.next()?.parse().ok()?;
    Some(Reply { sent, received, node: node_by_ttl(ttl) })
}

/// The send time and the sequence number of a reply.
fn parse_sequence(line: &str) -> Option<(Duration, u16)> {
    let sequence = line.rsplit(' ').next()?.parse().ok()?;
    Some((parse(line)?.sent, sequence))
}

/// The longest gap between these sorted reply times. Both ends of the interval count as replies.
pub(super) fn longest_gap(times: impl Iterator<Item = Duration>, from: Duration, to: Duration) -> Duration {
    let between = times.filter(|time| (from..=to).contains(time));
    let mut last = from;
    let mut longest = Duration::ZERO;
    for time in between.chain([to]) {
        longest = longest.max(time.saturating_sub(last));
        last = time;
    }
    longest
}

/// Counts missing sequence numbers, given the send time and wrapping sequence number of each reply in any order.
fn count_missing(mut answered: Vec<(Duration, u16)>) -> usize {
    answered.sort();
    let mut missing = 0;
    for pair in answered.windows(2) {
        let [(_, previous), (_, next)] = pair else { continue };
        let distance = next.wrapping_sub(*previous);
        missing += usize::from(distance.saturating_sub(1));
    }
    missing
}

/// The main function of the helper: pings at this interval and prints the replies until it is killed.
///
/// # Errors
/// If raw sockets are not permitted or stdout is closed.
pub fn helper(target: IpAddr, interval: Duration) -> Result<()> {
    let (domain, protocol) = match target {
        IpAddr::V4(_) => (Domain::IPV4, Protocol::ICMPV4),
        IpAddr::V6(_) => (Domain::IPV6, Protocol::ICMPV6),
    };
    let mut socket = Socket::new(domain, Type::RAW, Some(protocol))?;
    let sender = socket.try_clone()?;
    let id = u16::try_from(std::process::id() & 0xffff)?;
    thread::spawn(move || send_requests(&sender, target, id, interval));

    let mut packet = [0; 2048];
    loop {
        let length = match socket.read(&mut packet) {
            // An ICMP unreachable message surfaces as a socket error, and only means that there is no reply.
            Err(error) if matches!(error.kind(), ErrorKind::HostUnreachable | ErrorKind::NetworkUnreachable) => {
                continue;
            }
            other => other?,
        };
        let received = clock::now().as_nanos();
        if let Some(Echo { sent, ttl, sequence }) =
            packet.get(..length).and_then(|bytes| parse_reply(bytes, target, id))
        {
            // Unbuffered, so that readers see each line immediately.
            writeln!(std::io::stdout(), "{sent} {received} {ttl} {sequence}")?;
        }
    }
}

fn send_requests(socket: &Socket, target: IpAddr, id: u16, interval: Duration) {
    let to = SocketAddr::new(target, 0).into();
    let mut next = clock::now();
    for sequence in (0..=u16::MAX).cycle() {
        let sent = u64::try_from(clock::now().as_nanos()).unwrap_or(u64::MAX);
        // A request that cannot be sent counts as lost.
        let _ = socket.send_to(&echo_request(target, id, sequence, sent), &to);
        next += interval;
        sleep(next.saturating_sub(clock::now()));
    }
}

/// An ICMP echo request (RFC 792, RFC 4443 §4.1) whose payload is the send time. For IPv6 the kernel adds the
/// checksum.
fn echo_request(target: IpAddr, id: u16, sequence: u16, sent: u64) -> Vec<u8> {
    let kind = if target.is_ipv4() { ECHO_REQUEST_V4 } else { ECHO_REQUEST_V6 };
    let mut packet = vec![kind, 0, 0, 0];
    packet.extend(id.to_be_bytes());
    packet.extend(sequence.to_be_bytes());
    packet.extend(sent.to_be_bytes());
    if target.is_ipv4() {
        let checksum = internet_checksum(&packet);
        packet.splice(CHECKSUM, checksum);
    }
    packet
}

/// The checksum of RFC 1071, for an even number of octets.
fn internet_checksum(bytes: &[u8]) -> [u8; 2] {
    let (words, _) = bytes.as_chunks::<2>();
    let sum: u32 = words.iter().map(|word| u32::from(u16::from_be_bytes(*word))).sum();
    // Adding the carry can carry once more.
    let folded = (sum & 0xffff) + (sum >> 16);
    let [.., high, low] = (!(folded + (folded >> 16))).to_be_bytes();
    [high, low]
}

/// The fields of an echo reply that the helper prints.
#[derive(Debug, PartialEq, Eq)]
struct Echo {
    /// The send time of the request, in nanoseconds since boot.
    sent: u64,
    /// Always 0 for IPv6.
    ttl: u8,
    sequence: u16,
}

/// Parses a reply to one of our requests. IPv4 packets include the IP header.
fn parse_reply(packet: &[u8], target: IpAddr, id: u16) -> Option<Echo> {
    if target.is_ipv6() {
        return parse_echo(packet, ECHO_REPLY_V6, id);
    }
    let header_len = usize::from(packet.first()? & 0x0f) * 4;
    let echo = parse_echo(packet.get(header_len..)?, ECHO_REPLY_V4, id)?;
    Some(Echo { ttl: *packet.get(TTL_OFFSET)?, ..echo })
}

/// Parses an ICMP message of this type and identifier. The TTL is not part of it, and stays 0.
fn parse_echo(message: &[u8], kind: u8, id: u16) -> Option<Echo> {
    if *message.first()? != kind || message.get(IDENTIFIER)? != id.to_be_bytes() {
        return None;
    }

    let sequence = u16::from_be_bytes(message.get(SEQUENCE)?.try_into().ok()?);
    let sent = u64::from_be_bytes(message.get(SEND_TIME)?.try_into().ok()?);
    Some(Echo { sent, ttl: 0, sequence })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64, node: u8) -> Reply {
        let time = Duration::from_millis(millis);
        Reply { sent: time, received: time, node: Some(node) }
    }

    #[test]
    fn outage_includes_interval_bounds() {
        let replies = [at(100, 1), at(110, 1), at(400, 2), at(410, 2)];
        let received = || replies.iter().map(|reply| reply.received);
        let outage = |from, to| longest_gap(received(), Duration::from_millis(from), Duration::from_millis(to));
        let millis = Duration::from_millis;
        assert_eq!(
            [outage(100, 410), outage(0, 110), outage(105, 120), outage(405, 1000), outage(500, 700)],
            [millis(290), millis(100), millis(10), millis(590), millis(200)]
        );
    }

    #[test]
    fn unanswered_requests_leave_gaps() {
        let answered = |numbers: &[u16]| {
            let sent = (1..).map(Duration::from_millis);
            let mut all: Vec<_> = sent.zip(numbers.iter().copied()).collect();
            all.reverse();
            count_missing(all)
        };
        assert_eq!([answered(&[]), answered(&[7]), answered(&[65_534, 65_535, 0, 1])], [0; 3]);
        assert_eq!([answered(&[1, 3]), answered(&[65_535, 2, 3, 6])], [1, 4]);
    }

    #[test]
    fn echo_request_has_valid_checksum() {
        let packet = echo_request(IpAddr::from([10, 88, 0, 40]), 0x1234, 1, 5);
        assert_eq!(packet, [8, 0, 0xe5, 0xc5, 0x12, 0x34, 0, 1, 0, 0, 0, 0, 0, 0, 0, 5]);
    }

    #[test]
    fn reply_is_matched_by_id() {
        let mut packet = vec![0x45; 20];
        packet[8] = 119;
        packet.extend([0, 0, 0, 0, 0x12, 0x34, 0, 1, 0, 0, 0, 0, 0, 0, 0, 5]);
        let target = IpAddr::from([10, 88, 0, 40]);
        assert_eq!(parse_reply(&packet, target, 0x1234), Some(Echo { sent: 5, ttl: 119, sequence: 1 }));
        assert_eq!(parse_reply(&packet, target, 0x1235), None);
    }
}
