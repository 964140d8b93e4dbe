//! Runs the placement agent: sends its requests, feeds it the node's state, and publishes the resulting claims.
//!
//! All decisions are in the pure [`Placer`]. This task supplies its I/O: a watch of the plan and the member Leases, the
//! renewals of this node's member Lease, and the writes of the *coordinator*, which is the holder of the Services
//! lease. Renewals and the coordinator's writes have separate sessions, so that a slow write never delays a renewal.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use futures::StreamExt as _;
use futures::future::{BoxFuture, OptionFuture};
use futures::stream::BoxStream;
use k8s_openapi::api::coordination::v1::Lease;

use super::log::{self, StateLogger};
use super::placer::{Inputs, Outputs, Placer, ServicesLease};
use super::profile::{NamedInterfaces, ProfileInputs};
use super::setup::{Channels, PlacementSetup};
use super::yielding;
use crate::base::clock::{Timer, now};
use crate::base::findings::Publisher;
use crate::base::publish::{self, Receiver, Sender};
use crate::base::tasks::Tasks;
use crate::base::time::Instant;
use crate::base::vip::{Condition, ObjectName};
use crate::integrations::kube::WATCH_IDLE_TIMEOUT;
use crate::integrations::kube::inventory::Inventory;
use crate::ownership::election::candidates::GONE_AFTER;
use crate::ownership::election::groups::{ElectionState, Elections, ElectionsHandle, Leases};
use crate::ownership::election::store::{LeaseStore, RENEWALS};
use crate::ownership::election::{Leadership, moment};
use crate::ownership::legacy::Census;
use crate::ownership::placement::Placements;
use crate::ownership::placement::agent::{Actions, Event, PlacementMode, WatchEvent, WatchScope};
use crate::ownership::placement::heartbeats::Heartbeats;
use crate::ownership::placement::membership::{RequestFailure, Response};
use crate::ownership::placement::report::{MemberState, Profile};
use crate::ownership::placement::shutdown::{ShutdownHandle, ShutdownProgress, ShutdownStage};

impl PlacementSetup {
    /// Starts placement. `condition` is this node's health for Services.
    pub(crate) fn start(
        mut self,
        tasks: &mut Tasks,
        condition: Receiver<Condition>,
        is_synced: Receiver<bool>,
        elections_handle: &ElectionsHandle,
    ) -> ShutdownHandle {
        self.settings.instance.clone_from(&elections_handle.services.instance);
        let (handle, stage, shutdown_progress) = ShutdownHandle::new(self.settings.lease.duration);
        let driver = Driver {
            placer: Placer::new(self.settings.clone()),
            heartbeats: Heartbeats::new(&self.channels.liveness, self.records.clone(), &self.settings.node),
            member: Slot::Idle(MemberSession { store: self.store.session(RENEWALS), last: None }),
            coordinator: Slot::Idle(self.store.session("placement")),
            watch: None,
            idle_timeout: Sender::new(GONE_AFTER),
            condition,
            is_synced: if self.places_routes { is_synced } else { publish::constant(false) },
            findings: Publisher::new(&self.channels.findings),
            elections: elections_handle.elections.clone(),
            last_elections: elections_handle.elections.get(),
            census: elections_handle.services.census.clone(),
            observes_candidates: elections_handle.services.observes.clone(),
            stage,
            shutdown_progress,
            service_leases: Leases::new(),
            logger: StateLogger::new(),
            setup: self,
        };
        tasks.spawn("Service placement", driver.run());
        handle
    }

    /// Describes this node. `None` until its health is known.
    fn profile(
        &self,
        condition: &Condition,
        inventory: &Inventory,
        stage: ShutdownStage,
        named: &NamedInterfaces,
    ) -> Option<Profile> {
        let observed = ProfileInputs {
            health: condition.health,
            sessions: condition.established_sessions.saturating_sub(*self.silent_sessions.get()),
            peering: Option::clone(&self.peering.get()),
            proxy: self.channels.data_plane.get().state,
            node: &self.settings.node,
            inventory,
            honors_exclude_label: self.honors_exclude_label,
            is_leaving: stage != ShutdownStage::Run,
            links: &self.channels.links.get(),
            named,
        };
        observed.profile(&self.static_profile)
    }
}

/// The store session for this node's member Lease.
struct MemberSession {
    store: Box<dyn LeaseStore>,
    /// The Lease as last stored.
    last: Option<Lease>,
}

/// The task and its inputs.
struct Driver {
    setup: PlacementSetup,
    /// Whether this node's routers have just the routes that it currently advertises.
    is_synced: Receiver<bool>,
    placer: Placer,
    heartbeats: Heartbeats,
    /// Renews this node's member Lease.
    member: Slot<MemberSession, Response>,
    /// Performs the coordinator's writes.
    coordinator: Slot<Box<dyn LeaseStore>, Result<(), RequestFailure>>,
    /// The running watch of the plan and the member Leases, with the scope for which it was started.
    watch: Option<(WatchScope, BoxStream<'static, WatchEvent>)>,
    /// How long the watch may be silent before it lists again.
    idle_timeout: Sender<Duration>,
    /// This node's health.
    condition: Receiver<Condition>,
    findings: Publisher,
    elections: Receiver<Elections>,
    /// The elections as of the last step.
    last_elections: Arc<Elections>,
    /// Whether an older vipcast is a candidate for the Services lease.
    census: Receiver<Census>,
    /// Whether this node watches the other candidates for the Services lease.
    observes_candidates: Sender<bool>,
    /// How far the shutdown is to proceed.
    stage: Receiver<ShutdownStage>,
    /// Reports how far the shutdown has come.
    shutdown_progress: Sender<ShutdownProgress>,
    /// The per-Service leases as last published.
    service_leases: Leases,
    logger: StateLogger,
}

impl Driver {
    async fn run(mut self) -> io::Result<()> {
        let mut timer = Timer::new()?;
        let mut is_node_changed = true;
        let mut events = Vec::new();
        let uses_plan = self.uses_plan();
        loop {
            let deadline = self.step(std::mem::take(&mut events), is_node_changed);
            // A task whose inputs are always ready keeps its worker. Renewals need it for I/O and for the announcer.
            tokio::task::yield_now().await;

            let Channels { reconciled, inventory, announcer, links, peers, connections, data_plane, .. } =
                &mut self.setup.channels;
            // The next event may start a move, which needs the rules for open connections first.
            let watch = self.watch.as_mut().filter(|_| !connections.is_waiting());
            is_node_changed = tokio::select! {
                response = self.member.result() => {
                    events.push(Event::Response(response));
                    false
                }
                result = self.coordinator.result() => {
                    self.heartbeats.handle_result(result.is_ok());
                    events.push(Event::Result(result));
                    false
                }
                Some(Some(event)) = OptionFuture::from(watch.map(|(_, stream)| stream.next())) => {
                    events.push(Event::Watch(event));
                    false
                }
                () = connections.wait() => true,
                // Each step finds out what has changed in these.
                Ok(()) = self.heartbeats.evidence.changed(), if uses_plan => false,
                Ok(()) = reconciled.changed() => false,
                Ok(()) = self.is_synced.changed() => false,
                Ok(()) = announcer.changed(), if uses_plan => false,
                Ok(()) = peers.changed(), if uses_plan => false,
                Ok(()) = self.elections.changed(), if uses_plan => false,

                // These affect the profile or the agent's other inputs, which are read again only on request.
                Ok(()) = inventory.changed() => true,
                Ok(()) = links.changed() => true,
                Ok(()) = self.condition.changed() => true,
                Ok(()) = data_plane.changed() => true,
                Ok(()) = self.setup.silent_sessions.changed() => true,
                Ok(()) = self.setup.peering.changed() => true,
                Ok(()) = self.census.changed() => true,
                Ok(()) = self.stage.changed() => true,
                () = timer.until(deadline) => false,
            };
        }
    }

    /// Whether the configuration lets a plan assign addresses to nodes.
    const fn uses_plan(&self) -> bool {
        self.setup.settings.strategy.is_some()
    }

    /// Runs the placer and carries out its outputs. Returns its deadline.
    fn step(&mut self, events: Vec<Event>, is_node_changed: bool) -> Option<Instant> {
        let stage = *self.stage.get();
        let Outputs { actions, is_rendered } = self.step_placer(events, is_node_changed, stage);
        self.setup.channels.connections.follow(self.placer.agent().plan(), self.placer.profile());
        match stage {
            ShutdownStage::Run => {}
            ShutdownStage::HandOver => self.setup.channels.connections.stop(),
            ShutdownStage::Stop | ShutdownStage::Release => self.setup.channels.connections.exit(),
        }
        let deadline = actions.deadline;

        if self.uses_plan() {
            self.heartbeats.follow(self.placer.agent(), actions.is_changed, actions.command.as_ref());
        }
        self.update_watch(&actions);
        self.start_requests(actions);

        let health = self.condition.get().health;
        self.setup.channels.facts.update(|facts| self.placer.write_facts(now(), self.setup.standby, health, facts));
        if is_rendered {
            self.publish_output();
        }
        self.report_shutdown(stage);
        deadline
    }

    /// Passes the current value of each channel to the placer.
    fn step_placer(&mut self, events: Vec<Event>, is_node_changed: bool, stage: ShutdownStage) -> Outputs {
        let channels = &mut self.setup.channels;
        let inventory = Option::clone(&channels.inventory.get());
        let services = channels.reconciled.get_and_update();
        channels.connections.join(&services);
        let is_joining = self.placer.is_loading() && channels.connections.is_waiting();
        let earlier = std::mem::replace(&mut self.last_elections, self.elections.get_and_update());

        let inputs = Inputs {
            events,
            watch: self.watch.as_ref().map(|(scope, _)| *scope),
            services: if is_joining { None } else { Some(&services) },
            announcer: &channels.announcer.get_and_update(),
            peers: &channels.peers.get_and_update(),
            evidence: &self.heartbeats.evidence.get_and_update(),
            is_synced: *self.is_synced.get_and_update(),
            is_node_changed: is_node_changed || (self.uses_plan() && has_new_holder(&self.last_elections, &earlier)),
            profile: &|named| self.setup.profile(&self.condition.get(), inventory.as_deref()?, stage, named),
            stage,
            inventory: &inventory.clone().unwrap_or_default(),
            lease: self.services_lease(),
            census: *self.census.get(),
            lease_holder: &|lease| match &self.last_elections.all.get(lease)?.leadership {
                Leadership::Held { .. } => Some(self.setup.settings.node.clone()),
                Leadership::Follower { holder, .. } => holder.clone(),
            },
        };
        self.placer.step(moment(), inputs)
    }

    /// The current state of the Services lease.
    fn services_lease(&self) -> ServicesLease {
        if !self.uses_plan() {
            return ServicesLease::UNKNOWN;
        }
        let name = self.setup.settings.lease.lease();
        let Some(election) = self.last_elections.all.get(&name) else { return ServicesLease::UNKNOWN };
        ServicesLease::new(&election.leadership, election.holder)
    }

    fn start_requests(&mut self, Actions { request, command, .. }: Actions) {
        if let Some(request) = request {
            let is_holder = self.services_lease().term.is_some();
            let records = self.setup.records.clone();
            let node = self.setup.settings.node.clone();
            self.member.start(|MemberSession { mut store, mut last }| {
                Box::pin(async move {
                    let response = records.send(store.as_mut(), &mut last, &node, is_holder, request).await;
                    (MemberSession { store, last }, response)
                })
            });
        }
        if let Some(command) = command {
            let records = self.setup.records.clone();
            log::log_command(&command, self.placer.agent().plan());
            self.coordinator.start(|mut store| {
                Box::pin(async move {
                    let result = records.execute(store.as_mut(), command).await;
                    (store, result)
                })
            });
        }
    }

    /// How long a working watch can go without an event.
    fn longest_silence(&self) -> Duration {
        let agent = self.placer.agent();
        // Without a plan, the watch selects only healthier nodes. If there is none, as in a cluster without
        // kube-proxy, it receives nothing but bookmarks.
        if !self.uses_plan() && agent.roster().alive(now()).next().is_none() {
            return WATCH_IDLE_TIMEOUT;
        }
        // The coordinator's heartbeat, or this node's own, shows that the watch works.
        let has_heartbeat =
            agent.mode() == PlacementMode::Placed || agent.membership().stored_state() == Some(MemberState::Active);
        if has_heartbeat { self.setup.settings.lease.duration } else { GONE_AFTER }
    }

    /// Starts, stops or replaces the watch, according to what the agent needs to see.
    fn update_watch(&mut self, &Actions { scope, replaces_watch, .. }: &Actions) {
        self.idle_timeout.set(self.longest_silence());

        // In a large cluster, only the coordinator watches all members, and only it watches the other candidates.
        let has_narrow_scope = matches!(scope, Some(WatchScope::Broadcast | WatchScope::Cell(_)));
        self.observes_candidates.set(!has_narrow_scope);

        if replaces_watch {
            self.watch = scope.map(|scope| {
                let store = self.setup.store.session("placement watch");
                let events = self.setup.records.watch(store, scope, self.idle_timeout.subscribe());
                (scope, events)
            });
        }
    }

    /// Publishes what the elections and the writers read.
    fn publish_output(&mut self) {
        self.logger.log_changes(self.placer.agent());
        self.publish_leases();
        self.publish_findings();

        let Channels { desired, placements, .. } = &self.setup.channels;
        let output = self.placer.output();
        let problem = log::problem(self.placer.agent());
        let have_placements_changed = placements.set(Placements { problem, ..output.placements.clone() });
        // The writers read the placements whenever the verdicts change. Unlike `set`, `send` always notifies them.
        if have_placements_changed {
            desired.send(output.desired.clone());
        } else {
            desired.set(output.desired.clone());
        }
    }

    fn publish_findings(&mut self) {
        let Some(profile) = self.placer.profile() else { return };
        let node = &self.setup.settings.node;
        let reports = self.placer.agent().roster().alive(now()).map(|(_, member)| &member.report);
        let others = reports.filter(|report| report.node != *node).map(|report| &report.profile);
        self.findings.set(yielding::check(node, profile, *self.setup.channels.data_plane.get(), others));
    }

    /// Publishes the leases whose elections this node takes part in.
    fn publish_leases(&mut self) {
        let desired = self.placer.output().desired.leases.clone();
        let previous_leases = std::mem::replace(&mut self.service_leases, desired.clone());
        let permanent = self.permanent_leases();
        self.setup.channels.leases.update(|leases| {
            for lease in desired.changed_keys(&previous_leases).chain(&permanent) {
                let mut eligible = desired.get(lease).cloned();
                if eligible.is_none() && permanent.contains(lease) {
                    // An entry without a set of nodes makes all nodes eligible.
                    eligible = Some(None);
                }
                leases.put(lease.clone(), eligible);
            }
        });
    }

    /// The leases that are needed whatever Services exist.
    fn permanent_leases(&self) -> Vec<ObjectName> {
        let services = &self.setup.services;
        let coordinator = if self.uses_plan() { services.lease.as_ref() } else { None };
        coordinator.into_iter().chain(services.for_all()).map(|lease| lease.lease()).collect()
    }

    /// Reports how far the shutdown has come.
    fn report_shutdown(&self, stage: ShutdownStage) {
        let stays_bound = self.placer.stays_bound();
        let awaits_connections = self.setup.channels.connections.is_waiting();
        let progress = match stage {
            ShutdownStage::HandOver if self.placer.is_handed_over(now()) => ShutdownProgress::HandedOver,
            ShutdownStage::Release if self.placer.is_released(awaits_connections) => ShutdownProgress::Released,
            ShutdownStage::Stop if stays_bound && !awaits_connections => ShutdownProgress::Lingering,
            ShutdownStage::Stop | ShutdownStage::Release => ShutdownProgress::Stopped { stays_bound },
            ShutdownStage::Run | ShutdownStage::HandOver => return,
        };
        self.shutdown_progress.set(progress);
    }
}

/// Whether a lease has another holder than before. A renewal does not count.
fn has_new_holder(elections: &Elections, earlier: &Elections) -> bool {
    elections.all.changes_since(&earlier.all).any(|change| match (change.old, change.new) {
        (Some(old), Some(new)) => !has_same_holder(old, new),
        (old, new) => old.is_some() != new.is_some(),
    })
}

fn has_same_holder(old: &ElectionState, new: &ElectionState) -> bool {
    let is_same_leadership = match (&old.leadership, &new.leadership) {
        (
            Leadership::Held { term, successor, .. },
            Leadership::Held { term: new_term, successor: new_successor, .. },
        ) => term == new_term && successor == new_successor,
        (Leadership::Follower { holder, .. }, Leadership::Follower { holder: new_holder, .. }) => holder == new_holder,
        (Leadership::Held { .. }, Leadership::Follower { .. })
        | (Leadership::Follower { .. }, Leadership::Held { .. }) => false,
    };
    old.holder == new.holder && is_same_leadership
}

/// A store session that is either idle or busy with one request.
enum Slot<S, R> {
    Idle(S),
    Busy(BoxFuture<'static, (S, R)>),
}

impl<S: Send + 'static, R: 'static> Slot<S, R> {
    /// Starts a request. The agent never issues one while another is in flight.
    fn start(&mut self, request: impl FnOnce(S) -> BoxFuture<'static, (S, R)>) {
        // The request takes ownership of the session, so the slot needs another value meanwhile.
        let placeholder = Self::Busy(Box::pin(std::future::pending()));
        *self = match std::mem::replace(self, placeholder) {
            Self::Idle(session) => Self::Busy(request(session)),
            busy @ Self::Busy(_) => busy,
        };
    }

    /// Waits for the result, or forever if there is no request. Cancel-safe.
    async fn result(&mut self) -> R {
        let Self::Busy(request) = self else { return std::future::pending().await };
        let (session, result) = request.await;
        *self = Self::Idle(session);
        result
    }
}
