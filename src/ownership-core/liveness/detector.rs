//! The failure detector's state machine, for all leaders and successors that a process deals with.
//!
//! A leader sends heartbeats to its successors, and each acknowledgement is a *promise* not to take over for a while.
//! The detector combines four parts into the evidence on which elections and placement act:
//!
//! - A [`Sender`] per successor sends the heartbeats, and knows which promise this process has.
//! - A [`Watcher`] per leader gives the promises, and queries the other successor when heartbeats stop.
//! - [`Prober`] tests by ARP or NDP whether the fault is in this node's own *path* to the network.
//! - The [`UplinkMonitor`] tests whether it is in the uplink of this node's rack.
//!
//! `own_path` decides when to test the path, `pauses` measures interruptions, and `assessment` derives the evidence.
//!
//! The detector performs no I/O. Early or repeated calls are harmless.

mod assessment;
mod own_path;
mod pauses;
mod probing;
mod sender;
mod uplink;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::contact::{Contact, Group, Key};
use super::evidence::{Interest, Unreachable};
use super::message::{Body, Message};
use pauses::PauseMeter;
pub use probing::Reachability;
pub use probing::{Probe, ProbeResult};
use probing::{Prober, Schedule};
use sender::Sender;
use uplink::UplinkMonitor;
pub use uplink::UplinkProbe;
use vipcast_base::time::{Instant, PROMISE_INTERVALS};
use watcher::Watcher;

/// The leader relies on a promise for this many intervals after it sent the heartbeat. The rest is for the withdrawal.
const SELF_FENCE_INTERVALS: u32 = 4;
/// After this many intervals without a heartbeat or an acknowledgement, a node tests its own path.
const SUSPICION_INTERVALS: u32 = 2;

/// On which pairs of addresses a request is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Paths {
    /// The one that carried the last response.
    Working,
    All,
}

/// A heartbeat or a query.
#[derive(Debug)]
pub struct Request {
    pub to: Key,
    pub paths: Paths,
    pub message: Message,
}

/// What to do next.
#[derive(Debug, Default)]
pub struct Actions {
    pub requests: Vec<Request>,
    /// The hosts to probe by ARP or NDP. The result goes to [`Detector::handle_probe`].
    pub probe: Option<Probe>,
    /// The hosts to connect to by TCP. An answer goes to [`Detector::handle_uplink_answer`].
    pub uplink_probe: Option<UplinkProbe>,
    /// When to poll again.
    pub deadline: Option<Instant>,
}

/// Exchanges heartbeats and queries with other processes, and derives the evidence from their responses.
#[derive(Clone, Debug)]
pub struct Detector {
    /// This process's public key, which identifies it.
    key: Key,
    /// The heartbeat interval.
    interval: Duration,
    /// This process, or why it cannot receive heartbeats.
    own: Result<Contact, Unreachable>,
    /// Since when this process has had no address for heartbeats, after it once had one.
    address_lost_at: Option<Instant>,
    /// The processes to send heartbeats to, and the leaders to monitor.
    interest: Interest,
    /// The addresses of the other processes in `interest`.
    pub addresses: BTreeMap<Key, Vec<SocketAddr>>,

    /// The heartbeats that this process sends, by successor.
    senders: BTreeMap<Key, Sender>,
    /// The heartbeats that this process receives, by leader.
    watchers: BTreeMap<Key, Watcher>,
    pauses: PauseMeter,
    prober: Prober,
    uplink: UplinkMonitor,

    // The causes for testing the path or the uplink. Only the onset of one starts a test.
    /// Whether a recent acknowledgement existed at the last poll.
    was_acknowledged: bool,
    /// Whether, at the last poll, heartbeats went to other racks and none was acknowledged.
    were_other_racks_silent: bool,
    /// The other processes that report the loss of their path.
    peers_without_path: BTreeSet<Key>,

    // The last failure of this node's path.
    /// Since when the path has been dead.
    path_died_at: Option<Instant>,
    /// Whether this process sent heartbeats when its path last died.
    was_leader_when_path_died: bool,
    /// The end of the recovery period that began when the path last stopped being dead.
    recovery_ends_at: Option<Instant>,
    /// Whether queries take the place of heartbeats, because this node receives nothing.
    is_muted: bool,
}

impl Detector {
    pub fn new(key: Key, interval: Duration) -> Self {
        Self {
            key,
            interval,
            own: Err(Unreachable::Starting),
            address_lost_at: None,
            interest: Interest::default(),
            addresses: BTreeMap::new(),
            senders: BTreeMap::new(),
            watchers: BTreeMap::new(),
            was_acknowledged: false,
            were_other_racks_silent: false,
            pauses: PauseMeter::new(interval * SELF_FENCE_INTERVALS),
            prober: Prober::new(interval),
            uplink: UplinkMonitor::new(interval),
            recovery_ends_at: None,
            is_muted: false,
            path_died_at: None,
            was_leader_when_path_died: false,
            peers_without_path: BTreeSet::new(),
        }
    }

    /// Applies this process's addresses, or the reason why it has none.
    pub fn set_own(&mut self, now: Instant, own: Result<Contact, Unreachable>) {
        let has_regained_address = own.is_ok() && self.address_lost_at.is_some();
        let has_lost_address = own.is_err() && self.own.is_ok();
        if has_regained_address {
            // Without an address this node received nothing, which says nothing about the leaders.
            self.address_lost_at = None;
            self.discard_observations(now);
        } else if has_lost_address {
            self.address_lost_at = Some(now);
        }
        self.own = own;
        self.update_uplink(now);
    }

    fn update_uplink(&mut self, now: Instant) {
        if let Ok(own) = &self.own {
            self.uplink.update(now, &own.rack, &self.interest.peers);
        }
    }

    /// Applies the processes to send heartbeats to, and the leaders to monitor.
    pub fn set_interest(&mut self, now: Instant, mut interest: Interest) {
        // Only a leader that names this process as a successor is monitored.
        interest.groups.retain(|group| group.rank(self.key).is_some());
        self.addresses = interest.contacts().map(|contact| (contact.key, contact.addresses())).collect();
        self.addresses.remove(&self.key);

        let recipients: BTreeSet<Key> =
            interest.targets.iter().chain(&interest.prospects).map(|contact| contact.key).collect();
        let stated_interval = self.stated_interval(&interest);
        self.senders.retain(|key, _| recipients.contains(key));
        for key in recipients {
            let sender = self.senders.entry(key).or_insert_with(|| Sender::new(now, self.interval));
            sender.set_stated_interval(now, stated_interval);
        }

        self.update_watchers(now, &interest.groups);
        self.check_reported_losses(now, &interest.peers);
        self.interest = interest;
        self.update_uplink(now);
    }

    /// The interval in the heartbeats, from which a successor derives the length of its promise.
    fn stated_interval(&self, interest: &Interest) -> Duration {
        let wanted = interest.patience.unwrap_or_default() / PROMISE_INTERVALS;
        // The leader must not rely on more than a message can state.
        let millis = u16::try_from(wanted.as_millis()).unwrap_or(u16::MAX);
        Duration::from_millis(millis.into()).max(self.interval)
    }

    /// The heartbeats on which a Lease of this process may depend.
    fn target_senders(&self) -> impl Iterator<Item = (&Key, &Sender)> {
        self.senders.iter().filter(|(key, _)| self.interest.is_target(**key))
    }

    /// Whether this process sends heartbeats for a Lease.
    const fn is_leader(&self) -> bool {
        !self.interest.targets.is_empty()
    }

    /// Whether a promise is in force on which a Lease may depend.
    fn has_promise(&self, now: Instant) -> bool {
        self.target_senders().any(|(_, sender)| sender.promise(now).is_some())
    }

    /// Measures the gap that an acknowledgement ends. The first one of a process shows a start, not a return.
    fn measure_gap(&mut self, now: Instant, from: Key, sent: Instant) {
        let previous = self.senders.get(&from).and_then(Sender::acknowledged_stamp);
        let is_return = self.interest.is_target(from) && previous.is_some_and(|previous| previous < sent);
        let newest = self.target_senders().filter_map(|(_, sender)| sender.acknowledged_stamp()).max();
        if is_return && let Some(newest) = newest {
            self.pauses.record_gap(newest, now);
        }
    }

    /// Monitors the leaders of `groups`, which all name this process as a successor.
    fn update_watchers(&mut self, now: Instant, groups: &[Group]) {
        // A promise must be remembered for as long as it is in force.
        self.watchers.retain(|key, watcher| self.addresses.contains_key(key) || watcher.has_promised(now));

        // One leader may hold several Leases, with different successors.
        let mut others_by_leader: BTreeMap<Key, BTreeSet<Key>> = BTreeMap::new();
        for group in groups {
            self.watchers.entry(group.leader.key).or_insert_with(|| Watcher::new(now, self.interval));
            let others = others_by_leader.entry(group.leader.key).or_default();
            others.extend(group.other(self.key).map(|other| other.key));
        }
        for (leader, watcher) in &mut self.watchers {
            watcher.set_other_successors(others_by_leader.remove(leader));
        }
    }

    /// The addresses of a process whose packets are accepted.
    pub fn addresses(&self, key: Key) -> Option<&[SocketAddr]> {
        self.addresses.get(&key).map(Vec::as_slice)
    }

    /// Handles an authenticated message, and returns the response.
    pub fn handle(&mut self, now: Instant, from: Key, message: Message) -> Option<Message> {
        self.uplink.record_contact(from);

        let body = match message.body {
            Body::Heartbeat { interval } => {
                // A candidate acknowledges too, because a leader names only processes that already respond.
                let watcher = self.watchers.entry(from).or_insert_with(|| Watcher::new(now, interval));
                let is_accepted = watcher.handle_heartbeat(now, &message, interval);
                if !is_accepted {
                    return None;
                }
                Body::Acknowledgement { is_replaced: self.interest.is_replaced(from) }
            }
            Body::Query { leader } => {
                // A process that does not know the leader has promised it nothing.
                let is_silent = self.watchers.get(&leader).is_none_or(|watcher| !watcher.has_promised(now));
                Body::Answer { leader, is_silent }
            }
            // A response echoes this process's clock. One from the future would extend a promise.
            Body::Acknowledgement { .. } | Body::Answer { .. } if message.stamp > now => return None,
            Body::Acknowledgement { is_replaced } => {
                self.record_response(now, from, message.stamp);
                self.measure_gap(now, from, message.stamp);
                self.senders.get_mut(&from)?.handle_acknowledgement(now, &message, is_replaced);
                return None;
            }
            Body::Answer { leader, is_silent } => {
                self.record_response(now, from, message.stamp);
                self.watchers.get_mut(&leader)?.handle_answer(from, &message, is_silent);
                return None;
            }
        };
        Some(Message { body, stamp: message.stamp, is_store_failing: self.interest.is_store_failing })
    }

    /// Any response shows that the path and the uplink worked after its request was `sent`.
    fn record_response(&mut self, now: Instant, from: Key, sent: Instant) {
        self.prober.record_answer(sent);
        if self.uplink.is_remote(from) {
            self.uplink.record_answer(from, sent);
            self.handle_uplink_answer(now, sent);
        }
    }

    /// Records that another rack has answered a request or an [`UplinkProbe`] that was sent at `sent`.
    pub fn handle_uplink_answer(&mut self, now: Instant, sent: Instant) {
        // While this node reached no other rack, a leader's silence meant nothing. After an outage of the spine, the
        // successors could otherwise agree on it just before the next heartbeat arrives.
        let was_outage = self.uplink.end_loss(sent);
        if was_outage {
            self.discard_observations(now);
        }
    }

    /// Whether the last heartbeat to this process has not been acknowledged.
    pub fn awaits_acknowledgement(&self, key: Key) -> bool {
        self.senders.get(&key).is_some_and(|sender| !sender.is_acknowledged())
    }

    pub fn handle_probe(&mut self, result: &ProbeResult) {
        self.prober.finish(result);
    }

    /// Runs the timers, and returns the requests and the probe that are due.
    pub fn poll(&mut self, now: Instant) -> Actions {
        let mut requests = Vec::new();
        self.track_path_failure(now);
        self.send_heartbeats(now, &mut requests);
        self.check_acknowledgements(now);
        self.pauses.record_poll(now, self.was_acknowledged);
        self.check_leaders(now, &mut requests);
        self.check_uplink(now, &mut requests);

        let (probe, probe_at) = match self.schedule_probe(now) {
            Schedule::Start(probe) => (Some(probe), None),
            Schedule::At(at) => (None, Some(at)),
            Schedule::Idle => (None, None),
        };
        let uplink_probe = self.uplink.poll_probe(now);
        Actions { requests, probe, uplink_probe, deadline: self.next_deadline(now, probe_at) }
    }

    /// The first time after `now` at which something is to be sent, or the evidence changes.
    fn next_deadline(&self, now: Instant, probe_at: Option<Instant>) -> Option<Instant> {
        let own_deadlines = [
            probe_at,
            self.address_loss_deadline(),
            self.path_loss_deadline(),
            self.recovery_ends_at,
            self.uplink.deadline(now),
            self.uplink.probe_at(),
        ];
        let sender_deadlines = self.senders.values().flat_map(Sender::deadlines);
        let watcher_deadlines = self.watchers.values().flat_map(Watcher::deadlines);
        let deadlines = sender_deadlines.chain(watcher_deadlines).chain(own_deadlines).flatten();
        deadlines.filter(|at| now < *at).min()
    }

    fn send_heartbeats(&mut self, now: Instant, requests: &mut Vec<Request>) {
        // A link may drop only inbound packets. Heartbeats would then renew promises that this node never learns of,
        // and keep the successors from replacing it. A query earns no promise, and its answer shows the recovery.
        let was_muted = self.is_muted;
        self.is_muted = self.receives_nothing(now);
        let interval = self.stated_interval(&self.interest);
        let body = if self.is_muted { Body::Query { leader: self.key } } else { Body::Heartbeat { interval } };

        let message = self.message(now, body);
        for (key, sender) in &mut self.senders {
            if was_muted && !self.is_muted {
                sender.send_at_once();
            }
            if let Some(paths) = sender.poll_heartbeat(now) {
                // The flag makes an idle recipient test the lease store, which only an owner needs.
                let is_store_failing = message.is_store_failing && self.interest.is_target(*key);
                requests.push(Request { to: *key, paths, message: Message { is_store_failing, ..message } });
            }
        }
    }

    const fn message(&self, now: Instant, body: Body) -> Message {
        Message { body, stamp: now, is_store_failing: self.interest.is_store_failing }
    }

    /// Suspects the leaders whose heartbeats are overdue, and queries their other successors.
    fn check_leaders(&mut self, now: Instant, requests: &mut Vec<Request>) {
        let is_store_failing = self.interest.is_store_failing;
        for (leader, watcher) in &mut self.watchers {
            let is_newly_suspected = watcher.poll_suspicion(now);
            if is_newly_suspected {
                // The fault may be in this node's own path.
                self.prober.suspect_path(now);
                // A successor without an uplink must not become the next leader.
                if self.uplink.is_remote(*leader) {
                    self.uplink.suspect(now);
                }
            }

            let message = Message { body: Body::Query { leader: *leader }, stamp: now, is_store_failing };
            for to in watcher.poll_queries(now) {
                requests.push(Request { to, paths: Paths::All, message });
            }
        }
    }

    /// Suspects the uplink when no node in another rack acknowledges heartbeats, and queries those racks.
    fn check_uplink(&mut self, now: Instant, requests: &mut Vec<Request>) {
        let remote_senders = || self.target_senders().filter(|(key, _)| self.uplink.is_remote(**key));
        let has_remote_sender = remote_senders().next().is_some();
        let is_acknowledged = remote_senders().any(|(_, sender)| sender.is_recent(now));
        let are_other_racks_silent = has_remote_sender && !is_acknowledged;
        if are_other_racks_silent && !self.were_other_racks_silent {
            self.uplink.suspect(now);
        }
        self.were_other_racks_silent = are_other_racks_silent;

        // A query serves as a ping: every release answers it, and answering promises nothing.
        let message = self.message(now, Body::Query { leader: self.key });
        for to in self.uplink.poll(now) {
            requests.push(Request { to, paths: Paths::All, message });
        }
    }
}
