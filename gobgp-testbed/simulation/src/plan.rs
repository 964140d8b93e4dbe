//! Expands a seed into the list of faults to inject.
//!
//! The numbers in this file are arbitrary weights and durations in milliseconds. Changing one, or the order in which
//! they are drawn, changes the run of every seed.

use crate::clock::Ms;
use crate::fault::{Fault, FaultKind, FaultTarget};
use crate::random::{Random, Stream};
use crate::scenario::{FaultProfile, KUBE_VIP, NODES, Scenario};

/// No fault begins later.
const LAST_FAULT_AT: Ms = 60_000;
/// The earliest fault, after all nodes have started.
const FIRST_FAULT_AT: Ms = 5000;
/// The longest duration of a fault.
const MAX_FAULT_DURATION: Ms = 25_000;

/// The faults of this seed, ordered by time.
pub(crate) fn faults(seed: u64, scenario: &Scenario) -> Vec<Fault> {
    let mut random = Random::new(seed, Stream::Faults);
    match scenario.faults {
        FaultProfile::Network | FaultProfile::Object => random_faults(&mut random, scenario),
        FaultProfile::Planned => planned_moves(&mut random),
        FaultProfile::Flapping => flapping_health(&mut random),
    }
}

/// Faults of any kind, which may overlap.
fn random_faults(random: &mut Random, scenario: &Scenario) -> Vec<Fault> {
    let mut at = FIRST_FAULT_AT;
    let mut plan = Vec::new();
    while at < LAST_FAULT_AT {
        let target = if random.chance(40) {
            FaultTarget::Holder
        } else if scenario.has_kube_vip && random.chance(30) {
            FaultTarget::Node(KUBE_VIP)
        } else {
            FaultTarget::Node(random.index(NODES))
        };
        let kind = random_kind(random, scenario);
        plan.push(Fault { at, target, kind });

        let causes_handover =
            matches!(kind, FaultKind::Terminate { .. } | FaultKind::FailApiServer { .. } | FaultKind::Drain { .. });
        if causes_handover && random.chance(30) {
            disturb_handover(&mut plan, random, at);
        }
        at += random.below(8000);
    }

    plan.sort_by_key(|fault| fault.at);
    plan
}

/// Planned moves, each with time to finish before the next.
fn planned_moves(random: &mut Random) -> Vec<Fault> {
    const PAUSE: Ms = 20_000;
    let mut at = PAUSE;
    let mut plan = Vec::new();
    for _ in 0..4 {
        let target = if random.chance(70) { FaultTarget::Holder } else { FaultTarget::Node(random.index(NODES)) };
        let duration = random.between(3000, 20_000);
        let kind = match random.below(8) {
            0..3 => FaultKind::Terminate { restart_after: random.between(100, 5000) },
            3 | 4 => FaultKind::Drain { duration },
            5 | 6 => FaultKind::FailApiServer { duration },
            _ => FaultKind::StepWallBack { by: random.below(20_000) },
        };
        plan.push(Fault { at, target, kind });
        at += kind.duration() + PAUSE;
    }
    plan
}

/// The health checks of one node, or of all, flap.
fn flapping_health(random: &mut Random) -> Vec<Fault> {
    let nodes = if random.chance(50) { 1 } else { NODES };
    let mut plan = Vec::new();
    for node in 0..nodes {
        plan.extend(unhealthy_periods(random, node));
    }
    plan.sort_by_key(|fault| fault.at);
    plan
}

/// Half of the checks fail. Three consecutive failures make a node unhealthy, and two successes healthy again.
fn unhealthy_periods(random: &mut Random, node: usize) -> Vec<Fault> {
    const START: Ms = 25_000;
    const END: Ms = START + 600_000;
    const PERIOD: Ms = 1000;
    const FALL: u32 = 3;
    const RISE: u32 = 2;

    let mut periods = Vec::new();
    let mut unhealthy_since = None;
    let mut streak = 0;
    let mut at = START + random.below(PERIOD);
    while at < END || unhealthy_since.is_some() {
        let is_healthy = unhealthy_since.is_none();
        let check_passes = at >= END || random.chance(50);
        streak = if check_passes == is_healthy { 0 } else { streak + 1 };

        match unhealthy_since {
            None if streak == FALL => {
                unhealthy_since = Some(at);
                streak = 0;
            }
            Some(since) if streak == RISE => {
                let kind = FaultKind::FailedChecks { duration: at - since };
                periods.push(Fault { at: since, target: FaultTarget::Node(node), kind });
                unhealthy_since = None;
                streak = 0;
            }
            None | Some(_) => {}
        }
        at += PERIOD;
    }
    periods
}

/// Adds faults between an offer and its completion: the leader loses power, and candidates freeze.
fn disturb_handover(plan: &mut Vec<Fault>, random: &mut Random, at: Ms) {
    let duration = random.between(1000, MAX_FAULT_DURATION);
    let frozen = if random.chance(50) { FaultTarget::Others } else { FaultTarget::Node(random.index(NODES)) };
    plan.push(Fault { at: at - random.below(200), target: frozen, kind: FaultKind::Freeze { duration } });

    let restart_after = random.between(2000, 20_000);
    plan.push(Fault {
        at: at + random.below(1500),
        target: FaultTarget::Holder,
        kind: FaultKind::PowerLoss { restart_after },
    });
}

/// When the last of these faults has ended.
pub(crate) fn faults_end(plan: &[Fault]) -> Ms {
    let end = |fault: &Fault| fault.at + fault.kind.duration();
    plan.iter().map(end).max().unwrap_or(0).max(FIRST_FAULT_AT)
}

/// Draws a kind of fault with its parameters.
fn random_kind(random: &mut Random, scenario: &Scenario) -> FaultKind {
    let duration = random.below(MAX_FAULT_DURATION);
    // A kind with two numbers is twice as likely. The numbers from 22 on snapshot, restore and delete the Lease.
    let kinds = if scenario.faults == FaultProfile::Object { 26 } else { 22 };
    match random.below(kinds) {
        0 | 1 => FaultKind::Kill { restart_after: random.between(100, 8000) },
        2 => FaultKind::PowerLoss { restart_after: random.between(2000, 20_000) },
        3 | 20 => FaultKind::Terminate { restart_after: random.between(500, 8000) },
        18 | 21 => FaultKind::FailApiServer { duration },
        19 => FaultKind::Drain { duration },
        4 | 5 => FaultKind::Freeze { duration },
        6 => FaultKind::Hang { duration },
        7 => FaultKind::StopClock { duration },
        8 => FaultKind::StepWallBack { by: random.below(20_000) },
        9 => FaultKind::StallWatch { duration },
        10 => FaultKind::LagWatch { duration, max_lag: random.below(1500) },
        11 => FaultKind::DegradeApi { duration, loss_percent: random.below(30), delay_percent: random.below(30) },
        12 => FaultKind::CutApi { duration, requests_arrive: random.chance(50) },
        13 => FaultKind::CutUplink { duration },
        14 => FaultKind::CutBoth { duration },
        15 => FaultKind::SlowUplink { duration, max_delay: random.below(400) },
        16 => FaultKind::RestartRouter { router: random.index(scenario.fabric.routers()) },
        17 => FaultKind::Annotate,
        22 => FaultKind::Snapshot,
        23 | 24 => FaultKind::Restore,
        _ => FaultKind::Delete,
    }
}
