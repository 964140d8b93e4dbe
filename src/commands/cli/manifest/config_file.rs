//! Reads `--config-file` at generation time, because capabilities, mounts and permissions depend on it.

use std::path::{Path, PathBuf};

use crate::commands::cli::file::ReadError;
use vipcast_settings::{ConfigErrors, File, RawConfig};

/// Returns the text of a file.
pub(super) type ReadFile<'a> = &'a dyn Fn(&Path) -> Result<String, ReadError>;

/// Why the file cannot be evaluated.
#[derive(Debug, thiserror::Error)]
pub(super) enum Error {
    #[error("{path:?} {source}")]
    Unreadable { path: PathBuf, source: ReadError },
    #[error("{}", join(.0))]
    Invalid(ConfigErrors),
}

fn join(ConfigErrors(errors): &ConfigErrors) -> String {
    errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; ")
}

/// The configurations that the file's overrides can produce, the one without overrides first.
pub(super) fn variants(raw: &RawConfig, path: &Path, read: ReadFile<'_>) -> Result<Vec<RawConfig>, Error> {
    let text = read(path).map_err(|source| Error::Unreadable { path: path.to_owned(), source })?;
    let file = File::parse(&path.to_string_lossy(), &text).map_err(Error::Invalid)?;
    Ok(file.variants().into_iter().map(|settings| raw.clone().with_file(settings)).collect())
}
