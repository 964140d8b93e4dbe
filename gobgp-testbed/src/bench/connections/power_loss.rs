//! Measures how long a router sends the clients of an ECMP Service to a node that has lost power.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result};

use super::{Fixture, Mode, Program, Trial, run_with};
use crate::bench::TIMEOUT;
use crate::bench::statistics::Summary;
use crate::clock;
use crate::lab::{Cut, Net, node_address, node_numbers};
use crate::parts::kubevip::variable;
use crate::parts::router::{RouterConfig, RouterKind};
use crate::site::step;

/// Twice MetalLB's default hold time.
const LIMIT: Duration = Duration::from_secs(180);
/// The time in which BFD changes from its slow start to its configured intervals.
const BFD_SETTLE_TIME: Duration = Duration::from_secs(3);

/// Runs the benchmark, and writes `ecmp.md`.
///
/// # Errors
/// If a program is missing or does not serve the Service.
pub fn run() -> Result<()> {
    // BIRD's own timers are longer than those of all programs, and it does not require BFD.
    let router = RouterConfig { has_ordinary_policy: true, ..RouterConfig::new(RouterKind::Bird) };
    run_with("ecmp.md", router.with_multipath().with_bfd(), measure)
}

fn measure(fixture: &Fixture<'_>) -> Result<String> {
    let mut table = "| Program | Median, s | Worst of three, s |\n|---|---|---|\n".to_owned();
    for (program, name) in
        [(Program::Vipcast, "vipcast"), (Program::KubeVip, "kube-vip"), (Program::Metallb, "MetalLB")]
    {
        step(name, || {
            let mut trial = Trial::start(fixture, program, Mode::Ecmp)?;
            trial.set_endpoints(&Vec::from_iter(node_numbers()), None)?;
            table += &fail_each_node(&trial, name)?;
            if program == Program::Vipcast {
                enable_bfd(&mut trial)?;
                table += &fail_each_node(&trial, "vipcast with BFD")?;
            }
            trial.remove()
        })?;
    }
    Ok(table)
}

fn enable_bfd(trial: &mut Trial<'_>) -> Result<()> {
    trial.extra_variables.push(variable("bgp_peer_options", "*;bfd"));
    for node in node_numbers() {
        trial.stop(node)?;
        trial.processes.insert(node, trial.spawn(node)?);
        trial.fixture.router.wait_bfd(node_address(node), "up", TIMEOUT, |session| session.is_up())?;
    }
    sleep(BFD_SETTLE_TIME);
    Ok(())
}

/// Silences one node after the other, and then restores all. Returns the row of the table.
fn fail_each_node(trial: &Trial<'_>, name: &str) -> Result<String> {
    let Fixture { cluster, router, .. } = trial.fixture;
    let prefix = format!("{}/32", trial.target.ip());
    trial.wait_serving(&Vec::from_iter(node_numbers()))?;

    let mut seconds = Vec::new();
    for (node, process) in &trial.processes {
        let start = clock::now();
        process.freeze()?;
        cluster.site.lab.cut(cluster.site.node(*node)?, Net::Data, Cut::Both)?;
        router.wait_gone(&prefix, Some(node_address(*node)), LIMIT)?;
        seconds.push(clock::since(start).as_secs_f64());
    }

    cluster.site.lab.heal_all()?;
    trial.processes.values().try_for_each(|process| process.thaw())?;
    let summary = Summary::of(seconds).context("there are no nodes")?;
    Ok(format!("| {name} | {:.1} | {:.1} |\n", summary.median, summary.worst))
}
