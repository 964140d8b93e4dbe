//! The file of the control socket: creates it for its owner only, replaces a stale one, and removes it on exit.

use std::fs::{self, DirBuilder, Permissions};
use std::io::{self, ErrorKind};
use std::os::unix::fs::{DirBuilderExt as _, FileTypeExt as _, MetadataExt as _, PermissionsExt as _};
use std::os::unix::net::UnixListener as StdListener;
use std::path::{Path, PathBuf};

use socket2::{Domain, SockAddr, Socket, Type};
use tokio::net::UnixListener;

use super::location;

/// The listen backlog.
const BACKLOG: i32 = 16;
/// Connecting needs write permission, which only the owner has.
const SOCKET_MODE: u32 = 0o600;

/// Why the socket could not be opened.
#[derive(Debug, PartialEq, Eq, thiserror::Error)]
pub(super) enum Error {
    #[error(
        "another vipcast is listening on {}; give each process its own --controlSocket (control_socket)",
        .0.display()
    )]
    InUse(PathBuf),
    #[error("{} exists and is not a socket; remove it, or change --controlSocket (control_socket)", .0.display())]
    NotASocket(PathBuf),
    #[error("cannot create {}: {}; mount a writable volume there", .0.display(), .1)]
    Unwritable(PathBuf, ErrorKind),
    #[error("{context} {}: {reason}", .path.display())]
    Io { context: &'static str, path: PathBuf, reason: String },
}

impl Error {
    /// Keeps only the text of `error`, so that repeated failures can be compared.
    fn io(context: &'static str, path: &Path, error: &io::Error) -> Self {
        Self::Io { context, path: path.to_owned(), reason: error.to_string() }
    }
}

/// A bound socket whose file is removed on drop.
#[derive(Debug)]
pub(super) struct BoundSocket {
    pub(super) path: PathBuf,
    socket: Socket,
    /// The device and inode of the file, which tell it from a replacement at the same path.
    file_id: (u64, u64),
}

impl BoundSocket {
    /// Binds at `path`, or at its fallback location if this process cannot write there.
    pub(super) fn with_fallback(path: &Path) -> Result<Self, Error> {
        let path = match Self::new(path) {
            Err(Error::Unwritable(path, _)) => path,
            result => return result,
        };
        match location::prepare_fallback(&path) {
            Ok(fallback) => Self::new(&fallback),
            Err(error) => Err(Error::io("failed to use /dev/shm instead of", &path, &error)),
        }
    }

    /// Binds to a temporary path, restricts access to the owner, and renames the file. Other users can never connect,
    /// and a stale socket is replaced.
    pub(super) fn new(path: &Path) -> Result<Self, Error> {
        if let Some(directory) = path.parent().filter(|directory| !directory.as_os_str().is_empty()) {
            let created = DirBuilder::new().recursive(true).mode(location::PRIVATE_DIRECTORY_MODE).create(directory);
            created.map_err(|error| setup_error("failed to create the directory of", path, &error))?;
        }
        ensure_replaceable(path)?;

        let temporary = path.with_extension(format!("{}.new", std::process::id()));
        // An earlier process with the same PID may have left this file.
        let _ = fs::remove_file(&temporary);
        Self::bind_and_rename(&temporary, path).map_err(|error| {
            let _ = fs::remove_file(&temporary);
            setup_error("failed to bind", path, &error)
        })
    }

    fn bind_and_rename(temporary: &Path, path: &Path) -> io::Result<Self> {
        let socket = unix_socket()?;
        socket.bind(&SockAddr::unix(temporary)?)?;
        fs::set_permissions(temporary, Permissions::from_mode(SOCKET_MODE))?;
        let file = fs::metadata(temporary)?;
        socket.listen(BACKLOG)?;
        fs::rename(temporary, path)?;
        Ok(Self { path: path.to_owned(), socket, file_id: (file.dev(), file.ino()) })
    }

    pub(super) fn listen(&self) -> Result<UnixListener, Error> {
        let listener = self.socket.try_clone().and_then(|socket| UnixListener::from_std(StdListener::from(socket)));
        listener.map_err(|error| Error::io("failed to listen on", &self.path, &error))
    }

    /// Whether the path still names this socket, and has not been removed or replaced.
    pub(super) fn is_in_place(&self) -> bool {
        fs::symlink_metadata(&self.path).is_ok_and(|file| (file.dev(), file.ino()) == self.file_id)
    }
}

impl Drop for BoundSocket {
    fn drop(&mut self) {
        if self.is_in_place() {
            // If this fails, the next process replaces the stale file.
            let _ = fs::remove_file(&self.path);
        }
    }
}

/// Checks that `path` is unused or is a socket without a listener.
fn ensure_replaceable(path: &Path) -> Result<(), Error> {
    let file = match fs::symlink_metadata(path) {
        Ok(file) => file,
        Err(error) if error.kind() == ErrorKind::NotFound => return Ok(()),
        Err(error) => {
            return Err(setup_error("failed to stat", path, &error));
        }
    };
    if !file.file_type().is_socket() {
        return Err(Error::NotASocket(path.to_owned()));
    }

    match has_listener(path) {
        Ok(false) => Ok(()),
        Ok(true) => Err(Error::InUse(path.to_owned())),
        Err(error) => Err(setup_error("failed to probe", path, &error)),
    }
}

/// Whether a process listens on the socket at `path`. Never blocks.
pub(super) fn has_listener(path: &Path) -> io::Result<bool> {
    match unix_socket()?.connect(&SockAddr::unix(path)?) {
        Ok(()) => Ok(true),
        // The backlog is full.
        Err(error) if error.kind() == ErrorKind::WouldBlock => Ok(true),
        Err(error) if error.kind() == ErrorKind::ConnectionRefused => Ok(false),
        Err(error) => Err(error),
    }
}

fn unix_socket() -> io::Result<Socket> {
    Socket::new(Domain::UNIX, Type::STREAM.cloexec().nonblocking(), None)
}

/// Singles out an unwritable directory, for which there is a fallback location.
fn setup_error(context: &'static str, path: &Path, error: &io::Error) -> Error {
    match error.kind() {
        ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied | ErrorKind::StorageFull => {
            Error::Unwritable(path.to_owned(), error.kind())
        }
        _ => Error::io(context, path, error),
    }
}
