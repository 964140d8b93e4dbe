//! Log lines for the elector's events.

use crate::ownership::election::elector::{Event, Loss};
use crate::ownership::election::fence::Notice;
use crate::ownership::election::participant::FENCED_REASON;

pub(super) fn event(lease: &str, event: &Event) {
    match event {
        Event::BecameHolder { term } => tracing::info!(lease, term, event = "lease_acquired", "lease acquired"),
        Event::TookOver { .. } | Event::Offered { .. } | Event::HandingOver { .. } | Event::HandedOver { .. } => {
            handover(lease, event)
        }
        Event::Lost(loss @ Loss::HandedOver { .. }) => {
            tracing::info!(lease, reason = %loss, event = "handover_complete", "handover complete")
        }
        Event::Fence(notice) => fence(lease, *notice),
        Event::Lost(loss @ (Loss::Released | Loss::Yielding)) => {
            tracing::info!(lease, reason = %loss, event = "lease_leaving", "stepping down as leader")
        }
        Event::Lost(loss) => tracing::warn!(lease, reason = %loss, event = "lease_lost", "lease lost"),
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

pub(super) fn self_fenced(lease: &str) {
    tracing::warn!(lease, reason = FENCED_REASON, event = "lease_lost", "lease lost");
}

pub(super) fn failback(lease: &str, to: &str) {
    let reason = "fail-back to a higher priority";
    tracing::info!(lease, to, reason, event = "handover_offered", "offering the lease to a successor");
}

pub(super) fn fence_enabled(lease: &str, node: &str) {
    tracing::info!(
        lease,
        node,
        event = "path_fence_enabled",
        "routers cannot compare MED between this node and another candidate; enabling the AS path fence"
    );
}

pub(super) fn foreign_predecessor(lease: &str, holder: &str) {
    tracing::warn!(
        lease,
        holder,
        event = "foreign_predecessor",
        "the previous leader was not vipcast; its BGP routes have no MED, so routers prefer any \
         stale ones until their hold timer expires"
    );
}

fn handover(lease: &str, event: &Event) {
    match event {
        Event::TookOver { from } => {
            tracing::info!(
                lease,
                from,
                event = "handover_accepted",
                "handover accepted; the previous leader keeps advertising until this node does"
            );
        }
        Event::Offered { to } => {
            tracing::info!(lease, to, event = "handover_offered", "offering the lease to a successor")
        }
        Event::HandingOver { to } => {
            tracing::info!(
                lease,
                to,
                event = "handover_taken",
                "successor acquired the lease; advertising until its routes are sent"
            )
        }
        Event::HandedOver { to: None } => {
            tracing::info!(lease, event = "handover_no_successor", "no successor is available for a handover")
        }
        _ => {}
    }
}

fn fence(lease: &str, notice: Notice) {
    match notice {
        Notice::Exhausted { clear_in } => tracing::error!(
            lease,
            seconds = clear_in.as_secs(),
            event = "path_fence_exhausted",
            "AS path fence exhausted; routers may prefer a previous leader's stale route until it expires, after \
             which the fence resets"
        ),
        Notice::OtherAs { theirs, ours } => tracing::warn!(
            lease,
            theirs,
            ours,
            event = "predecessor_other_as",
            "the previous leader is in another AS and routers do not compare MED across ASes; enabling the AS path \
             fence. It was off for this failover, because the nodes had not seen each other's AS numbers"
        ),
        Notice::Restored => {
            tracing::info!(lease, event = "path_fence_restored", "AS path fence reset")
        }
    }
}
