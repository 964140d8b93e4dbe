//! Derives a cluster and its faults from a seed.
//!
//! Each `match` on a random number is a weighted choice. The order and the ranges of all draws decide what a seed
//! means, so a change here makes the regression seeds in `lib.rs` test something else.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::IndexedRandom as _;
use rand::{RngExt as _, SeedableRng as _};

use super::defect::Defect;
use super::fault::{DeletedLease, Fault, FaultKind};

/// The number of addresses with Services. The first is the control-plane VIP, and each Service has one.
pub(super) const ADDRESSES: usize = 3;
/// The index of the control-plane VIP.
pub(super) const CONTROL_PLANE: usize = 0;
/// The racks of [`Fabric::LeafSpine`], over which the nodes are dealt out.
pub(super) const RACKS: usize = 3;
const NODE_AS: u32 = 65_000;
const ROUTER_AS: u32 = 65_100;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Arp,
    Bgp,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Fabric {
    /// One router in an AS of its own.
    Router,
    /// One router in the nodes' AS.
    Ibgp,
    /// One router, and node 0 in another AS than the other nodes.
    MixedAs,
    /// A spine, and a leaf with an AS of its own in each rack.
    LeafSpine,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum LeaseStore {
    Api,
    /// Node 0 runs kube-vip.
    ApiWithKubeVip,
    Members,
}

/// How Lease requests and health checks reach the API. No watch hangs in either model.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ApiModel {
    /// One API with a stand-in for its client. The seeds' faults of the API and of its network need this.
    Shared,
    /// A server on each node, with the shipped request policy and the shipped comparison of health checks.
    PerServer,
}

/// The lease duration, the renew deadline and the retry period.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Timers {
    Default,
    /// Those in the manifests of kube-vip 1.1 and later.
    Long,
}

impl Timers {
    pub(super) const fn lease_duration(self) -> Duration {
        match self {
            Self::Default => Duration::from_secs(5),
            Self::Long => Duration::from_secs(15),
        }
    }

    pub(super) const fn renew_deadline(self) -> Duration {
        match self {
            Self::Default => Duration::from_secs(3),
            Self::Long => Duration::from_secs(10),
        }
    }

    pub(super) const fn retry_period(self) -> Duration {
        match self {
            Self::Default => Duration::from_secs(1),
            Self::Long => Duration::from_secs(2),
        }
    }

    /// Stretches a time that was chosen for the default lease.
    pub(super) fn stretch(self, time: Duration) -> Duration {
        match self {
            Self::Default => time,
            Self::Long => time * 3,
        }
    }
}

/// The health check of the node's own API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum HealthCheck {
    Default,
    /// A URL, with this period in seconds.
    UrlWithPeriod(u32),
    /// A URL, with this timeout in seconds.
    UrlWithTimeout(u32),
}

/// How the faults of a run are chosen.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Schedule {
    /// One fault or two overlapping ones, as in the soak test.
    Round,
    /// Many overlapping faults.
    Storm,
    /// One planned move after another.
    Planned,
    /// The health checks of one node or of all keep failing and recovering.
    Flapping,
}

/// What stays the same throughout a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Topology {
    pub(super) protocol: Protocol,
    /// Whether `--bgp` is set. With [`Protocol::Arp`], no client uses the routes.
    pub(super) has_bgp: bool,
    pub(super) nodes: usize,
    /// `--servicesElection`. It is always set with BGP, which elects no owner without it.
    pub(super) spreads_services: bool,
    pub(super) api_model: ApiModel,
    /// With [`ApiModel::PerServer`], whether a write's event arrives before its response. Real servers use both orders.
    pub(super) is_watch_first: bool,
    /// With [`ApiModel::PerServer`], whether a kubelet requests each server's `/readyz`.
    pub(super) has_kubelet_probes: bool,
    /// Whether the API is reached over the data link. Otherwise there is a management network.
    pub(super) is_api_in_band: bool,
    /// The round-trip time of an API request without a fault.
    pub(super) api_latency: Duration,
    /// How late the kernels remove an expired address.
    pub(super) expiry_delay: Duration,
    pub(super) schedule: Schedule,
    pub(super) store: LeaseStore,
    /// How many members have `--startAsLeader`. They are the first nodes.
    pub(super) preferred_leaders: usize,
    pub(super) timers: Timers,
    pub(super) health_check: HealthCheck,
    pub(super) has_services: bool,
    /// Whether Services are added, edited and deleted during the storm.
    pub(super) has_churn: bool,
    /// Whether the Services are announced on a second LAN, which carries no heartbeats.
    pub(super) has_second_link: bool,
    pub(super) has_heartbeats: bool,
    /// `--heartbeatInterval 100`, whatever the lease.
    pub(super) has_fast_heartbeats: bool,
    pub(super) fabric: Fabric,
    /// The routers' hold time or BFD detection time. With `None`, a failed node's routes stay until it returns.
    pub(super) router_timeout: Option<Duration>,
    /// The longest time that the routers take to apply an update that they have acknowledged.
    pub(super) router_delay: Duration,
    /// Whether each node also has a session with a router that the clients do not use.
    pub(super) has_second_router: bool,
    /// `--bgpFence origin`.
    pub(super) has_origin_fence: bool,
    pub(super) has_path_fence: bool,
    pub(super) has_standby: bool,
    pub(super) defect: Option<Defect>,
}

impl Topology {
    /// A cluster with the default settings that reaches the API over a management network.
    pub(super) const fn new(protocol: Protocol, nodes: usize) -> Self {
        Self {
            protocol,
            has_bgp: matches!(protocol, Protocol::Bgp),
            nodes,
            spreads_services: matches!(protocol, Protocol::Bgp),
            api_model: ApiModel::Shared,
            is_watch_first: false,
            has_kubelet_probes: true,
            is_api_in_band: false,
            api_latency: Duration::from_millis(10),
            expiry_delay: Duration::ZERO,
            schedule: Schedule::Round,
            store: LeaseStore::Api,
            preferred_leaders: 0,
            timers: Timers::Default,
            health_check: HealthCheck::Default,
            has_services: true,
            has_churn: false,
            has_second_link: false,
            has_heartbeats: true,
            has_fast_heartbeats: false,
            fabric: Fabric::Router,
            router_timeout: None,
            router_delay: Duration::ZERO,
            has_second_router: false,
            has_origin_fence: false,
            has_path_fence: false,
            has_standby: false,
            defect: None,
        }
    }

    pub(super) const fn addresses(&self) -> usize {
        if self.has_services { ADDRESSES } else { 1 }
    }

    pub(super) fn runs_kube_vip(&self, node: usize) -> bool {
        self.store == LeaseStore::ApiWithKubeVip && node == 0
    }

    pub(super) fn node_as(&self, node: usize) -> u32 {
        if self.fabric == Fabric::MixedAs && node == 0 { NODE_AS + 1 } else { NODE_AS }
    }

    pub(super) fn shares_router(&self, one: usize, other: usize) -> bool {
        self.fabric != Fabric::LeafSpine || one % RACKS == other % RACKS
    }

    /// The AS of the node's router.
    pub(super) fn router_as(&self, node: usize) -> u32 {
        match self.fabric {
            Fabric::Router | Fabric::MixedAs => ROUTER_AS,
            Fabric::Ibgp => NODE_AS,
            Fabric::LeafSpine => ROUTER_AS + u32::try_from(node % RACKS).unwrap(),
        }
    }
}

/// The seeded generator of one run's topology and faults.
pub(super) struct Scenario {
    pub(super) topology: Topology,
    seed: u64,
    random: StdRng,
}

impl Scenario {
    pub(super) fn new(seed: u64) -> Self {
        let mut random = StdRng::seed_from_u64(seed);
        let protocol = if seed.is_multiple_of(2) { Protocol::Arp } else { Protocol::Bgp };
        let nodes = random.random_range(3..=5);
        let topology = Topology {
            spreads_services: protocol == Protocol::Bgp || random.random_bool(0.5),
            is_api_in_band: random.random_bool(0.5),
            api_latency: Duration::from_millis(random.random_range(2..40)),
            expiry_delay: Duration::from_millis(random.random_range(0..400)),
            ..Topology::new(protocol, nodes)
        };
        let mut scenario = Self { topology, seed, random };
        match seed % 30 {
            6..=11 | 18..22 | 25 | 27 => scenario.vary(Schedule::Storm),
            13 if seed % 60 < 30 => scenario.vary(Schedule::Round),
            14..18 => scenario.vary(Schedule::Round),
            22 | 23 if seed % 120 < 30 => scenario.vary(Schedule::Flapping),
            22 | 23 => scenario.vary(Schedule::Planned),
            _ => {}
        }
        scenario
    }

    /// Draws the fabric and, except for a round, the settings that are not the default.
    fn vary(&mut self, schedule: Schedule) {
        let Self { topology, random, seed } = self;
        let is_bgp = topology.protocol == Protocol::Bgp;
        topology.schedule = schedule;
        if is_bgp {
            let fabrics = [Fabric::Router, Fabric::Ibgp, Fabric::MixedAs, Fabric::LeafSpine, Fabric::LeafSpine];
            topology.fabric = *fabrics.choose(random).unwrap();
            topology.has_origin_fence = matches!(topology.fabric, Fabric::MixedAs | Fabric::LeafSpine);
        }
        if schedule == Schedule::Round {
            return;
        }

        topology.store = match random.random_range(0..4) {
            0 => LeaseStore::Members,
            1 if is_bgp && schedule == Schedule::Storm => LeaseStore::ApiWithKubeVip,
            _ => LeaseStore::Api,
        };
        topology.has_services =
            topology.store == LeaseStore::Api && schedule != Schedule::Flapping && random.random_bool(0.5);
        // This takes no draw, and spares the regression seeds that need constant Services.
        topology.has_churn = topology.has_services && schedule == Schedule::Storm && *seed % 210 >= 90;
        if !topology.has_services {
            topology.nodes = 3;
            topology.has_heartbeats = random.random_bool(0.5);
        }
        if is_bgp {
            topology.router_timeout = [None, Some(900), Some(9000)].choose(random).unwrap().map(Duration::from_millis);
            topology.has_path_fence = random.random_bool(0.4);
            topology.has_standby = random.random_bool(0.3);
            topology.router_delay = Duration::from_millis(*[0, 50, 500].choose(random).unwrap());
            topology.has_second_router = random.random_bool(0.3);
        }
        if topology.store != LeaseStore::Members && schedule != Schedule::Flapping && random.random_bool(0.15) {
            topology.timers = Timers::Long;
        }
        // Any fence can meet any fabric. Without the ORIGIN fence, a failover across ASes waits for the routers' timers.
        if is_bgp && schedule != Schedule::Flapping && random.random_bool(0.25) {
            topology.has_origin_fence = !topology.has_origin_fence;
        }
    }

    /// The faults of the run. Most of them hit one of `owners`, which has the node of each address.
    pub(super) fn faults(&mut self, now: Duration, owners: &[usize]) -> Vec<Fault> {
        let start = now + self.random_millis(0..1000);
        let mut faults = match (self.topology.schedule, self.seed % 30) {
            (Schedule::Storm, _) => self.storm(start, owners),
            (Schedule::Planned, _) => self.planned_moves(start, owners),
            (Schedule::Flapping, _) => self.flapping_health(start, owners),
            (Schedule::Round, 13) if self.seed % 60 < 30 => self.graceful_restarts(start, owners),
            (Schedule::Round, 14 | 15) => self.departure(start, owners),
            // Random faults would rarely combine like these. The first combination needs ARP, which even seeds use.
            (Schedule::Round, 24 | 26) => self.flap_in_holdover(start, owners),
            (Schedule::Round, 28 | 29) => self.death_under_slow_api(start, owners),
            (Schedule::Round, _) => self.random_faults(start, owners),
        };
        for fault in &mut faults {
            fault.start = start + self.topology.timers.stretch(fault.start - start);
            fault.duration = self.topology.timers.stretch(fault.duration);
        }
        faults
    }

    /// One router restarts gracefully, or two do in turn, as in an upgrade of the switches.
    fn graceful_restarts(&mut self, mut start: Duration, owners: &[usize]) -> Vec<Fault> {
        let mut faults = Vec::new();
        for targets in [owners, &[]].into_iter().take(self.random.random_range(1..=2)) {
            let away = self.fault_duration();
            // A router that ends its deferral before the nodes have reconnected drops their routes.
            let duration = away + self.random_millis(1000..16_000);
            let sends_end_of_rib = self.random.random_bool(0.5);
            let kind = FaultKind::GracefulRestart { node: self.victim(targets), away, sends_end_of_rib };
            faults.push(Fault { kind, start, duration });
            start += duration + self.random_millis(1000..8000);
        }
        faults
    }

    /// A shutdown, a drain or failing binds. A fault of a node overlaps half of them.
    fn departure(&mut self, start: Duration, owners: &[usize]) -> Vec<Fault> {
        let kinds = [FaultKind::Shutdown, FaultKind::Drain, FaultKind::BindFailure];
        let first = self.fault_among(&kinds, start, owners);
        if self.random.random_bool(0.5) {
            return vec![first];
        }
        let second_start = self.time_during(&first);
        vec![first, self.node_fault(second_start, owners)]
    }

    fn storm(&mut self, mut start: Duration, owners: &[usize]) -> Vec<Fault> {
        let mut kinds: Vec<fn(usize) -> FaultKind> = vec![
            FaultKind::Shutdown,
            FaultKind::Shutdown,
            FaultKind::Kill,
            FaultKind::Drain,
            FaultKind::BindFailure,
            FaultKind::Suspend,
            FaultKind::WallClockStep,
            FaultKind::ErraticApi,
            FaultKind::ErraticApi,
            FaultKind::WatchStall,
        ];
        if self.topology.store == LeaseStore::Api {
            kinds.push(FaultKind::Hang);
        }
        if self.topology.has_second_router {
            kinds.push(FaultKind::SecondSessionLoss);
        }
        let mut faults = match self.random.random_range(0..8) {
            0 => self.interrupted_handover(start, owners[CONTROL_PLANE]),
            1 => self.restart_of_followers(start, owners[CONTROL_PLANE]),
            _ => vec![self.node_fault(start, owners)],
        };
        // Without Services, a run is several times faster.
        for _ in 0..if self.topology.has_services { 5 } else { 12 } {
            start += self.random_millis(0..6000);
            faults.push(match self.random.random_range(0..10) {
                0..4 => self.node_fault(start, &[]),
                4..8 => self.fault_among(&kinds, start, &[]),
                8 => self.shared_fault(start, &[]),
                _ => {
                    let kinds = [
                        FaultKind::Annotation,
                        FaultKind::Restore,
                        FaultKind::CandidatesDenied,
                        FaultKind::HeartbeatsBlocked,
                    ];
                    Fault { kind: *kinds.choose(&mut self.random).unwrap(), start, duration: self.fault_duration() }
                }
            });
        }
        if self.topology.store == LeaseStore::Members {
            // Members require less skew than a step causes.
            faults.retain(|fault| !matches!(fault.kind, FaultKind::WallClockStep(_)));
        } else if matches!(self.seed % 30, 10 | 11) {
            let start = self.time_during(&faults[0]);
            faults.push(Fault { kind: FaultKind::ElectionWritesRejected, start, duration: self.fault_duration() });
        }
        faults
    }

    /// The leader dies while it offers the lease to frozen candidates, which find the offer when it is outdated.
    fn interrupted_handover(&mut self, start: Duration, leader: usize) -> Vec<Fault> {
        let duration = self.random_millis(6000..12_000);
        let candidates = (0..self.topology.nodes).filter(|node| *node != leader && !self.topology.runs_kube_vip(*node));
        let kinds = candidates.map(FaultKind::Pause).chain([FaultKind::Shutdown(leader)]);
        let mut faults: Vec<Fault> = kinds.map(|kind| Fault { kind, start, duration }).collect();
        faults.push(Fault { kind: FaultKind::PowerLoss(leader), start: start + self.random_millis(0..1500), duration });
        faults
    }

    /// All other nodes forget the leader while it is cut off from the lease store.
    fn restart_of_followers(&mut self, start: Duration, leader: usize) -> Vec<Fault> {
        let mut faults = vec![Fault { kind: FaultKind::ApiPartition(leader), start, duration: self.fault_duration() }];
        for node in (0..self.topology.nodes).filter(|node| *node != leader) {
            faults.push(Fault { kind: FaultKind::Kill(node), start, duration: self.random_millis(50..1000) });
        }
        faults
    }

    fn planned_moves(&mut self, mut start: Duration, owners: &[usize]) -> Vec<Fault> {
        let mut kinds: Vec<fn(usize) -> FaultKind> =
            vec![FaultKind::Shutdown, FaultKind::Shutdown, FaultKind::Drain, FaultKind::LocalApiRestart];
        if self.topology.has_second_router {
            kinds.push(FaultKind::SecondSessionLoss);
        }
        let mut faults = Vec::new();
        for targets in [owners, &[], &[]] {
            let fault = self.fault_among(&kinds, start, targets);
            // A restarted member votes again by then.
            start = fault.end() + Duration::from_secs(8);
            faults.push(fault);
        }
        faults
    }

    fn flapping_health(&mut self, first: Duration, owners: &[usize]) -> Vec<Fault> {
        let nodes = if self.random.random_bool(0.3) { owners.to_vec() } else { (0..self.topology.nodes).collect() };
        let mut faults = Vec::new();
        for node in nodes {
            let mut start = first;
            for _ in 0..10 {
                start += self.random_millis(3000..12_000);
                let duration = self.random_millis(1000..5000);
                faults.push(Fault { kind: FaultKind::LocalApiRestart(node), start, duration });
                start += duration;
            }
        }
        faults
    }

    fn fault_among(&mut self, kinds: &[fn(usize) -> FaultKind], start: Duration, owners: &[usize]) -> Fault {
        let kind = kinds.choose(&mut self.random).unwrap();
        Fault { kind: kind(self.victim(owners)), start, duration: self.fault_duration() }
    }

    /// One fault of a node (30 %) or of all nodes (20 %), or such a fault overlapped by one of a node (20 % and 30 %).
    fn random_faults(&mut self, start: Duration, owners: &[usize]) -> Vec<Fault> {
        match self.random.random_range(0..10) {
            0..=2 => vec![self.node_fault(start, owners)],
            3..=4 => {
                let mut fault = self.shared_fault(start, owners);
                // Owners must survive a restart even if the client fails to recognize it.
                if let FaultKind::ApiRestart { is_denial_exposed, .. } = &mut fault.kind {
                    *is_denial_exposed = true;
                }
                vec![fault]
            }
            5..=6 => {
                let first = self.node_fault(start, owners);
                let second_start = self.time_during(&first);
                vec![first, self.node_fault(second_start, owners)]
            }
            _ => {
                let first = self.shared_fault(start, owners);
                let second_start = self.time_during(&first);
                vec![first, self.node_fault(second_start, owners)]
            }
        }
    }

    /// An owner in holdover loses its carrier for a moment.
    fn flap_in_holdover(&mut self, start: Duration, owners: &[usize]) -> Vec<Fault> {
        let outage = Fault { kind: FaultKind::ApiStall, start, duration: self.random_millis(11_000..14_000) };
        let kind = FaultKind::CarrierLoss(self.service_owner(owners));
        let flap_start = start + self.random_millis(4000..7000);
        vec![outage, Fault { kind, start: flap_start, duration: self.random_millis(50..300) }]
    }

    /// An owner dies while every request takes longer than a retry period, and only the coordinator can revoke its
    /// epoch.
    fn death_under_slow_api(&mut self, start: Duration, owners: &[usize]) -> Vec<Fault> {
        // The faults outlast the checker's deadline, so that their end cannot be what restores the address.
        let duration = Duration::from_secs(40);
        // The firewall comes first, so that the owners can remove their successors while the API is still fast.
        let firewall = Fault { kind: FaultKind::HeartbeatsBlocked, start, duration };

        let slow_start = start + Duration::from_secs(1);
        let slow =
            Fault { kind: FaultKind::SlowApi { latency: self.random_millis(1200..1600) }, start: slow_start, duration };
        let kind = FaultKind::Kill(self.service_owner(owners));
        vec![firewall, slow, Fault { kind, start: slow_start + self.random_millis(2000..4000), duration }]
    }

    fn service_owner(&mut self, owners: &[usize]) -> usize {
        owners[self.random.random_range(CONTROL_PLANE + 1..owners.len())]
    }

    /// A fault of one node. All kinds are equally likely.
    fn node_fault(&mut self, start: Duration, owners: &[usize]) -> Fault {
        let node = self.victim(owners);
        let other = (node + self.random.random_range(1..self.topology.nodes)) % self.topology.nodes;
        let kind = match self.random.random_range(0..11) {
            0 => FaultKind::PowerLoss(node),
            1 => FaultKind::Kill(node),
            2 => FaultKind::Pause(node),
            3 => FaultKind::CarrierLoss(node),
            4 => FaultKind::DeadLink(node),
            5 => FaultKind::InboundLoss(node),
            6 => FaultKind::OutboundLoss(node),
            7 => FaultKind::OneWayPartition { from: node, to: other },
            8 => FaultKind::OneWayPartition { from: other, to: node },
            9 => FaultKind::ApiPartition(node),
            _ => FaultKind::LocalApiRestart(node),
        };
        Fault { kind, start, duration: self.fault_duration() }
    }

    /// A fault that affects all nodes, or the deletion of a Lease.
    fn shared_fault(&mut self, start: Duration, owners: &[usize]) -> Fault {
        let mut duration = self.fault_duration();
        let kind = match self.random.random_range(0..9) {
            0 => FaultKind::ApiStall,
            1 => FaultKind::SlowApi { latency: self.random_millis(200..3000) },
            2 | 3 => {
                let forbidden_for = self.random_millis(200..1500);
                duration += forbidden_for;
                FaultKind::ApiRestart { forbidden_for, is_denial_exposed: false }
            }
            4 | 5 => {
                duration = Duration::ZERO;
                FaultKind::Deletion(self.lease_to_delete(owners))
            }
            6 | 7 if self.topology.protocol == Protocol::Bgp => {
                let stagger = self.random_millis(0..1000);
                duration += stagger * u32::try_from(self.topology.nodes).unwrap();
                FaultKind::RouterRestart { last: self.victim(owners), stagger }
            }
            // With ARP there is no router to restart, so this gets that share too.
            _ => FaultKind::AllLinksDead,
        };
        Fault { kind, start, duration }
    }

    fn lease_to_delete(&mut self, owners: &[usize]) -> DeletedLease {
        match self.random.random_range(0..5) {
            0 => DeletedLease::ControlPlane,
            1 => DeletedLease::Services,
            2 => DeletedLease::Plan,
            3 => DeletedLease::Member(self.victim(owners)),
            _ => DeletedLease::Candidate(self.victim(owners)),
        }
    }

    /// The node that a fault hits. It is usually an owner, because the others matter less.
    fn victim(&mut self, owners: &[usize]) -> usize {
        if owners.is_empty() || self.random.random_bool(0.3) {
            return self.random.random_range(0..self.topology.nodes);
        }
        owners[self.random.random_range(0..owners.len())]
    }

    /// A duration around the heartbeat timeout, the renew deadline or the lease duration, or well beyond them.
    fn fault_duration(&mut self) -> Duration {
        match self.random.random_range(0..4) {
            0 => self.random_millis(50..700),
            1 => self.random_millis(700..3000),
            2 => self.random_millis(3000..7000),
            _ => self.random_millis(7000..13_500),
        }
    }

    /// A time while the fault lasts, or within a second of its end.
    fn time_during(&mut self, fault: &Fault) -> Duration {
        let period = fault.duration + Duration::from_secs(1);
        fault.start + period.mul_f64(self.random.random())
    }

    fn random_millis(&mut self, range: Range<u64>) -> Duration {
        Duration::from_millis(self.random.random_range(range))
    }
}
