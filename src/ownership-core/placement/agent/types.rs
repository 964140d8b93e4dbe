//! The settings, inputs and outputs of the placement agent.
//!
//! The agent reads and writes two kinds of Leases. Each node has a *member Lease* with its report. The coordinator
//! writes the *plan*, which names the owner of each address; it consists of a *head* and, if it is large, *shards*.

use std::collections::BTreeMap;
use std::net::IpAddr;
use std::sync::Arc;

use super::super::choice::Strategy;
use super::super::demand::{Demand, Demands};
use super::super::membership::{Request, RequestFailure, Response};
use super::super::progress::LocalState;
use super::super::report::{Profile, Report, Stored};
use super::super::roster::ObservedLease;
use super::super::storage::{Head, PlanWrite, ShardLease, StorageLimits};
use super::super::succession::Cell;
use crate::election::record::Version;
use crate::kube_vip::Holder;
use crate::liveness::{AnnounceMode, Evidence};
use crate::session::Fences;
use vipcast_base::inventory::Inventory;
use vipcast_base::time::Instant;
use vipcast_settings::LeaseConfig;

/// The fixed settings of an agent.
#[derive(Clone, Debug)]
pub struct AgentSettings {
    /// The timers of the Services lease, which also apply to the member Lease.
    pub lease: LeaseConfig,
    pub node: String,
    /// Identifies this process.
    pub instance: String,
    /// `None` if there is no election, so that every eligible node advertises every address.
    pub strategy: Option<Strategy>,
    /// The route fences. All are off unless placed addresses are advertised by BGP.
    pub fences: Fences,
    pub announce_mode: AnnounceMode,
    /// Whether owners keep serving while the API is down.
    pub has_holdover: bool,
    /// The sizes at which the plan is sharded.
    pub limits: StorageLimits,
}

/// What decides which addresses this node serves.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum PlacementMode {
    /// No address is served yet, because the plan or the holder of the Services lease is unknown.
    Pending,
    /// The plan assigns the addresses.
    Placed,
    /// The leases assign them, as under kube-vip.
    Leases,
}

/// The records that this node needs to watch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum WatchScope {
    /// The plan and all members.
    All,
    /// The plan and the coordinator.
    Broadcast,
    /// The plan, the coordinator and the members of this cell.
    Cell(Cell),
    /// The members that are healthy, apart from kube-proxy.
    Healthy,
    /// The healthy members that also run kube-proxy or Cilium's agent.
    Proxied,
    /// The members without any impairment.
    Unimpaired,
}

/// A watch event.
#[derive(Clone, Debug)]
pub enum WatchEvent {
    /// A complete list of the records in `scope`. `plan` has the same meaning as in [`Self::Plan`].
    List {
        scope: WatchScope,
        plan: Option<Stored<Option<Head>>>,
        shards: BTreeMap<usize, ShardLease>,
        members: Vec<ObservedLease>,
    },
    /// The plan's Lease, if it exists. The head is `None` if it cannot be parsed.
    Plan(Option<Stored<Option<Head>>>),
    /// The Lease in one slot for a shard, if it exists.
    Shard { slot: usize, lease: Option<ShardLease> },
    /// A member Lease was created or changed.
    Member(Box<ObservedLease>),
    /// The member Lease of the named node was deleted, or has left the scope.
    MemberGone(String),
}

/// A message from the API.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "an event lives only until the next step")]
pub enum Event {
    Watch(WatchEvent),
    /// The response to a request for this node's member Lease.
    Response(Response),
    /// The result of a [`Command`].
    Result(Result<(), RequestFailure>),
}

/// A write by the coordinator, or a revocation by a successor.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Command {
    /// Stores the plan.
    Plan(Box<PlanWrite>),
    /// Ends a member's epoch by replacing this `version` of its Lease with `report`.
    Revoke { version: Version, report: Box<Report> },
}

/// The state of the other components.
pub struct AgentInputs<'a> {
    /// `None` until the Services and this node's health are known.
    pub profile: Option<&'a Profile>,
    /// The addresses to place, each with its requirements on a node.
    pub demands: &'a Demands,
    /// The cluster's Node objects.
    pub inventory: &'a Inventory,
    /// Whether the holder of the Services lease writes a plan.
    pub holder: Holder,
    /// The term of the Services lease, if this node holds it.
    pub term: Option<u64>,
    /// The holder of the per-Service lease that covers an address.
    pub lease_holder: &'a dyn Fn(&Demand) -> Option<String>,
    /// Whether any of the fields above may have changed since the last step.
    pub is_changed: bool,

    /// The state of an address on this node.
    pub local: &'a dyn Fn(IpAddr) -> LocalState,
    /// The addresses for which `local` may have changed since the last step.
    pub changed_addresses: &'a [IpAddr],
    pub evidence: &'a Arc<Evidence>,
    /// Whether this node's routers have just the routes that it currently advertises.
    pub is_synced: bool,
    /// Whether this node gives up its epoch, so that its addresses can move at once. They must be withdrawn already.
    pub is_released: bool,
    /// The scope of the running watch, if any.
    pub watch: Option<WatchScope>,
}

/// What the caller has to do after a step.
#[derive(Debug, Default)]
pub struct Actions {
    /// A request for this node's member Lease.
    pub request: Option<Request>,
    /// A write to the plan or to another node's member Lease.
    pub command: Option<Command>,
    /// When the next step is due.
    pub deadline: Option<Instant>,
    /// Whether the mode, the plan, the duties or the members have changed since the last call.
    pub is_changed: bool,
    /// The records to watch, if any.
    pub scope: Option<WatchScope>,
    /// Whether the watch is to be replaced, because it has another scope or has missed a change.
    pub replaces_watch: bool,
}
