//! The faults injected on the leader.

use std::fmt;

use super::routers::Topology;

/// A kind of leader failure. [`Case::description`] explains each.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub(super) enum Case {
    Stopped,
    Killed,
    Frozen,
    NodeFrozen,
    CutOff,
    PowerLoss,
    NoCarrier,
    UplinkSilent,
    AddressLost,
    LeafUplink,
}

impl Case {
    pub(super) const ALL: [Self; 10] = [
        Self::Stopped,
        Self::Killed,
        Self::Frozen,
        Self::NodeFrozen,
        Self::CutOff,
        Self::PowerLoss,
        Self::NoCarrier,
        Self::UplinkSilent,
        Self::AddressLost,
        Self::LeafUplink,
    ];

    /// Whether it can be injected in this topology.
    pub(super) fn exists_in(self, topology: Topology) -> bool {
        self != Self::LeafUplink || topology == Topology::Fabric
    }

    /// The row of the outage table in `vipcast check` that covers this case.
    pub(super) fn predicted_as(self) -> &'static str {
        match self {
            Self::Stopped => "vipcast stopped (SIGTERM)",
            Self::Killed => "vipcast killed",
            Self::Frozen => "vipcast frozen",
            Self::NodeFrozen | Self::CutOff | Self::PowerLoss => "node isolated or powered off",
            Self::NoCarrier => "uplink carrier lost, API reachable",
            Self::UplinkSilent | Self::AddressLost | Self::LeafUplink => "silent uplink failure, API reachable",
        }
    }

    /// Whether the handover requires the leader's dwell time to have elapsed: after repeated moves, a leader keeps the
    /// lease for 10 s (docs/design/election.md).
    pub(super) fn needs_stable_leader(self) -> bool {
        self == Self::NoCarrier
    }

    /// Describes the fault and its expected effect.
    pub(super) fn description(self) -> &'static str {
        match self {
            Self::Stopped => {
                "SIGTERM. The leader hands over to a healthy node and withdraws its route after the successor \
                 advertises. kube-vip withdraws first."
            }
            Self::Killed => {
                "SIGKILL. The kernel closes the sessions, so routers drop the route immediately. A successor takes \
                 the Lease when the heartbeats stop; kube-vip waits for it to expire."
            }
            Self::Frozen => {
                "SIGSTOP. The kernel keeps serving clients. A successor takes the Lease, and its lower MED moves \
                 the traffic; the stale route remains until the hold timer expires."
            }
            Self::NodeFrozen => {
                "All processes are paused and all packets dropped, as in a paused VM; the node later resumes. The \
                 new leader's lower MED overrides the stale route."
            }
            Self::CutOff => {
                "All packets on both networks are dropped without carrier loss. The node removes the VIP before it \
                 is reconnected."
            }
            Self::PowerLoss => {
                "The node's links and addresses are removed and its processes killed without notifying peers. The \
                 node later restarts."
            }
            Self::NoCarrier => {
                "The uplink loses carrier while the API stays reachable. The leader detects this immediately and \
                 hands over."
            }
            Self::UplinkSilent => {
                "The uplink drops all packets without carrier loss while the API stays reachable. The leader \
                 fences itself when its heartbeats go unacknowledged, and a successor takes the Lease."
            }
            Self::AddressLost => {
                "The node's own address is removed from the uplink while the API stays reachable. Sessions and \
                 heartbeats stop, as with a silent uplink."
            }
            Self::LeafUplink => {
                "The link between the leader's leaf and the spine drops all packets while the API stays reachable. \
                 The leader keeps its BGP session, and only the other nodes can tell that it is cut off."
            }
        }
    }
}

impl fmt::Display for Case {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.pad(match self {
            Self::Stopped => "stopped",
            Self::Killed => "killed",
            Self::Frozen => "frozen",
            Self::NodeFrozen => "node-frozen",
            Self::CutOff => "cut-off",
            Self::PowerLoss => "power-loss",
            Self::NoCarrier => "no-carrier",
            Self::UplinkSilent => "uplink-silent",
            Self::AddressLost => "address-lost",
            Self::LeafUplink => "leaf-uplink",
        })
    }
}
