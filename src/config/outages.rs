//! Estimates the worst-case VIP outage for each kind of failure from the configuration.
//!
//! Each figure is for one failure at a time, with another node that is fit and an API server that answers it, and for
//! routers that take the timers offered. Of several peers the one that is slowest counts.

mod lan;

use std::fmt;
use std::time::Duration;

use super::{Config, Election, HealthConfig, LeaseConfig, PeerSettings};

/// Routers clear a silent peer's routes after up to twice the hold time (BIRD 2.0.12 needs 5.8 s at 3 s).
pub const ROUTER_SLACK: u32 = 2;
/// From when a node may take the lease to the router's use of its route: a write to the API, an address, an UPDATE.
const TAKE_OVER: Duration = Duration::from_millis(300);
/// What a router takes to turn to another path, and the client's packets with it.
const TURN: Duration = Duration::from_millis(100);
/// From when a holder is not fit to the successor's route: an offer, a take-over.
const HAND_OVER: Duration = Duration::from_millis(600);
/// How long a session may be lost before that counts, where the carrier is there.
const BLIP: Duration = Duration::from_secs(1);
/// How long before its entitlement ends a holder that is not renewed withdraws.
const WITHDRAWN_BEFORE: Duration = Duration::from_millis(250);

/// What may happen to the node that serves the virtual IP.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Failure {
    /// SIGTERM: a restart, an upgrade, a drain.
    Stopped,
    /// SIGKILL, a crash.
    Killed,
    /// SIGSTOP: the process stands still, its kernel goes on.
    Frozen,
    /// No packet gets in or out, with carrier or without; no power.
    CutOff,
    /// The uplink has lost its carrier; the API is in reach.
    NoCarrier,
    /// The uplink passes no packets and keeps its carrier; the API is in reach.
    UplinkSilent,
    /// The API is out of its reach, the routers are not.
    ApiLost,
    /// What stands behind the virtual IP on this node does not answer any more, not even with a refusal.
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

/// How long the virtual IP is silent at worst.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Outage {
    /// At most so long.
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

/// One failure and what follows.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct OutageEstimate {
    /// What happens.
    pub failure: Failure,
    /// The longest silence.
    pub worst: Outage,
    /// How it ends, in one sentence.
    pub how: String,
}

/// Who notices a dead path by what, and after how long.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Notice {
    pub after: Outage,
    pub by: String,
}

/// How a router notices that we are gone.
pub(super) fn by_router(peer: &PeerSettings, hold: Duration) -> Notice {
    let bfd = peer.bfd.map(|bfd| (bfd.tx, bfd.multiplier));
    notice(bfd, hold, ROUTER_SLACK)
}

/// How we notice that a router does not hear us, where it sends BFD packets as often as we take them and as many may
/// be lost as of ours.
pub(super) fn by_us(peer: &PeerSettings, hold: Duration) -> Notice {
    let bfd = peer.bfd.map(|bfd| (bfd.rx, bfd.multiplier));
    notice(bfd, hold, 1)
}

fn notice(bfd: Option<(Duration, u8)>, hold: Duration, slack: u32) -> Notice {
    let timer = (!hold.is_zero()).then_some(hold * slack);
    let bfd = bfd.map(|(interval, multiplier)| (interval * u32::from(multiplier), interval, multiplier));
    match (bfd, timer) {
        (Some((after, interval, multiplier)), timer) if timer.is_none_or(|timer| after < timer) => {
            let by = format!("BFD ({multiplier} x {})", seconds(interval));
            Notice { after: Outage::AtMost(after), by }
        }
        (_, Some(after)) => {
            let times = if slack == 1 { "" } else { "twice " };
            Notice { after: Outage::AtMost(after), by: format!("{times}the hold time of {}", seconds(hold)) }
        }
        (_, None) => Notice { after: Outage::Unbounded, by: "nothing (hold time 0, no BFD)".to_owned() },
    }
}

/// Whether a later holder's route beats an earlier one's at this peer, of every virtual IP.
fn is_fenced(config: &Config, peer: &PeerSettings) -> bool {
    let given = || config.vip_attributes.values().chain([&peer.attributes]);
    let med = given().any(|attributes| attributes.med.is_some());
    let local_pref = given().any(|attributes| attributes.local_pref.is_some());
    // Inside an AS LOCAL_PREF rises as well, and nothing is prepended.
    match peer.asn == Some(config.bgp.local_as) {
        true => !med || !local_pref,
        false => !med || config.bgp.as_path_fence.is_some(),
    }
}

/// What happens when, in the order of [`Failure`]'s variants; only those that can happen.
#[must_use]
pub fn outages(config: &Config) -> Vec<OutageEstimate> {
    let hold = config.bgp.hold_time;
    let router = |peer: &PeerSettings| Router {
        name: peer.name(),
        is_fenced: is_fenced(config, peer),
        notice: by_router(peer, hold),
    };
    let routers: Vec<Router> = config.bgp.peers.iter().map(router).collect();
    let ours = config.bgp.peers.iter().map(|peer| by_us(peer, hold)).max_by_key(|notice| notice.after);
    let lease = lease(config);
    let mut rows = match (lease, ours) {
        (Some(lease), Some(ours)) => Holder { lease, ours, standby: config.bgp.standby, routers }.outages(),
        (None, None) if config.table.is_some() => of_table(),
        (None, _) => routers.iter().max_by_key(|router| router.notice.after).map(anycast).unwrap_or_default(),
        (Some(lease), None) if config.arp.is_some() => lan::outages(lease, !config.balancers.is_empty()),
        // It hangs on who takes up what this node says: a cloud, or another program.
        (Some(_), None) => return Vec::new(),
    };
    if has_control_plane(config) {
        let (more, then) = match lease {
            Some(_) => (HAND_OVER, "the lease is handed to a healthy node"),
            None => (TURN, "its route is withdrawn"),
        };
        rows.push(server_dead(config.health.as_ref(), more, then));
    }
    rows
}

/// By which the control plane's virtual IPs have a node; where there are none, those of Services.
fn lease(config: &Config) -> Option<&LeaseConfig> {
    let of_services = config.services.as_ref().filter(|services| services.election != Election::None);
    match has_control_plane(config) {
        true => config.election.as_ref(),
        false => of_services?.lease.as_ref(),
    }
}

/// Whether there is a control-plane VIP, including one whose name is not resolved yet.
fn has_control_plane(config: &Config) -> bool {
    !config.vips.is_empty() || config.names.is_some()
}

/// How long it takes at most to find out that a server does not answer: checks come after up to 1.1 periods, the first
/// of them begins up to so long after the failure, and the last one takes its time.
pub(super) fn by_check(health: &HealthConfig) -> Duration {
    health.period * 11 / 10 * health.fall + health.timeout
}

fn server_dead(health: Option<&HealthConfig>, more: Duration, then: &str) -> OutageEstimate {
    let (worst, how) = match health {
        None => (Outage::Unbounded, "undetected (the health check is off)".to_owned()),
        Some(health) => {
            let HealthConfig { period, timeout, fall, .. } = health;
            let checks = format!("{fall} checks fail, one every {} for {} each", seconds(*period), seconds(*timeout));
            (Outage::AtMost(by_check(health) + more), format!("{checks}, then {then}"))
        }
    };
    OutageEstimate { failure: Failure::ServerDead, worst, how }
}

/// A peer, as far as it is asked to leave a dead route.
struct Router {
    name: String,
    is_fenced: bool,
    notice: Notice,
}

impl Router {
    /// When it is rid of the dead route by itself.
    fn alone(&self) -> Outage {
        self.notice.after.plus(TURN)
    }
}

/// A BGP daemon on the node announces what is in the table, whoever put it there.
fn of_table() -> Vec<OutageEstimate> {
    let how = "its route stays, even if the backend fails, until vipcast restarts";
    let row = |failure| OutageEstimate { failure, worst: Outage::Unbounded, how: how.to_owned() };
    vec![row(Failure::Killed), row(Failure::Frozen)]
}

fn anycast(slowest: &Router) -> Vec<OutageEstimate> {
    let gone = format!("routers detect it by {} and use the other nodes", slowest.notice.by);
    let at_once = "routers use the other nodes";
    let silent = slowest.alone();
    let row = |failure, worst, how: &str| OutageEstimate { failure, worst, how: how.to_owned() };
    vec![
        row(Failure::Stopped, Outage::AtMost(TURN), "withdrawn while the address still answers"),
        row(Failure::Killed, Outage::AtMost(TURN), &format!("its sessions close immediately; {at_once}")),
        row(Failure::Frozen, silent, &gone),
        row(Failure::CutOff, silent, &gone),
        row(Failure::NoCarrier, silent, &gone),
        row(Failure::UplinkSilent, silent, &gone),
    ]
}

/// One node announces, the one that holds the lease; the others too, as standbys, where that is on.
struct Holder<'a> {
    lease: &'a LeaseConfig,
    /// How the holder notices that no router hears it.
    ours: Notice,
    standby: bool,
    routers: Vec<Router>,
}

impl Holder<'_> {
    fn outages(&self) -> Vec<OutageEstimate> {
        let expiry = Outage::AtMost(self.lease.duration + TAKE_OVER);
        let lease = format!("another node takes the lease {} after its last renewal", seconds(self.lease.duration));
        let unheard = self.ours.after.plus(BLIP + HAND_OVER);
        let handed = "the lease is handed to a node with a BGP session";
        let stopped = OutageEstimate {
            failure: Failure::Stopped,
            worst: Outage::AtMost(TURN),
            how: "make-before-break handover, if another vipcast node is healthy".to_owned(),
        };
        let noticed = format!("detected by {}, then {handed}", self.ours.by);
        vec![
            stopped,
            self.killed(expiry, &lease),
            self.stale(Failure::Frozen, expiry, &lease),
            self.stale(Failure::CutOff, expiry, &lease),
            self.stale(Failure::NoCarrier, Outage::AtMost(HAND_OVER), handed),
            self.stale(Failure::UplinkSilent, unheard, &noticed),
            self.api_lost(&lease),
        ]
    }

    fn killed(&self, expiry: Outage, lease: &str) -> OutageEstimate {
        let (worst, next) = match self.standby {
            true => (Outage::AtMost(TURN), "routers switch to a standby route"),
            false => (expiry, lease),
        };
        OutageEstimate { failure: Failure::Killed, worst, how: format!("its sessions close immediately; {next}") }
    }

    fn api_lost(&self, lease: &str) -> OutageEstimate {
        let speaks = self.lease.entitlement(Duration::ZERO);
        let (worst, next) = match self.standby {
            true => (TURN, "routers switch to a standby route"),
            false => (self.lease.duration.saturating_sub(speaks) + WITHDRAWN_BEFORE + TAKE_OVER, lease),
        };
        let how = format!("it withdraws {} after its last renewal; {next}", seconds(speaks));
        OutageEstimate { failure: Failure::ApiLost, worst: Outage::AtMost(worst), how }
    }

    /// A failure after which the routers still have the old holder's route: the slowest of them counts.
    fn stale(&self, failure: Failure, worst: Outage, how: &str) -> OutageEstimate {
        let of = |router: &Router| {
            let Router { name, is_fenced, notice } = router;
            let (then, next) = match is_fenced {
                true => (worst, format!("{how}; its route is preferred over the stale one")),
                false => (
                    worst.max(router.alone()),
                    format!("{how}; {name} has a fixed MED and keeps the stale route until {} clears it", notice.by),
                ),
            };
            match self.standby && router.alone() <= then {
                true => (router.alone(), format!("routers detect it by {} and switch to a standby route", notice.by)),
                false => (then, next),
            }
        };
        let slowest = self.routers.iter().map(of).max_by_key(|(worst, _)| *worst);
        let (worst, how) = slowest.unwrap_or_else(|| (worst, how.to_owned()));
        OutageEstimate { failure, worst, how }
    }
}

/// The outages as lines of text: failure, worst case, how; and what it stands on, where routers choose too.
#[must_use]
pub fn outage_table(rows: &[OutageEstimate], has_routers: bool) -> String {
    let mut text = format!("{:38} {:>10}  {}\n", "failure", "max outage", "recovery");
    for OutageEstimate { failure, worst, how } in rows {
        text.push_str(&format!("{failure:38} {worst:>10}  {how}\n"));
    }
    text.push_str(
        "\nThese estimates assume a single failure and another healthy node. An unhealthy leader hands over no \
         sooner\nthan 10 s after its takeover.",
    );
    text.push_str(match has_routers {
        true => {
            " A router that peers with both nodes prefers the new leader's route by MED.\nIf the nodes are behind \
             routers in different ASes (a leaf per rack), set --bgpASPathFence; otherwise the stale\nroute stays \
             until its own router detects the failure.\n"
        }
        false => "\n",
    });
    text
}

/// Seconds with as many digits as they have, to the millisecond.
pub(super) fn seconds(time: Duration) -> String {
    format!("{} s", f64::from(u32::try_from(time.as_millis()).unwrap_or(u32::MAX)) / 1000.0)
}

#[cfg(test)]
mod tests;
