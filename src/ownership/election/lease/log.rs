//! Log lines for an election.

use vipcast_ownership_core::election::elector::{Event, Loss};
use vipcast_ownership_core::election::fence::Notice;
use vipcast_ownership_core::election::participant::FENCED_REASON;

/// Logs one of the elector's events.
pub(super) fn event(lease: &str, event: &Event) {
    match event {
        Event::BecameHolder { term } => tracing::info!(lease, term, event = "lease_acquired", "lease acquired"),
        Event::TookOver { from } => handover_accepted(lease, from),
        Event::Offered { to } => {
            tracing::info!(lease, to, event = "handover_offered", "offering the lease to a candidate")
        }
        Event::HandingOver { to } => handover_taken(lease, to),
        Event::HandedOver { to: None } => {
            tracing::info!(lease, event = "handover_no_successor", "no candidate is available for a handover")
        }
        // The preceding `Loss::HandedOver` has logged the outcome.
        Event::HandedOver { to: Some(_) } => {}
        Event::Fence(notice) => fence_notice(lease, *notice),
        Event::Lost(loss) => leadership_lost(lease, loss),
        Event::DuplicateIdentity { instance } => tracing::error!(
            lease,
            instance,
            event = "duplicate_identity",
            "another process uses this node name (a second vipcast, kube-vip, or another host); stop it or set a \
             unique --nodeName"
        ),
        Event::DurationMismatch { theirs, ours } => tracing::warn!(
            lease,
            theirs,
            ours,
            event = "lease_duration_mismatch",
            "the leader uses a different lease duration, so failover waits for the longer one; set the same \
             --leaseDuration (vip_leaseduration) on all nodes"
        ),
        Event::NewHolder { holder: Some(holder) } => {
            tracing::info!(lease, holder, event = "leader_changed", "new leader elected")
        }
        Event::NewHolder { holder: None } => {
            tracing::info!(lease, event = "lease_vacant", "the lease has no holder")
        }
        Event::Yielded => tracing::info!(
            lease,
            event = "lease_yielded",
            "lease released because this node is unhealthy; it rejoins the election when it recovers or if no \
             other node takes over"
        ),
        Event::Released { was_held: true } => {
            tracing::info!(lease, event = "lease_released", "lease released")
        }
        Event::Released { was_held: false } => {
            tracing::info!(lease, event = "lease_not_held", "this node does not hold the lease; nothing to release")
        }
    }
}

/// Replaces the line for [`Loss::Expired`] if the leader has stopped because its successors may take over.
pub(super) fn self_fenced(lease: &str) {
    tracing::warn!(lease, reason = FENCED_REASON, event = "lease_lost", "lease lost");
}

/// Replaces the line for [`Event::Offered`] if the reason is the successor's priority.
pub(super) fn failback_offered(lease: &str, to: &str) {
    let reason = "fail-back to a higher priority";
    tracing::info!(lease, to, reason, event = "handover_offered", "offering the lease to a candidate");
}

/// `node` is the candidate whose MED the routers cannot compare with this node's.
pub(super) fn fence_enabled(lease: &str, node: &str) {
    tracing::info!(
        lease,
        node,
        event = "path_fence_enabled",
        "routers cannot compare MED between this node and another candidate; enabling the ORIGIN fence"
    );
}

/// Warns a new leader that the previous `holder` was not a vipcast.
pub(super) fn foreign_predecessor(lease: &str, holder: &str) {
    tracing::warn!(
        lease,
        holder,
        event = "foreign_predecessor",
        "the previous leader was not vipcast; its BGP routes have no MED, so routers prefer any \
         stale ones until their hold timer expires"
    );
}

/// Logs that the lease store has rejected a request.
pub(super) fn request_rejected(lease: &str, reason: &str) {
    tracing::warn!(
        lease,
        reason,
        event = "lease_denied",
        "lease request rejected; retrying. Check that the namespace exists and that the account may get, \
         list, watch, create and update leases in it"
    );
}

fn handover_accepted(lease: &str, from: &str) {
    tracing::info!(
        lease,
        from,
        event = "handover_accepted",
        "handover accepted; the previous leader keeps advertising until this node does"
    );
}

fn handover_taken(lease: &str, to: &str) {
    tracing::info!(
        lease,
        to,
        event = "handover_taken",
        "a new leader acquired the lease; advertising until its routes are sent"
    );
}

/// Only an involuntary loss is a warning.
fn leadership_lost(lease: &str, loss: &Loss) {
    match loss {
        Loss::HandedOver { .. } => {
            tracing::info!(lease, reason = %loss, event = "handover_complete", "handover complete")
        }
        Loss::Released | Loss::Yielding => {
            tracing::info!(lease, reason = %loss, event = "lease_leaving", "stepping down as leader")
        }
        Loss::Expired | Loss::Taken { .. } | Loss::Deleted | Loss::RolledBack | Loss::DuplicateIdentity => {
            tracing::warn!(lease, reason = %loss, event = "lease_lost", "lease lost")
        }
    }
}

fn fence_notice(lease: &str, notice: Notice) {
    match notice {
        Notice::Exhausted { clear_in } => tracing::error!(
            lease,
            seconds = clear_in.as_secs(),
            event = "path_fence_exhausted",
            "route fence exhausted; routers may prefer a previous leader's stale route until they drop it. The fence \
             resets when that node returns, or after this time"
        ),
        Notice::OtherAs { theirs, ours } => tracing::warn!(
            lease,
            theirs,
            ours,
            event = "predecessor_other_as",
            "the previous leader is in another AS and routers do not compare MED across ASes; enabling the ORIGIN \
             fence. It was off for this failover, because the nodes had not seen each other's AS numbers"
        ),
        Notice::Restored => {
            tracing::info!(lease, event = "path_fence_restored", "stale routes are gone; route fence reset")
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use vipcast_runtime::captured_log::CapturedLog;

    #[test]
    fn only_what_an_operator_must_act_on_is_a_warning_or_an_error() {
        let node = || "n2".to_owned();
        for (logged, name, level) in [
            (Event::BecameHolder { term: 7 }, "lease_acquired", "INFO"),
            (Event::TookOver { from: node() }, "handover_accepted", "INFO"),
            (Event::Offered { to: node() }, "handover_offered", "INFO"),
            (Event::HandedOver { to: None }, "handover_no_successor", "INFO"),
            (Event::NewHolder { holder: Some(node()) }, "leader_changed", "INFO"),
            (Event::Released { was_held: true }, "lease_released", "INFO"),
            (Event::Lost(Loss::Released), "lease_leaving", "INFO"),
            (Event::Lost(Loss::HandedOver { to: node(), acknowledged: true }), "handover_complete", "INFO"),
            (Event::Lost(Loss::Expired), "lease_lost", "WARN"),
            (Event::Lost(Loss::Taken { by: None }), "lease_lost", "WARN"),
            (Event::Lost(Loss::Deleted), "lease_lost", "WARN"),
            (Event::DurationMismatch { theirs: 15, ours: 5 }, "lease_duration_mismatch", "WARN"),
            (Event::DuplicateIdentity { instance: None }, "duplicate_identity", "ERROR"),
            (Event::Fence(Notice::Exhausted { clear_in: Default::default() }), "path_fence_exhausted", "ERROR"),
        ] {
            let log = CapturedLog::start();
            event("ns/lock", &logged);
            assert_eq!([log.values(name, "level"), log.values(name, "lease")], [[level], ["ns/lock"]], "{logged:?}");
        }
    }
}
