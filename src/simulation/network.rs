//! What the current faults mean for frames, API requests and BGP connections. All nodes share each LAN.

use std::time::Duration;

use super::fault::{Fault, FaultKind};
use super::scenario::{ADDRESSES, CONTROL_PLANE, Topology};
use vipcast_base::time::Instant;

/// The index of the gateway. It is also the BGP router, and the clients are behind it.
pub(super) const GATEWAY: usize = usize::MAX;

/// How the API treats a node's request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ApiState {
    Available,
    /// The request is lost on its way.
    Unreachable,
    /// The request waits in the server.
    Stalled,
    Refusing,
    /// The server has not loaded its RBAC rules yet.
    Starting {
        is_denial_exposed: bool,
    },
}

/// The state of one node's API server.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum ServerState {
    Running,
    /// Its host refuses connections.
    Stopped,
    Silent,
}

/// The LAN and the paths to the API, as the faults in force leave them.
#[derive(Clone)]
pub(super) struct Network {
    topology: Topology,
    /// The faults in force.
    pub(super) faults: Vec<Fault>,
    /// The nodes whose kernel has each address, for conflict probes.
    pub(super) bound_on: [Vec<usize>; ADDRESSES],
}

impl Network {
    pub(super) fn new(topology: Topology) -> Self {
        Self { topology, faults: Vec::new(), bound_on: Default::default() }
    }

    pub(super) fn has(&self, kind: FaultKind) -> bool {
        self.faults.iter().any(|fault| fault.kind == kind)
    }

    /// Whether a frame gets from one host to the other.
    pub(super) fn passes(&self, from: usize, to: usize) -> bool {
        !self.faults.iter().any(|fault| match fault.kind {
            FaultKind::PowerLoss(node)
            | FaultKind::Suspend(node)
            | FaultKind::CarrierLoss(node)
            | FaultKind::DeadLink(node) => node == from || node == to,
            FaultKind::InboundLoss(node) => node == to,
            FaultKind::OutboundLoss(node) => node == from,
            FaultKind::AllLinksDead => true,
            other => other == FaultKind::OneWayPartition { from, to },
        })
    }

    /// Whether a request and its response get through.
    pub(super) fn connects(&self, one: usize, other: usize) -> bool {
        self.passes(one, other) && self.passes(other, one)
    }

    /// Whether the second LAN has cut off one of two hosts.
    pub(super) fn is_second_link_cut(&self, one: usize, other: usize) -> bool {
        self.has(FaultKind::DeadSecondLink(one)) || self.has(FaultKind::DeadSecondLink(other))
    }

    /// Like [`Self::is_second_link_cut`], if that LAN carries the address.
    pub(super) fn is_address_cut(&self, address: usize, one: usize, other: usize) -> bool {
        address != CONTROL_PLANE && self.is_second_link_cut(one, other)
    }

    pub(super) fn api_state(&self, now: Instant, node: usize) -> ApiState {
        let has_path = !self.topology.is_api_in_band || self.connects(node, GATEWAY);
        if !has_path || self.has(FaultKind::Suspend(node)) || self.has(FaultKind::ApiPartition(node)) {
            return ApiState::Unreachable;
        }

        for fault in &self.faults {
            if let FaultKind::ApiRestart { forbidden_for, is_denial_exposed } = fault.kind {
                let is_listening = now.since_boot() + forbidden_for >= fault.end();
                return if is_listening { ApiState::Starting { is_denial_exposed } } else { ApiState::Refusing };
            }
        }
        if self.has(FaultKind::ApiStall) { ApiState::Stalled } else { ApiState::Available }
    }

    /// The mean round-trip time of an API request.
    pub(super) fn api_latency(&self) -> Duration {
        for fault in &self.faults {
            if let FaultKind::SlowApi { latency } = fault.kind {
                return latency;
            }
        }
        self.topology.api_latency
    }

    pub(super) fn server_state(&self, node: usize) -> ServerState {
        if self.has(FaultKind::PowerLoss(node)) || self.has(FaultKind::FrozenServer(node)) {
            return ServerState::Silent;
        }
        if self.has(FaultKind::LocalApiRestart(node)) { ServerState::Stopped } else { ServerState::Running }
    }

    /// What a slow server adds to each direction of a request.
    pub(super) fn server_delay(&self, server: usize) -> Duration {
        let delays = self.faults.iter().filter_map(|fault| match fault.kind {
            FaultKind::SlowServer { node, latency } if node == server => Some(latency / 2),
            _ => None,
        });
        delays.sum()
    }

    /// The time until etcd has a leader.
    pub(super) fn etcd_election_left(&self, now: Instant) -> Duration {
        let election = self.faults.iter().find(|fault| fault.kind == FaultKind::EtcdElection);
        election.map(|fault| fault.end().saturating_sub(now.since_boot())).unwrap_or_default()
    }

    /// The graceful restart that the node's router is going through.
    pub(super) fn graceful_restart(&self, node: usize) -> Option<Fault> {
        self.faults.iter().copied().find(|fault| match fault.kind {
            FaultKind::GracefulRestart { node: other, .. } => self.topology.shares_router(node, other),
            _ => false,
        })
    }

    /// Whether the router's BGP daemon accepts a connection from the node.
    pub(super) fn router_accepts(&self, now: Instant, node: usize) -> bool {
        if self.has(FaultKind::SessionLoss(node)) {
            return false;
        }
        if let Some(Fault { kind: FaultKind::GracefulRestart { away, .. }, start, .. }) = self.graceful_restart(node)
            && now.since_boot() < start + away
        {
            return false;
        }
        self.faults.iter().all(|fault| {
            let FaultKind::RouterRestart { last, stagger } = fault.kind else { return true };
            let turns_before_last = (node + self.topology.nodes - last) % self.topology.nodes;
            now.since_boot() + stagger * u32::try_from(turns_before_last).unwrap() >= fault.end()
        })
    }
}
