//! Medians, extremes and unit conversions for the benchmarks' results.
//!
//! For an even number of samples, the median is the upper of the two middle ones, so it is always a measured value.

use std::time::Duration;

use crate::clock::as_millis;

/// The statistics of one series of samples. `best` is the smallest value and `worst` the largest.
#[derive(Debug, Clone, Copy, PartialEq)]
pub(super) struct Summary {
    pub runs: usize,
    pub median: f64,
    pub best: f64,
    pub worst: f64,
}

impl Summary {
    /// Returns `None` if there are no samples.
    pub(super) fn of(mut samples: Vec<f64>) -> Option<Self> {
        samples.sort_by(f64::total_cmp);
        let median = *samples.get(samples.len() / 2)?;
        Some(Self { runs: samples.len(), median, best: *samples.first()?, worst: *samples.last()? })
    }
}

/// The median and the maximum; `None` without samples.
pub(super) fn median_and_worst(mut times: Vec<Duration>) -> Option<(Duration, Duration)> {
    times.sort_unstable();
    Some((*times.get(times.len() / 2)?, *times.last()?))
}

/// The milliseconds between two values of [`crate::clock::now`], saturating at zero.
pub(super) fn millis_between(from: Duration, to: Duration) -> f64 {
    as_millis(to.saturating_sub(from))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn even_count_median_is_upper_value() {
        let summary = Summary::of(vec![4.0, 1.0, 3.0, 2.0]);
        assert_eq!(summary, Some(Summary { runs: 4, median: 3.0, best: 1.0, worst: 4.0 }));
    }
}
