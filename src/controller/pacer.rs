//! Limits the share of time spent on passes over all Services. Performs no I/O.

use std::time::Duration;

use crate::base::time::Instant;

/// In a long series of changes, passes start this many times their duration apart. Each also causes work in the tasks
/// that read its result.
const FACTOR: u32 = 10;
/// The number of passes that may follow each other without a pause.
const BURST: u32 = 4;
/// The longest pause. A pass also appears long if the process was paused during it.
const MAX_PAUSE: Duration = Duration::from_secs(1);

/// The earliest time of the next pass. It follows the measured duration of passes, so it adapts to the number of
/// Services and to a node that is short of CPU.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Pacer(Instant);

impl Pacer {
    pub(crate) const fn new() -> Self {
        Self(Instant::from_boot(Duration::ZERO))
    }

    /// Records a pass.
    pub(crate) fn record(&mut self, start: Instant, end: Instant) {
        let pause = (end.saturating_since(start) * FACTOR).min(MAX_PAUSE);
        // Idle time earns credit for at most one burst.
        let base = self.0.max(start.saturating_sub(pause * BURST));
        self.0 = (base + pause).min(end + MAX_PAUSE);
    }

    pub(crate) const fn end(self) -> Instant {
        self.0
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The start times in milliseconds of passes that take this long and run as early as they may.
    fn starts(millis: u64) -> Vec<u128> {
        let mut pacer = Pacer::new();
        let first = Instant::from_boot(Duration::from_secs(100));
        let mut now = first;
        let pass = |_| {
            let start = now.max(pacer.end());
            now = start + Duration::from_millis(millis);
            pacer.record(start, now);
            start.saturating_since(first).as_millis()
        };
        (0..8).map(pass).collect()
    }

    #[test]
    fn a_few_passes_run_at_once_and_a_series_takes_a_tenth_of_the_time() {
        assert_eq!(starts(10), [0, 10, 20, 30, 40, 100, 200, 300]);
    }

    #[test]
    fn a_pause_lasts_at_most_a_second() {
        assert_eq!(starts(500), [0, 500, 1000, 1500, 2000, 2500, 3000, 3500]);
        assert_eq!(starts(200), [0, 200, 400, 600, 800, 1000, 2000, 3000]);
    }
}
