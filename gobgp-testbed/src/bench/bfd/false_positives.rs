//! Counts how often BFD declares a working session down while the CPUs are overloaded.

use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, bail, ensure};

use super::KINDS;
use crate::events::event;
use crate::host::{Host, capture};
use crate::lab::node_address;
use crate::parts::bfd::Session;
use crate::parts::router::{Neighbor, Router, RouterConfig};
use crate::parts::vipcast::VipcastSpec;
use crate::process::{Log, Process};
use crate::site::{PREFIX, Site};
use crate::support::bfd::{FAST, NODE, direct_peer};
use crate::{bench, clock, paths, wait};

const TIMEOUT: Duration = Duration::from_secs(30);
/// The duration of the soak test.
const SOAK_DURATION: Duration = Duration::from_secs(600);
/// The node whose vipcast has real-time scheduling.
const REALTIME_NODE: u8 = NODE;
/// The node whose vipcast has normal scheduling.
const NORMAL_NODE: u8 = NODE + 1;
/// The node that runs the busy loops. All nodes share the machine's CPUs.
const LOAD_NODE: u8 = 3;
const BUSY_LOOPS_PER_CORE: usize = 2;

/// The scheduling policy that vipcast may use for its BFD thread.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scheduling {
    Realtime,
    /// vipcast runs without `CAP_SYS_NICE`.
    Normal,
}

/// Runs BFD at 50 ms × 3 for ten minutes, with two busy loops per CPU. One vipcast has real-time scheduling and the
/// other does not. The routers have it, so that false positives are attributable to vipcast.
///
/// # Errors
/// If a session does not come up, or the vipcast with real-time scheduling has a false positive.
pub fn soak() -> Result<()> {
    bench::print_description()?;
    let mut site = Site::build()?;
    let routers = start_routers(&mut site)?;
    let realtime = start_vipcast(&site, REALTIME_NODE, Scheduling::Realtime)?;
    let normal = start_vipcast(&site, NORMAL_NODE, Scheduling::Normal)?;
    for router in &routers {
        wait_up(router, REALTIME_NODE)?;
        wait_up(router, NORMAL_NODE)?;
    }

    let cores = std::thread::available_parallelism()?.get();
    let realtime_mark = realtime.log().mark();
    let normal_mark = normal.log().mark();
    let mut busy_loops = Vec::new();
    for number in 0..BUSY_LOOPS_PER_CORE * cores {
        busy_loops.push(start_busy_loop(site.node(LOAD_NODE)?, number)?);
    }
    println!(
        "{} s, {} busy loops on {cores} cores, 50 ms x 3, two routers:",
        SOAK_DURATION.as_secs(),
        busy_loops.len()
    );
    // This takes the whole duration of the test.
    let stall = measure_longest_stall()?;
    println!("  worst wake-up latency of an idle real-time thread: {} ms", stall.as_millis());

    let count = report_false_positives(&realtime, realtime_mark, Scheduling::Realtime)?;
    report_false_positives(&normal, normal_mark, Scheduling::Normal)?;
    drop(busy_loops);

    ensure!(count == FalsePositives::default(), "false positives with real-time scheduling: {count:?}");
    Ok(())
}

/// Starts routers with real-time scheduling, each with BFD to both nodes.
fn start_routers(site: &mut Site) -> Result<Vec<Rc<Router>>> {
    let neighbors =
        [REALTIME_NODE, NORMAL_NODE].map(|node| Neighbor { bfd: Some(FAST), ..Neighbor::new(node_address(node)) });
    let mut routers = Vec::new();
    for kind in KINDS {
        routers.push(site.router(kind, RouterConfig { neighbors: neighbors.to_vec(), ..RouterConfig::new(kind) })?);
    }
    for router in &routers {
        router.set_realtime()?;
    }
    Ok(routers)
}

/// Prints and returns the false positives that a vipcast has logged since `mark`.
fn report_false_positives(vipcast: &Process, mark: u64, scheduling: Scheduling) -> Result<FalsePositives> {
    vipcast.alive()?;
    let count = count_false_positives(vipcast.log(), mark);
    for line in vipcast.logged_since(mark, &event("bfd_down")) {
        println!("    {line}");
    }
    match scheduling {
        Scheduling::Realtime => println!("  with real-time scheduling: {count:?}"),
        Scheduling::Normal => println!("  without real-time scheduling: {count:?}"),
    }
    Ok(count)
}

/// Waits until a router has a BFD session with a node, and its route.
fn wait_up(router: &Router, node: u8) -> Result<()> {
    router.wait_bfd(node_address(node), "up", TIMEOUT, Session::is_up)?;
    wait::until("the route", TIMEOUT, || {
        let paths = router.paths(PREFIX)?;
        ensure!(paths.iter().any(|path| path.next_hop == node_address(node)), "{paths:?}");
        Ok(())
    })
}

/// Measures the worst wake-up latency of a top-priority thread, which reveals stalls of the whole machine.
fn measure_longest_stall() -> Result<Duration> {
    // Use a separate thread, so that nothing inherits the priority.
    let result = std::thread::scope(|scope| scope.spawn(measure_wakeup_latency).join());
    result.unwrap_or_else(|_| bail!("the latency probe thread panicked"))
}

/// Gives the calling thread real-time priority, and returns its worst wake-up latency during [`SOAK_DURATION`].
fn measure_wakeup_latency() -> Result<Duration> {
    const SLEEP: Duration = Duration::from_millis(5);
    /// Above the priority of [`Process::set_realtime`], so that the routers do not delay this thread.
    const PRIORITY: &str = "20";

    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    capture(Command::new("chrt").args(["--rr", "--pid", PRIORITY, &thread]))?;
    let start = clock::now();
    let mut longest = Duration::ZERO;
    while clock::since(start) < SOAK_DURATION {
        let before = clock::now();
        sleep(SLEEP);
        longest = longest.max(clock::since(before).saturating_sub(SLEEP));
    }
    Ok(longest)
}

/// False positives counted from a log.
#[derive(Debug, Default, PartialEq, Eq)]
struct FalsePositives {
    /// vipcast missed the router's packets, or processed them too late.
    detected_by_vipcast: usize,
    /// The router missed vipcast's packets.
    detected_by_router: usize,
}

fn count_false_positives(log: &Log, mark: u64) -> FalsePositives {
    let text = log.since(mark);
    // Both kinds are the same event, and only the text of its `reason` field tells them apart.
    FalsePositives {
        detected_by_vipcast: count_down_events(&text, "no packet received"),
        detected_by_router: count_down_events(&text, "the peer signalled Down"),
    }
}

fn count_down_events(log: &str, reason: &str) -> usize {
    let pattern = event("bfd_down").field_has("reason", reason);
    log.lines().filter(|line| pattern.matches(line)).count()
}

/// Starts vipcast, and waits until it has logged that its BFD thread has this scheduling policy.
fn start_vipcast(site: &Site, number: u8, scheduling: Scheduling) -> Result<Process> {
    let peers = KINDS.map(|kind| direct_peer(kind.address(), kind.asn(), FAST));
    let spec = peers.into_iter().fold(site.spec(number, &[]), VipcastSpec::peer_text);
    let host = site.node(number)?;
    let program = paths::vipcast()?;
    let process = host.spawn("vipcast", Path::new("setpriv"), |command| {
        if scheduling == Scheduling::Normal {
            command.args(["--bounding-set", "-sys_nice"]);
        }
        command.arg("--").arg(program).args(spec.args());
    })?;
    let expected = match scheduling {
        Scheduling::Realtime => event("bfd_realtime"),
        Scheduling::Normal => event("bfd_not_realtime"),
    };
    process.wait_log(&expected, TIMEOUT)?;
    Ok(process)
}

fn start_busy_loop(host: &Host, number: usize) -> Result<Process> {
    host.spawn(&format!("busy{number}"), Path::new("sh"), |command| {
        command.args(["-c", "while :; do :; done"]);
    })
}
