//! Compares the load balancer with HAProxy, using the same clients, backends and CPUs.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::scale::resident_megabytes;
use crate::host::Host;
use crate::parts::router::{Conf, Kind};
use crate::process::Process;
use crate::site::{Site, check_tools};
use crate::{paths, wait};

/// Number of rounds per workload.
const ROUNDS: usize = 5;
/// The duration of one measurement.
const SECONDS: f64 = 3.0;
const SERVER_PORT: u16 = 9000;
const VIPCAST_PORT: u16 = 8443;
const HAPROXY_PORT: u16 = 8444;
const SPLICE_PORT: u16 = 8445;
/// Number of concurrent idle connections.
const IDLE_CONNECTIONS: &str = "5000";
const TIMEOUT: Duration = Duration::from_secs(30);
const REPORT: &str = "load-balancer.md";

/// A load balancer under test, or a direct connection to the server.
struct Subject {
    name: &'static str,
    port: u16,
}

const SUBJECTS: [Subject; 4] = [
    Subject { name: "direct", port: SERVER_PORT },
    Subject { name: "vipcast", port: VIPCAST_PORT },
    Subject { name: "HAProxy", port: HAPROXY_PORT },
    Subject { name: "HAProxy, splice", port: SPLICE_PORT },
];

/// A kind of load that [`crate::parts::load::client`] generates.
struct Workload {
    kind: &'static str,
    unit: &'static str,
    clients: &'static str,
}

const WORKLOADS: [Workload; 3] = [
    Workload { kind: "connections", unit: "connections/s", clients: "16" },
    Workload { kind: "requests", unit: "requests/s", clients: "16" },
    Workload { kind: "bytes", unit: "GB/s", clients: "4" },
];

/// The results for one subject.
#[derive(Default)]
struct Row {
    /// The rate in each round, by workload.
    rates: BTreeMap<&'static str, Vec<f64>>,
    /// CPU seconds per gigabyte, in each round.
    cost: Vec<f64>,
    memory: Option<Memory>,
}

/// Resident memory in megabytes.
#[derive(Clone, Copy)]
struct Memory {
    without_connections: f64,
    with_idle_connections: f64,
}

/// Runs the benchmark and writes `target/bench/load-balancer.md`.
///
/// # Errors
/// If a program does not start or a client fails.
pub fn run() -> Result<()> {
    check_tools()?;
    let description = super::description()?;
    let mut site = Site::build()?;
    let bird = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let node = site.node(1)?.clone();

    let current_exe = paths::current_exe()?;
    let server = node.spawn("server", &current_exe, |command| {
        command.args(["load-server", &SERVER_PORT.to_string()]);
    })?;
    let spec = site.spec(1, &[&bird]).flag("loadBalancers", format!("{VIPCAST_PORT};backends=127.0.0.1:{SERVER_PORT}"));
    let vipcast = site.vipcast(1, &spec)?;
    let plain = haproxy(&node, HAPROXY_PORT, "")?;
    let spliced = haproxy(&node, SPLICE_PORT, "option splice-auto")?;
    // In the order of `SUBJECTS`.
    let processes = [&server, &*vipcast, &plain, &spliced];
    for subject in &SUBJECTS {
        wait::until("all listeners to start", TIMEOUT, || {
            client(&node, &current_exe, "connections", subject.port, "1", 0.1).map(drop)
        })?;
    }

    let mut rows: [Row; 4] = Default::default();
    for round in 1..=ROUNDS {
        println!("round {round} of {ROUNDS}");
        for workload in &WORKLOADS {
            for ((row, subject), process) in rows.iter_mut().zip(&SUBJECTS).zip(processes) {
                let before = cpu_time(process)?;
                let rate = client(&node, &current_exe, workload.kind, subject.port, workload.clients, SECONDS)?;
                if workload.kind == "bytes" {
                    let cpu_seconds = cpu_time(process)?.saturating_sub(before).as_secs_f64();
                    let gigabytes = rate * SECONDS / 1e9;
                    row.cost.push(cpu_seconds / gigabytes);
                }
                row.rates.entry(workload.kind).or_default().push(rate);
            }
        }
    }

    // A direct connection has no load balancer whose memory could be measured.
    for ((row, subject), process) in rows.iter_mut().zip(&SUBJECTS).zip(processes).skip(1) {
        row.memory = Some(measure_memory(&node, &current_exe, subject.port, process)?);
    }

    let text = table(&rows)?;
    println!("\n{text}");
    write(&description, &text)
}

fn measure_memory(node: &Host, current_exe: &Path, port: u16, balancer: &Process) -> Result<Memory> {
    let without_connections = resident_megabytes(balancer)?;
    let idle_clients = node.spawn("idle-clients", current_exe, |command| {
        command.args(["load-idle", &port.to_string(), IDLE_CONNECTIONS]);
    })?;
    wait::until("idle connections", TIMEOUT * 4, || {
        ensure!(idle_clients.output().contains("are open"), "{}", idle_clients.output());
        Ok(())
    })?;

    let with_idle_connections = resident_megabytes(balancer)?;
    idle_clients.kill();
    Ok(Memory { without_connections, with_idle_connections })
}

fn client(node: &Host, current_exe: &Path, load: &str, port: u16, clients: &str, seconds: f64) -> Result<f64> {
    let output = node.exec(current_exe, &["load", load, &port.to_string(), clients, &seconds.to_string()])?;
    output.trim().parse().with_context(|| format!("unexpected client output: {output:?}"))
}

fn haproxy(node: &Host, port: u16, option: &str) -> Result<Process> {
    let conf: PathBuf = node.file(&format!("haproxy-{port}.cfg"));
    let text = format!(
        "global\n  maxconn 7000\n\
         defaults\n  mode tcp\n  {option}\n  timeout connect 1s\n  timeout client 1h\n  timeout server 1h\n\
         listen all\n  bind *:{port}\n  server one 127.0.0.1:{SERVER_PORT} check\n"
    );
    std::fs::write(&conf, text)?;
    node.spawn(&format!("haproxy-{port}"), &paths::debian("/usr/sbin/haproxy", "haproxy")?, |command| {
        command.arg("-db").arg("-f").arg(&conf);
    })
}

fn cpu_time(process: &Process) -> Result<Duration> {
    Ok(process.cpu_by_thread()?.into_values().sum())
}

fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

fn table(rows: &[Row]) -> Result<String> {
    let mut text = String::from("| |");
    for workload in &WORKLOADS {
        write!(text, " {} |", workload.unit)?;
    }
    text += " CPU s/GB | MB with 5,000 idle connections (with none) |\n|---|---|---|---|---|---|\n";

    for (row, Subject { name, .. }) in rows.iter().zip(SUBJECTS) {
        let rate = |kind| median(row.rates.get(kind).map_or(&[][..], Vec::as_slice));
        let connections = rate("connections");
        let requests = rate("requests");
        let gigabytes = rate("bytes") / 1e9;
        write!(text, "| {name} | {connections:.0} | {requests:.0} | {gigabytes:.2} |")?;
        match row.memory {
            Some(Memory { without_connections, with_idle_connections }) => {
                writeln!(text, " {:.2} | {with_idle_connections:.0} ({without_connections:.0}) |", median(&row.cost))?;
            }
            None => writeln!(text, " – | – |")?,
        }
    }
    Ok(text)
}

fn write(description: &str, table: &str) -> Result<()> {
    let text = format!(
        "# Load balancer\n\nGenerated by `gobgp-testbed/run bench balancer` with {description}. Medians of {ROUNDS} \
         interleaved rounds. Clients, backends and load balancers share the CPUs.\n\n{table}"
    );
    super::report::write(REPORT, &text)
}
