//! Compares the load balancer with HAProxy, using the same clients, backends and CPUs.

use std::collections::BTreeMap;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::statistics::Summary;
use super::usage::resident_megabytes;
use crate::host::Host;
use crate::parts::load::{ALL_OPEN, Workload};
use crate::parts::router::{RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::{Site, check_tools};
use crate::{paths, wait};

/// The node that runs the clients, the load balancers and the backend.
const NODE: u8 = 1;
/// The number of rounds per workload. Each round measures every subject once.
const ROUNDS: usize = 5;
/// The duration of one measurement.
const MEASUREMENT_SECONDS: f64 = 3.0;
/// The number of concurrent clients that open connections or send small requests.
const REQUEST_CLIENTS: u32 = 16;
/// The number of concurrent clients of a bulk transfer.
const BULK_CLIENTS: u32 = 4;
const BYTES_PER_GIGABYTE: f64 = 1e9;

// The backend and all load balancers listen on the same node.
const SERVER_PORT: u16 = 9000;
const VIPCAST_PORT: u16 = 8443;
const HAPROXY_PORT: u16 = 8444;
const SPLICE_PORT: u16 = 8445;

/// The number of idle connections with which memory is measured.
const IDLE_CONNECTIONS: u32 = 5000;
/// HAProxy's `maxconn`, which must leave room for [`IDLE_CONNECTIONS`].
const HAPROXY_MAX_CONNECTIONS: u32 = 7000;
/// Timeout for a listener to start.
const TIMEOUT: Duration = Duration::from_secs(30);
/// Timeout for opening all idle connections.
const IDLE_CLIENTS_TIMEOUT: Duration = Duration::from_secs(120);
const REPORT: &str = "load-balancer.md";
const TABLE_HEADER: &str = "\
| | connections/s | requests/s | GB/s | CPU s/GB | MB with 5,000 idle connections (with none) |
|---|---|---|---|---|---|
";

/// A load balancer under test, or a direct connection to the server, with its results so far.
struct Subject<'a> {
    name: &'static str,
    port: u16,
    /// The process that listens on the port.
    process: &'a Process,
    /// The rate in each round, by workload.
    rates: BTreeMap<Workload, Vec<f64>>,
    /// CPU seconds per gigabyte, in each round.
    cpu_costs: Vec<f64>,
    /// `None` for the direct connection, and until the rounds have ended.
    memory: Option<Memory>,
}

impl<'a> Subject<'a> {
    fn new(name: &'static str, port: u16, process: &'a Process) -> Self {
        Self { name, port, process, rates: BTreeMap::new(), cpu_costs: Vec::new(), memory: None }
    }

    /// Measures one round of a workload.
    fn measure(&mut self, node: &Host, workload: Workload) -> Result<()> {
        let clients = match workload {
            Workload::Connections | Workload::Requests => REQUEST_CLIENTS,
            Workload::Bytes => BULK_CLIENTS,
        };
        let cpu_before = cpu_time(self.process)?;
        let rate = Load { workload, clients, seconds: MEASUREMENT_SECONDS }.generate(node, self.port)?;
        // The CPU cost is reported per gigabyte, so only the bulk transfer yields one.
        if workload == Workload::Bytes {
            let cpu_seconds = cpu_time(self.process)?.saturating_sub(cpu_before).as_secs_f64();
            let gigabytes = rate * MEASUREMENT_SECONDS / BYTES_PER_GIGABYTE;
            self.cpu_costs.push(cpu_seconds / gigabytes);
        }
        self.rates.entry(workload).or_default().push(rate);
        Ok(())
    }

    fn median_rate(&self, workload: Workload) -> f64 {
        self.rates.get(&workload).map_or(0.0, |rates| median(rates))
    }

    fn table_row(&self) -> String {
        let connections = self.median_rate(Workload::Connections);
        let requests = self.median_rate(Workload::Requests);
        let gigabytes = self.median_rate(Workload::Bytes) / BYTES_PER_GIGABYTE;
        let costs = match self.memory {
            Some(Memory { without_connections, with_idle_connections }) => {
                format!("{:.2} | {with_idle_connections:.0} ({without_connections:.0})", median(&self.cpu_costs))
            }
            None => "– | –".to_owned(),
        };
        format!("| {} | {connections:.0} | {requests:.0} | {gigabytes:.2} | {costs} |\n", self.name)
    }
}

/// The arguments of [`crate::parts::load::client`].
struct Load {
    workload: Workload,
    clients: u32,
    seconds: f64,
}

impl Load {
    /// Just enough load to show that a port accepts connections.
    const MINIMAL: Self = Self { workload: Workload::Connections, clients: 1, seconds: 0.1 };

    /// Runs the clients against a local port, and returns their connections, requests or bytes per second.
    fn generate(&self, node: &Host, port: u16) -> Result<f64> {
        let Self { workload, clients, seconds } = self;
        let args = ["load", workload.name(), &port.to_string(), &clients.to_string(), &seconds.to_string()];
        let output = node.exec(paths::current_exe()?, &args)?;
        output.trim().parse().with_context(|| format!("unexpected client output: {output:?}"))
    }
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
    // The site's flags are those of a BGP node, so vipcast gets a peer. The measured traffic stays on the node.
    let bird = site.router(RouterKind::Bird, RouterConfig::new(RouterKind::Bird))?;
    let node = site.node(NODE)?.clone();

    let server = node.spawn("server", &paths::current_exe()?, |command| {
        command.args(["load-server", &SERVER_PORT.to_string()]);
    })?;
    let spec =
        site.spec(NODE, &[&bird]).flag("loadBalancers", format!("{VIPCAST_PORT};backends=127.0.0.1:{SERVER_PORT}"));
    let vipcast = site.vipcast(NODE, &spec)?;
    let haproxy = start_haproxy(&node, HAPROXY_PORT, Forwarding::Copy)?;
    let splicing_haproxy = start_haproxy(&node, SPLICE_PORT, Forwarding::Splice)?;

    let mut subjects = [
        Subject::new("direct", SERVER_PORT, &server),
        Subject::new("vipcast", VIPCAST_PORT, &vipcast),
        Subject::new("HAProxy", HAPROXY_PORT, &haproxy),
        Subject::new("HAProxy, splice", SPLICE_PORT, &splicing_haproxy),
    ];
    measure_all(&node, &mut subjects)?;

    let rows: String = subjects.iter().map(Subject::table_row).collect();
    let table = format!("{TABLE_HEADER}{rows}");
    println!("\n{table}");
    write_report(&description, &table)
}

/// Measures all subjects in interleaved rounds, and then the memory of the load balancers.
fn measure_all(node: &Host, subjects: &mut [Subject<'_>]) -> Result<()> {
    for subject in subjects.iter() {
        wait::until("all listeners to start", TIMEOUT, || Load::MINIMAL.generate(node, subject.port))?;
    }

    for round in 1..=ROUNDS {
        println!("round {round} of {ROUNDS}");
        for workload in Workload::ALL {
            for subject in subjects.iter_mut() {
                subject.measure(node, workload)?;
            }
        }
    }

    // A direct connection has no load balancer whose memory could be measured.
    for subject in subjects.iter_mut().filter(|subject| subject.port != SERVER_PORT) {
        subject.memory = Some(measure_memory(node, subject.port, subject.process)?);
    }
    Ok(())
}

fn measure_memory(node: &Host, port: u16, balancer: &Process) -> Result<Memory> {
    let without_connections = resident_megabytes(balancer)?;
    let idle_clients = node.spawn("idle-clients", &paths::current_exe()?, |command| {
        command.args(["load-idle", &port.to_string(), &IDLE_CONNECTIONS.to_string()]);
    })?;
    wait::until("idle connections", IDLE_CLIENTS_TIMEOUT, || {
        ensure!(idle_clients.output().contains(ALL_OPEN), "{}", idle_clients.output());
        Ok(())
    })?;

    let with_idle_connections = resident_megabytes(balancer)?;
    idle_clients.kill();
    Ok(Memory { without_connections, with_idle_connections })
}

/// How HAProxy moves data between two sockets.
#[derive(Clone, Copy)]
enum Forwarding {
    /// Through its own buffers, which is its default.
    Copy,
    /// Inside the kernel, with splice(2).
    Splice,
}

/// Starts HAProxy in TCP mode, in the foreground.
fn start_haproxy(node: &Host, port: u16, forwarding: Forwarding) -> Result<Process> {
    let option = match forwarding {
        Forwarding::Copy => "",
        Forwarding::Splice => "option splice-auto",
    };
    let conf = node.file(&format!("haproxy-{port}.cfg"));
    let text = format!(
        "global\n  maxconn {HAPROXY_MAX_CONNECTIONS}\n\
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

/// The median, or 0 if there are no values.
fn median(values: &[f64]) -> f64 {
    Summary::of(values.to_vec()).map_or(0.0, |summary| summary.median)
}

fn write_report(description: &str, table: &str) -> Result<()> {
    let text = format!(
        "# Load balancer\n\nGenerated by `gobgp-testbed/run bench balancer` with {description}. Medians of {ROUNDS} \
         interleaved rounds. Clients, backends and load balancers share the CPUs.\n\n{table}"
    );
    super::report::write(REPORT, &text)
}
