//! The failure detector's state machine, for all leaders and successors that a process deals with.
//!
//! A leader sends heartbeats to its successors, and each acknowledgement is a *promise* not to take over for a while.
//! The detector combines four parts into the [`Evidence`] on which elections and placement act:
//!
//! - A [`Sender`] per successor sends the heartbeats, and knows which promise this process has.
//! - A [`Watcher`] per leader gives the promises, and queries the other successor when heartbeats stop.
//! - [`Prober`] tests by ARP or NDP whether the fault is in this node's own *path* to the network.
//! - The [`UplinkMonitor`] tests whether it is in the uplink of this node's rack.
//!
//! It performs no I/O. Early or repeated calls are harmless.

mod probing;
mod sender;
mod uplink;
mod watcher;

use std::collections::{BTreeMap, BTreeSet};
use std::net::SocketAddr;
use std::time::Duration;

use super::contact::{Contact, Group, Key};
use super::evidence::{Evidence, Interest, Path, Silence, Unreachable};
use super::message::{Body, Message};
use crate::base::time::Instant;
#[cfg(feature = "daemon")]
pub(crate) use probing::Reachability;
pub(crate) use probing::{Probe, ProbeResult};
use probing::{Prober, Schedule};
use sender::Sender;
use uplink::UplinkMonitor;
use watcher::Watcher;

/// The length of a promise in intervals, from the receipt of the heartbeat.
const PROMISE_INTERVALS: u32 = 5;
/// The leader relies on a promise for this many intervals after it sent the heartbeat. The rest is for the withdrawal.
const SELF_FENCE_INTERVALS: u32 = 4;
/// After this many intervals without a heartbeat or an acknowledgement, a node tests its own path.
const SUSPICION_INTERVALS: u32 = 2;
/// The number of peers, apart from silent leaders, whose hosts are probed.
const PROBED_PEERS: usize = 2;
/// After a dead path has recovered, leaders get this long to send heartbeats again. The fault may have affected all
/// nodes.
const PATH_RECOVERY_TIME: Duration = Duration::from_millis(2500);

/// On which pairs of addresses a request is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Paths {
    /// The one that carried the last response.
    Working,
    All,
}

/// A heartbeat or a query.
#[derive(Debug)]
pub(crate) struct Request {
    pub(crate) to: Key,
    pub(crate) paths: Paths,
    pub(crate) message: Message,
}

/// What to do next.
#[derive(Debug, Default)]
pub(crate) struct Actions {
    pub(crate) requests: Vec<Request>,
    /// The hosts to probe by ARP or NDP. The result goes to [`Detector::handle_probe`].
    pub(crate) probe: Option<Probe>,
    /// When to poll again.
    pub(crate) deadline: Option<Instant>,
}

/// Exchanges heartbeats and queries with other processes, and derives the [`Evidence`] from their responses.
#[derive(Debug)]
pub(crate) struct Detector {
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
    addresses: BTreeMap<Key, Vec<SocketAddr>>,

    /// The heartbeats that this process sends, by successor.
    senders: BTreeMap<Key, Sender>,
    /// The heartbeats that this process receives, by leader.
    watchers: BTreeMap<Key, Watcher>,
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
}

impl Detector {
    pub(crate) fn new(key: Key, interval: Duration) -> Self {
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
            prober: Prober::new(interval),
            uplink: UplinkMonitor::new(interval),
            recovery_ends_at: None,
            path_died_at: None,
            was_leader_when_path_died: false,
            peers_without_path: BTreeSet::new(),
        }
    }

    /// Applies this process's addresses, or the reason why it has none.
    pub(crate) fn set_own(&mut self, now: Instant, own: Result<Contact, Unreachable>) {
        if own.is_ok() {
            // Without an address this node received nothing, which says nothing about the leaders.
            if self.address_lost_at.is_some() {
                self.address_lost_at = None;
                self.discard_observations(now);
            }
        } else if self.own.is_ok() {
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
    pub(crate) fn set_interest(&mut self, now: Instant, mut interest: Interest) {
        interest.groups.retain(|group| group.rank(self.key).is_some());
        self.addresses = interest.contacts().map(|contact| (contact.key, contact.addresses())).collect();
        self.addresses.remove(&self.key);

        self.senders.retain(|key, _| interest.targets.iter().any(|target| target.key == *key));
        for target in &interest.targets {
            self.senders.entry(target.key).or_insert_with(|| Sender::new(now, self.interval));
        }

        self.update_watchers(now, &interest.groups);
        self.check_reported_losses(now, &interest.peers);
        self.interest = interest;
        self.update_uplink(now);
    }

    /// Tests this node's path when another process reports the loss of its own. The fault may affect all nodes, and one
    /// that exchanges no heartbeats would otherwise look healthy and get the addresses.
    fn check_reported_losses(&mut self, now: Instant, peers: &[Contact]) {
        let peers_reporting_loss = peers.iter().filter(|peer| peer.is_path_lost);
        let reporting_keys: BTreeSet<Key> = peers_reporting_loss.map(|peer| peer.key).collect();
        let has_new_loss = !reporting_keys.is_subset(&self.peers_without_path);
        self.peers_without_path = reporting_keys;

        let is_idle = self.senders.is_empty() && !self.watchers.values().any(Watcher::is_monitoring);
        if has_new_loss && is_idle && self.prober.path() == Path::Works {
            self.prober.suspect_path(now);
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
    pub(crate) fn addresses(&self, key: Key) -> Option<&[SocketAddr]> {
        self.addresses.get(&key).map(Vec::as_slice)
    }

    /// Handles an authenticated message, and returns the response.
    pub(crate) fn handle(&mut self, now: Instant, from: Key, message: Message) -> Option<Message> {
        self.uplink.record_contact(from);

        let body = match message.body {
            Body::Heartbeat { interval } => {
                let watcher = self.watchers.entry(from).or_insert_with(|| Watcher::new(now, interval));
                let is_accepted = watcher.handle_heartbeat(now, &message, interval);
                if !is_accepted {
                    return None;
                }
                Body::Acknowledgement { is_replaced: self.interest.replaced.contains(&from) }
            }
            Body::Query { leader } => {
                let is_silent = self.watchers.get(&leader).is_none_or(|watcher| !watcher.has_promised(now));
                Body::Answer { leader, is_silent }
            }
            // A response echoes this process's clock. One from the future would extend a promise.
            Body::Acknowledgement { .. } | Body::Answer { .. } if message.stamp > now => return None,
            Body::Acknowledgement { is_replaced } => {
                self.prober.record_answer(message.stamp);
                self.uplink.record_answer(from, message.stamp);
                self.senders.get_mut(&from)?.handle_acknowledgement(now, &message, is_replaced);
                return None;
            }
            Body::Answer { leader, is_silent } => {
                self.prober.record_answer(message.stamp);
                self.uplink.record_answer(from, message.stamp);
                self.watchers.get_mut(&leader)?.handle_answer(from, &message, is_silent);
                return None;
            }
        };
        Some(Message { body, stamp: message.stamp, is_store_failing: self.interest.is_store_failing })
    }

    /// Whether the last heartbeat to this process has not been acknowledged.
    pub(super) fn awaits_acknowledgement(&self, key: Key) -> bool {
        self.senders.get(&key).is_some_and(|sender| !sender.is_acknowledged())
    }

    pub(crate) fn handle_probe(&mut self, result: &ProbeResult) {
        self.prober.finish(result);
    }

    /// Runs the timers, and returns the requests and the probe that are due.
    pub(crate) fn poll(&mut self, now: Instant) -> Actions {
        let mut requests = Vec::new();
        self.track_path_failure(now);
        self.send_heartbeats(now, &mut requests);
        self.check_acknowledgements(now);
        self.check_leaders(now, &mut requests);
        self.check_uplink(now, &mut requests);

        let mut probe = None;
        let mut probe_at = None;
        match self.schedule_probe(now) {
            Schedule::Start(started) => probe = Some(started),
            Schedule::At(at) => probe_at = Some(at),
            Schedule::Idle => {}
        }

        let own_deadlines = [
            probe_at,
            self.address_loss_deadline(),
            self.path_loss_deadline(),
            self.recovery_ends_at,
            self.uplink.deadline(now),
        ];
        let senders = self.senders.values().flat_map(Sender::deadlines);
        let watchers = self.watchers.values().flat_map(Watcher::deadlines);
        let deadlines = senders.chain(watchers).chain(own_deadlines).flatten();
        let deadline = deadlines.filter(|at| now < *at).min();
        Actions { requests, probe, deadline }
    }

    fn send_heartbeats(&mut self, now: Instant, requests: &mut Vec<Request>) {
        let message = self.message(now, Body::Heartbeat { interval: self.interval });
        for (key, sender) in &mut self.senders {
            if let Some(paths) = sender.poll_heartbeat(now) {
                requests.push(Request { to: *key, paths, message });
            }
        }
    }

    const fn message(&self, now: Instant, body: Body) -> Message {
        Message { body, stamp: now, is_store_failing: self.interest.is_store_failing }
    }

    /// Tests this node's own path when the last process stops acknowledging its heartbeats.
    fn check_acknowledgements(&mut self, now: Instant) {
        let is_acknowledged = self.senders.values().any(|sender| sender.is_recent(now));
        if self.was_acknowledged && !is_acknowledged && !self.senders.is_empty() {
            self.prober.suspect_path(now);
        }
        self.was_acknowledged = is_acknowledged;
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
        let mut remote_senders = self.senders.iter().filter(|(key, _)| self.uplink.is_remote(**key)).peekable();
        let has_remote = remote_senders.peek().is_some();
        let is_acknowledged = remote_senders.any(|(_, sender)| sender.is_recent(now));
        let are_other_racks_silent = has_remote && !is_acknowledged;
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

    /// Notes when this node's own path dies. When it recovers, discards what was observed meanwhile.
    fn track_path_failure(&mut self, now: Instant) {
        let is_dead = self.prober.path() == Path::Dead;
        if is_dead && self.path_died_at.is_none() {
            self.path_died_at = Some(now);
            // This cannot be decided later, because a leader stops sending heartbeats while no other node is healthy.
            self.was_leader_when_path_died = !self.senders.is_empty();
        }

        if !is_dead && self.path_died_at.is_some() {
            self.path_died_at = None;
            self.recovery_ends_at = Some(self.discard_observations(now));
        }
    }

    /// Restarts all suspicions, and returns from when a leader may count as silent again.
    fn discard_observations(&mut self, now: Instant) -> Instant {
        let recovery_ends_at = now + PATH_RECOVERY_TIME.max(self.interval * PROMISE_INTERVALS);
        self.prober.forget_misses();
        for watcher in self.watchers.values_mut() {
            watcher.postpone(now, recovery_ends_at);
        }
        recovery_ends_at
    }

    /// When a dead path makes this node unhealthy. An owner is fenced by then, so a shorter blip starts no handover.
    fn path_loss_deadline(&self) -> Option<Instant> {
        self.path_died_at.map(|at| at + self.interval * SUSPICION_INTERVALS)
    }

    /// When the loss of this node's address counts. Network managers remove and add addresses when they reload.
    fn address_loss_deadline(&self) -> Option<Instant> {
        self.address_lost_at.map(|at| at + self.interval * SUSPICION_INTERVALS)
    }

    /// Selects the hosts to probe, and returns when to do so.
    fn schedule_probe(&mut self, now: Instant) -> Schedule {
        if self.own.is_err() || self.addresses.is_empty() {
            return Schedule::Idle;
        }

        // A suspected leader's host matters only in ARP mode, in which its kernel may still answer for the VIP.
        let suspected_groups = self.interest.groups.iter().filter(|group| {
            let watcher = self.watchers.get(&group.leader.key);
            watcher.is_some_and(Watcher::is_suspected)
        });
        let in_arp_mode = suspected_groups.clone().filter(|group| group.arp);
        let leaders = in_arp_mode.map(|group| group.leader.address.ip()).collect();

        // The processes on which a decision depends come first.
        let other_successors = suspected_groups.filter_map(|group| group.other(self.key));
        let contacts = self.interest.targets.iter().chain(other_successors).chain(self.interest.contacts());
        let peers = contacts.filter(|contact| contact.key != self.key).map(|contact| contact.address.ip());
        self.prober.poll(now, leaders, peers.take(PROBED_PEERS))
    }

    /// What is known at `now`. Call it after [`Self::poll`].
    pub(crate) fn evidence(&self, now: Instant) -> Evidence {
        let is_follower = !self.was_leader_when_path_died && self.senders.is_empty();
        let is_unaddressed = self.address_loss_deadline().is_some_and(|at| now >= at);
        // A leader that is also a successor may find its path dead up to one interval before the promises to it end,
        // because it misses the other leader's heartbeats first. It must not count as unhealthy before it is fenced.
        let has_promise = self.senders.values().any(|sender| sender.promise(now).is_some());
        let is_path_lost = !has_promise && self.path_loss_deadline().is_some_and(|at| now >= at);
        let is_in_recovery = self.recovery_ends_at.is_some_and(|at| now < at);

        let own = self.own.as_ref().ok().map(|own| Contact {
            uplink: self.uplink.state(now),
            // Without a gateway or router that answers probes, a dead path cannot be told from failed peers.
            is_path_lost: is_path_lost && self.prober.has_witness(),
            ..own.clone()
        });
        Evidence {
            own,
            problem: self.own.as_ref().err().map(ToString::to_string),
            interval: self.interval,
            promises: self.senders.iter().filter_map(|(key, sender)| Some((*key, sender.promise(now)?))).collect(),
            path: if is_unaddressed { Path::Unaddressed } else { self.prober.path() },
            is_path_lost,
            has_witness: self.prober.has_witness(),
            is_recovering: is_follower && is_in_recovery,
            is_isolated: self.uplink.is_isolated(now),
            is_sole_successor: self.interest.groups.iter().any(|group| self.is_sole_successor(group)),
            silent: self.silent_leaders(now),
            is_store_doubted: self.watchers.values().any(|watcher| watcher.doubts_store(now)),
        }
    }

    /// Whether the leader of `group` is alive and has no other successor.
    fn is_sole_successor(&self, group: &Group) -> bool {
        let is_alive = self.watchers.get(&group.leader.key).is_some_and(|watcher| !watcher.is_suspected());
        is_alive && group.successors.len() == 1
    }

    fn silent_leaders(&self, now: Instant) -> BTreeMap<Key, Silence> {
        let mut silent = BTreeMap::new();
        for (leader, watcher) in &self.watchers {
            let address = self.addresses(*leader).and_then(<[SocketAddr]>::first);
            let is_host_silent = address.is_some_and(|address| self.prober.is_silent(address.ip()));
            if let Some(silence) = watcher.silence(now, is_host_silent) {
                silent.insert(*leader, silence);
            }
        }
        silent
    }
}
