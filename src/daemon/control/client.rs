//! The control socket client.

use std::collections::BTreeSet;
use std::io::{self, ErrorKind, Read as _, Write as _};
use std::os::unix::net::UnixStream;
use std::path::{Path, PathBuf};
use std::thread;
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};

use super::location;
use super::protocol::{Command, MAX_RESPONSE_BYTES, Request, Response};
use crate::daemon::status::document::{DrainCheck, NodeStatus, Role, VERSION};
use crate::daemon::status::settings::RunningSettings;
use vipcast_runtime::clock::now;

/// The timeout of a request.
const REQUEST_TIMEOUT: Duration = Duration::from_secs(5);
/// How long a completed drain waits to learn its consequences.
const RESULT_TIMEOUT: Duration = Duration::from_secs(5);
/// The interval between status requests while waiting for a drain.
const POLL_INTERVAL: Duration = Duration::from_millis(100);

/// Why a request failed. Each path is that of the socket.
#[derive(Debug, thiserror::Error)]
pub(crate) enum Error {
    /// There is no socket.
    #[error(
        "control socket {} does not exist; check that vipcast is running on this node with the same --controlSocket",
        .0.display()
    )]
    NotFound(PathBuf),
    /// The socket file exists, but no process listens on it.
    #[error("failed to connect to {}: connection refused; check that vipcast is running", .0.display())]
    ConnectionRefused(PathBuf),
    /// Permission was denied.
    #[error("failed to connect to {}: permission denied; run this command as root", .0.display())]
    Forbidden(PathBuf),
    /// The request timed out.
    #[error(
        "request to {} timed out after {} s; vipcast may be hung or stopped",
        .0.display(),
        REQUEST_TIMEOUT.as_secs()
    )]
    Timeout(PathBuf),
    /// Any other I/O error.
    #[error("request to {} failed: {}", .0.display(), .1)]
    Io(PathBuf, io::Error),
    /// The response is invalid, for the given reason.
    #[error(
        "invalid response from {}: {}; check that the daemon is version {}, like this client",
        .0.display(),
        .1,
        env!("CARGO_PKG_VERSION")
    )]
    InvalidResponse(PathBuf, String),
    /// The daemon does not know the request for this part of its state.
    #[error("the vipcast at {} is an earlier build, which cannot show its {}; upgrade it", .0.display(), .1)]
    Unsupported(PathBuf, &'static str),
    /// The daemon rejected the request.
    #[error("failed to {0}")]
    Refused(String),
    /// The drain timed out. Holds the timeout, and what the drain was still waiting for.
    #[error("drain timed out after {} s: {}; the drain continues, see vipcast status", .0.as_secs(), .1)]
    NotDrained(Duration, String),
}

impl Error {
    /// Whether the daemon has answered, but with more than a client reads.
    pub(crate) fn is_too_large(&self) -> bool {
        matches!(self, Self::Io(_, error) if error.kind() == ErrorKind::FileTooLarge)
    }
}

/// Sends a request and reads the response.
pub(crate) fn send(path: &Path, request: &Request) -> Result<NodeStatus, Error> {
    let status = match call(path, request)? {
        Response::Status(status) => *status,
        other => return Err(unexpected_response(path, other, "status")),
    };
    if status.version != VERSION {
        return Err(invalid_response(path, format!("protocol version {}, expected {VERSION}", status.version)));
    }
    Ok(status)
}

/// Why the node is not ready, or `None` if it is. The cost does not depend on the number of Services.
pub(crate) fn unready_reason(path: &Path) -> Result<Option<String>, Error> {
    match call(path, &Request::new(Command::Readiness))? {
        Response::Readiness { unready_reason } => Ok(unready_reason),
        other => Err(unexpected_response(path, other, "readiness")),
    }
}

/// The settings that the process runs with.
pub(crate) fn settings(path: &Path) -> Result<RunningSettings, Error> {
    match call(path, &Request::new(Command::Settings))? {
        Response::Settings(settings) => Ok(*settings),
        other => Err(unexpected_response(path, other, "settings")),
    }
}

/// The last lines that the process has logged.
pub(crate) fn recent_log(path: &Path) -> Result<Vec<String>, Error> {
    match call(path, &Request::new(Command::RecentLog))? {
        Response::RecentLog(lines) => Ok(lines),
        other => Err(unexpected_response(path, other, "log")),
    }
}

/// The error for a response that is not the `expected` one.
fn unexpected_response(path: &Path, response: Response, expected: &'static str) -> Error {
    match response {
        Response::Error(reason) if reason.contains("unknown variant") => Error::Unsupported(path.to_owned(), expected),
        Response::Error(reason) => Error::Refused(reason),
        _ => invalid_response(path, format!("no {expected}")),
    }
}

fn call(path: &Path, request: &Request) -> Result<Response, Error> {
    let response = exchange(path, request).map_err(|error| classify_io_error(path, error))?;
    if response.is_empty() {
        return Err(invalid_response(path, "empty response".to_owned()));
    }
    serde_json::from_slice(&response).map_err(|error| invalid_response(path, error.to_string()))
}

fn invalid_response(path: &Path, reason: String) -> Error {
    Error::InvalidResponse(path.to_owned(), reason)
}

/// Requests a drain and waits until nothing is announced or bound. A zero `timeout` skips the wait.
pub(crate) fn drain(path: &Path, persistent: bool, timeout: Duration) -> Result<NodeStatus, Error> {
    let deadline = now() + timeout;
    let mut status = send(path, &Request { persistent, ..Request::new(Command::Drain) })?;
    while !status.drain.done && !timeout.is_zero() {
        if now() >= deadline {
            return Err(Error::NotDrained(timeout, drain_blocker(&status)));
        }
        thread::sleep(POLL_INTERVAL);
        status = send(path, &Request::new(Command::Status))?;
    }

    let deadline = deadline.min(now() + RESULT_TIMEOUT);
    while is_result_pending(&status) && now() < deadline {
        thread::sleep(POLL_INTERVAL);
        status = send(path, &Request::new(Command::Status))?;
    }
    Ok(status)
}

/// Open connections are counted after the withdrawal, and the other nodes' Leases are listed meanwhile.
fn is_result_pending(status: &NodeStatus) -> bool {
    let has_uncounted_connections = status.service_features.as_ref().is_some_and(|all| all.has_uncounted_connections);
    has_uncounted_connections || status.drain_check == Some(DrainCheck::Pending)
}

/// What has become of a drained node's open connections. The worse outcome sorts last.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(crate) enum Connections {
    Ended,
    /// The data plane bypasses conntrack, so the move has reset them.
    NotKept,
}

/// Waits until no other node forwards open connections to this one. The limit of their Services bounds the wait.
/// Each of these Services is reported once.
pub(crate) fn wait_for_connections(
    path: &Path,
    timeout: Option<Duration>,
    report: fn(&str),
) -> Result<Connections, Error> {
    let start = now();
    let mut reported = BTreeSet::new();
    loop {
        let status = send(path, &Request::new(Command::Status))?;
        let features = status.service_features.unwrap_or_default();
        if !status.drain.drained {
            return Err(Error::Refused("wait for open connections: the drain was cancelled".to_owned()));
        }
        if status.drain.done && !features.keeps_connections {
            return Ok(if features.bypasses_conntrack { Connections::NotKept } else { Connections::Ended });
        }
        for (service, until) in &features.kept_until {
            if reported.insert(service.clone()) {
                report(&format!("waiting for the open connections of Service {service}, until {until} at the latest"));
            }
        }
        if let Some(timeout) = timeout.filter(|timeout| now() >= start + *timeout) {
            let count: usize = features.kept_connections.values().sum();
            return Err(Error::NotDrained(timeout, format!("open connections remain: {count}")));
        }
        // The daemon counts them once a second.
        thread::sleep(Duration::from_secs(1));
    }
}

/// Why the drain has not finished. A missing successor comes first, because it causes the other conditions.
fn drain_blocker(status: &NodeStatus) -> String {
    let kept = status.vips.iter().filter(|vip| vip.wanted).map(|vip| vip.address.as_str());
    let kept = kept.collect::<Vec<_>>().join(", ");
    if let Some(leadership) = &status.leadership
        && leadership.role == Role::Holder
        && leadership.fit_others.is_empty()
    {
        let addresses = if kept.is_empty() { kept } else { format!(", so it keeps {kept}") };
        return format!("this node holds the lease and no other node is healthy{addresses}");
    }
    if !kept.is_empty() {
        return format!("no other node has taken over {kept}, so this node still serves that");
    }
    for vip in &status.vips {
        let mut peers = vip.announced_to.iter().map(|announced| &announced.peer).chain(&vip.withdrawing_from);
        if let Some(peer) = peers.next() {
            return format!("{} is still announced to {peer}", vip.address);
        }
    }
    match status.vips.iter().find(|vip| vip.bound) {
        Some(vip) => format!("{} is still bound", vip.address),
        // Nothing is announced or bound, so the drain would be complete if it were still in effect.
        None => "the drain was cancelled".to_owned(),
    }
}

/// Connects, sends the request as one line, and reads until the daemon closes the connection.
fn exchange(path: &Path, request: &Request) -> io::Result<Vec<u8>> {
    let socket = Socket::new(Domain::UNIX, Type::STREAM, None)?;
    socket.set_read_timeout(Some(REQUEST_TIMEOUT))?;
    // This also bounds `connect`, which blocks if a hung daemon's backlog is full.
    socket.set_write_timeout(Some(REQUEST_TIMEOUT))?;
    socket.connect(&SockAddr::unix(location::find(path))?)?;
    let mut stream = UnixStream::from(socket);

    let mut line = serde_json::to_vec(request)?;
    line.push(b'\n');
    stream.write_all(&line)?;

    let mut response = Vec::new();
    stream.take(MAX_RESPONSE_BYTES as u64).read_to_end(&mut response)?;
    if response.len() == MAX_RESPONSE_BYTES {
        let megabytes = MAX_RESPONSE_BYTES >> 20;
        let reason = format!("the status exceeds {megabytes} MiB; check the log for Services that are refused");
        return Err(io::Error::new(ErrorKind::FileTooLarge, reason));
    }
    Ok(response)
}

fn classify_io_error(path: &Path, error: io::Error) -> Error {
    let path = path.to_owned();
    match error.kind() {
        ErrorKind::NotFound => Error::NotFound(path),
        ErrorKind::ConnectionRefused => Error::ConnectionRefused(path),
        ErrorKind::PermissionDenied => Error::Forbidden(path),
        ErrorKind::WouldBlock | ErrorKind::TimedOut => Error::Timeout(path),
        _ => Error::Io(path, error),
    }
}

#[cfg(test)]
mod tests;
