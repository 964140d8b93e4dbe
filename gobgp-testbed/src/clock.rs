//! The testbed's clock. Like vipcast it uses CLOCK_BOOTTIME, which all processes and network namespaces share.

use std::time::Duration;

use anyhow::{Context, Result};
use jiff::Timestamp;
use rustix::time::{ClockId, clock_gettime};

/// Time since boot.
#[must_use]
pub fn now() -> Duration {
    read(ClockId::Boottime)
}

/// Time since the Unix epoch, for comparison with the timestamps in logs and Leases.
#[must_use]
pub fn wall() -> Duration {
    read(ClockId::Realtime)
}

fn read(clock: ClockId) -> Duration {
    let time = clock_gettime(clock);
    Duration::new(u64::try_from(time.tv_sec).unwrap_or(0), u32::try_from(time.tv_nsec).unwrap_or(0))
}

/// Time elapsed since `start`, a value of [`now`].
#[must_use]
pub fn since(start: Duration) -> Duration {
    now().saturating_sub(start)
}

/// Parses an RFC 3339 timestamp into the time since the Unix epoch.
///
/// # Errors
/// If the timestamp is invalid.
pub fn parse(text: &str) -> Result<Duration> {
    let time: Timestamp = text.parse().with_context(|| format!("{text:?} is not a time"))?;
    Ok(Duration::from_micros(u64::try_from(time.as_microsecond())?))
}

/// Converts a wall-clock time from a log or packet capture to the time since boot.
#[must_use]
pub fn from_wall(since_epoch: Duration) -> Duration {
    (now() + since_epoch).saturating_sub(wall())
}

/// Parses an RFC 3339 timestamp into the time since boot.
///
/// # Errors
/// If the timestamp is invalid.
pub fn from_text(text: &str) -> Result<Duration> {
    parse(text).map(from_wall)
}

/// A duration in fractional milliseconds.
pub(crate) fn as_millis(time: Duration) -> f64 {
    time.as_secs_f64() * 1000.0
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_rfc3339_timestamps() {
        // The expected values are from `date -u -d ... +%s`.
        let timestamps = ["1970-01-01T00:00:00Z", "2000-02-29T12:00:00.5Z", "2026-11-21T10:41:02.123456Z"];
        let expected = [(0, 0), (951_825_600, 500_000_000), (1_795_257_662, 123_456_000)];
        let parsed = timestamps.map(|text| parse(text).ok());
        assert_eq!(parsed, expected.map(|(secs, nanos)| Some(Duration::new(secs, nanos))));
        assert!(parse("Sat Nov 21").is_err());
    }

    #[test]
    fn converts_wall_clock_time_to_boot_time() {
        assert!(from_wall(wall()).abs_diff(now()) < Duration::from_secs(1));
    }
}
