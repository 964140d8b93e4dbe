//! Decides when to probe neighbors by ARP or NDP, and what the results say about this node's path and a leader's host.
//!
//! Switches limit the rate of ARP, so probes follow a suspicion: three in quick succession, and then one per second.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::base::time::Instant;
use crate::ownership::liveness::evidence::Path;

/// The number of quick probes. A host that misses that many in a row is silent.
const QUICK_PROBES: u8 = 3;
/// The number of probes without any answer after which the path is dead. They end before a promise does.
const DEAD_AFTER: u8 = 2;
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node checks whether it has a witness.
const SEARCH_INTERVAL: Duration = Duration::from_secs(30);

/// A request to probe these hosts and the witnesses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::ownership::liveness) struct Probe {
    pub(in crate::ownership::liveness) started: Instant,
    pub(in crate::ownership::liveness) hosts: BTreeSet<IpAddr>,
    pub(in crate::ownership::liveness) timeout: Duration,
    /// Whether to probe a neighbor again while the kernel still awaits its answer.
    pub(in crate::ownership::liveness) is_urgent: bool,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(in crate::ownership::liveness) enum Reach {
    Answered,
    Silent,
    /// The host is behind a router, or its neighbor entry is static.
    Unknown,
}

/// The result of a [`Probe`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub(in crate::ownership::liveness) struct Probed {
    pub(in crate::ownership::liveness) started: Instant,
    pub(in crate::ownership::liveness) hosts: BTreeMap<IpAddr, Reach>,
    /// Whether a gateway or router answered.
    pub(in crate::ownership::liveness) is_witnessed: bool,
}

#[derive(Debug)]
pub(super) struct Probing {
    interval: Duration,
    /// Since when the path has been in doubt, and how many probes have had no answer since.
    doubt: Option<(Instant, u8)>,
    /// The number of consecutive probes that each suspected leader's host has missed.
    misses: BTreeMap<IpAddr, u8>,
    has_witness: bool,
    /// The number of consecutive probes that a peer answered and the witness did not.
    witness_misses: u8,
    /// When the last probe started, and whether it is still running.
    last: Option<(Instant, bool)>,
    /// The number of quick probes that are left.
    quick: u8,
}

impl Probing {
    pub(super) const fn new(interval: Duration) -> Self {
        Self {
            interval,
            doubt: None,
            misses: BTreeMap::new(),
            has_witness: false,
            witness_misses: 0,
            last: None,
            quick: 0,
        }
    }

    pub(super) fn doubt(&mut self, now: Instant) {
        self.doubt.get_or_insert((now, 0));
        self.quick = QUICK_PROBES;
    }

    /// Records that a request sent at `sent` was answered. Timestamps in messages are rounded down.
    pub(super) fn prove(&mut self, sent: Instant) {
        self.doubt = self.doubt.filter(|(since, _)| sent + Duration::from_micros(1) <= *since);
    }

    /// The probe to start now, and when to ask again. `leaders` are the hosts of suspected leaders.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        mut leaders: BTreeSet<IpAddr>,
        peers: impl Iterator<Item = IpAddr>,
    ) -> (Option<Probe>, Option<Instant>) {
        self.misses = leaders.iter().map(|host| (*host, self.misses.get(host).copied().unwrap_or_default())).collect();
        let pause = match self.doubt.is_some() || !leaders.is_empty() {
            true if self.quick > 0 => self.interval * 4 / 5,
            true => SLOW_INTERVAL,
            false if self.has_witness && self.witness_misses > 0 => SLOW_INTERVAL,
            false => SEARCH_INTERVAL,
        };
        let is_urgent = self.quick > 0;
        match self.last {
            Some((_, true)) => return (None, None),
            Some((started, false)) if now < started + pause => return (None, Some(started + pause)),
            Some(_) | None => (self.last, self.quick) = (Some((now, true)), self.quick.saturating_sub(1)),
        }
        leaders.extend(peers.filter(|_| self.doubt.is_some() || self.misses.is_empty()));
        (Some(Probe { started: now, hosts: leaders, timeout: self.interval / 2, is_urgent }), None)
    }

    pub(super) fn finish(&mut self, Probed { started, hosts, is_witnessed }: &Probed) {
        self.last = Some((*started, false));
        let is_answered = hosts.values().any(|reach| *reach == Reach::Answered);
        self.witness_misses = if *is_witnessed { 0 } else { self.witness_misses.saturating_add(is_answered.into()) };
        self.has_witness = *is_witnessed || (self.has_witness && self.witness_misses < QUICK_PROBES);
        for (host, misses) in &mut self.misses {
            match hosts.get(host) {
                Some(Reach::Silent) => *misses = misses.saturating_add(1),
                Some(Reach::Answered | Reach::Unknown) => *misses = 0,
                None => {}
            }
        }
        if *is_witnessed || is_answered {
            return self.prove(*started);
        }
        match &mut self.doubt {
            Some((since, failures)) if *since <= *started => *failures = failures.saturating_add(1),
            // A silent leader must not be blamed for this node's own link.
            None if self.has_witness && !self.misses.is_empty() => self.doubt = Some((*started, 1)),
            Some(_) | None => {}
        }
    }

    pub(super) fn forget_misses(&mut self) {
        self.misses.clear();
    }

    pub(super) const fn path(&self) -> Path {
        match self.doubt {
            None => Path::Works,
            Some((_, failures)) if failures < DEAD_AFTER => Path::Checking,
            Some(_) => Path::Dead,
        }
    }

    pub(super) const fn has_witness(&self) -> bool {
        self.has_witness
    }

    pub(super) fn is_silent(&self, host: IpAddr) -> bool {
        self.misses.get(&host).is_some_and(|misses| *misses >= QUICK_PROBES)
    }
}
