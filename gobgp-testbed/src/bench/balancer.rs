//! Compares the load balancer with HAProxy, using the same clients, backends and CPUs.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::path::{Path, PathBuf};
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use crate::host::Host;
use crate::parts::router::{Conf, Kind};
use crate::process::Process;
use crate::site::{Site, check_tools};
use crate::{paths, wait};

/// Number of rounds per workload.
const ROUNDS: usize = 5;
const SECONDS: &str = "3";
const SERVER: u16 = 9000;
/// Number of concurrent idle connections.
const IDLE: &str = "5000";
const TIMEOUT: Duration = Duration::from_secs(30);
const REPORT: &str = "load-balancer.md";

/// What is compared, and where each listens.
const SUBJECTS: [(&str, u16); 4] =
    [("direct", SERVER), ("vipcast", 8443), ("HAProxy", 8444), ("HAProxy, splice", 8445)];
/// Loads, with how many clients.
const LOADS: [(&str, &str, &str); 3] =
    [("connections", "connections/s", "16"), ("questions", "questions/s", "16"), ("bytes", "GB/s", "4")];

/// The results for one load balancer.
#[derive(Default)]
struct Row {
    /// By load, each round's.
    rates: BTreeMap<&'static str, Vec<f64>>,
    /// Processor seconds for each gigabyte.
    cost: Vec<f64>,
    /// With idle connections, in megabytes, and without.
    memory: Option<(f64, f64)>,
}

/// Runs the benchmark and writes `target/bench/load-balancer.md`.
///
/// # Errors
/// When something does not start, or a client fails.
pub fn run() -> Result<()> {
    check_tools()?;
    let description = super::description()?;
    let mut site = Site::build()?;
    let bird = site.router(Kind::Bird, Conf::new(Kind::Bird))?;
    let node = site.node(1)?.clone();
    let current_exe = paths::current_exe()?;
    let server = node.spawn("server", &current_exe, |command| {
        command.args(["load-server", &SERVER.to_string()]);
    })?;
    let spec = site.spec(1, &[&bird]).flag("loadBalancers", format!("8443;backends=127.0.0.1:{SERVER}"));
    let vipcast = site.vipcast(1, &spec)?;
    let haproxies = [(8444, ""), (8445, "option splice-auto")].map(|(port, option)| haproxy(&node, port, option));
    let [plain, spliced] = haproxies;
    let (plain, spliced) = (plain?, spliced?);
    let processes = [&server, &*vipcast, &plain, &spliced];
    let mut rows: [Row; 4] = Default::default();
    for (_, port) in SUBJECTS {
        wait::until("all listeners to start", TIMEOUT, || {
            client(&node, &current_exe, "connections", port, "1", "0.1").map(drop)
        })?;
    }
    for round in 1..=ROUNDS {
        println!("round {round} of {ROUNDS}");
        for (load, _, clients) in LOADS {
            for ((row, (_, port)), process) in rows.iter_mut().zip(SUBJECTS).zip(processes) {
                let before = cpu(process)?;
                let rate = client(&node, &current_exe, load, port, clients, SECONDS)?;
                if load == "bytes" {
                    let spent = cpu(process)?.saturating_sub(before).as_secs_f64();
                    row.cost.push(spent / (rate * 3.0 / 1e9));
                }
                row.rates.entry(load).or_default().push(rate);
            }
        }
    }
    for ((row, (_, port)), process) in rows.iter_mut().zip(SUBJECTS).zip(processes).skip(1) {
        let before = memory(process)?;
        let idle_clients = node.spawn("idlers", &current_exe, |command| {
            command.args(["load-idle", &port.to_string(), IDLE]);
        })?;
        wait::until("idle connections", TIMEOUT * 4, || {
            ensure!(idle_clients.output().contains("are open"), "{}", idle_clients.output());
            Ok(())
        })?;
        row.memory = Some((memory(process)?, before));
        idle_clients.kill();
    }
    let text = table(&rows)?;
    println!("\n{text}");
    write(&description, &text)
}

fn client(node: &Host, current_exe: &Path, load: &str, port: u16, clients: &str, seconds: &str) -> Result<f64> {
    let output = node.exec(current_exe, &["load", load, &port.to_string(), clients, seconds])?;
    output.trim().parse().with_context(|| format!("unexpected client output: {output:?}"))
}

fn haproxy(node: &Host, port: u16, option: &str) -> Result<Process> {
    let conf: PathBuf = node.file(&format!("haproxy-{port}.cfg"));
    let text = format!(
        "global\n  maxconn 7000\ndefaults\n  mode tcp\n  {option}\n  timeout connect 1s\n  timeout client 1h\n  timeout server 1h\n\
         listen all\n  bind *:{port}\n  server one 127.0.0.1:{SERVER} check\n"
    );
    std::fs::write(&conf, text)?;
    node.spawn(&format!("haproxy-{port}"), &paths::debian("/usr/sbin/haproxy", "haproxy")?, |command| {
        command.arg("-db").arg("-f").arg(&conf);
    })
}

fn cpu(process: &Process) -> Result<Duration> {
    Ok(process.cpu_by_thread()?.into_values().sum())
}

/// In megabytes.
fn memory(process: &Process) -> Result<f64> {
    Ok(f64::from(u32::try_from(process.resident_kib()?)?) / 1000.0)
}

fn median(values: &[f64]) -> f64 {
    let mut sorted = values.to_vec();
    sorted.sort_by(f64::total_cmp);
    sorted.get(sorted.len() / 2).copied().unwrap_or_default()
}

fn table(rows: &[Row]) -> Result<String> {
    let mut text = String::from("| |");
    LOADS.iter().for_each(|(_, unit, _)| text += &format!(" {unit} |"));
    text += " CPU s/GB | MB with 5,000 idle connections (with none) |\n|---|---|---|---|---|---|\n";
    for (row, (name, _)) in rows.iter().zip(SUBJECTS) {
        let of = |load| median(row.rates.get(load).map_or(&[][..], Vec::as_slice));
        let memory = row.memory.map_or_else(|| "–".to_owned(), |(idle, before)| format!("{idle:.0} ({before:.0})"));
        let cost = if row.memory.is_some() { format!("{:.2}", median(&row.cost)) } else { "–".to_owned() };
        let (connections, requests, bytes) = (of("connections"), of("questions"), of("bytes") / 1e9);
        writeln!(text, "| {name} | {connections:.0} | {requests:.0} | {bytes:.2} | {cost} | {memory} |")?;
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
