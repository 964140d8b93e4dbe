//! Derives a cluster and its faults from a seed.
//!
//! Each `match` on a random number is a weighted choice. The order and the ranges of all draws decide what a seed
//! means, so a change here makes the regression seeds in `mod.rs` test something else.

use std::ops::Range;
use std::time::Duration;

use rand::rngs::StdRng;
use rand::{RngExt as _, SeedableRng as _};

use super::fault::{DeletedLease, Fault, FaultKind};

/// The number of addresses. The first is the control-plane VIP, and the others belong to one Service each.
pub(super) const ADDRESSES: usize = 3;
/// The index of the control-plane VIP.
pub(super) const CONTROL_PLANE: usize = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Protocol {
    Arp,
    Bgp,
}

/// What stays the same throughout a run.
#[derive(Clone, Copy, Debug)]
pub(super) struct Topology {
    pub(super) protocol: Protocol,
    pub(super) nodes: usize,
    /// `--servicesElection`. It is always set with BGP, which elects no owner without it.
    pub(super) spreads_services: bool,
    /// Whether the API is reached over the data link. Otherwise there is a management network.
    pub(super) is_api_in_band: bool,
    /// The round-trip time of an API request without a fault.
    pub(super) api_latency: Duration,
    /// How late the kernels remove an expired address.
    pub(super) expiry_delay: Duration,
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
        let topology = Topology {
            protocol,
            nodes: random.random_range(3..=5),
            spreads_services: protocol == Protocol::Bgp || random.random_bool(0.5),
            is_api_in_band: random.random_bool(0.5),
            api_latency: Duration::from_millis(random.random_range(2..40)),
            expiry_delay: Duration::from_millis(random.random_range(0..400)),
        };
        Self { topology, seed, random }
    }

    /// One round, as in the soak test: one fault or two overlapping ones. Most of them hit one of `owners`, which has
    /// the node of each address.
    pub(super) fn faults(&mut self, now: Duration, owners: &[usize]) -> Vec<Fault> {
        let start = now + self.random_millis(0..1000);
        // Random faults would rarely combine like these, so four seeds in thirty are reserved for them. The first
        // combination needs ARP, which even seeds use.
        match self.seed % 30 {
            24 | 26 => self.flap_in_holdover(start, owners),
            28 | 29 => self.death_under_slow_api(start, owners),
            _ => self.random_faults(start, owners),
        }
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
