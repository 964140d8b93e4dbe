//! The heartbeat state machine, for all leaders and successors that a process deals with. Early or repeated calls are
//! harmless.

mod probing;
mod sender;
mod uplink;
mod watcher;

use std::collections::BTreeMap;
use std::net::SocketAddr;
use std::time::Duration;

use super::contact::{Contact, Group, Key};
use super::evidence::{Evidence, Interest, Path};
use super::message::{Body, Message};
use crate::base::time::Instant;
use probing::Probing;
#[cfg(feature = "daemon")]
pub(super) use probing::Reach;
pub(super) use probing::{Probe, Probed};
use sender::Sender;
use uplink::UplinkMonitor;
use watcher::Watcher;

/// The length of a promise in intervals, from the receipt of the heartbeat.
const PROMISED: u32 = 5;
/// The leader relies on a promise for this many intervals after it sent the heartbeat. The rest is for the withdrawal.
const RELIED_ON: u32 = 4;
/// After this many intervals without a heartbeat or an acknowledgement, a node tests its own path.
const SUSPECTED: u32 = 2;
/// The number of peers, apart from silent leaders, whose hosts are probed.
const PROBED_PEERS: usize = 2;
/// After a dead path has recovered, leaders get this long to be heard again. The fault may have affected all nodes.
const RECOVERY: Duration = Duration::from_millis(2500);

/// On which pairs of addresses a request is sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Paths {
    /// The one that carried the last response.
    Working,
    All,
}

/// A heartbeat or a query.
#[derive(Debug)]
pub(super) struct Request {
    pub(super) to: Key,
    pub(super) paths: Paths,
    pub(super) message: Message,
}

/// What to do next.
#[derive(Debug, Default)]
pub(super) struct Actions {
    pub(super) requests: Vec<Request>,
    pub(super) probe: Option<Probe>,
    pub(super) deadline: Option<Instant>,
}

#[derive(Debug)]
pub(super) struct Detector {
    key: Key,
    interval: Duration,
    /// This process, or why it cannot receive heartbeats.
    own: Result<Contact, String>,
    /// Since when it has been unable to, after it once could.
    lost_at: Option<Instant>,
    interest: Interest,
    addresses: BTreeMap<Key, Vec<SocketAddr>>,
    senders: BTreeMap<Key, Sender>,
    watchers: BTreeMap<Key, Watcher>,
    /// Whether a recent acknowledgement existed at the last poll.
    was_acknowledged: bool,
    /// Whether, at the last poll, heartbeats went to other racks and none was acknowledged.
    was_remote_missing: bool,
    probing: Probing,
    uplink: UplinkMonitor,
    /// The end of the recovery period that began when the path last stopped being dead.
    recovered_at: Option<Instant>,
    /// Since when the path has been dead.
    died_at: Option<Instant>,
    /// Whether this process sent heartbeats when its path last died.
    was_owner: bool,
}

impl Detector {
    pub(super) fn new(key: Key, interval: Duration) -> Self {
        Self {
            key,
            interval,
            own: Err("starting".to_owned()),
            lost_at: None,
            interest: Interest::default(),
            addresses: BTreeMap::new(),
            senders: BTreeMap::new(),
            watchers: BTreeMap::new(),
            was_acknowledged: false,
            was_remote_missing: false,
            probing: Probing::new(interval),
            uplink: UplinkMonitor::new(interval),
            recovered_at: None,
            died_at: None,
            was_owner: false,
        }
    }

    pub(super) fn set_own(&mut self, now: Instant, own: Result<Contact, String>) {
        self.lost_at = if own.is_ok() { None } else { self.lost_at.or(self.own.is_ok().then_some(now)) };
        self.own = own;
        self.update_uplink(now);
    }

    fn update_uplink(&mut self, now: Instant) {
        if let Ok(own) = &self.own {
            self.uplink.update(now, &own.rack, &self.interest.peers);
        }
    }

    pub(super) fn set_interest(&mut self, now: Instant, mut interest: Interest) {
        interest.groups.retain(|group| group.rank(self.key).is_some());
        self.addresses = interest.contacts().map(|one| (one.key, one.addresses())).collect();
        self.addresses.remove(&self.key);
        self.senders.retain(|key, _| interest.targets.iter().any(|target| target.key == *key));
        for target in &interest.targets {
            self.senders.entry(target.key).or_insert_with(|| Sender::new(now, self.interval));
        }
        // A promise must be remembered for as long as it is in force.
        self.watchers.retain(|key, watcher| self.addresses.contains_key(key) || watcher.is_bound(now));
        for group in &interest.groups {
            self.watchers.entry(group.leader.key).or_insert_with(|| Watcher::new(now, self.interval));
        }
        for (key, watcher) in &mut self.watchers {
            let groups = interest.groups.iter().filter(|group| group.leader.key == *key);
            let others = groups.clone().filter_map(|group| Some(group.other(self.key)?.key)).collect();
            watcher.monitor((groups.count() > 0).then_some(others));
        }
        self.interest = interest;
        self.update_uplink(now);
    }

    /// The addresses of a process whose packets are accepted.
    pub(super) fn addresses(&self, key: Key) -> Option<&[SocketAddr]> {
        self.addresses.get(&key).map(Vec::as_slice)
    }

    /// Handles an authenticated message, and returns the response.
    pub(super) fn handle(&mut self, now: Instant, from: Key, message: Message) -> Option<Message> {
        self.uplink.record_contact(from);
        let body = match message.body {
            Body::Heartbeat { interval } => {
                let watcher = self.watchers.entry(from).or_insert_with(|| Watcher::new(now, interval));
                let is_replaced = self.interest.replaced.contains(&from);
                watcher.promise(now, &message, interval).then_some(Body::Acknowledgement { is_replaced })?
            }
            Body::Query { leader } => {
                let is_silent = self.watchers.get(&leader).is_none_or(|watcher| !watcher.is_bound(now));
                Body::Answer { leader, is_silent }
            }
            Body::Acknowledgement { .. } | Body::Answer { .. } if message.stamp > now => return None,
            Body::Acknowledgement { is_replaced } => {
                self.probing.prove(message.stamp);
                self.uplink.record_answer(from, message.stamp);
                self.senders.get_mut(&from)?.acknowledge(now, &message, is_replaced);
                return None;
            }
            Body::Answer { leader, is_silent } => {
                self.probing.prove(message.stamp);
                self.uplink.record_answer(from, message.stamp);
                self.watchers.get_mut(&leader)?.answer(from, &message, is_silent);
                return None;
            }
        };
        Some(Message { body, stamp: message.stamp, is_store_failing: self.interest.is_store_failing })
    }

    pub(super) fn handle_probe(&mut self, probed: &Probed) {
        self.probing.finish(probed);
    }

    pub(super) fn poll(&mut self, now: Instant) -> Actions {
        let is_store_failing = self.interest.is_store_failing;
        let request = |to, paths, body| Request { to, paths, message: Message { body, stamp: now, is_store_failing } };
        let mut requests = Vec::new();
        self.follow_path(now);
        for (key, sender) in &mut self.senders {
            if let Some(paths) = sender.send(now) {
                requests.push(request(*key, paths, Body::Heartbeat { interval: self.interval }));
            }
        }
        let is_acknowledged = self.senders.values().any(|sender| sender.is_recent(now));
        let mut is_doubtful = std::mem::replace(&mut self.was_acknowledged, is_acknowledged)
            && !is_acknowledged
            && !self.senders.is_empty();
        for (leader, watcher) in &mut self.watchers {
            if watcher.suspect(now) {
                is_doubtful = true;
                // A successor without an uplink must not become the next leader.
                if self.uplink.is_remote(*leader) {
                    self.uplink.suspect(now);
                }
            }
            for to in watcher.query(now) {
                requests.push(request(to, Paths::All, Body::Query { leader: *leader }));
            }
        }
        self.check_uplink(now);
        // Every release answers a query, and answering promises nothing.
        for to in self.uplink.poll(now) {
            requests.push(request(to, Paths::All, Body::Query { leader: self.key }));
        }
        if is_doubtful {
            self.probing.doubt(now);
        }
        let (probe, probe_at) = self.probe(now);
        let senders = self.senders.values().flat_map(Sender::deadlines);
        let all = senders.chain(self.watchers.values().flat_map(Watcher::deadlines)).chain([
            probe_at,
            self.unaddressed_at(),
            self.unhealthy_at(),
            self.recovered_at,
            self.uplink.deadline(now),
        ]);
        Actions { requests, probe, deadline: all.flatten().filter(|at| now < *at).min() }
    }

    /// Suspects the uplink when no node in another rack acknowledges heartbeats.
    fn check_uplink(&mut self, now: Instant) {
        let mut remote = self.senders.iter().filter(|(key, _)| self.uplink.is_remote(**key)).peekable();
        let has_remote = remote.peek().is_some();
        let is_acknowledged = remote.any(|(_, sender)| sender.is_recent(now));
        let is_missing = has_remote && !is_acknowledged;
        if is_missing && !self.was_remote_missing {
            self.uplink.suspect(now);
        }
        self.was_remote_missing = is_missing;
    }

    /// Discards what was observed while this node's own path was dead.
    fn follow_path(&mut self, now: Instant) {
        let is_dead = self.probing.path() == Path::Dead;
        if is_dead && self.died_at.is_none() {
            self.died_at = Some(now);
            // An owner's heartbeats end while no other node is healthy, so that cannot be decided later.
            self.was_owner = !self.senders.is_empty();
        }
        if !is_dead && self.died_at.take().is_some() {
            let recovered_at = now + RECOVERY.max(self.interval * PROMISED);
            self.recovered_at = Some(recovered_at);
            self.probing.forget_misses();
            self.watchers.values_mut().for_each(|watcher| watcher.postpone(now, recovered_at));
        }
    }

    /// When a dead path makes this node unhealthy. An owner is fenced by then, so a shorter blip starts no handover.
    fn unhealthy_at(&self) -> Option<Instant> {
        self.died_at.map(|at| at + self.interval * SUSPECTED)
    }

    /// When the loss of this node's address counts. Network managers remove and add addresses when they reload.
    fn unaddressed_at(&self) -> Option<Instant> {
        self.lost_at.map(|at| at + self.interval * SUSPECTED)
    }

    /// The probe to start now, and when to ask again.
    fn probe(&mut self, now: Instant) -> (Option<Probe>, Option<Instant>) {
        if self.own.is_err() || self.addresses.is_empty() {
            return (None, None);
        }
        let is_suspected = |group: &&Group| self.watchers.get(&group.leader.key).is_some_and(Watcher::is_suspected);
        let suspected = self.interest.groups.iter().filter(is_suspected);
        let leaders = suspected.clone().filter(|group| group.arp).map(|group| group.leader.address.ip()).collect();
        let closest = self.interest.targets.iter().chain(suspected.filter_map(|group| group.other(self.key)));
        let peers = closest.chain(self.interest.contacts()).filter(|one| one.key != self.key);
        let peers = peers.map(|one| one.address.ip()).take(PROBED_PEERS);
        self.probing.poll(now, leaders, peers)
    }

    pub(super) fn evidence(&self, now: Instant) -> Evidence {
        let silence = |(key, watcher): (&Key, &Watcher)| {
            let address = self.addresses(*key).and_then(<[SocketAddr]>::first);
            let is_host_silent = address.is_some_and(|address| self.probing.is_silent(address.ip()));
            Some((*key, watcher.silence(now, is_host_silent)?))
        };
        let is_heard = |group: &Group| self.watchers.get(&group.leader.key).is_some_and(|it| !it.is_suspected());
        let is_follower = !self.was_owner && self.senders.is_empty();
        // A successor doubts its path by another leader's heartbeats, and so up to one interval before its own promises end.
        let has_promise = self.senders.values().any(|sender| sender.promise(now).is_some());
        Evidence {
            is_recovering: is_follower && self.recovered_at.is_some_and(|at| now < at),
            is_sole_successor: self.interest.groups.iter().any(|group| group.successors.len() == 1 && is_heard(group)),
            is_path_lost: !has_promise && self.unhealthy_at().is_some_and(|at| now >= at),
            is_isolated: self.uplink.is_isolated(now),
            own: self.own.clone().ok().map(|own| Contact { uplink: self.uplink.state(now), ..own }),
            problem: self.own.as_ref().err().cloned(),
            interval: self.interval,
            promises: self.senders.iter().filter_map(|(key, sender)| Some((*key, sender.promise(now)?))).collect(),
            path: if self.unaddressed_at().is_some_and(|at| now >= at) {
                Path::Unaddressed
            } else {
                self.probing.path()
            },
            has_witness: self.probing.has_witness(),
            silent: self.watchers.iter().filter_map(silence).collect(),
            is_store_doubted: self.watchers.values().any(|watcher| watcher.doubts_store(now)),
        }
    }
}
