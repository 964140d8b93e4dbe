//! Tells the operator when another member of the election is unreachable, or its clock is skewed.

use std::io::{Error, Result};
use std::sync::Mutex;
use std::time::Duration;

use crate::base::clock::now;
use crate::base::time::LogThrottle;
use crate::ownership::paxos::message::wall_micros;
use crate::settings::MemberConfig;

/// Larger skew is logged. It affects the election only beyond
/// [`crate::ownership::paxos::member::MAX_CLOCK_LEAD_MICROS`], when the member's ballots are ignored.
const CLOCK_SKEW_WARNING: Duration = Duration::from_secs(5);

/// What is known and has been logged about one member. Concurrent requests share it.
#[derive(Default)]
pub(super) struct Diagnostics {
    reachability: Mutex<Reachability>,
    /// Rate-limits clock skew warnings.
    skew_throttle: Mutex<LogThrottle>,
}

/// Whether the member responds, and what has been logged about that.
#[derive(Default)]
struct Reachability {
    /// The error of the last request, if it failed.
    last_error: Option<String>,
    /// Whether the current outage has been logged, so that its end must be too.
    is_logged: bool,
    throttle: LogThrottle,
}

impl Diagnostics {
    /// Logs reachability changes, rate-limited because a lossy link can flap with every request.
    pub(super) fn record_result(&self, member: &MemberConfig, error: Option<&Error>) {
        let Ok(mut reachability) = self.reachability.lock() else { return };
        let Reachability { last_error, is_logged, throttle } = &mut *reachability;
        *last_error = error.map(ToString::to_string);

        if let Some(reason) = last_error.as_deref() {
            let should_log = throttle.should_log(now(), reason);
            if should_log {
                tracing::warn!(%member, reason, event = "member_unreachable", "election member is unreachable");
                *is_logged = true;
            }
        } else if *is_logged {
            tracing::info!(%member, event = "member_reachable", "election member is reachable again");
            throttle.settle();
            *is_logged = false;
        }
    }

    /// The error of the last request, if it failed.
    pub(super) fn last_error(&self) -> Option<String> {
        self.reachability.lock().ok()?.last_error.clone()
    }

    /// Warns if the member's wall clock, in Unix microseconds, is too far from the local one.
    pub(super) fn log_clock_skew(&self, member: &MemberConfig, member_micros: u64) {
        let Err(skew) = check_clock_skew(member_micros) else { return };
        let should_log =
            self.skew_throttle.lock().is_ok_and(|mut throttle| throttle.should_log(now(), &skew.to_string()));
        if should_log {
            tracing::warn!(%member, reason = %skew, event = "clock_skew", "clock skew detected");
        }
    }
}

/// Fails if the other member's wall clock, in Unix microseconds, is skewed.
pub(super) fn check_clock_skew(member_micros: u64) -> Result<()> {
    let local_micros = wall_micros();
    let skew = Duration::from_micros(local_micros.abs_diff(member_micros));
    if skew < CLOCK_SKEW_WARNING {
        return Ok(());
    }

    let seconds = skew.as_secs();
    let direction = if member_micros > local_micros { "ahead of" } else { "behind" };
    Err(Error::other(format!("the member's clock is {seconds} s {direction} this node's; synchronise both with NTP")))
}
