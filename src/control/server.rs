//! The control socket server. Only the socket's owner can connect; connections, request size and time are limited.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener as StdListener;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;

use socket2::{Domain, SockAddr, Socket, Type};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{UnixListener, UnixStream};
use tokio::sync::Mutex;
use tokio::task::JoinSet;

use super::location;
use super::protocol::{Answer, Command, LONGEST_REQUEST, Request};
use crate::status::document::{Status, VERSION};

/// So many are served at once. More wait in the kernel until one is done, which takes no longer than [`DEADLINE`].
const MAX_CONNECTIONS: usize = 8;
/// So many wait in the kernel; more are refused.
const BACKLOG: i32 = 16;
/// How long one may take from the connection to the end of its answer.
const DEADLINE: Duration = Duration::from_secs(5);
/// And to the end of its request: who says nothing keeps a place from others for no longer.
const READ_TIMEOUT: Duration = Duration::from_secs(1);
/// How soon the socket is tried again where it could not be had.
const RETRY_INTERVAL: Duration = Duration::from_secs(2);
/// How often it is seen to be still in its place.
const CHECK_INTERVAL: Duration = Duration::from_secs(30);

/// The node, as far as the socket is concerned.
pub trait Node: Send + Sync + 'static {
    /// Everything about it.
    fn status(&self) -> Status;
    /// Drains it; a persistent drain outlasts the process. May block.
    ///
    /// # Errors
    /// Why not; after "failed to ".
    fn drain(&self, persistent: bool) -> Result<(), String>;
    /// Ends the drain, also one that outlasts the process. May block.
    ///
    /// # Errors
    /// Why not; after "failed to ".
    fn undrain(&self) -> Result<(), String>;
    /// Logs from this level on.
    ///
    /// # Errors
    /// Why not; after "failed to ".
    fn log(&self, level: &str) -> Result<(), String>;
}

/// Answers on the control socket.
#[derive(Debug)]
pub struct Server<N> {
    path: PathBuf,
    node: Arc<N>,
    /// One change at a time: each may wait for the disk.
    changes: Changes,
}

type Changes = Arc<Mutex<()>>;

/// Why there is no socket.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
enum Error {
    #[error("another vipcast is listening on {}; give each instance its own --controlSocket (control_socket)", .0.display())]
    Taken(PathBuf),
    #[error("{} exists and is not a socket; remove it, or change --controlSocket (control_socket)", .0.display())]
    NoSocket(PathBuf),
    #[error("{} is on a read-only file system; mount a writable volume there", .0.display())]
    ReadOnly(PathBuf),
    #[error("{what} {}: {why}", .path.display())]
    Io { what: &'static str, path: PathBuf, why: String },
}

impl<N: Node> Server<N> {
    /// Will answer at `path` about `node`.
    pub fn new(path: PathBuf, node: Arc<N>) -> Self {
        Self { path, node, changes: Changes::default() }
    }

    /// Serves for ever. What stands in the way is said once and tried again: no address depends on this.
    pub async fn run(self) {
        let mut said = None;
        loop {
            match Bound::with_fallback(&self.path).and_then(|bound| bound.listen().map(|listener| (bound, listener))) {
                Ok((bound, listener)) => {
                    said = None;
                    tracing::info!(path = %bound.path.display(), event = "control_socket_open", "listening on the control socket");
                    self.serve(&bound, &listener).await;
                    tracing::warn!(path = %bound.path.display(), event = "control_socket_removed", "the control socket was removed; recreating it");
                }
                Err(error) => {
                    if said.as_ref() != Some(&error) {
                        tracing::warn!(reason = %error, event = "control_socket_failed", "failed to open the control socket, so `vipcast status` and `drain` are unavailable; \
                             retrying");
                    }
                    said = Some(error);
                    tokio::time::sleep(RETRY_INTERVAL).await;
                }
            }
        }
    }

    /// Serves until the socket is not in its place any more.
    async fn serve(&self, bound: &Bound, listener: &UnixListener) {
        let mut connections = JoinSet::new();
        loop {
            tokio::select! {
                accepted = listener.accept(), if connections.len() < MAX_CONNECTIONS => match accepted {
                    Ok((stream, _)) => {
                        let answer = answer(stream, self.node.clone(), self.changes.clone());
                        connections.spawn(tokio::time::timeout(DEADLINE, answer));
                    }
                    // Out of file descriptors, say: not asked in a circle.
                    Err(_) => tokio::time::sleep(Duration::from_millis(100)).await,
                },
                Some(_) = connections.join_next() => {}
                () = tokio::time::sleep(CHECK_INTERVAL) => if !bound.is_in_place() { return },
            }
        }
    }
}

/// One request, one answer.
async fn answer<N: Node>(mut stream: UnixStream, node: Arc<N>, changes: Changes) -> io::Result<()> {
    let Ok(line) = tokio::time::timeout(READ_TIMEOUT, read_line(&mut stream)).await else { return Ok(()) };
    let Some(line) = line? else { return Ok(()) };
    let answer = execute(&line, node, changes).await;
    let mut bytes = serde_json::to_vec(&answer).unwrap_or_default();
    bytes.push(b'\n');
    stream.write_all(&bytes).await?;
    stream.shutdown().await
}

/// The first line, its end left out; `None` where none comes.
async fn read_line(stream: &mut UnixStream) -> io::Result<Option<Vec<u8>>> {
    let mut line = Vec::new();
    let mut limited = stream.take(LONGEST_REQUEST as u64);
    loop {
        if limited.read_buf(&mut line).await? == 0 {
            // Too long, or ended early: whatever it is, it is not a request, which the answer says.
            return Ok((!line.is_empty()).then_some(line));
        }
        if let Some(end) = line.iter().position(|byte| *byte == b'\n') {
            line.truncate(end);
            return Ok(Some(line));
        }
    }
}

async fn execute<N: Node>(line: &[u8], node: Arc<N>, changes: Changes) -> Answer {
    let request: Request = match serde_json::from_slice(line) {
        Ok(request) => request,
        Err(error) => return Answer::Error(format!("read the request: {error}")),
    };
    if request.version != VERSION {
        return Answer::Error(format!(
            "handle protocol version {}: the daemon supports version {VERSION}; use the daemon's own binary as the \
             client",
            request.version
        ));
    }
    let done = match request.command {
        Command::Status => Ok(()),
        Command::Drain | Command::Undrain | Command::Log => change(request, node.clone(), changes).await,
    };
    match done {
        Ok(()) => Answer::Status(Box::new(node.status())),
        Err(why) => Answer::Error(why),
    }
}

/// Beside the runtime: a disk that hangs must not keep the sessions from their work, nor, asked again and again, take
/// all threads. What was begun goes on, also after whoever asked has gone.
async fn change<N: Node>(request: Request, node: Arc<N>, changes: Changes) -> Result<(), String> {
    let turn = changes.lock_owned().await;
    let changing = tokio::task::spawn_blocking(move || {
        let _turn = turn;
        match request.command {
            Command::Status => Ok(()),
            Command::Drain => node.drain(request.persistent),
            Command::Undrain => node.undrain(),
            Command::Log => node.log(request.level.as_deref().unwrap_or_default()),
        }
    });
    changing.await.unwrap_or_else(|error| Err(format!("apply the request: {error}")))
}

/// A socket file of ours, removed with this.
#[derive(Debug)]
struct Bound {
    path: PathBuf,
    socket: Socket,
    /// Its device and inode.
    identity: (u64, u64),
}

impl Bound {
    /// Binds at `path`, or at its fallback location if the file system is read-only.
    fn with_fallback(path: &Path) -> Result<Self, Error> {
        match Self::new(path) {
            Err(Error::ReadOnly(path)) => match location::prepare_fallback(&path) {
                Ok(fallback) => Self::new(&fallback),
                Err(error) if error.kind() == ErrorKind::ReadOnlyFilesystem => Err(Error::ReadOnly(path)),
                Err(error) => {
                    Err(Error::Io { what: "failed to use /dev/shm instead of", path, why: error.to_string() })
                }
            },
            bound => bound,
        }
    }

    /// Binds beside the place and moves it there once only its owner can open it: at no moment anybody else can, and
    /// what an earlier process left is replaced.
    fn new(path: &Path) -> Result<Self, Error> {
        let error = |what: &'static str| {
            move |why: io::Error| match why.kind() {
                ErrorKind::ReadOnlyFilesystem => Error::ReadOnly(path.to_owned()),
                _ => Error::Io { what, path: path.to_owned(), why: why.to_string() },
            }
        };
        if let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty()) {
            let made = DirBuilder::new().recursive(true).mode(0o700).create(directory);
            made.map_err(error("failed to create the directory of"))?;
        }
        check_place(path)?;
        let beside = path.with_extension(format!("{}.new", std::process::id()));
        // Left by a process that had our number.
        let _ = fs::remove_file(&beside);
        let bind = || {
            let socket = Socket::new(Domain::UNIX, Type::STREAM.cloexec().nonblocking(), None)?;
            socket.bind(&SockAddr::unix(&beside)?)?;
            fs::set_permissions(&beside, Permissions::from_mode(0o600))?;
            let file = fs::metadata(&beside)?;
            socket.listen(BACKLOG)?;
            fs::rename(&beside, path)?;
            Ok(Self { path: path.to_owned(), socket, identity: (file.dev(), file.ino()) })
        };
        bind().map_err(|why| {
            let _ = fs::remove_file(&beside);
            error("failed to bind")(why)
        })
    }

    fn listen(&self) -> Result<UnixListener, Error> {
        let listener = self.socket.try_clone().and_then(|socket| UnixListener::from_std(StdListener::from(socket)));
        listener.map_err(|why| Error::Io { what: "failed to listen on", path: self.path.clone(), why: why.to_string() })
    }

    fn is_in_place(&self) -> bool {
        fs::symlink_metadata(&self.path).is_ok_and(|file| (file.dev(), file.ino()) == self.identity)
    }
}

impl Drop for Bound {
    fn drop(&mut self) {
        if self.is_in_place() {
            // What stays is stale, and replaced by the next process.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Whether the place is free, or has a socket at which nobody answers.
fn check_place(path: &Path) -> Result<(), Error> {
    let file = match fs::symlink_metadata(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => {
            return Err(Error::Io { what: "failed to stat", path: path.to_owned(), why: error.to_string() });
        }
    };
    if !file.file_type().is_socket() {
        return Err(Error::NoSocket(path.to_owned()));
    }
    let connect = || {
        let socket = Socket::new(Domain::UNIX, Type::STREAM.cloexec().nonblocking(), None)?;
        socket.connect(&SockAddr::unix(path)?)
    };
    match connect() {
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(()),
        Ok(()) => Err(Error::Taken(path.to_owned())),
        // Its queue is full: somebody has it.
        Err(error) if error.kind() == ErrorKind::WouldBlock => Err(Error::Taken(path.to_owned())),
        Err(error) => Err(Error::Io { what: "failed to probe", path: path.to_owned(), why: error.to_string() }),
    }
}

#[cfg(test)]
mod tests;
