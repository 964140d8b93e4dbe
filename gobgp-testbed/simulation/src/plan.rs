//! Expands a seed into a configuration and a list of faults. The list is plain data so that it can be shrunk.

use std::fmt;
use std::time::Duration;

use vipcast::config::{LeaseConfig, ROUTER_SLACK};
use vipcast::election::fence::DEFAULT_STEP;

use crate::clock::Ms;
use crate::process::SHUTDOWN_TIME;
use crate::random::Random;
use crate::world::NODES_AS;

/// Nodes that run vipcast.
pub(crate) const NODES: usize = 3;
/// The first node's AS, if it differs from that of the others.
const FOREIGN_AS: u32 = 65_001;
/// No fault begins later.
const LAST_FAULT_AT: Ms = 60_000;
/// The earliest fault, after all nodes have started.
const FIRST_FAULT_AT: Ms = 5000;
/// The longest duration of a fault.
const MAX_FAULT_DURATION: Ms = 25_000;
/// How long a node may stay unhealthy after its API server has recovered.
const RECOVERY_TIME: Ms = 5000;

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
    One,
    /// One router in the nodes' AS: LOCAL_PREF decides.
    Internal,
    /// Two routers, each with sessions to all nodes.
    Pair,
    /// The first node behind one leaf, the others behind another, a spine above: three ASes.
    LeafSpine,
    /// No router: nodes and clients share a LAN, and the VIP is announced by ARP.
    Lan,
}

impl Fabric {
    /// The number of routers. Clients enter through the last one.
    pub(crate) fn routers(self) -> usize {
        match self {
            Self::One | Self::Internal => 1,
            Self::Pair => 2,
            Self::Lan => 0,
            Self::LeafSpine => 3,
        }
    }

    /// The number of points from which traffic is checked.
    pub(crate) fn places(self) -> usize {
        self.routers().max(1)
    }

    /// Whether this node (`NODES`: kube-vip's) has a session with this router.
    pub(crate) fn wired(self, node: usize, router: usize) -> bool {
        match self {
            Self::One | Self::Internal | Self::Pair => true,
            Self::LeafSpine => router == usize::from(node != 0),
            Self::Lan => false,
        }
    }

    /// Whether these two routers have a session.
    pub(crate) fn joined(self, a: usize, b: usize) -> bool {
        const SPINE: usize = 2;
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
    pub hold: Ms,
    /// The BFD detection time, if BFD is on.
    pub bfd: Option<Ms>,
    /// Whether kube-vip is a candidate too.
    pub kube_vip: bool,
    /// Whether healthy followers advertise standby routes.
    pub standby: bool,
    /// The step of the AS-path fence, if it is configured.
    pub step: Option<u8>,
    /// Whether the first node is in another AS than the others.
    pub has_mixed_as: bool,
    /// Whether the API denies writes to candidate Leases.
    pub denies_candidate_leases: bool,
    /// Whether the nodes store the Lease themselves.
    pub members: bool,
}

impl Scenario {
    pub(crate) fn of(seed: u64, faults: FaultProfile) -> Self {
        let mut random = Random::new(seed, 1);
        let [duration, renew, retry] = if random.chance(50) { [15, 10, 2] } else { [5, 3, 1] };
        let lease = LeaseConfig {
            name: "plndr-cp-lock".to_owned(),
            namespace: "kube-system".to_owned(),
            duration: Duration::from_secs(duration),
            renew_deadline: Duration::from_secs(renew),
            retry_period: Duration::from_secs(retry),
        };

        let fabric = [Fabric::One, Fabric::Internal, Fabric::Pair, Fabric::LeafSpine][random.index(4)];
        let hold = [3000, 9000, 15_000][random.index(3)];
        let bfd = if random.chance(30) { Some(random.between(150, 900)) } else { None };
        let kube_vip = random.chance(30) && faults.is_random();

        // A separate stream keeps the earlier values of each seed unchanged.
        let mut random = Random::new(seed, 4);
        let standby = random.chance(35);
        let fence_percent = if fabric == Fabric::LeafSpine { 60 } else { 20 };
        let step = if random.chance(fence_percent) { Some(DEFAULT_STEP) } else { None };
        let has_mixed_as = random.chance(20) && fabric != Fabric::Internal;
        let denies_candidate_leases = random.chance(10) && faults.is_random();

        let mut scenario = Self {
            faults,
            lease,
            fabric,
            hold,
            bfd,
            kube_vip,
            standby,
            step,
            has_mixed_as,
            denies_candidate_leases,
            members: false,
        };
        if Random::new(seed, 5).chance(25) {
            scenario = scenario.with_arp();
        }
        // The members' Lease is never deleted or restored.
        if Random::new(seed, 6).chance(20) && faults != FaultProfile::Object {
            scenario = scenario.with_members();
        }
        scenario
    }

    /// The same scenario with the member election, which kube-vip cannot join.
    fn with_members(self) -> Self {
        let lease = if self.fabric == Fabric::Lan { member_lease_times(self.lease) } else { self.lease };
        Self { members: true, lease, kube_vip: false, denies_candidate_leases: false, ..self }
    }

    /// The same scenario without routers and their options. The renew deadline is raised, as `config` does in ARP mode.
    fn with_arp(self) -> Self {
        let LeaseConfig { duration, renew_deadline, retry_period, .. } = self.lease;
        let lease = LeaseConfig { renew_deadline: renew_deadline.max(duration - retry_period), ..self.lease };
        Self {
            lease,
            fabric: Fabric::Lan,
            hold: 0,
            bfd: None,
            kube_vip: false,
            standby: false,
            step: None,
            has_mixed_as: false,
            ..self
        }
    }

    /// The AS of a node, including kube-vip's.
    pub(crate) fn asn(&self, node: usize) -> u32 {
        if self.has_mixed_as && node == 0 { FOREIGN_AS } else { NODES_AS }
    }

    /// How long a node assumes that routers keep a failed node's route.
    pub(crate) fn stale(&self) -> Duration {
        Duration::from_millis(u64::try_from(self.hold).unwrap_or(0)) * ROUTER_SLACK
    }

    pub(crate) fn duration(&self) -> Ms {
        millis(self.lease.duration)
    }

    pub(crate) fn renew_deadline(&self) -> Ms {
        millis(self.lease.renew_deadline)
    }

    pub(crate) fn retry_period(&self) -> Ms {
        millis(self.lease.retry_period)
    }
}

/// The lease with the member election's default times in ARP mode.
fn member_lease_times(lease: LeaseConfig) -> LeaseConfig {
    let [duration, renew_deadline, retry_period] = [2000, 1600, 400].map(Duration::from_millis);
    LeaseConfig { duration, renew_deadline, retry_period, ..lease }
}

pub(crate) fn millis(duration: Duration) -> Ms {
    Ms::try_from(duration.as_millis()).unwrap_or(Ms::MAX)
}

/// The nodes that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultTarget {
    /// `NODES` stands for kube-vip, for which every fault is a loss of the API.
    Node(usize),
    /// The leader at that moment, if there is one.
    Holder,
    /// All nodes but the leader.
    Others,
}

/// What fails.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultKind {
    /// The process is killed and restarted.
    Kill {
        restart_after: Ms,
    },
    /// The machine loses power and reboots.
    PowerLoss {
        restart_after: Ms,
    },
    /// SIGTERM, followed by a new process.
    Leave {
        restart_after: Ms,
    },
    /// Its API server fails.
    Unfit {
        duration: Ms,
    },
    /// The node is unhealthy for exactly this long.
    FailedChecks {
        duration: Ms,
    },
    /// The operator drains the node.
    Drain {
        duration: Ms,
    },
    /// SIGSTOP: all threads of the process.
    Freeze {
        duration: Ms,
    },
    /// All tasks hang; the watchdog's thread runs.
    Hang {
        duration: Ms,
    },
    /// CLOCK_BOOTTIME stops, while the process keeps running.
    StopClock {
        duration: Ms,
    },
    StepWallBack {
        by: Ms,
    },
    /// The watch stays open and delivers nothing.
    StallWatch {
        duration: Ms,
    },
    LagWatch {
        duration: Ms,
        lag: Ms,
    },
    /// API requests and responses are lost or delayed, with these probabilities in percent.
    DegradeApi {
        duration: Ms,
        lost: i64,
        late: i64,
    },
    /// No request gets a response, although it may arrive.
    CutApi {
        duration: Ms,
        requests_arrive: bool,
    },
    /// The node reaches neither routers nor clients.
    CutUplink {
        duration: Ms,
    },
    CutBoth {
        duration: Ms,
    },
    /// TCP segments to the routers are delayed.
    SlowUplink {
        duration: Ms,
        late: Ms,
    },
    RestartRouter {
        router: usize,
    },
    /// Another client annotates the Lease.
    Annotate,
    Snapshot,
    Restore,
    Delete,
}

/// A fault and its start.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Fault {
    pub at: Ms,
    pub target: FaultTarget,
    pub kind: FaultKind,
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { at, target, kind } = self;
        match target {
            FaultTarget::Node(node) => write!(f, "at {at} ms, node-{node}: {kind:?}"),
            FaultTarget::Holder => write!(f, "at {at} ms, the leader: {kind:?}"),
            FaultTarget::Others => write!(f, "at {at} ms, all followers: {kind:?}"),
        }
    }
}

/// The faults of this seed, ordered by time.
pub(crate) fn faults(seed: u64, scenario: &Scenario) -> Vec<Fault> {
    let mut random = Random::new(seed, 2);
    match scenario.faults {
        FaultProfile::Network | FaultProfile::Object => random_faults(&mut random, scenario),
        FaultProfile::Planned => planned(&mut random),
        FaultProfile::Flapping => flapping(&mut random),
    }
}

/// Faults of any kind, which may overlap.
fn random_faults(random: &mut Random, scenario: &Scenario) -> Vec<Fault> {
    let mut at = FIRST_FAULT_AT;
    let mut plan = Vec::new();
    while at < LAST_FAULT_AT {
        let target = if random.chance(40) {
            FaultTarget::Holder
        } else if scenario.kube_vip && random.chance(30) {
            FaultTarget::Node(NODES)
        } else {
            FaultTarget::Node(random.index(NODES))
        };
        let kind = random_kind(random, scenario);
        plan.push(Fault { at, target, kind });

        let causes_handover =
            matches!(kind, FaultKind::Leave { .. } | FaultKind::Unfit { .. } | FaultKind::Drain { .. });
        if causes_handover && random.chance(30) {
            disturb_handover(&mut plan, random, at);
        }
        at += random.below(8000);
    }

    plan.sort_by_key(|fault| fault.at);
    plan
}

/// Planned moves, each with time to finish before the next.
fn planned(random: &mut Random) -> Vec<Fault> {
    const PAUSE: Ms = 20_000;
    let mut at = PAUSE;
    let mut plan = Vec::new();
    for _ in 0..4 {
        let target = if random.chance(70) { FaultTarget::Holder } else { FaultTarget::Node(random.index(NODES)) };
        let duration = random.between(3000, 20_000);
        let kind = match random.below(8) {
            0..3 => FaultKind::Leave { restart_after: random.between(100, 5000) },
            3 | 4 => FaultKind::Drain { duration },
            5 | 6 => FaultKind::Unfit { duration },
            _ => FaultKind::StepWallBack { by: random.below(20_000) },
        };
        plan.push(Fault { at, target, kind });
        at += kind.duration() + PAUSE;
    }
    plan
}

/// The health checks of one node, or of all, flap.
fn flapping(random: &mut Random) -> Vec<Fault> {
    let nodes = if random.chance(50) { 1 } else { NODES };
    let mut plan = Vec::new();
    for node in 0..nodes {
        plan.extend(unhealthy_periods(random, node));
    }
    plan.sort_by_key(|fault| fault.at);
    plan
}

/// Half of the checks fail. Three consecutive failures make a node unhealthy, and two successes healthy again.
fn unhealthy_periods(random: &mut Random, node: usize) -> Vec<Fault> {
    const START: Ms = 25_000;
    const END: Ms = START + 600_000;
    const PERIOD: Ms = 1000;
    const FALL: u32 = 3;
    const RISE: u32 = 2;

    let mut periods = Vec::new();
    let mut unhealthy_since = None;
    let mut streak = 0;
    let mut at = START + random.below(PERIOD);
    while at < END || unhealthy_since.is_some() {
        let is_healthy = unhealthy_since.is_none();
        let check_passes = at >= END || random.chance(50);
        streak = if check_passes == is_healthy { 0 } else { streak + 1 };

        match unhealthy_since {
            None if streak == FALL => {
                unhealthy_since = Some(at);
                streak = 0;
            }
            Some(since) if streak == RISE => {
                let kind = FaultKind::FailedChecks { duration: at - since };
                periods.push(Fault { at: since, target: FaultTarget::Node(node), kind });
                unhealthy_since = None;
                streak = 0;
            }
            None | Some(_) => {}
        }
        at += PERIOD;
    }
    periods
}

/// Adds faults between an offer and its completion: the leader loses power, and candidates freeze.
fn disturb_handover(plan: &mut Vec<Fault>, random: &mut Random, at: Ms) {
    let duration = random.between(1000, MAX_FAULT_DURATION);
    let frozen = if random.chance(50) { FaultTarget::Others } else { FaultTarget::Node(random.index(NODES)) };
    plan.push(Fault { at: at - random.below(200), target: frozen, kind: FaultKind::Freeze { duration } });

    let restart_after = random.between(2000, 20_000);
    plan.push(Fault {
        at: at + random.below(1500),
        target: FaultTarget::Holder,
        kind: FaultKind::PowerLoss { restart_after },
    });
}

/// When the last of these faults has ended.
pub(crate) fn faults_end(plan: &[Fault]) -> Ms {
    let end = |fault: &Fault| fault.at + fault.kind.duration();
    plan.iter().map(end).max().unwrap_or(0).max(FIRST_FAULT_AT)
}

impl FaultKind {
    pub(crate) fn duration(self) -> Ms {
        match self {
            Self::Kill { restart_after: duration }
            | Self::PowerLoss { restart_after: duration }
            | Self::Freeze { duration }
            | Self::Drain { duration }
            | Self::FailedChecks { duration }
            | Self::Hang { duration }
            | Self::StopClock { duration }
            | Self::StallWatch { duration }
            | Self::LagWatch { duration, .. }
            | Self::DegradeApi { duration, .. }
            | Self::CutApi { duration, .. }
            | Self::CutUplink { duration }
            | Self::CutBoth { duration }
            | Self::SlowUplink { duration, .. } => duration,
            Self::Leave { restart_after } => SHUTDOWN_TIME + restart_after,
            Self::Unfit { duration } => duration + RECOVERY_TIME,
            Self::StepWallBack { .. }
            | Self::RestartRouter { .. }
            | Self::Annotate
            | Self::Snapshot
            | Self::Restore
            | Self::Delete => 0,
        }
    }
}

fn random_kind(random: &mut Random, scenario: &Scenario) -> FaultKind {
    let duration = random.below(MAX_FAULT_DURATION);
    // A kind with two numbers is twice as likely. The numbers from 22 on snapshot, restore and delete the Lease.
    let kinds = if scenario.faults == FaultProfile::Object { 26 } else { 22 };
    match random.below(kinds) {
        0 | 1 => FaultKind::Kill { restart_after: random.between(100, 8000) },
        2 => FaultKind::PowerLoss { restart_after: random.between(2000, 20_000) },
        3 | 20 => FaultKind::Leave { restart_after: random.between(500, 8000) },
        18 | 21 => FaultKind::Unfit { duration },
        19 => FaultKind::Drain { duration },
        4 | 5 => FaultKind::Freeze { duration },
        6 => FaultKind::Hang { duration },
        7 => FaultKind::StopClock { duration },
        8 => FaultKind::StepWallBack { by: random.below(20_000) },
        9 => FaultKind::StallWatch { duration },
        10 => FaultKind::LagWatch { duration, lag: random.below(1500) },
        11 => FaultKind::DegradeApi { duration, lost: random.below(30), late: random.below(30) },
        12 => FaultKind::CutApi { duration, requests_arrive: random.chance(50) },
        13 => FaultKind::CutUplink { duration },
        14 => FaultKind::CutBoth { duration },
        15 => FaultKind::SlowUplink { duration, late: random.below(400) },
        16 => FaultKind::RestartRouter { router: random.index(scenario.fabric.routers()) },
        17 => FaultKind::Annotate,
        22 => FaultKind::Snapshot,
        23 | 24 => FaultKind::Restore,
        _ => FaultKind::Delete,
    }
}
