//! Measures memory, CPU and API requests of three idle nodes, with gobgpd as a baseline.

use std::collections::BTreeMap;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, ensure};

use super::metrics::{
    API_CALLS, FOLLOWER_CPU, FOLLOWER_MEMORY, LEADER_CPU, LEADER_MEMORY, Measurements, Metric, Program,
};
use super::{RUNS, TIMEOUT};
use crate::cluster::Cluster;
use crate::heartbeats::{self, Role};
use crate::lab::{NODE_AS, Net, node_address};
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::process::Process;
use crate::site::PREFIX;
use crate::{clock, wait};

/// The duration of one run.
const WINDOW: Duration = Duration::from_secs(20);
/// Short enough to sample idle threads, which exit after 10 s.
const SAMPLE_INTERVAL: Duration = Duration::from_millis(500);

/// The metrics under which the cost of an idle process is recorded.
#[derive(Clone, Copy)]
struct CostMetrics {
    memory: &'static Metric,
    cpu: &'static Metric,
}

const LEADER: CostMetrics = CostMetrics { memory: &LEADER_MEMORY, cpu: &LEADER_CPU };
const FOLLOWER: CostMetrics = CostMetrics { memory: &FOLLOWER_MEMORY, cpu: &FOLLOWER_CPU };

pub(super) fn measure(cluster: &mut Cluster, results: &mut Measurements) -> Result<()> {
    let router = cluster.site.router(Kind::Gobgpd, Conf::new(Kind::Gobgpd))?;
    let baseline = measure_gobgpd(cluster, &router, results)?;
    let vipcasts = start(cluster, &router)?;
    let leader = cluster.wait_leader(TIMEOUT)?;
    let process = vipcasts.get(usize::from(leader) - 1).context("the leader is not a known node")?;
    let successors = heartbeats::wait_ready(process, Role::Leader, 2, TIMEOUT)?;
    println!("  n{leader} leads and exchanges heartbeats with {}", successors.join(" and "));

    let before = RequestCounts::now(cluster)?;
    for run in 1..=RUNS {
        println!("  three nodes, run {run} of {RUNS}: {} s", WINDOW.as_secs());
        let processes: Vec<&Process> = vipcasts.iter().map(Rc::as_ref).collect();
        let cpu_percent = watch(&processes)?;
        for (number, (process, cpu_percent)) in (1..=3).zip(vipcasts.iter().zip(cpu_percent)) {
            let metrics = if number == leader { LEADER } else { FOLLOWER };
            add(results, Program::Vipcast, metrics, process, cpu_percent)?;
        }
    }

    // Average over all windows, because the API servers' own requests come in bursts.
    results.add(&API_CALLS, Program::Vipcast, before.per_second(cluster)? - baseline);
    ensure!(cluster.wait_leader(TIMEOUT)? == leader, "the leader changed during the measurement");
    Ok(())
}

fn start(cluster: &mut Cluster, router: &Router) -> Result<Vec<Rc<Process>>> {
    let mut vipcasts = Vec::new();
    for number in 1..=3 {
        let spec = cluster.spec(number, &[router])?;
        vipcasts.push(cluster.site.vipcast(number, &spec)?);
    }
    for number in 1..=3 {
        router.wait_established(node_address(number), TIMEOUT)?;
    }
    Ok(vipcasts)
}

/// Measures gobgpd with one peer. Returns the rate of the API servers' own requests during that time.
fn measure_gobgpd(cluster: &Cluster, router: &Router, results: &mut Measurements) -> Result<f64> {
    let kind = router.kind();
    let neighbors = vec![Neighbor { asn: kind.asn(), dial: true, ..Neighbor::new(kind.address()) }];
    let conf = Conf { asn: NODE_AS, router_id: Net::Data.v4(11), neighbors, ..Conf::new(Kind::Gobgpd) };
    let speaker = Router::start(Kind::Gobgpd, cluster.site.node(1)?, conf)?;
    speaker.originate(PREFIX, node_address(1), 7)?;
    router.wait_best(PREFIX, node_address(1), TIMEOUT)?;

    let processes = speaker.processes();
    let process = processes.first().context("gobgpd is not running")?;
    let before = RequestCounts::now(cluster)?;
    for run in 1..=RUNS {
        println!("  gobgpd alone, run {run} of {RUNS}: {} s", WINDOW.as_secs());
        let cpu_percent = watch(&[process])?.into_iter().sum();
        add(results, Program::Gobgpd, LEADER, process, cpu_percent)?;
    }
    before.per_second(cluster)
}

fn add(
    results: &mut Measurements,
    program: Program,
    metrics: CostMetrics,
    process: &Process,
    cpu_percent: f64,
) -> Result<()> {
    let kib = u32::try_from(process.resident_kib()?)?;
    results.add(metrics.memory, program, f64::from(kib));
    results.add(metrics.cpu, program, cpu_percent);
    Ok(())
}

/// The CPU use of each process during one window, in percent of one core.
pub(super) fn watch(processes: &[&Process]) -> Result<Vec<f64>> {
    watch_for(processes, WINDOW)
}

/// The same during a window of this length.
pub(super) fn watch_for(processes: &[&Process], window: Duration) -> Result<Vec<f64>> {
    let start = clock::now();
    let mut meters: Vec<Meter> = processes.iter().map(|process| Meter::new(process)).collect::<Result<_>>()?;
    while clock::since(start) < window {
        sleep(SAMPLE_INTERVAL);
        for meter in &mut meters {
            meter.sample()?;
        }
    }

    let elapsed = clock::since(start).as_secs_f64();
    Ok(meters.iter().map(|meter| meter.total().as_secs_f64() / elapsed * 100.0).collect())
}

/// Measures the CPU time of a process, including threads that have exited.
pub(super) struct Meter<'a> {
    process: &'a Process,
    before: BTreeMap<String, Duration>,
    last: BTreeMap<String, Duration>,
}

impl<'a> Meter<'a> {
    pub(super) fn new(process: &'a Process) -> Result<Self> {
        let before = process.cpu_by_thread()?;
        Ok(Self { process, last: before.clone(), before })
    }

    fn sample(&mut self) -> Result<()> {
        self.last.extend(self.process.cpu_by_thread()?);
        Ok(())
    }

    /// The CPU time since the start.
    pub(super) fn read(&mut self) -> Result<Duration> {
        self.sample()?;
        Ok(self.total())
    }

    fn total(&self) -> Duration {
        let sum = |threads: &BTreeMap<String, Duration>| threads.values().sum::<Duration>();
        sum(&self.last).saturating_sub(sum(&self.before))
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
        for number in 1..=3 {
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
