//! The document as metrics in Prometheus' text format: a function of one moment. Names that begin with `kube_vip` are
//! kube-vip's, for dashboards that have them.

use std::collections::{BTreeMap, BTreeSet};

use prometheus::{CounterVec, GaugeVec, Opts, Registry, Result, TextEncoder};

use super::document::{BUILD, Balancer, BalancerServer, Counts, Leadership, Peer, Role, Status, Vip};
use super::events::Kind;
use super::process;

/// So many virtual IPs have series of their own, the control plane's before those of Services; all are counted. And so many
/// leases.
const MOST: usize = 1000;
/// The states of a session, as kube-vip writes them: older ones have no prefix.
const PREFIXES: [&str; 2] = ["", "SESSION_STATE_"];
const STATES: [&str; 6] = ["IDLE", "CONNECT", "ACTIVE", "OPENSENT", "OPENCONFIRM", "ESTABLISHED"];

/// The text.
#[must_use]
pub fn render(status: &Status) -> String {
    let page = Page(Registry::new());
    process::add(&page);
    let dropped = [(vec![], total(crate::telemetry::dropped_lines()))];
    page.counter("vipcast_log_lines_dropped_total", "Log lines dropped because stderr was not writable.", &[], dropped);
    of_node(&page, status);
    let mut leases: Vec<&Leadership> = status.leadership.iter().chain(&status.other_leases).collect();
    // Of those that it holds no other node has the term.
    leases.sort_by_key(|lease| lease.role != Role::Holder);
    leases.truncate(MOST);
    of_leases(&page, &leases, &status.node);
    of_vips(&page, &status.vips);
    of_balancers(&page, &status.balancers);
    of_peers(&page, &status.peers);
    // And what is counted as it happens.
    let all = [page.0.gather(), prometheus::gather()].concat();
    TextEncoder::new().encode_to_string(&all).unwrap_or_default()
}

/// A value with its labels.
type Sample = (Vec<String>, f64);

/// What is gathered for one answer.
pub(super) struct Page(Registry);

impl Page {
    pub(super) fn gauge(&self, name: &str, help: &str, labels: &[&str], samples: impl IntoIterator<Item = Sample>) {
        let gauge = GaugeVec::new(Opts::new(name, help), labels).and_then(|gauge| {
            for (labels, value) in samples {
                // kube-vip's labels do not tell all things apart: then one of them is enough.
                let one = gauge.with_label_values(&labels);
                one.set(one.get().max(value));
            }
            self.0.register(Box::new(gauge))
        });
        complain(name, gauge);
    }

    pub(super) fn counter(&self, name: &str, help: &str, labels: &[&str], samples: impl IntoIterator<Item = Sample>) {
        let counter = CounterVec::new(Opts::new(name, help), labels).and_then(|counter| {
            samples.into_iter().for_each(|(labels, value)| counter.with_label_values(&labels).inc_by(value));
            self.0.register(Box::new(counter))
        });
        complain(name, counter);
    }

    /// One that does not depend on anything.
    pub(super) fn one(&self, name: &str, help: &str, value: f64) {
        self.gauge(name, help, &[], [(vec![], value)]);
    }
}

/// Names are ours, so it cannot fail but by a defect.
fn complain(name: &str, made: Result<()>) {
    if let Err(error) = made {
        tracing::error!(purpose = name, reason = %error, event = "metric_failed", "failed to make a metric; this is a defect of vipcast");
    }
}

fn of_node(page: &Page, status: &Status) {
    let Status { vipcast, node, fitness, drain, configuration, services, event_counts, netlink_failures, .. } = status;
    let build = [vipcast.as_str(), BUILD, node].map(str::to_owned).to_vec();
    page.gauge("kube_vip_build_info", "Which program this is.", &["version", "build", "node"], [(build, 1.0)]);
    let state = (vec![fitness.state.clone()], 1.0);
    page.gauge("vipcast_node_state", "1 for the state this node is in, as in vipcast status.", &["state"], [state]);
    page.one("vipcast_node_drained", "Whether this node is to be empty.", yes(drain.drained));
    let refused = yes(configuration.refused.is_some());
    page.one("vipcast_configuration_refused", "Whether a new configuration is wrong and not taken up.", refused);
    let refused = services.iter().filter(|service| !service.refused.is_empty()).count();
    page.one("vipcast_services_refused", "Services that ask for what they do not get.", count(refused));
    // From the start: the first of a kind is an increase, too.
    let number = |kind: Kind| total(event_counts.get(&kind).copied().unwrap_or_default());
    let events = Kind::ALL.map(|kind| (vec![kind.name().to_owned()], number(kind)));
    let failures = [(vec![], total(*netlink_failures))];
    page.counter("vipcast_netlink_failures_total", "How often the kernel refused what was asked of it.", &[], failures);
    page.counter("vipcast_events_total", "What happened since the start, by what it was about.", &["kind"], events);
}

fn of_balancers(page: &Page, balancers: &[Balancer]) {
    let labels = ["port", "server"];
    let all = |value: fn(&BalancerServer) -> f64| {
        let of = move |balancer: &Balancer| {
            let port = balancer.port.to_string();
            let sample = |server: &BalancerServer| (vec![port.clone(), server.address.clone()], value(server));
            balancer.servers.iter().map(sample).collect::<Vec<_>>()
        };
        balancers.iter().flat_map(of).collect::<Vec<_>>()
    };
    page.gauge(
        "vipcast_balancer_server_ready",
        "Whether a server is sent connections.",
        &labels,
        all(|one| yes(one.ready)),
    );
    page.gauge("vipcast_balancer_connections", "Connections that a server has.", &labels, all(|one| total(one.open)));
    let help = "Connections that a server had in all.";
    page.counter("vipcast_balancer_connections_total", help, &labels, all(|one| total(one.total)));
    let help = "Connections that a server did not take; another one did, if one could.";
    page.counter("vipcast_balancer_failures_total", help, &labels, all(|one| total(one.failures)));
}

fn of_leases(page: &Page, leases: &[&Leadership], node: &str) {
    // kube-vip leaves the namespace out.
    let name = |lease: &Leadership| lease.lease.rsplit('/').next().unwrap_or_default().to_owned();
    let held = leases.iter().map(|lease| (vec![node.to_owned(), name(lease)], yes(lease.role == Role::Holder)));
    page.gauge("kube_vip_is_leader", "Whether this node holds the lease.", &["node", "lease_name"], held);
    let changes = leases.iter().map(|lease| (vec![name(lease)], total(lease.changes)));
    let help = "How often another node took the lease than had it before.";
    page.counter("kube_vip_leader_election_transitions_total", help, &["lease_name"], changes);
    let handovers = leases.iter().map(|lease| (vec![lease.lease.clone()], total(lease.handovers)));
    let help = "How often this node took the lease from a holder that offered it.";
    page.counter("vipcast_lease_handovers_total", help, &["lease"], handovers);
    let holders = leases.iter().filter_map(|lease| Some((vec![lease.lease.clone(), lease.holder.clone()?], 1.0)));
    page.gauge(
        "vipcast_lease_holder",
        "Who holds the lease, as far as this node knows.",
        &["lease", "holder"],
        holders,
    );
    let gauge = |name: &str, help: &str, value: fn(&Leadership) -> Option<f64>| {
        let samples = leases.iter().filter_map(|lease| Some((vec![lease.lease.clone()], value(lease)?)));
        page.gauge(name, help, &["lease"], samples);
    };
    gauge("vipcast_lease_term", "The holder's term, on its node.", |lease| lease.term.map(total));
    gauge("vipcast_lease_fit_others", "Other nodes that could take the lease.", |lease| {
        Some(count(lease.fit_others.len()))
    });
    gauge("vipcast_lease_left_seconds", "For so long this node may announce unless it renews the lease.", |lease| {
        lease.seconds_left
    });
    gauge("vipcast_lease_renewed_seconds", "How long ago this node last renewed the lease.", |lease| {
        lease.renewed.as_ref().map(|at| at.seconds_ago)
    });
}

fn of_vips(page: &Page, vips: &[Vip]) {
    let state =
        |state: &str, is: fn(&Vip) -> bool| (vec![state.to_owned()], count(vips.iter().filter(|vip| is(vip)).count()));
    let states = [
        state("wanted", |vip| vip.wanted),
        state("bound", |vip| vip.bound),
        state("announced", |vip| !vip.announced_to.is_empty()),
        state("incomplete", Vip::is_incomplete),
    ];
    let help =
        "Virtual IPs that this node is to announce, has, announces, and announces not to all who are to have them.";
    page.gauge("vipcast_virtual_ips", help, &["state"], states);
    let shown = || vips.iter().take(MOST);
    let told = shown().flat_map(|vip| {
        let to = |to: &super::document::Announced| (vec![vip.address.clone(), to.peer.clone()], to.since.seconds_ago);
        vip.announced_to.iter().map(to).collect::<Vec<_>>()
    });
    let help = "For how long a peer or a LAN has had it from this node.";
    page.gauge("vipcast_virtual_ip_announced_seconds", help, &["address", "to"], told);
    let incomplete = shown().filter(|vip| vip.wanted).map(|vip| (vec![vip.address.clone()], yes(vip.is_incomplete())));
    let help = "Whether not all have it who are to, of one that this node is to announce.";
    page.gauge("vipcast_virtual_ip_incomplete", help, &["address"], incomplete);
    // Of a Service's only who is to announce it tells: not all nodes know it.
    let known = shown().filter(|vip| vip.wanted || vip.services.is_empty());
    let served = known.map(|vip| (vec![vip.address.clone()], yes(vip.is_served())));
    let help = "Whether anybody has it from this node: 0 on all nodes is an outage.";
    page.gauge("vipcast_virtual_ip_served", help, &["address"], served);
    // There are few of these, so that reasons may change often.
    let of_control_plane = vips.iter().filter(|vip| vip.services.is_empty());
    let why_not = of_control_plane.filter_map(|vip| Some((vec![vip.address.clone(), vip.why_not.clone()?], 1.0)));
    let help = "Why one of the control plane is not announced from this node, or not to all.";
    page.gauge("vipcast_virtual_ip_why_not", help, &["address", "reason"], why_not);
    let services: BTreeSet<&String> = vips.iter().filter(|vip| vip.wanted).flat_map(|vip| &vip.services).collect();
    let mut served = BTreeMap::<String, f64>::new();
    for service in services {
        *served.entry(service.split('/').next().unwrap_or_default().to_owned()).or_default() += 1.0;
    }
    let served = served.into_iter().map(|(namespace, count)| (vec![namespace], count));
    page.gauge("kube_vip_active_services", "Services that this node serves.", &["namespace"], served);
}

fn of_peers(page: &Page, peers: &[Peer]) {
    let states = peers.iter().flat_map(|peer| {
        let all = PREFIXES.into_iter().flat_map(|prefix| STATES.map(|state| (prefix, state)));
        all.map(|(prefix, state)| {
            (vec![format!("{prefix}{state}"), peer.peer.clone()], yes(peer.state.eq_ignore_ascii_case(state)))
        })
    });
    let help = "1 for the state that the session with the peer is in.";
    page.gauge("kube_vip_manager_bgp_session_info", help, &["state", "peer"], states);
    let names = peers.iter().filter_map(|peer| Some((vec![peer.peer.clone(), peer.description.clone()?], 1.0)));
    page.gauge("vipcast_bgp_peer_info", "What its operator calls the peer.", &["peer", "description"], names);
    let each = |value: fn(&Peer) -> Option<f64>| {
        peers.iter().filter_map(move |peer| Some((vec![peer.peer.clone()], value(peer)?)))
    };
    let up = each(|peer| Some(total(peer.times_up)));
    page.counter("vipcast_bgp_sessions_total", "How often the session came up.", &["peer"], up);
    let routes = each(|peer| Some(count(peer.announced.len())));
    page.gauge("vipcast_bgp_routes", "Routes that the peer has from here.", &["peer"], routes);
    let left = each(|peer| {
        let hold = peer.hold_time_seconds.filter(|seconds| *seconds > 0)?;
        Some((total(hold) - peer.heard.as_ref()?.seconds_ago).max(0.0))
    });
    page.gauge("vipcast_bgp_hold_left_seconds", "For so long the peer may stay silent.", &["peer"], left);
    let is_up = each(|peer| Some(yes(peer.bfd.as_ref()?.state == "Up")));
    page.gauge("vipcast_bfd_up", "Whether the BFD session is up, where the peer has one.", &["peer"], is_up);
    let failures = each(|peer| Some(total(peer.bfd.as_ref()?.failures)));
    page.counter("vipcast_bfd_failures_total", "How often BFD found the path dead.", &["peer"], failures);
    let messages = peers.iter().flat_map(|peer| said(peer, &peer.messages));
    let labels = ["peer", "direction", "type"];
    page.counter("vipcast_bgp_messages_total", "Messages sent to the peer and received from it.", &labels, messages);
    let notifications = peers.iter().flat_map(|peer| said(peer, &peer.notifications));
    let labels = ["peer", "direction", "code"];
    page.counter("vipcast_bgp_notifications_total", "NOTIFICATIONs by code and subcode.", &labels, notifications);
}

fn said(peer: &Peer, Counts { sent, received }: &Counts) -> Vec<Sample> {
    let all = [("sent", sent), ("received", received)];
    let of = |(direction, counts): (&str, &BTreeMap<String, u64>)| {
        let sample = |(what, number): (&String, &u64)| {
            (vec![peer.peer.clone(), direction.to_owned(), what.clone()], total(*number))
        };
        counts.iter().map(sample).collect::<Vec<_>>()
    };
    all.into_iter().flat_map(of).collect()
}

fn yes(is: bool) -> f64 {
    f64::from(u8::from(is))
}

pub(super) fn count(number: usize) -> f64 {
    total(u64::try_from(number).unwrap_or(u64::MAX))
}

#[expect(clippy::cast_precision_loss, reason = "metrics are floating numbers")]
pub(super) fn total(number: u64) -> f64 {
    number as f64
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::status::document::tests::example;

    /// Names and labels are what dashboards and alerts read.
    #[test]
    fn the_example_as_metrics() {
        let text = render(&example());
        let (process, own): (Vec<&str>, _) = text.lines().partition(|line| line.contains("process_"));
        assert_eq!(own.join("\n") + "\n", include_str!("example.prom"));
        let documents = include_str!("../../docs/monitoring.md");
        let rows = own.iter().filter_map(|line| line.strip_prefix("# HELP ")?.split_once(' '));
        let missing =
            rows.map(|(name, help)| format!("| `{name}` | {help} |\n")).filter(|row| !documents.contains(row));
        assert_eq!(missing.collect::<String>(), "", "in docs/monitoring.md");
        assert!(process.iter().any(|line| line.starts_with("process_resident_memory_bytes ")), "{process:#?}");
    }

    #[test]
    fn thousands_of_addresses_and_leases_are_no_flood_of_series() {
        let mut status = example();
        let (vip, lease) = (status.vips[0].clone(), status.leadership.clone().unwrap());
        let many = 0..2 * MOST;
        status.vips = many.clone().map(|number| Vip { address: number.to_string(), ..vip.clone() }).collect();
        status.other_leases = many.map(|number| Leadership { lease: number.to_string(), ..lease.clone() }).collect();
        let text = render(&status);
        let series = |name: &str| text.lines().filter(|line| line.starts_with(name)).count();
        assert_eq!((series("vipcast_virtual_ip_served{"), series("vipcast_lease_term{")), (MOST, MOST));
    }
}
