//! Outage estimates for ARP mode, in which the kernel answers for a VIP for as long as it is bound.

use std::time::Duration;

use super::{Failure, HANDOVER_TIME, Outage, OutageEstimate, TAKEOVER_TIME, describe_takeover, seconds};
use crate::LeaseConfig;
use vipcast_base::time::{Instant, UNBIND_LEAD, Until, lifetime};
use vipcast_base::vip::WITHDRAW_LEAD;

/// The estimates if the holder of `lease` binds the VIP. `is_balanced` is true if clients connect through vipcast's
/// load balancer, which fails with the process.
pub(super) fn outages(lease: &LeaseConfig, is_balanced: bool) -> Vec<OutageEstimate> {
    // All times count from the leader's last renewal, after which it may announce for this long.
    let valid_for = lease.entitlement(Duration::ZERO);
    // The grant ends early, and the announcer unbinds an expiring address earlier still.
    let unbind_after = valid_for.saturating_sub(WITHDRAW_LEAD + UNBIND_LEAD);
    let renewed_at = Instant::from_boot(Duration::ZERO);
    let lifetime_seconds = lifetime(Until::At(renewed_at + valid_for), renewed_at).unwrap_or(0);
    let takeover = describe_takeover(lease);

    // The process may die between a renewal and the refresh of the address lifetime.
    let min_remaining = Duration::from_secs(lifetime_seconds.into()).saturating_sub(lease.retry_period);
    let kernel_answers = format!("its kernel answers for at least {} more; {takeover}", seconds(min_remaining));
    // An outage lasts from when the old leader stops answering until the lease has expired and been taken over.
    let after_address_expiry = Outage::AtMost(lease.duration.saturating_sub(min_remaining) + TAKEOVER_TIME);
    let after_lease_expiry = Outage::AtMost(lease.duration + TAKEOVER_TIME);
    let killed_estimate = if is_balanced {
        OutageEstimate::new(Failure::Killed, after_lease_expiry, format!("its kernel refuses connections; {takeover}"))
    } else {
        OutageEstimate::new(Failure::Killed, after_address_expiry, &kernel_answers)
    };

    let after_unbinding = Outage::AtMost(lease.duration.saturating_sub(unbind_after) + TAKEOVER_TIME);
    let releases_vip = format!("it releases the VIP {} after its last renewal; {takeover}", seconds(unbind_after));
    vec![
        OutageEstimate::planned_handover(),
        killed_estimate,
        OutageEstimate::new(Failure::Frozen, after_address_expiry, kernel_answers),
        OutageEstimate::new(Failure::CutOff, after_lease_expiry, takeover),
        OutageEstimate::new(
            Failure::NoCarrier,
            Outage::AtMost(HANDOVER_TIME),
            "the lease is handed to a node with carrier",
        ),
        OutageEstimate::new(Failure::UplinkSilent, Outage::Unbounded, "undetected, because the link stays up"),
        OutageEstimate::new(Failure::ApiLost, after_unbinding, releases_vip),
    ]
}
