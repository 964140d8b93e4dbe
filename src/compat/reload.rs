//! Configuration reload.
//!
//! Preserves the released `vipcast::reload`. [`Remake`] converts to the daemon's `ConfigLoader`.

use std::fmt;
use std::path::{Path, PathBuf};

use secrecy::SecretSlice;

use super::config::Checked;
use super::convert::Released as _;
use crate::daemon::reload::{ConfigLoader, passwords};
use crate::settings::{ConfigErrors, RuntimeInputs};

/// Rebuilds the configuration from the original flags and environment, re-reading the files that they name.
pub struct Remake {
    make: Box<Make>,
    /// The configuration file whose changes trigger a reload.
    file: Option<PathBuf>,
}

/// The caller's function that builds the configuration.
type Make = dyn Fn(&RuntimeInputs) -> Result<Checked, ConfigErrors> + Send + Sync;

impl fmt::Debug for Remake {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("Remake").field("file", &self.file).finish_non_exhaustive()
    }
}

impl Remake {
    /// Wraps `make`, which reads files and may block.
    #[must_use]
    pub fn new(make: impl Fn(&RuntimeInputs) -> Result<Checked, ConfigErrors> + Send + Sync + 'static) -> Self {
        Self { make: Box::new(make), file: None }
    }

    /// Sets the configuration file whose changes trigger a reload.
    #[must_use]
    pub fn with_file(self, file: Option<PathBuf>) -> Self {
        Self { file, ..self }
    }

    /// Builds the configuration from the current inputs.
    ///
    /// # Errors
    /// All validation errors.
    pub fn make(&self, learned: &RuntimeInputs) -> Result<Checked, ConfigErrors> {
        (self.make)(learned)
    }

    pub(super) fn into_loader(self) -> ConfigLoader {
        let Self { make, file } = self;
        let read = move |learned: &RuntimeInputs| Ok(make(learned)?.to_internal());
        ConfigLoader::new(read).with_file(file)
    }
}

/// Reads a password, token or provider file of at most 64 KiB.
///
/// # Errors
/// If the file is unreadable or too large.
pub fn read_password_file(path: &Path) -> Result<SecretSlice<u8>, String> {
    passwords::read_file(path).map_err(|error| error.to_string())
}
