//! Measures BFD detection time and CPU use with FRR and BIRD. Needs no Kubernetes.

mod false_positives;

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Context, Result, bail, ensure};

use super::statistics::median_and_worst;
use crate::clock;
use crate::clock::as_millis;
use crate::events::{event, log_time};
use crate::lab::{Cut, Net};
use crate::parts::bfd::Bfd;
use crate::parts::router::RouterKind;
use crate::process::Process;
use crate::site::Site;
use crate::support::bfd::{BfdPeering, FAST, NODE};

pub use false_positives::soak;

/// The routers, each of which has one BFD session with vipcast.
const KINDS: [RouterKind; 2] = [RouterKind::Frr, RouterKind::Bird];
/// The number of injected link failures.
const FAILURE_COUNT: u32 = 20;
/// Allowed delay beyond the detection time. It applies to the median, because samples include the time taken to
/// inject the fault.
const DETECTION_MARGIN: Duration = Duration::from_millis(20);
/// The intervals at which CPU use is measured, in milliseconds.
const CPU_INTERVALS_MS: [u16; 3] = [300, 50, 10];
/// The detection multiplier while CPU use is measured. It is high, so that a late packet does not end a session.
const CPU_MULTIPLIER: u8 = 10;
/// How long CPU use is measured.
const CPU_WINDOW: Duration = Duration::from_secs(10);

/// Measures the time to detect a link failure, and the CPU use of sessions at several intervals.
///
/// # Errors
/// If a session does not come up, a failure is not detected, or the median exceeds the detection time plus
/// [`DETECTION_MARGIN`].
pub fn detection() -> Result<()> {
    super::print_description()?;
    let mut site = Site::build()?;
    measure_detection(&mut site)?;
    site.reset()?;
    println!("CPU use of the BFD thread, two sessions, {} s:", CPU_WINDOW.as_secs());
    for interval_ms in CPU_INTERVALS_MS {
        measure_cpu(&mut site, interval_ms)?;
        site.reset()?;
    }
    Ok(())
}

/// Cuts the node's link repeatedly, and measures the time until vipcast logs that each session is down.
fn measure_detection(site: &mut Site) -> Result<()> {
    let peerings = BfdPeering::start(site, &KINDS, FAST)?;
    let node = site.node(NODE)?.clone();
    let mut times_by_peering: Vec<Vec<Duration>> = vec![Vec::new(); peerings.len()];
    for _ in 0..FAILURE_COUNT {
        let mark = shared_vipcast(&peerings)?.log().mark();
        // The measurement includes the time that `nft` takes.
        let start = clock::now();
        site.lab.cut(&node, Net::Data, Cut::Both)?;
        for (peering, times) in peerings.iter().zip(&mut times_by_peering) {
            let line = peering.wait_log(mark, event("bfd_down"))?;
            times.push(log_time(&line)?.saturating_sub(start));
        }
        site.lab.heal(&node, Net::Data, Cut::Both)?;
        for peering in &peerings {
            peering.wait_up()?;
        }
    }

    // RFC 5880 §6.8.4: the slower of the two intervals, times the multiplier. Both ends have the same timers.
    let detection_ms = u32::from(FAST.rx.max(FAST.tx)) * u32::from(FAST.multiplier);
    println!(
        "time to detect a link failure without carrier loss, {FAILURE_COUNT} runs, \
         configured detection time {detection_ms} ms:"
    );
    for (peering, times) in peerings.iter().zip(times_by_peering) {
        report_detection(peering.router.kind(), times, detection_ms)?;
    }
    Ok(())
}

/// Prints the detection times for one router, and checks their median against the configured time in milliseconds.
fn report_detection(router: RouterKind, times: Vec<Duration>, detection_ms: u32) -> Result<()> {
    let (median, worst) = median_and_worst(times).unwrap_or_default();
    let median_ms = as_millis(median);
    let worst_ms = as_millis(worst);
    println!(
        "  {:5} median {median_ms:.1} ms, worst {worst_ms:.1} ms: {:+.1} ms against the detection time",
        router.to_string(),
        worst_ms - f64::from(detection_ms)
    );

    let limit = Duration::from_millis(detection_ms.into()) + DETECTION_MARGIN;
    ensure!(median <= limit, "{router}: the median {median:?} exceeds the limit of {limit:?}");
    Ok(())
}

/// Prints the CPU use of the BFD thread with two sessions at this interval.
fn measure_cpu(site: &mut Site, interval_ms: u16) -> Result<()> {
    let timers = Bfd { tx: interval_ms, rx: interval_ms, multiplier: CPU_MULTIPLIER };
    let peerings = BfdPeering::start(site, &KINDS, timers)?;
    let vipcast = shared_vipcast(&peerings)?;
    let before = bfd_cpu_time(vipcast)?;
    sleep(CPU_WINDOW);
    let cpu_time = bfd_cpu_time(vipcast)?.saturating_sub(before);
    let cpu_percent = cpu_time.as_secs_f64() / CPU_WINDOW.as_secs_f64() * 100.0;
    let session_count = u32::try_from(peerings.len())?;
    let percent_per_session = cpu_percent / f64::from(session_count);
    println!("  {interval_ms:3} ms: {cpu_percent:.2} % of a core for both, {percent_per_session:.2} % per session");
    Ok(())
}

/// The vipcast that is one end of all peerings.
fn shared_vipcast(peerings: &[BfdPeering]) -> Result<&Process> {
    Ok(&peerings.first().context("no BFD session")?.vipcast)
}

/// The CPU time of vipcast's BFD thread.
fn bfd_cpu_time(process: &Process) -> Result<Duration> {
    for (id, cpu_time) in process.cpu_by_thread()? {
        let name = std::fs::read_to_string(format!("/proc/{}/task/{id}/comm", process.pid()));
        if name.is_ok_and(|name| name.trim() == "bfd") {
            return Ok(cpu_time);
        }
    }
    bail!("vipcast has no BFD thread")
}
