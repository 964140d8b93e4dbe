//! Tests every router with every session type and writes the matrix to `docs/interop.md`.
//!
//! All sessions of one router run concurrently, each with its own source address and VIPs:
//!
//! ```text
//!   router ──┬── data ── near      half of the vipcasts
//!            └── data ── middle ── far ── distant      the other half, two hops away
//! ```

mod cell;
mod document;

use std::net::IpAddr;
use std::rc::Rc;
use std::time::Duration;

use anyhow::{Result, anyhow, ensure};

use crate::events::event;
use crate::host::Host;
use crate::lab::{Lab, Net};
use crate::parts::router::{Conf, Kind, Router};
use crate::process::Process;
use crate::site::check_tools;
use crate::{clock, wait};
use cell::{Cell, cells};
use document::CellResult;

/// The routers in the matrix.
const KINDS: [Kind; 5] = [Kind::Gobgpd, Kind::Bird, Kind::Frr, Kind::Openbgpd, Kind::Exabgp];
/// The host number of the router between the data network and the far network.
const MIDDLE: u8 = 9;
/// Timeout for establishing all sessions of one router.
const ESTABLISH_TIMEOUT: Duration = Duration::from_secs(60);
/// How long they must stay up: more than twice the hold time of 9 s.
const STABLE_FOR: Duration = Duration::from_secs(20);
/// vipcast's message for a password mismatch.
const MD5_TIMEOUT_MESSAGE: &str = "connection timed out after 5 s; MD5: ";
/// How long vipcast advertises GRACEFUL_SHUTDOWN when it stops. The test observes this attribute change.
const GRACEFUL_SHUTDOWN_DELAY: Duration = Duration::from_secs(6);

/// Tests all routers, or the named ones, and prints the tables. Only a full run writes the document.
///
/// # Errors
/// If a program does not start or a session has an unexpected result.
pub fn run(names: &[&str]) -> Result<()> {
    check_tools()?;
    let mut selected = KINDS.to_vec();
    if !names.is_empty() {
        selected.retain(|kind| names.contains(&kind.to_string().as_str()));
    }
    ensure!(
        !selected.is_empty(),
        "unknown routers {names:?}; expected one of {:?}",
        KINDS.map(|kind| kind.to_string())
    );

    let mut lab = Lab::build()?;
    let mut tables = Vec::new();
    for kind in selected {
        println!("{kind}: {} sessions", cells().len());
        let results = test_router(&lab, kind).inspect_err(|_| lab.run.keep_logs())?;
        let table = document::table(kind, &document::version(kind)?, &results);
        println!("{table}");
        if results.iter().any(|(_, result)| result.is_failure()) {
            lab.run.keep_logs();
        }
        tables.push((table, results));
    }

    if names.is_empty() {
        document::write(tables.iter().map(|(table, _)| table.as_str()))?;
    }
    let results = tables.iter().flat_map(|(_, results)| results);
    let failed = results.filter(|(_, result)| result.is_failure()).count();
    ensure!(failed == 0, "{failed} cells had an unexpected result; logs in {}", lab.run.dir().display());
    Ok(())
}

/// One vipcast instance and its expected result.
struct Trial {
    cell: Cell,
    process: Rc<Process>,
    /// The first failure.
    failure: Option<String>,
}

impl Trial {
    /// Records a failure, unless there is an earlier one.
    fn check(&mut self, step: &str, result: Result<()>) {
        if let (None, Err(error)) = (&self.failure, result) {
            self.failure = Some(format!("{step}: {error:#}"));
        }
    }
}

/// Tests all session types of one router concurrently.
fn test_router(lab: &Lab, kind: Kind) -> Result<Vec<(Cell, CellResult)>> {
    let _middle = lab.forwarding_host("middle", &[(Net::Data, MIDDLE), (Net::Far, MIDDLE)])?;
    let near = lab.host("near", &[(Net::Data, 99)])?;
    let distant = lab.host("distant", &[(Net::Far, 99)])?;
    default_via(&distant, Net::Far)?;
    default_via(&near, Net::Data)?;
    let host = lab.host(&kind.to_string(), &[(Net::Data, kind.number())])?;
    default_via(&host, Net::Data)?;

    let cells = cells();
    let neighbors = cells.iter().map(|cell| cell.neighbor(kind)).collect();
    let router = Router::start(kind, &host, Conf { hold: 90, neighbors, ..Conf::new(kind) })?;

    let mut trials = Vec::new();
    for cell in cells {
        let node = if cell.multihop { &distant } else { &near };
        cell.add_addresses(node)?;
        let process = Rc::new(cell.vipcast(kind).start_as(&format!("vipcast-{}", cell.index), node)?);
        trials.push(Trial { cell, process, failure: None });
    }

    let start = clock::now();
    expect_routes(&router, &mut trials);
    println!("  up: {:.1} s", clock::since(start).as_secs_f64());
    expect_stable(&mut trials)?;
    expect_graceful_shutdown(&router, &mut trials)?;
    Ok(trials.into_iter().map(|trial| (trial.cell, CellResult::of(trial.cell, trial.failure))).collect())
}

fn default_via(host: &Host, net: Net) -> Result<()> {
    host.ip(&format!("route replace default via {}", net.v4(MIDDLE)))?;
    host.ip(&format!("-6 route replace default via {}", net.v6(MIDDLE))).map(drop)
}

/// The router has the routes of every session that must be established, with the advertised attributes.
fn expect_routes(router: &Router, trials: &mut [Trial]) {
    let start = clock::now();
    for trial in trials.iter_mut().filter(|trial| trial.cell.md5.can_establish()) {
        let remaining = ESTABLISH_TIMEOUT.saturating_sub(clock::since(start));
        for prefix in trial.cell.prefixes() {
            let learned = wait::until("the route", remaining, || trial.cell.expect_route(router, &prefix));
            trial.check("route advertised", learned);
        }
    }
}

/// No session drops, and no session that must fail is established.
fn expect_stable(trials: &mut [Trial]) -> Result<()> {
    std::thread::sleep(STABLE_FOR);
    for trial in trials {
        trial.process.alive()?;
        let output = trial.process.output();
        let can_establish = trial.cell.md5.can_establish();

        let established = trial.process.logged(&event("session_state").field("to", "Established")).len();
        if established != usize::from(can_establish) {
            trial.check("session stable", Err(anyhow!("the session was established {established} times")));
        }
        if !can_establish && !output.contains(MD5_TIMEOUT_MESSAGE) {
            trial.check("timeout logged", Err(anyhow!("the expected log line is missing")));
        }
    }
    Ok(())
}

/// After SIGTERM, each instance updates its routes, withdraws them and exits.
fn expect_graceful_shutdown(router: &Router, trials: &mut [Trial]) -> Result<()> {
    // Stop a few at a time, because the update is short-lived and polling is slow.
    for batch in trials.chunks_mut(8) {
        for trial in batch.iter() {
            trial.process.term()?;
        }

        let signalled = clock::now();
        for trial in batch.iter_mut().filter(|trial| trial.cell.md5.can_establish()) {
            for prefix in trial.cell.prefixes() {
                let remaining = GRACEFUL_SHUTDOWN_DELAY.saturating_sub(clock::since(signalled));
                let updated =
                    wait::until("the updated route", remaining, || trial.cell.expect_updated_route(router, &prefix));
                trial.check("route updated", updated);
            }
        }

        for trial in batch.iter_mut() {
            let exited = expect_clean_exit(&trial.process);
            trial.check("clean exit", exited);
            for prefix in trial.cell.prefixes() {
                let withdrawn = router.wait_gone(&prefix, None, Duration::from_secs(5));
                trial.check("route withdrawn", withdrawn);
            }
        }
    }
    Ok(())
}

fn expect_clean_exit(vipcast: &Process) -> Result<()> {
    let status = vipcast.wait_exit(GRACEFUL_SHUTDOWN_DELAY + Duration::from_secs(10))?;
    ensure!(status.success(), "vipcast exited with {status}");
    Ok(())
}

/// Formats an address as an argument for `ip`.
fn with_length(address: IpAddr) -> String {
    format!("{address}/{}", if address.is_ipv4() { 24 } else { 64 })
}
