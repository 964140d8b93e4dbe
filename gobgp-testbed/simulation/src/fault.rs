//! The faults that a run can inject. They are plain data, so that a failing list can be printed and shrunk.

use std::fmt;

use crate::clock::Ms;
use crate::shutdown::SHUTDOWN_TIME;

/// How long a node may stay unhealthy after its API server has recovered.
const RECOVERY_TIME: Ms = 5000;

/// The nodes that a fault affects.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum FaultTarget {
    /// The node with this index. For kube-vip, every fault is a loss of the API.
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
    Kill { restart_after: Ms },
    /// The machine loses power and reboots.
    PowerLoss { restart_after: Ms },
    /// SIGTERM, followed by a new process.
    Terminate { restart_after: Ms },
    /// Its API server fails.
    FailApiServer { duration: Ms },
    /// The node is unhealthy for exactly this long.
    FailedChecks { duration: Ms },
    /// The operator drains the node.
    Drain { duration: Ms },
    /// SIGSTOP: all threads of the process.
    Freeze { duration: Ms },
    /// All tasks hang; the watchdog's thread runs.
    Hang { duration: Ms },
    /// CLOCK_BOOTTIME stops, while the process keeps running.
    StopClock { duration: Ms },
    /// The wall clock steps back.
    StepWallBack { by: Ms },
    /// The watch stays open and delivers nothing.
    StallWatch { duration: Ms },
    /// Watch events are delayed.
    LagWatch { duration: Ms, max_lag: Ms },
    /// API requests and responses are lost or delayed.
    DegradeApi { duration: Ms, loss_percent: i64, delay_percent: i64 },
    /// No request gets a response, although it may arrive.
    CutApi { duration: Ms, requests_arrive: bool },
    /// The node reaches neither routers nor clients.
    CutUplink { duration: Ms },
    /// Both the uplink and the API are cut.
    CutBoth { duration: Ms },
    /// TCP segments to the routers are delayed.
    SlowUplink { duration: Ms, max_delay: Ms },
    /// The router drops all its sessions.
    RestartRouter { router: usize },
    /// Another client annotates the Lease.
    Annotate,
    /// etcd is backed up.
    Snapshot,
    /// etcd is restored from the last backup.
    Restore,
    /// The Lease is deleted.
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

impl FaultKind {
    /// The longest time until the fault has ended.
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
            Self::Terminate { restart_after } => SHUTDOWN_TIME + restart_after,
            Self::FailApiServer { duration } => duration + RECOVERY_TIME,
            Self::StepWallBack { .. }
            | Self::RestartRouter { .. }
            | Self::Annotate
            | Self::Snapshot
            | Self::Restore
            | Self::Delete => 0,
        }
    }
}
