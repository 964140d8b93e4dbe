//! The JSON document of `vipcast status`. Field names and values are a versioned interface. Pure.
//!
//! In those names, *fit* means healthy, *refused* means rejected, and a *mistake* is a configuration error.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use serde::{Deserialize, Serialize};

use super::causes;
use super::events::EventKind;
use super::failover::Failover;
use super::features::{Hooks, Priority};
use super::sent_attributes::SentAttributes;
use super::service_features::ServiceFeatures;
use super::timestamps::{Moment, Utc};
use vipcast_base::findings::{Finding, Severity};
use vipcast_base::time::Instant;
use vipcast_ownership::drain::DrainState;

/// The version of the document and the control protocol. It increases on incompatible changes, but not for new fields.
pub(crate) const VERSION: u32 = 1;
/// The source commit, if it was provided at build time.
pub(crate) const BUILD: &str = match option_env!("VIPCAST_COMMIT") {
    Some(commit) if !commit.is_empty() => commit,
    Some(_) | None => UNKNOWN_BUILD,
};
const UNKNOWN_BUILD: &str = "unknown";

/// The value of [`NodeStatus::build`].
pub(crate) fn known_build() -> Option<String> {
    (BUILD != UNKNOWN_BUILD).then(|| BUILD.to_owned())
}

/// The value of [`Peer::state`] for a working session.
pub(crate) const ESTABLISHED: &str = "Established";

/// The status of one node.
///
/// A field that a later release added has a default, so that the documents of older daemons can be read. The status of
/// an optional feature is omitted while the feature is off.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct NodeStatus {
    /// [`VERSION`].
    pub(crate) version: u32,
    /// The program's version.
    pub(crate) vipcast: String,
    /// The commit from which it was built. Omitted if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) build: Option<String>,
    /// This node's name.
    pub(crate) node: String,
    /// When the status was taken: RFC 3339, UTC.
    pub(crate) time: String,
    /// When the program started.
    pub(crate) started: Since,
    /// Which nodes announce the VIPs.
    pub(crate) mode: Mode,
    /// What is wrong, the most severe first. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) findings: Vec<Finding>,
    /// The findings with the severity `advice`, which readers of `findings` must not take for a problem.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) advice: Vec<Finding>,
    /// The state of the configuration.
    pub(crate) configuration: Configuration,
    /// The configured VIPs, and the Service VIPs that this node should serve.
    pub(crate) vips: Vec<Vip>,
    /// LoadBalancer Services that this node does not serve, or serves only in part. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) services: Vec<Service>,
    /// The names of the Services that no node serves, or serves in full, as far as this node knows. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) services_down: Vec<String>,
    /// Whether the process runs in a Kubernetes cluster without serving its Services. Omitted if not.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub(crate) ignores_services: bool,
    /// The codes of the reasons that `vips` and `services` give as sentences. Omitted if empty.
    #[serde(default, skip_serializing_if = "ReasonCodes::is_empty")]
    pub(crate) reason_codes: ReasonCodes,
    /// The election; `null` without one.
    pub(crate) leadership: Option<Leadership>,
    /// The elections for other leases, such as per-Service leases. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) other_leases: Vec<Leadership>,
    /// The self-reported state of the other candidates. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) other_nodes: Vec<OtherNode>,
    /// The load balancers. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) balancers: Vec<Balancer>,
    /// The node's health.
    #[serde(rename = "fitness")]
    pub(crate) health: HealthReport,
    /// The drain state.
    pub(crate) drain: Drain,
    /// The differences in the other nodes' settings because of which a drain would lose addresses. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) drain_losses: Vec<String>,
    /// Why `findings` may lack the Services that the drain has left without a node. Omitted if it has them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) drain_check: Option<DrainCheck>,
    /// The BGP peers.
    pub(crate) peers: Vec<Peer>,
    /// The attributes of the routes that the peers were sent. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) sent_attributes: Vec<SentAttributes>,
    /// The last events, oldest first.
    pub(crate) events: Vec<Event>,
    /// The number of events since startup, by kind.
    #[serde(default)]
    pub(crate) event_counts: BTreeMap<EventKind, u64>,
    /// The number of failed netlink requests.
    #[serde(default)]
    pub(crate) netlink_failures: u64,
    /// Early takeover and holdover. Omitted without an election.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) failover: Option<Failover>,
    /// This node's priority for the control-plane VIP.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) priority: Option<Priority>,
    /// The gain and loss hooks.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) hooks: Option<Hooks>,
    /// The ConfigMap with the address pools, as `NAMESPACE/NAME`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) pool: Option<String>,
    /// The usage of the address pools. Omitted if empty.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) pools: Vec<Pool>,
    /// The namespace of the MetalLB objects from which Services are served.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) metallb_namespace: Option<String>,
    /// The VIPs for which this node advertises standby routes, without owning them.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) standby: Vec<String>,
    /// Egress, VLANs and conntrack flushes.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) service_features: Option<ServiceFeatures>,
    /// Present if the client had no valid key, so that the document names no Service, namespace or pool.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) names_hidden: Option<NamesHidden>,
}

/// Where the key to the whole status is.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct NamesHidden {
    /// The namespace of the Lease with the key.
    pub(crate) lease_namespace: String,
}

/// The state of the search for the nodes that serve a drained node's Services.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum DrainCheck {
    Pending,
    Failed,
}

/// The reasons on which other programs act.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct ReasonCodes {
    /// The addresses that another node owns, by that node.
    pub(crate) owned_by: BTreeMap<String, BTreeSet<String>>,
    /// The addresses that are still bound although nothing requests them.
    pub(crate) leftover: BTreeSet<String>,
    /// The Services that do not get an address which they request.
    pub(crate) address_rejected: BTreeSet<String>,
}

impl ReasonCodes {
    pub(crate) fn is_empty(&self) -> bool {
        *self == Self::default()
    }
}

/// The usage of one address family of a pool.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Pool {
    pub(crate) name: String,
    /// 4 or 6.
    pub(crate) ip_version: u8,
    /// The number of addresses that Services have.
    pub(crate) assigned: u64,
    /// The number of addresses, which is at least 1. A larger pool has `u64::MAX`.
    pub(crate) size: u64,
}

impl NodeStatus {
    /// The most severe finding in one line, or `None` if nothing is wrong.
    pub(crate) fn headline(&self) -> Option<(Severity, String)> {
        let causes = causes::of_node(&self.findings);
        let (first, others) = causes.split_first()?;
        let more = if others.is_empty() { String::new() } else { format!(" (and {} more)", others.len()) };
        Some((first.severity, format!("{}: {}{more}", first.finding.object, first.finding.cause)))
    }

    /// Whether the node is ready. A drained node counts as ready, because waiting for it would never end.
    pub(crate) fn is_ready(&self) -> bool {
        use health_state::{DRAINED, HEALTHY, SERVICES_ONLY, UNCHECKED};
        matches!(self.health.state.as_str(), HEALTHY | UNCHECKED | SERVICES_ONLY | DRAINED)
    }

    /// Why the node is not ready, or `None` if it is.
    pub(crate) fn unready_reason(&self) -> Option<String> {
        if self.is_ready() { None } else { Some(self.unready_message()) }
    }

    /// A message that explains why the node is not ready.
    pub(crate) fn unready_message(&self) -> String {
        let reason = self.health.reason.as_deref().map(|reason| format!(": {reason}")).unwrap_or_default();
        format!("{} is not ready (state: {}){reason}", self.node, state_label(&self.health.state))
    }
}

/// The values of [`HealthReport::state`] that the status sets or tests.
pub(crate) mod health_state {
    pub(crate) const WAITING: &str = "waiting";
    pub(crate) const UNCHECKED: &str = "unchecked";
    pub(crate) const HEALTHY: &str = "fit";
    pub(crate) const DEGRADED: &str = "unheard";
    pub(crate) const UNHEALTHY: &str = "unfit";
    pub(crate) const SERVICES_ONLY: &str = "services-only";
    pub(crate) const DRAINED: &str = "drained";
}

/// The term that text output uses for a value of [`HealthReport::state`].
pub(crate) fn state_label(state: &str) -> &str {
    match state {
        health_state::HEALTHY => "healthy",
        health_state::UNHEALTHY => "unhealthy",
        health_state::DEGRADED => "degraded",
        other => other,
    }
}

/// The self-reported state of another node.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct OtherNode {
    /// Its name.
    pub(crate) node: String,
    /// As in [`HealthReport::state`].
    pub(crate) state: String,
    /// Why the node is unhealthy, if it is.
    pub(crate) reason: Option<String>,
    /// The URL of its status page.
    pub(crate) page: Option<String>,
}

/// A load balancer.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Balancer {
    /// The listening port.
    pub(crate) port: u16,
    /// The backends.
    pub(crate) servers: Vec<BalancerServer>,
}

/// A load balancer backend.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct BalancerServer {
    /// `HOST:PORT`.
    pub(crate) address: String,
    /// Whether the backend receives new connections.
    pub(crate) ready: bool,
    /// The last health check error, if the backend is not ready.
    pub(crate) reason: Option<String>,
    /// The number of open connections.
    pub(crate) open: u64,
    /// The total number of connections.
    pub(crate) total: u64,
    /// The number of failed connection attempts.
    pub(crate) failures: u64,
}

/// A moment in the past.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Since {
    /// RFC 3339, UTC, derived from the current wall-clock time.
    pub(crate) time: String,
    /// The elapsed time on the monotonic clock.
    pub(crate) seconds_ago: f64,
}

impl Since {
    /// The moment `at`.
    #[must_use]
    pub(crate) fn new(at: Instant, moment: &Moment) -> Self {
        Self { time: Utc(moment.wall_at(at)).to_string(), seconds_ago: seconds(moment.now - at) }
    }
}

/// Converts to seconds with millisecond precision.
#[must_use]
pub(crate) fn seconds(duration: Duration) -> f64 {
    Duration::from_millis(u64::try_from(duration.as_millis()).unwrap_or(u64::MAX)).as_secs_f64()
}

/// Which nodes announce the VIPs.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Mode {
    /// The holder of the lease.
    #[default]
    Lease,
    /// Every node.
    Anycast,
}

/// The running configuration and any changes that were not applied.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Configuration {
    /// When the running configuration last changed.
    pub(crate) since: Since,
    /// The latest configuration from flags, file and providers, if it was rejected.
    pub(crate) refused: Option<RejectedConfig>,
    /// The changed settings that require a restart.
    pub(crate) needs_restart: Vec<String>,
}

/// A rejected configuration.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct RejectedConfig {
    /// When it was rejected.
    pub(crate) since: Since,
    /// All validation errors.
    pub(crate) mistakes: Vec<String>,
}

/// One virtual IP.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Vip {
    /// The IP address.
    pub(crate) address: String,
    /// The Services that use the VIP. Omitted for a control-plane VIP.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub(crate) services: Vec<String>,
    /// Whether this node should currently announce the VIP.
    pub(crate) wanted: bool,
    /// Whether it is bound here.
    pub(crate) bound: bool,
    /// Where the VIP is announced: BGP peers, "LAN of INTERFACE" or "table NUMBER".
    pub(crate) announced_to: Vec<Announced>,
    /// The peers that may not have received the withdrawal yet.
    pub(crate) withdrawing_from: Vec<String>,
    /// Why the VIP is not fully announced, or which other host owns it. `null` if there is nothing to report.
    pub(crate) why_not: Option<String>,
}

impl Vip {
    /// Whether this node should announce the VIP but has not fully done so.
    #[must_use]
    pub(crate) const fn is_incomplete(&self) -> bool {
        self.wanted && self.why_not.is_some()
    }

    /// Whether this node serves the VIP. An Elastic IP is served without an entry in `announced_to`.
    #[must_use]
    pub(crate) const fn is_served(&self) -> bool {
        !self.announced_to.is_empty() || (self.wanted && self.why_not.is_none())
    }
}

/// One Service.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Service {
    /// Namespace and name.
    pub(crate) name: String,
    /// The Service's addresses.
    pub(crate) addresses: Vec<String>,
    /// Why this node does not serve the Service. `null` if it does, or would as the leader.
    pub(crate) why_not: Option<String>,
    /// One message for each rejected address or setting.
    pub(crate) refused: Vec<String>,
}

/// A recipient of an announcement.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Announced {
    /// As in [`Peer::peer`].
    pub(crate) peer: String,
    /// Since when the VIP has been announced continuously.
    pub(crate) since: Since,
}

/// This node's view of an election.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Leadership {
    /// Namespace and name of the Lease.
    pub(crate) lease: String,
    /// This node's role.
    pub(crate) role: Role,
    /// The leader. `null` if the lease is vacant or its holder is unknown.
    pub(crate) holder: Option<String>,
    /// The term, if this node is the leader.
    pub(crate) term: Option<u64>,
    /// The time until this node, as leader or standby, stops announcing unless the lease is renewed.
    pub(crate) seconds_left: Option<f64>,
    /// When the role or the holder last changed.
    pub(crate) since: Since,
    /// The previous holder, if this process observed one.
    pub(crate) last_holder: Option<LastHolder>,
    /// The healthy candidates other than this node and the holder, most preferred first.
    pub(crate) fit_others: Vec<String>,
    /// A description of the handover in progress.
    pub(crate) handover: Option<String>,
    /// The last renewal, if this node is the leader.
    #[serde(default)]
    pub(crate) renewed: Option<Since>,
    /// The number of leader changes that this process has observed.
    #[serde(default)]
    pub(crate) changes: u64,
    /// The number of handovers that this node accepted.
    #[serde(default)]
    pub(crate) handovers: u64,
}

/// A node's role in the election.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub(crate) enum Role {
    /// The leader, which announces the VIPs.
    Holder,
    /// A node that announces nothing.
    Follower,
    /// A node that advertises less preferred routes than the leader.
    Standby,
    /// It announces nothing because another process on this node uses its name.
    Twin,
}

/// A former holder.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct LastHolder {
    /// Its name.
    pub(crate) node: String,
    /// Whether routers prefer later holders' routes over this one's. True for vipcast, false for others such as
    /// kube-vip.
    pub(crate) fenced: bool,
}

/// The node's health, which decides whether it should announce.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct HealthReport {
    /// One of:
    ///
    /// - `waiting`: not started (see `reason`), or not yet voting in the member election
    /// - `unchecked`: no health check is configured
    /// - `unknown`: not checked yet
    /// - `starting`: healthy, but no router has connected yet
    /// - `fit`: healthy
    /// - `unheard`: degraded, so any healthy node is preferred
    /// - `unfit`: unhealthy
    /// - `services-only`: healthy for Services but not for the control plane, like a worker node
    /// - `drained`: taken out of service
    pub(crate) state: String,
    /// When the state last changed.
    pub(crate) since: Since,
    /// Why the node is unhealthy, followed by any problem with its leases.
    pub(crate) reason: Option<String>,
    /// The last failed check, if there was one.
    pub(crate) last_error: Option<TimedMessage>,
}

/// The node's drain state.
#[derive(Clone, Debug, Default, PartialEq, Serialize, Deserialize)]
pub(crate) struct Drain {
    /// Whether a drain is requested.
    pub(crate) drained: bool,
    /// Whether `vipcast drain` requested it.
    pub(crate) by_hand: bool,
    /// Whether the manual drain survives a restart.
    pub(crate) persistent: bool,
    /// Whether a cordon requested it.
    pub(crate) cordoned: bool,
    /// When the drain was requested.
    pub(crate) since: Option<Since>,
    /// Whether all VIPs are withdrawn and unbound.
    pub(crate) done: bool,
}

impl Drain {
    pub(crate) fn new(drains: &DrainState, done: bool, moment: &Moment) -> Self {
        Self {
            drained: drains.is_wanted(),
            by_hand: drains.manual.is_some(),
            persistent: drains.manual.is_some_and(|manual| manual.persistent),
            cordoned: drains.cordoned,
            since: drains.since.map(|since| Since::new(since, moment)),
            done,
        }
    }
}

/// One peer.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Peer {
    /// Address or interface, and port.
    pub(crate) peer: String,
    /// The configured description.
    pub(crate) description: Option<String>,
    /// The peer's AS: as configured, or else as in its last session. Omitted if unknown.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) peer_as: Option<u32>,
    /// This node's AS in the session. Omitted for a peer that is being removed.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub(crate) local_as: Option<u32>,
    /// The discovered router address of an unnumbered peer.
    pub(crate) router: Option<String>,
    /// The session state (RFC 4271 §8.2.2).
    pub(crate) state: String,
    /// When the state last changed.
    pub(crate) since: Since,
    /// The local end of the connection.
    pub(crate) local: Option<String>,
    /// The number of times that the session was established.
    pub(crate) times_up: u64,
    /// The negotiated hold time; 0 disables the timer. `null` if the session is down.
    pub(crate) hold_time_seconds: Option<u64>,
    /// The BFD session, if enabled.
    pub(crate) bfd: Option<Bfd>,
    /// Why the last attempt or session failed.
    pub(crate) last_error: Option<String>,
    /// Why the last established session ended.
    pub(crate) last_down: Option<TimedMessage>,
    /// The last NOTIFICATION sent.
    pub(crate) last_sent: Option<TimedMessage>,
    /// The last NOTIFICATION received.
    pub(crate) last_received: Option<TimedMessage>,
    /// The routes advertised to the peer.
    pub(crate) announced: Vec<String>,
    /// The desired routes that cannot be advertised to the peer.
    pub(crate) unsendable: Vec<Unsendable>,
    /// When the last message was received.
    #[serde(default)]
    pub(crate) heard: Option<Since>,
    /// Message counts across all sessions, by type.
    #[serde(default)]
    pub(crate) messages: Counts,
    /// NOTIFICATION counts, by code and subcode.
    #[serde(default)]
    pub(crate) notifications: Counts,
}

impl Peer {
    /// Whether the BGP session is up.
    pub(crate) fn is_established(&self) -> bool {
        self.state == ESTABLISHED
    }
}

/// Message counters.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Counts {
    /// Messages sent to the peer.
    pub(crate) sent: BTreeMap<String, u64>,
    /// Messages received from the peer.
    pub(crate) received: BTreeMap<String, u64>,
}

/// A BFD session.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Bfd {
    /// The session state (RFC 5880 §6.2).
    pub(crate) state: String,
    /// When the state last changed.
    pub(crate) since: Since,
    /// The detection time. `null` if no packets are being received.
    pub(crate) detection_ms: Option<f64>,
    /// The number of path failures.
    pub(crate) failures: u64,
    /// The reason for the last failure.
    pub(crate) last_failure: Option<String>,
    /// The current send or receive error, if any.
    pub(crate) trouble: Option<String>,
}

/// A timestamped message.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct TimedMessage {
    /// The timestamp.
    pub(crate) at: Since,
    /// The message.
    pub(crate) text: String,
}

/// A route that is not sent.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub(crate) struct Unsendable {
    /// The route.
    pub(crate) route: String,
    /// The reason.
    pub(crate) why: String,
}

/// An entry in the event history.
#[derive(Clone, Debug, PartialEq, Serialize, Deserialize)]
pub(crate) struct Event {
    /// When the event occurred.
    pub(crate) at: Since,
    /// The category.
    pub(crate) kind: EventKind,
    /// The message.
    pub(crate) text: String,
}

#[cfg(test)]
pub(crate) mod tests {
    use super::*;

    /// A document as the first release wrote it, with a value in each field.
    pub(crate) fn example() -> NodeStatus {
        serde_json::from_str(include_str!("example.json")).unwrap()
    }

    /// Other programs read this format, so a change to example.json can break them.
    #[test]
    fn the_example_document_round_trips() {
        let written = serde_json::to_string_pretty(&example()).unwrap() + "\n";
        assert_eq!(written, include_str!("example.json"));
    }

    #[test]
    fn a_moment_has_a_time_and_an_age_in_milliseconds() {
        let now = Instant::from_boot(Duration::from_micros(50_000_900));
        let moment = Moment { now, wall: Duration::from_micros(1_795_277_454_000_900) };
        let since = Since::new(Instant::from_boot(Duration::from_millis(48_500)), &moment);
        assert_eq!(since, Since { time: "2026-11-21T16:10:52.500Z".to_owned(), seconds_ago: 1.5 });
    }
}
