//! Turns check results into a health state with rise and fall thresholds, and schedules the next check. Performs no
//! I/O.

use std::time::Duration;

use vipcast_base::findings::AuthFailure;
use vipcast_base::message::Message;
use vipcast_base::time::{CHECK_JITTER_PER_MILLE, Instant};

/// The interval and thresholds of a health check.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct CheckPolicy {
    /// The interval between checks. It gets 10% jitter, so that nodes do not check in step.
    pub period: Duration,
    /// Consecutive failures that make the target unhealthy.
    pub fall: u32,
    /// Consecutive successes that make it healthy again.
    pub rise: u32,
}

/// Checks run this many times more often until the first success, so that a starting node serves early.
const STARTUP_SPEEDUP: u32 = 4;
/// For one period after a healthy target has refused a connection, checks run this many times more often while it keeps
/// refusing. A leader may need another refusal before it hands over.
const REFUSAL_SPEEDUP: u32 = 10;

/// The result of one check.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum CheckResult {
    /// The check passed.
    Good,
    /// An error status or a timeout, which may be transient.
    Failed(Message),
    /// The connection was refused, which counts immediately.
    Refused(String),
    /// A configuration error such as an unverifiable certificate, which counts immediately.
    Fault(Message),
}

/// The health state.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum HealthState {
    /// The check is disabled.
    Off,
    /// No check has completed yet.
    Unknown,
    /// Healthy.
    Good,
    /// Unhealthy; see [`Health::last_error`].
    Bad,
}

/// A check that failed.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Failure {
    /// When it completed.
    pub at: Instant,
    /// The error message.
    pub text: String,
    /// Whether the connection was refused.
    pub is_refused: bool,
    pub auth_failure: Option<AuthFailure>,
}

impl Failure {
    pub fn new(at: Instant, message: &Message) -> Self {
        Self { at, text: message.to_string(), is_refused: false, auth_failure: message.auth_failure }
    }

    pub(super) fn message(&self) -> Message {
        Message::plain(&self.text).with_auth_failure(self.auth_failure)
    }
}

/// The health state and the last failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Health {
    /// The current state.
    pub state: HealthState,
    /// Whether it has ever been healthy. The first time, one success is enough.
    pub was_good: bool,
    /// The last check that failed, if any has.
    pub last_error: Option<Failure>,
}

impl Health {
    /// The state before the first check completes.
    pub const UNKNOWN: Self = Self { state: HealthState::Unknown, was_good: false, last_error: None };

    /// The state if the check is disabled.
    pub const OFF: Self = Self { state: HealthState::Off, ..Self::UNKNOWN };

    /// Whether the node has refused connections to the API since startup, as a worker does.
    pub fn is_worker(&self) -> bool {
        !self.was_good && self.last_error.as_ref().is_some_and(|error| error.is_refused)
    }

    /// When the last failed check ended, if its connection was refused.
    pub fn refused_at(&self) -> Option<Instant> {
        let error = self.last_error.as_ref()?;
        if error.is_refused { Some(error.at) } else { None }
    }
}

/// Applies the rise and fall thresholds to check results.
#[derive(Clone, Debug)]
pub(crate) struct Gate {
    policy: CheckPolicy,
    health: Health,
    /// Consecutive results that contradict the current state.
    streak: u32,
    /// How many more refused checks are repeated early.
    quick_checks_left: u32,
    next_check: Instant,
}

impl Gate {
    /// Starts in the unknown state, with the first check due immediately.
    #[must_use]
    pub(crate) const fn new(policy: CheckPolicy, now: Instant) -> Self {
        Self { policy, health: Health::UNKNOWN, streak: 0, quick_checks_left: 0, next_check: now }
    }

    /// The current state.
    #[must_use]
    pub(crate) const fn health(&self) -> &Health {
        &self.health
    }

    /// When the next check should begin.
    #[must_use]
    pub(crate) const fn next_check(&self) -> Instant {
        self.next_check
    }

    /// Records the result of a check that ran from `started` to `now`. `random` is a random number for jitter.
    pub(crate) fn record(&mut self, started: Instant, now: Instant, outcome: CheckResult, random: u64) {
        // A refused connection or a configuration error leaves no doubt, unlike a timeout.
        let is_refused = matches!(outcome, CheckResult::Refused(_));
        let is_certain = is_refused || matches!(outcome, CheckResult::Fault(_));
        if self.health.state == HealthState::Good {
            self.quick_checks_left = REFUSAL_SPEEDUP;
        }
        match outcome {
            CheckResult::Good => self.record_success(),
            CheckResult::Refused(text) => {
                self.record_failure(Failure { at: now, text, is_refused, auth_failure: None }, is_certain);
            }
            CheckResult::Failed(message) | CheckResult::Fault(message) => {
                self.record_failure(Failure::new(now, &message), is_certain);
            }
        }

        let mut period = self.policy.period;
        if !self.health.was_good {
            period /= STARTUP_SPEEDUP;
        } else if is_refused && self.quick_checks_left > 0 {
            self.quick_checks_left -= 1;
            period /= REFUSAL_SPEEDUP;
        }
        // A check that took longer than the period is followed by the next one at once.
        self.next_check = now.max(started + jittered(period, random));
    }

    /// Makes the target unhealthy at once, although its check is still running.
    pub(super) fn record_silence(&mut self, now: Instant, message: &Message) {
        let is_certain = true;
        self.record_failure(Failure::new(now, message), is_certain);
    }

    fn record_success(&mut self) {
        if self.health.state == HealthState::Good {
            self.streak = 0;
            return;
        }
        self.streak += 1;
        // The threshold damps a flapping target, and must not delay one that has just started.
        if self.streak >= self.policy.rise || !self.health.was_good {
            self.health.was_good = true;
            self.transition(HealthState::Good);
        }
    }

    /// A failure that `is_certain` bypasses the threshold, as does any failure of the first check.
    fn record_failure(&mut self, failure: Failure, is_certain: bool) {
        self.health.last_error = Some(failure);
        if self.health.state == HealthState::Bad {
            self.streak = 0;
            return;
        }
        self.streak += 1;
        if is_certain || self.streak >= self.policy.fall || self.health.state == HealthState::Unknown {
            self.transition(HealthState::Bad);
        }
    }

    const fn transition(&mut self, state: HealthState) {
        self.health.state = state;
        self.streak = 0;
    }
}

/// Lengthens or shortens `period` by up to a tenth, as `random` decides.
fn jittered(period: Duration, random: u64) -> Duration {
    const WHOLE_PER_MILLE: u32 = 1000;
    // The offset is counted from the shortest period, and spans the jitter in both directions.
    let offset = random % u64::from(2 * CHECK_JITTER_PER_MILLE + 1);
    let per_mille = WHOLE_PER_MILLE - CHECK_JITTER_PER_MILLE + u32::try_from(offset).unwrap_or(0);
    period * per_mille / WHOLE_PER_MILLE
}

#[cfg(test)]
mod tests;
