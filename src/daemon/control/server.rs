//! The control socket server. Only the socket's owner can connect; connections, request size and time are limited.

use std::io;
use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::protocol::{Command, MAX_REQUEST_BYTES, Request, Response};
use super::socket::{BoundSocket, Error};
use crate::daemon::status::document::{NodeStatus, VERSION};
use crate::daemon::status::metrics;
use crate::daemon::status::settings::RunningSettings;
use crate::daemon::telemetry::{self, UnknownLevel};

/// The delay after a failed `accept`.
const ACCEPT_BACKOFF: Duration = Duration::from_millis(100);
/// The maximum number of concurrent connections. Others wait in the backlog; a slot is freed within
/// [`CONNECTION_TIMEOUT`].
const MAX_CONNECTIONS: usize = 8;
/// The timeout of a whole connection, including the response.
const CONNECTION_TIMEOUT: Duration = Duration::from_secs(5);
/// The timeout for reading the request, so that an idle client does not occupy a slot.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// The delay after a failure to open the socket.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// The interval between checks that the socket file still exists.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The operations that the control socket exposes.
pub(crate) trait Controllable: Send + Sync + 'static {
    /// The node's current status.
    fn status(&self) -> NodeStatus;

    /// The settings that are in effect. Only the control socket serves them.
    fn settings(&self) -> RunningSettings;

    /// Whether the status can name tenants' objects, which HTTP clients see only with the key.
    fn has_private_names(&self) -> bool {
        true
    }

    /// The status as Prometheus metrics.
    fn metrics(&self) -> String {
        metrics::render(&self.status())
    }

    /// Why the node is not ready, or `None` if it is.
    fn unready_reason(&self) -> Option<String> {
        self.status().unready_reason()
    }

    /// Drains the node. A persistent drain survives a restart. May block.
    fn drain(&self, persistent: bool) -> Result<(), CommandError>;

    /// Cancels the drain, even a persistent one. May block.
    fn undrain(&self) -> Result<(), CommandError>;

    /// Sets the log level.
    fn set_log_level(&self, level: &str) -> Result<(), CommandError> {
        Ok(telemetry::set_level_by_name(level)?)
    }
}

/// Why a request was rejected. The client prints the text after "failed to ".
#[derive(Debug, thiserror::Error)]
pub(crate) enum CommandError {
    #[error("read the request: {0}")]
    Malformed(#[from] serde_json::Error),
    #[error(
        "handle protocol version {0}: the daemon supports version {VERSION}; use the daemon's own binary as the client"
    )]
    UnsupportedVersion(u32),
    #[error("{command} a node that is still waiting to start: {reason}")]
    NotStarted { command: &'static str, reason: String },
    #[error(transparent)]
    LogLevel(#[from] UnknownLevel),
    #[error("apply the request: {0}")]
    Aborted(#[from] tokio::task::JoinError),
    /// The component that executes the command failed.
    #[error(transparent)]
    Failed(Box<dyn std::error::Error + Send + Sync>),
}

impl CommandError {
    pub(crate) fn failed(error: impl Into<Box<dyn std::error::Error + Send + Sync>>) -> Self {
        Self::Failed(error.into())
    }
}

/// The control socket server.
#[derive(Debug)]
pub(crate) struct ControlServer<N> {
    path: PathBuf,
    node: Arc<N>,
    /// Serializes changes, which may block on disk I/O.
    change_lock: ChangeLock,
}

type ChangeLock = Arc<Mutex<()>>;

impl<N: Controllable> ControlServer<N> {
    /// Creates a server for `node` that will listen at `path`.
    pub(crate) fn new(path: PathBuf, node: Arc<N>) -> Self {
        Self { path, node, change_lock: ChangeLock::default() }
    }

    /// Serves forever. Failures are logged once and retried, because no VIP depends on the socket.
    pub(crate) async fn run(self) {
        let mut last_error = None;
        loop {
            match self.open() {
                Ok((socket, listener)) => {
                    last_error = None;
                    tracing::info!(
                        path = %socket.path.display(),
                        event = "control_socket_open",
                        "listening on the control socket"
                    );
                    self.serve(&socket, &listener).await;
                    tracing::warn!(
                        path = %socket.path.display(),
                        event = "control_socket_removed",
                        "the control socket was removed; recreating it"
                    );
                }
                Err(error) => {
                    if last_error.as_ref() != Some(&error) {
                        tracing::warn!(
                            reason = %error,
                            event = "control_socket_failed",
                            "failed to open the control socket, so `vipcast status` and `drain` are unavailable; \
                             retrying"
                        );
                    }
                    last_error = Some(error);
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    fn open(&self) -> Result<(BoundSocket, UnixListener), Error> {
        let socket = BoundSocket::with_fallback(&self.path)?;
        let listener = socket.listen()?;
        Ok((socket, listener))
    }

    /// Serves until the socket file is removed or replaced.
    async fn serve(&self, socket: &BoundSocket, listener: &UnixListener) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                    Ok((stream, _)) => {
                        let connection = handle_connection(stream, self.node.clone(), self.change_lock.clone());
                        connections.spawn(tokio::time::timeout(CONNECTION_TIMEOUT, connection));
                    }
                    // Avoid a busy loop, for example when out of file descriptors.
                    Err(_) => tokio::time::sleep(ACCEPT_BACKOFF).await,
                },
                Some(_) = connections.join_next() => {}
                () = tokio::time::sleep(CHECK_INTERVAL) => if !socket.is_in_place() { return },
            }
        }
    }
}

/// Reads one request and writes its response. A client that sends nothing in time gets no response.
async fn handle_connection<N: Controllable>(
    mut stream: UnixStream,
    node: Arc<N>,
    change_lock: ChangeLock,
) -> io::Result<()> {
    let Ok(line) = tokio::time::timeout(READ_TIMEOUT, read_line(&mut stream)).await else { return Ok(()) };
    let Some(line) = line? else { return Ok(()) };
    let result = execute(&line, node, change_lock).await;
    let bytes = result.unwrap_or_else(|error| encode(&Response::Error(error.to_string())));
    stream.write_all(&bytes).await?;
    stream.shutdown().await
}

/// Reads the first line, without its newline. `None` if the client sent nothing.
async fn read_line(stream: &mut UnixStream) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let mut limited = stream.take(MAX_REQUEST_BYTES as u64);
    loop {
        let bytes_read = limited.read_buf(&mut line).await?;
        if bytes_read == 0 {
            // The line is too long or unterminated. The parser reports an incomplete request.
            return Ok(if line.is_empty() { None } else { Some(line) });
        }
        if let Some(end) = line.iter().position(|byte| *byte == b'\n') {
            line.truncate(end);
            return Ok(Some(line));
        }
    }
}

fn encode(response: &Response) -> Vec<u8> {
    let mut line = serde_json::to_vec(response).unwrap_or_default();
    line.push(b'\n');
    line
}

const fn check_version(version: u32) -> Result<(), CommandError> {
    if version == VERSION { Ok(()) } else { Err(CommandError::UnsupportedVersion(version)) }
}

/// Parses and applies a request, and returns the line of its response.
async fn execute<N: Controllable>(line: &[u8], node: Arc<N>, change_lock: ChangeLock) -> Result<Vec<u8>, CommandError> {
    let request: Request = serde_json::from_slice(line)?;
    check_version(request.version)?;
    match request.command {
        // A status request must not queue behind a change that blocks.
        Command::Status => {}
        Command::Readiness => return Ok(encode(&Response::Readiness { unready_reason: node.unready_reason() })),
        Command::Settings => {
            let settings = move || RunningSettings { log_level: telemetry::level_name(), ..node.settings() };
            return Ok(tokio::task::spawn_blocking(move || encode(&Response::Settings(Box::new(settings())))).await?);
        }
        Command::RecentLog => return Ok(encode(&Response::RecentLog(telemetry::recent_lines()))),
        Command::Drain | Command::Undrain | Command::Log => apply_change(request, node.clone(), change_lock).await?,
    }
    // With thousands of addresses, two requests would otherwise occupy both workers and delay renewals.
    let response = tokio::task::spawn_blocking(move || encode(&Response::Status(Box::new(node.status()))));
    Ok(response.await?)
}

/// Applies changes one at a time on a blocking thread, so that a hung disk neither stalls the BGP sessions nor exhausts
/// the thread pool. A started change completes even if the client disconnects.
async fn apply_change<N: Controllable>(
    request: Request,
    node: Arc<N>,
    change_lock: ChangeLock,
) -> Result<(), CommandError> {
    let guard = change_lock.lock_owned().await;
    let task = tokio::task::spawn_blocking(move || {
        let _guard = guard;
        match request.command {
            Command::Status | Command::Settings | Command::RecentLog | Command::Readiness => Ok(()),
            Command::Drain => node.drain(request.persistent),
            Command::Undrain => node.undrain(),
            Command::Log => node.set_log_level(request.level.as_deref().unwrap_or_default()),
        }
    });
    task.await?
}

#[cfg(test)]
mod tests;
