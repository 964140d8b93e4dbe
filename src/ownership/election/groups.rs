//! Runs an election for every lease that a VIP depends on, and publishes the resulting grants.
//!
//! Control-plane leases and Service leases form separate groups, each with its own view of this node's health. Each
//! group has a *main* lease: the configured one, after which its candidate Leases are named.

mod group;
mod instance;
mod node;
mod presence;
mod publisher;
mod running;
mod supervisor;
mod unelected;

use std::collections::BTreeMap;

use futures::future::OptionFuture;

use crate::claims;
use crate::election::Releaser;
use crate::election::store::SharedStore;
use crate::health::monitor::Conditions;
use crate::liveness::Liveness;
pub use group::Leases;
use group::{ALL_NODES, Group, Purpose};
use node::{NodeContext, Outputs};
use vipcast_base::observed::AnnouncerState;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Facts, Grant, Nodes};
use vipcast_ownership_core::election::OtherNode;
use vipcast_ownership_core::election::agreement::{Comparison, Comparisons};
use vipcast_ownership_core::election::policy::{LeaseKind, Policy};
pub use vipcast_ownership_core::election::state::{ElectionState, Elections};
use vipcast_ownership_core::paxos::survey::Survey;
use vipcast_protocols::bgp::{PeerKey, PeerStatus};
use vipcast_runtime::publish;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::{Config, Election, LeaseConfig, ServicesConfig};

/// The node's state that the elections read.
pub struct Subscriptions {
    /// The running configuration.
    pub config: publish::Receiver<Config>,
    pub announcer: publish::Receiver<AnnouncerState>,
    /// Whether this node's routers have just the routes that it currently advertises.
    pub is_synced: publish::Receiver<bool>,
    /// The state of each BGP session. A route wakes nobody.
    pub sessions: publish::Receiver<BTreeMap<PeerKey, PeerStatus>>,
    /// Whether the node is drained.
    pub drained: publish::Receiver<bool>,
    pub liveness: Liveness,
    /// What the local member has found out about the others. `None` with another lease store.
    pub survey: Option<publish::Receiver<Survey>>,
}

/// The daemon's handle on all elections. Without an election, this node's health decides what it advertises.
pub struct ElectionsHandle {
    /// The state of every election, for the status and for Service placement.
    pub elections: publish::Receiver<Elections>,
    /// The health that the other candidates report, for the status.
    pub other_nodes: publish::Receiver<Vec<OtherNode>>,
    pub settings: CandidateSettings,
    /// The connection between the elections for Services and Service placement.
    pub services: ServiceElections,
    /// Ends the control plane's elections. `None` if there are none.
    control_plane: Option<Releaser>,
}

/// The settings that the candidates of each group publish.
#[derive(Clone, Debug, Default)]
pub struct CandidateSettings {
    control_plane: publish::Sender<Comparison>,
    services: publish::Sender<Comparison>,
}

impl CandidateSettings {
    pub fn get(&self) -> Comparisons {
        Comparisons { control_plane: self.control_plane.get(), services: self.services.get() }
    }
}

/// What Service placement shares with the elections for Services.
pub struct ServiceElections {
    /// This process's instance ID.
    pub instance: String,
    /// Whether to watch the other candidates. In a large cluster only the holder does.
    pub observes: publish::Sender<bool>,
    /// Ends these elections. `None` if there are none, or if their leases are left to expire.
    releaser: Option<Releaser>,
}

impl ElectionsHandle {
    /// Starts the elections of the control plane and of Services, as far as they are configured. `leases` are those
    /// that Services currently require. The resulting grants go to `facts`. Without a `store`, no election runs.
    pub fn start(
        tasks: &mut Tasks,
        config: &Config,
        facts: &publish::Sender<Facts>,
        store: Option<SharedStore>,
        leases: publish::Receiver<Leases>,
        conditions: &Conditions,
        inputs: Subscriptions,
    ) -> Self {
        unelected::spawn(config, facts, conditions, inputs.drained.clone());

        // The handle works without a store too, and then keeps these initial values.
        let elections = publish::Sender::new(initial_elections(config));
        let other_nodes = publish::Sender::default();
        let services = ServiceElections {
            instance: instance::for_services(config),
            observes: publish::Sender::new(true),
            releaser: None,
        };
        let mut handle = Self {
            elections: elections.subscribe(),
            other_nodes: other_nodes.subscribe(),
            settings: CandidateSettings::default(),
            services,
            control_plane: None,
        };
        let Some(store) = store else { return handle };

        let outputs = Outputs { facts: facts.clone(), elections, other_nodes };
        let node = NodeContext::new(tasks, config, store, outputs, inputs);
        if let Some(main) = config.election.clone() {
            let group = control_plane_group(main, config, conditions, node.clone(), &handle.settings);
            handle.control_plane = Some(group.start(tasks));
        }

        if let Some(main) = services_lease(config) {
            // An instance ID describes its workload, so Services have another one than the control plane.
            let node = NodeContext { instance: handle.services.instance.clone(), ..node };
            let observes = handle.services.observes.subscribe();
            let group = services_group(main.clone(), leases, config, conditions, node, observes, &handle.settings);
            handle.services.releaser = Some(group.start(tasks));
        }
        handle
    }

    /// Stops campaigning and hands held leases over, those for Services only after `addresses_moved`.
    /// Leases without a successor are still renewed.
    pub async fn hand_over(&mut self, addresses_moved: impl Future) {
        let services = async {
            addresses_moved.await;
            if let Some(releaser) = &mut self.services.releaser {
                releaser.hand_over().await;
            }
        };
        let control_plane = OptionFuture::from(self.control_plane.as_mut().map(Releaser::hand_over));
        tokio::join!(control_plane, services);
    }

    /// Leaves the leases for Services to expire instead of releasing them.
    pub fn keep_services(&mut self) {
        self.services.releaser = None;
    }

    /// Releases the remaining leases, waiting until `deadline` at most.
    pub async fn release(&mut self, deadline: Instant) {
        let control_plane = OptionFuture::from(self.control_plane.take().map(|releaser| releaser.release(deadline)));
        let services = OptionFuture::from(self.services.releaser.take().map(|releaser| releaser.release(deadline)));
        tokio::join!(control_plane, services);
    }
}

fn services_lease(config: &Config) -> Option<&LeaseConfig> {
    config.services.as_ref()?.lease.as_ref()
}

/// The published state before any election has started.
fn initial_elections(config: &Config) -> Elections {
    // Without a control-plane lease, the main lease is the one that decides about all Services.
    let mut all_services_lease = config.services.as_ref().and_then(ServicesConfig::for_all);
    // With placement, the holder of the Services lease does so by assigning their addresses.
    if all_services_lease.is_none() && config.places_services() {
        all_services_lease = services_lease(config);
    }
    let main = config.election.as_ref().or(all_services_lease).map(LeaseConfig::lease);

    // With an election for each Service, leases come and go with the Services.
    let is_per_service = config.services.as_ref().is_some_and(|services| services.election == Election::Each);
    Elections { is_enabled: main.is_some() || is_per_service, main, ..Elections::default() }
}

/// The elections for the control-plane VIPs. `main` is the configured lease.
fn control_plane_group(
    main: LeaseConfig,
    config: &Config,
    conditions: &Conditions,
    node: NodeContext,
    settings: &CandidateSettings,
) -> Group {
    // The set of leases is fixed, and every node is eligible for each.
    let leases = claims::leases(config).into_iter().map(|lease| (lease.lease(), ALL_NODES)).collect();
    let policy = Policy::of(config, LeaseKind::ControlPlane, &main);
    Group {
        main,
        leases: publish::constant(leases),
        purpose: Purpose::ControlPlane,
        priority: Some(config.priority),
        condition: conditions.for_control_plane.clone(),
        api_health: Some(conditions.health.clone()),
        node,
        main_policy: policy.clone(),
        other_policy: policy,
        watches_others: publish::constant(true),
        comparison: settings.control_plane.clone(),
    }
}

/// The elections for Services. `main` is the Services lease, and `leases` are those that Services currently require.
fn services_group(
    main: LeaseConfig,
    leases: publish::Receiver<Leases>,
    config: &Config,
    conditions: &Conditions,
    node: NodeContext,
    watches_others: publish::Receiver<bool>,
    settings: &CandidateSettings,
) -> Group {
    let main_policy = Policy::of(config, LeaseKind::Services, &main);
    let other_policy = Policy::of(config, LeaseKind::PerService, &main);
    Group {
        main,
        leases,
        purpose: Purpose::Services,
        priority: None,
        condition: conditions.for_services.clone(),
        api_health: None,
        node,
        main_policy,
        other_policy,
        watches_others,
        comparison: settings.services.clone(),
    }
}

/// Publishes the grant for the addresses that `nodes` may serve. Readers wake only if it has changed.
fn publish_grant(facts: &publish::Sender<Facts>, nodes: Nodes, grant: Grant) {
    facts.update_if(|facts| facts.grants.put(nodes, Some(grant)));
}

#[cfg(test)]
mod tests;
