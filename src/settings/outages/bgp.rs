//! Outage estimates for the modes that attract traffic by routes.
//!
//! A node that fails silently leaves a stale route, which each router keeps until it detects the failure. With an
//! election, the new leader's route normally beats the stale one before that, which is called fencing.

use std::time::Duration;

use super::detection::{Detection, node_detection, router_detection};
use super::{
    Failure, HANDOVER_TIME, Outage, OutageEstimate, ROUTER_SWITCH_TIME, TAKEOVER_TIME, describe_takeover, seconds,
};
use crate::{Config, Election, FenceMode, LeaseConfig, OriginFence, PeerSettings};
use vipcast_base::time::SESSION_LOSS_GRACE;
use vipcast_base::vip::WITHDRAW_LEAD;

const STANDBY_RECOVERY: &str = "routers switch to a standby route";

/// Whether this peer prefers a new leader's route over a stale one, for every VIP.
pub(super) fn is_fenced(config: &Config, peer: &PeerSettings) -> bool {
    let attribute_sets: Vec<_> = config.vip_attributes.values().chain([&peer.attributes]).collect();
    let has_fixed_med = attribute_sets.iter().any(|attributes| attributes.med.is_some());
    let has_fixed_local_pref = attribute_sets.iter().any(|attributes| attributes.local_pref.is_some());
    if config.bgp_fence == FenceMode::None {
        return false;
    }
    // Unless it is configured, the MED improves with each leader.
    if !has_fixed_med || matches!(config.origin_fence(), OriginFence::On { .. }) {
        return true;
    }

    // iBGP also has an increasing LOCAL_PREF, but no prepending.
    if config.bgp.is_ibgp(peer) { !has_fixed_local_pref } else { config.bgp.as_path_fence.is_some() }
}

/// How a peer handles a stale route.
struct Router {
    name: String,
    /// See [`is_fenced`].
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
        self.detection.time.plus(ROUTER_SWITCH_TIME)
    }
}

fn routers(config: &Config) -> Vec<Router> {
    config.bgp.peers.iter().map(|peer| Router::new(config, peer)).collect()
}

/// The estimates if only the holder of `lease` advertises. Empty without peers.
pub(super) fn with_election(config: &Config, lease: &LeaseConfig) -> Vec<OutageEstimate> {
    // The leader hands over only when its last session is down.
    let detections = config.bgp.peers.iter().map(|peer| node_detection(peer, &config.bgp));
    let Some(local_detection) = detections.max_by_key(|detection| detection.time) else { return Vec::new() };
    ElectedBgp { lease, local_detection, standby: config.bgp.standby, routers: routers(config) }.outages()
}

/// How long the slowest router keeps a failed node's route, as the end of "clients wait". `None` without peers.
fn describe_wait(config: &Config, has_local_daemon: bool) -> Option<String> {
    let slowest = routers(config).into_iter().max_by_key(|router| router.detection.time)?;
    Some(match slowest.stale_route_time() {
        _ if has_local_daemon => "for the hold timer between the node's routing daemon and its leaf".to_owned(),
        Outage::AtMost(time) => format!("up to {} ({})", seconds(time), slowest.detection.mechanism),
        Outage::Unbounded => "indefinitely".to_owned(),
    })
}

/// Whether BFD removes a failed node's routes from all routers.
fn has_bfd(config: &Config, has_local_daemon: bool) -> bool {
    !has_local_daemon && config.bgp.peers.iter().all(|peer| peer.bfd.is_some())
}

/// The settings that would shorten that wait, as "A or B". A pinned attribute is the operator's choice, and stays.
fn describe_remedies(config: &Config, has_local_daemon: bool) -> Option<String> {
    let mut remedies = Vec::new();
    if !has_bfd(config, has_local_daemon) {
        remedies.push("BFD");
    }
    if config.bgp_fence != FenceMode::None && config.bgp.as_path_fence.is_none() {
        let has_origin_left = config.origin_fence() == OriginFence::Off;
        remedies.push(if has_origin_left { "--bgpFence origin" } else { "--bgpASPathFence 3" });
    }
    if remedies.is_empty() { None } else { Some(remedies.join(" or ")) }
}

/// How long clients wait after a power loss if routers cannot compare two nodes' MEDs, and which settings shorten that.
/// `None` if the operator has chosen another fence or BFD, or if no route is elected. `negotiated` is the longest hold
/// time of the sessions, which exceeds the configured one after a fallback.
pub fn advise_on_med(
    config: &Config,
    has_local_daemon: bool,
    negotiated: Option<Duration>,
) -> Option<(String, String)> {
    let elects_services = config.services.is_some() && !has_unelected_services(config);
    let has_elected_routes = config.election.is_some() || elects_services;
    let relies_on_med = config.bgp_fence == FenceMode::Med && config.origin_fence() == OriginFence::Off;
    if !has_elected_routes || !relies_on_med || has_bfd(config, has_local_daemon) {
        return None;
    }
    let mut effective = config.clone();
    effective.bgp.hold_time = config.bgp.hold_time.max(negotiated.unwrap_or_default());
    Some((describe_wait(&effective, has_local_daemon)?, describe_remedies(config, has_local_daemon)?))
}

/// What a failure that leaves a stale route costs in a fabric, where routers cannot compare MED. `None` without peers.
pub(super) fn describe_racks(config: &Config) -> Option<String> {
    let has_local_daemon = config.bgp.peers.iter().any(|peer| peer.host.is_loopback());
    let wait = describe_wait(config, has_local_daemon)?;
    let origin_fence = config.origin_fence();
    let is_pinned = matches!(origin_fence, OriginFence::Pinned(_));
    let remedy = describe_remedies(config, has_local_daemon)
        .map(|remedies| format!(";\n{remedies} shortens that"))
        .unwrap_or_default();
    let outcome = match (config.bgp.as_path_fence, origin_fence) {
        (Some(_), _) if !config.bgp.has_ibgp_peer() || !(is_pinned || config.bgp.standby) => {
            "the AS-path fence makes these figures\nhold in every rack, if the routers accept its long paths".to_owned()
        }
        (_, OriginFence::Off | OriginFence::Pinned(_)) => {
            format!("MED cannot decide: after a power loss,\nclients wait {wait}{remedy}")
        }
        (Some(_), OriginFence::Auto | OriginFence::On { .. }) => format!(
            "these figures hold behind the spine and\nin other racks. With iBGP and standby routes, the failed node's own \
             rack waits {wait}"
        ),
        (None, OriginFence::Auto | OriginFence::On { .. }) => format!(
            "ORIGIN makes these figures hold behind\nthe spine and in other racks. The failed node's own rack waits \
             {wait}{remedy}"
        ),
    };
    Some(format!("Across racks, even if their leaves share an AS,\nor with a routing daemon on the node, {outcome}.\n"))
}

/// How long the slowest router keeps a failed node's route, if only MED can displace it. `None` with another fence.
pub(super) fn wait_across_racks(config: &Config) -> Option<Outage> {
    let has_origin_fence = matches!(config.origin_fence(), OriginFence::On { .. });
    if has_origin_fence || config.bgp.as_path_fence.is_some() {
        return None;
    }
    routers(config).iter().map(Router::stale_route_time).max()
}

/// What a power loss costs the Services that every node advertises. `None` if there are none, or without peers.
pub(super) fn describe_unelected_services(config: &Config) -> Option<String> {
    if !has_unelected_services(config) {
        return None;
    }
    let has_local_daemon = config.bgp.peers.iter().any(|peer| peer.host.is_loopback());
    let wait = describe_wait(config, has_local_daemon)?;
    let remedy = if has_bfd(config, has_local_daemon) { "" } else { "; BFD shortens that" };
    Some(format!(
        "BGP Services have no election, so after a power loss the failed node's clients wait\n{wait}{remedy}.\n"
    ))
}

/// Whether the routes of Services come from every eligible node. MetalLB's advertisements elect only for ARP and NDP.
pub fn has_unelected_services(config: &Config) -> bool {
    let Some(services) = &config.services else { return false };
    services.election == Election::None || config.metallb_namespace.is_some()
}

/// The estimates if every node advertises.
pub(super) fn without_election(config: &Config) -> Vec<OutageEstimate> {
    match routers(config).iter().max_by_key(|router| router.detection.time) {
        Some(slowest) => anycast_outages(slowest),
        None if config.table.is_some() => table_mode_outages(),
        None => Vec::new(),
    }
}

/// Routing-table mode: the node's BGP daemon keeps advertising a route whether or not vipcast is running.
fn table_mode_outages() -> Vec<OutageEstimate> {
    let how = "its route stays, even if the backend fails, until vipcast restarts";
    [Failure::Killed, Failure::Frozen].map(|failure| OutageEstimate::new(failure, Outage::Unbounded, how)).into()
}

/// BGP without an election: every node advertises, so an outage ends when the routers drop the stale route.
fn anycast_outages(slowest: &Router) -> Vec<OutageEstimate> {
    let recovery = format!("routers detect it by {} and use the other nodes", slowest.detection.mechanism);
    let switch_time = Outage::AtMost(ROUTER_SWITCH_TIME);
    let stale_time = slowest.stale_route_time();
    vec![
        OutageEstimate::new(Failure::Stopped, switch_time, "withdrawn while the address still answers"),
        OutageEstimate::new(
            Failure::Killed,
            switch_time,
            "its sessions close immediately; routers use the other nodes",
        ),
        OutageEstimate::new(Failure::Frozen, stale_time, &recovery),
        OutageEstimate::new(Failure::CutOff, stale_time, &recovery),
        OutageEstimate::new(Failure::NoCarrier, stale_time, &recovery),
        OutageEstimate::new(Failure::UplinkSilent, stale_time, &recovery),
    ]
}

/// The model for BGP with leader election and optional standby routes.
struct ElectedBgp<'a> {
    lease: &'a LeaseConfig,
    /// How the leader detects that it has lost all sessions.
    local_detection: Detection,
    /// Whether followers advertise standby routes.
    standby: bool,
    routers: Vec<Router>,
}

impl ElectedBgp<'_> {
    fn outages(&self) -> Vec<OutageEstimate> {
        // A leader that has died or is isolated is replaced when its lease expires.
        let expiry = Outage::AtMost(self.lease.duration + TAKEOVER_TIME);
        let takeover = describe_takeover(self.lease);
        // One that has only lost its uplink can still hand the lease over, once it has noticed.
        let silent_uplink = self.local_detection.time.plus(SESSION_LOSS_GRACE + HANDOVER_TIME);
        let handover = "the lease is handed to a node with a BGP session";
        let recovery = format!("detected by {}, then {handover}", self.local_detection.mechanism);

        vec![
            OutageEstimate::planned_handover(),
            self.estimate_killed(expiry, &takeover),
            self.estimate_stale_route(Failure::Frozen, expiry, &takeover),
            self.estimate_stale_route(Failure::CutOff, expiry, &takeover),
            self.estimate_stale_route(Failure::NoCarrier, Outage::AtMost(HANDOVER_TIME), handover),
            self.estimate_stale_route(Failure::UplinkSilent, silent_uplink, &recovery),
            self.estimate_api_lost(&takeover),
        ]
    }

    /// The kernel closes the sessions of a killed process, so no stale route remains.
    fn estimate_killed(&self, expiry: Outage, takeover: &str) -> OutageEstimate {
        let worst = if self.standby { Outage::AtMost(ROUTER_SWITCH_TIME) } else { expiry };
        let recovery = if self.standby { STANDBY_RECOVERY } else { takeover };
        OutageEstimate { failure: Failure::Killed, worst, how: format!("its sessions close immediately; {recovery}") }
    }

    /// A leader that cannot renew withdraws before its lease expires. The outage lasts from then until the takeover.
    fn estimate_api_lost(&self, takeover: &str) -> OutageEstimate {
        let valid_for = self.lease.entitlement(Duration::ZERO);
        let until_takeover = self.lease.duration.saturating_sub(valid_for) + WITHDRAW_LEAD + TAKEOVER_TIME;
        let worst = if self.standby { ROUTER_SWITCH_TIME } else { until_takeover };
        let recovery = if self.standby { STANDBY_RECOVERY } else { takeover };
        let how = format!("it withdraws {} after its last renewal; {recovery}", seconds(valid_for));
        OutageEstimate { failure: Failure::ApiLost, worst: Outage::AtMost(worst), how }
    }

    /// The estimate for a failure that leaves a stale route, at the slowest router.
    /// `takeover_time` and `recovery` describe when and how the successor starts to advertise.
    fn estimate_stale_route(&self, failure: Failure, takeover_time: Outage, recovery: &str) -> OutageEstimate {
        let takeover = OutageEstimate::new(failure, takeover_time, recovery);
        let estimates = self.routers.iter().map(|router| self.estimate_at_router(router, &takeover));
        estimates.max_by_key(|estimate| estimate.worst).unwrap_or(takeover)
    }

    /// The outage at one router, given the time that the successor needs to take over.
    fn estimate_at_router(&self, router: &Router, takeover: &OutageEstimate) -> OutageEstimate {
        let Router { name, is_fenced, detection } = router;
        let mut estimate = takeover.clone();
        if *is_fenced {
            estimate.how += "; its route is preferred over the stale one";
        } else {
            estimate.worst = estimate.worst.max(router.stale_route_time());
            estimate.how += &format!(
                "; {name} gets no lower MED and keeps the stale route until {} clears it",
                detection.mechanism
            );
        }

        // A standby route is already installed, so the router need not wait for the takeover.
        if self.standby && router.stale_route_time() <= estimate.worst {
            estimate.worst = router.stale_route_time();
            estimate.how = format!("routers detect it by {} and switch to a standby route", detection.mechanism);
        }
        estimate
    }
}
