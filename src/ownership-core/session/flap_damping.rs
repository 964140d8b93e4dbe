//! Keeps a false alarm from interrupting an address a second time.
//!
//! Nobody can tell a first pause from a power loss. But an owner that was fenced or replaced, and whose process is back
//! within a lease duration, proves the alarm false. The Lease's owners then ask for longer promises for a while. That
//! *patience* is published in the Lease, so it outlasts a change of owner.
//!
//! If a network outage has withdrawn routes and nobody has taken over, that is not enough. A router with route flap
//! damping (RFC 2439) suppresses a prefix for half an hour after two or three withdrawals. So that owner also names no
//! successors for a while. Its Lease alone then carries it through further outages, and a real failure is left to the
//! lease timer.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::liveness::{Contact, Evidence, Key, Pause, PauseCause};
use vipcast_base::time::{Instant, PROMISE_INTERVALS};

const MINUTE: Duration = Duration::from_secs(60);
/// How long patience lasts after the last pause.
const PATIENCE_TIME: Duration = MINUTE.saturating_mul(10);
/// How long after the last outage no successors are named. Routers halve a penalty every 15 minutes by default, so
/// withdrawals that are this far apart never add up to the suppress threshold of two penalties.
const DAMPING_TIME: Duration = Duration::from_secs(20 * 60);

/// Why the owner names no successors, for the status.
pub(super) const REASON: &str = "a brief network outage withdrew this node's routes; to avoid route flap damping, it \
    names no successors until 20 minutes after the last such outage";

/// Patience, as a Lease publishes it.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "camelCase")]
pub struct PatienceNotice {
    /// How long successors wait for a heartbeat.
    pub(crate) milliseconds: u32,
    /// Rounded down, so that the record rarely changes, and nodes that copy it from each other cannot prolong it.
    minutes_left: u32,
}

/// How long successors wait for a heartbeat, and until when.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash)]
struct Patience {
    wait: Duration,
    /// When `wait` last grew.
    raised_at: Instant,
    until: Instant,
}

/// An owner that this process has found to have failed, and that may yet return.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
struct Suspect {
    contact: Contact,
    silent_since: Instant,
}

/// What this process has at stake.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Stake {
    /// No address on this node depends on the Lease.
    None,
    Serving,
    /// It has addresses, and is fenced.
    Muted,
}

/// What one process has learned from the false alarms about one Lease.
#[derive(Clone, Debug, PartialEq, Eq, Hash)]
pub(super) struct FlapDamping {
    lease_duration: Duration,
    pub(super) routes: RouteDamping,
    patience: Option<Patience>,
    /// When this process was last muted.
    muted_at: Option<Instant>,
    /// The last pause of this process that has been evaluated.
    own_pause: Option<Pause>,
    suspects: BTreeMap<Key, Suspect>,
}

impl FlapDamping {
    pub(super) const fn new(lease_duration: Duration) -> Self {
        Self {
            lease_duration,
            routes: RouteDamping::Off,
            patience: None,
            muted_at: None,
            own_pause: None,
            suspects: BTreeMap::new(),
        }
    }

    /// Records that this process may replace `owner`.
    pub(super) fn record_alarm(&mut self, owner: &Contact, silent_since: Instant) {
        self.suspects.entry(owner.key).or_insert_with(|| Suspect { contact: owner.clone(), silent_since });
    }

    /// The owners whose acknowledgement would prove an alarm false. A restarted process has another key.
    pub(super) fn suspects(&self, now: Instant) -> Vec<Contact> {
        let recent = self.suspects.values().filter(|suspect| now < suspect.silent_since + self.lease_duration);
        recent.map(|suspect| suspect.contact.clone()).collect()
    }

    /// Learns from the pauses of this process, and from the suspects that have returned.
    pub(super) fn observe(&mut self, now: Instant, evidence: &Evidence, stake: Stake) {
        if stake == Stake::Muted {
            self.muted_at = Some(now);
        }
        if let Some(pause) = evidence.pause
            && self.own_pause != Some(pause)
        {
            self.own_pause = Some(pause);
            if self.muted_at.is_some_and(|at| at >= pause.from) {
                self.learn(now, pause, evidence.interval);
            } else if stake == Stake::Serving {
                self.prolong(now, pause);
            }
        }

        for (key, suspect) in std::mem::take(&mut self.suspects) {
            let from = suspect.silent_since;
            if let Some(promise) = evidence.promises.get(&key).filter(|promise| promise.since > from) {
                self.learn(now, Pause { from, until: promise.since, cause: PauseCause::Unknown }, evidence.interval);
            } else if now < from + self.lease_duration {
                self.suspects.insert(key, suspect);
            }
        }
    }

    /// The longest wait after one false alarm, or after any number of dead links. Failover stays well ahead of the
    /// lease timer.
    fn usual_limit(&self) -> Duration {
        self.lease_duration * 2 / 5
    }

    /// The longest wait after repeated stalls. The Lease itself would not survive a longer one.
    fn highest_limit(&self) -> Duration {
        self.lease_duration * 4 / 5
    }

    /// Applies a pause that has muted or replaced an owner.
    fn learn(&mut self, now: Instant, pause: Pause, interval: Duration) {
        if pause.length() >= self.lease_duration {
            return;
        }
        let was_at_limit = self
            .current(now)
            .is_some_and(|patience| patience.wait >= self.usual_limit() && patience.raised_at < pause.from);
        let limit =
            if was_at_limit && pause.cause == PauseCause::Stall { self.highest_limit() } else { self.usual_limit() };
        let wait = (pause.length() * 2).min(limit);
        if wait > interval * PROMISE_INTERVALS {
            self.raise(now, wait, pause.until + PATIENCE_TIME);
        }
    }

    /// Applies a pause that patience has covered.
    fn prolong(&mut self, now: Instant, pause: Pause) {
        if let Some(patience) = self.current(now)
            && pause.length() < patience.wait
        {
            self.raise(now, patience.wait, pause.until + PATIENCE_TIME);
        }
    }

    /// Applies what another process has just published.
    pub(super) fn adopt(&mut self, now: Instant, notice: PatienceNotice) {
        let wait = Duration::from_millis(notice.milliseconds.into()).min(self.highest_limit());
        let time_left = (MINUTE * notice.minutes_left).min(PATIENCE_TIME);
        self.raise(now, wait, now + time_left);
    }

    fn raise(&mut self, now: Instant, wait: Duration, until: Instant) {
        let mut patience = self.current(now).unwrap_or(Patience { wait, raised_at: now, until });
        patience.until = patience.until.max(until);
        if wait > patience.wait {
            patience.wait = wait;
            patience.raised_at = now;
        }
        self.patience = Some(patience);
    }

    fn current(&self, now: Instant) -> Option<Patience> {
        self.patience.filter(|patience| now < patience.until)
    }

    /// How long successors are to wait for a heartbeat, if longer than usual.
    pub(super) fn patience(&self, now: Instant) -> Option<Duration> {
        self.current(now).map(|patience| patience.wait)
    }

    pub(super) fn notice(&self, now: Instant) -> Option<PatienceNotice> {
        let Patience { wait, until, .. } = self.current(now)?;
        // A node that has just adopted a number of minutes passes on a lower one.
        let seconds_left = (until - now).as_secs().saturating_sub(1);
        let minutes_left = u32::try_from(seconds_left / MINUTE.as_secs()).ok()?;
        Some(PatienceNotice { milliseconds: u32::try_from(wait.as_millis()).ok()?, minutes_left })
    }
}

/// What the owner's heartbeats currently achieve.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Heartbeats {
    /// Nothing suggests an outage.
    Normal,
    /// They go unanswered, and the last promises are about to end.
    Unanswered,
    /// The owner is fenced.
    Fenced,
}

/// The owner's progress from an outage to the end of the damping time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Hash)]
pub(super) enum RouteDamping {
    #[default]
    Off,
    /// An outage has begun. A process that was paused skips this state, because it finds its promises already ended.
    Threatened,
    /// The outage has withdrawn the routes.
    Withdrawn { at: Instant },
    /// The owner has resumed.
    Active { until: Instant },
}

impl RouteDamping {
    /// Applies the state of the heartbeats. The caller resets the damping if another node takes over.
    pub(super) fn update(&mut self, now: Instant, heartbeats: Heartbeats, lease_duration: Duration) {
        let restarted = Self::Active { until: now + DAMPING_TIME };
        *self = match (*self, heartbeats) {
            (Self::Active { .. }, Heartbeats::Unanswered) => restarted,
            (Self::Active { until }, Heartbeats::Normal | Heartbeats::Fenced) if now < until => return,
            (Self::Active { .. }, Heartbeats::Normal | Heartbeats::Fenced) => Self::Off,

            (Self::Withdrawn { .. }, Heartbeats::Fenced) => return,
            (Self::Withdrawn { at }, Heartbeats::Normal | Heartbeats::Unanswered) => {
                // An outage that outlasts the lease withdraws the routes with or without successors.
                if now < at + lease_duration { restarted } else { Self::Off }
            }

            (Self::Off | Self::Threatened, Heartbeats::Unanswered) => Self::Threatened,
            (Self::Threatened, Heartbeats::Fenced) => Self::Withdrawn { at: now },
            (Self::Off | Self::Threatened, Heartbeats::Normal) | (Self::Off, Heartbeats::Fenced) => Self::Off,
        };
    }

    /// Whether a write must name no successors. That includes the one which ends the fence.
    pub(super) const fn forbids_successors(self) -> bool {
        matches!(self, Self::Withdrawn { .. } | Self::Active { .. })
    }
}

#[cfg(test)]
mod tests {
    use super::Heartbeats::{Fenced, Normal, Unanswered};
    use super::*;

    /// Whether successors are forbidden after these states, each with the second at which it begins.
    fn is_damped_after(states: &[(u64, Heartbeats)]) -> bool {
        let mut damping = RouteDamping::default();
        for (second, heartbeats) in states {
            damping.update(Instant::from_boot(Duration::from_secs(*second)), *heartbeats, Duration::from_secs(5));
        }
        damping.forbids_successors()
    }

    #[test]
    fn only_a_withdrawal_that_the_lease_timer_would_have_avoided_starts_the_damping() {
        assert!(is_damped_after(&[(0, Unanswered), (0, Fenced), (4, Normal)]));
        // The successors were removed in time.
        assert!(!is_damped_after(&[(0, Unanswered), (0, Normal)]));
        // The process was paused.
        assert!(!is_damped_after(&[(0, Normal), (1, Fenced), (1, Normal)]));
        // The lease would have expired.
        assert!(!is_damped_after(&[(0, Unanswered), (0, Fenced), (5, Normal)]));
    }

    #[test]
    fn the_damping_ends_20_minutes_after_the_last_outage() {
        let is_damped_at =
            |second| is_damped_after(&[(0, Unanswered), (0, Fenced), (1, Normal), (600, Unanswered), (second, Normal)]);
        assert_eq!([1799, 1800].map(is_damped_at), [true, false]);
    }

    const LEASE: Duration = Duration::from_secs(5);

    fn at(second: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(second))
    }

    /// Applies a pause of this process that ends at `second`. Returns the patience in milliseconds.
    fn pause(damping: &mut FlapDamping, second: u64, millis: u64, cause: PauseCause, stake: Stake) -> Option<u128> {
        let until = at(second);
        let pause = Some(Pause { from: until.saturating_sub(Duration::from_millis(millis)), until, cause });
        damping.observe(until, &Evidence { pause, interval: Duration::from_millis(100), ..Evidence::default() }, stake);
        damping.patience(until).map(|wait| wait.as_millis())
    }

    #[test]
    fn only_a_pause_that_has_muted_an_owner_and_is_shorter_than_the_lease_counts() {
        let first = |millis, stake| pause(&mut FlapDamping::new(LEASE), 10, millis, PauseCause::Stall, stake);
        assert_eq!(
            [Stake::None, Stake::Serving, Stake::Muted].map(|stake| first(700, stake)),
            [None, None, Some(1400)]
        );
        assert_eq!([400, 3000, 5000].map(|millis| first(millis, Stake::Muted)), [Some(800), Some(2000), None]);
    }

    #[test]
    fn only_a_second_long_stall_lifts_the_limit() {
        let second = |first_millis, cause| {
            let mut damping = FlapDamping::new(LEASE);
            pause(&mut damping, 10, first_millis, cause, Stake::Muted);
            pause(&mut damping, 20, 2500, cause, Stake::Muted)
        };
        assert_eq!(second(2500, PauseCause::Stall), Some(4000));
        assert_eq!(second(2500, PauseCause::Unknown), Some(2000));
        assert_eq!(second(700, PauseCause::Stall), Some(2000));
    }

    #[test]
    fn patience_ends_ten_minutes_after_the_last_pause_although_nodes_copy_it_from_each_other() {
        let mut nodes = [FlapDamping::new(LEASE), FlapDamping::new(LEASE)];
        pause(&mut nodes[0], 10, 700, PauseCause::Stall, Stake::Muted);
        pause(&mut nodes[0], 100, 700, PauseCause::Stall, Stake::Serving);
        for second in 100..800 {
            for (from, to) in [(0, 1), (1, 0)] {
                if let Some(notice) = nodes[from].notice(at(second)) {
                    nodes[to].adopt(at(second + 1), notice);
                }
            }
            assert_eq!(nodes.each_ref().map(|node| node.patience(at(second)).is_some()), [second < 700; 2], "{second}");
        }
    }

    #[test]
    fn a_stored_notice_cannot_exceed_the_limits() {
        let mut damping = FlapDamping::new(LEASE);
        damping.adopt(at(0), serde_json::from_str(r#"{"milliseconds":4294967295,"minutesLeft":4294967295}"#).unwrap());
        assert_eq!([599, 600].map(|second| damping.patience(at(second))), [Some(Duration::from_secs(4)), None]);
    }
}
