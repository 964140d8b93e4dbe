//! Expands a seed into the list of faults to inject.
//!
//! The literal numbers here are arbitrary weights and durations in milliseconds. Changing one, or the order in
//! which they are drawn, changes the run of every seed.

use crate::checker::MAX_WATCH_LAG;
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
/// The longest time between the starts of two random faults. Most faults last longer, so they overlap.
const MAX_FAULT_INTERVAL: Ms = 8000;
/// The largest step back of a wall clock.
const MAX_WALL_STEP: Ms = 20_000;
/// The node whose health flaps, in the runs in which only one does.
pub(crate) const SOLE_FLAPPING_NODE: usize = 0;

// The probabilities of the targets of a random fault, each among the faults that the previous one leaves.
const HOLDER_PERCENT: i64 = 40;
const KUBE_VIP_PERCENT: i64 = 30;
/// The probability that further faults interrupt a handover.
const DISTURBED_HANDOVER_PERCENT: i64 = 30;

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
        let target = random_target(random, scenario);
        let kind = random_kind(random, scenario);
        plan.push(Fault { at, target, kind });

        let causes_handover =
            matches!(kind, FaultKind::Terminate { .. } | FaultKind::FailApiServer { .. } | FaultKind::Drain { .. });
        if causes_handover && random.chance(DISTURBED_HANDOVER_PERCENT) {
            disturb_handover(&mut plan, random, at);
        }
        at += random.below(MAX_FAULT_INTERVAL);
    }

    plan.sort_by_key(|fault| fault.at);
    plan
}

/// Draws the target of a fault. The leader is the most likely one, because its faults cause failovers.
fn random_target(random: &mut Random, scenario: &Scenario) -> FaultTarget {
    if random.chance(HOLDER_PERCENT) {
        FaultTarget::Holder
    } else if scenario.has_kube_vip && random.chance(KUBE_VIP_PERCENT) {
        FaultTarget::Node(KUBE_VIP)
    } else {
        FaultTarget::Node(random.index(NODES))
    }
}

/// Planned moves, each with time to finish before the next.
fn planned_moves(random: &mut Random) -> Vec<Fault> {
    const MOVES: usize = 4;
    const PAUSE: Ms = 20_000;
    const PLANNED_HOLDER_PERCENT: i64 = 70;

    let mut at = PAUSE;
    let mut plan = Vec::new();
    for _ in 0..MOVES {
        let target = if random.chance(PLANNED_HOLDER_PERCENT) {
            FaultTarget::Holder
        } else {
            FaultTarget::Node(random.index(NODES))
        };
        let duration = random.between(3000, 20_000);
        let kind = match random.below(8) {
            0..3 => FaultKind::Terminate { restart_after: random.between(100, 5000) },
            3 | 4 => FaultKind::Drain { duration },
            5 | 6 => FaultKind::FailApiServer { duration },
            // This moves nothing itself, but later terms must increase in spite of it.
            _ => FaultKind::StepWallBack { by: random.below(MAX_WALL_STEP) },
        };
        plan.push(Fault { at, target, kind });
        at += kind.duration() + PAUSE;
    }
    plan
}

/// The health checks of one node, or of all, flap.
fn flapping_health(random: &mut Random) -> Vec<Fault> {
    let nodes = if random.chance(50) { vec![SOLE_FLAPPING_NODE] } else { (0..NODES).collect() };
    let mut plan = Vec::new();
    for node in nodes {
        plan.extend(unhealthy_periods(random, node));
    }
    plan.sort_by_key(|fault| fault.at);
    plan
}

/// Half of the checks fail. Three consecutive failures make a node unhealthy, and two successes healthy again.
fn unhealthy_periods(random: &mut Random, node: usize) -> Vec<Fault> {
    const START: Ms = 25_000;
    const END: Ms = START + 600_000;
    const CHECK_INTERVAL: Ms = 1000;
    const FAILURE_THRESHOLD: u32 = 3;
    const SUCCESS_THRESHOLD: u32 = 2;

    let mut periods = Vec::new();
    let mut unhealthy_since = None;
    // The number of consecutive checks that contradict the node's state.
    let mut streak = 0;
    let mut at = START + random.below(CHECK_INTERVAL);
    // After the end all checks pass, so that the node recovers and the cluster can converge.
    while at < END || unhealthy_since.is_some() {
        let is_healthy = unhealthy_since.is_none();
        let check_passes = at >= END || random.chance(50);
        streak = if check_passes == is_healthy { 0 } else { streak + 1 };

        match unhealthy_since {
            None if streak == FAILURE_THRESHOLD => {
                unhealthy_since = Some(at);
                streak = 0;
            }
            Some(since) if streak == SUCCESS_THRESHOLD => {
                let kind = FaultKind::FailedChecks { duration: at - since };
                periods.push(Fault { at: since, target: FaultTarget::Node(node), kind });
                unhealthy_since = None;
                streak = 0;
            }
            None | Some(_) => {}
        }
        at += CHECK_INTERVAL;
    }
    periods
}

/// Adds faults between an offer and its completion: the leader loses power, and candidates freeze.
fn disturb_handover(plan: &mut Vec<Fault>, random: &mut Random, at: Ms) {
    let duration = random.between(1000, MAX_FAULT_DURATION);
    let freeze_target = if random.chance(50) { FaultTarget::Others } else { FaultTarget::Node(random.index(NODES)) };
    // Candidates that freeze just before the offer find it only when it is outdated.
    let frozen_at = at - random.below(200);
    plan.push(Fault { at: frozen_at, target: freeze_target, kind: FaultKind::Freeze { duration } });

    let restart_after = random.between(2000, 20_000);
    let power_lost_at = at + random.below(1500);
    plan.push(Fault { at: power_lost_at, target: FaultTarget::Holder, kind: FaultKind::PowerLoss { restart_after } });
}

/// When the last of these faults has ended.
pub(crate) fn faults_end(plan: &[Fault]) -> Ms {
    let ends = plan.iter().map(|fault| fault.at + fault.kind.duration());
    // Shrinking can leave a plan empty, and the nodes still need time to start.
    ends.fold(FIRST_FAULT_AT, Ms::max)
}

/// Draws a kind of fault with its parameters.
fn random_kind(random: &mut Random, scenario: &Scenario) -> FaultKind {
    // Each kind has one or two lots, and one lot is drawn. The last ones snapshot, restore and delete the Lease.
    const NETWORK_LOTS: i64 = 22;
    const OBJECT_LOTS: i64 = 4;

    let duration = random.below(MAX_FAULT_DURATION);
    let lots = if scenario.faults == FaultProfile::Object { NETWORK_LOTS + OBJECT_LOTS } else { NETWORK_LOTS };
    match random.below(lots) {
        0 | 1 => FaultKind::Kill { restart_after: random.between(100, 8000) },
        2 => FaultKind::PowerLoss { restart_after: random.between(2000, 20_000) },
        3 | 20 => FaultKind::Terminate { restart_after: random.between(500, 8000) },
        4 | 5 => FaultKind::Freeze { duration },
        6 => FaultKind::Hang { duration },
        7 => FaultKind::StopClock { duration },
        8 => FaultKind::StepWallBack { by: random.below(MAX_WALL_STEP) },
        9 => FaultKind::StallWatch { duration },
        10 => FaultKind::LagWatch { duration, max_lag: random.below(MAX_WATCH_LAG) },
        11 => FaultKind::DegradeApi { duration, loss_percent: random.below(30), delay_percent: random.below(30) },
        12 => FaultKind::CutApi { duration, requests_arrive: random.chance(50) },
        13 => FaultKind::CutUplink { duration },
        14 => FaultKind::CutBoth { duration },
        15 => FaultKind::SlowUplink { duration, max_delay: random.below(400) },
        16 => FaultKind::RestartRouter { router: random.index(scenario.fabric.routers()) },
        17 => FaultKind::Annotate,
        18 | 21 => FaultKind::FailApiServer { duration },
        19 => FaultKind::Drain { duration },
        22 => FaultKind::Snapshot,
        23 | 24 => FaultKind::Restore,
        _ => FaultKind::Delete,
    }
}
