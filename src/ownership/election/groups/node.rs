//! The settings and channels that all elections of this node share.

use std::time::Duration;

use super::{Elections, Subscriptions, instance};
use crate::election::store::SharedStore;
use crate::liveness::Liveness;
use crate::peering::{watch_peering, watch_silent_sessions};
use crate::stale_routes;
use crate::status_page::status_page_url;
use vipcast_base::observed::AnnouncerState;
use vipcast_base::vip::{Facts, Peering};
use vipcast_ownership_core::election::OtherNode;
use vipcast_ownership_core::election::fence::Fence;
use vipcast_ownership_core::election::policy::initial_fence;
use vipcast_ownership_core::paxos::survey::Survey;
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::Config;

/// Where the elections publish their results.
#[derive(Clone)]
pub(super) struct Outputs {
    /// Receives each lease's grant, for the announcer.
    pub(super) facts: publish::Sender<Facts>,
    /// The state of each election, for the status and for Service placement.
    pub(super) elections: publish::Sender<Elections>,
    /// The health that the other candidates report.
    pub(super) other_nodes: publish::Sender<Vec<OtherNode>>,
}

/// What all elections of this node share.
#[derive(Clone)]
pub(super) struct NodeContext {
    pub(super) name: String,
    /// The running configuration.
    pub(super) config: publish::Receiver<Config>,
    /// This process's instance ID.
    pub(super) instance: String,
    pub(super) store: SharedStore,
    /// The initial route fence, which each election copies.
    pub(super) fence: Fence,
    /// This node's AS and those of its routers. `None` without BGP.
    pub(super) peering: publish::Receiver<Option<Peering>>,
    /// The number of established sessions whose router has missed two KEEPALIVEs.
    pub(super) silent_sessions: publish::Receiver<usize>,
    /// How long routers may keep this node's routes after it fails.
    pub(super) stale_bound: publish::Receiver<Duration>,
    /// Whether this node's routers have just the routes that it currently advertises.
    pub(super) is_synced: publish::Receiver<bool>,
    /// Which VIPs are bound and advertised.
    pub(super) announcer: publish::Receiver<AnnouncerState>,
    pub(super) outputs: Outputs,
    /// The URL of this node's status page.
    pub(super) page: Option<String>,
    /// The handle on the failure detector.
    pub(super) liveness: Liveness,
    /// What the local member has found out about the others. `None` with another lease store.
    pub(super) survey: Option<publish::Receiver<Survey>>,
}

impl NodeContext {
    /// Starts the tasks that derive the elections' inputs from the BGP sessions.
    pub(super) fn new(
        tasks: &mut Tasks,
        config: &Config,
        store: SharedStore,
        outputs: Outputs,
        inputs: Subscriptions,
    ) -> Self {
        // The configured hold time applies until a session has negotiated one.
        let initial_bound = stale_routes::fence_bound(Some(config.bgp.hold_time));
        let (stale_bound_tx, stale_bound) = publish::channel(initial_bound);
        tasks.spawn("stale route timer", stale_routes::follow_stale_bound(inputs.sessions.clone(), stale_bound_tx));

        Self {
            name: config.node_name.clone(),
            config: inputs.config,
            instance: instance::for_control_plane(config),
            store,
            fence: initial_fence(config),
            peering: watch_peering(config, inputs.sessions.clone()),
            is_synced: inputs.is_synced,
            silent_sessions: watch_silent_sessions(inputs.sessions),
            stale_bound,
            announcer: inputs.announcer,
            outputs,
            page: status_page_url(config),
            liveness: inputs.liveness,
            survey: inputs.survey,
        }
    }
}
