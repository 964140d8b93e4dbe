//! Derives the [`Evidence`] on which elections and placement act from the state of the detector's parts.
//!
//! A *promise* is a successor's acknowledgement of a heartbeat, and the *path* is this node's own attachment to the
//! network. A leader without promises is *fenced*: it stops relying on its Lease.

use std::collections::BTreeMap;
use std::net::SocketAddr;

use super::Detector;
use crate::liveness::contact::{Contact, Group, Key};
use crate::liveness::evidence::{Evidence, Path, Promise, Silence};
use vipcast_base::time::Instant;

impl Detector {
    /// What is known at `now`. Call it after [`Self::poll`].
    pub fn evidence(&self, now: Instant) -> Evidence {
        // After a fault that all nodes shared, the leader must become healthy first. Only the others wait.
        let is_follower = !self.was_leader_when_path_died && !self.is_leader();
        let is_in_recovery = self.recovery_ends_at.is_some_and(|at| now < at);
        let is_unaddressed = self.address_loss_deadline().is_some_and(|at| now >= at);

        // A leader that is also a successor may find its path dead up to one interval before the promises to it end,
        // because it misses the other leader's heartbeats first. It must not count as unhealthy before it is fenced.
        let promises = self.promises(now);
        let is_path_lost = !self.has_promise(now) && self.path_loss_deadline().is_some_and(|at| now >= at);

        let own = self.own.as_ref().ok().map(|own| Contact {
            uplink: self.uplink.state(now),
            // Without a gateway or router that answers probes, a dead path cannot be told from failed peers.
            is_path_lost: is_path_lost && self.prober.has_witness(),
            ..own.clone()
        });
        Evidence {
            own,
            problem: self.own.as_ref().err().map(|problem| problem.message()),
            // Only the driver knows the interface.
            is_off_lan: false,
            interval: self.interval,
            promises,
            path: if is_unaddressed { Path::Unaddressed } else { self.prober.path() },
            is_path_lost,
            has_witness: self.prober.has_witness(),
            is_recovering: is_follower && is_in_recovery,
            is_isolated: self.uplink.is_isolated(now),
            is_sole_successor: self.interest.groups.iter().any(|group| self.is_sole_successor(group)),
            pause: self.pauses.last(),
            silent: self.silent_leaders(now),
            is_store_doubted: self.watchers.values().any(|watcher| watcher.reports_store_failure(now)),
        }
    }

    /// The promises to this process that are in force, by successor or candidate.
    fn promises(&self, now: Instant) -> BTreeMap<Key, Promise> {
        self.senders.iter().filter_map(|(key, sender)| Some((*key, sender.promise(now)?))).collect()
    }

    /// Whether the leader of `group` is alive and has no other successor.
    fn is_sole_successor(&self, group: &Group) -> bool {
        let is_alive = self.watchers.get(&group.leader.key).is_some_and(|watcher| !watcher.is_suspected());
        is_alive && group.successors.len() == 1
    }

    /// The monitored leaders to which this process has no promise in force.
    fn silent_leaders(&self, now: Instant) -> BTreeMap<Key, Silence> {
        let mut silences = BTreeMap::new();
        for (leader, watcher) in &self.watchers {
            // The neighbor probes go to a leader's first address.
            let address = self.addresses(*leader).and_then(<[SocketAddr]>::first);
            let is_host_silent = address.is_some_and(|address| self.prober.is_silent(address.ip()));
            if let Some(silence) = watcher.silence(now, is_host_silent) {
                silences.insert(*leader, silence);
            }
        }
        silences
    }
}
