//! Decides when the detector tests this node's own *path*, its attachment to the network, and follows its failures.
//!
//! Missing heartbeats look the same whether the other node has failed or this node's link has. A node therefore
//! *suspects* its path, which starts neighbor probes, and the path is *dead* if nobody answers them. What the node has
//! observed meanwhile says nothing about the leaders, so a *recovery period* follows in which none counts as silent.

use std::collections::BTreeSet;
use std::time::Duration;

use super::probing::Schedule;
use super::watcher::Watcher;
use super::{Detector, PROMISE_INTERVALS, SUSPICION_INTERVALS};
use crate::liveness::contact::{Contact, Key};
use crate::liveness::evidence::Path;
use vipcast_base::time::Instant;

/// The number of peers, apart from silent leaders, whose hosts are probed.
const PROBED_PEERS: usize = 2;
/// After a dead path has recovered, leaders get this long to send heartbeats again. The fault may have affected all
/// nodes.
const PATH_RECOVERY_TIME: Duration = Duration::from_millis(2500);

impl Detector {
    /// Tests this node's path when another process reports the loss of its own. The fault may affect all nodes, and one
    /// that exchanges no heartbeats would otherwise look healthy and get the addresses.
    pub(super) fn check_reported_losses(&mut self, now: Instant, peers: &[Contact]) {
        let peers_reporting_loss = peers.iter().filter(|peer| peer.is_path_lost);
        let reporting_keys: BTreeSet<Key> = peers_reporting_loss.map(|peer| peer.key).collect();
        let has_new_loss = !reporting_keys.is_subset(&self.peers_without_path);
        self.peers_without_path = reporting_keys;

        // Heartbeats that were never acknowledged raise no suspicion by themselves.
        let is_idle = !self.was_acknowledged && !self.watchers.values().any(Watcher::is_monitoring);
        if has_new_loss && is_idle && self.prober.path() == Path::Works {
            self.prober.suspect_path(now);
        }
    }

    /// Tests this node's own path when the last process stops acknowledging its heartbeats.
    pub(super) fn check_acknowledgements(&mut self, now: Instant) {
        let is_acknowledged = self.target_senders().any(|(_, sender)| sender.is_recent(now));
        if self.was_acknowledged && !is_acknowledged && self.is_leader() {
            self.prober.suspect_path(now);
        }
        self.was_acknowledged = is_acknowledged;
    }

    /// Whether all promises to this process have ended, and even a witness that used to answer is silent.
    pub(super) fn receives_nothing(&self, now: Instant) -> bool {
        let is_path_dead = self.prober.has_witness() && self.prober.path() == Path::Dead;
        is_path_dead && !self.has_promise(now)
    }

    /// Notes when this node's own path dies. When it recovers, discards what was observed meanwhile.
    pub(super) fn track_path_failure(&mut self, now: Instant) {
        let is_dead = self.prober.path() == Path::Dead;
        if is_dead && self.path_died_at.is_none() {
            self.path_died_at = Some(now);
            // This cannot be decided later, because a leader stops sending heartbeats while no other node is healthy.
            self.was_leader_when_path_died = self.is_leader();
        }

        if !is_dead && self.path_died_at.is_some() {
            self.path_died_at = None;
            self.recovery_ends_at = Some(self.discard_observations(now));
        }
    }

    /// Restarts all suspicions, and returns from when a leader may count as silent again.
    pub(super) fn discard_observations(&mut self, now: Instant) -> Instant {
        // With a long interval, a leader still gets as long as a promise lasts.
        let recovery_ends_at = now + PATH_RECOVERY_TIME.max(self.interval * PROMISE_INTERVALS);
        self.prober.forget_misses();
        for watcher in self.watchers.values_mut() {
            watcher.postpone(now, recovery_ends_at);
        }
        recovery_ends_at
    }

    /// When a dead path makes this node unhealthy. An owner is fenced by then, so a shorter blip starts no handover.
    pub(super) fn path_loss_deadline(&self) -> Option<Instant> {
        self.path_died_at.map(|at| at + self.interval * SUSPICION_INTERVALS)
    }

    /// When the loss of this node's address counts. Network managers remove and add addresses when they reload.
    pub(super) fn address_loss_deadline(&self) -> Option<Instant> {
        self.address_lost_at.map(|at| at + self.interval * SUSPICION_INTERVALS)
    }

    /// Selects the hosts to probe, and returns when to do so.
    pub(super) fn schedule_probe(&mut self, now: Instant) -> Schedule {
        // Without an address or another process there are no heartbeats whose loss a probe could explain.
        if self.own.is_err() || self.addresses.is_empty() {
            return Schedule::Idle;
        }

        // A suspected leader's host matters only in ARP mode, in which its kernel may still answer for the VIP.
        let suspected_groups = self.interest.groups.iter().filter(|group| {
            let watcher = self.watchers.get(&group.leader.key);
            watcher.is_some_and(Watcher::is_suspected)
        });
        let arp_groups = suspected_groups.clone().filter(|group| group.arp);
        let leader_hosts = arp_groups.map(|group| group.leader.address.ip()).collect();

        // The processes on which a decision depends come first.
        let other_successors = suspected_groups.filter_map(|group| group.other(self.key));
        let contacts = self.interest.targets.iter().chain(other_successors).chain(self.interest.contacts());
        let peer_hosts = contacts.filter(|contact| contact.key != self.key).map(|contact| contact.address.ip());
        self.prober.poll(now, leader_hosts, peer_hosts.take(PROBED_PEERS))
    }
}
