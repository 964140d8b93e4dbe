//! Estimates the worst-case VIP outage for each kind of failure from the configuration.
//!
//! The estimates assume a single failure, another healthy node that can reach an API server, and routers that accept
//! the proposed timers. The slowest peer determines the result.
//!
//! [`bgp`] and [`lan`] model the announcement modes as if only the lease timer caused a failover. `early` then applies
//! heartbeats and holdover. The daemon's timers come from [`vipcast_base`]. The constants here are allowances for
//! routers and the API.

mod bgp;
mod detection;
mod early;
mod lan;

use std::fmt;
use std::time::Duration;

pub use bgp::{advise_on_med, has_unelected_services};
pub(super) use detection::{Detection, node_detection, router_detection};
pub use early::describe_outages;

use super::{Config, Election, HealthConfig, LeaseConfig};
use vipcast_base::time::{CHECK_JITTER_PER_MILLE, DWELL, LONE_SILENCE_LIMIT};

/// Routers clear a silent peer's routes after up to twice the hold time (BIRD 2.0.12 needs 5.8 s at 3 s).
pub const ROUTER_SLACK: u32 = 2;
/// The time from lease expiry until routers use the new route: an API write, binding the VIP, and an UPDATE.
const TAKEOVER_TIME: Duration = Duration::from_millis(300);
/// The time that a router needs to switch traffic to another path.
const ROUTER_SWITCH_TIME: Duration = Duration::from_millis(100);
/// The time from the leader becoming unhealthy until the successor's route is in use: an offer and a takeover.
const HANDOVER_TIME: Duration = Duration::from_millis(600);

/// A failure of the node that serves the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Failure {
    /// SIGTERM: a restart, an upgrade, a drain.
    Stopped,
    /// SIGKILL, a crash.
    Killed,
    /// SIGSTOP: the process is frozen, but the kernel keeps running.
    Frozen,
    /// The node is isolated, with or without carrier, or powered off.
    CutOff,
    /// The uplink loses carrier, but the API is reachable.
    NoCarrier,
    /// The uplink drops all packets without losing carrier, but the API is reachable.
    UplinkSilent,
    /// The API is unreachable, but the routers are reachable.
    ApiLost,
    /// The local backend of the VIP hangs without refusing connections.
    ServerDead,
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Stopped => "vipcast stopped (SIGTERM)",
            Self::Killed => "vipcast killed",
            Self::Frozen => "vipcast frozen",
            Self::CutOff => "node isolated or powered off",
            Self::NoCarrier => "uplink carrier lost, API reachable",
            Self::UplinkSilent => "silent uplink failure, API reachable",
            Self::ApiLost => "API unreachable from the leader",
            Self::ServerDead => "API server hangs behind the VIP",
        })
    }
}

/// The worst-case duration of an outage. The order of the variants makes `Unbounded` compare as the longest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Outage {
    /// An upper bound.
    AtMost(Duration),
    /// No timer ends it.
    Unbounded,
}

impl Outage {
    fn plus(self, more: Duration) -> Self {
        match self {
            Self::AtMost(time) => Self::AtMost(time + more),
            Self::Unbounded => Self::Unbounded,
        }
    }
}

impl fmt::Display for Outage {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::AtMost(time) => f.pad(&seconds(*time)),
            Self::Unbounded => f.pad("unbounded"),
        }
    }
}

/// The estimate for one kind of failure.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) struct OutageEstimate {
    /// The failure.
    pub(crate) failure: Failure,
    /// The worst-case outage.
    pub(crate) worst: Outage,
    /// A description of the recovery.
    pub(crate) how: String,
}

impl OutageEstimate {
    fn new(failure: Failure, worst: Outage, how: impl Into<String>) -> Self {
        Self { failure, worst, how: how.into() }
    }

    /// The estimate for a leader that is stopped, which is the same with BGP and ARP.
    fn planned_handover() -> Self {
        let how = "make-before-break handover, if another vipcast node is healthy";
        Self::new(Failure::Stopped, Outage::AtMost(ROUTER_SWITCH_TIME), how)
    }
}

/// The recovery after the leader has stopped renewing `lease`.
fn describe_takeover(lease: &LeaseConfig) -> String {
    format!("another node takes the lease {} after its last renewal", seconds(lease.duration))
}

/// The estimates without heartbeats and holdover, for the applicable failures, in the order of [`Failure`]'s variants.
pub(crate) fn outages(config: &Config) -> Vec<OutageEstimate> {
    let lease = governing_lease(config);
    let has_peers = !config.bgp.peers.is_empty();
    let mut rows = match lease {
        Some(lease) if has_peers => bgp::with_election(config, lease),
        Some(lease) if config.arp.is_some() => {
            let is_balanced = !config.balancers.is_empty();
            lan::outages(lease, is_balanced)
        }
        // The outage depends on a cloud provider or an external routing daemon.
        Some(_) => return Vec::new(),
        None => bgp::without_election(config),
    };

    if config.has_control_plane() {
        let health = config.health.as_ref();
        let estimate = match lease {
            Some(_) => estimate_hung_server(health, HANDOVER_TIME, "the lease is handed to a healthy node"),
            None => estimate_hung_server(health, ROUTER_SWITCH_TIME, "its route is withdrawn"),
        };
        rows.push(estimate);
    }
    rows
}

/// The control-plane lease, or the Service lease if there are no control-plane VIPs.
fn governing_lease(config: &Config) -> Option<&LeaseConfig> {
    if config.has_control_plane() {
        return config.election.as_ref();
    }
    let services = config.services.as_ref()?;
    if services.election == Election::None { None } else { services.lease.as_ref() }
}

/// The worst-case time to detect a hung server: the longest period before each check, plus the last timeout.
pub(super) fn health_detection_time(health: &HealthConfig) -> Duration {
    let longest_period = health.period + health.period * CHECK_JITTER_PER_MILLE / 1000;
    if health.compares_servers {
        return longest_period + LONE_SILENCE_LIMIT;
    }
    // Checks never overlap, so a timeout that exceeds the period sets their pace.
    let interval = longest_period.max(health.timeout);
    let silence = interval * health.fall.saturating_sub(1) + health.timeout;
    longest_period + health.lone_silence.map_or(silence, |limit| limit.min(silence))
}

/// The estimate for a hung server behind the VIP. The `recovery` starts when the health check has failed.
fn estimate_hung_server(health: Option<&HealthConfig>, recovery_time: Duration, recovery: &str) -> OutageEstimate {
    let failure = Failure::ServerDead;
    let Some(health) = health else {
        return OutageEstimate::new(failure, Outage::Unbounded, "undetected (the health check is off)");
    };
    let HealthConfig { period, timeout, fall, .. } = health;
    let checks = if health.compares_servers {
        format!("a check gets no answer for {}", seconds(LONE_SILENCE_LIMIT))
    } else if let Some(limit) = health.lone_silence {
        format!("the checks get no answer for {}", seconds(limit))
    } else {
        format!("{fall} checks fail, one every {} for {} each", seconds(*period.max(timeout)), seconds(*timeout))
    };
    let worst = Outage::AtMost(health_detection_time(health) + recovery_time);
    OutageEstimate { failure, worst, how: format!("{checks}, then {recovery}") }
}

/// Renders the estimates and their assumptions. `has_routers` adds a note on route selection.
#[must_use]
pub(crate) fn outage_table(rows: &[OutageEstimate], has_routers: bool) -> String {
    let mut text = format!("{:38} {:>10}  {}\n", "failure", "max outage", "recovery");
    for OutageEstimate { failure, worst, how } in rows {
        text.push_str(&format!("{failure:38} {worst:>10}  {how}\n"));
    }
    text.push_str(&format!(
        "\nThese estimates assume a single failure and another healthy node. After repeated moves, an \
         unhealthy\nleader first stays for {}.",
        seconds(DWELL)
    ));
    text.push_str(if has_routers {
        " A router that peers with both nodes prefers the new leader's route by MED.\n"
    } else {
        "\n"
    });
    text
}

/// Formats seconds with up to three decimals.
pub(super) fn seconds(time: Duration) -> String {
    let millis = u32::try_from(time.as_millis()).unwrap_or(u32::MAX);
    format!("{} s", f64::from(millis) / 1000.0)
}

#[cfg(test)]
mod tests;
