//! Builds the configuration from its inputs, at startup and on each reload.

use std::fmt;
use std::path::PathBuf;

use crate::settings::{Checked, ConfigErrors, Features, Finding, RawConfig, RuntimeInputs};

/// Rebuilds the configuration from the original flags and environment, re-reading the files that they name.
pub struct ConfigLoader {
    pub(super) read: Box<Read>,
    /// The configuration file to watch, if any.
    pub(super) file: Option<PathBuf>,
    /// The features that the daemon starts with. A reload only warns of changes to them.
    pub(super) features: Features,
}

type Read = dyn Fn(&RuntimeInputs) -> Result<LoadedConfig, ConfigErrors> + Send + Sync;

/// The result of one read of all inputs, so that the configuration and the features match.
pub(crate) struct LoadedConfig {
    pub(crate) checked: Checked,
    /// The options from which the features derive. `None`: all features have their defaults.
    pub(crate) options: Option<RawConfig>,
}

impl LoadedConfig {
    pub(super) fn features(&self) -> Features {
        self.options.as_ref().map(|options| Features::read(options, &self.checked.config)).unwrap_or_default()
    }
}

impl ConfigLoader {
    /// Wraps `read`, which reads files and may block. `features` come from the same read as the configuration that the
    /// daemon starts with.
    pub(crate) fn from_source(
        features: Features,
        read: impl Fn(&RuntimeInputs) -> Result<LoadedConfig, ConfigErrors> + Send + Sync + 'static,
    ) -> Self {
        Self { read: Box::new(read), file: None, features }
    }

    /// Sets the configuration file whose changes trigger a reload.
    #[must_use]
    pub fn with_file(self, file: Option<PathBuf>) -> Self {
        Self { file, ..self }
    }

    /// The features that belong to the initial configuration.
    pub(crate) const fn features(&self) -> &Features {
        &self.features
    }

    /// Builds the configuration from the current inputs, with a warning for each feature that has changed.
    pub(crate) fn load(&self, learned: &RuntimeInputs) -> Result<Checked, ConfigErrors> {
        let loaded = (self.read)(learned)?;
        let changed = self.features.differences(&loaded.features());
        let LoadedConfig { mut checked, options } = loaded;
        if let Some(options) = options {
            let text = "cannot change while vipcast runs; restart it to apply the new value";
            let warning = |spec| Finding { subject: options.name(spec), text: text.to_owned() };
            checked.warnings.extend(changed.into_iter().map(warning));
        }
        Ok(checked)
    }
}

impl fmt::Debug for ConfigLoader {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ConfigLoader").field("file", &self.file).finish_non_exhaustive()
    }
}
