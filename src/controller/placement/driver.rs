//! Runs the placement agent: sends its requests, feeds it the node's state, and publishes the resulting claims.

mod publishing;
mod slot;

use std::cell::LazyCell;
use std::collections::BTreeMap;
use std::io;
use std::net::SocketAddr;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::OptionFuture;
use futures::stream::BoxStream;
use k8s_openapi::api::coordination::v1::Lease;
use tokio::sync::watch;

use self::slot::Slot;
use super::log::{self, StateLogger};
use super::output::{Output, Renderer};
use super::profile::{self, ProfileInputs};
use super::proxy::{self, Proxy};
use crate::base::clock::{Timer, now, sleep_until};
use crate::base::publish;
use crate::base::tasks::Tasks;
use crate::base::time::Instant;
use crate::base::vip::{Condition, Facts, Interface, Nodes, ObjectName, Peering};
use crate::controller::DesiredServices;
use crate::controller::pacer::Pacer;
use crate::controller::reconciled::Reconciled;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::election::candidates::GONE_AFTER;
use crate::ownership::election::fence::standby_prepend;
use crate::ownership::election::groups::{ElectionState, Elections, ElectionsHandle, Leases};
use crate::ownership::election::store::{LeaseStore, RENEWALS, SharedStore};
use crate::ownership::election::{Leadership, moment};
use crate::ownership::legacy::{Census, Holder};
use crate::ownership::liveness::AnnounceMode;
use crate::ownership::node_state::NodeState;
use crate::ownership::placement::Placements;
use crate::ownership::placement::agent::{
    Actions, Agent, AgentInputs, AgentSettings, PlacementMode, WatchEvent, WatchScope,
};
use crate::ownership::placement::choice::Strategy;
use crate::ownership::placement::demand::Demand;
use crate::ownership::placement::heartbeats::Heartbeats;
use crate::ownership::placement::membership::{RequestFailure, Response};
use crate::ownership::placement::records::Records;
use crate::ownership::placement::report::{MemberState, Profile};
use crate::ownership::placement::shutdown::{ShutdownHandle, ShutdownProgress, ShutdownStage};
use crate::ownership::stale_routes::stale_bound;
use crate::settings::{Config, Election, Features, LeaseConfig, ServicesConfig};

/// The channels between placement and the rest of the Service controller.
pub(crate) struct Channels {
    pub(crate) reconciled: watch::Receiver<Arc<Reconciled>>,
    pub(crate) inventory: watch::Receiver<Option<Arc<Inventory>>>,
    pub(crate) desired: watch::Sender<Arc<DesiredServices>>,
    pub(crate) placements: watch::Sender<Arc<Placements>>,
    pub(crate) leases: watch::Sender<Leases>,
    pub(crate) facts: watch::Sender<Facts>,
    pub(crate) node_state: NodeState,
}

/// Placement before the elections and the health monitor have started.
pub(crate) struct PlacementSetup {
    settings: AgentSettings,
    services: ServicesConfig,
    /// The parts of the profile that never change.
    fixed: Profile,
    peering: watch::Receiver<Option<Peering>>,
    /// The number of BGP sessions whose hold timer is about to expire.
    silent_sessions: watch::Receiver<usize>,
    honors_exclude_label: bool,
    proxy: Option<SocketAddr>,
    /// The prepend count of standby routes, if they are enabled.
    standby: Option<u8>,
    records: Records,
    store: SharedStore,
    channels: Channels,
}

impl PlacementSetup {
    /// `lease` names the records and gives their timers. `interface` is the default interface.
    pub(crate) fn new(
        config: &Config,
        features: &Features,
        services: &ServicesConfig,
        lease: &LeaseConfig,
        interface: &str,
        store: SharedStore,
        channels: Channels,
    ) -> Self {
        let bgp = config.bgp.is_on.then_some(&config.bgp);
        let announce_mode = AnnounceMode::of(config);
        let strategy = match services.election {
            _ if !config.places_services() => None,
            Election::None => None,
            Election::One => Some(Strategy::Pack),
            Election::Each => Some(Strategy::Spread),
        };
        let interface = match &services.interface {
            _ if !announce_mode.uses_arp() => "",
            Interface::Named(name) => name,
            Interface::Usual | Interface::None => interface,
        };

        let stale_seconds = bgp.map_or(0, |bgp| stale_bound(Some(bgp.hold_time)).as_secs());

        let fence = match bgp.and_then(|bgp| bgp.as_path_fence) {
            None if !features.detects_path_fence => Some(0),
            step => step,
        };
        let settings = AgentSettings {
            lease: lease.clone(),
            node: config.node_name.clone(),
            // Known once the elections have started.
            instance: String::new(),
            strategy,
            fence,
            announce_mode,
            has_holdover: features.services_holdover,
        };

        Self {
            settings,
            services: services.clone(),
            fixed: Profile {
                interface: interface.to_owned(),
                asn: bgp.map(|bgp| bgp.local_as),
                stale_seconds,
                ..Profile::default()
            },
            peering: channels.node_state.watch_peering(config),
            silent_sessions: channels.node_state.watch_silent_sessions(),
            honors_exclude_label: features.honors_exclude_label,
            proxy: features.kube_proxy_health,
            standby: bgp.filter(|bgp| bgp.standby).map(|bgp| standby_prepend(bgp.as_path_fence)),
            records: Records::new(lease, services),
            store,
            channels,
        }
    }

    /// The name of this node's member Lease.
    pub(crate) fn member_lease(&self) -> ObjectName {
        self.records.member(&self.settings.node)
    }

    /// Starts placement. `condition` is this node's health for Services.
    pub(crate) fn start(
        mut self,
        tasks: &mut Tasks,
        condition: watch::Receiver<Condition>,
        elections_handle: &ElectionsHandle,
    ) -> ShutdownHandle {
        let (proxy_tx, proxy) = watch::channel(if self.proxy.is_some() { Proxy::Unknown } else { Proxy::Healthy });
        if let Some(address) = self.proxy {
            tasks.spawn("kube-proxy health check", proxy::monitor(address, proxy_tx));
        }

        self.settings.instance.clone_from(&elections_handle.services.instance);
        let (handle, stage, reply) = ShutdownHandle::new(self.settings.lease.duration);
        let driver = Driver {
            agent: Agent::new(self.settings.clone()),
            heartbeats: Heartbeats::new(&self.channels.node_state.liveness, self.records.clone(), &self.settings.node),
            member: Slot::Idle((self.store.session(RENEWALS), None)),
            coordinator: Slot::Idle(self.store.session("placement")),
            watch: None,
            idle: watch::Sender::new(GONE_AFTER),
            condition,
            proxy,
            elections: elections_handle.elections.clone(),
            census: elections_handle.services.census.clone(),
            observes: elections_handle.services.observes.clone(),
            stage,
            reply,
            profile: None,
            output: Output::default(),
            lingers: false,
            logger: StateLogger::new(),
            setup: self,
        };
        tasks.spawn("Service placement", driver.run());
        handle
    }

    /// Whether claims with these nodes are placed. With a single Services lease, dedicated leases stay in force.
    fn is_placed(&self, nodes: &Nodes) -> bool {
        match self.settings.strategy {
            None => false,
            Some(Strategy::Pack) => {
                let lease = &self.settings.lease;
                nodes.lease().is_some_and(|name| name.parts() == (&lease.namespace, &lease.name))
            }
            Some(Strategy::Spread) => nodes.lease().is_some(),
        }
    }
}

/// Waits until `resume_at`, and then for one of the changes that are continuous while many Services change. Cancel-safe.
async fn churn(
    reconciled: &mut watch::Receiver<Arc<Reconciled>>,
    served: &mut watch::Receiver<impl Sized>,
    peers: &mut watch::Receiver<impl Sized>,
    is_elected: bool,
    resume_at: Instant,
) {
    if now() < resume_at {
        sleep_until(resume_at).await;
    }
    tokio::select! {
        Ok(()) = reconciled.changed() => {}
        Ok(()) = served.changed(), if is_elected => {}
        Ok(()) = peers.changed(), if is_elected => {}
        else => std::future::pending().await,
    }
}

/// What placement reads from the elections. A renewal does not change it.
fn holders(elections: &Elections) -> impl PartialEq + use<> {
    let holder = |(lease, state): (&ObjectName, &ElectionState)| match &state.leadership {
        Leadership::Held { term, successor, .. } => (lease.clone(), state.holder, Some(*term), successor.clone()),
        Leadership::Follower { holder, .. } => (lease.clone(), state.holder, None, holder.clone()),
    };
    elections.all.iter().map(holder).collect::<Vec<_>>()
}

/// The election for the Services lease, whose holder is the coordinator.
#[derive(Clone, Copy, Debug)]
struct ServicesLease {
    holder: Holder,
    /// The term, if this node holds the lease and is not handing it over.
    term: Option<u64>,
}

impl ServicesLease {
    const UNKNOWN: Self = Self { holder: Holder::Unknown, term: None };

    const fn of(election: &ElectionState) -> Self {
        let term = match &election.leadership {
            Leadership::Held { term, successor: None, .. } => Some(*term),
            Leadership::Held { .. } | Leadership::Follower { .. } => None,
        };
        Self { holder: election.holder, term }
    }
}

struct Driver {
    setup: PlacementSetup,
    agent: Agent,
    heartbeats: Heartbeats,
    /// The session for this node's member Lease, with the Lease as last stored.
    member: Slot<(Box<dyn LeaseStore>, Option<Lease>), Response>,
    coordinator: Slot<Box<dyn LeaseStore>, Result<(), RequestFailure>>,
    watch: Option<(WatchScope, BoxStream<'static, WatchEvent>)>,
    /// How long the watch may be silent before it lists again.
    idle: watch::Sender<Duration>,
    condition: watch::Receiver<Condition>,
    proxy: watch::Receiver<Proxy>,
    elections: watch::Receiver<Elections>,
    census: watch::Receiver<Census>,
    /// Whether this node watches the other candidates for the Services lease.
    observes: watch::Sender<bool>,
    stage: watch::Receiver<ShutdownStage>,
    reply: watch::Sender<ShutdownProgress>,
    profile: Option<Profile>,
    output: Output,
    /// Whether this node's addresses stay bound after the process exits.
    lingers: bool,
    logger: StateLogger,
}

impl Driver {
    async fn run(mut self) -> io::Result<()> {
        let mut timer = Timer::new()?;
        let mut is_changed = true;
        let is_elected = self.agent.settings().strategy.is_some();
        let mut pacer = Pacer::new();
        let mut known = holders(&self.elections.borrow());
        loop {
            let start = now();
            let deadline = self.step(is_changed);
            if is_changed {
                pacer.record(start, now());
            }
            // A task whose inputs are always ready keeps its worker. Renewals need it for I/O and for the announcer.
            tokio::task::yield_now().await;

            let Channels { reconciled, inventory, node_state: state, .. } = &mut self.setup.channels;
            is_changed = tokio::select! {
                response = self.member.result() => {
                    self.update_evidence();
                    self.agent.handle_response(moment(), response);
                    false
                }
                result = self.coordinator.result() => {
                    self.heartbeats.handle_result(result.is_ok());
                    self.agent.handle_result(now(), result);
                    false
                }
                Some(Some(event)) = OptionFuture::from(self.watch.as_mut().map(|(_, events)| events.next())) => {
                    self.agent.handle_event(moment(), event);
                    false
                }
                Ok(()) = self.heartbeats.evidence.changed(), if is_elected => false,
                Ok(()) = inventory.changed() => true,
                Ok(()) = state.links.changed() => true,
                () = churn(reconciled, &mut state.served, &mut state.peers, is_elected, pacer.end()) => true,
                Ok(()) = self.condition.changed() => true,
                Ok(()) = self.proxy.changed() => true,
                Ok(()) = self.setup.silent_sessions.changed() => true,
                Ok(()) = self.setup.peering.changed() => true,
                Ok(()) = self.elections.changed() => {
                    let previous = std::mem::replace(&mut known, holders(&self.elections.borrow()));
                    known != previous
                }
                Ok(()) = self.census.changed() => true,
                Ok(()) = self.stage.changed() => true,
                () = timer.until(deadline) => false,
            };
        }
    }

    /// Runs the agent and publishes its results. Returns its deadline.
    fn step(&mut self, are_inputs_changed: bool) -> Option<Instant> {
        let reconciled = publish::get(&self.setup.channels.reconciled);
        let inventory = publish::get(&self.setup.channels.inventory);
        let stage = publish::get(&self.stage);
        self.update_evidence();
        if are_inputs_changed {
            self.profile = inventory.as_ref().and_then(|inventory| self.observe(&reconciled, inventory, stage));
            self.agent.invalidate();
        }
        if stage == ShutdownStage::Release {
            self.agent.release();
        }

        let inventory = inventory.unwrap_or_default();
        let lease = self.services_lease(&self.elections.borrow());
        let actions = self.poll(&reconciled, &inventory, lease);
        let deadline = actions.deadline;
        let is_changed = are_inputs_changed || actions.is_changed;
        let is_holder = lease.term.is_some();

        if self.agent.settings().strategy.is_some() {
            self.heartbeats.follow(&self.agent, is_changed, actions.command.as_ref());
        }
        if actions.is_watch_stale {
            self.watch = None;
        }
        self.send(actions, is_holder);
        self.update_watch(is_holder);

        if is_changed {
            let renderer = Renderer {
                now: now(),
                agent: &self.agent,
                reconciled: &reconciled,
                inventory: &inventory,
                profile: self.profile.as_ref(),
                is_placed: &|nodes| self.setup.is_placed(nodes),
            };
            let output = renderer.render();
            self.publish(output);
        }
        self.decide_lingering(stage);
        self.renew_mandates();
        self.report_shutdown(stage);
        deadline
    }

    /// The agent must never act on an outdated promise, however many other inputs are waiting.
    fn update_evidence(&mut self) {
        let evidence = self.heartbeats.evidence.borrow_and_update().clone();
        self.agent.set_evidence(now(), evidence);
    }

    fn observe(&self, reconciled: &Reconciled, inventory: &Inventory, stage: ShutdownStage) -> Option<Profile> {
        if reconciled.desired.is_incomplete {
            return None;
        }

        let Condition { fitness, heard_by, .. } = publish::get(&self.condition);
        let observed = ProfileInputs {
            fitness,
            sessions: heard_by.saturating_sub(publish::get(&self.setup.silent_sessions)),
            peering: publish::get(&self.setup.peering),
            proxy: publish::get(&self.proxy),
            node: &self.agent.settings().node,
            inventory,
            honors_exclude_label: self.setup.honors_exclude_label,
            is_leaving: stage != ShutdownStage::Run,
            links: &publish::get(&self.setup.channels.node_state.links),
            demands: &reconciled.demands,
        };
        observed.profile(&self.setup.fixed)
    }

    /// The current state of the Services lease.
    fn services_lease(&self, elections: &Elections) -> ServicesLease {
        if self.setup.settings.strategy.is_none() {
            return ServicesLease::UNKNOWN;
        }
        let name = self.setup.settings.lease.lease();
        elections.all.get(&name).map_or(ServicesLease::UNKNOWN, ServicesLease::of)
    }

    fn poll(&mut self, reconciled: &Reconciled, inventory: &Inventory, lease: ServicesLease) -> Actions {
        let setup = &self.setup;

        // A planning pass can be long, so it works on copies and blocks no publisher. Most polls need none of them.
        let served = LazyCell::new(|| publish::get(&setup.channels.node_state.served));
        let unsendable = LazyCell::new(|| profile::advertisement_failures(&setup.channels.node_state.peers.borrow()));
        let elections = LazyCell::new(|| publish::get(&self.elections));
        let nodes: LazyCell<BTreeMap<_, _>, _> = LazyCell::new(|| {
            reconciled.desired.verdicts.iter().map(|verdict| (&verdict.name, &verdict.nodes)).collect()
        });
        let demands: LazyCell<BTreeMap<_, _>, _> =
            LazyCell::new(|| reconciled.demands.iter().map(|demand| (demand.address, demand)).collect());

        // With a single Services lease, a Service may still have a dedicated one, and is then not placed.
        let has_dedicated = setup.services.leases_on_demand && setup.services.election == Election::One;
        let is_placed = |demand: &&Demand| nodes.get(&demand.service).is_some_and(|nodes| setup.is_placed(nodes));
        let placed: Option<Vec<Demand>> =
            has_dedicated.then(|| reconciled.demands.iter().filter(is_placed).cloned().collect());

        let inputs = AgentInputs {
            profile: self.profile.as_ref(),
            demands: placed.as_deref().unwrap_or(&reconciled.demands),
            inventory,
            holder: lease.holder,
            term: lease.term,
            census: publish::get(&self.census),
            local: &|address| profile::local_state(address, demands.get(&address).copied(), &served, &unsendable),
            lease_holder: &|demand| {
                let lease = nodes.get(&demand.service)?.lease()?;
                match &elections.all.get(lease)?.leadership {
                    Leadership::Held { .. } => Some(setup.settings.node.clone()),
                    Leadership::Follower { holder, .. } => holder.clone(),
                }
            },
        };
        self.agent.poll(moment(), &inputs)
    }

    fn send(&mut self, Actions { request, command, .. }: Actions, is_holder: bool) {
        if let Some(request) = request {
            let records = self.setup.records.clone();
            let node = self.agent.settings().node.clone();
            self.member.start(|(mut store, mut last)| {
                Box::pin(async move {
                    let response = records.send(store.as_mut(), &mut last, &node, is_holder, request).await;
                    ((store, last), response)
                })
            });
        }
        if let Some(command) = command {
            let records = self.setup.records.clone();
            log::command(&command, self.agent.plan());
            self.coordinator.start(|mut store| {
                Box::pin(async move {
                    let result = records.execute(store.as_mut(), command).await;
                    (store, result)
                })
            });
        }
    }

    fn update_watch(&mut self, is_holder: bool) {
        let scope = self.agent.scope(self.profile.as_ref(), is_holder);
        // The coordinator's heartbeat, or this node's own, shows that the watch works.
        let has_heartbeat = self.agent.mode() == PlacementMode::Placed
            || self.agent.membership().stored_state() == Some(MemberState::Active);
        let idle = if has_heartbeat { self.agent.settings().lease.duration } else { GONE_AFTER };
        publish::set(&self.idle, idle);
        publish::set(&self.observes, scope != Some(WatchScope::Broadcast));

        if scope != self.watch.as_ref().map(|(scope, _)| *scope) {
            let store = || self.setup.store.session("placement watch");
            self.watch = scope.map(|scope| (scope, self.setup.records.watch(store(), scope, self.idle.subscribe())));
            self.agent.restart_watch(scope);
        }
    }
}
