//! The faults that the simulation injects. The checker reads them, so this module uses nothing of the product.

use std::fmt;
use std::time::Duration;

/// The longest API latency that leaves a leader time for its next renewal.
const MAX_USABLE_LATENCY: Duration = Duration::from_secs(2);

/// A Lease that an operator can delete.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DeletedLease {
    ControlPlane,
    Services,
    Plan,
    Member(usize),
    Candidate(usize),
}

/// What fails. A `usize` is the index of a node.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum FaultKind {
    PowerLoss(usize),
    /// SIGKILL. The process restarts when the fault ends.
    Kill(usize),
    /// SIGSTOP. The kernel keeps running.
    Pause(usize),
    /// The async runtime is stuck. The threads for heartbeats and the watchdog keep running.
    Hang(usize),
    /// A paused virtual machine. Its kernel and its clock stop too.
    Suspend(usize),
    /// SIGTERM. The next process starts when the fault has ended and this one has exited.
    Shutdown(usize),
    Drain(usize),
    /// The kernel loses its VIPs, and refuses to bind any.
    BindFailure(usize),
    /// The process can open no netlink socket, so it neither renews, binds nor removes an address.
    NetlinkFailure(usize),
    /// The wall clock is 20 s behind.
    WallClockStep(usize),
    CarrierLoss(usize),
    /// The link drops all frames and keeps its carrier.
    DeadLink(usize),
    InboundLoss(usize),
    OutboundLoss(usize),
    /// Frames from one node to another are dropped. The other direction works.
    OneWayPartition {
        from: usize,
        to: usize,
    },
    AllLinksDead,
    /// Like `DeadLink`, for the link of `Topology::has_second_link`.
    DeadSecondLink(usize),
    /// A firewall drops all heartbeats, so that failover falls back to the lease timer.
    HeartbeatsBlocked,
    /// A firewall rejects the connections between this member and the others, as if no process were listening.
    MemberPortRejected(usize),
    /// The node reaches no API server.
    ApiPartition(usize),
    /// A third of the node's requests and responses are up to 4 s late, which can be after their timeout.
    ErraticApi(usize),
    /// The node's watches stay open and deliver nothing.
    WatchStall(usize),
    /// The API denies all requests for candidate Leases.
    CandidatesDenied,
    /// An admission webhook rejects all writes of the Leases for which the nodes hold an election.
    ElectionWritesRejected,
    /// The node's own API server restarts, and its requests go to another one.
    LocalApiRestart(usize),
    /// The node's own API server answers nothing. Like the next two, it needs `ApiModel::PerServer`.
    FrozenServer(usize),
    /// Each round trip to the node's API server takes this much longer.
    SlowServer {
        node: usize,
        latency: Duration,
    },
    /// etcd has no leader.
    EtcdElection,
    /// etcd is frozen. It applies the waiting requests when it resumes.
    ApiStall,
    /// The only API server restarts. It refuses connections, and answers 403 for the last part of the fault.
    ApiRestart {
        forbidden_for: Duration,
        /// Whether callers see the 403. Otherwise the client recognizes the starting server, and reports an outage.
        is_denial_exposed: bool,
    },
    SlowApi {
        latency: Duration,
    },
    /// The router's BGP daemon restarts. It accepts node `last` when the fault ends, and the others in turn before.
    RouterRestart {
        last: usize,
        stagger: Duration,
    },
    /// The BGP daemon of the node's router restarts gracefully. The router refuses connections for `away`. Until the
    /// fault ends, it forwards as before and passes nothing on.
    GracefulRestart {
        node: usize,
        away: Duration,
        /// Otherwise the nodes never learn that the restart is over.
        sends_end_of_rib: bool,
    },
    /// The router closes the node's session, and accepts no other.
    SessionLoss(usize),
    /// The node's second router closes its session, and accepts no other.
    SecondSessionLoss(usize),
    Deletion(DeletedLease),
    /// Another client annotates the control-plane Lease.
    Annotation,
    /// When the fault ends, the control-plane Lease is restored from a backup that was made at its start.
    Restore,
}

impl FaultKind {
    /// Whether no node can rely on the API.
    pub(super) fn is_api_outage(self) -> bool {
        match self {
            Self::SlowApi { latency } => latency > MAX_USABLE_LATENCY,
            other => matches!(other, Self::ApiStall | Self::ApiRestart { .. }),
        }
    }

    /// The node whose link drops frames in at least one direction.
    pub(super) const fn broken_link(self) -> Option<usize> {
        match self {
            Self::CarrierLoss(node) | Self::DeadLink(node) | Self::InboundLoss(node) | Self::OutboundLoss(node) => {
                Some(node)
            }
            _ => None,
        }
    }
}

/// A fault and its period on the simulation's clock.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Fault {
    pub(super) kind: FaultKind,
    pub(super) start: Duration,
    pub(super) duration: Duration,
}

impl Fault {
    pub(super) fn end(&self) -> Duration {
        self.start + self.duration
    }
}

impl fmt::Display for Fault {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:.3} to {:.3}: {:?}", self.start.as_secs_f64(), self.end().as_secs_f64(), self.kind)
    }
}
