//! The metrics of early takeover and of the optional features. A feature that is off has none.

use super::{MAX_SERIES, Scrape, from_bool, from_u64, from_usize};
use crate::daemon::status::document::NodeStatus;
use crate::daemon::status::failover::{Detection, Failover};
use crate::daemon::status::features::{Hooks, Priority};
use crate::daemon::status::service_features::ServiceFeatures;

pub(super) fn add_failover(scrape: &Scrape, failover: &Failover) {
    // With heartbeats disabled, the lease timer is the intended detection.
    let is_degraded = failover.leases > 0 && failover.mode == Detection::LeaseTimer && failover.heartbeats;
    let help = "Whether this node holds a lease that no successor monitors, although heartbeats are on.";
    scrape.scalar_gauge("vipcast_failover_degraded", help, from_bool(is_degraded));
    let help = "Number of nodes that monitor this node by heartbeats.";
    scrape.scalar_gauge("vipcast_failover_successors", help, from_usize(failover.successors.len()));
    scrape.scalar_gauge(
        "vipcast_holdover",
        "Whether this node serves addresses without a valid lease.",
        from_bool(failover.holdover),
    );

    let counts = failover.counts.iter().map(|(kind, number)| (vec![kind.clone()], from_u64(*number)));
    scrape.counter("vipcast_failover_events_total", "Number of failover events, by kind.", &["kind"], counts);
}

pub(super) fn add_features(scrape: &Scrape, status: &NodeStatus) {
    if let Some(features) = &status.service_features {
        add_service_features(scrape, features);
    }
    if let Some(priority) = &status.priority {
        add_priority(scrape, priority);
    }
    if let Some(hooks) = &status.hooks {
        add_hooks(scrape, hooks);
    }
}

fn add_priority(scrape: &Scrape, priority: &Priority) {
    scrape.scalar_gauge(
        "vipcast_node_priority",
        "This node's priority for the control-plane VIP.",
        priority.value.into(),
    );
    let help = "Whether this leader is waiting to hand over to a node with a higher priority.";
    scrape.scalar_gauge("vipcast_failback_pending", help, from_bool(priority.failback.is_some()));
}

fn add_hooks(scrape: &Scrape, hooks: &Hooks) {
    let attempts = hooks.attempts.iter().flat_map(|(event, counts)| {
        counts.iter().map(move |(result, number)| (vec![event.clone(), result.clone()], from_u64(*number)))
    });
    let help = "Number of attempts to run a hook, by event and result.";
    scrape.counter("vipcast_hook_attempts_total", help, &["event", "result"], attempts);
    scrape.scalar_gauge(
        "vipcast_hooks_pending",
        "Number of hooks that are running or waiting.",
        from_usize(hooks.pending),
    );
    scrape.scalar_gauge(
        "vipcast_hooks_failing",
        "Number of VIPs whose hook failed at its last attempt.",
        from_usize(hooks.failing.len()),
    );
}

fn add_service_features(scrape: &Scrape, features: &ServiceFeatures) {
    let pods = features.egress.iter().take(MAX_SERIES).map(|egress| {
        let labels = vec![egress.service.clone(), egress.address.clone().unwrap_or_default(), egress.state.clone()];
        (labels, from_usize(egress.pods))
    });
    let help = "Number of pods whose egress this node handles, by Service, address and state.";
    scrape.gauge("vipcast_egress_pods", help, &["service", "address", "state"], pods);
    scrape.scalar_gauge(
        "vipcast_service_vlans",
        "Number of requested VLAN interfaces that this node has.",
        from_usize(features.vlans.len()),
    );

    let help = "Number of problems with egress, VLANs and conntrack flushes on this node.";
    scrape.scalar_gauge("vipcast_service_feature_problems", help, from_usize(features.problems.len()));

    let help = "Number of open connections that this node still has to addresses that have left it.";
    scrape.scalar_gauge("vipcast_kept_connections", help, from_usize(features.kept_connections.values().sum()));
    let help = "Number of addresses whose open connections this node forwards to other nodes.";
    scrape.scalar_gauge("vipcast_forwarded_addresses", help, from_usize(features.forwarded_connections.len()));

    let help = "Number of stale conntrack entries deleted.";
    let deleted = from_u64(features.conntrack_entries_deleted);
    scrape.scalar_counter("vipcast_conntrack_entries_deleted_total", help, deleted);
}
