//! Starts, updates and stops peer tasks to match the configuration.
//!
//! ```text
//! change ─► validate, prepare new peers ─► update the listener ─► spawn new tasks ─► update existing tasks
//! task exit ─► forget the peer if it was removed, otherwise start a replacement task
//! ```

use std::collections::BTreeMap;
use std::sync::Arc;

use tokio::net::TcpStream;
use tokio::sync::{mpsc, watch};
use tokio::task::{Id, JoinError, JoinSet};

use crate::base::clock::now;
use crate::protocols::bfd;
use crate::protocols::bgp::RouteSet;
use crate::protocols::bgp::changes::{Changes, Effect, effect};
use crate::protocols::bgp::error::Error;
use crate::protocols::bgp::listener::Listener;
use crate::protocols::bgp::next_hops::HostAddresses;
use crate::protocols::bgp::peer::{
    DesiredPeer, ExitReason, GracefulRestart, Peer, PeerContext, PeerStatus, StatusWriter, Statuses, StopRequest,
};
use crate::protocols::bgp::settings::{Passwords, PeerKey, PeerSettings, SpeakerConfig};
use crate::protocols::bgp::watchdog::Watchdog;

/// The peer tasks and their shared resources.
#[derive(Debug)]
pub(super) struct Supervisor {
    pub(super) config: watch::Sender<SpeakerConfig>,
    watchdog: Watchdog,
    /// Kept once started, because a second thread could not bind the ports while the first is signaling AdminDown.
    bfd: Option<bfd::Service>,
    listener: Listener,
    pub(super) statuses: Arc<Statuses>,
    pub(super) passwords: Arc<watch::Sender<Passwords>>,
    pub(super) graceful_restart: Option<GracefulRestart>,
    stop: watch::Receiver<Option<StopRequest>>,
    draining: watch::Receiver<bool>,
    routes: watch::Receiver<RouteSet>,
    addresses: watch::Receiver<HostAddresses>,
    members: BTreeMap<PeerKey, PeerTask>,
    tasks: JoinSet<()>,
}

/// A running or prepared peer task.
#[derive(Debug)]
struct PeerTask {
    desired: watch::Sender<DesiredPeer>,
    /// The speaker configuration that the task started with, against which changes are compared.
    initial_config: SpeakerConfig,
    /// The peer settings that the task started with.
    initial_settings: PeerSettings,
    task: Option<Id>,
    /// The queue of incoming connections for the replacement task.
    incoming: Option<mpsc::Receiver<TcpStream>>,
}

/// A finished peer task.
pub(super) struct TaskExit {
    id: Id,
    result: Result<(), JoinError>,
}

impl Supervisor {
    pub(super) fn new(
        config: SpeakerConfig,
        listener: Listener,
        stop: watch::Receiver<Option<StopRequest>>,
        draining: watch::Receiver<bool>,
    ) -> Result<Self, Error> {
        let watchdog = Watchdog::start().map_err(Error::Watchdog)?;
        let statuses = config.peers.iter().map(|peer| (peer.key(), unknown(peer))).collect();
        let mut supervisor = Self {
            config: watch::Sender::new(config.clone()),
            watchdog,
            bfd: None,
            listener,
            statuses: Arc::new(watch::Sender::new(statuses)),
            passwords: Arc::default(),
            graceful_restart: None,
            stop,
            draining,
            // Placeholders until `begin` supplies the real channels.
            routes: watch::channel(RouteSet::new()).1,
            addresses: watch::channel(HostAddresses::new()).1,
            members: BTreeMap::new(),
            tasks: JoinSet::new(),
        };

        supervisor.bfd = supervisor.service_for(&config)?;
        Ok(supervisor)
    }

    /// Returns the running BFD service, or starts one if any peer uses BFD.
    fn service_for(&self, config: &SpeakerConfig) -> Result<Option<bfd::Service>, Error> {
        if self.bfd.is_some() {
            return Ok(self.bfd.clone());
        }
        if config.peers.iter().all(|peer| peer.bfd.is_none()) {
            return Ok(None);
        }
        bfd::Service::start().map(Some).map_err(Error::Bfd)
    }

    /// Spawns a task for each peer, after all of them have been prepared successfully.
    pub(super) fn begin(
        &mut self,
        routes: watch::Receiver<RouteSet>,
        addresses: watch::Receiver<HostAddresses>,
    ) -> Result<(), Error> {
        self.routes = routes;
        self.addresses = addresses;
        let config = self.config.borrow().clone();
        let prepared: Vec<(PeerTask, Peer)> = config
            .peers
            .iter()
            .map(|peer| self.prepare(&config, &self.with_password(peer), None))
            .collect::<Result<_, _>>()?;
        self.listener.accept().map_err(Error::Accept)?;
        for (member, peer) in prepared {
            self.spawn(member, peer);
        }
        Ok(())
    }

    /// Returns the settings with the current password, which may be newer than the configuration.
    fn with_password(&self, settings: &PeerSettings) -> PeerSettings {
        with_password(settings.clone(), &self.passwords.borrow())
    }

    /// Creates a peer without starting it. `incoming` is its existing connection queue, if any.
    fn prepare(
        &self,
        config: &SpeakerConfig,
        settings: &PeerSettings,
        incoming: Option<mpsc::Receiver<TcpStream>>,
    ) -> Result<(PeerTask, Peer), Error> {
        let key = settings.key();
        let (desired, desired_rx) = watch::channel(DesiredPeer { settings: settings.clone(), end: None });
        let mut passwords = self.passwords.subscribe();

        // Pick up any password change made after the settings were built.
        passwords.mark_changed();
        let context = PeerContext {
            routes: self.routes.clone(),
            passwords,
            addresses: self.addresses.clone(),
            stop: self.stop.clone(),
            desired: desired_rx,
            draining: self.draining.clone(),
            report: StatusWriter::new(self.statuses.clone(), key.clone()),
            watchdog: self.watchdog.clone(),
            bfd: self.bfd.clone(),
            incoming: incoming.or_else(|| settings.accepts_incoming().then(|| self.listener.register(settings))),
            listener: settings.accepts_incoming().then(|| self.listener.keys()),
            graceful_restart: self.graceful_restart.clone(),
        };

        let machine = settings.machine(config, rand::random());
        let peer = Peer::new(machine, settings.target(config), settings.clone(), context)
            .map_err(|error| Error::Timer(key, error))?;
        let member = PeerTask {
            desired,
            initial_config: config.clone(),
            initial_settings: settings.clone(),
            task: None,
            incoming: None,
        };
        Ok((member, peer))
    }

    fn spawn(&mut self, mut member: PeerTask, peer: Peer) {
        let settings = member.initial_settings.clone();
        let denied = if settings.accepts_incoming() { self.listener.denied() } else { None };
        if let Some(why) = denied {
            tracing::error!(peer = %settings.key(), event = "bgp_passive_failed", "incoming connections are unavailable for this peer: {why}");
        }

        self.statuses.send_modify(|statuses| {
            let status = statuses.entry(settings.key()).or_insert_with(|| unknown(&settings));
            status.has_password = settings.password.is_some();
            status.bfd = None;
            if let Some(why) = denied {
                status.last_error = Some(why.to_owned());
            }
        });
        member.task = Some(self.tasks.spawn(peer.run()).id());
        self.members.insert(settings.key(), member);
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
        let Some((key, _)) = self.members.iter().find(|(_, member)| member.task == Some(exit.id)) else { return };
        let key = key.clone();
        let Some(member) = self.members.remove(&key) else { return };
        let config = self.config.borrow().clone();
        match (config.peers.iter().find(|peer| peer.key() == key), exit.result) {
            (None, _) => self.forget(&key),
            (Some(_), Ok(())) if is_stopping => {}
            (Some(settings), Ok(())) => match self.prepare(&config, &self.with_password(settings), member.incoming) {
                Ok((member, peer)) => self.spawn(member, peer),
                Err(error) => self.fail(&key, &error.to_string()),
            },
            // A restarted task would most likely fail in the same way.
            (Some(_), Err(error)) => self.fail(&key, &error.to_string()),
        }
    }

    fn forget(&self, key: &PeerKey) {
        self.passwords.send_if_modified(|passwords| passwords.remove(key).is_some());
        self.statuses.send_modify(|statuses| {
            statuses.remove(key);
        });
    }

    /// Marks a peer as failed. It stays down until the configuration changes.
    fn fail(&self, key: &PeerKey, error: &str) {
        tracing::error!(peer = %key, reason = error, event = "peer_task_failed", "peer task failed; the session stays down until the configuration changes");
        self.statuses.send_modify(|statuses| {
            if let Some(status) = statuses.get_mut(key) {
                status.last_error = Some(format!("peer task failed: {error}"));
            }
        });
    }

    /// Applies a new configuration. Nothing changes on error.
    pub(super) async fn change(&mut self, mut after: SpeakerConfig) -> Result<Changes, Error> {
        after.check()?;
        let before = self.config.borrow().clone();
        let changes = Changes::between(&before, &after);
        let service = self.service_for(&after)?;
        let bfd = std::mem::replace(&mut self.bfd, service);
        if let Err(error) = self.prepare_new(&before, &after).await {
            self.bfd = bfd;
            return Err(error);
        }

        for (key, member) in &mut self.members {
            match after.peers.iter().find(|peer| peer.key() == *key) {
                Some(settings) => member.change(&after, settings, &self.listener),
                None => member.remove(&self.listener),
            }
        }

        self.publish_passwords(&before, &after);
        let members = &self.members;
        // A removed peer whose task had failed has only its status left to clean up.
        self.statuses.send_if_modified(|statuses| {
            let count = statuses.len();
            statuses.retain(|key, _| members.contains_key(key) || after.peers.iter().any(|peer| peer.key() == *key));
            statuses.len() != count
        });
        self.config.send_replace(after);
        Ok(changes)
    }

    /// Performs the fallible steps of a change, then spawns the new peers.
    async fn prepare_new(&mut self, before: &SpeakerConfig, after: &SpeakerConfig) -> Result<(), Error> {
        let added: Vec<&PeerSettings> =
            after.peers.iter().filter(|peer| !self.members.contains_key(&peer.key())).collect();
        let result = self.start_added(before, after, &added).await;
        if result.is_err() {
            // Preparing a peer registers its connection queue.
            for peer in added {
                self.listener.unregister(&peer.key());
            }
        }
        result
    }

    async fn start_added(
        &mut self,
        before: &SpeakerConfig,
        after: &SpeakerConfig,
        added: &[&PeerSettings],
    ) -> Result<(), Error> {
        let mut prepared = Vec::new();
        for settings in added {
            prepared.push(self.prepare(after, settings, None)?);
        }

        // After an error the listener restores the keys of `before`, which must be the current ones.
        let before = with_passwords(before.clone(), &self.passwords.borrow());
        self.listener.reconfigure(&before, after).await?;

        for (member, peer) in prepared {
            self.spawn(member, peer);
        }
        Ok(())
    }

    /// Publishes the new passwords. Each peer handles its own rotation.
    fn publish_passwords(&self, before: &SpeakerConfig, after: &SpeakerConfig) {
        let mut rotated = Passwords::new();
        for peer in &after.peers {
            // A first password resets the session, so only an existing one is rotated.
            let had_password = before.peers.iter().any(|old| old.key() == peer.key() && old.password.is_some());
            if had_password && let Some(password) = &peer.password {
                rotated.insert(peer.key(), password.clone());
            }
        }
        // Peers without an entry use the password from their settings, if any.
        self.passwords.send_replace(rotated);
    }
}

impl PeerTask {
    /// Updates the task's desired state. If it must restart, incoming connections are queued for its replacement.
    fn change(&mut self, config: &SpeakerConfig, settings: &PeerSettings, listener: &Listener) {
        let needs_reset = effect(&self.initial_config, &self.initial_settings, config, settings) == Effect::Restarted;
        // A task that was asked to exit has lost its connection queue, so it cannot resume.
        let must_exit = needs_reset || (self.desired.borrow().end.is_some() && settings.accepts_incoming());
        if must_exit && settings.accepts_incoming() {
            self.incoming = Some(listener.register(settings));
        } else if must_exit {
            listener.unregister(&settings.key());
            self.incoming = None;
        }
        self.desired
            .send_replace(DesiredPeer { settings: settings.clone(), end: must_exit.then_some(ExitReason::Changed) });
    }

    fn remove(&mut self, listener: &Listener) {
        let key = self.initial_settings.key();
        listener.unregister(&key);
        self.incoming = None;
        self.desired.send_if_modified(|desired| {
            let has_changed = desired.end != Some(ExitReason::Removed);
            desired.end = Some(ExitReason::Removed);
            has_changed
        });
    }
}

fn with_password(settings: PeerSettings, passwords: &Passwords) -> PeerSettings {
    let key = settings.key();
    let password = settings.password.map(|given| passwords.get(&key).cloned().unwrap_or(given));
    PeerSettings { password, ..settings }
}

/// Returns the configuration with the peers' current passwords.
pub(super) fn with_passwords(config: SpeakerConfig, passwords: &Passwords) -> SpeakerConfig {
    let peers = config.peers.into_iter().map(|peer| with_password(peer, passwords)).collect();
    SpeakerConfig { peers, ..config }
}

fn unknown(peer: &PeerSettings) -> PeerStatus {
    PeerStatus::unknown(now(), peer.password.is_some())
}

#[cfg(test)]
mod tests;
