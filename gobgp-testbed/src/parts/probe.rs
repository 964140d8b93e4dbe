//! A high-rate ping that records the time and responding node of each reply.
//!
//! The helper runs inside the client's namespace and prints one line per reply: the send and receive times in
//! nanoseconds since boot, the TTL, which identifies the node (see [`crate::lab`]), and the sequence number.

mod icmp;

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::records::{Records, complete_lines};
use crate::host::Host;
use crate::lab::node_by_ttl;
use crate::process::Process;
use crate::{clock, paths, wait};

pub use icmp::{helper, internet_checksum};

/// How late a reply may be on a busy machine without counting as lost.
const MAX_LATENCY: Duration = Duration::from_millis(200);
/// How long [`Probe::lost`] waits for a reply to a later ping, which shows that no earlier reply is still on its way.
const LATER_REPLY_BOUND: Duration = Duration::from_secs(2);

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
        // On a busy machine, a delayed request would look like an outage.
        process.prefer_realtime();
        let replies = Records::of(&process, parse_reply);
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

    /// The number of lost pings since the first reply after `from`. It waits for late replies first.
    ///
    /// # Errors
    /// If the helper has exited or replies have stopped.
    pub fn lost(&self, from: Duration) -> Result<usize> {
        let to = clock::now();
        // Recent requests may still be answered, and out of order.
        wait::promptly("replies to later pings", LATER_REPLY_BOUND, || {
            let has_later_reply = self.replies()?.iter().any(|reply| reply.sent > to + MAX_LATENCY);
            ensure!(has_later_reply, "no such reply");
            Ok(())
        })?;

        let output = self.process.output();
        let mut requests: Vec<AnsweredRequest> = complete_lines(&output).filter_map(parse_answered_request).collect();
        requests.retain(|request| (from..=to).contains(&request.sent));
        Ok(count_missing(requests))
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
            let first_reply = replies.iter().find(|reply| reply.sent >= from && reply.node == Some(node));
            first_reply.map(|reply| reply.received).with_context(|| format!("the last reply is {:?}", replies.last()))
        })
    }
}

/// Parses a line of the helper's output.
fn parse_reply(line: &str) -> Option<Reply> {
    let mut fields = line.split(' ');
    let sent = Duration::from_nanos(fields.next()?.parse().ok()?);
    let received = Duration::from_nanos(fields.next()?.parse().ok()?);
    let ttl = fields.next()?.parse().ok()?;
    Some(Reply { sent, received, node: node_by_ttl(ttl) })
}

/// A request that got a reply. These sort by their send time.
#[derive(PartialEq, Eq, PartialOrd, Ord)]
struct AnsweredRequest {
    sent: Duration,
    /// The ICMP sequence number, which wraps.
    sequence: u16,
}

/// Parses a line of the helper's output, whose last field is the sequence number.
fn parse_answered_request(line: &str) -> Option<AnsweredRequest> {
    let sent = parse_reply(line)?.sent;
    let (_, sequence) = line.rsplit_once(' ')?;
    Some(AnsweredRequest { sent, sequence: sequence.parse().ok()? })
}

/// The number of stale replies: those from `old_owner` that arrived after `takeover`, its successor's first reply.
pub(crate) fn count_stale(replies: &[Reply], old_owner: u8, takeover: Duration) -> usize {
    replies.iter().filter(|reply| reply.received > takeover && reply.node == Some(old_owner)).count()
}

/// The longest gap between these sorted reply times. Both ends of the interval count as replies.
pub(super) fn longest_gap(times: impl Iterator<Item = Duration>, from: Duration, to: Duration) -> Duration {
    let times_in_interval = times.filter(|time| (from..=to).contains(time));
    let mut previous_reply = from;
    let mut longest = Duration::ZERO;
    for time in times_in_interval.chain([to]) {
        longest = longest.max(time.saturating_sub(previous_reply));
        previous_reply = time;
    }
    longest
}

/// Counts the sequence numbers that are missing between these requests, which may be in any order.
fn count_missing(mut requests: Vec<AnsweredRequest>) -> usize {
    requests.sort();
    let mut missing = 0;
    for pair in requests.windows(2) {
        let [previous, next] = pair else { continue };
        let distance = next.sequence.wrapping_sub(previous.sequence);
        missing += usize::from(distance.saturating_sub(1));
    }
    missing
}

#[cfg(test)]
mod tests {
    use super::*;

    fn reply_at(millis: u64, node: u8) -> Reply {
        let time = Duration::from_millis(millis);
        Reply { sent: time, received: time, node: Some(node) }
    }

    #[test]
    fn outage_includes_interval_bounds() {
        let replies = [reply_at(100, 1), reply_at(110, 1), reply_at(400, 2), reply_at(410, 2)];
        let received = || replies.iter().map(|reply| reply.received);
        let outage = |from, to| longest_gap(received(), Duration::from_millis(from), Duration::from_millis(to));
        let millis = Duration::from_millis;
        assert_eq!(
            [outage(100, 410), outage(0, 110), outage(105, 120), outage(405, 1000), outage(500, 700)],
            [millis(290), millis(100), millis(10), millis(590), millis(200)]
        );
    }

    #[test]
    fn stale_replies_count_from_first_reply_of_successor() {
        let replies = [reply_at(100, 1), reply_at(110, 2), reply_at(400, 1), reply_at(410, 2)];
        let stale = |node, takeover| count_stale(&replies, node, Duration::from_millis(takeover));
        assert_eq!([stale(1, 50), stale(1, 110), stale(1, 400), stale(3, 0)], [2, 1, 0, 0]);
    }

    #[test]
    fn unanswered_requests_leave_gaps() {
        let missing_among = |numbers: &[u16]| {
            let mut requests = Vec::new();
            for (millis, &sequence) in (1..).zip(numbers) {
                requests.push(AnsweredRequest { sent: Duration::from_millis(millis), sequence });
            }
            // Replies may arrive out of order.
            requests.reverse();
            count_missing(requests)
        };
        assert_eq!([missing_among(&[]), missing_among(&[7]), missing_among(&[65_534, 65_535, 0, 1])], [0; 3]);
        assert_eq!([missing_among(&[1, 3]), missing_among(&[65_535, 2, 3, 6])], [1, 4]);
    }
}
