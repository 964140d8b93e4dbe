//! Decides how long a health check may wait for its answer. Performs no I/O.
//!
//! Slow is not dead. By default, a server's silence therefore counts sooner if another server answers meanwhile.

use std::time::Duration;

use super::gate::{CheckPolicy, CheckResult, Gate, Health, HealthState};
use vipcast_base::time::{Instant, LONE_SILENCE_LIMIT};
use vipcast_base::vip::HealthCause;
use vipcast_settings::HealthConfig;

/// After this long without an answer, the other servers are queried. Any earlier, that would add to the load of a
/// slow cluster.
pub const COMPARE_AFTER: Duration = Duration::from_secs(2);
/// How much later than another server this one may answer. After a shared stall, they answer in any order.
pub const ANSWER_MARGIN: Duration = Duration::from_millis(500);
/// How long before the limit of [`Timeout::Limited`] the other servers are queried.
const COMPARE_LEAD: Duration = Duration::from_secs(1);
/// How long a check waits if no server answers. With the longest period before the check, the total stays below 8 s.
pub const SHARED_SILENCE_LIMIT: Duration = Duration::from_millis(6800);
/// A check outlives its verdict. Cancelling it closes its connection, and the next one would need a handshake too.
const CANCEL_AFTER: Duration = Duration::from_secs(10);

/// How long a check may take.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Timeout {
    /// The check is cancelled after this time, and counts as one failure.
    Fixed(Duration),
    /// The limit depends on whether another server answers. One check that exceeds it makes the target unhealthy.
    Comparative,
    /// Like `Fixed`. But if another server answers, the target is unhealthy once it has been silent for `lone_silence`.
    Limited { timeout: Duration, lone_silence: Duration },
}

impl Timeout {
    pub const fn of(config: &HealthConfig) -> Self {
        match config.lone_silence {
            _ if config.compares_servers => Self::Comparative,
            Some(lone_silence) => Self::Limited { timeout: config.timeout, lone_silence },
            None => Self::Fixed(config.timeout),
        }
    }

    const fn cancel_after(self) -> Duration {
        match self {
            Self::Fixed(timeout) | Self::Limited { timeout, .. } => timeout,
            Self::Comparative => CANCEL_AFTER,
        }
    }
}

/// A check that waits for its answer.
#[derive(Clone, Copy, Debug)]
pub struct PendingCheck {
    started_at: Instant,
    /// When to query the other servers, while their answer could bring the verdict forward.
    pub compare_at: Option<Instant>,
    /// The earliest verdict that their answer can cause.
    lone_verdict_at: Instant,
    /// When the silence makes the target unhealthy, unless it already has.
    verdict_at: Option<Instant>,
    cancel_at: Instant,
}

impl PendingCheck {
    pub const fn compare_at(&self) -> Option<Instant> {
        self.compare_at
    }

    /// When to call [`TimedGate::handle_timeout`].
    pub fn deadline(&self) -> Instant {
        self.verdict_at.map_or(self.cancel_at, |at| at.min(self.cancel_at))
    }

    pub fn record_other_answer(&mut self, now: Instant) {
        if self.compare_at.take().is_none() {
            return;
        }
        let limit = self.lone_verdict_at.max(now + ANSWER_MARGIN);
        self.verdict_at = Some(self.verdict_at.map_or(limit, |at| at.min(limit)));
    }
}

/// A [`Gate`] that also judges the time that each check takes.
#[derive(Clone, Debug)]
pub struct TimedGate {
    gate: Gate,
    policy: CheckPolicy,
    timeout: Timeout,
    /// By when a healthy target must pass, because it has reported an error after more than a period. Slow errors
    /// would otherwise take longer to reach the threshold than prompt ones.
    pass_by: Option<Instant>,
    /// The start of the first check that was cancelled since the target's last answer.
    silent_since: Option<Instant>,
    pub has_timed_out: bool,
    pub cause: HealthCause,
}

impl TimedGate {
    pub const fn new(policy: CheckPolicy, timeout: Timeout, now: Instant) -> Self {
        Self {
            gate: Gate::new(policy, now),
            policy,
            timeout,
            pass_by: None,
            silent_since: None,
            has_timed_out: false,
            cause: HealthCause::CheckFailed,
        }
    }

    pub const fn health(&self) -> &Health {
        self.gate.health()
    }

    /// Whether the last failure was a timeout. A slow error counts, because the server has then waited for etcd.
    pub const fn has_timed_out(&self) -> bool {
        self.has_timed_out
    }

    /// The cause of the last failure.
    pub const fn cause(&self) -> HealthCause {
        self.cause
    }

    pub const fn next_check(&self) -> Instant {
        self.gate.next_check()
    }

    pub fn start(&self, now: Instant) -> PendingCheck {
        let cancel_at = now + self.timeout.cancel_after();
        let lone_verdict_at = now + LONE_SILENCE_LIMIT;
        let mut check =
            PendingCheck { started_at: now, compare_at: None, lone_verdict_at, verdict_at: None, cancel_at };
        match self.timeout {
            Timeout::Comparative => {
                check.compare_at = Some(now + COMPARE_AFTER);
                check.verdict_at = Some(self.pass_by.unwrap_or(now + SHARED_SILENCE_LIMIT));
            }
            Timeout::Limited { lone_silence, .. } => {
                let silent_since = self.silent_since.unwrap_or(now);
                check.compare_at = Some(silent_since + lone_silence.saturating_sub(COMPARE_LEAD));
                check.lone_verdict_at = silent_since + lone_silence;
            }
            Timeout::Fixed(_) => {}
        }
        check
    }

    /// Applies the deadline of `check`, if it has passed. Returns the result of a check that is to be cancelled.
    pub fn handle_timeout(&mut self, now: Instant, check: &mut PendingCheck) -> Option<CheckResult> {
        if let Some(verdict_at) = check.verdict_at.take_if(|at| now >= *at) {
            let message = match (self.pass_by.take(), &self.health().last_error) {
                (Some(_), Some(error)) => error.message(),
                (None, _) | (_, None) => format!("timed out after {:.1?}", verdict_at - check.started_at).into(),
            };
            self.gate.record_silence(now, &message);
            self.has_timed_out = true;
            self.cause = HealthCause::CheckUnanswered;
            check.compare_at = None;
        }
        if now < check.cancel_at {
            return None;
        }
        Some(CheckResult::Failed(format!("timed out after {:?}", self.timeout.cancel_after()).into()))
    }

    /// Records the result of `check`. `random` is a random number for jitter.
    pub fn finish(&mut self, now: Instant, check: PendingCheck, result: CheckResult, random: u64) {
        let has_passed = result == CheckResult::Good;
        let is_slow = now - check.started_at >= self.policy.period.min(self.timeout.cancel_after());
        if !has_passed {
            self.has_timed_out = is_slow && matches!(result, CheckResult::Failed(_));
        }
        self.cause = match result {
            CheckResult::Good => self.cause,
            CheckResult::Refused(_) => HealthCause::CheckRefused,
            CheckResult::Fault(_) => HealthCause::CheckInvalid,
            CheckResult::Failed(_) if now >= check.cancel_at => HealthCause::CheckUnanswered,
            CheckResult::Failed(_) => HealthCause::CheckFailed,
        };
        if !has_passed && now >= check.cancel_at {
            self.silent_since.get_or_insert(check.started_at);
        } else {
            self.silent_since = None;
        }
        self.gate.record(check.started_at, now, result, random);

        if has_passed || self.health().state != HealthState::Good {
            self.pass_by = None;
        } else if is_slow {
            self.pass_by.get_or_insert(check.started_at + self.policy.period * self.policy.fall);
        }
    }
}

#[cfg(test)]
mod tests;
