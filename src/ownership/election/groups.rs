//! Runs an election for every lease that a VIP depends on, and publishes the resulting mandates.
//!
//! Control-plane leases and Service leases form separate groups, each with its own view of this node's health.

mod group;
mod instance;
mod presence;
mod publisher;
mod state;

use std::time::Duration;

use futures::future::OptionFuture;
use tokio::sync::watch;

use crate::base::tasks::{Error, Tasks};
use crate::base::time::Instant;
use crate::base::vip::{Condition, Facts, Mandate, NodeHealth, Nodes, Peering};
use crate::ownership::claims;
use crate::ownership::election::candidacy::CensusChannels;
use crate::ownership::election::fence::{Fence, standby_prepend};
use crate::ownership::election::store::SharedStore;
use crate::ownership::election::{OtherNode, Releaser, without_election};
use crate::ownership::health::monitor::Conditions;
use crate::ownership::legacy::Census;
use crate::ownership::liveness::{AnnounceMode, Liveness};
use crate::ownership::node_state::{NodeState, status_page_url};
use crate::ownership::stale_routes;
use crate::settings::{Config, Election, Features, LeaseConfig, ServicesConfig};
pub(crate) use group::Leases;
use group::{Group, Purpose};
use presence::Presences;
pub(crate) use state::{ElectionState, Elections};

/// The daemon's handle on all elections. Without an election, this node's health decides what it advertises.
pub(crate) struct ElectionsHandle {
    pub(crate) elections: watch::Receiver<Elections>,
    /// The other nodes.
    pub(crate) other_nodes: watch::Receiver<Vec<OtherNode>>,
    pub(crate) services: ServiceElections,
    control_plane: Option<Releaser>,
}

/// What Service placement shares with the elections for Services.
pub(crate) struct ServiceElections {
    /// This process.
    pub(crate) instance: String,
    pub(crate) census: watch::Receiver<Census>,
    /// Whether to watch the other candidates. In a large cluster only the holder does.
    pub(crate) observes: watch::Sender<bool>,
    releaser: Option<Releaser>,
}

impl ElectionsHandle {
    /// Starts the elections. `leases` are those that Services currently require.
    pub(crate) fn start(
        tasks: &mut Tasks,
        (config, features): (&Config, &Features),
        facts: &watch::Sender<Facts>,
        store: Option<SharedStore>,
        leases: watch::Receiver<Leases>,
        conditions: &Conditions,
        node_state: &NodeState,
    ) -> Self {
        spawn_unelected(config, facts, conditions, node_state);

        let elections = watch::Sender::new(initial_elections(config));
        let other_nodes = watch::Sender::default();
        let census = watch::Sender::default();
        let services = ServiceElections {
            instance: instance::for_services(config),
            census: census.subscribe(),
            observes: watch::Sender::new(true),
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
        let node = Node::new(tasks, config, features, store, outputs, node_state);
        if let Some(main) = config.election.clone() {
            let group = control_plane_group(main, config, features, conditions, node.clone());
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
                main_holdover: features.services_holdover && !config.places_services(),
                other_holdover: features.services_holdover,
                census: Some(CensusChannels { census, observes: handle.services.observes.subscribe() }),
            };
            handle.services.releaser = Some(group.start(tasks));
        }
        handle
    }

    /// Stops campaigning and hands held leases over, those for Services after `placed` has moved their addresses. Leases
    /// without a successor are still renewed.
    pub(crate) async fn hand_over(&mut self, placed: impl Future) {
        let services = async {
            placed.await;
            OptionFuture::from(self.services.releaser.as_mut().map(Releaser::hand_over)).await
        };
        tokio::join!(OptionFuture::from(self.control_plane.as_mut().map(Releaser::hand_over)), services);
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

fn control_plane_group(
    main: LeaseConfig,
    config: &Config,
    features: &Features,
    conditions: &Conditions,
    node: Node,
) -> Group {
    // The set of leases is fixed, and every node is eligible for each.
    let leases = claims::leases(config).into_iter().map(|lease| (lease.lease(), None)).collect();
    Group {
        main,
        leases: watch::channel(leases).1,
        purpose: Purpose::ControlPlane,
        priority: Some(features.priority),
        condition: conditions.for_control_plane.clone(),
        api_health: Some(conditions.health.clone()),
        node,
        main_holdover: features.preserves_vip,
        other_holdover: features.preserves_vip,
        census: None,
    }
}

/// Starts the tasks that publish the mandates for addresses without an election.
fn spawn_unelected(config: &Config, facts: &watch::Sender<Facts>, conditions: &Conditions, node_state: &NodeState) {
    if config.election.is_none() {
        let fail_open = config.health.as_ref().is_some_and(|check| check.fail_open);
        tokio::spawn(advertise_while_healthy(conditions.for_control_plane.clone(), fail_open, facts.clone()));
    }
    if config.services.is_some() {
        tokio::spawn(advertise_unless_drained(node_state.drained.clone(), facts.clone()));
    }
}

/// Where the elections publish their results.
#[derive(Clone)]
struct Outputs {
    facts: watch::Sender<Facts>,
    elections: watch::Sender<Elections>,
    /// The other nodes.
    other_nodes: watch::Sender<Vec<OtherNode>>,
}

/// What all elections of this node share.
#[derive(Clone)]
pub(crate) struct Node {
    name: String,
    /// This process.
    instance: String,
    store: SharedStore,
    fence: Fence,
    peering: watch::Receiver<Option<Peering>>,
    silent_sessions: watch::Receiver<usize>,
    /// The AS prepend count of standby routes, if they are enabled.
    standby: Option<u8>,
    /// How long routers may keep this node's routes after it fails.
    stale: watch::Receiver<Duration>,
    presences: watch::Receiver<Presences>,
    outputs: Outputs,
    page: Option<String>,
    liveness: Liveness,
    announce_mode: AnnounceMode,
}

impl Node {
    fn new(
        tasks: &mut Tasks,
        config: &Config,
        features: &Features,
        store: SharedStore,
        outputs: Outputs,
        node_state: &NodeState,
    ) -> Self {
        let (bound, stale) = watch::channel(stale_routes::stale_bound(Some(config.bgp.hold_time)));
        tasks.spawn("stale route timer", stale_routes::follow_stale_bound(node_state.peers.clone(), bound));

        let (presences, presences_rx) = watch::channel(Presences::new());
        tokio::spawn(presence::follow(node_state.served.clone(), outputs.facts.subscribe(), presences));

        let bgp = &config.bgp;
        let is_fence_off = bgp.as_path_fence.is_none() && !features.detects_path_fence;
        let fence = if is_fence_off { Fence::off(bgp.local_as) } else { Fence::new(bgp.local_as, bgp.as_path_fence) };
        Self {
            name: config.node_name.clone(),
            instance: instance::for_control_plane(config),
            store,
            fence,
            peering: node_state.watch_peering(config),
            silent_sessions: node_state.watch_silent_sessions(),
            standby: bgp.standby.then(|| standby_prepend(bgp.as_path_fence)),
            stale,
            presences: presences_rx,
            outputs,
            page: status_page_url(config),
            liveness: node_state.liveness.clone(),
            announce_mode: AnnounceMode::of(config),
        }
    }
}

/// Without an election, every healthy node advertises the control-plane VIPs.
async fn advertise_while_healthy(
    mut condition: watch::Receiver<Condition>,
    fail_open: bool,
    facts: watch::Sender<Facts>,
) {
    loop {
        let fitness = condition.borrow_and_update().fitness;
        publish_mandate(&facts, Nodes::Fit, without_election(fitness, fail_open));
        if condition.changed().await.is_err() {
            return;
        }
    }
}

/// Without an election, every node that is not drained advertises Service addresses.
async fn advertise_unless_drained(mut drained: watch::Receiver<bool>, facts: watch::Sender<Facts>) {
    loop {
        let fitness = if *drained.borrow_and_update() { NodeHealth::Drained } else { NodeHealth::Fit };
        publish_mandate(&facts, Nodes::All, without_election(fitness, false));
        if drained.changed().await.is_err() {
            return;
        }
    }
}

fn publish_mandate(facts: &watch::Sender<Facts>, nodes: Nodes, mandate: Mandate) {
    facts.send_if_modified(|facts| facts.mandates.insert(nodes, mandate) != Some(mandate));
}
