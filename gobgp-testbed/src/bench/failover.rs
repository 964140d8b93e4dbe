//! Measures the client outage for each kind of leader failure in a three-node BGP cluster.
//!
//! The nodes run a program that accepts kube-vip's environment variables. It is treated as a black box: the Lease
//! identifies the leader, and the routers' tables and the clients' pings show the outage.
//!
//! A *subject* is one such program with its settings, and a *case* is a kind of failure. Each run of a case yields
//! one *sample* per router. keepalived is measured for comparison, with a single case.

mod case;
mod document;
mod fixture;
mod keepalived;
mod options;
mod plot;
mod routers;
mod samples;
mod subject;

use std::time::Duration;

use anyhow::{Context, Result};

use crate::cluster::Cluster;
use crate::site::{Site, check_tools};
use case::Case;
use document::Prediction;
use fixture::FailoverFixture;
use options::Options;
use samples::Sample;
use subject::Subject;

/// Maximum time to wait for recovery.
const LIMIT: Duration = Duration::from_secs(30);
/// The interval of the clients' pings, which is the resolution of an outage.
const PING_INTERVAL: Duration = Duration::from_millis(2);
/// How long the clients keep pinging after a failover, to record stale replies from the old leader.
const OBSERVATION: Duration = Duration::from_secs(1);
/// Each run injects its fault this much later, to spread the faults over the period of lease renewals or VRRP
/// advertisements.
const PHASE: Duration = Duration::from_millis(130);

/// The worst-case outages that `vipcast check` predicts for each variant of vipcast.
fn predict_outages() -> Result<Vec<Prediction>> {
    let mut predictions = Vec::new();
    for subject in Subject::vipcasts()? {
        let outages = subject.outages()?;
        predictions.push(Prediction { program: subject.name, outages });
    }
    Ok(predictions)
}

/// Runs the cases and prints tables and CSV. A full run writes `target/bench/failover.*`; `--redraw` only
/// regenerates the report and chart from the stored CSV.
///
/// # Errors
/// If the arguments are invalid or the cluster does not converge.
pub fn run(args: &[&str]) -> Result<()> {
    if args == ["--redraw"] {
        return document::redraw(&predict_outages()?);
    }
    let options = Options::parse(args)?;
    let subjects = options.subjects()?;
    check_tools()?;
    let description = super::description()?;
    println!("{description}");

    let mut cluster = Cluster::start(Site::build()?)?;
    let mut samples = Vec::new();
    let predictions = predict_outages()?;
    if options.includes_keepalived() {
        println!("{}:", keepalived::NAME);
        samples.extend(keepalived::measure(&mut cluster.site, options.runs).context("failed to measure keepalived")?);
    }

    for subject in &subjects {
        println!("{}:", subject.name);
        cluster.reset()?;
        let mut fixture = FailoverFixture::start(&mut cluster, subject, options.topology)?;
        // Interleave the cases, so that background load on the machine affects them all equally.
        for run in 1..=options.runs {
            for case in &options.cases {
                samples.extend(measure_case(&mut fixture, *case, run)?);
            }
            // A full run takes an hour, so the report is updated after each round.
            if options.is_complete() {
                document::write(&description, &samples, &predictions)?;
            }
        }
    }

    println!("\n{}\n{}", document::tables(&samples, &predictions), samples::csv(&samples));
    Ok(())
}

/// Runs a case once, and prints diagnostics if that fails.
fn measure_case(fixture: &mut FailoverFixture<'_>, case: Case, run: u32) -> Result<Vec<Sample>> {
    let result = fixture.run(case, run);
    if result.is_err() {
        println!("{}", fixture.report());
    }
    result.with_context(|| format!("failed to measure {case}, run {run}"))
}
