//! Builds the configuration from its inputs, at startup and on each reload.

use std::fmt;
use std::path::PathBuf;

use vipcast_settings::{Checked, ConfigErrors, RuntimeInputs};

/// Rebuilds the configuration from the original flags and environment, re-reading the files that they name.
pub(crate) struct ConfigLoader {
    read: Box<Read>,
    /// The configuration file to watch, if any.
    pub(crate) file: Option<PathBuf>,
    /// The files from which the provider's token is read. The configuration has only their content.
    pub(crate) token_files: Vec<PathBuf>,
}

type Read = dyn Fn(&RuntimeInputs) -> Result<Checked, ConfigErrors> + Send + Sync;

impl ConfigLoader {
    /// Wraps `read`, which reads files and may block.
    pub(crate) fn new(read: impl Fn(&RuntimeInputs) -> Result<Checked, ConfigErrors> + Send + Sync + 'static) -> Self {
        Self { read: Box::new(read), file: None, token_files: Vec::new() }
    }

    /// Sets the configuration file whose changes trigger a reload.
    pub(crate) fn with_file(self, file: Option<PathBuf>) -> Self {
        Self { file, ..self }
    }

    pub(crate) fn with_token_files(self, token_files: Vec<PathBuf>) -> Self {
        Self { token_files, ..self }
    }

    /// Builds the configuration from the current inputs.
    pub(crate) fn load(&self, learned: &RuntimeInputs) -> Result<Checked, ConfigErrors> {
        (self.read)(learned)
    }
}

impl fmt::Debug for ConfigLoader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConfigLoader").field("file", &self.file).finish_non_exhaustive()
    }
}
