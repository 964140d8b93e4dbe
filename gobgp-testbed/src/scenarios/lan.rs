//! Scenarios 70: failover in ARP and NDP mode.

use std::thread::sleep;
use std::time::Duration;

use anyhow::{Result, ensure};

use super::expect::figure;
use super::{Run, SOON, Scenario};
use crate::cluster::Cluster;
use crate::lan::{self, Failure, Lan, Speaker, Toll};
use crate::outcome::timing;
use crate::{clock, paths, wait};

/// Those of this theme.
pub(super) const LAN: &[Scenario] = &[
    Scenario {
        name: "70-lan-stopped",
        shows: "SIGTERM on the leader loses no ping at 500 per second, on the LAN or behind a router; no traffic returns",
        run: Run::Cluster(|cluster| play(cluster, Failure::Stopped, Duration::from_secs(1), 3)),
    },
    Scenario {
        name: "70-lan-killed",
        shows: "SIGKILL on the leader: the address expires in its kernel before another node binds it",
        run: Run::Cluster(|cluster| play(cluster, Failure::Killed, Duration::from_millis(1500), 1)),
    },
    Scenario {
        name: "70-lan-frozen",
        shows: "the leader is frozen for 12 s: the address expires and the resumed process does not reclaim it",
        run: Run::Cluster(|cluster| play(cluster, Failure::Frozen, Duration::from_millis(1500), 1)),
    },
    Scenario {
        name: "70-lan-resumed",
        shows: "the leader keeps serving the VIP through a 2 s freeze and an immediate restart after SIGKILL",
        run: Run::Cluster(resumed),
    },
    Scenario {
        name: "70-lan-api-lost",
        shows: "a leader partitioned from the API releases the VIP before another node takes over",
        run: Run::Cluster(|cluster| play(cluster, Failure::ApiLost, Duration::from_millis(1500), 1)),
    },
    Scenario {
        name: "70-lan-no-carrier",
        shows: "carrier loss on the leader with the API reachable: another node takes over immediately",
        run: Run::Cluster(|cluster| play(cluster, Failure::NoCarrier, Duration::from_millis(1500), 1)),
    },
    Scenario {
        name: "70-lan-server-dead",
        shows: "the leader's API server hangs: another node takes over and no ping is lost",
        run: Run::Cluster(|cluster| play(cluster, Failure::ServerDead, Duration::from_millis(1500), 1)),
    },
    Scenario {
        name: "70-lan-server-killed",
        shows: "the leader's API server is killed: another node takes over and no ping is lost",
        run: Run::Cluster(|cluster| play(cluster, Failure::ServerKilled, Duration::from_millis(1500), 1)),
    },
    Scenario {
        name: "70-lan-power-loss",
        shows: "the leader's node fails: a successor takes over before the lease expires",
        run: Run::Cluster(|cluster| play(cluster, Failure::PowerLoss, Duration::from_millis(2500), 1)),
    },
];

/// Longer than a kernel has an address of whose renewal it does not hear.
const UNRENEWED: Duration = Duration::from_secs(5);

/// The failure so many times; silences beyond `most` and two owners are defects, but for the moment of a handover.
fn play(cluster: &mut Cluster, failure: Failure, most: Duration, times: usize) -> Result<()> {
    let mut lan = Lan::start(cluster, Speaker::Vipcast(paths::vipcast()?), vec![("vip_loglevel", "-4".to_owned())])?;
    for _ in 0..times {
        let toll = lan.fail(failure)?;
        println!("    figure: {failure}: {toll}");
        let Toll { near, far, lost, doubled, strays } = toll;
        timing!(near < most && far < most, "the outage exceeded {most:?}");
        let is_lossless = matches!(failure, Failure::Stopped | Failure::ServerDead | Failure::ServerKilled);
        let is_handover = is_lossless || failure == Failure::NoCarrier;
        let overlap = if is_handover { Duration::from_millis(100) } else { Duration::ZERO };
        ensure!(!is_lossless || lost == 0, "{lost} pings were lost");
        ensure!(doubled <= overlap, "two owners for {doubled:?}");
        ensure!(strays == 0, "{strays} pings returned to the former leader");
    }
    Ok(())
}

/// What resumes within its lease goes on, the same process or the next one.
fn resumed(cluster: &mut Cluster) -> Result<()> {
    let mut lan = Lan::start(cluster, Speaker::Vipcast(paths::vipcast()?), Vec::new())?;
    let holder = lan.settle(Duration::ZERO)?;
    let probe = lan.ask(lan::vip())?;
    probe.wait_answer(holder, Duration::ZERO, SOON)?;
    let from = clock::now();
    let goes_on = |since: Duration| {
        let rest = UNRENEWED.saturating_sub(clock::since(since));
        wait::holds("the holder to answer", rest, || probe.wait_answer(holder, clock::now(), SOON).map(drop))
    };
    lan.speaker(holder)?.freeze()?;
    sleep(Duration::from_secs(2));
    lan.speaker(holder)?.thaw()?;
    goes_on(from)?;
    let killed = clock::now();
    lan.speaker(holder)?.kill();
    lan.speak(holder)?;
    goes_on(killed)?;
    let (next, silence) = (lan.settle(Duration::ZERO)?, probe.silence(from, clock::now())?);
    figure("longest LAN outage", silence);
    let (answered, doubled) = (probe.answered_by(from)?, lan.kernels().doubled(from)?);
    ensure!(next == holder && answered.keys().eq([&Some(holder)]), "n{next} has it; answers came from {answered:?}");
    ensure!(doubled.is_zero(), "dual ownership for {doubled:?}");
    timing!(silence < Duration::from_millis(200), "the outage lasted {silence:?}");
    Ok(())
}
