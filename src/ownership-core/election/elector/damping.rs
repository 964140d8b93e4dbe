//! Delays the handovers that health causes, if they would repeat or if all nodes share the fault.
//!
//! A new leader keeps the lease until routers have switched to it, or for the dwell time ([`DWELL`]) if the lease has
//! moved repeatedly. An unhealthy leader also gets time to recover after a stall of the lease store.
//!
//! When the only API server restarts, the leader's health check may be the only one that notices. The leader's requests
//! to the lease store therefore decide whether a fault is its own: see [`FaultScope`].

use std::collections::VecDeque;
use std::time::Duration;

use super::DWELL;
use super::view::Holding;
use vipcast_base::time::Instant;

/// The dwell time applies to a leader whose takeover was the last of this many changes of holder within
/// [`FLAP_WINDOW`].
const FLAP_THRESHOLD: usize = 3;
const FLAP_WINDOW: Duration = Duration::from_secs(45);
/// The longest that a leader waits for its predecessor to stop advertising. A third holder would make the predecessor
/// withdraw before routers have switched.
pub(super) const MAX_SETTLE_TIME: Duration = Duration::from_millis(1500);
/// A renewal that takes this long shows that the lease store has stalled, which fails the health check on every node.
pub(super) const STALL_THRESHOLD: Duration = Duration::from_secs(2);
/// After this long, a request has timed out or failed. A store that is merely slow answers sooner.
const OUTAGE_THRESHOLD: Duration = Duration::from_secs(3);
/// The round trips of a write whose server stops: the lost request, its copy, and the read that explains the conflict.
const REROUTED_WRITE_TRIPS: u32 = 3;
/// How long after a stall the leader's health check gets to recover.
const STALL_RECOVERY_TIME: Duration = Duration::from_secs(5);

/// For how many heartbeat intervals after its renewal a leader that was fenced makes no offer because of a fault.
const PATH_RECOVERY_INTERVALS: u32 = 3;

/// How long after an outage a leader waits for its watch of the candidates. Its own candidate Lease may be unwritable.
const MAX_WATCH_DELAY: Duration = Duration::from_secs(20);

/// What an unhealthy node knows about its fault, apart from the lease store.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
pub(crate) struct Fault {
    /// When the last failed health check ended, if its connection was refused.
    pub(crate) refused_at: Option<Instant>,
    /// Whether the candidates' reports are known to be at least as new as the fault.
    pub(crate) are_reports_current: bool,
}

/// Whether the fault that makes this node unhealthy is its own.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
enum FaultScope {
    /// No write has succeeded that was sent since the fault began.
    Untested { since: Instant },
    /// A request has failed, and a later one has succeeded. Another server has answered, or the only one is back.
    Unclear { answered_at: Instant },
    /// The store works in spite of the fault.
    Own,
    /// The store had an outage during the fault, so the candidates could not report theirs.
    Shared { answered_at: Instant },
}

/// The recent changes of holder and stalls of the lease store, from which the earliest time for a handover follows.
#[derive(Clone, Debug, Default, PartialEq, Eq, Hash)]
pub(super) struct Damping {
    /// The last known holder.
    holder: Option<String>,
    /// The times of the last [`FLAP_THRESHOLD`] changes of holder, oldest first.
    moves: VecDeque<Instant>,
    /// The end of the grace period after a stall of the lease store, or after this node was fenced.
    recovered_at: Option<Instant>,
    /// Whether the last write took [`STALL_THRESHOLD`] or longer.
    was_slow: bool,
    /// How long the last write took that was faster than that.
    usual_wait: Duration,
    /// Whether this node is unhealthy because its server refuses connections.
    is_refused: bool,
    /// Whether a request has failed since the last successful write.
    has_failed_request: bool,
    /// `None` unless this node is unhealthy.
    fault_scope: Option<FaultScope>,
    /// Since when the candidates' reports have been at least as new as this node's fault.
    reports_current_since: Option<Instant>,
}

impl Damping {
    /// Records the current holder, and the time if it has changed.
    pub(super) fn record_holder(&mut self, now: Instant, holder: &str) {
        let previous = self.holder.replace(holder.to_owned());
        if previous.is_some_and(|previous| previous != holder) {
            self.moves.push_back(now);
            if self.moves.len() > FLAP_THRESHOLD {
                self.moves.pop_front();
            }
        }
    }

    /// Records how long a successful write was awaited.
    pub(super) fn record_write(&mut self, now: Instant, waited: Duration) {
        // With a slow store, the way around this node's stopped server takes as long as a stall.
        let detour = if self.is_refused { self.usual_wait * REROUTED_WRITE_TRIPS } else { Duration::ZERO };
        let stall = waited.saturating_sub(detour);
        if waited < STALL_THRESHOLD && !self.has_failed_request {
            self.usual_wait = waited;
        }

        let is_slow = stall >= STALL_THRESHOLD;
        // A store that is slow all the time must not postpone a handover for ever.
        if stall >= OUTAGE_THRESHOLD || (is_slow && !self.was_slow) {
            self.recovered_at = Some(now + STALL_RECOVERY_TIME);
        }
        self.was_slow = is_slow;

        let had_failed = std::mem::take(&mut self.has_failed_request);
        let Some(scope) = &mut self.fault_scope else { return };
        *scope = match *scope {
            _ if stall >= OUTAGE_THRESHOLD => FaultScope::Shared { answered_at: now },
            FaultScope::Untested { .. } if had_failed => FaultScope::Unclear { answered_at: now },
            FaultScope::Untested { since } if since + waited <= now => FaultScope::Own,
            // Only the first failure counts, or an unreliable store could postpone a handover for ever.
            FaultScope::Untested { .. } | FaultScope::Unclear { .. } | FaultScope::Own | FaultScope::Shared { .. } => {
                return;
            }
        };
    }

    /// Records that a fenced leader has renewed. Nobody has taken over, so the others may have lost their path too. It
    /// may just have returned for all, before heartbeats or the candidates' reports can show that.
    pub(super) fn record_fenced_renewal(&mut self, now: Instant, heartbeat_interval: Duration) {
        let path_tested_at = now + heartbeat_interval * PATH_RECOVERY_INTERVALS;
        self.recovered_at = self.recovered_at.max(Some(path_tested_at));
    }

    pub(super) const fn record_failed_request(&mut self) {
        self.has_failed_request = true;
    }

    /// Applies this node's fault, if it is unhealthy. Returns whether the fault is new.
    pub(super) fn set_fault(&mut self, now: Instant, fault: Option<Fault>) -> bool {
        self.is_refused = fault.is_some_and(|fault| fault.refused_at.is_some());
        let Some(Fault { refused_at, are_reports_current }) = fault else {
            self.fault_scope = None;
            self.reports_current_since = None;
            return false;
        };
        if are_reports_current {
            self.reports_current_since.get_or_insert(now);
        }

        let is_new = self.fault_scope.is_none();
        let scope = self.fault_scope.get_or_insert(FaultScope::Untested { since: now });
        // The checked server is still down, so another one has answered.
        if let FaultScope::Unclear { answered_at } = *scope
            && refused_at.is_some_and(|at| at > answered_at)
        {
            *scope = FaultScope::Own;
        }
        is_new
    }

    /// Whether the next health check can show that the fault is this node's own.
    pub(super) const fn awaits_check(&self) -> bool {
        matches!(self.fault_scope, Some(FaultScope::Unclear { .. }))
    }

    /// Whether the store has failed together with this node, and has not answered since.
    pub(super) const fn is_store_in_doubt(&self) -> bool {
        self.has_failed_request && matches!(self.fault_scope, Some(FaultScope::Untested { .. }))
    }

    /// The end of the grace period for a fault that may not be this node's own.
    fn fault_grace_until(&self) -> Option<Instant> {
        let from = match self.fault_scope? {
            FaultScope::Untested { .. } | FaultScope::Own => return None,
            FaultScope::Unclear { answered_at } => answered_at,
            // The watch may resume well after the renewals. Until then it shows the candidates' health from before the
            // outage, and it may never show that they have failed and recovered.
            FaultScope::Shared { answered_at } => {
                self.reports_current_since.unwrap_or(answered_at + MAX_WATCH_DELAY).max(answered_at)
            }
        };
        Some(from + STALL_RECOVERY_TIME)
    }

    /// The earliest time at which the leader may hand over: after the dwell time if the lease is flapping, and
    /// otherwise once routers have switched to it.
    pub(super) fn earliest_handover_at(&self, holding: &Holding) -> Instant {
        let are_moves_recent = self.moves.front().is_some_and(|first| holding.acquired_at < *first + FLAP_WINDOW);
        let is_flapping = self.moves.len() == FLAP_THRESHOLD && are_moves_recent;
        if is_flapping { holding.acquired_at + DWELL } else { holding.settled_at }
    }

    /// Like [`Self::earliest_handover_at`], for a leader that is unhealthy or has no BGP session.
    pub(super) fn unhealthy_handover_at(&self, holding: &Holding, grace_until: Option<Instant>) -> Instant {
        let grace_periods = [self.recovered_at, grace_until, self.fault_grace_until()].into_iter().flatten();
        grace_periods.fold(self.earliest_handover_at(holding), Instant::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(millis: u64) -> Instant {
        Instant::from_boot(Duration::from_millis(millis))
    }

    /// A fault whose last health check was refused at this time.
    fn refused(millis: u64, are_reports_current: bool) -> Fault {
        Fault { refused_at: Some(at(millis)), are_reports_current }
    }

    /// A node that became unhealthy at 1 s. Its first request failed, and it then waited until `answered_at`.
    fn after_failed_request(answered_at: u64) -> Damping {
        let mut damping = Damping::default();
        damping.set_fault(at(1000), Some(refused(1000, false)));
        assert!(!damping.is_store_in_doubt());
        damping.record_failed_request();
        assert!(damping.is_store_in_doubt());
        damping.record_write(at(answered_at), at(answered_at) - at(1000));
        assert!(!damping.is_store_in_doubt());
        damping
    }

    #[test]
    fn after_a_failed_request_only_a_later_refusal_shows_that_the_fault_is_the_leaders_own() {
        let mut damping = after_failed_request(1250);
        damping.set_fault(at(1260), Some(refused(1200, true)));
        assert_eq!(damping.fault_grace_until(), Some(at(6250)));

        // Further failures do not extend the grace period.
        damping.record_failed_request();
        damping.record_write(at(2500), Duration::from_millis(250));
        assert_eq!(damping.fault_grace_until(), Some(at(6250)));

        damping.set_fault(at(2600), Some(refused(2600, true)));
        assert_eq!(damping.fault_grace_until(), None);
    }

    #[test]
    fn after_an_outage_the_grace_period_starts_when_the_candidates_reports_are_current() {
        let mut damping = after_failed_request(9000);
        assert_eq!(damping.fault_grace_until(), Some(at(34_000)));
        for now in [16_000, 17_000] {
            damping.set_fault(at(now), Some(refused(now, true)));
            assert_eq!(damping.fault_grace_until(), Some(at(21_000)));
        }

        // The next fault is judged afresh.
        damping.set_fault(at(18_000), None);
        damping.set_fault(at(30_000), Some(refused(30_000, false)));
        assert_eq!(damping.fault_grace_until(), None);
    }

    #[test]
    fn the_way_around_a_stopped_server_is_no_stall_of_a_slow_store() {
        let stopped = refused(1000, true);
        let silent = Fault { refused_at: None, ..stopped };
        for (latency, fault, waited, is_stall) in [
            (1500, stopped, 3100, false),
            (1500, stopped, 5500, false),
            (1500, stopped, 6500, true),
            (1500, silent, 2000, true),
            (10, stopped, 1900, false),
            (10, stopped, 2100, true),
        ] {
            let mut damping = Damping::default();
            damping.record_write(at(500), Duration::from_millis(latency));
            damping.set_fault(at(1000), Some(fault));
            damping.record_write(at(1000 + waited), Duration::from_millis(waited));
            let grace_until = damping.recovered_at.or(damping.fault_grace_until());
            assert_eq!(grace_until.is_some(), is_stall, "{latency} {fault:?} {waited}");
        }
    }

    #[test]
    fn a_steadily_slow_store_postpones_a_handover_only_once() {
        let at = |seconds| Instant::from_boot(Duration::from_secs(seconds));
        let mut damping = Damping::default();
        // Each write is the second at which it is confirmed, and its latency. The fourth one has waited out an outage.
        let recovered_at = [(2, 2), (4, 2), (6, 2), (26, 20), (28, 2)].map(|(now, waited)| {
            damping.record_write(at(now), Duration::from_secs(waited));
            damping.recovered_at
        });
        assert_eq!(recovered_at, [7, 7, 7, 31, 31].map(|seconds| Some(at(seconds))));
    }
}
