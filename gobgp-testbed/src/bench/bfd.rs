//! Measures BFD detection time, CPU use, and false positives under CPU load. Needs no Kubernetes.

use std::path::Path;
use std::process::Command;
use std::rc::Rc;
use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use crate::events::event;
use crate::host::{Host, capture};
use crate::lab::{Cut, Net, node_address};
use crate::parts::bfd::{Bfd, Session};
use crate::parts::router::{Conf, Kind, Neighbor, Router};
use crate::parts::vipcast::Spec;
use crate::process::{Log, Process};
use crate::scenarios::bfd::{FAST, NODE, Pair, log_time, peer_text};
use crate::site::{PREFIX, Site};
use crate::{clock, paths, wait};

const KINDS: [Kind; 2] = [Kind::Frr, Kind::Bird];
const TIMEOUT: Duration = Duration::from_secs(30);
/// The number of injected link failures.
const CUTS: u32 = 20;
/// Allowed delay beyond the detection time. It applies to the median, because samples include the time taken to
/// inject the fault.
const GRACE: Duration = Duration::from_millis(20);
/// How long CPU use is measured.
const WINDOW: Duration = Duration::from_secs(10);
/// The duration of the soak test.
const SOAK: Duration = Duration::from_secs(600);

/// The scheduling policy that vipcast may use for its BFD thread.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Scheduling {
    Realtime,
    /// vipcast runs without `CAP_SYS_NICE`.
    Normal,
}

/// Measures the time to detect a link failure, and the CPU use of sessions at several intervals.
///
/// # Errors
/// If a session does not come up, a failure is not detected, or the median exceeds the detection time plus [`GRACE`].
pub fn detection() -> Result<()> {
    super::print_description()?;
    let mut site = Site::build()?;
    measure_detection(&mut site)?;
    site.reset()?;
    println!("CPU use of the BFD thread, two sessions, {} s:", WINDOW.as_secs());
    for ms in [300, 50, 10] {
        measure_cpu(&mut site, ms)?;
        site.reset()?;
    }
    Ok(())
}

fn measure_detection(site: &mut Site) -> Result<()> {
    let pairs = Pair::start(site, &KINDS, FAST)?;
    let node = site.node(NODE)?.clone();
    let mut times: Vec<Vec<Duration>> = vec![Vec::new(); pairs.len()];
    for _ in 0..CUTS {
        let mark = pairs.first().context("no BFD session")?.vipcast.log().mark();
        // The measurement includes the time that `nft` takes.
        let start = clock::now();
        site.lab.cut(&node, Net::Data, Cut::Both)?;
        for (pair, times) in pairs.iter().zip(&mut times) {
            let line = pair.wait_log(mark, event("bfd_down"))?;
            times.push(log_time(&line)?.saturating_sub(start));
        }
        site.lab.heal(&node, Net::Data, Cut::Both)?;
        for pair in &pairs {
            pair.wait_up()?;
        }
    }

    let detection = u32::from(FAST.rx.max(FAST.tx)) * u32::from(FAST.multiplier);
    println!(
        "time to detect a link failure without carrier loss, {CUTS} runs, configured detection time {detection} ms:"
    );
    for (pair, times) in pairs.iter().zip(&mut times) {
        times.sort();
        let median = times.get(times.len() / 2).copied().unwrap_or_default();
        let worst = times.last().copied().unwrap_or_default();
        let ms = |time: Duration| time.as_secs_f64() * 1000.0;
        println!(
            "  {:5} median {:.1} ms, worst {:.1} ms: {:+.1} ms against the detection time",
            pair.router.kind().to_string(),
            ms(median),
            ms(worst),
            ms(worst) - f64::from(detection)
        );
        let limit = Duration::from_millis(detection.into()) + GRACE;
        ensure!(median <= limit, "{}: the median {median:?} exceeds the limit of {limit:?}", pair.router.kind());
    }
    Ok(())
}

fn measure_cpu(site: &mut Site, ms: u16) -> Result<()> {
    let timers = Bfd { tx: ms, rx: ms, multiplier: 10 };
    let pairs = Pair::start(site, &KINDS, timers)?;
    let vipcast = &pairs.first().context("no BFD session")?.vipcast;
    let before = bfd_cpu_time(vipcast)?;
    sleep(WINDOW);
    let used = bfd_cpu_time(vipcast)?.saturating_sub(before);
    let share = used.as_secs_f64() / WINDOW.as_secs_f64() * 100.0;
    println!("  {ms:3} ms: {share:.2} % of a core for both, {:.2} % per session", share / 2.0);
    Ok(())
}

/// The CPU time of vipcast's BFD thread.
fn bfd_cpu_time(process: &Process) -> Result<Duration> {
    let name = |id: &str| std::fs::read_to_string(format!("/proc/{}/task/{id}/comm", process.pid()));
    let threads = process.cpu_by_thread()?;
    let thread = threads.into_iter().find(|(id, _)| name(id).is_ok_and(|name| name.trim() == "bfd"));
    let (_, cpu_time) = thread.context("vipcast has no BFD thread")?;
    Ok(cpu_time)
}

/// Runs BFD at 50 ms × 3 for ten minutes, with two busy loops per CPU. One vipcast has real-time scheduling and the
/// other does not. The routers have it, so that false positives are attributable to vipcast.
///
/// # Errors
/// If a session does not come up, or the vipcast with real-time scheduling has a false positive.
pub fn soak() -> Result<()> {
    super::print_description()?;
    let mut site = Site::build()?;
    let realtime_node = NODE;
    let normal_node = NODE + 1;
    let mut routers: Vec<Rc<Router>> = Vec::new();
    for kind in KINDS {
        let neighbor = |node| Neighbor { bfd: Some(FAST), ..Neighbor::new(node_address(node)) };
        let neighbors = vec![neighbor(realtime_node), neighbor(normal_node)];
        routers.push(site.router(kind, Conf { neighbors, ..Conf::new(kind) })?);
    }
    for router in &routers {
        router.set_realtime()?;
    }

    let vipcasts = [
        ("with", start(&site, realtime_node, Scheduling::Realtime)?),
        ("without", start(&site, normal_node, Scheduling::Normal)?),
    ];
    for router in &routers {
        wait_up(router, realtime_node)?;
        wait_up(router, normal_node)?;
    }

    let cores = std::thread::available_parallelism()?.get();
    let marks: Vec<u64> = vipcasts.iter().map(|(_, process)| process.log().mark()).collect();
    let loops =
        (0..2 * cores).map(|number| start_busy_loop(site.node(3)?, number)).collect::<Result<Vec<Process>>>()?;
    println!("{} s, {} busy loops on {cores} cores, 50 ms x 3, two routers:", SOAK.as_secs(), loops.len());
    let stall = longest_stall()?;
    println!("  worst wake-up latency of an idle real-time thread: {} ms", stall.as_millis());

    let mut counts = Vec::new();
    for ((name, process), mark) in vipcasts.iter().zip(marks) {
        process.alive()?;
        let count = count_false_positives(process.log(), mark);
        for line in process.logged_since(mark, &event("bfd_down")) {
            println!("    {line}");
        }
        println!("  {name} real-time scheduling: {count:?}");
        counts.push(count);
    }
    drop(loops);

    let realtime = counts.first().context("no results")?;
    ensure!(*realtime == FalsePositives::default(), "false positives with real-time scheduling: {realtime:?}");
    Ok(())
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
fn longest_stall() -> Result<Duration> {
    // Use a separate thread, so that nothing inherits the priority.
    std::thread::scope(|scope| scope.spawn(measure_wakeup_latency).join())
        .unwrap_or_else(|_| bail!("the latency probe thread panicked"))
}

/// Gives the calling thread real-time priority, and returns its worst wake-up latency during [`SOAK`].
fn measure_wakeup_latency() -> Result<Duration> {
    const SLEEP: Duration = Duration::from_millis(5);

    let thread = rustix::thread::gettid().as_raw_nonzero().to_string();
    capture(Command::new("chrt").args(["--rr", "--pid", "20", &thread]))?;
    let start = clock::now();
    let mut longest = Duration::ZERO;
    while clock::since(start) < SOAK {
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
    let count =
        |cause: &str| text.lines().filter(|line| event("bfd_down").field_has("reason", cause).matches(line)).count();
    FalsePositives {
        detected_by_vipcast: count("no packet received"),
        detected_by_router: count("the peer signalled Down"),
    }
}

fn start(site: &Site, number: u8, scheduling: Scheduling) -> Result<Process> {
    let peers = KINDS.map(|kind| peer_text(kind.address(), kind.asn(), false, FAST, ""));
    let spec = peers.into_iter().fold(site.spec(number, &[]), Spec::peer_text);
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
