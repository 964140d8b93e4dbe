//! Derives the soak test's faults from a seed.
//!
//! The seed fixes the faults and their durations. A fault's node is chosen relative to the owner of an address, so it
//! can differ between two runs with the same seed.

use std::fmt;
use std::time::Duration;

use super::options::Mode;
use crate::lab::{Cut, next_node};
use crate::nodes::Fault;
use crate::random::Random;

/// How long a fault can last, in milliseconds. The values lie around the timeouts of the heartbeats, the lease and
/// the health check, so that a fault can end just before or after each of them.
const BASE_DURATIONS_MS: [u64; 6] = [200, 400, 1000, 2500, 4500, 9000];

/// One fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// A fault on the node with this number.
    Node(u8, Fault),
    /// Freezes etcd.
    EtcdStall,
    /// Stops and starts each node in turn.
    RollingRestart,
    /// Kills this node's API server.
    ApiRestart(u8),
    /// Kills this node's kube-proxy.
    ProxyRestart(u8),
    /// Stops the router that all clients use.
    RouterRestart,
    /// Stops the BGP daemon of this node's leaf.
    LeafRestart(u8),
    /// The uplink of this node's leaf drops all frames.
    UplinkLoss(u8),
    /// The data links of all nodes drop all frames.
    Blackout,
}

impl Action {
    /// The name under which the summary counts it.
    pub(super) const fn kind(self) -> &'static str {
        match self {
            Self::Node(_, Fault::Killed) => "kill",
            Self::Node(_, Fault::Frozen) => "freeze",
            Self::Node(_, Fault::PowerLoss) => "power loss",
            Self::Node(_, Fault::SilentLink(Cut::Both) | Fault::AddressLost) => "dead link",
            Self::Node(_, Fault::SilentLink(Cut::FromHost | Cut::ToHost)) => "one-way partition",
            Self::Node(_, Fault::PartitionedFrom(_)) => "partial partition",
            Self::Node(_, Fault::ApiLost) => "API partition",
            Self::Node(_, Fault::CutOff) => "full partition",
            Self::EtcdStall => "etcd stall",
            Self::RollingRestart => "rolling restart",
            Self::ApiRestart(_) => "API server restart",
            Self::ProxyRestart(_) => "kube-proxy restart",
            Self::RouterRestart => "router restart",
            Self::LeafRestart(_) => "leaf restart",
            Self::UplinkLoss(_) => "leaf uplink loss",
            Self::Blackout => "blackout",
        }
    }
}

/// A fault, and the time until the next one.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Step {
    pub action: Action,
    pub duration: Duration,
}

impl fmt::Display for Step {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let Self { action, duration } = self;
        match action {
            Action::Node(number, fault) => write!(f, "n{number} {fault}, {duration:.1?}"),
            Action::ApiRestart(number)
            | Action::ProxyRestart(number)
            | Action::LeafRestart(number)
            | Action::UplinkLoss(number) => write!(f, "n{number} {}, {duration:.1?}", action.kind()),
            Action::EtcdStall | Action::RollingRestart | Action::RouterRestart | Action::Blackout => {
                write!(f, "{}, {duration:.1?}", action.kind())
            }
        }
    }
}

/// Overlapping faults. After the last, all are healed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Round {
    pub steps: Vec<Step>,
}

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let steps: Vec<String> = self.steps.iter().map(Step::to_string).collect();
        f.write_str(&steps.join(", then also "))
    }
}

/// An endless series of rounds.
#[derive(Debug)]
pub(super) struct Plan {
    random: Random,
    mode: Mode,
}

impl Plan {
    pub(super) const fn new(seed: u64, mode: Mode) -> Self {
        Self { random: Random::new(seed), mode }
    }

    /// The next round, given the owner of each address. A third of the rounds have two faults, on different targets.
    pub(super) fn next_round(&mut self, owners: &[u8]) -> Round {
        let node = self.draw_target(owners);
        let target_fault = self.draw_node_fault(node);
        let other_node_fault = self.draw_node_fault(next_node(node));

        // The width of each range is the weight of that kind of round, out of 18.
        let actions = match self.random.below(18) {
            0 => vec![Action::RollingRestart],
            1 => vec![Action::EtcdStall],
            2..=4 => vec![target_fault],
            5 | 6 => vec![Action::EtcdStall, target_fault],
            7 => vec![target_fault, Action::EtcdStall],
            8 | 9 => vec![target_fault, other_node_fault],
            10 => vec![Action::RouterRestart],
            11 => vec![Action::Blackout],
            12..=16 => vec![self.draw_infrastructure_fault(node)],
            17.. => vec![other_node_fault, self.draw_infrastructure_fault(node)],
        };
        let steps = actions.into_iter().map(|action| Step { action, duration: self.draw_duration() }).collect();
        Round { steps }
    }

    /// The node that a round targets: the owner of a random address, or else the node after it.
    fn draw_target(&mut self, owners: &[u8]) -> u8 {
        /// One round in this many does not target the owner.
        const NON_OWNER_ODDS: u64 = 4;
        /// Stands in for the owner if there are no addresses.
        const DEFAULT_NODE: u8 = 1;

        let owner = self.pick_from(owners).unwrap_or(DEFAULT_NODE);
        let spares_owner = self.random.below(NON_OWNER_ODDS) == 0;
        if spares_owner { next_node(owner) } else { owner }
    }

    /// A fault of the node itself.
    fn draw_node_fault(&mut self, node: u8) -> Action {
        let faults = [
            Fault::Killed,
            Fault::Frozen,
            Fault::PowerLoss,
            Fault::SilentLink(Cut::Both),
            Fault::SilentLink(Cut::FromHost),
            Fault::SilentLink(Cut::ToHost),
            Fault::AddressLost,
            Fault::ApiLost,
            Fault::CutOff,
            // From the previous node. The round's other fault is on the next one, so two partitions isolate this node.
            Fault::PartitionedFrom(next_node(next_node(node))),
        ];
        Action::Node(node, self.random.pick(faults))
    }

    /// A fault of a program or router on which a node depends.
    fn draw_infrastructure_fault(&mut self, node: u8) -> Action {
        let mut actions = vec![Action::ApiRestart(node), Action::ProxyRestart(node)];
        // Only BGP mode has leaves.
        if self.mode == Mode::Bgp {
            actions.extend([Action::LeafRestart(node), Action::UplinkLoss(node)]);
        }
        self.pick_from(&actions).unwrap_or(Action::ApiRestart(node))
    }

    /// One of [`BASE_DURATIONS_MS`], plus up to half of it.
    fn draw_duration(&mut self) -> Duration {
        let base = self.random.pick(BASE_DURATIONS_MS);
        Duration::from_millis(base + self.random.below(base / 2))
    }

    /// Draws one of the choices, or `None` if there are none. Either way it consumes one random number.
    fn pick_from<T: Copy>(&mut self, choices: &[T]) -> Option<T> {
        choices.get(self.random.index(choices.len())).copied()
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use super::*;

    fn rounds(seed: u64, mode: Mode) -> Vec<Round> {
        let mut plan = Plan::new(seed, mode);
        (0..200).map(|_| plan.next_round(&[1, 2, 2, 3])).collect()
    }

    #[test]
    fn a_seed_fixes_the_rounds() {
        assert_eq!(rounds(7, Mode::Arp), rounds(7, Mode::Arp));
        assert_ne!(rounds(7, Mode::Arp), rounds(8, Mode::Arp));
    }

    #[test]
    fn every_kind_of_fault_occurs() {
        // `Action::kind` has 16 names, of which the two faults of a leaf exist only in BGP mode.
        for (mode, count) in [(Mode::Arp, 14), (Mode::Bgp, 16)] {
            let kinds: BTreeSet<&str> =
                rounds(7, mode).into_iter().flat_map(|round| round.steps).map(|step| step.action.kind()).collect();
            assert_eq!(kinds.len(), count, "{kinds:?}");
        }
    }
}
