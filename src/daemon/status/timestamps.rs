//! Wall-clock timestamps, for display only. Pure.

use std::fmt;
use std::time::Duration;

use jiff::Timestamp;

use vipcast_base::time::Instant;

/// The current monotonic and wall-clock time.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Moment {
    /// The monotonic time.
    pub(crate) now: Instant,
    /// Since 1970-01-01 UTC.
    pub(crate) wall: Duration,
}

impl Moment {
    /// Converts `at` to wall-clock time, using the current offset between the clocks.
    #[must_use]
    pub(crate) fn wall_at(&self, at: Instant) -> Duration {
        self.wall.saturating_sub(self.now - at)
    }
}

/// Displays a UTC time in RFC 3339 format with milliseconds: `2026-11-21T16:10:54.000Z`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Utc(pub(crate) Duration);

impl fmt::Display for Utc {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let millis = i64::try_from(self.0.as_millis()).unwrap_or_default();
        write!(f, "{:.3}", Timestamp::from_millisecond(millis).unwrap_or_default())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_time_is_written_in_utc() {
        // By `date -u --date=@…`.
        let cases = [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399, "2000-02-28T23:59:59.000Z"),
            (951_868_800, "2000-03-01T00:00:00.000Z"),
            (1_709_164_800, "2024-02-29T00:00:00.000Z"),
            (1_795_277_454, "2026-11-21T16:10:54.000Z"),
            (4_107_542_400, "2100-03-01T00:00:00.000Z"),
        ];
        for (seconds, text) in cases {
            assert_eq!(Utc(Duration::from_secs(seconds)).to_string(), text);
        }
        assert_eq!(Utc(Duration::from_millis(1_795_277_454_070)).to_string(), "2026-11-21T16:10:54.070Z");
    }

    #[test]
    fn an_age_is_the_same_on_both_clocks() {
        let moment = Moment { now: Instant::from_boot(Duration::from_secs(50)), wall: Duration::from_secs(1000) };
        let wall_at = |secs| moment.wall_at(Instant::from_boot(Duration::from_secs(secs)));
        assert_eq!([wall_at(20), wall_at(50), wall_at(60)].map(|wall| wall.as_secs()), [970, 1000, 1000]);
    }
}
