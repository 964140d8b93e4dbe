//! The `failover` object of the status: how the leases that this node holds fail over. Pure.
//!
//! A leader exchanges heartbeats with its *successors*, which may take over as soon as those stop. A leader that loses
//! its successors is *muted*: it stops serving first. Without successors, other nodes wait for the lease to expire.
//! In *holdover*, a leader keeps serving although it cannot renew its lease. See docs/design/failover.md.

use std::collections::BTreeMap;

use serde::{Deserialize, Serialize};

use vipcast_settings::ROUTER_SLACK;

/// How other nodes detect that this one has failed.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub(crate) enum Detection {
    /// By heartbeats, for every lease that this node holds.
    Heartbeat,
    /// By the expiry of a lease.
    #[default]
    LeaseTimer,
}

/// How routers notice that this node has failed, from the fastest way to the slowest.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
#[serde(rename_all = "snake_case", tag = "mode")]
pub(crate) enum RouterDetection {
    Bfd,
    HoldTimer {
        /// The negotiated hold time.
        hold_seconds: u64,
    },
    /// The peer runs on this node, so the timers of its own sessions apply.
    RoutingDaemon,
    /// The hold time is 0.
    Never,
}

impl RouterDetection {
    fn describe(self) -> String {
        match self {
            Self::Bfd => "by BFD".to_owned(),
            Self::HoldTimer { hold_seconds } => {
                let longest = hold_seconds.saturating_mul(ROUTER_SLACK.into());
                format!("by the hold timer, in about {hold_seconds} s and at most {longest} s (BFD shortens that)")
            }
            Self::RoutingDaemon => "by the hold timer or BFD of the node's routing daemon".to_owned(),
            Self::Never => "never, because the hold time is 0 (use BFD)".to_owned(),
        }
    }
}

/// Early takeover and holdover on this node.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(default)]
pub(crate) struct Failover {
    /// How a failure of this node is detected.
    pub(crate) mode: Detection,
    /// Why the lease timer applies.
    pub(crate) reason: Option<String>,
    /// The number of leases under which this node serves.
    pub(crate) leases: usize,
    /// The nodes that may take over before a lease expires.
    pub(crate) successors: Vec<String>,
    /// Whether this node serves addresses although it cannot renew their lease.
    pub(crate) holdover: bool,
    /// Whether it has lost its successors and has not renewed since.
    pub(crate) fenced: bool,
    /// Whether heartbeats are enabled, even if they do not work.
    pub(crate) heartbeats: bool,
    /// Where it receives heartbeats.
    pub(crate) address: Option<String>,
    /// The number of incidents since startup, by kind.
    pub(crate) counts: BTreeMap<String, u64>,
    /// How the Services fail over that all nodes advertise. Neither leases nor heartbeats move them.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub(crate) bgp_services: Option<RouterDetection>,
}

impl Failover {
    /// One line for the text and the web page. `None` if the node has nothing that fails over.
    pub(crate) fn describe(&self) -> Option<String> {
        let Some(detection) = self.bgp_services else { return self.describe_leases() };
        let services = format!("of BGP Services {}", detection.describe());
        Some(match self.describe_leases() {
            Some(leases) => format!("{services}; of leases {leases}"),
            None => services,
        })
    }

    fn describe_leases(&self) -> Option<String> {
        if self.leases == 0 {
            return None;
        }
        let detection = match (self.mode, &self.reason) {
            (Detection::LeaseTimer, Some(reason)) => format!("by the lease timer: {reason}"),
            (Detection::LeaseTimer | Detection::Heartbeat, _) => {
                format!("by heartbeats; successors: {}", self.successors.join(", "))
            }
        };
        if self.holdover {
            return Some(format!("in holdover, because a lease cannot be renewed; {detection}"));
        }
        if self.fenced {
            return Some(format!("muted until the next renewal; {detection}"));
        }
        Some(detection)
    }
}

/// Builds the object from the daemon's state.
mod summary {
    use std::collections::{BTreeMap, BTreeSet};

    use super::{Detection, Failover, RouterDetection};
    use vipcast_ownership::liveness::{Incident, Summary};
    use vipcast_ownership::peering::is_on_this_host;
    use vipcast_ownership_core::liveness::Evidence;
    use vipcast_protocols::bgp::{PeerKey, PeerStatus};
    use vipcast_wire::bfd::State;

    impl RouterDetection {
        /// That of the slowest established session.
        pub(crate) fn slowest(peers: &BTreeMap<PeerKey, PeerStatus>) -> Option<Self> {
            peers.iter().filter_map(|(key, peer)| Self::of(key, peer)).max()
        }

        fn of(key: &PeerKey, peer: &PeerStatus) -> Option<Self> {
            let session = peer.session()?;
            if is_on_this_host(key, peer) {
                return Some(Self::RoutingDaemon);
            }
            if peer.bfd.as_ref().is_some_and(|bfd| bfd.view.state == State::Up) {
                return Some(Self::Bfd);
            }
            Some(session.hold_time.map_or(Self::Never, |time| Self::HoldTimer { hold_seconds: time.as_secs() }))
        }
    }

    impl Failover {
        /// Summarizes all leases that this node holds. `heartbeats` is whether the configuration enables them.
        pub(crate) fn new(Summary { leases, incidents }: &Summary, evidence: &Evidence, heartbeats: bool) -> Self {
            // One lease that no successor monitors is enough to make a failover slow.
            let reason = if leases.is_empty() {
                Some(evidence.problem.clone().unwrap_or_else(|| "this node holds no lease".into()).to_string())
            } else {
                leases.values().find_map(|lease| lease.reason.clone())
            };
            let successors: BTreeSet<&String> = leases.values().flat_map(|lease| &lease.successors).collect();
            let counts = Incident::ALL.map(|incident| {
                let count = incidents.get(&incident).map_or(0, |(count, _)| *count);
                (incident.name().to_owned(), count)
            });

            Self {
                mode: if reason.is_some() { Detection::LeaseTimer } else { Detection::Heartbeat },
                reason,
                leases: leases.len(),
                successors: successors.into_iter().cloned().collect(),
                holdover: leases.values().any(|lease| lease.is_holding_over),
                fenced: leases.values().any(|lease| lease.is_fenced),
                heartbeats,
                address: evidence.own.as_ref().map(|own| own.address.to_string()),
                counts: counts.into(),
                bgp_services: None,
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use std::net::SocketAddr;
    use std::time::Duration;

    use super::*;
    use crate::daemon::status::document::NodeStatus;
    use crate::daemon::status::features::tests::example;
    use vipcast_base::time::Instant;
    use vipcast_ownership::liveness::Summary;
    use vipcast_ownership_core::liveness::{Evidence, Protection};
    use vipcast_protocols::bgp::fsm::{Negotiated, StateName};
    use vipcast_protocols::bgp::{PeerKey, PeerStatus};
    use vipcast_wire::bgp::Session;

    /// The status of a node that has heartbeats enabled, and holds one lease for each of `protections`.
    fn failover_of(protections: &[&Protection]) -> Failover {
        let mut summary = Summary::default();
        for (index, protection) in protections.iter().enumerate() {
            summary.leases.insert(index.to_string(), Protection::clone(protection));
        }
        let has_heartbeats = true;
        Failover::new(&summary, &Evidence::default(), has_heartbeats)
    }

    #[test]
    fn one_unmonitored_lease_is_reported() {
        let monitored = Protection { successors: vec!["n2".to_owned()], ..Protection::default() };
        let blocked = Protection { reason: Some("blocked".to_owned()), is_holding_over: true, ..Protection::default() };
        assert_eq!(failover_of(&[]).describe(), None);
        assert_eq!(failover_of(&[&monitored]).describe().unwrap(), "by heartbeats; successors: n2");
        let text = "in holdover, because a lease cannot be renewed; by the lease timer: blocked";
        assert_eq!(failover_of(&[&monitored, &blocked]).describe().unwrap(), text);

        let document = NodeStatus { failover: Some(failover_of(&[&monitored])), ..example() };
        let json = serde_json::to_string(&document).unwrap();
        assert!(json.contains(r#""failover":{"mode":"heartbeat","#), "{json}");
        assert_eq!(serde_json::from_str::<NodeStatus>(&json).unwrap(), document);
    }

    /// The detection with established sessions to these peers, each with its hold time.
    fn slowest(sessions: &[([u8; 4], Option<u64>)]) -> Option<RouterDetection> {
        let mut peers = BTreeMap::new();
        for (address, hold_seconds) in sessions {
            let mut peer = PeerStatus::unknown(Instant::from_boot(Duration::ZERO), false);
            peer.state = StateName::Established;
            peer.negotiated = Some(Negotiated {
                hold_time: hold_seconds.map(Duration::from_secs),
                patience: hold_seconds.map(Duration::from_secs),
                rejected_hold_time: None,
                keepalive: None,
                families: [].into(),
                extended_next_hop: false,
                session: Session::default(),
            });
            peers.insert(PeerKey::from(SocketAddr::from((*address, 179))), peer);
        }
        RouterDetection::slowest(&peers)
    }

    #[test]
    fn unelected_services_fail_over_as_slowly_as_the_slowest_router() {
        assert_eq!(slowest(&[]), None);
        assert_eq!(slowest(&[([10, 0, 0, 1], Some(9)), ([10, 0, 0, 2], None)]), Some(RouterDetection::Never));
        assert_eq!(slowest(&[([127, 0, 0, 1], Some(9))]), Some(RouterDetection::RoutingDaemon));

        let bgp_services = slowest(&[([10, 0, 0, 1], Some(9)), ([10, 0, 0, 2], Some(3))]);
        let services = "of BGP Services by the hold timer, in about 9 s and at most 18 s (BFD shortens that)";
        assert_eq!(Failover { bgp_services, ..failover_of(&[]) }.describe().unwrap(), services);
        let monitored = Protection { successors: vec!["n2".to_owned()], ..Protection::default() };
        let leader = Failover { bgp_services, ..failover_of(&[&monitored]) };
        assert_eq!(leader.describe().unwrap(), format!("{services}; of leases by heartbeats; successors: n2"));
    }
}
