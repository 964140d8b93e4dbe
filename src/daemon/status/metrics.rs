//! Renders the status as Prometheus metrics. The `kube_vip` metrics keep existing dashboards working.
//!
//! Nothing is kept between scrapes: each one is derived from the status document. docs/reference/metrics.md lists the
//! metrics.

mod scrape;
mod vips;

use std::collections::BTreeMap;

use self::scrape::Sample;
pub(super) use self::scrape::Scrape;
use super::document::{BUILD, Balancer, BalancerServer, Counts, Leadership, NodeStatus, Peer, Role, Vip};
use super::events::EventKind;
use super::failover::{Detection, Failover};
use super::features::{Hooks, Priority};
use super::process;
use super::service_features::ServiceFeatures;
use crate::daemon::telemetry;

/// The maximum number of VIPs, and of leases, with their own series. Control-plane VIPs come first; totals include all.
const MAX_SERIES: usize = 1000;

/// The value of a series whose information is in its labels.
const INFO: f64 = 1.0;

/// The prefixes of kube-vip's session state labels. Older releases use none.
const SESSION_STATE_PREFIXES: [&str; 2] = ["", "SESSION_STATE_"];
const SESSION_STATES: [&str; 6] = ["IDLE", "CONNECT", "ACTIVE", "OPENSENT", "OPENCONFIRM", "ESTABLISHED"];

/// Renders the Prometheus text format.
pub(crate) fn render(status: &NodeStatus) -> String {
    let route_counts: Vec<usize> = status.peers.iter().map(|peer| peer.announced.len()).collect();
    render_parts(status, status.vips.iter().cloned(), &route_counts)
}

/// Like [`render`], for a status that lacks its VIPs and its peers' routes. `route_counts` has the order of the peers.
pub(crate) fn render_parts(status: &NodeStatus, vips: impl Iterator<Item = Vip>, route_counts: &[usize]) -> String {
    let scrape = Scrape::default();
    if let Some(failover) = &status.failover {
        add_failover(&scrape, failover);
    }
    add_features(&scrape, status);
    process::add(&scrape);
    add_dropped_lines(&scrape);
    add_node(&scrape, status);
    add_findings(&scrape, status);
    add_leases(&scrape, &reported_leases(status), &status.node);
    vips::add(&scrape, vips, &status.services);
    add_balancers(&scrape, &status.balancers);
    add_peers(&scrape, &status.peers, route_counts);
    scrape.finish()
}

/// The sample value of a boolean.
fn from_bool(is_set: bool) -> f64 {
    f64::from(u8::from(is_set))
}

/// The sample value of a length.
pub(super) fn from_usize(number: usize) -> f64 {
    from_u64(u64::try_from(number).unwrap_or(u64::MAX))
}

/// The sample value of a counter or another integer.
#[expect(clippy::cast_precision_loss, reason = "Prometheus samples are floats")]
pub(super) fn from_u64(number: u64) -> f64 {
    number as f64
}

fn add_balancers(scrape: &Scrape, balancers: &[Balancer]) {
    let labels = ["port", "server"];

    let ready = backend_samples(balancers, |server| from_bool(server.ready));
    scrape.gauge("vipcast_balancer_server_ready", "Whether the backend is ready for connections.", &labels, ready);

    let open = backend_samples(balancers, |server| from_u64(server.open));
    scrape.gauge("vipcast_balancer_connections", "Open connections to the backend.", &labels, open);

    let connections = backend_samples(balancers, |server| from_u64(server.total));
    let help = "Total connections forwarded to the backend.";
    scrape.counter("vipcast_balancer_connections_total", help, &labels, connections);

    let failures = backend_samples(balancers, |server| from_u64(server.failures));
    let help = "Failed connection attempts to the backend.";
    scrape.counter("vipcast_balancer_failures_total", help, &labels, failures);
}

fn backend_samples(balancers: &[Balancer], value: fn(&BalancerServer) -> f64) -> Vec<Sample> {
    let mut samples = Vec::new();
    for balancer in balancers {
        for server in &balancer.servers {
            samples.push((vec![balancer.port.to_string(), server.address.clone()], value(server)));
        }
    }
    samples
}

fn add_failover(scrape: &Scrape, failover: &Failover) {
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

fn add_features(scrape: &Scrape, status: &NodeStatus) {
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

/// The leases that get their own series.
fn reported_leases(status: &NodeStatus) -> Vec<&Leadership> {
    let mut leases: Vec<&Leadership> = status.leadership.iter().chain(&status.other_leases).collect();
    // Held leases come first, because only the leader reports the term.
    leases.sort_by_key(|lease| lease.role != Role::Holder);
    leases.truncate(MAX_SERIES);
    leases
}

fn add_leases(scrape: &Scrape, leases: &[&Leadership], node: &str) {
    let is_leader =
        leases.iter().map(|lease| (vec![node.to_owned(), lease_name(lease)], from_bool(lease.role == Role::Holder)));
    scrape.gauge("kube_vip_is_leader", "Whether this node holds the lease.", &["node", "lease_name"], is_leader);

    let changes = leases.iter().map(|lease| (vec![lease_name(lease)], from_u64(lease.changes)));
    let help = "Number of leader changes observed.";
    scrape.counter("kube_vip_leader_election_transitions_total", help, &["lease_name"], changes);

    let handovers = leases.iter().map(|lease| (vec![lease.lease.clone()], from_u64(lease.handovers)));
    let help = "Number of times this node acquired the lease by handover.";
    scrape.counter("vipcast_lease_handovers_total", help, &["lease"], handovers);

    let holders = leases.iter().filter_map(|lease| Some((vec![lease.lease.clone(), lease.holder.clone()?], INFO)));
    scrape.gauge(
        "vipcast_lease_holder",
        "The current lease holder, as seen by this node.",
        &["lease", "holder"],
        holders,
    );

    add_lease_gauges(scrape, leases);
}

/// The name without the namespace, as in kube-vip's metrics.
fn lease_name(lease: &Leadership) -> String {
    lease.lease.rsplit('/').next().unwrap_or_default().to_owned()
}

fn add_lease_gauges(scrape: &Scrape, leases: &[&Leadership]) {
    let terms = lease_samples(leases, |lease| lease.term.map(from_u64));
    scrape.gauge("vipcast_lease_term", "The current term, reported by the leader.", &["lease"], terms);

    let healthy_candidates = lease_samples(leases, |lease| Some(from_usize(lease.fit_others.len())));
    let help = "Number of other healthy candidates for the lease.";
    scrape.gauge("vipcast_lease_fit_others", help, &["lease"], healthy_candidates);

    let seconds_left = lease_samples(leases, |lease| lease.seconds_left);
    let help = "Seconds until this node must withdraw unless it renews the lease.";
    scrape.gauge("vipcast_lease_left_seconds", help, &["lease"], seconds_left);

    let renewal_ages = lease_samples(leases, |lease| lease.renewed.as_ref().map(|at| at.seconds_ago));
    let help = "Seconds since this node last renewed the lease.";
    scrape.gauge("vipcast_lease_renewed_seconds", help, &["lease"], renewal_ages);
}

/// One sample for each lease that has a value.
fn lease_samples(leases: &[&Leadership], value: fn(&Leadership) -> Option<f64>) -> Vec<Sample> {
    leases.iter().filter_map(|lease| Some((vec![lease.lease.clone()], value(lease)?))).collect()
}

fn add_node(scrape: &Scrape, status: &NodeStatus) {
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

    let help = "Number of Services that no node serves in full.";
    scrape.scalar_gauge("vipcast_services_down", help, from_usize(status.services_down.len()));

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
fn add_findings(scrape: &Scrape, status: &NodeStatus) {
    let mut counts = BTreeMap::new();
    for finding in &status.findings {
        let labels = vec![finding.code.as_str().to_owned(), finding.severity.name().to_owned()];
        *counts.entry(labels).or_default() += 1.0;
    }
    scrape.gauge("vipcast_findings", "Number of findings, by code and severity.", &["code", "severity"], counts);
}

fn add_dropped_lines(scrape: &Scrape) {
    let help = "Log lines dropped because stderr was not writable.";
    scrape.scalar_counter("vipcast_log_lines_dropped_total", help, from_u64(telemetry::dropped_lines()));
}

fn add_peers(scrape: &Scrape, peers: &[Peer], route_counts: &[usize]) {
    let states = peers.iter().flat_map(session_state_samples);
    let help = "1 for the current state of the BGP session.";
    scrape.gauge("kube_vip_manager_bgp_session_info", help, &["state", "peer"], states);

    let names = peers.iter().filter_map(|peer| Some((vec![peer.peer.clone(), peer.description.clone()?], INFO)));
    scrape.gauge("vipcast_bgp_peer_info", "The configured description of the peer.", &["peer", "description"], names);

    let establishments = peer_samples(peers, |peer| Some(from_u64(peer.times_up)));
    scrape.counter(
        "vipcast_bgp_sessions_total",
        "Number of times the BGP session was established.",
        &["peer"],
        establishments,
    );

    let routes = peers.iter().zip(route_counts).map(|(peer, count)| (vec![peer.peer.clone()], from_usize(*count)));
    scrape.gauge("vipcast_bgp_routes", "Number of routes advertised to the peer.", &["peer"], routes);

    let hold_times_left = peer_samples(peers, hold_seconds_left);
    scrape.gauge(
        "vipcast_bgp_hold_left_seconds",
        "Seconds left of the negotiated hold time.",
        &["peer"],
        hold_times_left,
    );

    add_bfd(scrape, peers);
    add_messages(scrape, peers);
}

fn add_bfd(scrape: &Scrape, peers: &[Peer]) {
    let is_up = peer_samples(peers, |peer| Some(from_bool(peer.bfd.as_ref()?.state == "Up")));
    scrape.gauge("vipcast_bfd_up", "Whether the BFD session is up.", &["peer"], is_up);

    let failures = peer_samples(peers, |peer| Some(from_u64(peer.bfd.as_ref()?.failures)));
    scrape.counter("vipcast_bfd_failures_total", "Number of path failures detected by BFD.", &["peer"], failures);
}

fn add_messages(scrape: &Scrape, peers: &[Peer]) {
    let messages = peers.iter().flat_map(|peer| message_samples(peer, &peer.messages));
    let labels = ["peer", "direction", "type"];
    scrape.counter("vipcast_bgp_messages_total", "Messages sent to the peer and received from it.", &labels, messages);

    let notifications = peers.iter().flat_map(|peer| message_samples(peer, &peer.notifications));
    let labels = ["peer", "direction", "code"];
    scrape.counter("vipcast_bgp_notifications_total", "NOTIFICATIONs by code and subcode.", &labels, notifications);
}

/// One sample for each peer that has a value.
fn peer_samples(peers: &[Peer], value: fn(&Peer) -> Option<f64>) -> Vec<Sample> {
    peers.iter().filter_map(|peer| Some((vec![peer.peer.clone()], value(peer)?))).collect()
}

/// As in kube-vip, each state has a series, which is 1 for the current state and 0 for the others.
fn session_state_samples(peer: &Peer) -> Vec<Sample> {
    let mut samples = Vec::new();
    for prefix in SESSION_STATE_PREFIXES {
        for state in SESSION_STATES {
            let is_current = peer.state.eq_ignore_ascii_case(state);
            samples.push((vec![format!("{prefix}{state}"), peer.peer.clone()], from_bool(is_current)));
        }
    }
    samples
}

fn hold_seconds_left(peer: &Peer) -> Option<f64> {
    // A hold time of 0 disables the timer.
    let hold = peer.hold_time_seconds.filter(|seconds| *seconds > 0)?;
    let last_received = peer.heard.as_ref()?;
    Some((from_u64(hold) - last_received.seconds_ago).max(0.0))
}

fn message_samples(peer: &Peer, Counts { sent, received }: &Counts) -> Vec<Sample> {
    let mut samples = Vec::new();
    for (direction, counts) in [("sent", sent), ("received", received)] {
        for (kind, number) in counts {
            samples.push((vec![peer.peer.clone(), direction.to_owned(), kind.clone()], from_u64(*number)));
        }
    }
    samples
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::daemon::status::document::tests::example;
    use crate::daemon::status::document::{Leadership, Service, Vip};
    use crate::daemon::status::failover::Failover;
    use vipcast_base::findings::{Code, Finding, Kind};

    #[test]
    fn the_failover_and_feature_metrics_are_documented_and_show_the_state() {
        let address = Some("10.0.0.1:7470".to_owned());
        let counts = [("self_fenced".to_owned(), 2)].into();
        let failover = Failover { leases: 1, holdover: true, heartbeats: true, address, counts, ..Failover::default() };
        let status = crate::daemon::status::features::tests::example();
        let text = render(&NodeStatus { failover: Some(failover), ..status });
        let samples = [
            "vipcast_failover_degraded 1",
            "vipcast_holdover 1",
            r#"events_total{kind="self_fenced"} 2"#,
            "vipcast_node_priority 150",
            "vipcast_failback_pending 1",
            r#"vipcast_hook_attempts_total{event="gain",result="failure"} 2"#,
            "vipcast_hooks_failing 1",
            r#"vipcast_egress_pods{address="10.0.0.80",service="a/web",state="forwarded"} 1"#,
        ];
        assert!(samples.iter().all(|sample| text.contains(sample)), "{text}");
        for (name, help) in text.lines().filter_map(|line| line.strip_prefix("# HELP vipcast_")?.split_once(' ')) {
            assert!(
                include_str!("../../../docs/reference/metrics.md").contains(&format!("{name}` | {help} |")),
                "{name}"
            );
        }
    }

    #[test]
    fn a_leader_without_a_heartbeat_address_is_degraded_unless_heartbeats_are_off() {
        let degraded = |failover: &Failover| {
            let scrape = Scrape::default();
            add_failover(&scrape, failover);
            let text = scrape.finish();
            text.lines().find_map(|line| line.strip_prefix("vipcast_failover_degraded ")).unwrap().to_owned()
        };
        let leader = Failover { leases: 1, heartbeats: true, address: None, ..Failover::default() };
        assert_eq!(degraded(&leader), "1");
        assert_eq!(degraded(&Failover { heartbeats: false, ..leader.clone() }), "0");
        assert_eq!(degraded(&Failover { leases: 0, ..leader }), "0");
    }

    /// Dashboards and alerts depend on the names and labels.
    #[test]
    fn the_example_as_metrics() {
        let text = render(&example());
        // The values of the process metrics vary, so the golden file leaves them out.
        let (process, own): (Vec<&str>, _) = text.lines().partition(|line| line.contains("process_"));
        assert_eq!(own.join("\n") + "\n", include_str!("example.prom"));

        // Each metric has a row with its help text in the documentation.
        let documentation = include_str!("../../../docs/reference/metrics.md");
        let rows = own.iter().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
        let missing =
            rows.map(|(name, help)| format!("| `{name}` | {help} |\n")).filter(|row| !documentation.contains(row));
        assert_eq!(missing.collect::<String>(), "", "in docs/reference/metrics.md");
        assert!(process.iter().any(|line| line.starts_with("process_resident_memory_bytes ")), "{process:#?}");
    }

    #[test]
    fn findings_are_counted_by_code() {
        let finding = |name| Finding::error(Code::new("test"), Kind::Service.named(name), "cause", "remedy");
        let text = render(&NodeStatus { findings: vec![finding("a/b"), finding("a/c")], ..NodeStatus::default() });
        let series: Vec<&str> = text.lines().filter(|line| line.starts_with("vipcast_findings")).collect();
        assert_eq!(series, [r#"vipcast_findings{code="test",severity="error"} 2"#]);
    }

    #[test]
    fn advice_has_no_series_that_could_fire_an_alert() {
        let severity = vipcast_base::findings::Severity::Advice;
        let advice = Finding::new(severity, Code::new("test"), Kind::Service.named("a/b"), "cause", "remedy");
        let text = render(&NodeStatus { advice: vec![advice], ..NodeStatus::default() });
        assert!(!text.contains(r#"code="test""#), "{text}");
    }

    fn served_series(status: &NodeStatus) -> Vec<String> {
        let text = render(status);
        text.lines().filter_map(|line| line.strip_prefix("vipcast_virtual_ip_served")).map(str::to_owned).collect()
    }

    fn served_vip(address: String) -> Vip {
        Vip { address, services: vec!["a/web".to_owned()], wanted: true, ..Vip::default() }
    }

    fn unserved_service(address: String) -> Service {
        let why_not = Some("no ready IPv4 endpoints".to_owned());
        Service { name: "a/web".to_owned(), addresses: vec![address], why_not, refused: Vec::new() }
    }

    #[test]
    fn an_address_that_is_not_served_has_a_zero() {
        let address = || "10.0.0.9".to_owned();
        let serving = NodeStatus { vips: vec![served_vip(address())], ..NodeStatus::default() };
        assert_eq!(served_series(&serving), [r#"{address="10.0.0.9"} 1"#]);
        let follower =
            NodeStatus { vips: vec![Vip { wanted: false, ..served_vip(address()) }], ..NodeStatus::default() };
        assert_eq!(served_series(&follower), [r#"{address="10.0.0.9"} 0"#]);
        let without_endpoints = NodeStatus { services: vec![unserved_service(address())], ..NodeStatus::default() };
        assert_eq!(served_series(&without_endpoints), [r#"{address="10.0.0.9"} 0"#]);
        // Another Service shares the address, and has endpoints.
        assert_eq!(
            served_series(&NodeStatus { vips: serving.vips, ..without_endpoints }),
            [r#"{address="10.0.0.9"} 1"#]
        );
    }

    #[test]
    fn all_nodes_omit_the_same_addresses() {
        // Two nodes serve alternate addresses, and there are more addresses than series.
        let addresses = |owner: usize| {
            let mut status = NodeStatus::default();
            for number in 0..MAX_SERIES + 100 {
                if number % 2 == owner {
                    status.vips.push(served_vip(number.to_string()));
                } else {
                    status.services.push(unserved_service(number.to_string()));
                }
            }
            let series = served_series(&status);
            series.iter().map(|line| line.split(' ').next().unwrap().to_owned()).collect::<Vec<_>>()
        };
        assert_eq!(addresses(0).len(), MAX_SERIES);
        assert_eq!(addresses(0), addresses(1));
    }

    #[test]
    fn the_number_of_series_is_bounded() {
        let mut status = example();
        let vip = status.vips[0].clone();
        let lease = status.leadership.clone().unwrap();
        let many = 0..2 * MAX_SERIES;
        status.vips = many.clone().map(|number| Vip { address: number.to_string(), ..vip.clone() }).collect();
        status.other_leases = many.map(|number| Leadership { lease: number.to_string(), ..lease.clone() }).collect();
        let text = render(&status);
        let series = |name: &str| text.lines().filter(|line| line.starts_with(name)).count();
        assert_eq!((series("vipcast_virtual_ip_served{"), series("vipcast_lease_term{")), (MAX_SERIES, MAX_SERIES));
    }
}
