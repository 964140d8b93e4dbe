//! The `testbed` program; see `testbed help`.

use std::process::ExitCode;
use std::time::Duration;

use anyhow::{Context, Result, bail};
use gobgp_testbed::{demo, parts, run};

/// The default COUNT of `testbed handover`, which the help states too.
#[cfg(feature = "suite")]
const DEFAULT_HANDOVERS: u32 = 20;

const HELP: &str = "\
Test vipcast against real routers and Kubernetes API servers in network namespaces

Usage: testbed COMMAND

Tests:
  test [--all | --quick] [--area NAME]... [--workers N] [--repeat N] [NAME...]
                                Run the gate's scenarios, all (--all), one per mode (--quick), those of an area, or
                                those whose name contains a NAME. The gate enforces no timing bound.
                                --repeat runs each N times, without retries
  prerequisites [ARGUMENT...]   List what gobgp-testbed/run must build for `test` with these arguments
  list                          List the scenarios with their tiers and areas
  interop [NAME...]             Test every router with every session type; a full run updates docs/configure/routers.md
  soak MINUTES [--mode arp|bgp] [--seed N]
                                Inject random faults, and check ownership and the cause of every move
  churn COUNT                   Open COUNT connections with malformed messages and report vipcast's resource use

Benchmarks (reports go to target/bench/; published results are in docs/reference/benchmarks.md):
  bench [PART...]               Print the medians of several runs (parts: start, table, idle, services, egress)
  bench scale [PART...] [--size N] [--peer NAME] [--failovers N]
                                Measure the cost of Services by number and by nodes (parts: local, nodes, ecmp, arp, bgp)
  bench failover [--fabric] [--speaker PROGRAM] [--runs N] [--case NAME] [--only NAME]
                                Measure BGP failover with two routers (1 hour), or in three racks
  bench failover --redraw       Regenerate the report and chart from target/bench/failover.csv
  bench lan [--speaker NAME] [--case NAME] [--runs N]
                                Compare ARP failover with keepalived, kube-vip and MetalLB (70 minutes)
  bench weak [--program NAME] [--mode NAME] [--case NAME]
                                Compare availability on a slow cluster with kube-vip's (50 minutes)
  bench connections             Count the connections that survive planned moves, beside MetalLB and kube-vip (3 minutes)
  bench ecmp                    Measure how long a router uses a failed node of an ECMP Service, beside both (7 minutes)
  bench balancer                Compare the load balancer with HAProxy (4 minutes)
  bench chart                   Draw docs/failover.svg from the tables in docs/reference/benchmarks.md
  bench bfd                     Measure BFD detection time and overhead (2 minutes)
  bench bfd-soak                Run BFD under CPU load, with and without real-time scheduling (10 minutes)
  handover [COUNT]              Measure COUNT handovers (default 20) per cause (SIGTERM, drain, unhealthy leader)
                                with BIRD and FRR

Other commands:
  demo [--kubernetes] [--fabric] [--keep]
                                Start three nodes with one VIP and kill the leader. --kubernetes uses a Lease
                                instead of the member election; --fabric puts each node in its own rack;
                                --keep leaves the nodes running
  fixtures DIR [ROUTER...]      Record and decode BGP messages from routers into DIR (bgp-fixtures/)
  clean                         Remove namespaces, processes and logs left by earlier runs

Environment:
  TESTBED_CACHE                 Cache directory (default: ~/.cache/vipcast-testbed)
  TESTBED_PROGRAMS              Directory with GoBGP, etcd and other programs (default: those built in the cache)
  TESTBED_KUBERNETES            Directory with Kubernetes, helm and kustomize (default: those built in the cache)
  VIPCAST_BIN                   The vipcast binary to test (default: next to this program)
  KUBEBUILDER_ASSETS            Directory with kube-apiserver and, optionally, etcd";

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match run_command(&args) {
        Ok(code) => code,
        Err(error) => {
            eprintln!("testbed: {error:#}");
            ExitCode::FAILURE
        }
    }
}

fn run_command(args: &[String]) -> Result<ExitCode> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args.as_slice() {
        ["demo", arguments @ ..] => demo::run(arguments)?,
        ["clean"] => run::clean()?,
        ["help" | "--help" | "-h"] | [] => println!("{HELP}"),
        #[cfg(feature = "suite")]
        other => return run_suite_command(other),
        #[cfg(not(feature = "suite"))]
        other => run_internal_command(other)?,
    }
    Ok(ExitCode::SUCCESS)
}

#[cfg(feature = "suite")]
fn run_suite_command(args: &[&str]) -> Result<ExitCode> {
    use std::path::Path;

    use gobgp_testbed::{bench, fixtures, interop, runner, scenarios, soak};

    match args {
        ["test", arguments @ ..] => return runner::run_tests(arguments),
        ["bench", "failover", options @ ..] => bench::failover::run(options)?,
        ["bench", "lan", options @ ..] => bench::lan::run(options)?,
        ["bench", "weak", options @ ..] => bench::weak::run(options)?,
        ["bench", "connections"] => bench::connections::run()?,
        ["bench", "ecmp"] => bench::connections::power_loss::run()?,
        ["bench", "chart"] => bench::chart::run()?,
        ["bench", "balancer"] => bench::balancer::run()?,
        ["bench", "scale", parts @ ..] => bench::scale::run(parts)?,
        ["bench", "bfd"] => bench::bfd::detection()?,
        ["bench", "bfd-soak"] => bench::bfd::soak()?,
        ["bench", parts @ ..] => bench::run(parts)?,
        ["fixtures", directory, routers @ ..] => fixtures::refresh(Path::new(directory), routers)?,
        ["churn", count] => runner::churn(count.parse().context("churn requires a number of connections")?)?,
        ["handover"] => scenarios::handovers(DEFAULT_HANDOVERS)?,
        ["handover", count] => scenarios::handovers(count.parse().context("handover requires a number")?)?,
        ["interop", names @ ..] => interop::run(names)?,
        ["soak", arguments @ ..] => soak::run(arguments)?,
        ["prerequisites", arguments @ ..] => runner::prerequisites(arguments)?,
        ["list"] => runner::list(),
        ["work", dir] => runner::work(Path::new(dir))?,
        other => run_internal_command(other)?,
    }
    Ok(ExitCode::SUCCESS)
}

/// Runs one of the commands with which the testbed starts its own child processes. The help does not list them.
fn run_internal_command(args: &[&str]) -> Result<()> {
    match args {
        ["reap", id] => run::reap(id),
        ["healthz", control_file, address] => parts::healthz::helper(control_file, address.parse()?),
        ["delay-proxy", control_file] => parts::delay_proxy::helper(control_file),
        ["metal", dir, certificate, key, port] => parts::metal::helper(dir, certificate, key, port),
        ["exabgp-log", file] => parts::exabgp::helper(file),
        ["load-server", port] => parts::load::server(port.parse()?),
        ["load-idle", port, count] => parts::load::idle_clients(port.parse()?, count.parse()?),
        ["load", kind, port, clients, seconds] => {
            let duration = Duration::from_secs_f64(seconds.parse()?);
            parts::load::client(kind, port.parse()?, clients.parse()?, duration)
        }
        ["probe", target, micros] => parts::probe::helper(target.parse()?, parse_interval(micros)?),
        ["serve", name] => parts::tcp_traffic::run_server(name),
        ["tcp-probe", target, micros] => parts::tcp_traffic::run_probe(target.parse()?, parse_interval(micros)?),
        ["tcp-client", target, selector] => parts::tcp_traffic::run_persistent_client(target.parse()?, selector),
        _ => bail!("unknown command {args:?}; see `testbed help`"),
    }
}

fn parse_interval(micros: &str) -> Result<Duration> {
    let micros = micros.parse().context("the interval must be a number of microseconds")?;
    Ok(Duration::from_micros(micros))
}
