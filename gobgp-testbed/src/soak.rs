//! The soak test: seeded random faults on a three-node cluster, with a continuous check of ownership and moves.
//!
//! The test runs in *rounds*. Each injects one or two faults from the `plan`, heals them and waits for recovery.
//! Meanwhile the `network` samples which nodes answer for each address. A *finding* is a violation in these samples:
//! dual ownership for too long, or a move to another node that has no cause among the faults.

mod cause;
mod dual_ownership;
mod fixture;
mod network;
mod options;
mod plan;

use std::collections::BTreeMap;

use anyhow::{Context, Result, ensure};

use crate::clock;
use crate::cluster::Cluster;
use crate::site::{Site, check_tools};
use dual_ownership::Impact;
use fixture::SoakFixture;
use options::Options;
use plan::{Plan, Round};

/// Runs `soak MINUTES [--mode arp|bgp] [--seed N]`.
///
/// # Errors
/// If the arguments are invalid, two nodes answer for one address for too long, an address stays down, or an address
/// moves without a cause.
pub fn run(arguments: &[&str]) -> Result<()> {
    let options = Options::parse(arguments, clock::wall().as_secs())?;
    check_tools()?;
    println!("{options}; vip_preserve_on_leadership_loss={}", options.preserves_vip());

    let mut cluster = Cluster::start(Site::build()?)?;
    let result = run_on(&mut cluster, options);
    if result.is_err() {
        println!("{}process logs: {}", cluster.report(), cluster.site.lab.run.dir().display());
        cluster.site.lab.run.keep_logs();
    }

    result.with_context(|| format!("the soak test failed with {options}"))?;
    println!("passed with {options}");
    Ok(())
}

/// Runs all rounds, and prints the summary even if the cluster does not recover.
fn run_on(cluster: &mut Cluster, options: Options) -> Result<()> {
    let mut fixture = SoakFixture::start(cluster, options)?;
    let mut summary = Summary::default();
    let result = run_rounds(&mut fixture, options, &mut summary);
    summary.print();

    result?;
    ensure!(summary.findings.is_empty(), "{} findings, listed in the summary", summary.findings.len());
    Ok(())
}

/// Continues after a finding, for as long as the cluster recovers.
fn run_rounds(fixture: &mut SoakFixture<'_>, options: Options, summary: &mut Summary) -> Result<()> {
    let mut plan = Plan::new(options.seed, options.mode);
    let addresses = options.mode.addresses();
    let mut owners = fixture.wait_served(clock::now())?;

    let start = clock::now();
    let mut unchecked_since = start;
    while clock::since(start) < options.duration {
        let round = plan.next_round(&owners);
        let heading = format!("{} owners {owners:?}; {round}", timestamp()?);
        println!("{heading}");
        summary.count_faults(&round);

        let injected_faults = fixture.inject_and_heal(&round)?;
        let healed_at = clock::now();
        let recovery = fixture.wait_served(healed_at);
        let samples = fixture.network.samples(unchecked_since)?;
        unchecked_since = clock::now();

        let result = dual_ownership::check_round(&round, &samples, healed_at, &addresses);
        let moves = cause::moves(&samples, &addresses, &owners);
        println!("    {}, {} moves", result.impact, moves.len());

        for finding in &result.findings {
            summary.report_finding(&heading, finding);
        }
        for address_move in moves.iter().filter(|address_move| !address_move.has_cause(&injected_faults)) {
            summary.report_finding(&heading, &format!("{address_move} without a cause"));
        }

        // The findings are recorded even if the cluster did not recover.
        owners = recovery?;
        summary.impacts.push(result.impact);
        fixture.network.restart_probes(&fixture.cluster.site)?;
    }
    Ok(())
}

/// The time as vipcast logs it.
fn timestamp() -> Result<String> {
    let seconds = i64::try_from(clock::wall().as_secs())?;
    Ok(jiff::Timestamp::from_second(seconds)?.to_string())
}

/// The results of all rounds so far.
#[derive(Default)]
struct Summary {
    /// How often each kind of fault was injected.
    faults: BTreeMap<&'static str, usize>,
    /// One for each completed round.
    impacts: Vec<Impact>,
    /// Dual ownership and moves without a cause, each with its round.
    findings: Vec<String>,
}

impl Summary {
    fn count_faults(&mut self, round: &Round) {
        for step in &round.steps {
            *self.faults.entry(step.action.kind()).or_default() += 1;
        }
    }

    /// Prints a finding, and keeps it with the heading of its round.
    fn report_finding(&mut self, heading: &str, finding: &str) {
        println!("    FINDING: {finding}");
        self.findings.push(format!("{heading}: {finding}"));
    }

    fn print(&self) {
        let faults: Vec<String> = self.faults.iter().map(|(kind, count)| format!("{kind} {count}")).collect();
        println!("\n{} rounds completed; faults: {}", self.impacts.len(), faults.join(", "));
        let worst = self.impacts.iter().copied().fold(Impact::default(), Impact::worst);
        println!("worst round: {worst}");
        println!("findings: {}", self.findings.len());
        for line in &self.findings {
            println!("  {line}");
        }
    }
}
