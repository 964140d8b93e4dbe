//! Faults of the product that the simulation has found and that are not fixed. Each contradicts the documentation.
//!
//! The checker accepts exactly these cases, unless `SIMULATION_STRICT` is set. Remove one together with its cause.

use std::time::Duration;

use super::rules::Rules;
use crate::simulation::fault::{Fault, FaultKind};

const SUSPICION_TIME: Duration = Duration::from_millis(500);
/// The default period, with its jitter.
const MAX_HEALTH_CHECK_PERIOD: Duration = Duration::from_millis(1100);

/// Whether a known fault explains a move that has no cause.
pub(super) fn explain_move(rules: &Rules<'_>) -> bool {
    rules
        .faults
        .iter()
        .any(|fault| health_check_misses_short_restart(rules, fault) || grace_ends_before_request_times_out(fault))
}

/// How much longer than documented an outage lasts.
///
/// A fenced Service owner reports its fault as a suspicion for [`SUSPICION_TIME`], which adds to the failover after
/// inbound loss.
pub(super) fn extra_outage(rules: &Rules<'_>) -> Duration {
    let is_inbound_loss = matches!(rules.faults, [Fault { kind: FaultKind::InboundLoss(_), .. }]);
    if is_inbound_loss && !rules.is_control_plane() { SUSPICION_TIME } else { Duration::ZERO }
}

/// A refused connection makes a node unhealthy at once. If the only API server refuses for less than one health check
/// period, a candidate may not notice, and the leader hands over to it.
fn health_check_misses_short_restart(rules: &Rules<'_>, fault: &Fault) -> bool {
    let FaultKind::ApiRestart { forbidden_for, .. } = fault.kind else { return false };
    rules.is_control_plane() && fault.duration < forbidden_for + MAX_HEALTH_CHECK_PERIOD
}

/// Owners get two retry periods after an outage, but a request that is still under way may take the renew deadline.
fn grace_ends_before_request_times_out(fault: &Fault) -> bool {
    matches!(fault.kind, FaultKind::SlowApi { .. }) && fault.kind.is_api_outage()
}
