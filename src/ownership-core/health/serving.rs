//! Tracks whether the node can bind and advertise its VIPs. Performs no I/O.
//!
//! Only the leader can detect such a failure. A node therefore stays degraded after handing over, twice as long each
//! time, so that the lease does not keep rotating if every node fails. That time is its *penalty*.

use std::time::Duration;

use vipcast_base::time::Instant;

/// How long a failure is tolerated. Within this time a binding is retried and a session re-established.
pub(crate) const FAILURE_GRACE: Duration = Duration::from_secs(2);
/// How long a first failure is remembered.
pub(crate) const INITIAL_PENALTY: Duration = Duration::from_secs(60);
/// The longest time a failure is remembered.
const MAX_PENALTY: Duration = Duration::from_secs(24 * 3600);

/// How many of its assigned VIPs this node serves.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Coverage {
    /// It has no VIPs assigned.
    Idle,
    /// All of them, as far as the node can tell.
    Complete,
    /// Some are missing, for this reason.
    Partial(String),
    /// None is served, for this reason.
    Failed(String),
}

/// Whether this node can serve its VIPs.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum ServingStatus {
    /// No failure is being reported.
    Healthy,
    /// Degraded, for this reason: a healthy node should take over.
    Degraded(String),
    /// It serves none, for this reason: any other node should take over.
    Failed(String),
}

/// Debounces and remembers failures to serve.
#[derive(Clone, Debug)]
pub(crate) struct ServingTracker {
    phase: Phase,
    /// How long the next failure is remembered.
    penalty: Duration,
}

#[derive(Clone, Debug, PartialEq, Eq)]
enum Phase {
    Healthy,
    /// Failing, which is reported from `grace_until`.
    Failing {
        grace_until: Instant,
        status: ServingStatus,
    },
    /// The node failed and has no VIPs assigned now. It stays degraded until its penalty ends.
    Penalized {
        until: Instant,
        reason: String,
        has_served_none: bool,
    },
}

impl Default for ServingTracker {
    fn default() -> Self {
        Self { phase: Phase::Healthy, penalty: INITIAL_PENALTY }
    }
}

impl ServingTracker {
    /// Records what is currently served.
    pub(crate) fn update(&mut self, now: Instant, coverage: Coverage) {
        let status = match coverage {
            Coverage::Complete => {
                // Only a success resets the penalty.
                *self = Self::default();
                return;
            }
            Coverage::Idle => return self.become_idle(now),
            Coverage::Partial(reason) => ServingStatus::Degraded(reason),
            Coverage::Failed(reason) => ServingStatus::Failed(reason),
        };
        let grace_until = match &self.phase {
            Phase::Healthy => now + FAILURE_GRACE,
            Phase::Failing { grace_until, .. } => *grace_until,
            // A node that has failed recently gets no second grace period.
            Phase::Penalized { .. } => now,
        };
        self.phase = Phase::Failing { grace_until, status };
    }

    /// Starts the penalty if the node has lost its VIPs while a failure was being reported.
    fn become_idle(&mut self, now: Instant) {
        match &self.phase {
            Phase::Failing {
                grace_until,
                status: status @ (ServingStatus::Degraded(reason) | ServingStatus::Failed(reason)),
            } if now >= *grace_until => {
                let has_served_none = matches!(status, ServingStatus::Failed(_));
                self.phase = Phase::Penalized { until: now + self.penalty, reason: reason.clone(), has_served_none };
                self.penalty = (self.penalty * 2).min(MAX_PENALTY);
            }
            Phase::Penalized { until, .. } if now < *until => {}
            // A failure within the grace period was never reported, and is forgotten like a penalty that has ended.
            Phase::Healthy | Phase::Failing { .. } | Phase::Penalized { .. } => self.phase = Phase::Healthy,
        }
    }

    /// The status to report at `now`.
    #[must_use]
    pub(crate) fn status_at(&self, now: Instant) -> ServingStatus {
        match &self.phase {
            Phase::Failing { grace_until, status } if now >= *grace_until => status.clone(),
            Phase::Penalized { until, reason, .. } if now < *until => {
                ServingStatus::Degraded(format!("{reason} (recent failure)"))
            }
            Phase::Healthy | Phase::Failing { .. } | Phase::Penalized { .. } => ServingStatus::Healthy,
        }
    }

    /// Whether the node is penalized because it could serve none of its VIPs.
    pub(super) fn has_served_none(&self, now: Instant) -> bool {
        matches!(self.phase, Phase::Penalized { until, has_served_none: true, .. } if now < until)
    }

    /// When the result next changes without new input.
    #[must_use]
    pub(crate) fn next_deadline(&self, now: Instant) -> Option<Instant> {
        match self.phase {
            Phase::Failing { grace_until: at, .. } | Phase::Penalized { until: at, .. } if now < at => Some(at),
            Phase::Healthy | Phase::Failing { .. } | Phase::Penalized { .. } => None,
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(seconds: u64) -> Instant {
        Instant::from_boot(Duration::from_secs(seconds))
    }

    fn failed() -> Coverage {
        Coverage::Failed("bind it".to_owned())
    }

    #[test]
    fn a_failure_counts_after_the_grace_period() {
        let mut serving = ServingTracker::default();
        serving.update(at(10), failed());
        assert_eq!((serving.status_at(at(11)), serving.next_deadline(at(11))), (ServingStatus::Healthy, Some(at(12))));
        serving.update(at(11), Coverage::Partial("bind one".to_owned()));
        assert_eq!(serving.status_at(at(12)), ServingStatus::Degraded("bind one".to_owned()));
        serving.update(at(12), failed());
        assert_eq!(
            (serving.status_at(at(12)), serving.next_deadline(at(12))),
            (ServingStatus::Failed("bind it".to_owned()), None)
        );
        serving.update(at(13), Coverage::Complete);
        assert_eq!((serving.status_at(at(13)), serving.next_deadline(at(13))), (ServingStatus::Healthy, None));
    }

    /// Lets the node fail at `failed_at` and hand over when the grace period ends. Returns the length of its penalty,
    /// after which it reports `next_coverage`.
    fn serve_penalty(serving: &mut ServingTracker, failed_at: Instant, next_coverage: Coverage) -> Duration {
        let handed_over_at = failed_at + FAILURE_GRACE;
        serving.update(failed_at, failed());
        serving.update(handed_over_at, Coverage::Idle);

        let end = serving.next_deadline(handed_over_at).unwrap();
        assert_eq!(serving.status_at(handed_over_at), ServingStatus::Degraded("bind it (recent failure)".to_owned()));
        assert_eq!(serving.status_at(end), ServingStatus::Healthy);
        serving.update(end, next_coverage);
        end - handed_over_at
    }

    #[test]
    fn the_penalty_doubles_with_each_failure_until_a_success() {
        let mut serving = ServingTracker::default();
        assert_eq!(serve_penalty(&mut serving, at(0), Coverage::Idle), Duration::from_secs(60));
        assert_eq!(serve_penalty(&mut serving, at(1000), Coverage::Complete), Duration::from_secs(120));
        assert_eq!(serve_penalty(&mut serving, at(2000), Coverage::Idle), Duration::from_secs(60));
    }

    #[test]
    fn a_failure_within_the_grace_period_is_forgotten() {
        let mut serving = ServingTracker::default();
        serving.update(at(10), failed());
        serving.update(at(11), Coverage::Idle);
        assert_eq!((serving.status_at(at(12)), serving.next_deadline(at(12))), (ServingStatus::Healthy, None));
    }
}
