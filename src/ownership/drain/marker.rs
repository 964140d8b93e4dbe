//! The file that makes `vipcast drain --persistent` survive a restart.

use std::fs::{self, File};
use std::io::{self, ErrorKind};
use std::path::{Path, PathBuf};

/// Extension of the persistent drain marker, which is stored beside the control socket.
const EXTENSION: &str = "drained";

/// Why the marker of a persistent drain could not be changed. The text completes "failed to ".
#[derive(Debug, thiserror::Error)]
pub enum MarkerError {
    #[error("create the drain marker {}: {}; nothing was changed", .0.display(), .1)]
    Create(PathBuf, io::Error),
    #[error("remove {}: {}; nothing was changed", .0.display(), .1)]
    Remove(PathBuf, io::Error),
}

/// The path of the marker. The node is drained for as long as the empty file exists.
#[derive(Debug)]
pub(super) struct Marker(PathBuf);

impl Marker {
    pub(super) fn beside(control_socket: &Path) -> Self {
        Self(control_socket.with_extension(EXTENSION))
    }

    /// Checks for the marker, and warns if it exists or is unreadable. An unreadable one counts as absent.
    pub(super) fn is_present_at_startup(&self) -> bool {
        let exists = fs::exists(&self.0);
        let path = self.0.display();
        match &exists {
            Ok(true) => {
                tracing::warn!(
                    %path,
                    event = "drain_restored",
                    "restored a persistent drain; run `vipcast undrain` to return this node to service"
                );
            }
            Ok(false) => {}
            Err(error) => {
                tracing::warn!(
                    %path,
                    reason = %error,
                    event = "drain_restore_failed",
                    "failed to read the drain marker; starting undrained; run `vipcast drain --persistent` to drain \
                     this node again"
                );
            }
        }
        exists.unwrap_or_default()
    }

    /// Creates the marker. After an error it exists only if it did before.
    pub(super) fn create(&self) -> Result<(), MarkerError> {
        let existed = self.0.exists();
        let Err(error) = create_durably(&self.0) else { return Ok(()) };
        if !existed {
            // If only the sync has failed, the file would drain the node at its next start.
            let _ = fs::remove_file(&self.0);
        }
        Err(MarkerError::Create(self.0.clone(), error))
    }

    /// Removes the marker. It is no error if there is none.
    pub(super) fn remove(&self) -> Result<(), MarkerError> {
        match fs::remove_file(&self.0) {
            Ok(()) => Ok(()),
            // A read-only or inaccessible directory refuses the removal even if there is no file. A marker that this
            // process cannot see does not drain it at startup either.
            Err(error)
                if matches!(error.kind(), ErrorKind::ReadOnlyFilesystem | ErrorKind::PermissionDenied)
                    && !self.0.exists() =>
            {
                Ok(())
            }
            Err(error) if matches!(error.kind(), ErrorKind::NotFound | ErrorKind::NotADirectory) => Ok(()),
            Err(error) => Err(MarkerError::Remove(self.0.clone(), error)),
        }
    }
}

/// Creates a file and syncs it and its directory, so that an acknowledged drain survives a power loss.
fn create_durably(file: &Path) -> io::Result<()> {
    File::create(file)?.sync_all()?;
    if let Some(directory) = file.parent() {
        File::open(directory)?.sync_all()?;
    }
    Ok(())
}
