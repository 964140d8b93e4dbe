//! Reads `--config-file` at generation time, because capabilities, mounts and permissions depend on it.

use std::path::Path;

use crate::settings::{File, Mistakes, RawConfig};

/// Returns the text of a file, or an error that reads well after its path.
pub(super) type ReadFile<'a> = &'a dyn Fn(&Path) -> Result<String, String>;

/// The configurations that the file's overrides can produce, the one without overrides first.
///
/// # Errors
/// A warning to print: the file may legitimately exist only on the nodes.
pub(super) fn variants(raw: &RawConfig, path: &Path, read: ReadFile<'_>) -> Result<Vec<RawConfig>, String> {
    let parse = |text: String| {
        File::parse(&path.to_string_lossy(), &text)
            .map_err(|Mistakes(errors)| errors.iter().map(ToString::to_string).collect::<Vec<_>>().join("; "))
    };
    let file = read(path).map_err(|why| format!("{path:?} {why}")).and_then(parse).map_err(|why| {
        format!(
            "warning: --config-file: {why}. Mounts and permissions that the file requires are omitted, and pods get every \
             capability that vipcast can use; for an exact manifest, run this command where the file is readable"
        )
    })?;
    Ok(file.variants().into_iter().map(|settings| raw.clone().with_file(settings)).collect())
}
