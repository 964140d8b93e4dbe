//! Outage estimates for ARP mode, in which the kernel answers for a VIP for as long as it is bound.

use std::time::Duration;

use super::{Failure, HAND_OVER, Outage, OutageEstimate, TAKE_OVER, TURN, WITHDRAWN_BEFORE, seconds};
use crate::base::time::LATE;
use crate::settings::LeaseConfig;

/// `is_balanced` is true if clients connect through vipcast's load balancer, which fails with the process.
pub(super) fn outages(lease: &LeaseConfig, is_balanced: bool) -> Vec<OutageEstimate> {
    let speaks = lease.entitlement(Duration::ZERO);
    // vipcast unbinds the address before the kernel expires it.
    let withdraws = speaks.saturating_sub(WITHDRAWN_BEFORE * 2);
    let lifetime = Duration::from_secs(speaks.saturating_sub(LATE).as_secs());
    let next = format!("another node takes the lease {} after its last renewal", seconds(lease.duration));
    // The process may die between a renewal and the refresh of the address lifetime.
    let least = lifetime.saturating_sub(lease.retry_period);
    let kernel = format!("its kernel answers for at least {} more; {next}", seconds(least));
    let row = |failure, worst, how: String| OutageEstimate { failure, worst, how };
    let at_most = |time| Outage::AtMost(time);
    let gap = lease.duration.saturating_sub(least) + TAKE_OVER;
    vec![
        row(
            Failure::Stopped,
            at_most(TURN),
            "make-before-break handover, if another vipcast node is healthy".to_owned(),
        ),
        match is_balanced {
            true => row(
                Failure::Killed,
                at_most(lease.duration + TAKE_OVER),
                format!("its kernel refuses connections; {next}"),
            ),
            false => row(Failure::Killed, at_most(gap), kernel.clone()),
        },
        row(Failure::Frozen, at_most(gap), kernel),
        row(Failure::CutOff, at_most(lease.duration + TAKE_OVER), next.clone()),
        row(Failure::NoCarrier, at_most(HAND_OVER), "the lease is handed to a node with carrier".to_owned()),
        row(Failure::UplinkSilent, Outage::Unbounded, "undetected, because the link stays up".to_owned()),
        row(
            Failure::ApiLost,
            at_most(lease.duration.saturating_sub(withdraws) + TAKE_OVER),
            format!("it releases the VIP {} after its last renewal; {next}", seconds(withdraws)),
        ),
    ]
}
