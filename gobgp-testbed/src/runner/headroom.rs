//! Delays the start of a scenario while the CPUs are busy, so that a slower machine runs fewer scenarios at once.

use std::fs;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::sync::{Mutex, PoisonError};
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};

/// How long the load is measured. It is also the minimum time between two starts that need headroom.
const SAMPLE_TIME: Duration = Duration::from_millis(300);
/// The share of the CPU time that must be spare.
const MIN_SPARE_PERCENT: u64 = 20;

/// Admits the scenarios of one phase.
#[derive(Debug)]
pub(super) struct Headroom {
    /// This many scenarios may run at any load, so that other programs cannot stop the test.
    cpus: usize,
    running: AtomicUsize,
    /// Held while a worker waits, so that one measurement admits one scenario.
    turn: Mutex<()>,
}

impl Headroom {
    pub(super) const fn new(cpus: usize) -> Self {
        Self { cpus, running: AtomicUsize::new(0), turn: Mutex::new(()) }
    }

    /// Waits until there is room for another scenario, and runs it.
    pub(super) fn run<T>(&self, scenario: impl FnOnce() -> Result<T>) -> Result<T> {
        let turn = self.turn.lock().unwrap_or_else(PoisonError::into_inner);
        while self.running.load(Ordering::Relaxed) >= self.cpus && !has_spare_time()? {}
        self.running.fetch_add(1, Ordering::Relaxed);
        drop(turn);

        let result = scenario();
        self.running.fetch_sub(1, Ordering::Relaxed);
        result
    }
}

/// Measures the load for [`SAMPLE_TIME`].
fn has_spare_time() -> Result<bool> {
    let read = || CpuTime::parse(&fs::read_to_string("/proc/stat")?).context("failed to parse /proc/stat");
    let before = read()?;
    sleep(SAMPLE_TIME);
    Ok(read()?.has_spare_since(before))
}

/// The time of all CPUs since boot, in ticks.
#[derive(Debug, Clone, Copy)]
struct CpuTime {
    /// Idle, or used at a low priority, as by the simulation that runs beside the scenarios.
    spare: u64,
    busy: u64,
}

impl CpuTime {
    fn parse(stat: &str) -> Option<Self> {
        let columns = stat.lines().next()?.split_whitespace().skip(1);
        let ticks: Vec<u64> = columns.map_while(|column| column.parse().ok()).collect();
        let [user, nice, system, idle, iowait, irq, softirq, steal] = *ticks.first_chunk()?;
        Some(Self { spare: nice + idle + iowait, busy: user + system + irq + softirq + steal })
    }

    const fn has_spare_since(self, earlier: Self) -> bool {
        let spare = self.spare.saturating_sub(earlier.spare);
        let busy = self.busy.saturating_sub(earlier.busy);
        spare * 100 >= (spare + busy) * MIN_SPARE_PERCENT
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn idle_and_low_priority_time_is_spare_and_steal_time_is_not() {
        let boot = CpuTime::parse("cpu  0 0 0 0 0 0 0 0 0 0\ncpu0 0").unwrap();
        let has_spare = |stat| CpuTime::parse(stat).unwrap().has_spare_since(boot);
        assert!(has_spare("cpu  60 0 20 20 0 0 0 0 0 0"));
        assert!(has_spare("cpu  60 20 20 0 0 0 0 0 0 0"));
        assert!(!has_spare("cpu  61 0 20 19 0 0 0 0 0 0"));
        assert!(!has_spare("cpu  30 0 10 10 0 0 0 50 0 0"));
    }
}
