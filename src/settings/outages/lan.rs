//! Outage estimates for ARP mode, in which the kernel answers for a VIP for as long as it is bound.

use std::time::Duration;

use super::{Failure, HANDOVER, Outage, OutageEstimate, ROUTER_SWITCH, TAKEOVER, WITHDRAW_LEAD, seconds};
use crate::base::time::LATE;
use crate::settings::LeaseConfig;

/// `is_balanced` is true if clients connect through vipcast's load balancer, which fails with the process.
pub(super) fn outages(lease: &LeaseConfig, is_balanced: bool) -> Vec<OutageEstimate> {
    let valid_for = lease.entitlement(Duration::ZERO);
    // vipcast unbinds the address before the kernel expires it.
    let withdraws = valid_for.saturating_sub(WITHDRAW_LEAD * 2);
    let lifetime = Duration::from_secs(valid_for.saturating_sub(LATE).as_secs());
    let next = format!("another node takes the lease {} after its last renewal", seconds(lease.duration));

    // The process may die between a renewal and the refresh of the address lifetime.
    let least = lifetime.saturating_sub(lease.retry_period);
    let kernel = format!("its kernel answers for at least {} more; {next}", seconds(least));
    let row = |failure, worst, how: String| OutageEstimate { failure, worst, how };
    let at_most = |time| Outage::AtMost(time);
    let gap = lease.duration.saturating_sub(least) + TAKEOVER;
    vec![
        row(
            Failure::Stopped,
            at_most(ROUTER_SWITCH),
            "make-before-break handover, if another vipcast node is healthy".to_owned(),
        ),
        if is_balanced {
            row(Failure::Killed, at_most(lease.duration + TAKEOVER), format!("its kernel refuses connections; {next}"))
        } else {
            row(Failure::Killed, at_most(gap), kernel.clone())
        },
        row(Failure::Frozen, at_most(gap), kernel),
        row(Failure::CutOff, at_most(lease.duration + TAKEOVER), next.clone()),
        row(Failure::NoCarrier, at_most(HANDOVER), "the lease is handed to a node with carrier".to_owned()),
        row(Failure::UplinkSilent, Outage::Unbounded, "undetected, because the link stays up".to_owned()),
        row(
            Failure::ApiLost,
            at_most(lease.duration.saturating_sub(withdraws) + TAKEOVER),
            format!("it releases the VIP {} after its last renewal; {next}", seconds(withdraws)),
        ),
    ]
}
