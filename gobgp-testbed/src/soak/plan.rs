//! Derives the soak test's faults from a seed.
//!
//! The seed fixes the faults and their durations. A fault's node is chosen relative to the owner of an address, so it
//! can differ between two runs with the same seed.

use std::fmt;
use std::time::Duration;

use super::options::Mode;
use crate::lab::Cut;
use crate::nodes::Fault;

/// How long a fault can last, in milliseconds: around the heartbeat deadlines, the lease and the health check.
const DURATIONS: [u64; 6] = [200, 400, 1000, 2500, 4500, 9000];

/// One fault.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Action {
    /// A fault on the node with this number.
    Node(u8, Fault),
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

/// Overlapping faults, each with the time until the next one. After the last, all are healed.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct Round(pub Vec<(Action, Duration)>);

impl fmt::Display for Round {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let describe = |(action, duration): &(Action, Duration)| match action {
            Action::Node(number, fault) => format!("n{number} {fault}, {duration:.1?}"),
            Action::ApiRestart(number)
            | Action::ProxyRestart(number)
            | Action::LeafRestart(number)
            | Action::UplinkLoss(number) => format!("n{number} {}, {duration:.1?}", action.kind()),
            Action::EtcdStall | Action::RollingRestart | Action::RouterRestart | Action::Blackout => {
                format!("{}, {duration:.1?}", action.kind())
            }
        };
        f.write_str(&self.0.iter().map(describe).collect::<Vec<_>>().join(", then also "))
    }
}

/// An endless series of rounds, from a splitmix64 generator.
#[derive(Debug)]
pub(super) struct Plan {
    state: u64,
    mode: Mode,
}

impl Plan {
    pub(super) const fn new(seed: u64, mode: Mode) -> Self {
        Self { state: seed, mode }
    }

    /// The next round, given the owner of each address. A third of the rounds have two faults, on different targets.
    pub(super) fn next_round(&mut self, owners: &[u8]) -> Round {
        let owner = self.pick(owners).unwrap_or(1);
        let node = if self.below(4) == 0 { next_node(owner) } else { owner };
        let first = self.fault(node);
        let second = self.fault(next_node(node));
        let actions = match self.below(18) {
            0 => vec![Action::RollingRestart],
            1 => vec![Action::EtcdStall],
            2..=4 => vec![first],
            5 | 6 => vec![Action::EtcdStall, first],
            7 => vec![first, Action::EtcdStall],
            8 | 9 => vec![first, second],
            10 => vec![Action::RouterRestart],
            11 => vec![Action::Blackout],
            12..=16 => vec![self.infrastructure(node)],
            _ => vec![second, self.infrastructure(node)],
        };
        Round(actions.into_iter().map(|action| (action, self.duration())).collect())
    }

    fn fault(&mut self, node: u8) -> Action {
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
            Fault::PartitionedFrom(next_node(next_node(node))),
        ];
        Action::Node(node, self.pick(&faults).unwrap_or(Fault::Killed))
    }

    /// A fault of a program or router on which a node depends.
    fn infrastructure(&mut self, node: u8) -> Action {
        let mut actions = vec![Action::ApiRestart(node), Action::ProxyRestart(node)];
        if self.mode == Mode::Bgp {
            actions.extend([Action::LeafRestart(node), Action::UplinkLoss(node)]);
        }
        self.pick(&actions).unwrap_or(Action::ApiRestart(node))
    }

    /// One of [`DURATIONS`], plus up to half of it.
    fn duration(&mut self) -> Duration {
        let base = self.pick(&DURATIONS).unwrap_or_default();
        Duration::from_millis(base + self.below(base / 2))
    }

    fn pick<T: Copy>(&mut self, choices: &[T]) -> Option<T> {
        let index = self.below(u64::try_from(choices.len()).ok()?);
        choices.get(usize::try_from(index).ok()?).copied()
    }

    fn below(&mut self, bound: u64) -> u64 {
        self.state = self.state.wrapping_add(0x9e37_79b9_7f4a_7c15);
        let z = (self.state ^ (self.state >> 30)).wrapping_mul(0xbf58_476d_1ce4_e5b9);
        let z = (z ^ (z >> 27)).wrapping_mul(0x94d0_49bb_1331_11eb);
        (z ^ (z >> 31)) % bound.max(1)
    }
}

const fn next_node(node: u8) -> u8 {
    node % 3 + 1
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
        for (mode, count) in [(Mode::Arp, 14), (Mode::Bgp, 16)] {
            let kinds: BTreeSet<&str> =
                rounds(7, mode).into_iter().flat_map(|round| round.0).map(|(one, _)| one.kind()).collect();
            assert_eq!(kinds.len(), count, "{kinds:?}");
        }
    }
}
