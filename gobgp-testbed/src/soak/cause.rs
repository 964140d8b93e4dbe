//! Finds the moves of a round, and decides whether its faults justify them.
//!
//! A move resets connections. It is justified if the operator asked for it, or if a fault singled out the owner for
//! long enough to be detected. A fault of another node, or of all nodes alike, justifies none.

use std::collections::BTreeSet;
use std::fmt;
use std::net::Ipv4Addr;
use std::time::Duration;

use super::plan::Action;
use crate::nodes::Fault;
use crate::parts::responders::Sample;

/// The shortest fault of the data path that the other nodes can detect.
/// Successors take over five heartbeat intervals after the last heartbeat, which can precede the fault by one.
const DETECTION_TIME: Duration = Duration::from_millis(400);
/// The shortest loss of the API that may cost a node its lease.
///
/// A lease outlasts an API latency of 2 s, and TCP backs off for up to twice the duration of a fault.
const API_DETECTION_TIME: Duration = Duration::from_millis(1400);
/// A node counts as the owner after it alone has sent this many replies in a row. Fewer can be late ones.
const MIN_OWNER_REPLIES: usize = 5;
/// The number of nodes besides the owner.
const OTHER_NODES: usize = 2;

/// A fault and how long it really lasted, including the commands that injected and healed it.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct InjectedFault {
    pub(super) action: Action,
    pub(super) duration: Duration,
}

/// What an address is used for.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Purpose {
    ControlPlane,
    Service,
}

/// A change of the node that answers for an address.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Move {
    address: Ipv4Addr,
    purpose: Purpose,
    from: u8,
    to: u8,
}

impl fmt::Display for Move {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let purpose = match self.purpose {
            Purpose::ControlPlane => "the control-plane VIP",
            Purpose::Service => "the Service address",
        };
        write!(f, "{purpose} {} moved from n{} to n{}", self.address, self.from, self.to)
    }
}

impl Move {
    /// Whether these faults justify that the address left its owner.
    pub(super) fn has_cause(&self, faults: &[InjectedFault]) -> bool {
        faults.iter().any(|fault| self.is_caused_by(*fault)) || is_isolated(self.from, faults)
    }

    fn is_caused_by(&self, InjectedFault { action, duration }: InjectedFault) -> bool {
        match action {
            Action::RollingRestart => true,
            Action::Node(node, fault) => {
                node == self.from && min_duration_for_move(fault).is_some_and(|time| duration >= time)
            }
            Action::UplinkLoss(node) => node == self.from && duration >= DETECTION_TIME,
            Action::LeafRestart(node) => node == self.from,
            // The control-plane VIP leads to the node's own API server. A Service address does not.
            Action::ApiRestart(node) => node == self.from && self.purpose == Purpose::ControlPlane,
            // kube-proxy's rules keep working while it restarts. The other faults affect all nodes alike.
            Action::ProxyRestart(_) | Action::RouterRestart | Action::Blackout | Action::EtcdStall => false,
        }
    }
}

/// How long a fault of the owner must last to justify a move, if it ever does.
const fn min_duration_for_move(fault: Fault) -> Option<Duration> {
    match fault {
        // However soon these are healed, the owner has lost its process or the source address of its sessions.
        Fault::Killed | Fault::PowerLoss | Fault::AddressLost => Some(Duration::ZERO),
        Fault::Frozen | Fault::SilentLink(_) | Fault::CutOff => Some(DETECTION_TIME),
        Fault::ApiLost => Some(API_DETECTION_TIME),
        // One partition leaves the owner a working path; see `is_isolated` for two.
        Fault::PartitionedFrom(_) => None,
    }
}

/// Whether a node was partitioned from both others. They cannot tell that clients still reach it.
fn is_isolated(node: u8, faults: &[InjectedFault]) -> bool {
    let mut lost_peers = BTreeSet::new();
    for fault in faults.iter().filter(|fault| fault.duration >= DETECTION_TIME) {
        let Action::Node(one, Fault::PartitionedFrom(other)) = fault.action else { continue };
        if one == node {
            lost_peers.insert(other);
        } else if other == node {
            lost_peers.insert(one);
        }
    }
    lost_peers.len() == OTHER_NODES
}

/// All moves in these samples, given the owners before them. The first address is the control-plane VIP.
pub(super) fn moves(samples: &[Sample], addresses: &[Ipv4Addr], owners: &[u8]) -> Vec<Move> {
    let mut moves = Vec::new();
    for (index, (&address, &initial_owner)) in addresses.iter().zip(owners).enumerate() {
        let purpose = if index == 0 { Purpose::ControlPlane } else { Purpose::Service };
        let mut from = initial_owner;
        for to in sole_responders(samples, address) {
            if to != from {
                moves.push(Move { address, purpose, from, to });
                from = to;
            }
        }
    }

    moves
}

/// The node of each run of at least [`MIN_OWNER_REPLIES`] replies from one node alone.
fn sole_responders(samples: &[Sample], address: Ipv4Addr) -> Vec<u8> {
    let answered_samples = samples.iter().filter(|sample| sample.address == address && !sample.nodes.is_empty());
    let replies: Vec<&BTreeSet<u8>> = answered_samples.map(|sample| &sample.nodes).collect();

    let mut responders: Vec<u8> = Vec::new();
    for run in replies.chunk_by(|one, next| one == next) {
        let Some(nodes) = run.first() else { continue };
        if run.len() >= MIN_OWNER_REPLIES && nodes.len() == 1 {
            responders.extend(nodes.first());
        }
    }
    responders
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::lab::Cut;

    const ADDRESS: Ipv4Addr = Ipv4Addr::new(10, 77, 0, 75);

    /// The moves from n1, given runs of equal samples.
    fn moves_in(runs: &[(&[u8], usize)]) -> Vec<(u8, u8)> {
        let sample =
            |nodes: &[u8]| Sample { at: Duration::ZERO, address: ADDRESS, nodes: nodes.iter().copied().collect() };
        let samples: Vec<Sample> = runs.iter().flat_map(|(nodes, count)| vec![sample(nodes); *count]).collect();
        moves(&samples, &[ADDRESS], &[1]).iter().map(|moved| (moved.from, moved.to)).collect()
    }

    #[test]
    fn a_move_counts_even_if_the_address_returns() {
        assert_eq!(moves_in(&[(&[1], 9), (&[], 50), (&[1], 9)]), []);
        assert_eq!(moves_in(&[(&[1, 2], 9), (&[2], 9), (&[1], 1), (&[2], 9)]), [(1, 2)]);
        assert_eq!(moves_in(&[(&[3], 9), (&[], 9), (&[1], 9)]), [(1, 3), (3, 1)]);
    }

    #[test]
    fn only_a_detectable_fault_of_the_owner_justifies_a_move() {
        let silent = |node| Action::Node(node, Fault::SilentLink(Cut::Both));
        let partition = |node, other| Action::Node(node, Fault::PartitionedFrom(other));

        // The faults, their duration in milliseconds, and the verdicts for the control plane and for a Service.
        let cases: [(&[Action], u64, [bool; 2]); 14] = [
            (&[silent(1)], 500, [true, true]),
            (&[silent(1)], 300, [false, false]),
            (&[silent(2), Action::Node(3, Fault::PowerLoss)], 9000, [false, false]),
            (&[Action::EtcdStall, Action::Node(1, Fault::Killed)], 200, [true, true]),
            (&[Action::Node(1, Fault::ApiLost)], 1000, [false, false]),
            (&[Action::RollingRestart], 200, [true, true]),
            (&[Action::ApiRestart(1)], 200, [true, false]),
            (&[Action::ApiRestart(2), Action::ProxyRestart(1)], 9000, [false, false]),
            (&[Action::RouterRestart, Action::Blackout, Action::EtcdStall], 9000, [false, false]),
            (&[Action::LeafRestart(1)], 200, [true, true]),
            (&[Action::UplinkLoss(1)], 9000, [true, true]),
            (&[Action::LeafRestart(2), Action::UplinkLoss(3)], 9000, [false, false]),
            (&[partition(1, 3)], 9000, [false, false]),
            (&[partition(1, 3), partition(2, 1)], 9000, [true, true]),
        ];
        for (actions, millis, expected) in cases {
            let duration = Duration::from_millis(millis);
            let faults: Vec<InjectedFault> = actions.iter().map(|&action| InjectedFault { action, duration }).collect();
            let result = |purpose| Move { address: ADDRESS, purpose, from: 1, to: 2 }.has_cause(&faults);
            assert_eq!([Purpose::ControlPlane, Purpose::Service].map(result), expected, "{faults:?}");
        }
    }
}
