//! Benchmarks of latency, resource use and failover. Reports are written to `target/bench/`.
//!
//! All timestamps use one clock and are taken at the source: BGP messages in a capture on the node, route changes in
//! gobgpd's event stream, and replies at the client.

pub mod balancer;
mod baseline;
pub mod bfd;
pub mod chart;
mod collector;
pub mod connections;
mod egress;
pub mod failover;
mod idle;
pub mod lan;
mod measurements;
mod metrics;
pub(crate) mod report;
pub mod scale;
mod services;
mod start;
mod statistics;
mod table;
mod usage;
pub mod weak;

use std::path::Path;
use std::process::Command;
use std::time::Duration;

use anyhow::{Error, Result, ensure};

use crate::cluster::Cluster;
use crate::host::capture;
use crate::paths;
use crate::site::{Site, check_tools};
use measurements::{Measurements, Program};
use metrics::BINARY_SIZE;

/// Default number of runs.
const RUNS: u32 = 5;
/// Timeout for every wait; gobgpd takes 5-14 s to connect.
const TIMEOUT: Duration = Duration::from_secs(60);
/// How long a fault lasts at least if the process survives it. A shorter one is a false alarm, after which vipcast
/// would wait longer in the next runs.
const LASTING_FAULT: Duration = Duration::from_secs(6);
const BYTES_PER_KILOBYTE: f64 = 1000.0;

/// One part of `testbed bench`.
struct Part {
    name: &'static str,
    description: &'static str,
    measure: Measure,
}

/// The environment that a benchmark needs.
enum Measure {
    /// Hosts only.
    Site(fn(&mut Site, &mut Measurements) -> Result<()>),
    /// Hosts with Kubernetes.
    Cluster(fn(&mut Cluster, &mut Measurements) -> Result<()>),
}

const PARTS: [Part; 5] = [
    Part { name: "start", description: "startup and shutdown latency", measure: Measure::Cluster(start::measure) },
    Part {
        name: "table",
        description: "10,000 VIPs with one and four routers",
        measure: Measure::Site(table::measure),
    },
    Part { name: "idle", description: "memory, CPU and API requests", measure: Measure::Cluster(idle::measure) },
    Part {
        name: "services",
        description: "1,000 Services on three nodes with four routers",
        measure: Measure::Cluster(services::measure),
    },
    Part {
        name: "egress",
        description: "throughput and failover of egress",
        measure: Measure::Cluster(egress::measure),
    },
];

/// Runs all benchmarks, or the named ones, and prints the results as a table and as CSV.
///
/// # Errors
/// If a name is unknown or a measurement fails.
pub fn run(names: &[&str]) -> Result<()> {
    let part_names: Vec<&str> = PARTS.iter().map(|part| part.name).collect();
    for name in names {
        ensure!(part_names.contains(name), "unknown benchmark {name:?}; expected one of {part_names:?}");
    }

    check_tools()?;
    print_description()?;
    let mut results = Measurements::default();
    measure_sizes(&mut results)?;

    let mut site = Site::build()?;
    let mut selected_parts: Vec<&Part> = PARTS.iter().collect();
    if !names.is_empty() {
        selected_parts.retain(|part| names.contains(&part.name));
    }
    measure_site_parts(&mut site, &selected_parts, &mut results)?;

    // Kubernetes starts last, and only if a part needs it.
    if selected_parts.iter().any(|part| matches!(part.measure, Measure::Cluster(_))) {
        let mut cluster = Cluster::start(site)?;
        measure_cluster_parts(&mut cluster, &selected_parts, &mut results)?;
    }

    println!("\n{}\nRatio of medians, vipcast to gobgpd:\n{}\n{}", results.table(), results.ratios(), results.csv());
    Ok(())
}

/// Runs those of `parts` that need only hosts, each on a site that has been reset.
fn measure_site_parts(site: &mut Site, parts: &[&Part], results: &mut Measurements) -> Result<()> {
    for part in parts {
        let Measure::Site(measure) = part.measure else { continue };
        print_heading(part);
        let result = site.reset().and_then(|()| measure(site, results));
        if let Err(error) = result {
            println!("{}", site.report());
            return Err(fail_part(part, error, site));
        }
    }
    Ok(())
}

/// Runs those of `parts` that need Kubernetes, each on a cluster that has been reset.
fn measure_cluster_parts(cluster: &mut Cluster, parts: &[&Part], results: &mut Measurements) -> Result<()> {
    for part in parts {
        let Measure::Cluster(measure) = part.measure else { continue };
        print_heading(part);
        let result = cluster.reset().and_then(|()| measure(cluster, results));
        if let Err(error) = result {
            println!("{}", cluster.report());
            return Err(fail_part(part, error, &mut cluster.site));
        }
    }
    Ok(())
}

fn print_heading(part: &Part) {
    println!("{}: {}", part.name, part.description);
}

/// Keeps the logs of a failed part and adds its name to the error.
fn fail_part(part: &Part, error: Error, site: &mut Site) -> Error {
    site.lab.run.keep_logs();
    error.context(format!("failed to measure {:?}", part.name))
}

/// Prints the build and the machine, whose load affects the results.
fn print_description() -> Result<()> {
    println!("{}", description()?);
    Ok(())
}

/// Describes the build and the machine.
pub(crate) fn description() -> Result<String> {
    let program = paths::vipcast()?;
    let output = capture(Command::new(&program).arg("version"))?;
    let version = output.lines().find_map(|line| line.strip_prefix("Version:")).unwrap_or(&output);
    let kernel = capture(Command::new("uname").arg("-srm"))?;
    let load_averages = std::fs::read_to_string("/proc/loadavg")?;
    let one_minute_load = load_averages.split_whitespace().next().unwrap_or_default();
    let cores = std::thread::available_parallelism()?;
    // Cargo puts the binary in target/<profile>/.
    let profile = program.parent().and_then(Path::file_name).unwrap_or_default();
    Ok(format!(
        "vipcast {} ({} build), {}, {cores} cores, load {one_minute_load}",
        version.trim(),
        profile.display(),
        kernel.trim(),
    ))
}

/// Records the sizes of the vipcast and gobgpd binaries.
fn measure_sizes(results: &mut Measurements) -> Result<()> {
    let binaries = [(Program::Vipcast, paths::vipcast()?), (Program::Gobgpd, paths::cached("gobgpd")?)];
    for (program, path) in binaries {
        let bytes = u32::try_from(std::fs::metadata(path)?.len())?;
        results.add(&BINARY_SIZE, program, f64::from(bytes) / BYTES_PER_KILOBYTE);
    }
    Ok(())
}

/// The address of Service `number`, in 10.90.0.0/16.
fn service_address(number: usize) -> String {
    /// The addresses that are used in each /24, from .1 on.
    const PER_SUBNET: usize = 250;
    format!("10.90.{}.{}", number / PER_SUBNET, number % PER_SUBNET + 1)
}
