//! The speaker and its handle. Each peer runs in its own task, so that a fault in one does not affect the others.

mod supervisor;

use std::collections::BTreeMap;
#[cfg(test)]
use std::net::SocketAddr;
use std::time::Duration;

use secrecy::SecretString;
use tokio::sync::{mpsc, oneshot};

use self::supervisor::Supervisor;
use super::RouteSet;
use super::changes::Changes;
use super::error::Error;
use super::listener::Listener;
use super::next_hops::HostAddresses;
use super::peer::{GracefulRestart, PeerStatus, Relay, Routes, StopRequest};
use super::settings::{Passwords, PeerKey, SpeakerConfig};
use vipcast_base::peer::{DeclaredPeer, PeerProblems};
use vipcast_base::time::Instant;
use vipcast_runtime::publish;

/// The capacity of the reconfiguration queue. One slot suffices, as callers await the result; others wait their turn.
const COMMAND_QUEUE: usize = 1;

/// A configured BGP speaker, ready to run.
#[derive(Debug)]
pub struct Speaker {
    supervisor: Supervisor,
    commands: mpsc::Receiver<Command>,
    stop: publish::Receiver<Option<StopRequest>>,
}

/// A reconfiguration request.
#[derive(Debug)]
enum Command {
    /// Replace what the flags configure.
    Configure { config: SpeakerConfig, reply: oneshot::Sender<Result<Changes, Error>> },
    /// Replace the peers that API objects declare.
    Declare(Vec<DeclaredPeer>),
}

/// A handle to a running speaker. The speaker stops when the last handle is dropped.
#[derive(Clone, Debug)]
pub struct SpeakerHandle {
    pub config: publish::Receiver<SpeakerConfig>,
    statuses: publish::Sender<BTreeMap<PeerKey, PeerStatus>>,
    pub problems: publish::Receiver<PeerProblems>,
    passwords: publish::Sender<Passwords>,
    commands: mpsc::Sender<Command>,
    pub stop: publish::Sender<Option<StopRequest>>,
    draining: publish::Sender<bool>,
    #[cfg(test)]
    listen_addresses: publish::Receiver<Vec<SocketAddr>>,
}

impl SpeakerHandle {
    /// Subscribes to the status of all peers, including removed ones that are still shutting down.
    pub fn status(&self) -> publish::Receiver<BTreeMap<PeerKey, PeerStatus>> {
        self.statuses.subscribe()
    }

    /// Subscribes to what the speaker rejects or does not honour of the declared peers.
    pub fn problems(&self) -> publish::Receiver<PeerProblems> {
        self.problems.clone()
    }

    /// Subscribes to the active configuration, which includes the declared peers.
    pub fn config(&self) -> publish::Receiver<SpeakerConfig> {
        self.config.clone()
    }

    /// The longest graceful shutdown period of any peer, which adds to the shutdown time.
    pub fn graceful_shutdown(&self) -> Duration {
        self.config.get().peers.iter().filter_map(|peer| peer.graceful_shutdown).max().unwrap_or_default()
    }

    /// The listen addresses. Empty if no peer accepts incoming connections.
    #[cfg(test)]
    pub(crate) fn listen_addresses(&self) -> Vec<SocketAddr> {
        self.listen_addresses.get().to_vec()
    }

    /// Changes a peer's password (1 to 80 bytes). A connection attempt is restarted with it. An existing session
    /// continues until a TCP probe shows that the peer accepts the new password, and is then reset (Cease 6/6). Has no
    /// effect on a peer without a password.
    pub fn change_password(&self, peer: &PeerKey, password: SecretString) {
        self.passwords.update_if(|passwords| {
            passwords.insert(peer.clone(), password);
            true
        });
    }

    /// Copies the passwords set by [`SpeakerHandle::change_password`] into `config`, so that applying it keeps them.
    pub fn with_current_passwords(&self, config: SpeakerConfig) -> SpeakerConfig {
        supervisor::with_passwords(config, &self.passwords.get())
    }

    /// Applies `config` to the running speaker and returns the changes, which complete asynchronously. Peers are
    /// matched by key. Unchanged peers keep their BGP and BFD sessions. Removed peers receive withdrawals and Cease
    /// 6/3, after any graceful shutdown period. Changing the local AS, router ID, hold time or keepalive interval
    /// resets all sessions.
    ///
    /// # Errors
    /// Fails if the configuration cannot be applied, in which case nothing changes.
    pub async fn set_peers(&self, config: SpeakerConfig) -> Result<Changes, Error> {
        let (reply, reply_rx) = oneshot::channel();
        self.commands.send(Command::Configure { config, reply }).await.map_err(|_| Error::Ending)?;
        reply_rx.await.map_err(|_| Error::Ending)?
    }

    /// Replaces the peers that API objects declare. Each is accepted or rejected by itself: see [`Self::problems`]. A
    /// peer that the flags configure too keeps the settings of the flags.
    ///
    /// # Errors
    /// If the speaker has stopped.
    pub async fn declare(&self, peers: Vec<DeclaredPeer>) -> Result<(), Error> {
        self.commands.send(Command::Declare(peers)).await.map_err(|_| Error::Ending)
    }

    /// Sets whether routes carry GRACEFUL_SHUTDOWN (RFC 8326) for peers that have it enabled, so that they move to
    /// another path while this one still works. The sessions stay up.
    pub fn set_draining(&self, draining: bool) {
        self.draining.set(draining);
    }

    /// Shuts down all sessions: delivers withdrawals, sends Cease 6/2 with `text` (RFC 9003) and closes. Connections
    /// still open at `deadline` are dropped, and [`Speaker::run`] returns. A peer's graceful shutdown period runs first
    /// and extends its deadline.
    pub fn stop(&self, text: impl Into<String>, deadline: Instant) {
        self.stop.send(Some(StopRequest { text: text.into(), deadline, routes: Routes::Withdraw }));
    }

    /// Like [`Self::stop`], but peers that negotiated Graceful Restart get neither withdrawals nor a Cease.
    pub fn stop_for_restart(&self, text: impl Into<String>, deadline: Instant) {
        self.stop.send(Some(StopRequest { text: text.into(), deadline, routes: Routes::Retain }));
    }

    /// Whether the node is drained or about to be: see [`Self::set_draining`].
    pub fn is_draining(&self) -> bool {
        *self.draining.get()
    }
}

impl Speaker {
    /// Validates the timers, source addresses and TCP-MD5 keys, and starts the watchdog thread. Also binds the listener
    /// and starts the BFD thread if any peer needs them.
    ///
    /// # Errors
    /// Returns the first validation or setup error.
    pub fn new(config: SpeakerConfig) -> Result<(Self, SpeakerHandle), Error> {
        Self::with_relay(config, Relay::Off)
    }

    /// Like [`Self::new`], for a speaker that shares its sessions with another process on this node.
    ///
    /// # Errors
    /// Returns the first validation or setup error.
    pub fn with_relay(mut config: SpeakerConfig, relay: Relay) -> Result<(Self, SpeakerHandle), Error> {
        relay.restrict(&mut config);
        config.check()?;
        let listener = Listener::bind(&config)?;
        let (stop, stop_rx) = publish::channel(None);
        let (draining_tx, draining) = publish::channel(false);
        let (commands, command_rx) = mpsc::channel(COMMAND_QUEUE);
        #[cfg(test)]
        let listen_addresses = listener.addresses();
        let mut supervisor = Supervisor::new(config, listener, stop_rx.clone(), draining)?;
        supervisor.relay = relay;

        let handle = SpeakerHandle {
            config: supervisor.config.subscribe(),
            statuses: supervisor.statuses.clone(),
            problems: supervisor.problems.subscribe(),
            passwords: supervisor.passwords.clone(),
            commands,
            stop,
            draining: draining_tx,
            #[cfg(test)]
            listen_addresses,
        };
        Ok((Self { supervisor, commands: command_rx, stop: stop_rx }, handle))
    }

    /// Offers Graceful Restart to the declared peers that ask for it.
    pub fn with_declared_restart(mut self, settings: GracefulRestart) -> Self {
        self.supervisor.declared_restart = Some(settings);
        self
    }

    /// Offers Graceful Restart (RFC 4724) to the flags' peers. Routes with a deadline are then never advertised.
    pub fn with_graceful_restart(mut self, settings: GracefulRestart) -> Self {
        self.supervisor.graceful_restart = Some(settings);
        self
    }

    /// Runs all peers and advertises `routes` until stopped. If the sender of `routes` is dropped, the routes are no
    /// longer maintained and are withdrawn. Next hops track the host's `addresses` without session resets.
    ///
    /// # Errors
    /// Fails, before connecting to any peer, if a timer cannot be created or a socket cannot be registered.
    pub async fn run(
        self,
        routes: publish::Receiver<RouteSet>,
        addresses: publish::Receiver<HostAddresses>,
    ) -> Result<(), Error> {
        let Self { mut supervisor, mut commands, mut stop } = self;
        supervisor.start_peers(routes, addresses)?;

        // After a stop, the loop continues until every peer has finished its shutdown.
        let mut is_stopping = false;
        while !(is_stopping && supervisor.is_idle()) {
            tokio::select! {
                biased;
                // A stop was requested or all handles were dropped. The peers watch the same channel.
                _ = stop.changed(), if !is_stopping => is_stopping = true,
                exit = supervisor.next_exit() => supervisor.handle_exit(exit, is_stopping),
                Some(command) = commands.recv(), if !is_stopping => match command {
                    Command::Configure { config, reply } => {
                        // The requester may have been cancelled.
                        let _ = reply.send(supervisor.configure(config).await);
                    }
                    Command::Declare(peers) => supervisor.declare(peers).await,
                },
            }
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests;
