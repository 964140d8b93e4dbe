//! Detects that this node's rack has lost its uplink.
//!
//! A leaf that answers ARP proves only the first hop, and a node that loses the other racks cannot tell on which side
//! the fault is. It therefore reports the loss in its Lease. The other nodes then query each other, and one that still
//! reaches a third rack confirms the report in its own Lease. Nothing is sent while no loss is reported.
//!
//! A firewall that starts to drop the heartbeat port silences the other racks too. The node therefore also connects to
//! their hosts by TCP, and any answer ends the loss.
//!
//! A *third rack* is neither the reporting node's nor the confirming node's. See "Racks and uplinks" in
//! docs/design/failover.md.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::{PROMISE_INTERVALS, SUSPICION_INTERVALS};
use crate::liveness::contact::{Contact, Key, LossId, Uplink};
use crate::liveness::message::STAMP_RESOLUTION;
use crate::liveness::rack::{Distance, Rack};
use vipcast_base::time::Instant;

/// The maximum number of nodes that are queried.
const MAX_QUERIED: usize = 16;
/// Queries are sent every interval for this many intervals, and then every [`SLOW_INTERVAL`].
const QUICK_ROUNDS: u32 = 30;
/// The time between rounds of queries while a loss lasts.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// A report that is this old may be a failed node's, whose Lease stays for ever. It is checked only rarely.
const OLD_REPORT_AGE: Duration = Duration::from_secs(300);
/// The time between rounds of queries while all reports are old.
const OLD_REPORT_INTERVAL: Duration = Duration::from_secs(30);
/// How many intervals another rack gets to answer after a loss: as long as a leader may be silent.
const ANSWER_INTERVALS: u32 = PROMISE_INTERVALS;
/// A node counts as reachable until it has missed this many queries.
const MISSED_QUERIES: u32 = 4;
/// How long a third rack must be reachable before a loss is confirmed. Routing converges within this time.
const CONFIRM_DELAY: Duration = Duration::from_secs(2);
/// Replaces [`CONFIRM_DELAY`] if this node had lost the other racks too. After a spine's restart, the leaves return in
/// any order.
const SHARED_FAULT_DELAY: Duration = Duration::from_secs(30);

/// The maximum number of hosts in an [`UplinkProbe`].
const MAX_PROBED: usize = 4;
/// How many intervals after a loss the first [`UplinkProbe`] starts: after a failed leader has been replaced, and
/// before the loss is reported.
const PROBE_DELAY_INTERVALS: u32 = ANSWER_INTERVALS - 1;

/// A request to test by TCP whether the host of one of these processes is reachable. It replaces the previous one.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UplinkProbe {
    pub started: Instant,
    pub peers: Vec<Key>,
}

/// A loss that another node has reported.
#[derive(Clone, Debug)]
struct LossReport {
    /// The rack of the reporting node.
    rack: Rack,
    /// When this node first saw the report.
    seen_at: Instant,
    /// When this node confirms it, if nothing changes.
    confirm_at: Option<Instant>,
}

/// Queries the nodes in other racks to detect the loss of this rack's uplink, and to confirm the losses that others
/// report.
#[derive(Clone, Debug)]
pub(super) struct UplinkMonitor {
    /// The heartbeat interval.
    interval: Duration,
    /// This node's own rack.
    rack: Rack,
    /// The processes in other racks.
    remote_peers: BTreeMap<Key, Rack>,
    /// The losses that other nodes report.
    reports: BTreeMap<LossId, LossReport>,
    /// The losses that other nodes have confirmed.
    confirmed_losses: BTreeSet<LossId>,
    /// Whether a packet from another rack has ever arrived.
    was_uplink_seen_working: bool,
    /// Since when no other rack has answered this node, which had cause to check.
    lost_at: Option<Instant>,
    /// For each process in another rack, when the last request that it answered was sent.
    last_answered: BTreeMap<Key, Instant>,
    /// When the last round of queries was sent.
    queried_at: Option<Instant>,
    /// Until when a round is sent in every interval.
    quick_until: Option<Instant>,
    /// When the last probe of the current loss started.
    probed_at: Option<Instant>,
}

impl UplinkMonitor {
    pub(super) fn new(interval: Duration) -> Self {
        Self {
            interval,
            rack: Rack::default(),
            remote_peers: BTreeMap::new(),
            reports: BTreeMap::new(),
            confirmed_losses: BTreeSet::new(),
            was_uplink_seen_working: false,
            lost_at: None,
            last_answered: BTreeMap::new(),
            queried_at: None,
            quick_until: None,
            probed_at: None,
        }
    }

    /// Applies this node's rack and what the other processes have published.
    pub(super) fn update(&mut self, now: Instant, rack: &Rack, peers: &[Contact]) {
        self.rack = rack.clone();
        let remote_peers = peers.iter().filter(|peer| rack.is_apart(&peer.rack));
        self.remote_peers = remote_peers.map(|peer| (peer.key, peer.rack.clone())).collect();
        self.last_answered.retain(|key, _| self.remote_peers.contains_key(key));
        // Without a node in another rack, no answer could ever end the loss.
        if self.remote_peers.is_empty() {
            self.lost_at = None;
        }

        // A report keeps its timers for as long as its node publishes it.
        self.confirmed_losses.clear();
        let mut previous_reports = std::mem::take(&mut self.reports);
        for peer in peers {
            match &peer.uplink {
                Some(Uplink::Lost(id)) if !self.reports.contains_key(id) => {
                    let report = match previous_reports.remove(id) {
                        Some(report) => report,
                        None => self.begin_report(now, &peer.rack),
                    };
                    self.reports.insert(*id, report);
                }
                Some(Uplink::Confirms(ids)) => self.confirmed_losses.extend(ids),
                // A process may be listed several times, and most report nothing.
                Some(Uplink::Lost(_)) | None => {}
            }
        }
    }

    /// Starts the queries that test a new report from `rack`.
    fn begin_report(&mut self, now: Instant, rack: &Rack) -> LossReport {
        // The nodes of a rack share its uplink, so this node checks too.
        if self.rack.distance(rack) == Distance::SameRack {
            self.begin_loss(now);
        }
        self.start_quick_rounds(now);
        LossReport { rack: rack.clone(), seen_at: now, confirm_at: None }
    }

    pub(super) fn is_remote(&self, key: Key) -> bool {
        self.remote_peers.contains_key(&key)
    }

    /// Records an authentic packet. One from another rack shows that the uplink has worked.
    pub(super) fn record_contact(&mut self, from: Key) {
        if self.is_remote(from) {
            self.was_uplink_seen_working = true;
        }
    }

    /// Starts to check whether any other rack answers. A firewall that has never passed a packet is no cause for that.
    pub(super) fn suspect(&mut self, now: Instant) {
        if self.was_uplink_seen_working {
            self.begin_loss(now);
        }
    }

    /// Assumes that this rack's uplink is lost until another rack answers.
    fn begin_loss(&mut self, now: Instant) {
        if self.lost_at.is_none() && !self.remote_peers.is_empty() {
            self.lost_at = Some(now);
            self.probed_at = None;
            self.start_quick_rounds(now);
        }
    }

    fn start_quick_rounds(&mut self, now: Instant) {
        self.quick_until = Some(now + self.interval * QUICK_ROUNDS);
    }

    /// Records that `from`, in another rack, has answered a request that was sent at `sent`.
    pub(super) fn record_answer(&mut self, from: Key, sent: Instant) {
        let last = self.last_answered.entry(from).or_insert(sent);
        *last = sent.max(*last);
    }

    /// Ends the loss, because another rack has answered a request or a probe that was sent at `sent`. Returns whether
    /// there was an outage, and not just a suspicion that the first queries have refuted.
    pub(super) fn end_loss(&mut self, sent: Instant) -> bool {
        // Only a request that was sent since the loss shows that the uplink works again.
        let Some(lost_at) = self.lost_at.take_if(|at| sent + STAMP_RESOLUTION > *at) else { return false };
        sent + STAMP_RESOLUTION > lost_at + self.interval * SUSPICION_INTERVALS
    }

    /// When the next probe is due.
    pub(super) fn probe_at(&self) -> Option<Instant> {
        let first_at = self.lost_at? + self.interval * PROBE_DELAY_INTERVALS;
        Some(self.probed_at.map_or(first_at, |at| at + SLOW_INTERVAL.max(self.interval)))
    }

    /// Starts a probe if one is due.
    pub(super) fn poll_probe(&mut self, now: Instant) -> Option<UplinkProbe> {
        if now < self.probe_at()? {
            return None;
        }
        self.probed_at = Some(now);

        // The Lease of a removed node stays, so the processes that have answered last come first.
        let mut peers: Vec<Key> = self.remote_peers.keys().copied().collect();
        peers.sort_by_key(|key| Reverse(self.last_answered.get(key)));
        peers.truncate(MAX_PROBED);
        Some(UplinkProbe { started: now, peers })
    }

    /// The time between two rounds of queries.
    fn period(&self, now: Instant) -> Duration {
        let is_quick = self.quick_until.is_some_and(|until| now < until);
        let are_reports_old = self.reports.values().all(|report| now >= report.seen_at + OLD_REPORT_AGE);
        if is_quick {
            self.interval
        } else if self.lost_at.is_none() && are_reports_old {
            OLD_REPORT_INTERVAL
        } else {
            SLOW_INTERVAL.max(self.interval)
        }
    }

    /// When the next queries are due.
    pub(super) fn deadline(&self, now: Instant) -> Option<Instant> {
        let is_active = self.lost_at.is_some() || !self.reports.is_empty();
        if !is_active || self.remote_peers.is_empty() {
            return None;
        }
        Some(self.queried_at.map_or(now, |at| at + self.period(now)))
    }

    /// Assesses the reports, and returns the processes to query now.
    pub(super) fn poll(&mut self, now: Instant) -> Vec<Key> {
        let mut reports = std::mem::take(&mut self.reports);
        for report in reports.values_mut() {
            report.confirm_at = self.confirm_at(now, report);
        }
        self.reports = reports;

        if self.deadline(now).is_none_or(|at| now < at) {
            return Vec::new();
        }
        self.queried_at = Some(now);
        self.remote_peers.keys().copied().take(MAX_QUERIED).collect()
    }

    /// When to confirm `report`. `None` while this node's own queries do not support it.
    fn confirm_at(&self, now: Instant, report: &LossReport) -> Option<Instant> {
        if !self.is_cut_off(now, &report.rack) {
            return None;
        }

        // If the third rack did not answer promptly, this node may have shared the fault.
        let is_prompt = now <= report.seen_at + self.interval * ANSWER_INTERVALS;
        let delay = if is_prompt { CONFIRM_DELAY } else { SHARED_FAULT_DELAY };
        // The delay runs from when the queries first supported the report.
        Some(report.confirm_at.unwrap_or(now + delay))
    }

    /// Whether no node in `rack` answers, while one in a third rack does.
    fn is_cut_off(&self, now: Instant, rack: &Rack) -> bool {
        let distance = self.rack.distance(rack);
        // Only a node that is known to be outside the rack can judge its uplink.
        if distance <= Distance::SameRack {
            return false;
        }

        // An answer counts for a few rounds of queries, whose period varies.
        let oldest_valid_answer = now.saturating_sub(self.period(now) * MISSED_QUERIES);
        let mut has_third_rack = false;
        for (key, peer_rack) in &self.remote_peers {
            if self.last_answered.get(key).is_none_or(|sent| *sent < oldest_valid_answer) {
                continue;
            }
            // A node that may be in the reporting rack has answered.
            if !peer_rack.is_apart(rack) {
                return false;
            }
            // If racks differ by AS, another subnet in this node's AS may be behind the same leaf.
            if self.rack.distance(peer_rack) >= distance {
                has_third_rack = true;
            }
        }
        has_third_rack
    }

    /// This node's loss, once the other racks have had time to answer.
    fn loss(&self, now: Instant) -> Option<LossId> {
        let lost_at = self.lost_at?;
        if now < lost_at + self.interval * ANSWER_INTERVALS {
            return None;
        }
        Some(LossId::new(lost_at))
    }

    /// What this node publishes in its Lease: its own loss, or else the losses that it confirms.
    pub(super) fn state(&self, now: Instant) -> Option<Uplink> {
        if let Some(id) = self.loss(now) {
            return Some(Uplink::Lost(id));
        }
        let confirmable_reports =
            self.reports.iter().filter(|(_, report)| report.confirm_at.is_some_and(|at| now >= at));
        let ids: BTreeSet<LossId> = confirmable_reports.map(|(id, _)| *id).collect();
        if ids.is_empty() { None } else { Some(Uplink::Confirms(ids)) }
    }

    /// Whether this node reaches no other rack, and another node has confirmed that the fault is in this rack.
    pub(super) fn is_isolated(&self, now: Instant) -> bool {
        let Some(own_loss) = self.loss(now) else { return false };
        // The nodes of a rack share its uplink, so a confirmation for any of them counts.
        self.confirmed_losses.iter().any(|id| *id == own_loss || self.is_in_own_rack(id))
    }

    fn is_in_own_rack(&self, id: &LossId) -> bool {
        let Some(report) = self.reports.get(id) else { return false };
        self.rack.distance(&report.rack) == Distance::SameRack
    }
}
