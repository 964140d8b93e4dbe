//! Runs an election for every lease that a VIP depends on, and publishes the resulting mandates.
//!
//! Control-plane leases and Service leases form separate groups, each with its own view of this node's health.

mod flow;
mod group;
mod instance;
mod presence;
mod state;

use std::time::Duration;

use futures::future::OptionFuture;
use tokio::sync::watch;

use crate::announcer::speaker;
use crate::base::tasks::{Error, Tasks};
use crate::base::time::Instant;
use crate::base::vip::{Condition, Facts, Fitness, Mandate, Nodes, Peering};
use crate::ownership::claims;
use crate::ownership::election::fence::{Fence, standby_prepend};
use crate::ownership::election::store::SharedStore;
use crate::ownership::election::{Census, Neighbour, Releaser, without_election};
use crate::ownership::health::monitor::Conditions;
use crate::ownership::liveness::{Liveness, Medium};
use crate::ownership::node_state::{NodeState, page_of};
use crate::settings::{Config, Election, Features, LeaseConfig, ServicesConfig};
pub(crate) use group::Leases;
use group::{Group, Purpose};
use presence::Presences;
pub(crate) use state::{ElectionState, Elections};

/// The daemon's handle on all elections. Without an election, this node's health decides what it advertises.
pub(crate) struct Standing {
    pub(crate) elections: watch::Receiver<Elections>,
    /// The other nodes.
    pub(crate) neighbours: watch::Receiver<Vec<Neighbour>>,
    pub(crate) services: ServicesStanding,
    control_plane: Option<Releaser>,
}

/// What Service placement shares with the elections for Services.
pub(crate) struct ServicesStanding {
    /// This process.
    pub(crate) instance: String,
    pub(crate) census: watch::Receiver<Census>,
    /// Whether to watch the other candidates. In a large cluster only the holder does.
    pub(crate) observes: watch::Sender<bool>,
    releaser: Option<Releaser>,
}

impl Standing {
    /// Starts the elections. `leases` are those that Services currently require.
    pub(crate) fn begin(
        tasks: &mut Tasks,
        (config, features): (&Config, &Features),
        facts: &watch::Sender<Facts>,
        store: Option<SharedStore>,
        leases: watch::Receiver<Leases>,
        conditions: &Conditions,
        node_state: &NodeState,
    ) -> Self {
        let of_services = config.services.as_ref().and_then(|services| services.lease.clone());
        let for_all = config.services.as_ref().and_then(ServicesConfig::for_all);
        let for_all = for_all.or(of_services.as_ref().filter(|_| config.places_services()));
        let main = config.election.as_ref().or(for_all).map(LeaseConfig::lease);
        let is_each = config.services.as_ref().is_some_and(|services| services.election == Election::Each);
        let elections =
            watch::Sender::new(Elections { are_on: main.is_some() || is_each, main, ..Elections::default() });
        if config.election.is_none() {
            let fail_open = config.health.as_ref().is_some_and(|check| check.fail_open);
            tokio::spawn(by_fitness(conditions.for_control_plane.clone(), fail_open, facts.clone()));
        }
        if config.services.is_some() {
            tokio::spawn(unless_drained(node_state.drained.clone(), facts.clone()));
        }
        let neighbours = watch::Sender::default();
        let (census, observes) = (watch::Sender::default(), watch::Sender::new(true));
        let instance = instance::for_services(config);
        let mut standing = Self {
            elections: elections.subscribe(),
            neighbours: neighbours.subscribe(),
            services: ServicesStanding { instance, census: census.subscribe(), observes, releaser: None },
            control_plane: None,
        };
        let Some(store) = store else { return standing };
        let node = Node::new(tasks, (config, features), store, facts, (elections, neighbours), node_state);
        if let Some(main) = config.election.clone() {
            let all = claims::leases(config).into_iter().map(|lease| (lease.lease(), None)).collect();
            let leases = watch::channel(all).1;
            let (purpose, condition) = (Purpose::ControlPlane, conditions.for_control_plane.clone());
            let (holdover, priority) = ((features.preserves_vip, features.preserves_vip), Some(features.priority));
            let api_health = Some(conditions.health.clone());
            let node = node.clone();
            let group = Group { main, leases, purpose, priority, condition, api_health, node, holdover, census: None };
            standing.control_plane = Some(group.start(tasks));
        }
        if let Some(main) = of_services {
            let node = Node { instance: standing.services.instance.clone(), ..node };
            let (purpose, condition) = (Purpose::Services, conditions.for_services.clone());
            let census = Some((census, standing.services.observes.subscribe()));
            // With placement, the main lease only elects the coordinator.
            let holdover = (features.services_holdover && !config.places_services(), features.services_holdover);
            let group =
                Group { main, leases, purpose, priority: None, condition, api_health: None, node, holdover, census };
            standing.services.releaser = Some(group.start(tasks));
        }
        standing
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
    facts: watch::Sender<Facts>,
    elections: watch::Sender<Elections>,
    /// The other nodes.
    neighbours: watch::Sender<Vec<Neighbour>>,
    page: Option<String>,
    liveness: Liveness,
    medium: Medium,
}

impl Node {
    fn new(
        tasks: &mut Tasks,
        (config, features): (&Config, &Features),
        store: SharedStore,
        facts: &watch::Sender<Facts>,
        (elections, neighbours): (watch::Sender<Elections>, watch::Sender<Vec<Neighbour>>),
        node_state: &NodeState,
    ) -> Self {
        let (bound, stale) = watch::channel(speaker::stale_bound(Some(config.bgp.hold_time)));
        tasks.spawn("stale route timer", speaker::follow_stale_bound(node_state.peers.clone(), bound));
        let (presences, presences_rx) = watch::channel(Presences::new());
        tokio::spawn(presence::follow(node_state.served.clone(), facts.subscribe(), presences));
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
            facts: facts.clone(),
            elections,
            neighbours,
            page: page_of(config),
            liveness: node_state.liveness.clone(),
            medium: Medium::of(config),
        }
    }
}

/// Without an election, every healthy node advertises the control-plane VIPs.
async fn by_fitness(mut condition: watch::Receiver<Condition>, fail_open: bool, facts: watch::Sender<Facts>) {
    loop {
        set(&facts, Nodes::Fit, without_election(condition.borrow_and_update().fitness, fail_open));
        if condition.changed().await.is_err() {
            return;
        }
    }
}

/// Without an election, every node that is not drained advertises Service addresses.
async fn unless_drained(mut drained: watch::Receiver<bool>, facts: watch::Sender<Facts>) {
    loop {
        let fitness = if *drained.borrow_and_update() { Fitness::Drained } else { Fitness::Fit };
        set(&facts, Nodes::All, without_election(fitness, false));
        if drained.changed().await.is_err() {
            return;
        }
    }
}

fn set(facts: &watch::Sender<Facts>, nodes: Nodes, mandate: Mandate) {
    facts.send_if_modified(|facts| facts.mandates.insert(nodes, mandate) != Some(mandate));
}
