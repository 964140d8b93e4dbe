//! Runs one task per peer, and owns what the tasks share: the listener, the watchdog and the BFD thread.
//!
//! A change that needs a new session ends the peer's task. When a task exits, the supervisor starts a replacement with
//! the current settings, or forgets the peer if it was removed.
//!
//! A reload of the flags, or a change of the declared peers, is applied to the running speaker in these steps:
//!
//! ```text
//! validate ─► prepare new peers ─► update the listener ─► spawn new tasks ─► update existing tasks ─► publish
//! ```
//!
//! Every step that can fail comes before the first task is touched, so an error changes nothing.

use std::collections::BTreeMap;

use futures::FutureExt as _;
use futures::future::BoxFuture;
use tokio::net::TcpStream;
use tokio::sync::mpsc;
use tokio::task::{Id, JoinError, JoinSet};

use crate::bfd;
use crate::bgp::RouteSet;
use crate::bgp::changes::{Changes, Effect, classify_change};
use crate::bgp::declared::Sessions;
use crate::bgp::error::Error;
use crate::bgp::listener::Listener;
use crate::bgp::next_hops::HostAddresses;
use crate::bgp::peer::{
    DesiredPeer, ExitReason, GracefulRestart, Guest, Host, Peer, PeerContext, PeerStatus, Relay, StatusWriter,
    Statuses, StopRequest,
};
use crate::bgp::settings::{Passwords, PeerKey, PeerSettings, SpeakerConfig};
use crate::bgp::watchdog::Watchdog;
use vipcast_base::message::Message;
use vipcast_base::peer::{DeclaredPeer, PeerProblems};
use vipcast_runtime::clock::now;
use vipcast_runtime::publish;

/// The peer tasks and their shared resources.
#[derive(Debug)]
pub(super) struct Supervisor {
    /// The configuration from the command line and the configuration file.
    flags: SpeakerConfig,
    /// The peers that API objects declare.
    declared: Vec<DeclaredPeer>,
    /// The result of merging `flags` and `declared`.
    sessions: Sessions,
    /// Publishes the configuration of `sessions`.
    pub(super) config: publish::Sender<SpeakerConfig>,
    /// Publishes why declared peers are rejected or not fully honoured.
    pub(super) problems: publish::Sender<PeerProblems>,
    watchdog: Watchdog,
    /// Kept once started, because a second thread could not bind the ports while the first is signaling AdminDown.
    bfd: Option<bfd::Service>,
    listener: Listener,
    pub(super) statuses: Statuses,
    /// The passwords that are newer than the configuration.
    pub(super) passwords: publish::Sender<Passwords>,
    /// The Graceful Restart settings for the peers in `flags`. `None` if they do not use it.
    pub(super) graceful_restart: Option<GracefulRestart>,
    /// The Graceful Restart settings for the declared peers that request it. `None` if they may not use it.
    pub(super) declared_restart: Option<GracefulRestart>,
    pub(super) relay: Relay,
    stop: publish::Receiver<Option<StopRequest>>,
    draining: publish::Receiver<bool>,
    routes: publish::Receiver<RouteSet>,
    addresses: publish::Receiver<HostAddresses>,
    /// The handle of each task in `tasks`, including tasks that are shutting down.
    peers: BTreeMap<PeerKey, PeerTask>,
    tasks: JoinSet<()>,
}

impl Supervisor {
    pub(super) fn new(
        config: SpeakerConfig,
        listener: Listener,
        stop: publish::Receiver<Option<StopRequest>>,
        draining: publish::Receiver<bool>,
    ) -> Result<Self, Error> {
        let watchdog = Watchdog::start().map_err(Error::Watchdog)?;
        // Placeholders until `start_peers` supplies the real channels.
        let (_, routes) = publish::channel(RouteSet::default());
        let (_, addresses) = publish::channel(HostAddresses::new());
        let statuses = config.peers.iter().map(|peer| (peer.key(), initial_status(peer))).collect();
        let mut supervisor = Self {
            flags: config.clone(),
            declared: Vec::new(),
            sessions: Sessions::new(config.clone()),
            config: publish::Sender::new(config.clone()),
            problems: publish::Sender::default(),
            watchdog,
            bfd: None,
            listener,
            statuses: Statuses::new(statuses),
            passwords: publish::Sender::default(),
            graceful_restart: None,
            declared_restart: None,
            relay: Relay::Off,
            stop,
            draining,
            routes,
            addresses,
            peers: BTreeMap::new(),
            tasks: JoinSet::new(),
        };

        supervisor.bfd = supervisor.bfd_service_for(&config)?;
        Ok(supervisor)
    }

    /// Returns the running BFD service, or starts one if any peer uses BFD.
    fn bfd_service_for(&self, config: &SpeakerConfig) -> Result<Option<bfd::Service>, Error> {
        if self.bfd.is_some() {
            return Ok(self.bfd.clone());
        }
        if config.peers.iter().all(|peer| peer.bfd.is_none()) {
            return Ok(None);
        }
        bfd::Service::start().map(Some).map_err(Error::Bfd)
    }

    /// Spawns a task for each peer, after all of them have been prepared successfully.
    pub(super) fn start_peers(
        &mut self,
        routes: publish::Receiver<RouteSet>,
        addresses: publish::Receiver<HostAddresses>,
    ) -> Result<(), Error> {
        self.routes = routes;
        self.addresses = addresses;

        let mut prepared = Vec::new();
        for settings in &self.sessions.config.peers {
            let settings = self.current_settings(settings);
            prepared.push(self.prepare(&self.sessions, &settings, None)?);
        }

        self.listener.start_accepting().map_err(Error::Accept)?;
        for (task, peer) in prepared {
            self.spawn(task, peer);
        }
        Ok(())
    }

    /// Returns the settings with the current password, which may be newer than the configuration.
    fn current_settings(&self, settings: &PeerSettings) -> PeerSettings {
        with_password(settings.clone(), &self.passwords.get())
    }

    /// Creates a peer without starting it. `incoming` is its existing connection queue, if any.
    fn prepare(
        &self,
        sessions: &Sessions,
        settings: &PeerSettings,
        incoming: Option<mpsc::Receiver<TcpStream>>,
    ) -> Result<(PeerTask, BoxFuture<'static, ()>), Error> {
        let key = settings.key();
        let config = sessions.config.for_peer(settings);
        let desired = DesiredPeer { settings: settings.clone(), exit_reason: None };
        let (desired, desired_rx) = publish::channel(desired);

        // Pick up any password change made after the settings were built.
        let mut passwords = self.passwords.subscribe();
        passwords.mark_changed();

        let incoming = match incoming {
            None if settings.accepts_incoming() => Some(self.listener.register(settings)),
            existing => existing,
        };
        let context = PeerContext {
            routes: self.routes.clone(),
            passwords,
            addresses: self.addresses.clone(),
            stop: self.stop.clone(),
            desired: desired_rx,
            draining: self.draining.clone(),
            status: StatusWriter::new(self.statuses.clone(), key),
            watchdog: self.watchdog.clone(),
            bfd: self.bfd.clone(),
            incoming,
            listener: if settings.accepts_incoming() { Some(self.listener.keys()) } else { None },
            graceful_restart: self.graceful_restart_for(settings),
        };

        let peer = self.driver(&config, settings, context)?;
        let task =
            PeerTask { desired, initial_config: config, initial_settings: settings.clone(), id: None, incoming: None };
        Ok((task, peer))
    }

    /// What the task of a peer runs.
    fn driver(
        &self,
        config: &SpeakerConfig,
        settings: &PeerSettings,
        context: PeerContext,
    ) -> Result<BoxFuture<'static, ()>, Error> {
        if self.relay.is_guest_at(settings) {
            return Ok(Guest::run(context).boxed());
        }
        let fsm_config = config.fsm_config(settings, rand::random());
        let peer = Peer::new(fsm_config, config.target(settings), settings.clone(), context)
            .map_err(|error| Error::Timer(settings.key(), error))?;
        if self.relay == Relay::Host && !settings.is_declared() {
            return Ok(Host::run(peer, config.clone(), self.statuses.clone()).boxed());
        }
        Ok(peer.run().boxed())
    }

    /// The session's Graceful Restart settings: those of the flags, or those for a declared peer that requests it.
    fn graceful_restart_for(&self, settings: &PeerSettings) -> Option<GracefulRestart> {
        match settings.overrides {
            None => self.graceful_restart.clone(),
            Some(overrides) if overrides.graceful_restart => self.declared_restart.clone(),
            Some(_) => None,
        }
    }

    /// Starts a prepared peer, and resets the parts of its status that belong to the previous task.
    fn spawn(&mut self, mut task: PeerTask, peer: BoxFuture<'static, ()>) {
        let settings = task.initial_settings.clone();
        let listen_error = if settings.accepts_incoming() { self.listener.permission_error() } else { None };
        if let Some(error) = listen_error {
            tracing::error!(
                peer = %settings.key(),
                event = "bgp_passive_failed",
                "incoming connections are unavailable for this peer: {error}"
            );
        }

        self.statuses.update(|statuses| {
            let status = statuses.entry(settings.key()).or_insert_with(|| initial_status(&settings));
            status.has_password = settings.password.is_some();
            // The BFD session has ended with the previous task.
            status.bfd = None;
            if let Some(error) = listen_error {
                status.last_error = Some(error.into());
                status.obstacle = None;
            }
        });

        let handle = self.tasks.spawn(peer);
        task.id = Some(handle.id());
        self.peers.insert(settings.key(), task);
    }

    /// Whether no task runs.
    pub(super) fn is_idle(&self) -> bool {
        self.tasks.is_empty()
    }

    /// Waits for a task to exit. Never completes if none is running. Cancel-safe.
    pub(super) async fn next_exit(&mut self) -> TaskExit {
        match self.tasks.join_next_with_id().await {
            Some(Ok((id, ()))) => TaskExit { id, result: Ok(()) },
            Some(Err(error)) => TaskExit { id: error.id(), result: Err(error) },
            None => std::future::pending().await,
        }
    }

    /// Handles a task exit by forgetting the peer or starting a replacement task.
    pub(super) fn handle_exit(&mut self, exit: TaskExit, is_stopping: bool) {
        let Some((key, _)) = self.peers.iter().find(|(_, task)| task.id == Some(exit.id)) else { return };
        let key = key.clone();
        let Some(task) = self.peers.remove(&key) else { return };
        let config = self.config.get();
        match (config.peers.iter().find(|peer| peer.key() == key), exit.result) {
            // The peer was removed.
            (None, _) => self.forget_peer(&key),
            // The speaker is stopping, so the task is not replaced.
            (Some(_), Ok(())) if is_stopping => {}
            // The task has ended for a change that needs a new session.
            (Some(settings), Ok(())) => {
                let settings = self.current_settings(settings);
                match self.prepare(&self.sessions, &settings, task.incoming) {
                    Ok((task, peer)) => self.spawn(task, peer),
                    Err(error) => self.mark_failed(&key, &error.to_string()),
                }
            }
            // A restarted task would most likely fail in the same way.
            (Some(_), Err(error)) => self.mark_failed(&key, &error.to_string()),
        }
    }

    /// Removes the password and the status of a peer that is no longer configured.
    fn forget_peer(&self, key: &PeerKey) {
        self.passwords.update_if(|passwords| passwords.remove(key).is_some());
        self.statuses.update(|statuses| {
            statuses.remove(key);
        });
    }

    /// Marks a peer as failed. It stays down until the configuration changes.
    fn mark_failed(&self, key: &PeerKey, error: &str) {
        tracing::error!(
            peer = %key,
            reason = error,
            event = "peer_task_failed",
            "peer task failed; the session stays down until the configuration changes"
        );
        self.statuses.update(|statuses| {
            if let Some(status) = statuses.get_mut(key) {
                status.last_error = Some(format!("peer task failed: {error}").into());
                status.obstacle = None;
            }
        });
    }

    /// Applies a new configuration of the flags, and returns how their peers change. Nothing changes on error.
    pub(super) async fn configure(&mut self, mut flags: SpeakerConfig) -> Result<Changes, Error> {
        self.relay.restrict(&mut flags);
        flags.check()?;
        let changes = Changes::compare(&self.flags, &flags);
        self.apply(flags).await?;
        Ok(changes)
    }

    /// Replaces the declared peers.
    pub(super) async fn declare(&mut self, peers: Vec<DeclaredPeer>) {
        self.declared = peers;
        // A password file may be newer than the flags.
        let flags = with_passwords(self.flags.clone(), &self.passwords.get());
        if let Err(error) = self.apply(flags).await {
            // Nothing was applied, so the error concerns every declaration.
            let problem = Message::plain(error.sentence());
            let problems = self.declared.iter().map(|peer| (peer.name.clone(), problem.clone())).collect();
            self.publish_problems(problems);
        }
    }

    /// Makes the tasks match valid flags and the declared peers. Nothing changes on error.
    async fn apply(&mut self, flags: SpeakerConfig) -> Result<(), Error> {
        let before = self.config.get();
        let mut sessions = self.sessions.merged(flags.clone(), &self.declared, self.declared_restart.is_some());
        let after = sessions.config.clone();

        // New peers take the BFD service from `self`, so install it first and roll it back on error.
        let service = self.bfd_service_for(&after)?;
        let previous_bfd = std::mem::replace(&mut self.bfd, service);
        if let Err(error) = self.start_new_peers(&before, &mut sessions).await {
            self.bfd = previous_bfd;
            return Err(error);
        }

        for (key, task) in &mut self.peers {
            match after.peers.iter().find(|peer| peer.key() == *key) {
                Some(settings) => task.update(&sessions, settings, &self.listener),
                None => task.remove(&self.listener),
            }
        }

        self.publish_passwords(&before, &after);
        self.flags = flags;
        self.sessions = sessions;
        self.statuses.update(|statuses| self.reconcile_statuses(statuses));
        self.publish_problems(self.sessions.problems.clone());
        self.config.send(after);
        Ok(())
    }

    /// Starts the peers that have no task yet. After an error, none of them is registered with the listener.
    async fn start_new_peers(&mut self, before: &SpeakerConfig, after: &mut Sessions) -> Result<(), Error> {
        let mut added = after.config.peers.clone();
        added.retain(|peer| !self.peers.contains_key(&peer.key()));
        let result = self.prepare_and_spawn(before, after, &added).await;
        if result.is_err() {
            // Preparing a peer registers its connection queue.
            for peer in added {
                self.listener.unregister(&peer.key());
            }
        }
        result
    }

    /// Prepares the `added` peers, updates the listener, and spawns them only if that succeeds.
    async fn prepare_and_spawn(
        &mut self,
        before: &SpeakerConfig,
        after: &mut Sessions,
        added: &[PeerSettings],
    ) -> Result<(), Error> {
        let mut prepared = Vec::new();
        for settings in added {
            match self.prepare(after, settings, None) {
                Ok(peer) => prepared.push(peer),
                // A declared peer affects only itself. The next change tries it again.
                Err(error) if settings.is_declared() => {
                    after.reject(settings, &error.sentence());
                }
                Err(error) => return Err(error),
            }
        }

        // After an error the listener restores the keys of `before`, which must be the current ones.
        let before = with_passwords(before.clone(), &self.passwords.get());
        self.listener.reconfigure(&before, &after.config).await?;

        for (task, peer) in prepared {
            self.spawn(task, peer);
        }
        Ok(())
    }

    /// Keeps a status for exactly the peers that have a task, a configuration or a rejected declaration.
    fn reconcile_statuses(&self, statuses: &mut BTreeMap<PeerKey, PeerStatus>) {
        let Sessions { config, rejected, .. } = &self.sessions;
        let configured: BTreeMap<_, _> = config.peers.iter().map(|peer| (peer.key(), peer)).collect();
        statuses.retain(|key, _| {
            self.peers.contains_key(key) || configured.contains_key(key) || rejected.contains_key(key)
        });

        // A rejected declaration has no task, but the operator must still see why its session is down.
        for (key, reason) in rejected.iter().filter(|(key, _)| !self.peers.contains_key(*key)) {
            let has_password = false;
            let status = statuses.entry(key.clone()).or_insert_with(|| PeerStatus::unknown(now(), has_password));
            status.last_error = Some(reason.as_str().into());
            status.obstacle = None;
        }
        for (key, status) in statuses {
            let peer = configured.get(key);
            status.local_as = peer.and_then(|peer| peer.overrides).map(|overrides| overrides.local_as);
            status.names = peer.map(|peer| peer.names.clone()).unwrap_or_default();
        }
    }

    /// Publishes the problems of the declared peers, and logs the new ones.
    fn publish_problems(&self, problems: PeerProblems) {
        let previous = self.problems.get();
        for (name, reason) in problems.iter().filter(|(name, reason)| previous.get(*name) != Some(*reason)) {
            let reason = reason.to_string();
            tracing::warn!(peer = %name, reason, event = "peer_not_honoured", "a BGPPeer is not applied as declared");
        }
        self.problems.set(problems);
    }

    /// Publishes the new passwords. Each peer handles its own rotation.
    fn publish_passwords(&self, before: &SpeakerConfig, after: &SpeakerConfig) {
        let mut passwords = Passwords::new();
        for peer in &after.peers {
            // A first password resets the session, so only an existing one is rotated.
            let had_password = before.peers.iter().any(|old| old.key() == peer.key() && old.password.is_some());
            if had_password && let Some(password) = &peer.password {
                passwords.insert(peer.key(), password.clone());
            }
        }
        // Peers without an entry use the password from their settings, if any.
        self.passwords.send(passwords);
    }
}

/// A finished peer task.
pub(super) struct TaskExit {
    id: Id,
    result: Result<(), JoinError>,
}

/// A running or prepared peer task.
#[derive(Debug)]
struct PeerTask {
    /// Sends new settings, or the request to exit, to the task.
    desired: publish::Sender<DesiredPeer>,
    /// The speaker configuration that the task started with, against which changes are compared.
    initial_config: SpeakerConfig,
    /// The peer settings that the task started with.
    initial_settings: PeerSettings,
    /// `None` until the task is spawned.
    id: Option<Id>,
    /// The queue of incoming connections for the replacement task.
    incoming: Option<mpsc::Receiver<TcpStream>>,
}

impl PeerTask {
    /// Updates the task's desired state. It is asked to exit if the new settings need a new session.
    fn update(&mut self, sessions: &Sessions, settings: &PeerSettings, listener: &Listener) {
        let effect = classify_change(&self.initial_config, &self.initial_settings, &sessions.config, settings);
        let needs_reset = effect == Effect::Restarted;
        // A task that was asked to exit has lost its connection queue, so it cannot resume.
        let has_lost_queue = self.desired.get().exit_reason.is_some() && settings.accepts_incoming();
        let must_exit = needs_reset || has_lost_queue;

        if must_exit {
            self.redirect_incoming(settings, listener);
        }
        let exit_reason = if must_exit { Some(ExitReason::Changed) } else { None };
        self.desired.send(DesiredPeer { settings: settings.clone(), exit_reason });
    }

    /// Takes incoming connections away from the exiting task: they are queued for its replacement, or else rejected.
    fn redirect_incoming(&mut self, settings: &PeerSettings, listener: &Listener) {
        if settings.accepts_incoming() {
            self.incoming = Some(listener.register(settings));
        } else {
            listener.unregister(&settings.key());
            self.incoming = None;
        }
    }

    /// Asks the task to withdraw its routes and exit, because its peer is no longer configured.
    fn remove(&mut self, listener: &Listener) {
        let key = self.initial_settings.key();
        listener.unregister(&key);
        self.incoming = None;
        self.desired.update_if(|desired| {
            let has_changed = desired.exit_reason != Some(ExitReason::Removed);
            desired.exit_reason = Some(ExitReason::Removed);
            has_changed
        });
    }
}

/// Replaces the configured password with a newer one. A peer without a password gets none.
fn with_password(settings: PeerSettings, passwords: &Passwords) -> PeerSettings {
    let key = settings.key();
    let password = settings.password.map(|configured| passwords.get(&key).cloned().unwrap_or(configured));
    PeerSettings { password, ..settings }
}

/// Returns the configuration with the peers' current passwords.
pub(super) fn with_passwords(config: SpeakerConfig, passwords: &Passwords) -> SpeakerConfig {
    let peers = config.peers.into_iter().map(|peer| with_password(peer, passwords)).collect();
    SpeakerConfig { peers, ..config }
}

fn initial_status(peer: &PeerSettings) -> PeerStatus {
    PeerStatus::unknown(now(), peer.password.is_some())
}

#[cfg(test)]
mod tests;
