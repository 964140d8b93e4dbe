//! Decides when to probe neighbors by ARP or NDP, and what the results say about this node's path and a leader's host.
//!
//! When heartbeats stop, a node must tell its own dead link from its peers' failure. It probes some peers and a
//! *witness*, the gateway or a router; its path is dead if nobody answers. In ARP mode it also probes the host of a
//! suspected leader, which may still have the VIP.
//!
//! Switches limit the rate of ARP, so probes follow a suspicion: three in quick succession, and then one per second.

use std::collections::{BTreeMap, BTreeSet};
use std::net::IpAddr;
use std::time::Duration;

use crate::liveness::evidence::Path;
use crate::liveness::message::STAMP_RESOLUTION;
use vipcast_base::time::Instant;

/// The number of quick probes. A host that misses that many in a row is silent.
const QUICK_PROBES: u8 = 3;
/// The number of probes without any answer after which the path is dead. They end before a successor may take over.
const DEAD_AFTER_PROBES: u8 = 2;
/// The time between probes while a suspicion outlasts the quick ones.
const SLOW_INTERVAL: Duration = Duration::from_secs(1);
/// How often a node checks whether it has a witness.
const WITNESS_CHECK_INTERVAL: Duration = Duration::from_secs(30);
/// How many probes a witness that once answered gets at the slow interval. It is probably restarting, and until it is
/// found again this node would look healthy during a fault that all nodes share.
const WITNESS_PROBES: u8 = 120;

/// A request to probe these hosts and the witnesses.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Probe {
    pub started: Instant,
    pub hosts: BTreeSet<IpAddr>,
    pub timeout: Duration,
    /// Whether to probe a neighbor again while the kernel still awaits its answer.
    pub is_urgent: bool,
}

/// Whether a probed host has answered ARP or NDP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Reachability {
    Answered,
    Silent,
    /// The host is behind a router, or its neighbor entry is static.
    Unknown,
}

/// The result of a [`Probe`].
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ProbeResult {
    pub started: Instant,
    pub hosts: BTreeMap<IpAddr, Reachability>,
    /// Whether a gateway or router answered.
    pub is_witnessed: bool,
}

/// When the next probe starts.
#[derive(Debug)]
pub(super) enum Schedule {
    Start(Probe),
    At(Instant),
    /// A probe is running, or there is nothing to probe.
    Idle,
}

/// A suspicion that this node's own path is dead.
#[derive(Clone, Copy, Debug)]
struct PathSuspicion {
    since: Instant,
    /// The number of probes since then that nobody has answered.
    failures: u8,
}

/// Schedules the neighbor probes, and counts their misses against this node's path, its witness and leaders' hosts.
#[derive(Clone, Debug)]
pub(super) struct Prober {
    /// The heartbeat interval.
    interval: Duration,
    /// `None` while nothing suggests that this node's own path is dead.
    suspicion: Option<PathSuspicion>,
    /// The number of consecutive probes that each suspected leader's host has missed.
    leader_misses: BTreeMap<IpAddr, u8>,
    /// Whether a gateway or router answers, so that this node can test its path without its peers.
    has_witness: bool,
    /// Whether a gateway or router has ever answered.
    had_witness: bool,
    /// The number of consecutive probes that a peer answered and the witness did not.
    witness_misses: u8,
    /// When the last probe started.
    last_started: Option<Instant>,
    /// Whether the result of the last probe is outstanding.
    is_running: bool,
    /// The number of quick probes that are left.
    quick_probes_left: u8,
}

impl Prober {
    pub(super) const fn new(interval: Duration) -> Self {
        Self {
            interval,
            suspicion: None,
            leader_misses: BTreeMap::new(),
            has_witness: false,
            had_witness: false,
            witness_misses: 0,
            last_started: None,
            is_running: false,
            quick_probes_left: 0,
        }
    }

    /// Starts a series of quick probes of this node's own path. An existing suspicion keeps its start and its count.
    pub(super) fn suspect_path(&mut self, now: Instant) {
        self.suspicion.get_or_insert(PathSuspicion { since: now, failures: 0 });
        self.quick_probes_left = QUICK_PROBES;
    }

    /// Records that a request sent at `sent` was answered. That ends a suspicion, unless the request predates it.
    pub(super) fn record_answer(&mut self, sent: Instant) {
        // An echoed timestamp is rounded down.
        if self.suspicion.is_some_and(|suspicion| sent + STAMP_RESOLUTION > suspicion.since) {
            self.suspicion = None;
        }
    }

    /// Starts a probe if one is due. `leaders` are the hosts of suspected leaders.
    pub(super) fn poll(
        &mut self,
        now: Instant,
        leaders: BTreeSet<IpAddr>,
        peers: impl Iterator<Item = IpAddr>,
    ) -> Schedule {
        // Misses are counted only while a leader is suspected.
        self.leader_misses.retain(|host, _| leaders.contains(host));
        for host in &leaders {
            self.leader_misses.entry(*host).or_default();
        }

        if self.is_running {
            return Schedule::Idle;
        }
        if let Some(last_started) = self.last_started {
            let next_probe_at = last_started + self.probe_interval();
            if now < next_probe_at {
                return Schedule::At(next_probe_at);
            }
        }

        let is_urgent = self.quick_probes_left > 0;
        self.quick_probes_left = self.quick_probes_left.saturating_sub(1);
        self.last_started = Some(now);
        self.is_running = true;

        // Peers only test this node's own path, so they are left out if just a leader is in question.
        let mut hosts = leaders;
        if self.suspicion.is_some() || hosts.is_empty() {
            hosts.extend(peers);
        }
        // A probe has to end before the next quick one is due.
        let timeout = self.interval / 2;
        Schedule::Start(Probe { started: now, hosts, timeout, is_urgent })
    }

    /// The time between the starts of two probes.
    fn probe_interval(&self) -> Duration {
        let is_suspicious = self.suspicion.is_some() || !self.leader_misses.is_empty();
        let is_witness_failing = self.had_witness && self.witness_misses > 0 && self.witness_misses < WITNESS_PROBES;
        if is_suspicious && self.quick_probes_left > 0 {
            // All quick probes then end in the three intervals between a suspicion and a takeover.
            self.interval * 4 / 5
        } else if is_suspicious || is_witness_failing {
            SLOW_INTERVAL
        } else {
            WITNESS_CHECK_INTERVAL
        }
    }

    /// Applies the result of a probe to the witness, the suspected leaders and this node's own path.
    pub(super) fn finish(&mut self, result: &ProbeResult) {
        self.last_started = Some(result.started);
        self.is_running = false;

        let is_answered = result.hosts.values().any(|reachability| *reachability == Reachability::Answered);
        self.update_witness(result.is_witnessed, is_answered);
        for (host, misses) in &mut self.leader_misses {
            match result.hosts.get(host) {
                Some(Reachability::Silent) => *misses = misses.saturating_add(1),
                // A host that cannot be tested must not count as gone.
                Some(Reachability::Answered | Reachability::Unknown) => *misses = 0,
                // The leader became suspected after this probe had started.
                None => {}
            }
        }

        if result.is_witnessed || is_answered {
            self.record_answer(result.started);
            return;
        }

        // Nobody has answered. A probe that started before the suspicion does not count towards it.
        match &mut self.suspicion {
            Some(suspicion) if suspicion.since <= result.started => {
                suspicion.failures = suspicion.failures.saturating_add(1);
            }
            // A silent leader must not be blamed for this node's own link.
            None if self.has_witness && !self.leader_misses.is_empty() => {
                self.suspicion = Some(PathSuspicion { since: result.started, failures: 1 });
            }
            Some(_) | None => {}
        }
    }

    /// A miss counts against the witness only if a peer has answered. Otherwise this node's path may be dead.
    fn update_witness(&mut self, is_witnessed: bool, has_peer_answered: bool) {
        if is_witnessed {
            self.has_witness = true;
            self.had_witness = true;
            self.witness_misses = 0;
        } else if has_peer_answered {
            self.witness_misses = self.witness_misses.saturating_add(1);
            if self.witness_misses >= QUICK_PROBES {
                self.has_witness = false;
            }
        }
    }

    /// Forgets the misses of the leaders' hosts, after a fault of this node has caused them.
    pub(super) fn forget_misses(&mut self) {
        self.leader_misses.clear();
    }

    /// The state of this node's own path according to the probes.
    pub(super) const fn path(&self) -> Path {
        match self.suspicion {
            None => Path::Works,
            Some(suspicion) if suspicion.failures < DEAD_AFTER_PROBES => Path::Checking,
            Some(_) => Path::Dead,
        }
    }

    pub(super) const fn has_witness(&self) -> bool {
        self.has_witness
    }

    /// Whether a suspected leader's host has missed enough probes to count as gone.
    pub(super) fn is_silent(&self, host: IpAddr) -> bool {
        self.leader_misses.get(&host).is_some_and(|misses| *misses >= QUICK_PROBES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const INTERVAL: Duration = Duration::from_millis(100);
    const GATEWAY_ANSWERS: bool = true;
    const GATEWAY_IS_SILENT: bool = false;

    /// Runs the probes of a LAN on which a peer always answers, and returns the seconds at which they start.
    fn probe_times(prober: &mut Prober, seconds: std::ops::Range<u64>, is_witnessed: bool) -> Vec<u64> {
        let peer = IpAddr::from([10, 0, 0, 2]);
        let mut times = Vec::new();
        for second in seconds {
            let now = Instant::from_boot(Duration::from_secs(second));
            if let Schedule::Start(probe) = prober.poll(now, BTreeSet::new(), std::iter::once(peer)) {
                let hosts = BTreeMap::from([(peer, Reachability::Answered)]);
                prober.finish(&ProbeResult { started: probe.started, hosts, is_witnessed });
                times.push(second);
            }
        }
        times
    }

    #[test]
    fn a_gateway_that_restarts_is_a_witness_again_within_a_second() {
        let mut prober = Prober::new(INTERVAL);
        assert_eq!(probe_times(&mut prober, 0..30, GATEWAY_ANSWERS), [0]);
        // The gateway is down from the second regular check until second 42.
        probe_times(&mut prober, 30..42, GATEWAY_IS_SILENT);
        assert!(!prober.has_witness());

        assert_eq!(probe_times(&mut prober, 42..60, GATEWAY_ANSWERS), [42]);
        assert!(prober.has_witness());
    }

    #[test]
    fn a_lan_without_a_gateway_is_probed_rarely() {
        let mut prober = Prober::new(INTERVAL);
        assert_eq!(probe_times(&mut prober, 0..61, GATEWAY_IS_SILENT), [0, 30, 60]);
    }
}
