//! The faults that can be injected on the leader of an ARP cluster.

use std::fmt;

/// A fault that is injected on the leader.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Failure {
    /// SIGTERM.
    Stopped,
    /// SIGKILL.
    Killed,
    /// SIGKILL, and a new process after one second.
    Restarted,
    /// SIGSTOP for twelve seconds.
    Frozen,
    /// The leader cannot reach the API.
    ApiLost,
    /// The leader's LAN link loses carrier.
    NoCarrier,
    /// The leader's API server hangs.
    ServerDead,
    /// The leader's API server is killed.
    ServerKilled,
    /// The node loses power.
    PowerLoss,
    /// The leader's LAN link keeps its carrier and drops all frames.
    SilentLink,
    /// The leader loses its own address on the LAN.
    AddressLost,
    /// The node loses power while its member leads a stacked etcd. Requires
    /// [`Cluster::stack_etcd`](crate::cluster::Cluster::stack_etcd).
    EtcdLeaderLost,
}

impl Failure {
    /// The failures that the benchmark measures. [`Failure::ServerKilled`] is used only by a scenario.
    pub const ALL: [Self; 11] = [
        Self::Stopped,
        Self::Killed,
        Self::Restarted,
        Self::Frozen,
        Self::ApiLost,
        Self::NoCarrier,
        Self::SilentLink,
        Self::AddressLost,
        Self::ServerDead,
        Self::PowerLoss,
        Self::EtcdLeaderLost,
    ];

    /// Whether the handover requires the leader's dwell time to have elapsed: after repeated moves, a leader keeps the
    /// lease for 10 s (docs/design/election.md).
    pub(super) fn needs_stable_holder(self) -> bool {
        matches!(self, Self::NoCarrier | Self::ServerDead | Self::ServerKilled)
    }
}

impl fmt::Display for Failure {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Stopped => "stopped",
            Self::Killed => "killed",
            Self::Restarted => "restarted",
            Self::Frozen => "frozen",
            Self::ApiLost => "api-lost",
            Self::NoCarrier => "no-carrier",
            Self::ServerDead => "server-dead",
            Self::ServerKilled => "server-killed",
            Self::PowerLoss => "power-loss",
            Self::SilentLink => "silent-link",
            Self::AddressLost => "address-lost",
            Self::EtcdLeaderLost => "etcd-leader-lost",
        })
    }
}
