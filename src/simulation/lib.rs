//! A seeded simulation of whole clusters that runs the shipped state machines together.
//!
//! ```text
//! seed ─► scenario ─ faults ─► world ─┬─ process: elector, detector, placement agent, `desired`, announcer (shipped)
//!                       │             ├─ api, network, host, clock, fabric (models)
//!                       ▼             ▼
//!                    checker ◄─ what clients observe
//! ```
//!
//! See "Simulation" in docs/design/testing.md for the properties, the commands and the limits.
//!
//! It opens no socket, and is no part of the `vipcast` program.

#![expect(clippy::indexing_slicing, clippy::panic, clippy::unwrap_used, reason = "a panic fails the test")]

mod api;
#[cfg(test)]
mod bootstrap;
#[cfg(test)]
mod capacity;
mod checker;
mod churn;
mod clock;
mod command;
mod defect;
mod fabric;
mod fault;
mod host;
mod network;
mod outages;
mod process;
mod random;
#[cfg(test)]
mod regressions;
mod scenario;
mod trace;
mod world;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt::Write as _;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::thread;
use std::time::Duration;

use checker::{Exception, Property, Violation};
pub use command::execute;
use defect::Defect;
use fault::Fault;
use scenario::{Fabric, Scenario, Topology};
use trace::Level;
use world::World;

/// Long enough for all owners to name their successors.
const WARM_UP: Duration = Duration::from_secs(4);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);

/// The outcome of one simulation.
struct Run {
    faults: Vec<Fault>,
    violation: Option<Violation>,
    /// The exceptions without which the run would have had a violation.
    exceptions: BTreeSet<Exception>,
    trace: String,
}

impl Run {
    fn new(world: World, faults: Vec<Fault>) -> Self {
        Self {
            faults,
            violation: world.checker.violation,
            exceptions: world.checker.exceptions,
            trace: world.trace.text,
        }
    }

    fn property(&self) -> Option<Property> {
        self.violation.as_ref().map(|violation| violation.property)
    }
}

/// Simulates one seed until the first violation.
fn run(seed: u64, defect: Option<Defect>, level: Level) -> Run {
    let mut scenario = Scenario::new(seed);
    simulate(seed, Topology { defect, ..scenario.topology }, level, |now, owners| scenario.faults(now, owners))
}

/// Starts a cluster and injects `faults`, which gets the time and the node of each address.
fn simulate(seed: u64, topology: Topology, level: Level, faults: impl FnOnce(Duration, &[usize]) -> Vec<Fault>) -> Run {
    let mut world = World::new(seed, topology, level);
    world.run_for(WARM_UP);
    if matches!(topology.fabric, Fabric::MixedAs | Fabric::LeafSpine) {
        // The handovers at startup can exhaust the ORIGIN fence, until their withdrawals are confirmed.
        world.run_for(WARM_UP);
    }
    while !world.checker.is_settled() {
        if world.checker.violation.is_some() {
            return Run::new(world, Vec::new());
        }
        world.run_for(CHECK_INTERVAL);
    }

    let faults = faults(world.now.since_boot(), &world.checker.owners());
    for fault in &faults {
        world.add_fault(*fault);
    }

    let mut calm_from = faults.iter().map(Fault::end).max().unwrap_or_default();
    for edit in churn::edits(seed, &topology, world.now.since_boot()) {
        calm_from = calm_from.max(edit.at);
        world.add_edit(edit);
    }

    // The checker's deadlines end a run whose addresses never settle.
    let cool_down = topology.timers.lease_duration() + topology.timers.retry_period() * 2;
    let end = calm_from + cool_down;
    while world.checker.violation.is_none() && (world.now.since_boot() < end || !world.checker.is_settled()) {
        world.run_for(CHECK_INTERVAL);
    }

    // This exception outlasts the cool-down, and what it has excused must end with it.
    if world.checker.violation.is_none() && world.checker.exceptions.contains(&Exception::LostRecord) {
        world.run_for(cool_down);
    }
    Run::new(world, faults)
}

/// Removes the faults that a run's violation does not need.
fn shrink(seed: u64, mut failed: Run, level: Level) -> Run {
    let Some(property) = failed.property() else { return failed };
    let topology = Scenario::new(seed).topology;
    for index in (0..failed.faults.len()).rev() {
        let mut faults = failed.faults.clone();
        faults.remove(index);
        let smaller = simulate(seed, topology, level, |_, _| faults);
        if smaller.property() == Some(property) {
            failed = smaller;
        }
    }
    failed
}

/// Applies `work` to the items on all CPUs, and keeps their order.
fn parallel_map<T: Sync, R: Send>(items: &[T], work: impl Fn(&T) -> R + Sync) -> Vec<R> {
    let next = AtomicUsize::new(0);
    let worker = || -> Vec<(usize, R)> {
        let claimed = std::iter::repeat_with(|| next.fetch_add(1, Ordering::Relaxed));
        claimed.map_while(|index| Some((index, work(items.get(index)?)))).collect()
    };
    let results: BTreeMap<usize, R> = thread::scope(|scope| {
        let cpus = thread::available_parallelism().map_or(1, usize::from);
        let workers: Vec<_> = (0..cpus).map(|_| scope.spawn(worker)).collect();
        workers.into_iter().flat_map(|worker| worker.join().unwrap()).collect()
    });
    results.into_values().collect()
}

fn summary(seed: u64, run: &Run) -> String {
    let mut text = format!("seed {seed}: {:?}\n", Scenario::new(seed).topology);
    for fault in &run.faults {
        writeln!(text, "  {fault}").unwrap();
    }
    for exception in &run.exceptions {
        writeln!(text, "  excused by {exception:?}").unwrap();
    }
    if let Some(violation) = &run.violation {
        writeln!(text, "  {violation}").unwrap();
    }
    text
}

#[test]
fn the_first_seeds_and_those_that_have_found_a_fault_pass() {
    let services = ["244", "360", "463", "4663", "4996", "12274", "12574", "14910", "24960", "42602", "54720", "64923"];
    let control_plane = ["32083", "47862", "69403", "73941", "78030", "93377", "99171"];
    let terms = ["51288"];
    let fences = ["4067", "38719", "46687"];
    let dead_links =
        ["20221", "24963", "29791", "29806", "44970", "51902", "52444", "52560", "55277", "66001", "71373", "78665"];
    for seeds in [&["0..60"][..], &services, &control_plane, &terms, &fences, &dead_links].concat() {
        assert_eq!(execute(&[seeds]), Ok(()));
        // Edits of Services would change the course of the seed.
        assert!(!seeds.parse().is_ok_and(|seed| Scenario::new(seed).topology.has_churn), "{seeds}");
    }
}

#[test]
fn the_first_seeds_with_churn_and_those_that_have_found_a_fault_pass() {
    for seeds in ["0..150", "15321"] {
        assert_eq!(execute(&["churn", seeds]), Ok(()));
    }
}

#[test]
fn a_seed_repeats_exactly() {
    for seed in [0, 1, 7] {
        assert_eq!(run(seed, None, Level::Details).trace, run(seed, None, Level::Details).trace);
    }
}

#[test]
fn the_script_that_disables_fixes_names_functions_that_exist() {
    let fixes = include_str!("disable-fixes.sh").lines().filter(|line| line.contains("|src/"));
    let fixes: Vec<Vec<&str>> = fixes.map(|line| line.split('|').collect()).collect();
    assert_eq!(fixes.len(), 6);
    for fix in fixes {
        let [_, _, file, function, _] = fix[..] else { panic!("{fix:?}") };
        let source = std::fs::read_to_string(format!("{}/../../{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        assert!(source.contains(&format!("fn {function}")), "{file} has no fn {function}");
    }
}
