//! The released control server, which adapts a [`Node`] to the daemon's own server.
//!
//! Preserves these parts of `vipcast::control`. A [`Node`] converts to the daemon's `Controllable`.

use std::path::PathBuf;
use std::sync::Arc;

use crate::compat::status::document::Status;
use crate::compat::status::extras::Extras;
use crate::daemon::control::{CommandError, ControlServer, Controllable};
use crate::daemon::status::document::NodeStatus;
use crate::daemon::status::failover::Failover;

/// The operations that the control socket exposes.
pub trait Node: Send + Sync + 'static {
    /// The node's current status.
    fn status(&self) -> Status;
    /// The state of early takeover and holdover, if the node takes part in an election.
    fn failover(&self) -> Option<Failover> {
        None
    }
    /// The state of the optional features that are on.
    fn extras(&self) -> Extras {
        Extras::default()
    }
    /// Drains the node. A persistent drain survives a restart. May block.
    ///
    /// # Errors
    /// A message that completes "failed to ".
    fn drain(&self, persistent: bool) -> Result<(), String>;
    /// Cancels the drain, even a persistent one. May block.
    ///
    /// # Errors
    /// A message that completes "failed to ".
    fn undrain(&self) -> Result<(), String>;
    /// Sets the log level.
    ///
    /// # Errors
    /// A message that completes "failed to ".
    fn log(&self, level: &str) -> Result<(), String>;
}

/// The control socket server.
#[derive(Debug)]
pub struct Server<N>(ControlServer<Adapter<N>>);

impl<N: Node> Server<N> {
    /// Creates a server for `node` that will listen at `path`.
    pub fn new(path: PathBuf, node: Arc<N>) -> Self {
        Self(ControlServer::new(path, Arc::new(Adapter(node))))
    }

    /// Serves forever. Failures are logged once and retried, because no VIP depends on the socket.
    pub async fn run(self) {
        self.0.run().await;
    }
}

/// Presents a caller's [`Node`] as the daemon's `Controllable`.
#[derive(Debug)]
struct Adapter<N>(Arc<N>);

impl<N: Node> Controllable for Adapter<N> {
    fn status(&self) -> NodeStatus {
        let mut status = self.0.status().to_document();
        status.failover = self.0.failover();
        self.0.extras().add_to(status)
    }

    fn drain(&self, persistent: bool) -> Result<(), CommandError> {
        self.0.drain(persistent).map_err(CommandError::failed)
    }

    fn undrain(&self) -> Result<(), CommandError> {
        self.0.undrain().map_err(CommandError::failed)
    }

    fn set_log_level(&self, level: &str) -> Result<(), CommandError> {
        self.0.log(level).map_err(CommandError::failed)
    }
}
