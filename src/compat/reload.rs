//! Configuration reload.

use std::path::Path;

use secrecy::SecretSlice;

pub use crate::daemon::reload::ConfigLoader as Remake;
use crate::daemon::reload::{LoadedConfig, passwords};
use crate::settings::{Checked, ConfigErrors, Features, RuntimeInputs};

impl Remake {
    /// Wraps `make`, which reads files and may block.
    #[must_use]
    pub fn new(make: impl Fn(&RuntimeInputs) -> Result<Checked, ConfigErrors> + Send + Sync + 'static) -> Self {
        let read = move |learned: &RuntimeInputs| Ok(LoadedConfig { checked: make(learned)?, options: None });
        Self::from_source(Features::default(), read)
    }

    /// Builds the configuration from the current inputs.
    ///
    /// # Errors
    /// All validation errors.
    pub fn make(&self, learned: &RuntimeInputs) -> Result<Checked, ConfigErrors> {
        self.load(learned)
    }
}

/// Reads a password, token or provider file of at most 64 KiB.
///
/// # Errors
/// If the file is unreadable or too large.
pub fn read_password_file(path: &Path) -> Result<SecretSlice<u8>, String> {
    passwords::read_file(path).map_err(|error| error.to_string())
}
