//! The standard Prometheus process metrics. The `prometheus` crate's collector would add five dependencies.

use std::fs;
use std::sync::LazyLock;

use rustix::param::{clock_ticks_per_second, page_size};
use rustix::process::{Resource, getrlimit};

use super::metrics::{Scrape, from_u64, from_usize};
use vipcast_runtime::clock::{now, wall};

/// The boot time in seconds since the Unix epoch. It is computed once, so that a clock step does not look like a
/// restart of the process.
static BOOT_TIME: LazyLock<f64> = LazyLock::new(|| wall().as_secs_f64() - now().since_boot().as_secs_f64());

/// Adds the process metrics, if `/proc` is available.
pub(super) fn add(scrape: &Scrape) {
    let stat = fs::read_to_string("/proc/self/stat").unwrap_or_default();
    let Some(Stat { user_ticks, system_ticks, threads, start_ticks, virtual_bytes, resident_pages }) =
        parse_stat(&stat)
    else {
        return;
    };
    let ticks_per_second = from_u64(clock_ticks_per_second());
    let page_size = from_usize(page_size());

    let cpu_seconds = (user_ticks + system_ticks) / ticks_per_second;
    scrape.scalar_counter("process_cpu_seconds_total", "Total user and system CPU time spent in seconds.", cpu_seconds);

    let open_fds = fs::read_dir("/proc/self/fd").map_or(0, Iterator::count);
    let max_fds = getrlimit(Resource::Nofile).current.map_or(f64::INFINITY, from_u64);
    scrape.scalar_gauge("process_open_fds", "Number of open file descriptors.", from_usize(open_fds));
    scrape.scalar_gauge("process_max_fds", "Maximum number of open file descriptors.", max_fds);

    scrape.scalar_gauge("process_virtual_memory_bytes", "Virtual memory size in bytes.", virtual_bytes);
    scrape.scalar_gauge("process_resident_memory_bytes", "Resident memory size in bytes.", resident_pages * page_size);
    scrape.scalar_gauge("process_threads", "Number of OS threads in the process.", threads);

    let help = "Start time of the process since unix epoch in seconds.";
    scrape.scalar_gauge("process_start_time_seconds", help, *BOOT_TIME + start_ticks / ticks_per_second);
}

/// The fields of proc_pid_stat(5) that the metrics need. Times are in clock ticks.
#[derive(Debug, PartialEq)]
struct Stat {
    user_ticks: f64,
    system_ticks: f64,
    threads: f64,
    /// When the process started, counted from boot.
    start_ticks: f64,
    virtual_bytes: f64,
    resident_pages: f64,
}

fn parse_stat(stat: &str) -> Option<Stat> {
    // The fields are numbered as in the manual. Field 2, the name, may contain any character, so `rest` starts with
    // field 3.
    let (_, rest) = stat.rsplit_once(") ")?;
    let fields: Vec<&str> = rest.split_whitespace().collect();
    let field = |number: usize| fields.get(number - 3)?.parse::<f64>().ok();
    Some(Stat {
        user_ticks: field(14)?,
        system_ticks: field(15)?,
        threads: field(20)?,
        start_ticks: field(22)?,
        virtual_bytes: field(23)?,
        resident_pages: field(24)?,
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_process_name_may_contain_spaces() {
        let stat = "7 (a) b) S 1 7 7 0 -1 4194560 831 0 0 0 14 15 0 0 20 0 20 0 22 23 24 18446744073709551615 1";
        assert_eq!(
            parse_stat(stat),
            Some(Stat {
                user_ticks: 14.0,
                system_ticks: 15.0,
                threads: 20.0,
                start_ticks: 22.0,
                virtual_bytes: 23.0,
                resident_pages: 24.0
            })
        );
        assert_eq!(parse_stat("7 (vipcast) S 1"), None);
    }
}
