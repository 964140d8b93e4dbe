//! The metrics of the node as a whole: its build, health, configuration and event counts.

use std::collections::BTreeMap;

use super::{INFO, Scrape, from_bool, from_u64, from_usize};
use crate::daemon::status::document::{BUILD, NodeStatus};
use crate::daemon::status::events::EventKind;
use crate::daemon::telemetry;

pub(super) fn add_node(scrape: &Scrape, status: &NodeStatus) {
    let NodeStatus { vipcast, node, health, drain, configuration, services, event_counts, netlink_failures, .. } =
        status;
    let build = [vipcast.as_str(), BUILD, node].map(str::to_owned).to_vec();
    scrape.gauge(
        "kube_vip_build_info",
        "Version and build information.",
        &["version", "build", "node"],
        [(build, INFO)],
    );

    let state = (vec![health.state.clone()], INFO);
    scrape.gauge("vipcast_node_state", "1 for the node's current health state.", &["state"], [state]);
    scrape.scalar_gauge("vipcast_node_drained", "Whether this node is drained or draining.", from_bool(drain.drained));

    let reload_failed = from_bool(configuration.refused.is_some());
    scrape.scalar_gauge(
        "vipcast_configuration_refused",
        "Whether the last configuration reload failed.",
        reload_failed,
    );
    let refused = services.iter().filter(|service| !service.refused.is_empty()).count();
    scrape.scalar_gauge(
        "vipcast_services_refused",
        "Number of Services with a rejected address or setting.",
        from_usize(refused),
    );

    let failures = from_u64(*netlink_failures);
    scrape.scalar_counter("vipcast_netlink_failures_total", "Number of failed netlink requests.", failures);

    // Export zeros from the start, so that the first event of each kind shows as an increase.
    let events = EventKind::ALL.map(|kind| {
        let number = event_counts.get(&kind).copied().unwrap_or_default();
        (vec![kind.name().to_owned()], from_u64(number))
    });
    scrape.counter("vipcast_events_total", "Number of status events, by kind.", &["kind"], events);
}

/// The objects are no label, because a tenant could create any number of series.
pub(super) fn add_findings(scrape: &Scrape, status: &NodeStatus) {
    let mut counts = BTreeMap::new();
    for finding in &status.findings {
        let labels = vec![finding.code.as_str().to_owned(), finding.severity.name().to_owned()];
        *counts.entry(labels).or_default() += 1.0;
    }
    scrape.gauge("vipcast_findings", "Number of findings, by code and severity.", &["code", "severity"], counts);
}

pub(super) fn add_dropped_lines(scrape: &Scrape) {
    let help = "Log lines dropped because stderr was not writable.";
    scrape.scalar_counter("vipcast_log_lines_dropped_total", help, from_u64(telemetry::dropped_lines()));
}
