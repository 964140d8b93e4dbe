//! A seeded simulation of whole clusters that runs the shipped state machines together, with the default settings.
//!
//! ```text
//! seed ─► scenario ─ faults ─► world ─┬─ process: elector, detector, placement agent, `desired`, announcer (shipped)
//!                       │             ├─ api, network, host: API server, LAN, kernel, router (models)
//!                       ▼             ▼
//!                    checker ◄─ what clients observe
//! ```
//!
//! See "Simulation" in docs/design/testing.md for the properties, the commands and the limits.

mod api;
mod checker;
mod fault;
mod host;
mod network;
mod process;
mod regressions;
mod scenario;
mod trace;
mod world;

use std::fmt::Write as _;
use std::ops::Range;
use std::time::Duration;

use checker::Violation;
use fault::Fault;
use scenario::{Scenario, Topology};
use trace::Level;
use world::World;

/// The seeds of `cargo test`.
const DEFAULT_SEEDS: Range<u64> = 0..120;
/// Further seeds of `cargo test`, which have found a fault.
const REGRESSION_SEEDS: [u64; 3] = [244, 360, 463];
/// Long enough for all owners to name their successors.
const WARM_UP: Duration = Duration::from_secs(4);
/// How long a run continues after its last fault: a lease duration and two retry periods.
const COOL_DOWN: Duration = Duration::from_secs(7);
const CHECK_INTERVAL: Duration = Duration::from_secs(1);
/// The number of failing seeds whose trace is printed.
const MAX_TRACES: usize = 2;

/// The outcome of one simulation.
struct Run {
    faults: Vec<Fault>,
    violation: Option<Violation>,
    trace: String,
}

/// Simulates one seed until the first violation. `omitted` is the index of a fault to leave out.
fn run(seed: u64, omitted: Option<usize>, level: Level) -> Run {
    let mut scenario = Scenario::new(seed);
    simulate(seed, scenario.topology, level, |now, owners| {
        let mut faults = scenario.faults(now, owners);
        if let Some(index) = omitted {
            faults.remove(index);
        }
        faults
    })
}

/// Starts a cluster and injects `faults`, which gets the time and the node of each address.
fn simulate(seed: u64, topology: Topology, level: Level, faults: impl FnOnce(Duration, &[usize]) -> Vec<Fault>) -> Run {
    let mut world = World::new(seed, topology, level);
    world.run_for(WARM_UP);

    let faults = faults(world.now.since_boot(), &world.checker.owners());
    for fault in &faults {
        world.add_fault(*fault);
    }

    // The checker's deadlines end a run whose addresses never settle.
    let end = faults.iter().map(Fault::end).max().unwrap_or_default() + COOL_DOWN;
    while world.checker.violation.is_none() && (world.now.since_boot() < end || !world.checker.is_settled()) {
        world.run_for(CHECK_INTERVAL);
    }
    Run { faults, violation: world.checker.violation, trace: world.trace.text }
}

/// Repeats a failed run with a trace, and without a fault that the violation does not need.
fn shrink(seed: u64, failed: &Run, level: Level) -> Run {
    let property = |run: &Run| run.violation.as_ref().map(|violation| violation.property);
    let mut smaller = (0..failed.faults.len()).map(|index| run(seed, Some(index), level));
    smaller.find(|run| property(run) == property(failed)).unwrap_or_else(|| run(seed, None, level))
}

fn summary(seed: u64, run: &Run) -> String {
    let mut text = format!("seed {seed}: {:?}\n", Scenario::new(seed).topology);
    for fault in &run.faults {
        writeln!(text, "  {fault}").unwrap();
    }
    if let Some(violation) = &run.violation {
        writeln!(text, "  {violation}").unwrap();
    }
    text
}

#[expect(clippy::disallowed_methods, reason = "a test has no command line")]
fn env_variable(name: &str) -> Option<String> {
    std::env::var(name).ok()
}

/// `SIMULATION_SEEDS=FIRST..END` selects other seeds than the default ones.
fn seeds() -> Vec<u64> {
    let Some(text) = env_variable("SIMULATION_SEEDS") else { return DEFAULT_SEEDS.chain(REGRESSION_SEEDS).collect() };
    let (first, end) = text.split_once("..").expect("SIMULATION_SEEDS is FIRST..END");
    (first.parse().unwrap()..end.parse().unwrap()).collect()
}

#[test]
fn clusters_keep_one_owner_recover_in_time_and_move_only_with_cause() {
    let mut failed_seeds = Vec::new();
    for seed in seeds() {
        let failed = run(seed, None, Level::Off);
        if failed.violation.is_none() {
            continue;
        }
        let shrunk = shrink(seed, &failed, Level::Events);
        print!("{}", summary(seed, &shrunk));
        if failed_seeds.len() < MAX_TRACES {
            println!("{}", shrunk.trace);
        }
        failed_seeds.push(seed);
    }
    assert_eq!(failed_seeds, Vec::<u64>::new());
}

#[test]
#[ignore = "prints the detailed trace of the seed in SIMULATION_SEED"]
fn trace_one_seed() {
    let seed = env_variable("SIMULATION_SEED").map_or(0, |text| text.parse().unwrap());
    let run = run(seed, None, Level::Details);
    println!("{}{}", run.trace, summary(seed, &run));
}

#[test]
fn a_seed_repeats_exactly() {
    for seed in 0..2 {
        assert_eq!(run(seed, None, Level::Details).trace, run(seed, None, Level::Details).trace);
    }
}

#[test]
fn the_script_that_disables_fixes_names_functions_that_exist() {
    let fixes = include_str!("disable-fixes.sh").lines().filter(|line| line.contains("|src/"));
    let fixes: Vec<Vec<&str>> = fixes.map(|line| line.split('|').collect()).collect();
    assert_eq!(fixes.len(), 5);
    for fix in fixes {
        let [_, _, file, function, _] = fix[..] else { panic!("{fix:?}") };
        let source = std::fs::read_to_string(format!("{}/{file}", env!("CARGO_MANIFEST_DIR"))).unwrap();
        assert!(source.contains(&format!("fn {function}")), "{file} has no fn {function}");
    }
}
