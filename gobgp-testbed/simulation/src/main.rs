//! The `simulate` program; see `simulate --help`.

use std::io::Write as _;
use std::ops::Range;
use std::process::ExitCode;
use std::sync::atomic::{AtomicU64, Ordering};
use std::thread;

use vipcast_simulation::{Defect, explain, run_seed, trace};

const HELP: &str = "\
simulate: vipcast's failover on a simulated clock

  simulate N..M [--broken KIND]   Run these seeds on all CPUs and explain the first failure
  simulate N [--broken KIND]      Run one seed
  simulate tell N                 Print the event trace of one seed

KIND is a defect to inject: no-med-fence, no-path-fence, near-standby, no-until-check,
until-from-answer, empty-handover, stale-offer, no-handover, no-dwell, no-lifetime, hasty-member.
Exit code: 0 all invariants held, 1 an invariant was violated, 2 usage error.";

/// Seeds that a thread takes at a time.
const BATCH: u64 = 50;
const USAGE_ERROR: u8 = 2;
/// Stands for `None` in an atomic minimum of seeds. A range excludes its end, so no seed has this value.
const NO_FAILURE: u64 = u64::MAX;

fn main() -> ExitCode {
    let args: Vec<String> = std::env::args().skip(1).collect();
    match parse(&args) {
        Ok(Command::Trace(seed)) => {
            println!("{}", trace(seed));
            ExitCode::SUCCESS
        }
        Ok(Command::Run(seeds, defect)) => match run_seeds(&seeds, defect) {
            Outcome::Passed { events } => {
                println!("{} seeds, {events} events: all invariants held", seeds.end - seeds.start);
                ExitCode::SUCCESS
            }
            Outcome::Failed { seed } => {
                println!("{}", explain(seed, defect).unwrap_or_default());
                ExitCode::FAILURE
            }
        },
        Err(text) => {
            // The reader may have closed the pipe.
            let _ = writeln!(std::io::stderr(), "simulate: {text}\n\n{HELP}");
            ExitCode::from(USAGE_ERROR)
        }
    }
}

/// The parsed command line.
enum Command {
    Run(Range<u64>, Option<Defect>),
    Trace(u64),
}

fn parse(args: &[String]) -> Result<Command, String> {
    let args: Vec<&str> = args.iter().map(String::as_str).collect();
    match args.as_slice() {
        ["tell", seed] => Ok(Command::Trace(parse_seed(seed)?)),
        [seeds] => Ok(Command::Run(parse_seeds(seeds)?, None)),
        [seeds, "--broken", kind] => Ok(Command::Run(parse_seeds(seeds)?, Some(kind.parse()?))),
        _ => Err("expected a seed or a range of seeds".to_owned()),
    }
}

fn parse_seed(text: &str) -> Result<u64, String> {
    text.parse().map_err(|error| format!("invalid seed '{text}': {error}"))
}

fn parse_seeds(text: &str) -> Result<Range<u64>, String> {
    let seeds = match text.split_once("..") {
        Some((first, end)) => parse_seed(first)?..parse_seed(end)?,
        None => parse_seed(text)?..parse_seed(text)?.saturating_add(1),
    };
    if seeds.is_empty() {
        return Err(format!("empty seed range {text}: expected N..M with N less than M"));
    }
    Ok(seeds)
}

/// The result of running a range of seeds.
enum Outcome {
    /// All invariants held during this total number of events.
    Passed { events: u64 },
    /// This is the lowest seed that violates an invariant.
    Failed { seed: u64 },
}

/// Runs the seeds on all CPUs.
fn run_seeds(seeds: &Range<u64>, defect: Option<Defect>) -> Outcome {
    let search =
        Search { next: AtomicU64::new(seeds.start), failed: AtomicU64::new(NO_FAILURE), events: AtomicU64::new(0) };
    let threads = thread::available_parallelism().map_or(1, usize::from);
    thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| search.run_batches(seeds.end, defect));
        }
    });
    match search.failed.into_inner() {
        NO_FAILURE => Outcome::Passed { events: search.events.into_inner() },
        seed => Outcome::Failed { seed },
    }
}

/// The progress of a search for a failing seed, shared by its threads.
struct Search {
    /// The first seed of the next batch.
    next: AtomicU64,
    /// The lowest seed that has failed, or [`NO_FAILURE`].
    failed: AtomicU64,
    events: AtomicU64,
}

impl Search {
    /// Runs batches until the seeds reach `end` or one that has failed.
    fn run_batches(&self, end: u64, defect: Option<Defect>) {
        loop {
            let first = self.next.fetch_add(BATCH, Ordering::Relaxed);
            if first >= end || first > self.failed.load(Ordering::Relaxed) {
                return;
            }
            for seed in first..end.min(first + BATCH) {
                let Ok(count) = run_seed(seed, defect) else {
                    self.failed.fetch_min(seed, Ordering::Relaxed);
                    break;
                };
                self.events.fetch_add(count, Ordering::Relaxed);
            }
        }
    }
}
