//! A node's clocks, which drift from the true time, stop and step back. An argument `time` is the true time.

use std::time::Duration;

use vipcast_base::time::Instant;
use vipcast_ownership_core::election::record::MicroTime;

/// The wall clock at the simulation's time zero, in Unix microseconds.
const EPOCH: i64 = 1_790_000_000_000_000;
const MILLION: u64 = 1_000_000;
/// No run lasts this long. Later deadlines are cut to it, so that their conversion cannot overflow.
const HORIZON: Duration = Duration::from_secs(3600);

#[derive(Clone)]
pub(super) struct Clock {
    /// What CLOCK_BOOTTIME shows at `running_since`.
    base: Instant,
    /// It is in the future while the clock is stopped.
    running_since: Instant,
    /// The microseconds that the clock counts in a true second.
    rate: u64,
    /// How far the wall clock is ahead.
    pub(super) wall_offset_micros: i64,
}

impl Clock {
    pub(super) const fn new(time: Instant, drift_ppm: i64, wall_offset_micros: i64) -> Self {
        Self { base: time, running_since: time, rate: MILLION.saturating_add_signed(drift_ppm), wall_offset_micros }
    }

    /// What CLOCK_BOOTTIME shows.
    pub(super) fn now(&self, time: Instant) -> Instant {
        self.base + Duration::from_nanos(nanos(time - self.running_since) * self.rate / MILLION)
    }

    pub(super) fn wall(&self, time: Instant) -> MicroTime {
        MicroTime(EPOCH + i64::try_from(time.since_boot().as_micros()).unwrap() + self.wall_offset_micros)
    }

    /// The true time at which CLOCK_BOOTTIME reaches `deadline`, unless it stops.
    pub(super) fn time_of(&self, deadline: Instant) -> Instant {
        self.running_since + Duration::from_nanos((nanos(deadline - self.base) * MILLION).div_ceil(self.rate))
    }

    /// Stops CLOCK_BOOTTIME until `end`.
    pub(super) fn stop(&mut self, time: Instant, end: Instant) {
        self.base = self.now(time);
        self.running_since = self.running_since.max(end);
    }
}

fn nanos(duration: Duration) -> u64 {
    duration.min(HORIZON).as_nanos().try_into().unwrap()
}
