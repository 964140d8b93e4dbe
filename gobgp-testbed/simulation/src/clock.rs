//! Simulated time, and the nodes' clocks, which differ from it by an offset, a drift and pauses.

use std::time::Duration;

use vipcast::election::elector::Moment;
use vipcast::election::record::MicroTime;
use vipcast::time::Instant;

/// Simulated time, in milliseconds since the start.
pub(crate) type Ms = i64;

/// The wall clock at the start of the simulation, in Unix microseconds.
const EPOCH: i64 = 1_700_000_000_000_000;

pub(crate) const MICROS_PER_MS: i64 = 1000;
const MILLION: i64 = 1_000_000;

/// CLOCK_BOOTTIME and the wall clock of one node. The argument `now` is always the simulated time.
#[derive(Clone, Debug)]
pub(crate) struct Clock {
    /// The node's time since boot at `running_since`. From then on it advances at its own rate.
    base_micros: i64,
    /// The end of the last pause. It is in the future while the clock is stopped.
    running_since: Ms,
    /// The drift, in parts per million.
    drift_ppm: i64,
    /// How far the wall clock is ahead of the true time.
    pub wall_offset_micros: i64,
}

impl Clock {
    pub(crate) fn new(uptime_micros: i64, drift_ppm: i64, wall_offset_micros: i64) -> Self {
        Self { base_micros: uptime_micros, running_since: 0, drift_ppm, wall_offset_micros }
    }

    fn uptime_micros(&self, now: Ms) -> i64 {
        let elapsed = (now - self.running_since).max(0);
        let drift_micros = elapsed * MICROS_PER_MS * self.drift_ppm / MILLION;
        self.base_micros + elapsed * MICROS_PER_MS + drift_micros
    }

    /// What CLOCK_BOOTTIME shows.
    pub(crate) fn now(&self, now: Ms) -> Instant {
        Instant::from_boot(Duration::from_micros(u64::try_from(self.uptime_micros(now)).unwrap_or(0)))
    }

    pub(crate) fn moment(&self, now: Ms) -> Moment {
        Moment { now: self.now(now), wall: self.wall(now) }
    }

    pub(crate) fn wall(&self, now: Ms) -> MicroTime {
        wall_time(now, self.wall_offset_micros)
    }

    /// The wall clock in Unix microseconds, from which the members derive versions and rounds.
    pub(crate) fn wall_micros(&self, now: Ms) -> u64 {
        u64::try_from(self.wall(now).0).unwrap_or(0)
    }

    /// The simulated time by which this clock has passed `deadline`, unless it stops. It is never before `now`.
    pub(crate) fn simulated_time_of(&self, deadline: Instant, now: Ms) -> Ms {
        let deadline_micros = i64::try_from(deadline.since_boot().as_micros()).unwrap_or(i64::MAX);
        let local_micros = deadline_micros - self.base_micros;
        // Removes the drift and converts to milliseconds. The extra one makes up for rounding down.
        let elapsed = local_micros.saturating_mul(MILLION / MICROS_PER_MS).div_euclid(MILLION + self.drift_ppm) + 1;
        now.max(self.running_since + elapsed)
    }

    /// Stops CLOCK_BOOTTIME until `end`.
    pub(crate) fn stop(&mut self, now: Ms, end: Ms) {
        self.base_micros = self.uptime_micros(now);
        self.running_since = self.running_since.max(end);
    }

    /// Whether it has run without interruption since `since`.
    pub(crate) fn has_run_since(&self, since: Ms) -> bool {
        self.running_since <= since
    }
}

/// What a wall clock with this offset shows. Wall clocks do not drift.
pub(crate) fn wall_time(now: Ms, offset_micros: i64) -> MicroTime {
    MicroTime(EPOCH + now * MICROS_PER_MS + offset_micros)
}

/// The inverse of [`millis`]. A negative time becomes zero.
pub(crate) fn to_duration(time: Ms) -> Duration {
    Duration::from_millis(u64::try_from(time).unwrap_or(0))
}

pub(crate) fn millis(duration: Duration) -> Ms {
    Ms::try_from(duration.as_millis()).unwrap_or(Ms::MAX)
}
