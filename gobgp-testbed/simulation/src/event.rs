//! Everything that can happen at a point in simulated time.
//!
//! An event cannot be cancelled. Instead it names the process (`incarnation`), BGP `session` or timer (`generation`)
//! that it belongs to, and its handler ignores it if that has ended.

use vipcast::election::candidates::Note as CandidateRecord;
use vipcast::election::record::{Record, Version};
use vipcast::time::Instant;

use crate::api::{Request, Response};
use crate::candidacy::WriteCause;
use crate::clock::Ms;
use crate::members::MemberEvent;
use crate::node::Announcement;
use crate::router::Route;

/// The sender of an API request: a process, or kube-vip.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Caller {
    pub node: usize,
    pub incarnation: u32,
    /// The request ID.
    pub attempt: u64,
    /// When the request was sent.
    pub sent: Ms,
    /// The same time on its own clock.
    pub sent_local: Instant,
}

/// A scheduled event.
#[derive(Debug)]
pub(crate) enum Event {
    /// A new process starts. `incarnation` is that of its predecessor.
    Start { node: usize, incarnation: u32 },
    /// The elector's deadline has passed.
    ElectorDeadline { node: usize, incarnation: u32 },
    /// A request reaches the API. Without a `response_delay` its response is lost.
    RequestArrives { from: Caller, request: Box<Request>, response_delay: Option<Ms> },
    /// Repeats a request that has no response yet.
    Hedge { from: Caller, request: Box<Request> },
    /// A response reaches the caller.
    Response { from: Caller, response: Box<Response> },
    /// The caller gives up on a request.
    Timeout { from: Caller, is_read: bool },
    /// A watch event reaches a process.
    Watch { node: usize, incarnation: u32, version: Version, record: Option<Box<Record>> },
    /// A node's watches restart with a list.
    Relist { node: usize },
    /// Injects the fault with this index in the plan.
    Fault(usize),
    /// A node evaluates its health.
    CheckHealth { node: usize, incarnation: u32 },
    /// A node writes its candidate Lease.
    WriteCandidate { node: usize, incarnation: u32, cause: WriteCause },
    /// A node receives another node's candidate Lease.
    CandidateReceived { node: usize, incarnation: u32, record: Box<CandidateRecord> },
    /// The candidates have been listed, or one of them may have expired.
    UpdateCandidates { node: usize, incarnation: u32 },
    /// The next step of a graceful shutdown.
    Shutdown { node: usize, incarnation: u32, step: ShutdownStep },
    /// A process compares its address and routes with its leadership.
    Reconcile { node: usize, incarnation: u32 },
    /// The kernel has added the address.
    Bound { node: usize, incarnation: u32 },
    /// The watchdog thread checks the routes' deadlines.
    Watchdog { node: usize, incarnation: u32 },
    /// A node tries to establish a BGP session.
    Connect { node: usize, incarnation: u32, router: usize },
    /// A node sends a gratuitous ARP.
    SendGarp { node: usize, incarnation: u32 },
    /// The clients receive it, and send to that node from now on.
    ArpCacheUpdate { to: usize },
    /// Another process receives it.
    GarpReceived { node: usize, incarnation: u32 },
    /// A node's message reaches the router.
    DeliverUpdate { node: usize, router: usize, session: u32, announcement: Option<Announcement> },
    /// The router notices that the session was closed.
    RouterSeesClose { node: usize, router: usize, session: u32 },
    /// The node notices that the session was closed.
    NodeSeesClose { node: usize, router: usize, session: u32 },
    /// The router's hold timer or BFD timer expires.
    RouterHoldTimer { node: usize, router: usize, generation: u32 },
    /// The node's hold timer expires.
    NodeHoldTimer { node: usize, router: usize, session: u32 },
    /// A link, a process or a machine has recovered, so the routers' timers may change.
    UpdateRouterTimers { node: usize },
    /// A router's update reaches another router.
    Propagate { from: usize, to: usize, route: Option<Route> },
    /// kube-vip reads the Lease.
    KubeVipPoll,
    /// kube-vip's leadership ends, unless it has been renewed.
    KubeVipDeadline,
    /// kube-vip's route reaches a router.
    KubeVipAdvertisement { router: usize },
    /// Its withdrawal reaches a router.
    KubeVipWithdrawal { router: usize },
    /// An event for a node as a member of the election.
    Member { node: usize, incarnation: u32, event: Box<MemberEvent> },
    /// Only triggers the checks.
    CheckInvariants,
}

/// The steps of a graceful shutdown.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ShutdownStep {
    Begin,
    Withdraw,
    Release,
    Exit,
}

impl Event {
    /// The node whose process handles the event. `None` if a kernel, router or server does, or the simulation itself.
    pub(crate) fn process_node(&self) -> Option<usize> {
        match self {
            Self::ElectorDeadline { node, .. }
            | Self::Watch { node, .. }
            | Self::CheckHealth { node, .. }
            | Self::WriteCandidate { node, .. }
            | Self::CandidateReceived { node, .. }
            | Self::UpdateCandidates { node, .. }
            | Self::Shutdown { node, .. }
            | Self::Reconcile { node, .. }
            | Self::Bound { node, .. }
            | Self::SendGarp { node, .. }
            | Self::GarpReceived { node, .. }
            | Self::Member { node, .. }
            | Self::Watchdog { node, .. }
            | Self::Connect { node, .. } => Some(*node),
            Self::Hedge { from, .. } | Self::Response { from, .. } | Self::Timeout { from, .. } => Some(from.node),
            Self::Start { .. }
            | Self::RequestArrives { .. }
            | Self::Relist { .. }
            | Self::Fault(_)
            | Self::ArpCacheUpdate { .. }
            | Self::DeliverUpdate { .. }
            | Self::RouterSeesClose { .. }
            | Self::NodeSeesClose { .. }
            | Self::RouterHoldTimer { .. }
            | Self::NodeHoldTimer { .. }
            | Self::UpdateRouterTimers { .. }
            | Self::Propagate { .. }
            | Self::KubeVipPoll
            | Self::KubeVipDeadline
            | Self::KubeVipAdvertisement { .. }
            | Self::KubeVipWithdrawal { .. }
            | Self::CheckInvariants => None,
        }
    }
}
