//! Scenarios 70: failover in ARP and NDP mode.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use crate::cluster::Cluster;
use crate::expect::{DEBUG_LEVEL, print_timing};
use crate::lan::{self, Failure, Impact, Lan, Speaker};
use crate::outcome::timing;
use crate::parts::probe::Probe;
use crate::wait::{self, TIMEOUT};
use crate::{clock, paths};

/// The bound for every failure other than a shutdown or a power loss.
pub(super) const MAX_OUTAGE: Duration = Duration::from_millis(1500);
pub(super) const MAX_SHUTDOWN_OUTAGE: Duration = Duration::from_secs(1);
pub(super) const MAX_POWER_LOSS_OUTAGE: Duration = Duration::from_millis(2500);
/// How long two nodes may own the VIP during a handover.
const MAX_HANDOVER_OVERLAP: Duration = Duration::from_millis(100);
/// How many leaders are shut down in a row. The other failures are injected once.
const SHUTDOWNS: usize = 3;
/// Longer than the kernel keeps an address whose lifetime is not renewed.
const ADDRESS_EXPIRY: Duration = Duration::from_secs(5);
/// A freeze that is shorter than the lease.
const SHORT_FREEZE: Duration = Duration::from_secs(2);
/// A gap between replies that a busy machine can cause, although the VIP stays bound.
const MAX_GAP: Duration = Duration::from_millis(200);

/// Injects `failure` on the leader and bounds the outage. Dual ownership is tolerated only briefly, during a handover.
pub(super) fn run(cluster: &mut Cluster, failure: Failure, max_outage: Duration) -> Result<()> {
    let debug_logging = vec![("vip_loglevel", DEBUG_LEVEL.to_string())];
    let mut lan = Lan::start(cluster, Speaker::Vipcast(paths::vipcast()?), debug_logging)?;
    let repetitions = if failure == Failure::Stopped { SHUTDOWNS } else { 1 };
    for _ in 0..repetitions {
        let impact = lan.fail(failure)?;
        println!("    figure: {failure}: {impact}");
        let Impact { near: lan_outage, far: routed_outage, lost, dual_owned, stale_replies } = impact;
        timing!(lan_outage < max_outage && routed_outage < max_outage, "the outage exceeded {max_outage:?}");

        // A leader that still runs hands over, which overlaps briefly. No ping is lost if it also still has its link.
        let is_lossless = matches!(failure, Failure::Stopped | Failure::ServerDead | Failure::ServerKilled);
        let is_handover = is_lossless || failure == Failure::NoCarrier;
        let max_overlap = if is_handover { MAX_HANDOVER_OVERLAP } else { Duration::ZERO };
        if is_lossless {
            ensure!(lost == 0, "{lost} pings were lost");
        }
        ensure!(dual_owned <= max_overlap, "dual ownership for {dual_owned:?}");
        ensure!(stale_replies == 0, "{stale_replies} pings returned to the former leader");
    }
    Ok(())
}

/// A leader that resumes or restarts within its lease keeps serving the VIP.
pub(super) fn resumed(cluster: &mut Cluster) -> Result<()> {
    let mut lan = Lan::start(cluster, Speaker::Vipcast(paths::vipcast()?), Vec::new())?;
    let holder = lan.settle(Duration::ZERO)?;
    let probe = lan.start_probe(lan::vip())?;
    probe.wait_reply(holder, Duration::ZERO, TIMEOUT)?;
    let from = clock::now();

    // The kernel keeps answering while the process is frozen.
    lan.speaker(holder)?.freeze()?;
    sleep(SHORT_FREEZE);
    lan.speaker(holder)?.thaw()?;
    expect_serving(&probe, holder, from)?;

    // A crash and an immediate restart.
    let killed_at = clock::now();
    lan.speaker(holder)?.kill();
    lan.start_speaker(holder)?;
    expect_serving(&probe, holder, killed_at)?;

    // The VIP has never left the leader.
    let final_holder = lan.settle(Duration::ZERO)?;
    let outage = probe.longest_gap(from, clock::now())?;
    print_timing("longest LAN outage", outage);
    let replies = probe.replies_by_node(from)?;
    let dual_owned = lan.monitor().dual_owned(from)?;
    ensure!(
        final_holder == holder && replies.keys().eq([&Some(holder)]),
        "n{final_holder} is the leader; replies came from {replies:?}"
    );
    ensure!(dual_owned.is_zero(), "dual ownership for {dual_owned:?}");
    timing!(outage < MAX_GAP, "the outage lasted {outage:?}");
    Ok(())
}

/// Checks that `holder` answers until an address that was last renewed at `since` would have expired.
fn expect_serving(probe: &Probe, holder: u8, since: Duration) -> Result<()> {
    let remaining = ADDRESS_EXPIRY.saturating_sub(clock::since(since));
    wait::holds("the holder to answer", remaining, || probe.wait_reply(holder, clock::now(), TIMEOUT).map(drop))
}
