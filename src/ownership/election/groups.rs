//! Runs an election for every lease that a VIP depends on, and publishes the resulting grants.
//!
//! Control-plane leases and Service leases form separate groups, each with its own view of this node's health.

mod group;
mod instance;
mod presence;
mod publisher;

use std::collections::BTreeMap;
use std::time::Duration;

use futures::future::OptionFuture;

use crate::base::observed::AnnouncerState;
use crate::base::publish;
use crate::base::tasks::{Error, Tasks};
use crate::base::time::Instant;
use crate::base::vip::{Condition, Facts, Grant, NodeHealth, Nodes, Peering};
use crate::ownership::claims;
use crate::ownership::election::candidacy::CensusChannels;
use crate::ownership::election::fence::{Fence, standby_prepend};
pub(crate) use crate::ownership::election::state::{ElectionState, Elections};
use crate::ownership::election::store::SharedStore;
use crate::ownership::election::{OtherNode, Releaser, without_election};
use crate::ownership::health::monitor::Conditions;
use crate::ownership::legacy::Census;
use crate::ownership::liveness::{AnnounceMode, Liveness};
use crate::ownership::peering::{watch_peering, watch_silent_sessions};
use crate::ownership::stale_routes;
use crate::ownership::status_page::status_page_url;
use crate::protocols::bgp::{PeerKey, PeerStatus};
use crate::settings::{Config, Election, LeaseConfig, ServicesConfig};
pub(crate) use group::Leases;
use group::{Group, Purpose};

/// The node's state that the elections read.
pub(crate) struct Subscriptions {
    pub(crate) announcer: publish::Receiver<AnnouncerState>,
    pub(crate) peers: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// Whether the node is drained.
    pub(crate) drained: publish::Receiver<bool>,
    pub(crate) liveness: Liveness,
}

/// The daemon's handle on all elections. Without an election, this node's health decides what it advertises.
pub(crate) struct ElectionsHandle {
    pub(crate) elections: publish::Receiver<Elections>,
    /// The other nodes.
    pub(crate) other_nodes: publish::Receiver<Vec<OtherNode>>,
    pub(crate) services: ServiceElections,
    control_plane: Option<Releaser>,
}

/// What Service placement shares with the elections for Services.
pub(crate) struct ServiceElections {
    /// This process.
    pub(crate) instance: String,
    pub(crate) census: publish::Receiver<Census>,
    /// Whether to watch the other candidates. In a large cluster only the holder does.
    pub(crate) observes: publish::Sender<bool>,
    releaser: Option<Releaser>,
}

impl ElectionsHandle {
    /// Starts the elections. `leases` are those that Services currently require.
    pub(crate) fn start(
        tasks: &mut Tasks,
        config: &Config,
        facts: &publish::Sender<Facts>,
        store: Option<SharedStore>,
        leases: publish::Receiver<Leases>,
        conditions: &Conditions,
        inputs: Subscriptions,
    ) -> Self {
        spawn_unelected(config, facts, conditions, inputs.drained.clone());

        let elections = publish::Sender::new(initial_elections(config));
        let other_nodes = publish::Sender::default();
        let census = publish::Sender::default();
        let services = ServiceElections {
            instance: instance::for_services(config),
            census: census.subscribe(),
            observes: publish::Sender::new(true),
            releaser: None,
        };
        let mut handle = Self {
            elections: elections.subscribe(),
            other_nodes: other_nodes.subscribe(),
            services,
            control_plane: None,
        };
        let Some(store) = store else { return handle };

        let outputs = Outputs { facts: facts.clone(), elections, other_nodes };
        let node = Node::new(tasks, config, store, outputs, inputs);
        if let Some(main) = config.election.clone() {
            let group = control_plane_group(main, config, conditions, node.clone());
            handle.control_plane = Some(group.start(tasks));
        }

        if let Some(main) = services_lease(config) {
            let group = Group {
                main: main.clone(),
                leases,
                purpose: Purpose::Services,
                priority: None,
                condition: conditions.for_services.clone(),
                api_health: None,
                node: Node { instance: handle.services.instance.clone(), ..node },
                // With placement, the main lease only elects the coordinator.
                main_holdover: config.services_holdover && !config.places_services(),
                other_holdover: config.services_holdover,
                census: Some(CensusChannels { census, observes: handle.services.observes.subscribe() }),
            };
            handle.services.releaser = Some(group.start(tasks));
        }
        handle
    }

    /// Stops campaigning and hands held leases over, those for Services after `placed` has moved their addresses.
    /// Leases without a successor are still renewed.
    pub(crate) async fn hand_over(&mut self, placed: impl Future) {
        let services = async {
            placed.await;
            if let Some(releaser) = &mut self.services.releaser {
                releaser.hand_over().await;
            }
        };
        let control_plane = OptionFuture::from(self.control_plane.as_mut().map(Releaser::hand_over));
        tokio::join!(control_plane, services);
    }

    /// Leaves the leases for Services to expire instead of releasing them.
    pub(crate) fn keep_services(&mut self) {
        self.services.releaser = None;
    }

    /// Releases the remaining leases, waiting until `deadline` at most.
    pub(crate) async fn release(self, deadline: Instant) {
        let release = |group: Option<Releaser>| OptionFuture::from(group.map(|group| group.release(deadline)));
        tokio::join!(release(self.control_plane), release(self.services.releaser));
    }
}

fn services_lease(config: &Config) -> Option<&LeaseConfig> {
    config.services.as_ref()?.lease.as_ref()
}

/// The published state before any election has started.
fn initial_elections(config: &Config) -> Elections {
    // Without a control-plane lease, the main lease is the one that decides about all Services.
    let mut for_all_services = config.services.as_ref().and_then(ServicesConfig::for_all);
    if for_all_services.is_none() && config.places_services() {
        for_all_services = services_lease(config);
    }
    let main = config.election.as_ref().or(for_all_services).map(LeaseConfig::lease);

    let is_per_service = config.services.as_ref().is_some_and(|services| services.election == Election::Each);
    Elections { is_enabled: main.is_some() || is_per_service, main, ..Elections::default() }
}

fn control_plane_group(main: LeaseConfig, config: &Config, conditions: &Conditions, node: Node) -> Group {
    // The set of leases is fixed, and every node is eligible for each.
    let leases = claims::leases(config).into_iter().map(|lease| (lease.lease(), None)).collect();
    Group {
        main,
        leases: publish::constant(leases),
        purpose: Purpose::ControlPlane,
        priority: Some(config.priority),
        condition: conditions.for_control_plane.clone(),
        api_health: Some(conditions.health.clone()),
        node,
        main_holdover: config.preserves_vip,
        other_holdover: config.preserves_vip,
        census: None,
    }
}

/// Starts the tasks that publish the grants for addresses without an election.
fn spawn_unelected(
    config: &Config,
    facts: &publish::Sender<Facts>,
    conditions: &Conditions,
    drained: publish::Receiver<bool>,
) {
    if config.election.is_none() {
        let fail_open = config.health.as_ref().is_some_and(|check| check.fail_open);
        tokio::spawn(advertise_while_healthy(conditions.for_control_plane.clone(), fail_open, facts.clone()));
    }
    if config.services.is_some() {
        tokio::spawn(advertise_unless_drained(drained, facts.clone()));
    }
}

/// Where the elections publish their results.
#[derive(Clone)]
struct Outputs {
    facts: publish::Sender<Facts>,
    elections: publish::Sender<Elections>,
    /// The other nodes.
    other_nodes: publish::Sender<Vec<OtherNode>>,
}

/// What all elections of this node share.
#[derive(Clone)]
pub(crate) struct Node {
    name: String,
    /// This process.
    instance: String,
    store: SharedStore,
    fence: Fence,
    peering: publish::Receiver<Option<Peering>>,
    silent_sessions: publish::Receiver<usize>,
    /// The AS prepend count of standby routes, if they are enabled.
    standby: Option<u8>,
    /// How long routers may keep this node's routes after it fails.
    stale: publish::Receiver<Duration>,
    announcer: publish::Receiver<AnnouncerState>,
    outputs: Outputs,
    page: Option<String>,
    liveness: Liveness,
    announce_mode: AnnounceMode,
}

impl Node {
    fn new(tasks: &mut Tasks, config: &Config, store: SharedStore, outputs: Outputs, inputs: Subscriptions) -> Self {
        let (bound, stale) = publish::channel(stale_routes::stale_bound(Some(config.bgp.hold_time)));
        tasks.spawn("stale route timer", stale_routes::follow_stale_bound(inputs.peers.clone(), bound));

        let bgp = &config.bgp;
        let is_fence_off = bgp.as_path_fence.is_none() && !config.detects_path_fence;
        let fence = if is_fence_off { Fence::off(bgp.local_as) } else { Fence::new(bgp.local_as, bgp.as_path_fence) };
        Self {
            name: config.node_name.clone(),
            instance: instance::for_control_plane(config),
            store,
            fence,
            peering: watch_peering(config, inputs.peers.clone()),
            silent_sessions: watch_silent_sessions(inputs.peers),
            standby: bgp.standby.then(|| standby_prepend(bgp.as_path_fence)),
            stale,
            announcer: inputs.announcer,
            outputs,
            page: status_page_url(config),
            liveness: inputs.liveness,
            announce_mode: AnnounceMode::of(config),
        }
    }
}

/// Without an election, every healthy node advertises the control-plane VIPs.
async fn advertise_while_healthy(
    mut condition: publish::Receiver<Condition>,
    fail_open: bool,
    facts: publish::Sender<Facts>,
) {
    loop {
        let health = condition.get_and_update().health;
        publish_grant(&facts, Nodes::Healthy, without_election(health, fail_open));
        if condition.changed().await.is_err() {
            return;
        }
    }
}

/// Without an election, every node that is not drained advertises Service addresses.
async fn advertise_unless_drained(mut drained: publish::Receiver<bool>, facts: publish::Sender<Facts>) {
    loop {
        let health = if *drained.get_and_update() { NodeHealth::Drained } else { NodeHealth::Healthy };
        let fail_open = false;
        publish_grant(&facts, Nodes::All, without_election(health, fail_open));
        if drained.changed().await.is_err() {
            return;
        }
    }
}

fn publish_grant(facts: &publish::Sender<Facts>, nodes: Nodes, grant: Grant) {
    facts.update_if(|facts| facts.grants.put(nodes, Some(grant)));
}
