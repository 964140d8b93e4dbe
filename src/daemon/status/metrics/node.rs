//! The metrics of the node as a whole: its build, health, configuration and event counts.

use super::{Scrape, count, flag, total};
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
        [(build, 1.0)],
    );

    let state = (vec![health.state.clone()], 1.0);
    scrape.gauge("vipcast_node_state", "1 for the node's current health state.", &["state"], [state]);
    scrape.scalar("vipcast_node_drained", "Whether this node is drained or draining.", flag(drain.drained));

    let reload_failed = flag(configuration.refused.is_some());
    scrape.scalar("vipcast_configuration_refused", "Whether the last configuration reload failed.", reload_failed);
    let refused = services.iter().filter(|service| !service.refused.is_empty()).count();
    scrape.scalar("vipcast_services_refused", "Number of Services with a rejected address or setting.", count(refused));

    let failures = [(vec![], total(*netlink_failures))];
    scrape.counter("vipcast_netlink_failures_total", "Number of failed netlink requests.", &[], failures);

    // Export zeros from the start, so that the first event of each kind shows as an increase.
    let events = EventKind::ALL.map(|kind| {
        let number = event_counts.get(&kind).copied().unwrap_or_default();
        (vec![kind.name().to_owned()], total(number))
    });
    scrape.counter("vipcast_events_total", "Number of status events, by kind.", &["kind"], events);
}

pub(super) fn add_dropped_lines(scrape: &Scrape) {
    let dropped = [(vec![], total(telemetry::dropped_lines()))];
    scrape.counter(
        "vipcast_log_lines_dropped_total",
        "Log lines dropped because stderr was not writable.",
        &[],
        dropped,
    );
}
