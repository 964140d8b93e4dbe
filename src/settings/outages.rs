//! Estimates the worst-case VIP outage for each kind of failure from the configuration.
//!
//! The estimates assume a single failure, another healthy node that can reach an API server, and routers that accept
//! the proposed timers. The slowest peer determines the result.

#[cfg(feature = "daemon")]
mod early;
mod lan;

use std::fmt;
use std::time::Duration;

#[cfg(feature = "daemon")]
pub(crate) use early::describe_outages;

use super::{Config, Election, HealthConfig, LeaseConfig, PeerSettings};
use crate::base::vip::WITHDRAW_LEAD;

/// Routers clear a silent peer's routes after up to twice the hold time (BIRD 2.0.12 needs 5.8 s at 3 s).
pub const ROUTER_SLACK: u32 = 2;
/// This node ends a silent session after exactly the hold time.
const LOCAL_SLACK: u32 = 1;
/// The time from lease expiry until routers use the new route: an API write, binding the VIP, and an UPDATE.
const TAKEOVER: Duration = Duration::from_millis(300);
/// The time that a router needs to switch traffic to another path.
const ROUTER_SWITCH: Duration = Duration::from_millis(100);
/// The time from the leader becoming unhealthy until the successor's route is in use: an offer and a takeover.
const HANDOVER: Duration = Duration::from_millis(600);
/// How long a lost session is tolerated while the link has carrier.
const SESSION_GRACE: Duration = Duration::from_secs(1);
const STANDBY_RECOVERY: &str = "routers switch to a standby route";

/// A failure of the node that serves the VIP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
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

/// The worst-case duration of an outage.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outage {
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
pub struct OutageEstimate {
    /// The failure.
    pub failure: Failure,
    /// The worst-case outage.
    pub worst: Outage,
    /// A description of the recovery.
    pub how: String,
}

/// The time and mechanism for detecting a failed path.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Detection {
    pub after: Outage,
    pub by: String,
}

/// How a router detects the failure of this node.
pub(super) fn router_detection(peer: &PeerSettings, hold: Duration) -> Detection {
    let bfd = peer.bfd.map(|bfd| bfd_detection(bfd.tx, bfd.multiplier));
    fastest(bfd, hold_detection(hold, ROUTER_SLACK))
}

/// How this node detects a failed path, assuming that the router's BFD uses the local receive interval and multiplier.
pub(super) fn node_detection(peer: &PeerSettings, hold: Duration) -> Detection {
    let bfd = peer.bfd.map(|bfd| bfd_detection(bfd.rx, bfd.multiplier));
    fastest(bfd, hold_detection(hold, LOCAL_SLACK))
}

fn bfd_detection(interval: Duration, multiplier: u8) -> Detection {
    let by = format!("BFD ({multiplier} x {})", seconds(interval));
    Detection { after: Outage::AtMost(interval * u32::from(multiplier)), by }
}

fn hold_detection(hold: Duration, slack: u32) -> Detection {
    if hold.is_zero() {
        return Detection { after: Outage::Unbounded, by: "nothing (hold time 0, no BFD)".to_owned() };
    }
    let times = if slack == LOCAL_SLACK { "" } else { "twice " };
    Detection { after: Outage::AtMost(hold * slack), by: format!("{times}the hold time of {}", seconds(hold)) }
}

fn fastest(bfd: Option<Detection>, hold_timer: Detection) -> Detection {
    match bfd {
        Some(bfd) if bfd.after < hold_timer.after => bfd,
        _ => hold_timer,
    }
}

/// Whether this peer prefers a new leader's route over a stale one, for every VIP.
fn is_fenced(config: &Config, peer: &PeerSettings) -> bool {
    let mut has_fixed_med = false;
    let mut has_fixed_local_pref = false;
    for attributes in config.vip_attributes.values().chain([&peer.attributes]) {
        has_fixed_med |= attributes.med.is_some();
        has_fixed_local_pref |= attributes.local_pref.is_some();
    }
    if !has_fixed_med {
        return true;
    }

    // iBGP also has an increasing LOCAL_PREF, but no prepending.
    let is_ibgp = peer.asn == Some(config.bgp.local_as);
    if is_ibgp { !has_fixed_local_pref } else { config.bgp.as_path_fence.is_some() }
}

/// The estimates without heartbeats and holdover, for the applicable failures, in the order of [`Failure`]'s variants.
pub(crate) fn outages(config: &Config) -> Vec<OutageEstimate> {
    let hold = config.bgp.hold_time;
    let routers: Vec<Router> = config.bgp.peers.iter().map(|peer| Router::new(config, peer)).collect();
    // The leader hands over only when its last session is down. `None` without BGP peers.
    let detections = config.bgp.peers.iter().map(|peer| node_detection(peer, hold));
    let local_detection = detections.max_by_key(|detection| detection.after);

    let lease = lease(config);
    let mut rows = match (lease, local_detection) {
        (Some(lease), Some(local_detection)) => {
            ElectedBgp { lease, local_detection, standby: config.bgp.standby, routers }.outages()
        }
        (Some(lease), None) if config.arp.is_some() => {
            let is_balanced = !config.balancers.is_empty();
            lan::outages(lease, is_balanced)
        }
        // The outage depends on a cloud provider or an external routing daemon.
        (Some(_), None) => return Vec::new(),
        (None, _) => without_election(config, &routers),
    };

    if has_control_plane(config) {
        let health = config.health.as_ref();
        rows.push(match lease {
            Some(_) => server_dead(health, HANDOVER, "the lease is handed to a healthy node"),
            None => server_dead(health, ROUTER_SWITCH, "its route is withdrawn"),
        });
    }
    rows
}

/// The control-plane lease, or the Service lease if there are no control-plane VIPs.
fn lease(config: &Config) -> Option<&LeaseConfig> {
    if has_control_plane(config) {
        return config.election.as_ref();
    }
    let services = config.services.as_ref()?;
    if services.election == Election::None { None } else { services.lease.as_ref() }
}

/// Whether there is a control-plane VIP, including one whose name is not resolved yet.
fn has_control_plane(config: &Config) -> bool {
    !config.vips.is_empty() || config.names.is_some()
}

/// The worst-case time to detect a hung server: up to 1.1 periods before each check, plus the timeout of the last one.
pub(super) fn health_detection_time(health: &HealthConfig) -> Duration {
    const JITTER_PERCENT: u32 = 110;
    let longest_period = health.period * JITTER_PERCENT / 100;
    longest_period * health.fall + health.timeout
}

fn server_dead(health: Option<&HealthConfig>, recovery_time: Duration, recovery: &str) -> OutageEstimate {
    let failure = Failure::ServerDead;
    let Some(health) = health else {
        return OutageEstimate {
            failure,
            worst: Outage::Unbounded,
            how: "undetected (the health check is off)".to_owned(),
        };
    };
    let HealthConfig { period, timeout, fall, .. } = health;
    let checks = format!("{fall} checks fail, one every {} for {} each", seconds(*period), seconds(*timeout));
    let worst = Outage::AtMost(health_detection_time(health) + recovery_time);
    OutageEstimate { failure, worst, how: format!("{checks}, then {recovery}") }
}

/// How a peer handles a stale route.
struct Router {
    name: String,
    is_fenced: bool,
    detection: Detection,
}

impl Router {
    fn new(config: &Config, peer: &PeerSettings) -> Self {
        Self {
            name: peer.name(),
            is_fenced: is_fenced(config, peer),
            detection: router_detection(peer, config.bgp.hold_time),
        }
    }

    /// The time until the router drops the stale route on its own.
    fn stale_route_time(&self) -> Outage {
        self.detection.after.plus(ROUTER_SWITCH)
    }
}

fn without_election(config: &Config, routers: &[Router]) -> Vec<OutageEstimate> {
    match routers.iter().max_by_key(|router| router.detection.after) {
        Some(slowest) => anycast(slowest),
        None if config.table.is_some() => table_mode(),
        None => Vec::new(),
    }
}

/// Routing-table mode: the node's BGP daemon keeps advertising a route whether or not vipcast is running.
fn table_mode() -> Vec<OutageEstimate> {
    let how = "its route stays, even if the backend fails, until vipcast restarts";
    let row = |failure| OutageEstimate { failure, worst: Outage::Unbounded, how: how.to_owned() };
    vec![row(Failure::Killed), row(Failure::Frozen)]
}

/// BGP without an election: every node advertises, so an outage ends when the routers drop the stale route.
fn anycast(slowest: &Router) -> Vec<OutageEstimate> {
    let detected = format!("routers detect it by {} and use the other nodes", slowest.detection.by);
    let at_once = "routers use the other nodes";
    let silent = slowest.stale_route_time();
    let row = |failure, worst, how: &str| OutageEstimate { failure, worst, how: how.to_owned() };
    vec![
        row(Failure::Stopped, Outage::AtMost(ROUTER_SWITCH), "withdrawn while the address still answers"),
        row(Failure::Killed, Outage::AtMost(ROUTER_SWITCH), &format!("its sessions close immediately; {at_once}")),
        row(Failure::Frozen, silent, &detected),
        row(Failure::CutOff, silent, &detected),
        row(Failure::NoCarrier, silent, &detected),
        row(Failure::UplinkSilent, silent, &detected),
    ]
}

/// The model for BGP with leader election and optional standby routes.
struct ElectedBgp<'a> {
    lease: &'a LeaseConfig,
    /// How the leader detects that it has lost all sessions.
    local_detection: Detection,
    standby: bool,
    routers: Vec<Router>,
}

impl ElectedBgp<'_> {
    fn outages(&self) -> Vec<OutageEstimate> {
        let expiry = Outage::AtMost(self.lease.duration + TAKEOVER);
        let takeover = format!("another node takes the lease {} after its last renewal", seconds(self.lease.duration));
        let silent_uplink = self.local_detection.after.plus(SESSION_GRACE + HANDOVER);
        let handover = "the lease is handed to a node with a BGP session";
        let stopped = OutageEstimate {
            failure: Failure::Stopped,
            worst: Outage::AtMost(ROUTER_SWITCH),
            how: "make-before-break handover, if another vipcast node is healthy".to_owned(),
        };
        let detected = format!("detected by {}, then {handover}", self.local_detection.by);

        vec![
            stopped,
            self.killed(expiry, &takeover),
            self.stale(Failure::Frozen, expiry, &takeover),
            self.stale(Failure::CutOff, expiry, &takeover),
            self.stale(Failure::NoCarrier, Outage::AtMost(HANDOVER), handover),
            self.stale(Failure::UplinkSilent, silent_uplink, &detected),
            self.api_lost(&takeover),
        ]
    }

    fn killed(&self, expiry: Outage, takeover: &str) -> OutageEstimate {
        let worst = if self.standby { Outage::AtMost(ROUTER_SWITCH) } else { expiry };
        let recovery = if self.standby { STANDBY_RECOVERY } else { takeover };
        OutageEstimate { failure: Failure::Killed, worst, how: format!("its sessions close immediately; {recovery}") }
    }

    fn api_lost(&self, takeover: &str) -> OutageEstimate {
        let valid_for = self.lease.entitlement(Duration::ZERO);
        let until_takeover = self.lease.duration.saturating_sub(valid_for) + WITHDRAW_LEAD + TAKEOVER;
        let worst = if self.standby { ROUTER_SWITCH } else { until_takeover };
        let recovery = if self.standby { STANDBY_RECOVERY } else { takeover };
        let how = format!("it withdraws {} after its last renewal; {recovery}", seconds(valid_for));
        OutageEstimate { failure: Failure::ApiLost, worst: Outage::AtMost(worst), how }
    }

    /// The estimate for a failure that leaves a stale route, at the slowest router.
    fn stale(&self, failure: Failure, worst: Outage, how: &str) -> OutageEstimate {
        let takeover = OutageEstimate { failure, worst, how: how.to_owned() };
        let estimates = self.routers.iter().map(|router| self.at_router(router, &takeover));
        estimates.max_by_key(|estimate| estimate.worst).unwrap_or(takeover)
    }

    /// The outage at one router, given the time that the successor needs to take over.
    fn at_router(&self, router: &Router, takeover: &OutageEstimate) -> OutageEstimate {
        let Router { name, is_fenced, detection } = router;
        let mut estimate = takeover.clone();
        if *is_fenced {
            estimate.how += "; its route is preferred over the stale one";
        } else {
            estimate.worst = estimate.worst.max(router.stale_route_time());
            estimate.how +=
                &format!("; {name} has a fixed MED and keeps the stale route until {} clears it", detection.by);
        }

        // A standby route is already installed, so the router need not wait for the takeover.
        if self.standby && router.stale_route_time() <= estimate.worst {
            estimate.worst = router.stale_route_time();
            estimate.how = format!("routers detect it by {} and switch to a standby route", detection.by);
        }
        estimate
    }
}

/// Renders the estimates and their assumptions. `has_routers` adds a note on route selection.
#[must_use]
pub fn outage_table(rows: &[OutageEstimate], has_routers: bool) -> String {
    let mut text = format!("{:38} {:>10}  {}\n", "failure", "max outage", "recovery");
    for OutageEstimate { failure, worst, how } in rows {
        text.push_str(&format!("{failure:38} {worst:>10}  {how}\n"));
    }
    text.push_str(
        "\nThese estimates assume a single failure and another healthy node. After repeated moves, an \
         unhealthy\nleader first stays for 10 s.",
    );
    text.push_str(if has_routers {
        " A router that peers with both nodes prefers the new leader's route by MED.\nIf the nodes or their \
             routers are in different ASes (a leaf per rack), the AS-path fence turns on. With\n--bgpASPathFence \
             off, the stale route then stays until its own router detects the failure.\n"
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
