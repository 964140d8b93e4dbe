//! Logs the netlink calls that block.
//!
//! The kernel handles a request within the call that sends it, and each part of a dump within the call that reads it.
//! Timing the calls therefore finds a wait for a kernel lock, but not a dump that is merely long.

use std::sync::{LazyLock, Mutex, PoisonError};
use std::time::Duration;

use vipcast_base::time::{Instant, LogThrottle};
use vipcast_runtime::clock;

/// A call normally takes milliseconds.
const LIMIT: Duration = Duration::from_secs(1);

/// One lock delays the calls of all threads, so they share the rate limit.
static THROTTLE: LazyLock<Mutex<LogThrottle>> = LazyLock::new(Mutex::default);

/// Makes a call on a netlink socket, and logs a warning afterwards if it was slow.
pub(crate) fn timed<T>(call: impl FnOnce() -> T) -> T {
    let started_at = clock::now();
    let result = call();
    log_if_slow(&THROTTLE, started_at, clock::now());
    result
}

fn log_if_slow(throttle: &Mutex<LogThrottle>, started_at: Instant, now: Instant) {
    let duration = now - started_at;
    if duration <= LIMIT {
        return;
    }

    let mut throttle = throttle.lock().unwrap_or_else(PoisonError::into_inner);
    if throttle.should_log(now, "slow") {
        // The call has ended, so the next slow one is a new failure.
        throttle.settle();
        tracing::warn!(
            seconds = duration.as_secs_f64(),
            event = "netlink_slow",
            "a netlink request was slow, which delays failovers; look for a driver or a program that holds the \
             kernel's RTNL lock"
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_runtime::captured_log::CapturedLog;

    #[test]
    fn a_call_of_over_a_second_is_logged_at_most_once_a_minute() {
        let log = CapturedLog::start();
        let throttle = Mutex::default();
        let at = |millis| Instant::from_boot(Duration::from_millis(millis));
        for (start, end) in [(0, 1000), (1000, 2500), (3000, 9000), (60_000, 62_499), (60_500, 62_500)] {
            log_if_slow(&throttle, at(start), at(end));
        }
        assert_eq!(log.values("netlink_slow", "seconds"), ["1.5", "2.0"]);
        assert_eq!(log.values("netlink_slow", "level"), ["WARN", "WARN"]);
    }
}
