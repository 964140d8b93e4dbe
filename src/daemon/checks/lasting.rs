//! Holds back what may be a normal step, such as a start or a rollout, until it has lasted. Performs no I/O.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use vipcast_base::time::Instant;

/// A longer gap between two samples is a stall of this process, in which nothing was observed.
const MAX_GAP: Duration = Duration::from_secs(5);

/// Measures for how long each fault has been observed without interruption.
pub(super) struct Lasting<K> {
    delay: Duration,
    observed_for: BTreeMap<K, Duration>,
    sampled_at: Option<Instant>,
}

impl<K: Clone + Ord> Lasting<K> {
    pub(super) const fn new(delay: Duration) -> Self {
        Self { delay, observed_for: BTreeMap::new(), sampled_at: None }
    }

    /// Records the current `faults`, and returns those that have lasted.
    pub(super) fn sample(&mut self, now: Instant, faults: impl IntoIterator<Item = K>) -> BTreeSet<K> {
        let elapsed = self.sampled_at.map_or(Duration::ZERO, |at| MAX_GAP.min(now - at));
        self.sampled_at = Some(now);

        let before = std::mem::take(&mut self.observed_for);
        for fault in faults {
            let time = before.get(&fault).map_or(Duration::ZERO, |time| *time + elapsed);
            self.observed_for.insert(fault, time);
        }
        self.observed_for.iter().filter(|(_, time)| **time >= self.delay).map(|(fault, _)| fault.clone()).collect()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn neither_an_interruption_nor_a_stall_counts() {
        let mut lasting = Lasting::new(Duration::from_secs(8));
        let mut sample = |seconds, faults: &str| {
            String::from_iter(lasting.sample(Instant::from_boot(Duration::from_secs(seconds)), faults.chars()))
        };
        assert_eq!([sample(0, "ab"), sample(4, "a"), sample(8, "ab"), sample(9, "b")], ["", "", "a", ""]);
        assert_eq!([sample(100, "b"), sample(102, "b")], ["", "b"]);
    }
}
