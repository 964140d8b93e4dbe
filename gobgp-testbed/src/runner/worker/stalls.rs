//! Measures how long the machine stalls during a scenario, which tells a starved scenario from one that failed.
//!
//! Sentinel threads run in the worker's session and control group, so they wait for the same CPU time as the scenario's
//! programs. None of them depends on vipcast.

use std::collections::VecDeque;
use std::fs::{self, File};
use std::os::unix::fs::FileExt;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering};
use std::time::Duration;
use std::{fmt, thread};

use anyhow::{Context, Result, anyhow};
use rustix::net::{AddressFamily, RecvFlags, SendFlags, SocketFlags, SocketType, recv, send, socket_with};

use crate::clock;
use crate::outcome::STALL_PREFIX;

/// How long a sentinel sleeps between two samples.
const INTERVAL: Duration = Duration::from_millis(50);
/// The delays within this time add up, so that a CPU quota counts like one long pause.
const WINDOW: Duration = Duration::from_secs(1);
/// The shortest stall that starves a scenario. A node that stops for this long may rightly lose its addresses.
const LIMIT: Duration = Duration::from_millis(400);
/// The unit of the times in /proc/stat.
const TICK: Duration = Duration::from_millis(10);

/// What a scenario's programs can be kept waiting for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Resource {
    /// A CPU, after a sleep has ended.
    Cpu,
    /// The hypervisor. It can stop one virtual CPU while the other sentinels run on another.
    Steal,
    /// The kernel's RTNL lock, which the address and route changes of all network namespaces share.
    Rtnl,
    /// A write to the file system that holds the logs.
    Disk,
}

/// Takes one sample: how long it has waited for a resource.
type Sampler = Box<dyn FnMut() -> Result<Duration> + Send>;

impl Resource {
    const ALL: [Self; 4] = [Self::Cpu, Self::Steal, Self::Rtnl, Self::Disk];

    /// Each call of the sampler takes at least [`INTERVAL`].
    fn sampler(self, dir: &Path) -> Result<Sampler> {
        match self {
            Self::Cpu => Ok(Box::new(|| {
                let start = clock::now();
                thread::sleep(INTERVAL);
                Ok(clock::since(start).saturating_sub(INTERVAL))
            })),
            Self::Steal => steal_sampler(),
            Self::Rtnl => rtnl_sampler(),
            Self::Disk => {
                let file = File::create(dir.join("sentinel"))?;
                Ok(timed(move || Ok(file.write_all_at(b"\n", 0)?)))
            }
        }
    }
}

impl fmt::Display for Resource {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Cpu => "CPU",
            Self::Steal => "steal time",
            Self::Rtnl => "RTNL lock",
            Self::Disk => "disk",
        })
    }
}

/// Samples the duration of `operation`.
fn timed(operation: impl Fn() -> Result<()> + Send + 'static) -> Sampler {
    Box::new(move || {
        thread::sleep(INTERVAL);
        let start = clock::now();
        operation()?;
        Ok(clock::since(start))
    })
}

/// Asks to change nothing on an interface that does not exist. The kernel takes the lock before it refuses that.
fn rtnl_sampler() -> Result<Sampler> {
    // From linux/rtnetlink.h and linux/netlink.h.
    const RTM_SETLINK: u16 = 19;
    const NLM_F_REQUEST: u16 = 1;
    const LENGTH: u32 = 32;

    // A `struct nlmsghdr` without sequence number and port, and a `struct ifinfomsg` with only an index.
    let header = [&LENGTH.to_ne_bytes()[..], &RTM_SETLINK.to_ne_bytes(), &NLM_F_REQUEST.to_ne_bytes(), &[0; 8]];
    let link = [&[0; 4][..], &i32::MAX.to_ne_bytes(), &[0; 8]];
    let request = [header.concat(), link.concat()].concat();

    let socket = socket_with(AddressFamily::NETLINK, SocketType::RAW, SocketFlags::CLOEXEC, None)?;
    Ok(timed(move || {
        send(&socket, &request, SendFlags::empty())?;
        recv(&socket, &mut [0; 64], RecvFlags::empty())?;
        Ok(())
    }))
}

/// Samples the steal time of the CPU that has lost most.
fn steal_sampler() -> Result<Sampler> {
    let read = || steal_ticks(&fs::read_to_string("/proc/stat")?);
    let mut previous = read()?;
    Ok(Box::new(move || {
        thread::sleep(INTERVAL);
        let current = read()?;
        let increases = current.iter().zip(&previous).map(|(current, previous)| current.saturating_sub(*previous));
        let ticks = increases.max().unwrap_or_default();
        previous = current;
        Ok(TICK * u32::try_from(ticks)?)
    }))
}

/// The steal time of each CPU in the text of /proc/stat.
fn steal_ticks(stat: &str) -> Result<Vec<u64>> {
    const STEAL_COLUMN: usize = 8;

    // The first line has the totals.
    let cpus = stat.lines().skip(1).take_while(|line| line.starts_with("cpu"));
    cpus.map(|line| Ok(line.split_whitespace().nth(STEAL_COLUMN).context("no steal time")?.parse()?)).collect()
}

/// The most time that was lost within one [`WINDOW`]. A longer delay counts in full.
#[derive(Debug, Default)]
struct WorstStall {
    /// The delays of the current window, each after the time at which it ended.
    recent: VecDeque<(Duration, Duration)>,
    length: Duration,
    ended_at: Duration,
}

impl WorstStall {
    fn record(&mut self, now: Duration, delay: Duration) {
        self.recent.retain(|(ended_at, _)| now < *ended_at + WINDOW);
        self.recent.push_back((now, delay));
        let length = self.recent.iter().map(|(_, delay)| *delay).sum();
        if length > self.length {
            self.length = length;
            self.ended_at = now;
        }
    }
}

/// The worst stall of each resource during one scenario.
#[derive(Debug)]
pub(super) struct Stalls {
    worst: Vec<(Resource, WorstStall)>,
    ended_at: Duration,
}

impl Stalls {
    /// Runs `scenario` beside the sentinels, which write to a file in `dir`. A stall that outlasts it is awaited.
    pub(super) fn during<T>(dir: &Path, scenario: impl FnOnce() -> T) -> Result<(T, Self)> {
        let samplers: Vec<Sampler> =
            Resource::ALL.iter().map(|resource| resource.sampler(dir)).collect::<Result<_>>()?;
        let is_over = &AtomicBool::new(false);
        thread::scope(|scope| {
            // Dropping the guard also stops the sentinels if the scenario panics.
            let guard = SetOnDrop(is_over);
            let sentinels: Vec<_> =
                samplers.into_iter().map(|sampler| scope.spawn(move || watch(sampler, is_over))).collect();
            let result = scenario();
            let ended_at = clock::now();
            drop(guard);

            let mut worst = Vec::new();
            for (resource, sentinel) in Resource::ALL.into_iter().zip(sentinels) {
                let stall = sentinel.join().map_err(|_| anyhow!("a sentinel panicked"))?;
                worst.push((resource, stall.with_context(|| format!("failed to measure stalls ({resource})"))?));
            }
            Ok((result, Self { worst, ended_at }))
        })
    }

    /// Whether a stall was long enough to fail a correct program.
    pub(super) fn is_starved(&self) -> bool {
        self.worst.iter().any(|(_, stall)| stall.length >= LIMIT)
    }
}

impl fmt::Display for Stalls {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut figures = Vec::new();
        for (resource, stall) in &self.worst {
            let mut figure = format!("{resource} {} ms", stall.length.as_millis());
            if stall.length >= LIMIT {
                let age = self.ended_at.saturating_sub(stall.ended_at);
                figure += &format!(" ({:.1} s before the end)", age.as_secs_f64());
            }
            figures.push(figure);
        }
        let prefix = if self.is_starved() { STALL_PREFIX } else { "no stall: " };
        write!(f, "{prefix}{}", figures.join(", "))
    }
}

struct SetOnDrop<'a>(&'a AtomicBool);

impl Drop for SetOnDrop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}

/// The main function of a sentinel.
fn watch(mut sampler: Sampler, is_over: &AtomicBool) -> Result<WorstStall> {
    let mut worst = WorstStall::default();
    while !is_over.load(Ordering::Relaxed) {
        let delay = sampler()?;
        worst.record(clock::now(), delay);
    }
    Ok(worst)
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The stalls of a scenario whose CPU sentinel was late by these numbers of milliseconds.
    fn after(delays: &[u64]) -> Stalls {
        let mut worst = WorstStall::default();
        let mut now = Duration::ZERO;
        for delay in delays.iter().copied().map(Duration::from_millis) {
            now += INTERVAL + delay;
            worst.record(now, delay);
        }
        Stalls { worst: vec![(Resource::Cpu, worst)], ended_at: now }
    }

    #[test]
    fn a_pause_or_a_quota_starves_a_scenario_and_a_busy_machine_does_not() {
        let pause = after(&[0, 3000, 0, 0]);
        let quota = after(&[50; 10]);
        let busy = after(&[10; 1000]);
        let expected = [
            "machine stalled: CPU 3000 ms (0.1 s before the end)",
            "machine stalled: CPU 500 ms (0.0 s before the end)",
            "no stall: CPU 170 ms",
        ];
        assert_eq!([pause, quota, busy].map(|stalls| stalls.to_string()), expected);
    }

    #[test]
    fn steal_time_is_read_for_each_cpu() {
        let stat = "cpu  2 2 2 2 2 2 2 30 0 0\ncpu0 1 1 1 1 1 1 1 10 0 0\ncpu1 1 1 1 1 1 1 1 20 0 0\nintr 5 0\n";
        assert_eq!(steal_ticks(stat).unwrap(), [10, 20]);
    }
}
