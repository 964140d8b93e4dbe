//! Tests every router with every session type and writes the matrix to `docs/configure/routers.md`.
//!
//! A *cell* of the matrix is one combination of session settings, and has its own vipcast process.
//! All sessions of one router run concurrently, each with its own source address and VIPs:
//!
//! ```text
//!   router ──┬── data ── near      half of the vipcasts
//!            └── data ── middle ── far ── distant      the other half, two hops away
//! ```

mod cell;
mod document;

use std::time::Duration;

use anyhow::{Result, anyhow, ensure};

use crate::events::event;
use crate::host::Host;
use crate::lab::{Lab, MIDDLE, Net};
use crate::parts::router::{Generation, Router, RouterConfig, RouterKind};
use crate::process::Process;
use crate::site::check_tools;
use crate::{clock, wait};
use cell::{Cell, cells};
use document::{CellResult, Report};

/// The routers in the matrix, by the names that select them.
const ROUTERS: [(&str, RouterKind, Generation); 7] = [
    ("gobgpd", RouterKind::Gobgpd, Generation::Installed),
    ("bird", RouterKind::Bird, Generation::Installed),
    ("bird3", RouterKind::Bird, Generation::Current),
    ("frr", RouterKind::Frr, Generation::Installed),
    ("frr10", RouterKind::Frr, Generation::Current),
    ("openbgpd", RouterKind::Openbgpd, Generation::Installed),
    ("exabgp", RouterKind::Exabgp, Generation::Installed),
];
/// The host number of `near` and of `distant`, each on its own network.
const VIPCAST_HOST: u8 = 99;
/// The hold time that the router offers, in seconds.
const ROUTER_HOLD: u16 = 90;
/// How many instances stop at once. All their routes must be polled during [`GRACEFUL_SHUTDOWN_DELAY`], and polling
/// the router is slow.
const SHUTDOWN_BATCH: usize = 8;
/// Timeout for establishing all sessions of one router.
const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(60);
/// How long the sessions must stay up: more than twice the hold time of 9 s.
const STABLE_FOR: Duration = Duration::from_secs(20);
/// vipcast's message for a password mismatch.
const MD5_TIMEOUT_MESSAGE: &str = "connection timed out after 5 s; MD5: ";
/// How long vipcast advertises GRACEFUL_SHUTDOWN when it stops. The test observes this attribute change.
const GRACEFUL_SHUTDOWN_DELAY: Duration = Duration::from_secs(6);
/// How long vipcast may take to exit after that delay.
const EXIT_TIMEOUT: Duration = Duration::from_secs(10);
/// How long the router may keep a route after vipcast has exited.
const WITHDRAWAL_TIMEOUT: Duration = Duration::from_secs(5);

/// Tests all routers, or the named ones, and prints the tables. Only a full run writes the document.
///
/// # Errors
/// If a program does not start or a session has an unexpected result.
pub fn run(names: &[&str]) -> Result<()> {
    check_tools()?;
    let mut selected = ROUTERS.to_vec();
    if !names.is_empty() {
        selected.retain(|(name, ..)| names.contains(name));
    }
    ensure!(!selected.is_empty(), "unknown routers {names:?}; expected one of {:?}", ROUTERS.map(|(name, ..)| name));

    let mut lab = Lab::build()?;
    let mut reports = Vec::new();
    let mut failure_count = 0;
    for (name, kind, generation) in selected {
        println!("{name}: {} sessions", cells().len());
        let results = match test_router(&lab, name, kind, generation) {
            Ok(results) => results,
            Err(error) => {
                lab.run.keep_logs();
                return Err(error);
            }
        };
        let failures = results.iter().filter(|(_, result)| result.is_failure());
        let report = Report { version: document::version(kind, generation)?, failure_count: failures.count() };
        println!("{}\n\n{}", report.version, document::table(&results));
        failure_count += report.failure_count;
        reports.push(report);

        if failure_count > 0 {
            lab.run.keep_logs();
        }
    }

    if names.is_empty() {
        document::write(&reports)?;
    }
    ensure!(failure_count == 0, "{failure_count} cells had an unexpected result; logs in {}", lab.run.dir().display());
    Ok(())
}

/// The running test of one cell.
struct Trial {
    cell: Cell,
    process: Process,
    /// The step that failed first, with its error.
    failure: Option<String>,
}

impl Trial {
    /// Records the result of a step. Only the first failure is kept.
    fn record(&mut self, step: &str, result: Result<()>) {
        if let Err(error) = result
            && self.failure.is_none()
        {
            self.failure = Some(format!("{step}: {error:#}"));
        }
    }
}

/// Tests all session types of one router concurrently.
fn test_router(lab: &Lab, name: &str, kind: RouterKind, generation: Generation) -> Result<Vec<(Cell, CellResult)>> {
    // Dropping a host deletes it, so this one is kept although nothing runs on it.
    let _middle = lab.forwarding_host("middle", &[(Net::Data, MIDDLE), (Net::Far, MIDDLE)])?;
    let one_hop_host = lab.host("near", &[(Net::Data, VIPCAST_HOST)])?;
    let two_hop_host = lab.host("distant", &[(Net::Far, VIPCAST_HOST)])?;
    route_via_middle(&two_hop_host, Net::Far)?;
    route_via_middle(&one_hop_host, Net::Data)?;
    let router_host = lab.host(name, &[(Net::Data, kind.number())])?;
    route_via_middle(&router_host, Net::Data)?;

    let cells = cells();
    let neighbors = cells.iter().map(|cell| cell.neighbor(kind)).collect();
    let conf = RouterConfig { generation, hold: ROUTER_HOLD, neighbors, ..RouterConfig::new(kind) };
    let router = Router::start(kind, &router_host, conf)?;

    let mut trials = Vec::new();
    for cell in cells {
        let node = if cell.multihop { &two_hop_host } else { &one_hop_host };
        cell.add_addresses(node)?;
        let process = cell.spec(kind).start_as(&format!("vipcast-{}", cell.index), node)?;
        trials.push(Trial { cell, process, failure: None });
    }

    let start = clock::now();
    expect_routes(&router, &mut trials);
    println!("  up: {:.1} s", clock::since(start).as_secs_f64());
    expect_stable(&mut trials)?;
    expect_graceful_shutdown(&router, &mut trials)?;

    let results = trials.into_iter().map(|Trial { cell, failure, .. }| (cell, CellResult::of(cell, failure)));
    Ok(results.collect())
}

/// Routes a host on this network through `middle`.
fn route_via_middle(host: &Host, net: Net) -> Result<()> {
    host.ip(&format!("route replace default via {}", net.v4(MIDDLE)))?;
    host.ip(&format!("-6 route replace default via {}", net.v6(MIDDLE))).map(drop)
}

/// Checks that the router learns the routes of every session that must be established, with the advertised attributes.
/// Like the other checks, it records a failure in the session's [`Trial`].
fn expect_routes(router: &Router, trials: &mut [Trial]) {
    let start = clock::now();
    for trial in trials.iter_mut().filter(|trial| trial.cell.md5.can_establish()) {
        let remaining = ESTABLISH_TIMEOUT.saturating_sub(clock::since(start));
        for prefix in trial.cell.prefixes() {
            let result = wait::until("the route", remaining, || trial.cell.expect_route(router, &prefix));
            trial.record("route advertised", result);
        }
    }
}

/// Checks that no session drops during [`STABLE_FOR`], and that no session with mismatched keys is established.
fn expect_stable(trials: &mut [Trial]) -> Result<()> {
    std::thread::sleep(STABLE_FOR);
    for trial in trials {
        trial.process.alive()?;
        let output = trial.process.output();
        let can_establish = trial.cell.md5.can_establish();

        let established_count = trial.process.logged(&event("session_state").field("to", "Established")).len();
        // A second time would mean that the session has dropped.
        let expected_count = if can_establish { 1 } else { 0 };
        if established_count != expected_count {
            trial.record("session stable", Err(anyhow!("the session was established {established_count} times")));
        }
        if !can_establish && !output.contains(MD5_TIMEOUT_MESSAGE) {
            trial.record("timeout logged", Err(anyhow!("the expected log line is missing")));
        }
    }
    Ok(())
}

/// Checks that after SIGTERM each instance adds GRACEFUL_SHUTDOWN to its routes, withdraws them and exits.
fn expect_graceful_shutdown(router: &Router, trials: &mut [Trial]) -> Result<()> {
    for batch in trials.chunks_mut(SHUTDOWN_BATCH) {
        for trial in batch.iter() {
            trial.process.term()?;
        }

        let signalled_at = clock::now();
        for trial in batch.iter_mut().filter(|trial| trial.cell.md5.can_establish()) {
            for prefix in trial.cell.prefixes() {
                let remaining = GRACEFUL_SHUTDOWN_DELAY.saturating_sub(clock::since(signalled_at));
                let result =
                    wait::until("the updated route", remaining, || trial.cell.expect_updated_route(router, &prefix));
                trial.record("route updated", result);
            }
        }

        for trial in batch.iter_mut() {
            let result = expect_clean_exit(&trial.process);
            trial.record("clean exit", result);
            for prefix in trial.cell.prefixes() {
                let result = router.wait_gone(&prefix, None, WITHDRAWAL_TIMEOUT);
                trial.record("route withdrawn", result);
            }
        }
    }
    Ok(())
}

fn expect_clean_exit(vipcast: &Process) -> Result<()> {
    let status = vipcast.wait_exit(GRACEFUL_SHUTDOWN_DELAY + EXIT_TIMEOUT)?;
    ensure!(status.success(), "vipcast exited with {status}");
    Ok(())
}
