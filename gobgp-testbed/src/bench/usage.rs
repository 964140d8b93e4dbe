//! Measures resource use: the CPU time and memory of a process, and the request rate of the API servers.

use std::collections::BTreeMap;
use std::thread::sleep;
use std::time::Duration;

use anyhow::Result;

use super::TIMEOUT;
use crate::cluster::Cluster;
use crate::lab::node_numbers;
use crate::process::Process;
use crate::{clock, wait};

/// The usual window for the CPU use of an idle process.
pub(super) const CPU_WINDOW: Duration = Duration::from_secs(20);
/// The interval between samples. It is short enough to see idle threads, which exit after 10 s.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// Waits for `window`, and returns the CPU use of each process during it, in percent of one core.
pub(super) fn cpu_percents(processes: &[&Process], window: Duration) -> Result<Vec<f64>> {
    let start = clock::now();
    let mut meters: Vec<CpuMeter> = processes.iter().map(|process| CpuMeter::new(process)).collect::<Result<_>>()?;
    while clock::since(start) < window {
        sleep(SAMPLE_INTERVAL);
        for meter in &mut meters {
            meter.sample()?;
        }
    }

    let elapsed = clock::since(start).as_secs_f64();
    Ok(meters.iter().map(|meter| meter.total().as_secs_f64() / elapsed * 100.0).collect())
}

/// [`cpu_percents`] for one process.
pub(super) fn cpu_percent(process: &Process, window: Duration) -> Result<f64> {
    Ok(cpu_percents(&[process], window)?.into_iter().sum())
}

/// The resident memory of a process in KiB.
pub(super) fn resident_kib(process: &Process) -> Result<f64> {
    Ok(f64::from(u32::try_from(process.resident_kib()?)?))
}

/// The resident memory of a process in units of 10^6 bytes.
pub(super) fn resident_megabytes(process: &Process) -> Result<f64> {
    Ok(resident_kib(process)? * 1.024 / 1000.0)
}

/// Measures the CPU time of a process, including threads that have exited.
pub(super) struct CpuMeter<'a> {
    process: &'a Process,
    /// The CPU time of each thread at the start.
    initial_cpu_times: BTreeMap<String, Duration>,
    /// The latest CPU time of each thread that any sample has seen.
    latest_cpu_times: BTreeMap<String, Duration>,
}

impl<'a> CpuMeter<'a> {
    pub(super) fn new(process: &'a Process) -> Result<Self> {
        let initial_cpu_times = process.cpu_by_thread()?;
        Ok(Self { process, latest_cpu_times: initial_cpu_times.clone(), initial_cpu_times })
    }

    fn sample(&mut self) -> Result<()> {
        self.latest_cpu_times.extend(self.process.cpu_by_thread()?);
        Ok(())
    }

    /// The CPU time since the start.
    pub(super) fn read(&mut self) -> Result<Duration> {
        self.sample()?;
        Ok(self.total())
    }

    /// The CPU time from the start to the latest sample.
    fn total(&self) -> Duration {
        let initial: Duration = self.initial_cpu_times.values().sum();
        let latest: Duration = self.latest_cpu_times.values().sum();
        latest.saturating_sub(initial)
    }
}

/// The total request count of all API servers at one point in time.
pub(super) struct RequestCounts {
    at: Duration,
    count: u64,
}

impl RequestCounts {
    pub(super) fn now(cluster: &Cluster) -> Result<Self> {
        let at = clock::now();
        let mut count = 0;
        for number in node_numbers() {
            let api = cluster.api(number)?;
            count += wait::until("an API server's counters", TIMEOUT, || api.request_count())?;
        }
        Ok(Self { at, count })
    }

    /// The request rate since this sample, including the benchmark's own requests.
    pub(super) fn per_second(&self, cluster: &Cluster) -> Result<f64> {
        let now = Self::now(cluster)?;
        let requests = u32::try_from(now.count - self.count)?;
        Ok(f64::from(requests) / (now.at - self.at).as_secs_f64())
    }
}
