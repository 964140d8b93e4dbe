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

use super::link_probe::LinkProber;
use super::log::{self, StateLogger};
use super::placer::{Inputs, NodeState, Outputs, Placer, ServicesLease};
use super::setup::{Channels, PlacementSetup};
use super::yielding;
use vipcast_base::keyed::Map;
use vipcast_base::time::Instant;
use vipcast_base::vip::{Condition, ObjectName, Peering};
use vipcast_integrations::kube::WATCH_IDLE_TIMEOUT;
use vipcast_ownership::election::groups::{Elections, ElectionsHandle, Leases};
use vipcast_ownership::election::moment;
use vipcast_ownership::election::store::{LeaseStore, RENEWALS, SharedStore};
use vipcast_ownership::placement::Placements;
use vipcast_ownership::placement::heartbeats::Heartbeats;
use vipcast_ownership::placement::records::Records;
use vipcast_ownership::placement::shutdown::{ShutdownHandle, ShutdownProgress, ShutdownStage};
use vipcast_ownership_core::election::Leadership;
use vipcast_ownership_core::election::candidates::GONE_AFTER;
use vipcast_ownership_core::placement::agent::{Actions, AgentSettings, Event, PlacementMode, WatchEvent, WatchScope};
use vipcast_ownership_core::placement::membership::{RequestFailure, Response};
use vipcast_ownership_core::placement::report::MemberState;
use vipcast_runtime::clock::{Timer, now};
use vipcast_runtime::publish::{self, Receiver, Sender};
use vipcast_runtime::publisher::Publisher;
use vipcast_runtime::tasks::Tasks;
use vipcast_settings::ServicesConfig;

impl PlacementSetup {
    /// Starts placement. `condition` is this node's health for Services.
    pub fn start(
        self,
        tasks: &mut Tasks,
        condition: Receiver<Condition>,
        is_synced: Receiver<bool>,
        elections_handle: &ElectionsHandle,
    ) -> ShutdownHandle {
        let Self { mut settings, services, peering, places_routes, silent_sessions, records, store, channels } = self;
        settings.agent.instance.clone_from(&elections_handle.services.instance);
        let (handle, stage, shutdown_progress) = ShutdownHandle::new(settings.agent.lease.duration);
        let driver = Driver {
            heartbeats: Heartbeats::new(&channels.liveness, records.clone(), &settings.agent.node),
            placer: Placer::new(settings),
            member: Slot::Idle(MemberSession { store: store.session(RENEWALS), last: None }),
            coordinator: Slot::Idle(store.session("placement")),
            link_prober: LinkProber::default(),
            watch: None,
            idle_timeout: Sender::new(GONE_AFTER),
            condition,
            is_synced: if places_routes { is_synced } else { publish::constant(false) },
            findings: Publisher::new(&channels.findings),
            elections: elections_handle.elections.clone(),
            last_elections: Arc::default(),
            holders: Map::new(),
            observes_candidates: elections_handle.services.observes.clone(),
            stage,
            shutdown_progress,
            service_leases: Leases::new(),
            logger: StateLogger::new(),
            services,
            peering,
            silent_sessions,
            records,
            store,
            channels,
        };
        tasks.spawn("Service placement", driver.run());
        handle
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
    services: ServicesConfig,
    channels: Channels,
    peering: Receiver<Option<Peering>>,
    /// The number of BGP sessions whose hold timer is about to expire.
    silent_sessions: Receiver<usize>,
    /// Reads and writes the member Leases and the plan.
    records: Records,
    store: SharedStore,
    /// Whether this node's routers have just the routes that it currently advertises.
    is_synced: Receiver<bool>,
    placer: Placer,
    heartbeats: Heartbeats,
    link_prober: LinkProber,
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
    /// The node that holds each of their leases.
    holders: Map<ObjectName, String>,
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
        let mut events = Vec::new();
        let uses_plan = self.uses_plan();
        loop {
            let deadline = self.step(std::mem::take(&mut events));
            // A task whose inputs are always ready keeps its worker. Renewals need it for I/O and for the announcer.
            tokio::task::yield_now().await;

            let Channels { reconciled, inventory, announcer, links, peers, connections, data_plane, .. } =
                &mut self.channels;
            // The next event may start a move, which needs the rules for open connections first.
            let watch = self.watch.as_mut().filter(|_| !connections.is_waiting());
            tokio::select! {
                response = self.member.result() => events.push(Event::Response(response)),
                result = self.coordinator.result() => {
                    self.heartbeats.handle_result(result.is_ok());
                    events.push(Event::Result(result));
                }
                Some(Some(event)) = OptionFuture::from(watch.map(|(_, stream)| stream.next())) => {
                    events.push(Event::Watch(event));
                }
                () = connections.wait() => {}
                () = self.link_prober.wait() => {}
                // The placer finds out what has changed in these.
                Ok(()) = self.heartbeats.evidence.changed(), if uses_plan => {}
                Ok(()) = reconciled.changed() => {}
                Ok(()) = self.is_synced.changed() => {}
                Ok(()) = announcer.changed(), if uses_plan => {}
                Ok(()) = peers.changed(), if uses_plan => {}
                Ok(()) = self.elections.changed(), if uses_plan => {}
                Ok(()) = inventory.changed() => {}
                Ok(()) = links.changed() => {}
                Ok(()) = self.condition.changed() => {}
                Ok(()) = data_plane.changed() => {}
                Ok(()) = self.silent_sessions.changed() => {}
                Ok(()) = self.peering.changed() => {}
                Ok(()) = self.stage.changed() => {}
                () = timer.until(deadline) => {}
            }
        }
    }

    fn settings(&self) -> &AgentSettings {
        self.placer.agent().settings()
    }

    /// Whether the configuration lets a plan assign addresses to nodes.
    fn uses_plan(&self) -> bool {
        self.settings().strategy.is_some()
    }

    /// Runs the placer and carries out its outputs. Returns its deadline.
    fn step(&mut self, events: Vec<Event>) -> Option<Instant> {
        let stage = *self.stage.get();
        let Outputs { actions, link_probe, is_rendered } = self.step_placer(events, stage);
        if let Some(probe) = link_probe {
            self.link_prober.start(probe);
        }
        self.channels.connections.follow(self.placer.agent().plan(), self.placer.profile());
        match stage {
            ShutdownStage::Run => {}
            ShutdownStage::HandOver => self.channels.connections.stop(),
            ShutdownStage::Stop | ShutdownStage::Release => self.channels.connections.exit(),
        }
        let deadline = actions.deadline;

        if self.uses_plan() {
            self.heartbeats.follow(self.placer.agent(), actions.is_changed, actions.command.as_ref());
        }
        self.update_watch(&actions);
        self.start_requests(actions);

        self.channels.facts.update(|facts| self.placer.write_facts(now(), facts));
        if is_rendered {
            self.publish_output();
        }
        self.report_shutdown(stage);
        deadline
    }

    /// Passes the current value of each channel to the placer.
    fn step_placer(&mut self, events: Vec<Event>, stage: ShutdownStage) -> Outputs {
        if self.uses_plan() {
            self.follow_elections();
        }
        let node = self.node_state(stage);
        let channels = &mut self.channels;
        let services = channels.reconciled.get_and_update();
        channels.connections.join(&services);
        let is_joining = self.placer.is_loading() && channels.connections.is_waiting();

        let inputs = Inputs {
            events,
            watch: self.watch.as_ref().map(|(scope, _)| *scope),
            services: if is_joining { None } else { Some(&services) },
            announcer: &channels.announcer.get_and_update(),
            peers: &channels.peers.get_and_update(),
            evidence: &self.heartbeats.evidence.get_and_update(),
            link_probe: self.link_prober.take_result(),
            is_synced: *self.is_synced.get_and_update(),
            node,
        };
        self.placer.step(moment(), inputs)
    }

    /// Notes the holder of each lease whose election has changed.
    fn follow_elections(&mut self) {
        let earlier = std::mem::replace(&mut self.last_elections, self.elections.get_and_update());
        for change in self.last_elections.all.changes_since(&earlier.all) {
            let holder = change.new.and_then(|election| match &election.leadership {
                Leadership::Held { .. } => Some(self.placer.agent().settings().node.clone()),
                Leadership::Follower { holder, .. } => holder.clone(),
            });
            self.holders.put(change.key.clone(), holder);
        }
    }

    fn node_state(&self, stage: ShutdownStage) -> NodeState {
        let condition = self.condition.get();
        NodeState {
            health: condition.health,
            sessions: condition.established_sessions.saturating_sub(*self.silent_sessions.get()),
            peering: self.peering.get(),
            data_plane: *self.channels.data_plane.get(),
            links: self.channels.links.get(),
            stage,
            inventory: Option::clone(&self.channels.inventory.get()),
            lease: self.services_lease(),
            holders: self.holders.clone(),
        }
    }

    /// The current state of the Services lease.
    fn services_lease(&self) -> ServicesLease {
        if !self.uses_plan() {
            return ServicesLease::UNKNOWN;
        }
        let name = self.settings().lease.lease();
        let Some(election) = self.last_elections.all.get(&name) else { return ServicesLease::UNKNOWN };
        ServicesLease::new(&election.leadership, election.holder)
    }

    fn start_requests(&mut self, Actions { request, command, .. }: Actions) {
        if let Some(request) = request {
            let is_holder = self.services_lease().term.is_some();
            let records = self.records.clone();
            let node = self.settings().node.clone();
            self.member.start(|MemberSession { mut store, mut last }| {
                Box::pin(async move {
                    let response = records.send(store.as_mut(), &mut last, &node, is_holder, request).await;
                    (MemberSession { store, last }, response)
                })
            });
        }
        if let Some(command) = command {
            let records = self.records.clone();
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
        if has_heartbeat { self.settings().lease.duration } else { GONE_AFTER }
    }

    /// Starts, stops or replaces the watch, according to what the agent needs to see.
    fn update_watch(&mut self, &Actions { scope, replaces_watch, .. }: &Actions) {
        self.idle_timeout.set(self.longest_silence());

        // In a large cluster, only the coordinator watches all members, and only it watches the other candidates.
        let has_narrow_scope = matches!(scope, Some(WatchScope::Broadcast | WatchScope::Cell(_)));
        self.observes_candidates.set(!has_narrow_scope);

        if replaces_watch {
            self.watch = scope.map(|scope| {
                let store = self.store.session("placement watch");
                let events = self.records.watch(store, scope, self.idle_timeout.subscribe());
                (scope, events)
            });
        }
    }

    /// Publishes what the elections and the writers read.
    fn publish_output(&mut self) {
        self.logger.log_changes(self.placer.agent());
        self.publish_leases();
        self.publish_findings();

        let Channels { desired, placements, .. } = &self.channels;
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
        let node = &self.placer.agent().settings().node;
        let reports = self.placer.agent().roster().alive(now()).map(|(_, member)| &member.report);
        let others = reports.filter(|report| report.node != *node).map(|report| &report.profile);
        let mut findings = yielding::check(node, profile, *self.channels.data_plane.get(), others);
        findings.extend(yielding::check_links(node, self.placer.dead_links()));
        self.findings.set(findings);
    }

    /// Publishes the leases whose elections this node takes part in.
    fn publish_leases(&mut self) {
        let desired = self.placer.output().desired.leases.clone();
        let previous_leases = std::mem::replace(&mut self.service_leases, desired.clone());
        let permanent = self.permanent_leases();
        self.channels.leases.update(|leases| {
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
        let services = &self.services;
        let coordinator = if self.uses_plan() { services.lease.as_ref() } else { None };
        coordinator.into_iter().chain(services.for_all()).map(|lease| lease.lease()).collect()
    }

    /// Reports how far the shutdown has come.
    fn report_shutdown(&self, stage: ShutdownStage) {
        let stays_bound = self.placer.stays_bound();
        let awaits_connections = self.channels.connections.is_waiting();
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
