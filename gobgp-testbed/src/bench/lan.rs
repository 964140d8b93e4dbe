//! Measures client outage and dual ownership for each kind of leader failure in ARP mode.
//!
//! vipcast is compared with keepalived, kube-vip and MetalLB. [`Lan`] runs each program and injects the faults.

mod document;
mod options;

use std::time::Duration;

use anyhow::{Context, Result, bail};

use super::usage::{CPU_WINDOW, cpu_percents};
use crate::cluster::Cluster;
use crate::lab::next_node;
use crate::lan::{Failure, Lan, Speaker};
use crate::site::{Site, check_tools};
use document::{INTRODUCTION, IdleCost, IdleCosts, Measurements};
use options::{Case, Options, Subject};

const REPORT: &str = "lan.md";

/// Runs `bench lan [--speaker NAME].. [--case NAME].. [--runs N]`. Only a run without arguments writes the report.
///
/// # Errors
/// If the arguments are invalid or the cluster does not converge.
pub fn run(args: &[&str]) -> Result<()> {
    let options = Options::parse(args)?;
    check_tools()?;
    let description = super::description()?;
    println!("{description}");
    let mut cluster = Cluster::start(Site::build()?)?;

    let mut text = format!("{INTRODUCTION}Measured with {description}.\n");
    for subject in &options.subjects {
        let Subject { name, speaker, .. } = subject;
        println!("{name}:");
        let mut results = Measurements::default();
        if let Err(error) = measure(&mut cluster, subject, &options, &mut results) {
            println!("{}", cluster.report());
            // vipcast must recover from every fault. If another program does not, its results so far are reported.
            let is_vipcast = matches!(speaker, Speaker::Vipcast(_));
            if is_vipcast || results.impacts.is_empty() {
                bail!("{name}: {error:#}");
            }
            println!("stopped measuring {name}: {error:#}");
        }
        text += &document::section(subject, &results);
    }

    println!("\n{text}");
    if args.is_empty() {
        super::report::write(REPORT, &text)?;
    }
    Ok(())
}

/// Measures the selected cases for one program.
fn measure(cluster: &mut Cluster, subject: &Subject, options: &Options, results: &mut Measurements) -> Result<()> {
    let runs = options.runs;
    let mut failures = Failure::ALL.to_vec();
    failures.retain(|failure| subject.is_measured_with(*failure) && options.includes(Case::Failure(*failure)));
    // Only a stacked etcd can lose its leader together with a node.
    let (stacked_etcd_failures, external_etcd_failures): (Vec<Failure>, Vec<Failure>) =
        failures.into_iter().partition(|failure| *failure == Failure::EtcdLeaderLost);

    let Subject { speaker, environment, .. } = subject;
    if !external_etcd_failures.is_empty() || options.includes(Case::Idle) {
        cluster.reset()?;
        let mut lan = Lan::start(cluster, speaker.clone(), environment.clone())?;
        if options.includes(Case::Idle) {
            results.idle = Some(measure_idle(&lan)?);
        }
        inject_failures(&mut lan, speaker, &external_etcd_failures, runs, results)?;
        // `--case` cannot select the start-up time, and a tuned program is measured only with failures.
        if options.cases.is_empty() && !subject.is_tuned {
            measure_starts(&mut lan, runs, results)?;
        }
    }

    if !stacked_etcd_failures.is_empty() {
        cluster.reset()?;
        cluster.stack_etcd()?;
        let mut lan = Lan::start(cluster, speaker.clone(), environment.clone())?;
        inject_failures(&mut lan, speaker, &stacked_etcd_failures, runs, results)?;
    }
    Ok(())
}

/// Starts the program `runs` times while no node has the VIP, and prints and records the time to its first reply.
fn measure_starts(lan: &mut Lan<'_>, runs: usize, results: &mut Measurements) -> Result<()> {
    for run in 1..=runs {
        let elapsed = lan.cold_start()?;
        println!("  start, run {run}: {elapsed:.1?}");
        results.starts.push(elapsed);
    }
    Ok(())
}

/// Measures the CPU and memory use of the leader and of one follower.
fn measure_idle(lan: &Lan<'_>) -> Result<IdleCosts> {
    let leader = lan.settle(Duration::ZERO)?;
    lan.wait_others(leader)?;
    let leader_process = lan.speaker(leader)?;
    let follower_process = lan.speaker(next_node(leader))?;

    let percents = cpu_percents(&[leader_process, follower_process], CPU_WINDOW)?;
    let [leader_percent, follower_percent] = percents[..] else { bail!("expected two samples, got {percents:?}") };
    Ok(IdleCosts {
        leader: IdleCost { resident_kib: leader_process.resident_kib()?, cpu_percent: leader_percent },
        follower: IdleCost { resident_kib: follower_process.resident_kib()?, cpu_percent: follower_percent },
    })
}

/// Injects each failure `runs` times, and prints and records its impact.
fn inject_failures(
    lan: &mut Lan<'_>,
    speaker: &Speaker,
    failures: &[Failure],
    runs: usize,
    results: &mut Measurements,
) -> Result<()> {
    // Interleave the faults so that background noise affects them equally.
    for run in 1..=runs {
        for &failure in failures {
            let impact = lan
                .fail_for(failure, super::LASTING_FAULT)
                .with_context(|| format!("failed at {failure}, run {run}"))?;
            // Dual ownership is read from the bound addresses, so it is unknown for a program that binds none.
            if speaker.binds() {
                println!("  {failure}, run {run}: {impact}");
            } else {
                println!("  {failure}, run {run}: outage {:.1?} on the LAN, {:.1?} routed", impact.near, impact.far);
            }
            results.impacts.push((failure, impact));
        }
    }
    Ok(())
}
