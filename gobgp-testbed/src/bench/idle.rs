//! Measures memory, CPU and API requests of three idle nodes, with gobgpd as a baseline.

use std::collections::BTreeMap;
use std::rc::Rc;

use anyhow::{Context, Result, ensure};

use super::measurements::{Measurements, Program};
use super::metrics::{API_CALLS, FOLLOWER_CPU, FOLLOWER_MEMORY, LEADER_CPU, LEADER_MEMORY, Metric};
use super::usage::{self, CPU_WINDOW, RequestCounts};
use super::{RUNS, TIMEOUT, baseline};
use crate::cluster::Cluster;
use crate::heartbeats::{self, MAX_SUCCESSORS, Role};
use crate::lab::{node_address, node_numbers};
use crate::parts::router::{Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::PREFIX;

/// The node on which gobgpd runs as the baseline.
const BASELINE_NODE: u8 = 1;

/// The metrics under which the cost of an idle process is recorded.
#[derive(Clone, Copy)]
struct CostMetrics {
    memory: &'static Metric,
    cpu: &'static Metric,
}

const LEADER: CostMetrics = CostMetrics { memory: &LEADER_MEMORY, cpu: &LEADER_CPU };
const FOLLOWER: CostMetrics = CostMetrics { memory: &FOLLOWER_MEMORY, cpu: &FOLLOWER_CPU };

pub(super) fn measure(cluster: &mut Cluster, results: &mut Measurements) -> Result<()> {
    let router = cluster.site.router(RouterKind::Gobgpd, RouterConfig::new(RouterKind::Gobgpd))?;
    let background_rate = measure_gobgpd(cluster, &router, results)?;
    let vipcasts = start_vipcasts(cluster, &router)?;
    let leader = cluster.wait_leader(TIMEOUT)?;
    let leader_vipcast = vipcasts.get(&leader).context("the leader is not a known node")?;
    // The heartbeats with its successors are part of a leader's idle cost.
    let successors = heartbeats::wait_ready(leader_vipcast, Role::Leader, MAX_SUCCESSORS, TIMEOUT)?;
    println!("  n{leader} leads and exchanges heartbeats with {}", successors.join(" and "));

    let requests_before = RequestCounts::now(cluster)?;
    for run in 1..=RUNS {
        println!("  three nodes, run {run} of {RUNS}: {} s", CPU_WINDOW.as_secs());
        let processes: Vec<&Process> = vipcasts.values().map(Rc::as_ref).collect();
        let cpu_percents = usage::cpu_percents(&processes, CPU_WINDOW)?;
        for ((&number, process), cpu_percent) in vipcasts.iter().zip(cpu_percents) {
            let metrics = if number == leader { LEADER } else { FOLLOWER };
            record_cost(results, Program::Vipcast, metrics, process, cpu_percent)?;
        }
    }

    // Average over all windows, because the API servers' own requests come in bursts.
    let request_rate = requests_before.per_second(cluster)?;
    results.add(&API_CALLS, Program::Vipcast, request_rate - background_rate);
    ensure!(cluster.wait_leader(TIMEOUT)? == leader, "the leader changed during the measurement");
    Ok(())
}

/// Starts vipcast on all nodes and waits for their sessions. Returns the processes by node number.
fn start_vipcasts(cluster: &mut Cluster, router: &Router) -> Result<BTreeMap<u8, Rc<Process>>> {
    let mut vipcasts = BTreeMap::new();
    for number in node_numbers() {
        let spec = cluster.spec(number, &[router])?;
        vipcasts.insert(number, cluster.site.vipcast(number, &spec)?);
    }
    for number in node_numbers() {
        router.wait_established(node_address(number), TIMEOUT)?;
    }
    Ok(vipcasts)
}

/// Measures gobgpd with one peer. Returns the rate of the API servers' own requests during that time.
fn measure_gobgpd(cluster: &Cluster, router: &Router, results: &mut Measurements) -> Result<f64> {
    let kind = router.kind();
    let conf = baseline::conf(BASELINE_NODE, &[kind.address()], kind.asn());
    let speaker = Router::start(RouterKind::Gobgpd, cluster.site.node(BASELINE_NODE)?, conf)?;
    speaker.originate(PREFIX, node_address(BASELINE_NODE), baseline::MED)?;
    router.wait_best(PREFIX, node_address(BASELINE_NODE), TIMEOUT)?;

    let processes = speaker.processes();
    let process = processes.first().context("gobgpd is not running")?;
    let requests_before = RequestCounts::now(cluster)?;
    for run in 1..=RUNS {
        println!("  gobgpd alone, run {run} of {RUNS}: {} s", CPU_WINDOW.as_secs());
        let cpu_percent = usage::cpu_percent(process, CPU_WINDOW)?;
        // It advertises the VIP, so it is compared with the leader.
        record_cost(results, Program::Gobgpd, LEADER, process, cpu_percent)?;
    }
    requests_before.per_second(cluster)
}

/// Records the current memory of a process, and its CPU use during the last window.
fn record_cost(
    results: &mut Measurements,
    program: Program,
    metrics: CostMetrics,
    process: &Process,
    cpu_percent: f64,
) -> Result<()> {
    results.add(metrics.memory, program, usage::resident_kib(process)?);
    results.add(metrics.cpu, program, cpu_percent);
    Ok(())
}
