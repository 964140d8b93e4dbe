//! Expands a seed into the configuration of a run: topology, timers and optional features.

use std::time::Duration;

use vipcast::config::{LeaseConfig, ROUTER_SLACK};
use vipcast::election::fence::DEFAULT_STEP;

use crate::client_go;
use crate::clock::{Ms, millis, to_duration};
use crate::random::{Random, Stream};

/// The number of nodes that run vipcast.
pub(crate) const NODES: usize = 3;
/// The index of kube-vip's node, which follows those of the vipcast nodes.
pub(crate) const KUBE_VIP: usize = NODES;
/// The nodes' AS.
pub(crate) const NODES_AS: u32 = 65_000;
/// The first node's AS, if it differs from that of the others.
const FOREIGN_AS: u32 = 65_001;

// The indices of the routers in [`Fabric::LeafSpine`].
const FIRST_LEAF: usize = 0;
const SECOND_LEAF: usize = 1;
const SPINE: usize = 2;

/// The timers of the election.
#[derive(Clone, Copy)]
struct LeaseTimes {
    duration: Ms,
    renew_deadline: Ms,
    retry_period: Ms,
}

impl LeaseTimes {
    const SLOW: Self = Self { duration: 15_000, renew_deadline: 10_000, retry_period: 2000 };
    const FAST: Self = Self { duration: 5000, renew_deadline: 3000, retry_period: 1000 };
    /// The member election's defaults in ARP mode.
    const MEMBERS_WITH_ARP: Self = Self { duration: 2000, renew_deadline: 1600, retry_period: 400 };

    /// The control plane's Lease with these timers.
    fn config(self) -> LeaseConfig {
        LeaseConfig {
            name: "plndr-cp-lock".to_owned(),
            namespace: "kube-system".to_owned(),
            duration: to_duration(self.duration),
            renew_deadline: to_duration(self.renew_deadline),
            retry_period: to_duration(self.retry_period),
        }
    }
}

/// A node's name in the Lease.
pub(crate) fn node_name(node: usize) -> String {
    if node == KUBE_VIP { client_go::NAME.to_owned() } else { format!("node-{node}") }
}

/// The kinds of faults in a run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FaultProfile {
    /// Networks, processes, machines and clocks.
    Network,
    /// Also deletions and restores of the Lease.
    Object,
    /// One node after another shuts down, is drained, or has a failing API server.
    Planned,
    /// The API server of one node or of all fails every other check for ten minutes.
    Flapping,
}

impl FaultProfile {
    /// Whether faults are drawn at random and may overlap.
    fn is_random(self) -> bool {
        matches!(self, Self::Network | Self::Object)
    }
}

/// How routers and nodes are wired.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Fabric {
    /// One router in an AS of its own.
    SingleRouter,
    /// One router in the nodes' AS: LOCAL_PREF decides.
    Ibgp,
    /// Two routers, each with sessions to all nodes.
    RouterPair,
    /// The first node behind one leaf, the others behind another, a spine above: three ASes.
    LeafSpine,
    /// No router: nodes and clients share a LAN, and the VIP is announced by ARP.
    Lan,
}

impl Fabric {
    /// The number of routers. Clients enter through the last one.
    pub(crate) fn routers(self) -> usize {
        match self {
            Self::SingleRouter | Self::Ibgp => 1,
            Self::RouterPair => 2,
            Self::Lan => 0,
            Self::LeafSpine => 3,
        }
    }

    /// The number of points from which traffic is checked.
    pub(crate) fn entry_points(self) -> usize {
        self.routers().max(1)
    }

    /// Whether this node, which may be kube-vip's, has a session with this router.
    pub(crate) fn has_session(self, node: usize, router: usize) -> bool {
        match self {
            Self::SingleRouter | Self::Ibgp | Self::RouterPair => true,
            Self::LeafSpine if node == 0 => router == FIRST_LEAF,
            Self::LeafSpine => router == SECOND_LEAF,
            Self::Lan => false,
        }
    }

    /// Whether these two routers have a session.
    pub(crate) fn are_peers(self, a: usize, b: usize) -> bool {
        self == Self::LeafSpine && a != b && (a == SPINE || b == SPINE)
    }
}

/// What stays the same throughout a run.
#[derive(Clone, Debug)]
pub(crate) struct Scenario {
    pub faults: FaultProfile,
    pub lease: LeaseConfig,
    pub fabric: Fabric,
    /// The hold time of all sessions.
    pub hold_time: Ms,
    /// The BFD detection time, if BFD is on.
    pub bfd: Option<Ms>,
    /// Whether kube-vip is a candidate too.
    pub has_kube_vip: bool,
    /// Whether healthy followers advertise standby routes.
    pub has_standby: bool,
    /// The step of the AS-path fence, if it is configured.
    pub fence_step: Option<u8>,
    /// Whether the first node is in another AS than the others.
    pub has_mixed_as: bool,
    /// Whether the API denies writes to candidate Leases.
    pub denies_candidate_leases: bool,
    /// Whether the nodes store the Lease themselves.
    pub uses_members: bool,
}

impl Scenario {
    /// Draws a scenario. The percentages are arbitrary weights. Each number is drawn even if a condition then rules the
    /// feature out, so that the later draws do not depend on that condition.
    pub(crate) fn from_seed(seed: u64, faults: FaultProfile) -> Self {
        let mut random = Random::new(seed, Stream::Topology);
        let lease_times = if random.chance(50) { LeaseTimes::SLOW } else { LeaseTimes::FAST };
        let fabric = random.pick([Fabric::SingleRouter, Fabric::Ibgp, Fabric::RouterPair, Fabric::LeafSpine]);
        let hold_time = random.pick([3000, 9000, 15_000]);
        let bfd = if random.chance(30) { Some(random.between(150, 900)) } else { None };
        // The other profiles require lossless handovers, which kube-vip and denied candidate Leases would prevent.
        let has_kube_vip = random.chance(30) && faults.is_random();

        let mut random = Random::new(seed, Stream::Features);
        let has_standby = random.chance(35);
        // The fence matters most across a spine, which MED and LOCAL_PREF do not reach.
        let fence_percent = if fabric == Fabric::LeafSpine { 60 } else { 20 };
        let fence_step = if random.chance(fence_percent) { Some(DEFAULT_STEP) } else { None };
        // On iBGP, all nodes are in the router's AS.
        let has_mixed_as = random.chance(20) && fabric != Fabric::Ibgp;
        let denies_candidate_leases = random.chance(10) && faults.is_random();

        let mut scenario = Self {
            faults,
            lease: lease_times.config(),
            fabric,
            hold_time,
            bfd,
            has_kube_vip,
            has_standby,
            fence_step,
            has_mixed_as,
            denies_candidate_leases,
            uses_members: false,
        };
        if Random::new(seed, Stream::Arp).chance(25) {
            scenario = scenario.with_arp();
        }
        // The members' Lease is never deleted or restored.
        if Random::new(seed, Stream::Members).chance(20) && faults != FaultProfile::Object {
            scenario = scenario.with_members();
        }
        scenario
    }

    /// The same scenario with the member election, which kube-vip cannot join.
    fn with_members(self) -> Self {
        let lease = if self.fabric == Fabric::Lan { LeaseTimes::MEMBERS_WITH_ARP.config() } else { self.lease };
        Self { uses_members: true, lease, has_kube_vip: false, denies_candidate_leases: false, ..self }
    }

    /// The same scenario without routers and their options. The renew deadline is raised, as `config` does in ARP mode.
    fn with_arp(self) -> Self {
        let LeaseConfig { duration, renew_deadline, retry_period, .. } = self.lease;
        let lease = LeaseConfig { renew_deadline: renew_deadline.max(duration - retry_period), ..self.lease };
        Self {
            lease,
            fabric: Fabric::Lan,
            hold_time: 0,
            bfd: None,
            has_kube_vip: false,
            has_standby: false,
            fence_step: None,
            has_mixed_as: false,
            ..self
        }
    }

    /// The AS of a node, including kube-vip's.
    pub(crate) fn asn(&self, node: usize) -> u32 {
        if self.has_mixed_as && node == 0 { FOREIGN_AS } else { NODES_AS }
    }

    /// How long a node assumes that routers keep a failed node's route.
    pub(crate) fn stale_route_time(&self) -> Duration {
        to_duration(self.hold_time) * ROUTER_SLACK
    }

    pub(crate) fn lease_duration(&self) -> Ms {
        millis(self.lease.duration)
    }

    pub(crate) fn renew_deadline(&self) -> Ms {
        millis(self.lease.renew_deadline)
    }

    pub(crate) fn retry_period(&self) -> Ms {
        millis(self.lease.retry_period)
    }
}
